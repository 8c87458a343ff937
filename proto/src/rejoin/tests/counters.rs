//! Where the counters of a rejoined node start.

use std::assert_matches;

use super::{A, Cluster, JoinOutcome, Operation, ttl};

#[test]
fn the_floor_exceeds_the_largest_counter_whichever_node_has_it() {
    const COUNTER: u64 = 1_000;
    for node in 0..2 {
        let mut cluster = Cluster::voting(3);
        cluster.perform(node, Operation::Acquire { owner: A, ttl: ttl(100), hint: COUNTER });
        cluster.wipe(2);
        let outcome = cluster.run();
        assert_matches!(outcome, JoinOutcome::Joined { floor, .. } if floor > COUNTER, "{node}: {outcome}");
    }
}
