//! Three workers each increment one counter 1000 times, under partitions between them and real Redis servers.
//! The count is 3000 only if the store checks fencing tokens. `tests/sim` shows the same in turmoil.
//!
//! Five servers keep the lock, and a sixth is the store. Each worker reaches them through its own TCP proxies.

use std::time::Duration;

use redfence_testing::{Cluster, DEADLINE, Options, Proxy, RedisServer, live, print_uncaptured, wait_until};

use crate::worker::{self, Settings, TokenCheck, Worker};

const NODES: usize = 5;
const WORKERS: usize = 3;
const INCREMENTS_PER_WORKER: u64 = 1000;
const TTL: Duration = Duration::from_millis(500);
const NODE_TIMEOUT: Duration = Duration::from_millis(200);

/// Both partitions happen once after each of these numbers of increments. By the last, no worker can have
/// finished unless it has made most of them.
const PARTITIONS_AFTER: [u64; 5] = [200, 450, 700, 950, 1200];
const INCREMENTS_DURING_SPLIT: u64 = 50;

#[live]
fn with_the_token_check_the_count_is_3000() {
    let run = count_under_partitions(TokenCheck::On);

    assert_eq!(run.count, 3000);
    assert!(run.rejected_writes > 0, "no write was late");
    print_uncaptured(&format!(
        "Redis: {} of 3000 under partitions, with {} late writes rejected",
        run.count, run.rejected_writes
    ));
}

#[live]
fn without_the_token_check_updates_are_lost() {
    let run = count_under_partitions(TokenCheck::Off);

    assert!(run.count < 3000, "the partitions lost no update");
    print_uncaptured(&format!("Redis: {} of 3000 without the token check", run.count));
}

struct Run {
    /// The counter's final value.
    count: u64,
    rejected_writes: u64,
}

fn count_under_partitions(token_check: TokenCheck) -> Run {
    let nodes = Cluster::with(NODES, &Options::new().append_only(false));
    let store = RedisServer::start();
    let settings =
        Settings { increments: INCREMENTS_PER_WORKER, ttl: TTL, node_timeout: NODE_TIMEOUT, token_check };
    let workers: [Worker; WORKERS] = std::array::from_fn(|_| Worker::start(&nodes, &store, settings));
    let progress = || workers.iter().map(Worker::progress).sum::<u64>();

    for (round, increments) in PARTITIONS_AFTER.into_iter().enumerate() {
        wait_until(DEADLINE, || progress() >= increments);

        // Split the network: one worker is with two nodes, and the other workers are with three.
        let alone = round % WORKERS;
        for (index, worker) in workers.iter().enumerate() {
            let (minority, majority) = worker.links.nodes.split_at(NODES / 2);
            let other_side = if index == alone { majority } else { minority };
            other_side.iter().for_each(Proxy::black_hole);
        }
        let total_before = progress();
        let alone_before = workers[alone].progress();
        wait_until(DEADLINE, || progress() >= total_before + INCREMENTS_DURING_SPLIT);
        // It may have held the lock when the split began.
        assert!(workers[alone].progress() <= alone_before + 1, "a minority of the nodes granted the lock");
        workers.iter().for_each(|worker| worker.links.heal());

        // Isolate a holder whose write is on its way to the store, until its successor has written.
        let holder = &workers[alone];
        holder.hold_next_write();
        holder.links.nodes.iter().for_each(Proxy::black_hole);
        let total_before = progress();
        wait_until(DEADLINE, || progress() > total_before);
        // The holder's write now arrives, late.
        holder.links.heal();
    }

    let rejected_writes = workers.into_iter().map(Worker::finish).sum();
    Run { count: worker::read_counter(&store), rejected_writes }
}
