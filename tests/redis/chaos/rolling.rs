//! Nodes without persistence restart in turn while two long leases are held. At full length, one restarts
//! every three seconds until the work is done.

use std::assert_matches;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::error::ExtendError;
use redfence_proto::node::lua::QUARANTINE;

use crate::run::{NODES, OPERATIONS, Persistence, Plan, Run, ms};
use crate::strategy::Strategy;
use crate::support::{Restart, Stopwatch, live, soak};

const LONG_TTL: Duration = Duration::from_secs(3600);

#[live(name = "fenced::nodes_without_persistence_restarted_in_turn")]
#[ignore = "long"]
fn restarted_in_turn() {
    let mut plan = Plan::new("nodes_without_persistence_restarted_in_turn", Strategy::Fenced);
    let period = soak(ms(400), ms(3_000));
    plan.persistence = Persistence::Nothing;
    // The work outlasts one restart of every node.
    plan.pace = period * (NODES as u32 + 1) / OPERATIONS as u32;
    let run = Run::start(plan);
    std::thread::scope(|scope| {
        let run = &run;
        let begin = || {
            let restarts = scope.spawn(move || restart_in_turn(run, period));
            move || restarts.is_finished()
        };
        run.with_lock_client(|locks| hold_throughout(locks, begin));
    });
    let result = run.finish();
    result.assert_injected("nodes emptied", NODES as u64);
    result.assert_exact();
    result.assert_without("mutual-exclusion");
}

fn restart_in_turn(run: &Run, period: Duration) {
    let reserve = |on| (0..run.plan.workers).for_each(|worker| run.worker(worker).reserve_work(on));
    reserve(true);
    for (restarts, node) in run.nodes.iter().cycle().take(soak(NODES * 2, usize::MAX)).enumerate() {
        if restarts == NODES {
            reserve(false);
        }
        if run.all_finished() {
            return;
        }
        let stopwatch = Stopwatch::start();
        node.restart(Restart::Empty);
        run.count("nodes emptied", 1);
        // A stall of the machine can exceed the short period, so wait for the vote. The full-length test does
        // not wait.
        if soak(true, false) {
            run.expect_votes(stopwatch, [node]);
        }
        std::thread::sleep(period.saturating_sub(stopwatch.elapsed()));
        assert!(!run.nodes.exists_anywhere(QUARANTINE), "the nodes stopped granting locks");
    }
}

/// One lease is extended all the time, and the other survives only by being copied. `begin` starts the
/// faults, and returns a check for their end.
async fn hold_throughout<Over: Fn() -> bool>(locks: DistributedLock, begin: impl FnOnce() -> Over) {
    let hold = async |name| locks.lock(name).auto_extend(false).ttl(LONG_TTL).acquire().await.expect("free");
    let (idle, busy) = (hold("idle").await, hold("busy").await);
    let is_over = begin();
    while !is_over() {
        let extended = busy.extend(LONG_TTL).await;
        assert_matches!(extended, Ok(_) | Err(ExtendError::NoQuorum { .. }));
        for guard in [&idle, &busy] {
            let rival = locks.try_acquire(guard.resource()).await;
            assert!(guard.is_held() && rival.is_err(), "{guard:?} and {rival:?}");
        }
        tokio::time::sleep(ms(100)).await;
    }
    for guard in [idle, busy] {
        guard.extend(LONG_TTL).await.expect("still held");
    }
}
