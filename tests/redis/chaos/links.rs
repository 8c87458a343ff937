//! Network faults between the workers and the nodes or the store. Each function injects one fault and heals
//! it.

use fastrand::Rng;

use crate::nodes::expect_no_acquisitions;
use crate::process::now;
use crate::run::{DEADLINE, Run, ms};
use crate::support::{Proxy, Restart, Stopwatch, wait_until};

/// Longer than a client waits before it considers a silent connection dead.
const SILENCE_DURATION: std::time::Duration = ms(1_300);

/// Chooses `count` of the nodes that are behind proxies.
fn random_nodes(run: &Run, rng: &mut Rng, count: usize) -> Vec<usize> {
    rng.choose_multiple(0..run.plan.links, count)
}

/// Chooses one or two nodes, a minority of five.
fn minority(run: &Run, rng: &mut Rng) -> Vec<usize> {
    let count = rng.usize(1..=2);
    random_nodes(run, rng, count)
}

/// Applies `action` to every worker's proxies for these nodes.
fn for_each_proxy(run: &Run, nodes: &[usize], action: impl Fn(&Proxy)) {
    run.links.iter().for_each(|links| nodes.iter().for_each(|&node| action(&links[node])));
}

fn heal(run: &Run, nodes: &[usize]) {
    for_each_proxy(run, nodes, Proxy::pass);
}

/// Partitions one or two nodes from all workers.
pub(crate) fn minority_cut(run: &Run, rng: &mut Rng) {
    let targets = minority(run, rng);
    for_each_proxy(run, &targets, Proxy::cut);
    run.count("partitions of a minority", 1);
    run.expect_progress(20);
    heal(run, &targets);
}

/// Partitions three of five nodes from all workers. No lock is granted until they are back.
pub(crate) fn majority_cut(run: &Run, rng: &mut Rng) {
    let targets = random_nodes(run, rng, 3);
    for_each_proxy(run, &targets, Proxy::cut);
    run.count("partitions of a majority", 1);
    expect_no_acquisitions(run);
    heal(run, &targets);
    run.expect_progress(5);
}

/// One worker reaches three of five, then two; the others reach all.
pub(crate) fn one_worker_cut(run: &Run, rng: &mut Rng) {
    let worker = rng.usize(..run.plan.workers);
    let targets = random_nodes(run, rng, 3);
    let cut = |node: usize| run.links[worker][node].cut();
    targets[..2].iter().for_each(|&node| cut(node));
    run.count("partitions of one worker", 1);
    let before = run.reported(worker, |report| report.done);
    wait_until(DEADLINE, || {
        run.reported(worker, |report| report.done) > before + 2 || run.has_finished(worker)
    });
    cut(targets[2]);
    let since = now();
    std::thread::sleep(ms(250));
    let others = run.done_by_others(worker);
    // A concurrent fault may have frozen a worker until the others progress. If the third has finished, that
    // fault is waiting for the partitioned worker.
    let idle = |other: usize| run.has_finished(other) || run.worker(other).is_frozen();
    wait_until(DEADLINE, || {
        run.done_by_others(worker) >= others + 20
            || (0..run.plan.workers).all(|other| other == worker || idle(other))
    });
    let acquired = run.reported(worker, |report| report.acquired_after(since));
    assert_eq!(acquired, 0, "the lock was acquired from two of five nodes");
    targets.iter().for_each(|&node| run.links[worker][node].pass());
}

/// Holds back traffic in one direction, first for a minority of the nodes and then for a majority.
pub(crate) fn one_way(run: &Run, rng: &mut Rng) {
    let targets = random_nodes(run, rng, 3);
    for_each_proxy(run, &targets[..1], Proxy::hold_requests);
    for_each_proxy(run, &targets[1..2], Proxy::hold_replies);
    run.count("one-way cuts", 2);
    run.expect_progress(20);
    for_each_proxy(run, &targets, if rng.bool() { Proxy::hold_replies } else { Proxy::hold_requests });
    run.count("one-way cuts", 3);
    expect_no_acquisitions(run);
    heal(run, &targets);
    run.expect_progress(5);
}

/// Nodes execute requests, but their replies are lost and the connections then close.
pub(crate) fn replies_dropped(run: &Run, rng: &mut Rng) {
    for count in [2, 3] {
        let targets = random_nodes(run, rng, count);
        for_each_proxy(run, &targets, Proxy::drop_replies);
        run.count("nodes whose answers were lost", count as u64);
        if count == 2 {
            run.expect_progress(20);
        } else {
            expect_no_acquisitions(run);
        }
        heal(run, &targets);
    }
    run.expect_progress(5);
}

/// The store executes requests, but its replies are lost. Workers must not increment twice.
pub(crate) fn counter_replies_dropped(run: &Run, _: &mut Rng) {
    let unanswered =
        || (0..run.plan.workers).map(|worker| run.reported(worker, |report| report.unanswered)).sum::<u64>();
    let before = unanswered();
    let link = run.store_link.as_ref().expect("a run with links");
    link.drop_replies();
    // A fixed time would not suffice: if the holder is frozen, no request reaches the store until its lock
    // expires.
    wait_until(DEADLINE, || unanswered() > before || run.all_finished());
    link.pass();
    run.count("answers of the counter lost", unanswered() - before);
    run.expect_progress(5);
}

/// Connections are accepted, but no reply ever arrives.
pub(crate) fn black_hole(run: &Run, rng: &mut Rng) {
    let targets = minority(run, rng);
    let stopwatch = Stopwatch::start();
    for_each_proxy(run, &targets, Proxy::black_hole);
    run.count("black holes", targets.len() as u64);
    run.expect_progress(20);
    while stopwatch.elapsed() < SILENCE_DURATION {
        run.expect_progress(1);
        std::thread::sleep(ms(10));
    }
    heal(run, &targets);
}

/// A node restarts while its clients' connections stay half-open.
pub(crate) fn half_open(run: &Run, rng: &mut Rng) {
    let node = rng.usize(..run.plan.links);
    let stopwatch = Stopwatch::start();
    for_each_proxy(run, &[node], Proxy::black_hole);
    run.nodes[node].restart(Restart::KeepData);
    run.count("half-open nodes", 1);
    run.expect_progress(20);
    while stopwatch.elapsed() < SILENCE_DURATION {
        run.expect_progress(1);
        std::thread::sleep(ms(10));
    }
    heal(run, &[node]);
    // The node counts as failed until it votes, so the next fault must wait for that.
    run.expect_votes(stopwatch, [&run.nodes[node]]);
}

/// Delays requests and replies by a random time for each node, so that no quorum is fast.
pub(crate) fn delayed(run: &Run, rng: &mut Rng) {
    let all: Vec<_> = (0..run.plan.links).collect();
    let before = requests(run);
    for &node in &all {
        let (request_delay, reply_delay) = (ms(rng.u64(0..40)), ms(rng.u64(0..40)));
        for_each_proxy(run, &[node], |link| link.delay(request_delay, reply_delay));
    }
    let stopwatch = Stopwatch::start();
    run.expect_progress(3);
    std::thread::sleep(ms(500).saturating_sub(stopwatch.elapsed()));
    run.count("requests delayed", (requests(run) - before) as u64);
    heal(run, &all);
}

fn requests(run: &Run) -> usize {
    run.links.iter().flatten().map(Proxy::carried).sum()
}

/// Resets all connections to some nodes, with any requests in flight.
pub(crate) fn reset(run: &Run, rng: &mut Rng) {
    let count = rng.usize(1..=run.plan.links);
    for_each_proxy(run, &random_nodes(run, rng, count), Proxy::reset);
    run.count("nodes whose connections were reset", count as u64);
    run.expect_progress(10);
}
