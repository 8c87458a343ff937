//! The parts of the contract that are written in Rust.
//!
//! Each line of stdin is a JSON request with an `id` and an `op`. It is answered by any number of lines with
//! that `id` and an `event`, and then by one with a `result`. The program ends with its stdin.

#[cfg(unix)]
mod append;
mod backend;
mod client;
mod request;
mod store_server;
mod writer;

fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["missing", kind] => println!("{}", backend::require(kind).err().unwrap_or_default()),
        ["backend", "one-redis", ref settings @ ..] => backend::serve_one_redis(settings),
        ["backend", kind] => backend::serve(kind),
        ["client", locks, store] => client::serve(locks, store),
        #[cfg(unix)]
        ["append", node, file] => append::serve(node, file),
        _ => panic!(
            "usage: redfence-contract missing KIND | backend KIND [SETTING..] | client LOCKS STORE | append NODE FILE"
        ),
    }
}
