//! The cost of persistence on the nodes, which tokens do not need.

use std::sync::Arc;

use futures_util::future::join_all;
use redfence::lock::Mode;

use crate::candidates::{Candidate, NODES};
use crate::cost::{cost, median_cost};
use crate::support::{Cluster, Options};

pub(crate) fn report(rounds: usize) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(compare(rounds));
}

async fn compare(rounds: usize) {
    let kinds = [
        ("no log", Options::new().append_only(false)),
        ("`appendfsync everysec`", Options::new().on_disk().append_fsync("everysec")),
        ("`appendfsync always`", Options::new().on_disk().append_fsync("always")),
    ];
    let kinds = kinds.map(|(name, options)| {
        let nodes = Cluster::with(NODES, &options);
        let locks = Arc::new(Candidate::redfence(&nodes.urls(), Mode::Fenced));
        (name, nodes, locks)
    });
    println!("\nFenced pairs on nodes that write to disk, {NODES} nodes, one thread:\n");
    println!("| tasks | nodes | time | ratio |\n|---|---|---|---|");
    for (tasks, pairs) in [(1, 200), (64, 50)] {
        let mut costs = kinds.each_ref().map(|_| Vec::new());
        for round in 0..=rounds {
            for ((_, nodes, locks), costs) in kinds.iter().zip(&mut costs) {
                let all = join_all((0..tasks).map(|task| async move {
                    for _ in 0..pairs {
                        locks.pair(&format!("disk/{task}")).await;
                    }
                }));
                let cost = cost(nodes, tasks * pairs, async {
                    all.await;
                });
                let cost = cost.await;
                // The first round connects and loads scripts.
                if round > 0 {
                    costs.push(cost);
                }
            }
        }
        let times = costs.map(|costs| median_cost(&costs).time);
        for ((name, ..), time) in kinds.iter().zip(times) {
            let ratio = time.as_secs_f64() / times[0].as_secs_f64();
            println!("| {tasks} | {name} | {time:.1?} | {ratio:.2} |");
        }
    }
}
