//! Several locks at once (`R23`) and the read-write lock (`R24`), under faults on Redis and through
//! PostgreSQL crashes.

use fastrand::Rng;

use crate::run::{DEADLINE, NODES, OPERATIONS, Plan, Run, ms};
use crate::store::{ACCOUNTS, balances};
use crate::strategy::Strategy;
use crate::support::{PostgresServer, live, require_postgres, soak, wait_until};
use crate::workload::Workload::{self, ReadWrite, Transfers, UnlockedReaders};
use crate::{links, mix, nodes, workers};

pub(crate) type InjectFault = fn(&Run, &mut Rng);

/// A paused client, lost replies, and a restart with a rejoin.
const QUICK_FAULTS: [InjectFault; 3] = [workers::paused_before_write, links::replies_dropped, nodes::emptied];

#[live(within = DEADLINE * 15)]
fn transfers_keep_their_total_on_redis() {
    on_redis(Transfers);
}

#[live(within = DEADLINE * 15)]
fn readers_see_whole_writes_on_redis() {
    on_redis(ReadWrite);
}

#[live(needs = require_postgres, within = DEADLINE * 15)]
fn transfers_keep_their_total_on_postgres() {
    on_postgres(Transfers);
}

#[live(needs = require_postgres, within = DEADLINE * 15)]
fn readers_see_whole_writes_on_postgres() {
    on_postgres(ReadWrite);
}

#[live(within = DEADLINE * 15)]
fn readers_without_a_lock_see_half_a_write_on_redis() {
    readers_without_a_lock_see_half_a_write(&Run::start(unlocked_readers()));
}

fn plan(fault: &'static str, workload: Workload, strategy: Strategy, operations: u64) -> Plan {
    Plan { workload, operations, ..Plan::new(fault, strategy) }
}

fn reserve_work(run: &Run, on: bool) {
    (0..run.plan.workers).for_each(|worker| run.worker(worker).reserve_work(on));
}

fn on_redis(workload: Workload) {
    let name = if workload == Transfers { "transfers" } else { "readers_and_writers" };
    let plan = Plan {
        links: soak(3, NODES),
        store_link: soak(false, true),
        pace: ms(soak(0, 40)),
        ..plan(name, workload, Strategy::Fenced, soak(40, OPERATIONS))
    };
    let (faults, mut rng) =
        (soak(QUICK_FAULTS.to_vec(), mix::within_the_assumptions_of_exclusion()), Rng::with_seed(7));
    run_until_all_injected(
        || Run::start(plan),
        faults.len(),
        |run, index| {
            run.expect_progress(1);
            faults[index](run, &mut rng);
        },
    );
}

fn on_postgres(workload: Workload) {
    let name =
        if workload == Transfers { "transfers_on_postgres" } else { "readers_and_writers_on_postgres" };
    let (server, crashes) = (PostgresServer::start(), soak(1, 4));
    let operations = soak(if workload == Transfers { 20 } else { 6 }, OPERATIONS);
    let plan = Plan {
        ttl: ms(2_000),
        node_timeout: ms(2_000),
        ..plan(name, workload, Strategy::Fenced, operations)
    };
    run_until_all_injected(
        || Run::start_on(plan, vec![PostgresServer::url_at(server.addr(), "postgres")]),
        crashes,
        |run, index| {
            run.wait_for_share(index as u64 + 1, crashes as u64 + 3);
            server.crash_and_restart();
            run.count("PostgreSQL crashes", 1);
        },
    );
}

/// Checks one run after another, until each fault has hit running workers and any readers have read five
/// times. One run suffices unless the work ends early, so the result does not depend on the machine's speed.
pub(crate) fn run_until_all_injected(
    start: impl Fn() -> Run,
    faults: usize,
    mut inject: impl FnMut(&Run, usize),
) {
    let (mut next, mut reads) = (0, 0);
    loop {
        let run = start();
        reserve_work(&run, true);
        while next < faults {
            inject(&run, next);
            if run.done() == run.plan.expected() || run.all_finished() {
                break;
            }
            next += 1;
        }
        reserve_work(&run, false);
        let has_readers = run.plan.workload.has_readers();
        reads += check_run(run);
        if next == faults && (reads >= 5 || !has_readers) {
            return;
        }
    }
}

/// Finishes and checks a run. Returns the number of reads with a valid lease.
fn check_run(run: Run) -> usize {
    (1..=10).for_each(|tenths| run.wait_for_share(tenths, 10));
    let (workload, balances) = (run.plan.workload, balances(&run.store));
    let result = run.finish();
    result.assert_exact();
    if matches!(workload, Workload::Updates(_)) {
        return 0;
    }
    if workload == Transfers {
        assert!(balances.len() == ACCOUNTS && balances.iter().sum::<i64>() == 0, "{balances:?}");
        return 0;
    }
    result.assert_without("mutual-exclusion");
    let reads: Vec<_> = result.reports.iter().flat_map(|report| &report.reads).collect();
    for read in &reads {
        let mut writers = result.reports.iter().flat_map(|report| &report.acquisitions);
        let overlapping = writers.find(|writer| writer.won.max(read.from) < writer.until.min(read.until));
        assert!(read.is_whole && overlapping.is_none(), "{read:?} beside {overlapping:?}");
    }
    eprintln!("{}: {} reads with a valid lease", result.row.fault, reads.len());
    reads.len()
}

#[live(within = DEADLINE * 15)]
fn transfers_without_locks_change_the_total() {
    let run = Run::prepare(plan("transfers", Transfers, Strategy::None, 20));
    // One worker reads two balances, and writes them after all other transfers.
    run.worker(0).start_with(&["linger"]);
    wait_until(DEADLINE * 15, || run.reported(0, |report| report.lingers) > 0);
    (1..run.plan.workers).for_each(|worker| run.worker(worker).start());
    run.wait_for_share(2, 3);
    run.worker(0).send("go");
    run.wait_for_share(1, 1);
    assert_ne!(balances(&run.store).iter().sum::<i64>(), 0);
}

fn readers_without_a_lock_see_half_a_write(run: &Run) {
    let is_torn = |worker| run.reported(worker, |report| report.reads.iter().any(|read| !read.is_whole));
    wait_until(DEADLINE * 15, || (0..run.plan.workers).any(is_torn));
}

/// The writers do not run out of work.
fn unlocked_readers() -> Plan {
    plan("unlocked_readers", UnlockedReaders, Strategy::Fenced, u32::MAX.into())
}

#[live(needs = require_postgres, within = DEADLINE * 15)]
#[ignore = "long"]
fn readers_without_a_lock_see_half_a_write_on_postgres() {
    let server = PostgresServer::start();
    let plan = Plan { ttl: ms(2_000), node_timeout: ms(2_000), ..unlocked_readers() };
    let urls = vec![PostgresServer::url_at(server.addr(), "postgres")];
    readers_without_a_lock_see_half_a_write(&Run::start_on(plan, urls));
}
