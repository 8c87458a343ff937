//! Faults of nodes: one strike each, from the blow to the healing.

use crate::strategy::Strategy;
use fastrand::Rng;

use redfence_proto::scripts::NODE_RECORD;

use crate::process::now;
use crate::run::{NODES, Persistence, Run, ms};
use crate::support::{RedisServer, Restart, Stopwatch, wait_until};

/// Some nodes, at random.
pub(crate) fn some(dice: &mut Rng, number: usize) -> Vec<usize> {
    dice.choose_multiple(0..NODES, number)
}

/// One node or two: a minority of five.
pub(crate) fn minority(dice: &mut Rng) -> Vec<usize> {
    let number = dice.usize(1..=2);
    some(dice, number)
}

/// Nothing moves while a quorum is missing: at most what was in a critical section ends.
pub(crate) fn expect_standstill(run: &Run) {
    let since = now();
    std::thread::sleep(ms(600));
    for worker in 0..run.plan.workers {
        assert_eq!(run.told(worker, |told| told.acquired_after(since)), 0, "acquisitions without a quorum");
    }
}

/// SIGKILL of a minority; back with what they keep on disk.
pub(crate) fn killed(run: &Run, dice: &mut Rng) {
    let which = minority(dice);
    which.iter().for_each(|&node| run.nodes[node].kill());
    run.count("node kills", which.len() as u64);
    run.expect_progress(20);
    restart(run, &which, Restart::KeepData);
}

/// Until they vote. Two more faults would leave nobody who knows the numbers.
fn restart(run: &Run, which: &[usize], found: Restart) {
    let watch = Stopwatch::start();
    which.iter().for_each(|&node| run.nodes[node].restart(found));
    run.expect_votes(watch, which.iter().map(|&node| &run.nodes[node]));
}

/// SIGKILL of all at once; back with what they keep on disk.
pub(crate) fn all_killed(run: &Run, _: &mut Rng) {
    run.nodes.iter().for_each(RedisServer::kill);
    run.count("kills of all nodes", 1);
    expect_standstill(run);
    restart(run, &[0, 1, 2, 3, 4], Restart::KeepData);
    run.expect_progress(5);
}

/// SIGKILL of a minority; back from a snapshot that is older than many tokens.
pub(crate) fn back_in_time(run: &Run, dice: &mut Rng) {
    let which = minority(dice);
    which.iter().for_each(|&node| run.nodes[node].keep_snapshot());
    run.expect_progress(30);
    which.iter().for_each(|&node| run.nodes[node].kill());
    run.count("old snapshots", which.len() as u64);
    run.expect_progress(20);
    restart(run, &which, Restart::Snapshot);
}

/// The same with all nodes: nobody knows the last numbers.
pub(crate) fn all_back_in_time(run: &Run, _: &mut Rng) {
    run.nodes.iter().for_each(RedisServer::keep_snapshot);
    run.expect_progress(30);
    run.nodes.iter().for_each(RedisServer::kill);
    run.count("old snapshots", NODES as u64);
    restart(run, &[0, 1, 2, 3, 4], Restart::Snapshot);
    run.expect_progress(5);
}

/// SIGKILL of a node, whose log ends earlier then: a power loss under `appendfsync everysec`.
pub(crate) fn last_writes_lost(run: &Run, dice: &mut Rng) {
    let which = some(dice, 1);
    let node = &run.nodes[which[0]];
    node.kill();
    let length = node.append_only_length();
    node.cut_append_only(length - length.min(dice.u64(100..2_000)));
    assert!(node.append_only_length() < length);
    run.count("log tails cut", 1);
    restart(run, &which, Restart::KeepData);
}

/// SIGKILL of a minority; back without data. They do not vote until they have joined, and count
/// again then.
pub(crate) fn emptied(run: &Run, dice: &mut Rng) {
    let (which, watch) = (minority(dice), Stopwatch::start());
    which.iter().for_each(|&node| run.nodes[node].restart(Restart::Empty));
    run.count("nodes emptied", which.len() as u64);
    without_data(run, &which, watch);
}

/// A node comes back empty while another is silent. Each worker has its own addresses for both, so it
/// cannot tell their seats apart by them.
pub(crate) fn emptied_beside_a_silent_one(run: &Run, dice: &mut Rng) {
    let (mut which, watch) = ([0, 1, 2, 3], Stopwatch::start());
    dice.shuffle(&mut which[..3]);
    let (empty, silent, others) = (&run.nodes[which[0]], &run.nodes[which[1]], &which[2..]);
    silent.stop();
    empty.restart(Restart::Empty);
    run.count("nodes emptied", 1);
    run.expect_votes(watch, [empty]);
    others.iter().for_each(|&node| run.nodes[node].kill());
    silent.cont();
    run.expect_progress(10);
    restart(run, others, Restart::KeepData);
}

/// FLUSHALL on one node: as empty as after a restart.
pub(crate) fn flushed(run: &Run, dice: &mut Rng) {
    let (which, watch) = (some(dice, 1), Stopwatch::start());
    run.nodes[which[0]].ask::<()>(&["FLUSHALL"]);
    run.count("FLUSHALL", 1);
    without_data(run, &which, watch);
}

fn without_data(run: &Run, empty: &[usize], since: Stopwatch) {
    run.expect_votes(since, empty.iter().map(|&node| &run.nodes[node]));
    let others: Vec<_> = (0..NODES).filter(|node| !empty.contains(node)).take(2).collect();
    // Now it takes them to make a quorum.
    others.iter().for_each(|&node| run.nodes[node].kill());
    run.expect_progress(10);
    restart(run, &others, Restart::KeepData);
}

/// A node forgets everything, and every worker is killed while it brings the node back.
pub(crate) fn joiners_killed(run: &Run, dice: &mut Rng) {
    let _alone = run.worker_fault.lock().expect("no panic");
    let which = some(dice, 2);
    let (node, silent, watch) = (&run.nodes[which[0]], &run.nodes[which[1]], Stopwatch::start());
    let is_claimed = || node.ask::<bool>(&["HEXISTS", NODE_RECORD, "claim"]);
    // A rejoin takes milliseconds, unless it waits for a silent node.
    silent.stop();
    let mut interrupted = false;
    while !interrupted && !run.all_finished() {
        node.ask::<()>(&["FLUSHALL"]);
        let is_classic = run.plan.strategy != Strategy::Fenced;
        wait_until(ms(60_000), || is_classic || is_claimed() || node.votes() || run.all_finished());
        (0..run.plan.workers).for_each(|worker| run.worker(worker).kill());
        interrupted = is_classic || is_claimed();
        (0..run.plan.workers).for_each(|worker| run.worker(worker).start());
    }
    run.count("joiners killed", u64::from(interrupted));
    silent.cont();
    run.expect_votes(watch, [node]);
}

/// A server with the data that this one has now, and a master of its own.
fn replica_of(run: &Run, node: &RedisServer) -> RedisServer {
    let (replica, watch) = (Persistence::Always.options().start(), Stopwatch::start());
    follow(&replica, node);
    // The first replica makes a master join again.
    run.expect_votes(watch, [node]);
    replica.ask::<()>(&["REPLICAOF", "NO", "ONE"]);
    replica
}

pub(crate) fn follow(replica: &RedisServer, master: &RedisServer) {
    let (host, port) = (master.addr().ip().to_string(), master.addr().port().to_string());
    replica.ask::<()>(&["REPLICAOF", &host, &port]);
    let up = || replica.ask::<String>(&["INFO", "replication"]).contains("master_link_status:up");
    wait_until(ms(60_000), up);
}

/// A replica that has fallen behind is promoted, and the address of its master leads to it.
pub(crate) fn replica_promoted(run: &Run, _: &mut Rng) {
    let place = run.promoted.lock().expect("no panic").len();
    let replica = replica_of(run, &run.nodes[place]);
    run.expect_progress(30);
    let watch = Stopwatch::start();
    run.links.iter().for_each(|links| links[place].redirect(&replica));
    run.count("replicas promoted", 1);
    run.expect_votes(watch, [&replica]);
    run.promoted.lock().expect("no panic").push(replica);
    run.expect_progress(20);
}

/// A master becomes the replica of an older copy of itself, and a master again: one process, and
/// older data.
pub(crate) fn role_changed(run: &Run, dice: &mut Rng) {
    let node = &run.nodes[dice.usize(..NODES)];
    let older = replica_of(run, node);
    run.expect_progress(30);
    follow(node, &older);
    run.count("masters that were replicas", 1);
    // Every worker meets the replica: one that does not may take its old data for new for some
    // seconds.
    let refusals = || errors(node, "READONLY");
    let before = refusals();
    wait_until(ms(60_000), || refusals() > before + 30 || run.all_finished());
    let watch = Stopwatch::start();
    node.ask::<()>(&["REPLICAOF", "NO", "ONE"]);
    run.expect_votes(watch, [node]);
}

/// CLIENT PAUSE of some nodes: they answer late, and all at once.
pub(crate) fn paused(run: &Run, dice: &mut Rng) {
    let number = dice.usize(1..=NODES);
    for node in some(dice, number) {
        run.nodes[node].ask::<()>(&["CLIENT", "PAUSE", &dice.u64(100..900).to_string(), "ALL"]);
        run.count("CLIENT PAUSE", 1);
    }
    run.expect_progress(10);
}

/// A node is back from an old snapshot, and the workers' connections are those from before.
pub(crate) fn restarted_behind_kept_connections(run: &Run, dice: &mut Rng) {
    let which = [dice.usize(..run.plan.links)];
    run.nodes[which[0]].keep_snapshot();
    run.expect_progress(30);
    run.count("restarts behind kept connections", 1);
    restart(run, &which, Restart::Snapshot);
}

/// SIGSTOP of a minority, then SIGCONT: what was asked meanwhile is done late.
pub(crate) fn frozen(run: &Run, dice: &mut Rng) {
    let which = minority(dice);
    which.iter().for_each(|&node| run.nodes[node].stop());
    run.count("node freezes", which.len() as u64);
    run.expect_progress(20);
    which.iter().for_each(|&node| run.nodes[node].cont());
}

/// SIGSTOP of a majority.
pub(crate) fn majority_frozen(run: &Run, dice: &mut Rng) {
    let which = some(dice, 3);
    which.iter().for_each(|&node| run.nodes[node].stop());
    run.count("freezes of a majority", 1);
    expect_standstill(run);
    which.iter().for_each(|&node| run.nodes[node].cont());
    run.expect_progress(5);
}

/// The wall clock of one node jumps by up to an hour, back and forth.
pub(crate) fn clock_jumps(run: &Run, dice: &mut Rng) {
    let by = [-3_600_000, -1_500, -300, 300, 1_500, 3_600_000];
    jump(run, dice.usize(0..NODES), by[dice.usize(..by.len())]);
    run.expect_progress(10);
}

/// As [`clock_jumps`], but not far back: the key of a dead holder would stay for as long.
pub(crate) fn clock_jumps_mildly(run: &Run, dice: &mut Rng) {
    let by = [-400, 300, 1_500, 3_600_000];
    jump(run, dice.usize(0..NODES), by[dice.usize(..by.len())]);
    run.expect_progress(10);
}

/// Moves a node's clock, and sees that the node follows.
pub(crate) fn jump(run: &Run, node: usize, by: i64) {
    let node_clock = || clock_of(&run.nodes[node]);
    let watch = Stopwatch::start();
    let passed = || watch.elapsed().as_millis() as i64;
    let (before, asked) = (node_clock(), passed());
    shift(run, node, by);
    let (asks, after) = (passed(), node_clock());
    // What passed between the two readings, at least and at most, give or take a tick.
    let expected = by + asks - asked - 50..=by + passed() + 50;
    let seen = after - before;
    assert!(expected.contains(&seen), "the clock went on by {seen} ms, and should by {expected:?}");
    run.count("clock jumps", 1);
}

/// The clock of one node runs a fifth too fast or too slow for a while.
pub(crate) fn clock_drifts(run: &Run, dice: &mut Rng) {
    let (node, step) = (dice.usize(0..NODES), if dice.bool() { 1 } else { -1 });
    let (watch, mut drifted) = (Stopwatch::start(), 0);
    while drifted < 120 {
        // Measured, and not counted: a sleep may take longer than asked for.
        let due = watch.elapsed().as_millis() as i64 / 5;
        shift(run, node, step * (due - drifted));
        drifted = due;
        std::thread::sleep(ms(5));
    }
    run.count("ms of clock drift", drifted.unsigned_abs());
}

fn shift(run: &Run, node: usize, by: i64) {
    let mut offsets = run.offsets.lock().expect("no panic");
    offsets[node] += by;
    run.nodes[node].shift_clock(offsets[node]);
}

fn clock_of(node: &RedisServer) -> i64 {
    let (seconds, micros): (i64, i64) = node.ask(&["TIME"]);
    seconds * 1_000 + micros / 1_000
}

/// CLIENT KILL of all connections at some nodes.
pub(crate) fn clients_killed(run: &Run, dice: &mut Rng) {
    let number = dice.usize(1..=NODES);
    for node in some(dice, number) {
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
    wait_until(ms(60_000), || refusals() > before || run.all_finished());
    run.count("NOSCRIPT answers", refusals() - before);
}

fn unknown_scripts(node: &RedisServer) -> u64 {
    errors(node, "NOSCRIPT")
}

/// How often a node has answered with this error.
fn errors(node: &RedisServer, code: &str) -> u64 {
    let stats: String = node.ask(&["INFO", "errorstats"]);
    let count = stats.lines().find_map(|line| line.strip_prefix(&format!("errorstat_{code}:count=")));
    count.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
}
