//! The suites of the lock on real servers. They share one program, so that the library's generic and
//! asynchronous code is compiled once for all of them. A test's name starts with its suite, as in `live::`.

mod backends;
mod compose;
#[cfg(target_os = "linux")]
mod connections;
mod deployments;
mod interop;
mod live;
mod postgres;
mod replay;
mod upgrade;

fn main() {
    live::run_if_child();
    backends::run_if_child();
    redfence_testing::run_live_at_once(4);
}
