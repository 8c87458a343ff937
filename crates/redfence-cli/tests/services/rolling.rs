//! Jobs that run through rolling restarts. Their TTL is so long that no leftover key expires.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use crate::support::{Cluster, DEADLINE, Options, Restart, live, wait_until};
use crate::{LONG_TEST_TIMEOUT, command, finish};

const RESTARTS: usize = 200;

/// The lock of each looping job.
const LOCKS: [&str; 6] = ["a", "a", "a", "b", "b", "c"];

#[live(within = LONG_TEST_TIMEOUT)]
#[ignore = "long"]
fn rolling_restarts_lose_no_lease_and_leave_no_lock() {
    let (nodes, runs) = (Cluster::with(3, &Options::new()), AtomicUsize::new(0));
    let list = nodes.urls().join(",");
    finish(command(&["init", "--nodes", &list])).expect(0);
    let restart_in_turn = || {
        for (round, node) in nodes.iter().cycle().take(RESTARTS).enumerate() {
            let before = runs.load(Ordering::Relaxed);
            node.restart(if round % 4 == 3 { Restart::Empty } else { Restart::KeepData });
            finish(command(&["join", "--timeout", "20s", "--nodes", &list])).expect(0);
            wait_until(DEADLINE, || runs.load(Ordering::Relaxed) > before);
        }
    };
    let run = |lock| {
        let args = ["run", lock, "--ttl", "1h", "--timeout", "20s", "--nodes", &list, "--", "sleep", "0.05"];
        finish(command(&args)).expect(0);
        runs.fetch_add(1, Ordering::Relaxed);
    };
    thread::scope(|outer| {
        let operator = outer.spawn(restart_in_turn);
        let repeat = |lock| {
            while !operator.is_finished() {
                run(lock);
            }
        };
        thread::scope(|inner| LOCKS.into_iter().for_each(|lock| drop(inner.spawn(move || repeat(lock)))));
    });
    println!("{runs:?} runs");
    for (node, lock) in nodes.iter().flat_map(|node| LOCKS.map(|lock| (node, lock))) {
        assert_eq!(node.get(lock), None, "{lock} at {}", node.addr());
    }
}
