//! Acquire and release without contention: the overhead of the library.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use redfence::lock::Mode;

use crate::candidates::{Candidate, NODES};
use crate::cost::{Cost, cost, median_cost};
use crate::support::{Cluster, Options};

pub(crate) fn report(rounds: usize, only: Option<&str>, only_tasks: Option<u32>) {
    let single_threaded =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    for nodes in [NODES, 3, 1] {
        single_threaded.block_on(compare("one thread", nodes, rounds, only, only_tasks));
    }
    let multi_threaded = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    multi_threaded.block_on(compare("several threads", NODES, rounds, only, only_tasks));
}

async fn compare(runtime: &str, count: usize, rounds: usize, only: Option<&str>, only_tasks: Option<u32>) {
    let nodes = Cluster::with(count, &Options::new().append_only(false));
    let urls = nodes.urls();
    let candidates = [
        ("minimal loop", Candidate::minimal(&urls).await),
        ("bare sockets", Candidate::bare_sockets(&urls).await),
        ("redfence, classic", Candidate::redfence(&urls, Mode::Classic)),
        ("redfence, fenced", Candidate::redfence(&urls, Mode::Fenced)),
        ("rslock", Candidate::rslock(&urls)),
    ];
    let candidates = candidates.map(|(name, candidate)| (name, Arc::new(candidate)));
    for (tasks, pairs, fresh) in [(1, 1_000, false), (1, 1_000, true), (64, 100, false), (64, 100, true)] {
        if only_tasks.is_some_and(|only| only != tasks) {
            continue;
        }
        let takes_part = |(name, candidate): &&(&str, Arc<Candidate>)| {
            let is_supported = tasks == 1 || !matches!(**candidate, Candidate::BareSockets(_));
            is_supported && only.is_none_or(|only| only == *name)
        };
        let selected: Vec<_> = candidates.iter().filter(takes_part).collect();
        let mut costs = vec![Vec::new(); selected.len()];
        // The first round connects and loads scripts.
        for round in 0..=rounds {
            for ((name, candidate), costs) in selected.iter().zip(&mut costs) {
                let work = run_pairs(name, candidate, (tasks, pairs), fresh.then_some(round));
                let cost = cost(&nodes, tasks * pairs, work).await;
                if round > 0 {
                    costs.push(cost);
                }
            }
        }
        let names = if fresh { "a new lock for every pair" } else { "a lock of their own each" };
        println!("\n{tasks} task(s) with {names}, {runtime}, {count} node(s); for each pair:\n");
        println!("| | time | client CPU | node CPU | allocations | scripts |\n|---|---|---|---|---|---|");
        let costs: Vec<_> = costs.iter().map(|costs| median_cost(costs)).collect();
        for ((name, _), cost) in selected.iter().zip(&costs) {
            print(name, cost, &costs[0]);
        }
    }
}

/// Each task acquires and releases its own lock. Candidates share no names, because the minimal loop leaves
/// keys behind. With a `round`, every pair uses a new name.
async fn run_pairs(name: &str, candidate: &Arc<Candidate>, (tasks, pairs): (u32, u32), round: Option<usize>) {
    let task = |number| {
        let (candidate, name) = (Arc::clone(candidate), format!("{name}/{number}"));
        tokio::spawn(async move {
            for pair in 0..pairs {
                let fresh = round.map(|round| format!("{name}/{tasks}/{round}/{pair}"));
                candidate.pair(fresh.as_ref().unwrap_or(&name)).await;
            }
        })
    };
    join_all((0..tasks).map(task)).await.into_iter().for_each(|ended| ended.expect("no panic"));
}

fn print(name: &str, cost: &Cost, base: &Cost) {
    let figure = |of: fn(&Cost) -> Duration| {
        let (own, base) = (of(cost).as_secs_f64() * 1e6, of(base).as_secs_f64() * 1e6);
        format!("{own:.1} us ({:.2})", own / base)
    };
    let (time, client, node) =
        (figure(|cost| cost.time), figure(|cost| cost.client), figure(|cost| cost.node));
    println!(
        "| {name} | {time} | {client} | {node} | {} | {:.2} |",
        cost.allocations,
        cost.scripts as f64 / 1e3
    );
}
