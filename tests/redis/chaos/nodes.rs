//! Node faults. Each function injects one fault and heals it.

use crate::strategy::Strategy;
use fastrand::Rng;

use redfence_proto::node::keys::NODE_RECORD;

use crate::process::now;
use crate::run::{DEADLINE, NODES, Persistence, Run, ms};
use crate::support::{RedisServer, Restart, Stopwatch, wait_until};

pub(crate) fn random_nodes(rng: &mut Rng, count: usize) -> Vec<usize> {
    rng.choose_multiple(0..NODES, count)
}

/// One node or two: a minority of five.
pub(crate) fn minority(rng: &mut Rng) -> Vec<usize> {
    let count = rng.usize(1..=2);
    random_nodes(rng, count)
}

/// Asserts that no lock is acquired while a quorum is missing. A running critical section may still finish.
pub(crate) fn expect_no_acquisitions(run: &Run) {
    let since = now();
    std::thread::sleep(ms(600));
    for worker in 0..run.plan.workers {
        assert_eq!(
            run.reported(worker, |report| report.acquired_after(since)),
            0,
            "acquisitions without a quorum"
        );
    }
}

/// Kills a minority, and restarts it with its persisted data.
pub(crate) fn killed(run: &Run, rng: &mut Rng) {
    let targets = minority(rng);
    targets.iter().for_each(|&node| run.nodes[node].kill());
    run.count("node kills", targets.len() as u64);
    run.expect_progress(20);
    restart(run, &targets, Restart::KeepData);
}

/// Restarts nodes and waits until they vote. Otherwise further faults could leave no node with the token
/// counters.
fn restart(run: &Run, targets: &[usize], kind: Restart) {
    let stopwatch = Stopwatch::start();
    targets.iter().for_each(|&node| run.nodes[node].restart(kind));
    run.expect_votes(stopwatch, targets.iter().map(|&node| &run.nodes[node]));
}

/// Kills all nodes at once, and restarts them with their persisted data.
pub(crate) fn all_killed(run: &Run, _: &mut Rng) {
    run.nodes.iter().for_each(RedisServer::kill);
    run.count("kills of all nodes", 1);
    expect_no_acquisitions(run);
    restart(run, &[0, 1, 2, 3, 4], Restart::KeepData);
    run.expect_progress(5);
}

/// Kills a minority, and restarts it from a snapshot that predates many tokens.
pub(crate) fn old_snapshot(run: &Run, rng: &mut Rng) {
    let targets = minority(rng);
    targets.iter().for_each(|&node| run.nodes[node].keep_snapshot());
    run.expect_progress(30);
    targets.iter().for_each(|&node| run.nodes[node].kill());
    run.count("old snapshots", targets.len() as u64);
    run.expect_progress(20);
    restart(run, &targets, Restart::Snapshot);
}

/// Restarts all nodes from old snapshots, so that none has the latest token counters.
pub(crate) fn all_old_snapshots(run: &Run, _: &mut Rng) {
    run.nodes.iter().for_each(RedisServer::keep_snapshot);
    run.expect_progress(30);
    run.nodes.iter().for_each(RedisServer::kill);
    run.count("old snapshots", NODES as u64);
    restart(run, &[0, 1, 2, 3, 4], Restart::Snapshot);
    run.expect_progress(5);
}

/// Kills a node and truncates its log, like a power loss under `appendfsync everysec`.
pub(crate) fn last_writes_lost(run: &Run, rng: &mut Rng) {
    let targets = random_nodes(rng, 1);
    let node = &run.nodes[targets[0]];
    node.kill();
    let length = node.append_only_length();
    node.cut_append_only(length - length.min(rng.u64(100..2_000)));
    assert!(node.append_only_length() < length);
    run.count("log tails cut", 1);
    restart(run, &targets, Restart::KeepData);
}

/// Restarts a minority without data. These nodes do not vote until they have rejoined.
pub(crate) fn emptied(run: &Run, rng: &mut Rng) {
    let (targets, stopwatch) = (minority(rng), Stopwatch::start());
    targets.iter().for_each(|&node| run.nodes[node].restart(Restart::Empty));
    run.count("nodes emptied", targets.len() as u64);
    expect_rejoin(run, &targets, stopwatch);
}

/// A node comes back empty while another is silent. Each worker has its own addresses for both, so it
/// cannot tell their seats apart by them.
pub(crate) fn emptied_beside_a_silent_one(run: &Run, rng: &mut Rng) {
    let (mut targets, stopwatch) = ([0, 1, 2, 3], Stopwatch::start());
    rng.shuffle(&mut targets[..3]);
    let (empty, silent, others) = (&run.nodes[targets[0]], &run.nodes[targets[1]], &targets[2..]);
    silent.stop();
    empty.restart(Restart::Empty);
    run.count("nodes emptied", 1);
    run.expect_votes(stopwatch, [empty]);
    others.iter().for_each(|&node| run.nodes[node].kill());
    silent.cont();
    run.expect_progress(10);
    restart(run, others, Restart::KeepData);
}

/// Runs `FLUSHALL` on one node, which has the effect of a restart without data.
pub(crate) fn flushed(run: &Run, rng: &mut Rng) {
    let (targets, stopwatch) = (random_nodes(rng, 1), Stopwatch::start());
    run.nodes[targets[0]].ask::<()>(&["FLUSHALL"]);
    run.count("FLUSHALL", 1);
    expect_rejoin(run, &targets, stopwatch);
}

fn expect_rejoin(run: &Run, empty: &[usize], since: Stopwatch) {
    run.expect_votes(since, empty.iter().map(|&node| &run.nodes[node]));
    let others: Vec<_> = (0..NODES).filter(|node| !empty.contains(node)).take(2).collect();
    // With two other nodes down, a quorum needs the rejoined ones.
    others.iter().for_each(|&node| run.nodes[node].kill());
    run.expect_progress(10);
    restart(run, &others, Restart::KeepData);
}

/// A node loses its data, and all workers are killed during its rejoin.
pub(crate) fn joiners_killed(run: &Run, rng: &mut Rng) {
    let _exclusive = run.worker_fault.lock().expect("no panic");
    let targets = random_nodes(rng, 2);
    let (node, silent, stopwatch) = (&run.nodes[targets[0]], &run.nodes[targets[1]], Stopwatch::start());
    let is_claimed = || node.ask::<bool>(&["HEXISTS", NODE_RECORD, "claim"]);
    // A rejoin takes milliseconds, unless it waits for a silent node.
    silent.stop();
    let mut interrupted = false;
    while !interrupted && !run.all_finished() {
        node.ask::<()>(&["FLUSHALL"]);
        let is_classic = run.plan.strategy != Strategy::Fenced;
        wait_until(DEADLINE, || is_classic || is_claimed() || node.votes() || run.all_finished());
        (0..run.plan.workers).for_each(|worker| run.worker(worker).kill());
        interrupted = is_classic || is_claimed();
        (0..run.plan.workers).for_each(|worker| run.worker(worker).start());
    }
    run.count("joiners killed", u64::from(interrupted));
    silent.cont();
    run.expect_votes(stopwatch, [node]);
}

/// Returns an independent master with a copy of this node's current data.
fn replica_of(run: &Run, node: &RedisServer) -> RedisServer {
    let (replica, stopwatch) = (Persistence::Always.options().start(), Stopwatch::start());
    replicate(&replica, node);
    // A master gets a new replication ID with its first replica, and so must rejoin.
    run.expect_votes(stopwatch, [node]);
    replica.ask::<()>(&["REPLICAOF", "NO", "ONE"]);
    replica
}

pub(crate) fn replicate(replica: &RedisServer, master: &RedisServer) {
    let (host, port) = (master.addr().ip().to_string(), master.addr().port().to_string());
    replica.ask::<()>(&["REPLICAOF", &host, &port]);
    let up = || replica.ask::<String>(&["INFO", "replication"]).contains("master_link_status:up");
    wait_until(DEADLINE, up);
}

/// A replica that has fallen behind is promoted, and the address of its master leads to it.
pub(crate) fn replica_promoted(run: &Run, _: &mut Rng) {
    let index = run.promoted.lock().expect("no panic").len();
    let replica = replica_of(run, &run.nodes[index]);
    run.expect_progress(30);
    let stopwatch = Stopwatch::start();
    run.links.iter().for_each(|links| links[index].redirect(&replica));
    run.count("replicas promoted", 1);
    run.expect_votes(stopwatch, [&replica]);
    run.promoted.lock().expect("no panic").push(replica);
    run.expect_progress(20);
}

/// A master becomes the replica of an older copy of itself, and a master again: one process, and
/// older data.
pub(crate) fn role_changed(run: &Run, rng: &mut Rng) {
    let node = &run.nodes[rng.usize(..NODES)];
    let older = replica_of(run, node);
    run.expect_progress(30);
    replicate(node, &older);
    run.count("masters that were replicas", 1);
    // Wait until all workers have seen the node as a replica. One that has not may trust its old data for
    // some seconds.
    let refusals = || error_count(node, "READONLY");
    let before = refusals();
    wait_until(DEADLINE, || refusals() > before + 30 || run.all_finished());
    let stopwatch = Stopwatch::start();
    node.ask::<()>(&["REPLICAOF", "NO", "ONE"]);
    run.expect_votes(stopwatch, [node]);
}

/// CLIENT PAUSE of some nodes: they answer late, and all at once.
pub(crate) fn paused(run: &Run, rng: &mut Rng) {
    let count = rng.usize(1..=NODES);
    for node in random_nodes(rng, count) {
        run.nodes[node].ask::<()>(&["CLIENT", "PAUSE", &rng.u64(100..900).to_string(), "ALL"]);
        run.count("CLIENT PAUSE", 1);
    }
    run.expect_progress(10);
}

/// A node restarts from an old snapshot while proxies keep the workers' connections open.
pub(crate) fn restarted_behind_kept_connections(run: &Run, rng: &mut Rng) {
    let targets = [rng.usize(..run.plan.links)];
    run.nodes[targets[0]].keep_snapshot();
    run.expect_progress(30);
    run.count("restarts behind kept connections", 1);
    restart(run, &targets, Restart::Snapshot);
}

/// Freezes a minority with SIGSTOP. After SIGCONT, it executes the pending requests late.
pub(crate) fn frozen(run: &Run, rng: &mut Rng) {
    let targets = minority(rng);
    targets.iter().for_each(|&node| run.nodes[node].stop());
    run.count("node freezes", targets.len() as u64);
    run.expect_progress(20);
    targets.iter().for_each(|&node| run.nodes[node].cont());
}

/// SIGSTOP of a majority.
pub(crate) fn majority_frozen(run: &Run, rng: &mut Rng) {
    let targets = random_nodes(rng, 3);
    targets.iter().for_each(|&node| run.nodes[node].stop());
    run.count("freezes of a majority", 1);
    expect_no_acquisitions(run);
    targets.iter().for_each(|&node| run.nodes[node].cont());
    run.expect_progress(5);
}

/// The wall clock of one node jumps by up to an hour, back and forth.
pub(crate) fn clock_jumps(run: &Run, rng: &mut Rng) {
    let offset_ms = [-3_600_000, -1_500, -300, 300, 1_500, 3_600_000];
    jump_clock(run, rng.usize(0..NODES), offset_ms[rng.usize(..offset_ms.len())]);
    run.expect_progress(10);
}

/// Like [`clock_jumps`], but never far back, which would prolong the key of a killed holder by as much.
pub(crate) fn clock_jumps_mildly(run: &Run, rng: &mut Rng) {
    let offset_ms = [-400, 300, 1_500, 3_600_000];
    jump_clock(run, rng.usize(0..NODES), offset_ms[rng.usize(..offset_ms.len())]);
    run.expect_progress(10);
}

/// Moves a node's clock, and verifies the jump with `TIME`.
pub(crate) fn jump_clock(run: &Run, node: usize, offset_ms: i64) {
    let node_clock = || clock_of(&run.nodes[node]);
    let stopwatch = Stopwatch::start();
    let elapsed_ms = || stopwatch.elapsed().as_millis() as i64;
    let (before, first_read_end) = (node_clock(), elapsed_ms());
    shift_clock(run, node, offset_ms);
    let (second_read_start, after) = (elapsed_ms(), node_clock());
    // The bounds on the difference of the two readings, with a tolerance of 50 ms.
    let expected = offset_ms + second_read_start - first_read_end - 50..=offset_ms + elapsed_ms() + 50;
    let seen = after - before;
    assert!(expected.contains(&seen), "the clock went on by {seen} ms, and should by {expected:?}");
    run.count("clock jumps", 1);
}

/// The clock of one node runs a fifth too fast or too slow for a while.
pub(crate) fn clock_drifts(run: &Run, rng: &mut Rng) {
    let (node, step) = (rng.usize(0..NODES), if rng.bool() { 1 } else { -1 });
    let (stopwatch, mut drifted) = (Stopwatch::start(), 0);
    while drifted < 120 {
        // Use the elapsed time, because a sleep may take longer than requested.
        let due = stopwatch.elapsed().as_millis() as i64 / 5;
        shift_clock(run, node, step * (due - drifted));
        drifted = due;
        std::thread::sleep(ms(5));
    }
    run.count("ms of clock drift", drifted.unsigned_abs());
}

fn shift_clock(run: &Run, node: usize, offset_ms: i64) {
    let mut clock_offsets = run.clock_offsets.lock().expect("no panic");
    clock_offsets[node] += offset_ms;
    run.nodes[node].shift_clock(clock_offsets[node]);
}

fn clock_of(node: &RedisServer) -> i64 {
    let (seconds, micros): (i64, i64) = node.ask(&["TIME"]);
    seconds * 1_000 + micros / 1_000
}

/// CLIENT KILL of all connections at some nodes.
pub(crate) fn clients_killed(run: &Run, rng: &mut Rng) {
    let count = rng.usize(1..=NODES);
    for node in random_nodes(rng, count) {
        for kind in ["normal", "pubsub"] {
            let killed = run.nodes[node].ask(&["CLIENT", "KILL", "TYPE", kind, "SKIPME", "yes"]);
            run.count("connections killed", killed);
        }
    }
    run.expect_progress(10);
}

/// SCRIPT FLUSH at all nodes.
pub(crate) fn scripts_flushed(run: &Run, _: &mut Rng) {
    let refusals = || run.nodes.iter().map(unknown_scripts).sum::<u64>();
    let before = refusals();
    run.nodes.iter().for_each(|node| node.ask::<()>(&["SCRIPT", "FLUSH"]));
    run.count("SCRIPT FLUSH", NODES as u64);
    run.expect_progress(10);
    wait_until(DEADLINE, || refusals() > before || run.all_finished());
    run.count("NOSCRIPT answers", refusals() - before);
}

fn unknown_scripts(node: &RedisServer) -> u64 {
    error_count(node, "NOSCRIPT")
}

/// How often a node has answered with this error.
fn error_count(node: &RedisServer, code: &str) -> u64 {
    let stats: String = node.ask(&["INFO", "errorstats"]);
    let count = stats.lines().find_map(|line| line.strip_prefix(&format!("errorstat_{code}:count=")));
    count.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
}
