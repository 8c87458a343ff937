//! The parts of the contract that are written in Rust.
//!
//! Each line of stdin is a JSON request with an `id` and an `op`. It is answered by any number of lines with
//! that `id` and an `event`, and then by one with a `result`. The program ends with its stdin.

mod backend;
mod client;

use serde_json::{Value, json};

fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["missing", kind] => println!("{}", backend::require(kind).err().unwrap_or_default()),
        ["backend", kind] => backend::serve(kind),
        ["client", locks, store] => client::serve(locks, store),
        _ => panic!("usage: redfence-contract missing KIND | backend KIND | client LOCKS STORE"),
    }
}

struct Request(Value);

impl Request {
    fn all() -> impl Iterator<Item = Self> {
        std::io::stdin().lines().map(|line| Self(serde_json::from_str(&line.expect("a line")).expect("JSON")))
    }

    fn text(&self, field: &str) -> &str {
        self.0[field].as_str().expect(field)
    }

    fn number(&self, field: &str) -> u64 {
        self.0[field].as_u64().expect(field)
    }

    fn flag(&self, field: &str) -> bool {
        self.0[field].as_bool().expect(field)
    }

    fn report(&self, event: Value) {
        println!("{}", json!({ "id": self.0["id"], "event": event }));
    }

    fn answer(&self, result: impl Into<Value>) {
        println!("{}", json!({ "id": self.0["id"], "result": result.into() }));
    }
}
