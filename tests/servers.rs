//! The suites of the lock on real servers. They share one program, so that the library's generic and
//! asynchronous code is compiled once for all of them. A test's name starts with its suite, as in `live::`.

#[path = "backends/common/mod.rs"]
mod backends;
#[path = "redis/compose.rs"]
mod compose;
#[cfg(target_os = "linux")]
#[path = "backends/connections/mod.rs"]
mod connections;
#[path = "redis/deployments/mod.rs"]
mod deployments;
#[path = "redis/interop/mod.rs"]
mod interop;
#[path = "redis/live/mod.rs"]
mod live;
#[path = "backends/postgres/mod.rs"]
mod postgres;
#[path = "redis/replay/mod.rs"]
mod replay;
mod upgrade;

fn main() {
    live::run_if_child();
    backends::run_if_child();
    redfence_testing::run_live_at_once(4);
}
