//! Worker faults. Each function injects one fault.

use fastrand::Rng;

use crate::nodes::jump_clock;
use crate::process::now;
use crate::run::{DEADLINE, Run, ms};
use crate::support::{Stopwatch, wait_until};

/// A worker that has work left.
fn random_busy_worker(run: &Run, rng: &mut Rng) -> Option<usize> {
    let busy: Vec<_> = (0..run.plan.workers).filter(|&worker| !run.has_finished(worker)).collect();
    rng.choice(busy)
}

/// Makes a worker stop itself (SIGSTOP) between its check of the lease and its write. Returns false if it
/// finished first.
fn stop_before_write(run: &Run, worker: usize) -> bool {
    let before = run.reported(worker, |report| report.pauses);
    run.worker(worker).send("pause");
    wait_until(DEADLINE, || {
        run.reported(worker, |report| report.pauses) > before || run.has_finished(worker)
    });
    if run.reported(worker, |report| report.pauses) == before {
        return false;
    }
    run.worker(worker).wait_frozen();
    true
}

/// Makes a worker wait for `go` between its read and its check of the lease. Returns false if it finished
/// first.
fn block_after_read(run: &Run, worker: usize) -> bool {
    let before = run.reported(worker, |report| report.lingers);
    run.worker(worker).send("linger");
    wait_until(DEADLINE, || {
        run.reported(worker, |report| report.lingers) > before || run.has_finished(worker)
    });
    run.reported(worker, |report| report.lingers) > before
}

/// Waits until the other workers have completed `operations` more, or have finished.
fn wait_for_others(run: &Run, worker: usize, operations: u64) {
    let goal = run.done_by_others(worker) + operations;
    // The count may include older operations. A second acquisition proves that a new one has ended.
    let since = now();
    let overtaken =
        || (0..run.plan.workers).any(|other| run.reported(other, |report| report.acquired_after(since)) > 1);
    let others_finished = || (0..run.plan.workers).all(|other| other == worker || run.has_finished(other));
    wait_until(DEADLINE, || (run.done_by_others(worker) >= goal && overtaken()) || others_finished());
}

fn wait_for_progress(run: &Run, worker: usize) {
    let before = run.reported(worker, |report| report.done);
    wait_until(DEADLINE, || run.reported(worker, |report| report.done) > before || run.has_finished(worker));
}

/// Pauses a worker between check and write for longer than its lease, and until others have written.
pub(crate) fn paused_before_write(run: &Run, rng: &mut Rng) {
    let Some(worker) = random_busy_worker(run, rng) else { return };
    if !stop_before_write(run, worker) {
        return;
    }
    let stopwatch = Stopwatch::start();
    wait_for_others(run, worker, 3);
    std::thread::sleep((run.plan.ttl + ms(100)).saturating_sub(stopwatch.elapsed()));
    run.count("pauses between check and write", 1);
    run.worker(worker).thaw();
    wait_for_progress(run, worker);
}

/// Freezes the holder for longer than its lease. It then checks the lease, and detects the loss.
pub(crate) fn frozen(run: &Run, rng: &mut Rng) {
    let Some(worker) = random_busy_worker(run, rng) else { return };
    if !block_after_read(run, worker) {
        return;
    }
    run.worker(worker).freeze();
    run.count("worker freezes", 1);
    std::thread::sleep(run.plan.ttl + ms(50));
    run.worker(worker).thaw();
    run.worker(worker).send("go");
    wait_for_progress(run, worker);
}

/// SIGSTOP of a worker wherever it is, for up to two leases, then SIGCONT.
pub(crate) fn frozen_anywhere(run: &Run, rng: &mut Rng) {
    let Some(worker) = random_busy_worker(run, rng) else { return };
    run.worker(worker).freeze();
    run.count("worker freezes", 1);
    std::thread::sleep(run.plan.ttl.mul_f64(rng.f64() * 2.0));
    run.worker(worker).thaw();
}

/// Kills a worker and starts a replacement. Half of the kills occur between check and write.
pub(crate) fn killed(run: &Run, rng: &mut Rng) {
    let Some(worker) = random_busy_worker(run, rng) else { return };
    if rng.bool() && stop_before_write(run, worker) {
        run.count("worker kills with the lock", 1);
    } else {
        run.count("worker kills", 1);
    }
    let mut process = run.worker(worker);
    process.kill();
    process.start();
    drop(process);
    wait_for_progress(run, worker);
}

/// While a worker holds the lock, the clocks of a majority jump past its TTL, so that others acquire the lock
/// too.
pub(crate) fn clocks_jump_under_a_holder(run: &Run, rng: &mut Rng) {
    let Some(worker) = random_busy_worker(run, rng) else { return };
    if !block_after_read(run, worker) {
        return;
    }
    let jump_ms = i64::try_from(run.plan.ttl.as_millis()).expect("a TTL") + 1_000;
    for node in crate::nodes::random_nodes(rng, 3) {
        jump_clock(run, node, jump_ms);
    }
    wait_for_others(run, worker, 3);
    run.worker(worker).send("go");
    wait_for_progress(run, worker);
    run.count("holders whose keys ended early", 1);
}
