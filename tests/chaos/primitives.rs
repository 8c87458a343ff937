//! Several locks at once (`R23`) and the read-write lock (`R24`), under faults on Redis and through
//! PostgreSQL crashes.

use std::time::Duration;

use fastrand::Rng;

use crate::run::{NODES, OPERATIONS, Plan, Run, ms};
use crate::store::{ACCOUNTS, balances};
use crate::strategy::Strategy;
use crate::support::{Live, PostgresServer, require_postgres, soak, wait_until};
use crate::workload::Workload::{self, ReadWrite, Transfers, UnlockedReaders};
use crate::{links, mix, nodes, workers};

type Strike = fn(&Run, &mut Rng);

/// A paused client, lost replies, and a restart with a rejoin.
const SHORT: [Strike; 3] = [workers::paused_at_the_brink, links::replies_dropped, nodes::emptied];

const LIMIT: Duration = Duration::from_secs(900);

pub(crate) fn tests() -> Vec<Live> {
    let test = |name: &str, test: fn()| Live::sync(&format!("primitives::{name}"), test).within(LIMIT);
    vec![
        test("transfers_keep_their_total_on_redis", || on_redis(Transfers)),
        test("readers_see_whole_writes_on_redis", || on_redis(ReadWrite)),
        test("transfers_keep_their_total_on_postgres", || on_postgres(Transfers)).needing(require_postgres),
        test("readers_see_whole_writes_on_postgres", || on_postgres(ReadWrite)).needing(require_postgres),
        test("transfers_without_locks_change_the_total", transfers_without_locks_change_the_total),
        test("readers_without_a_lock_see_half_a_write", readers_without_a_lock_see_half_a_write),
    ]
}

fn plan(fault: &'static str, workload: Workload, strategy: Strategy, operations: u64) -> Plan {
    Plan { workload, operations, ..Plan::new(fault, strategy) }
}

fn reserve_work(run: &Run, on: bool) {
    (0..run.plan.workers).for_each(|worker| run.worker(worker).reserve_work(on));
}

fn on_redis(workload: Workload) {
    let name = if workload == Transfers { "transfers" } else { "readers_and_writers" };
    let plan = plan(name, workload, Strategy::Fenced, soak(40, OPERATIONS));
    let run = Run::start(Plan {
        links: soak(3, NODES),
        store_link: soak(false, true),
        pace: ms(soak(0, 40)),
        ..plan
    });
    let mut dice = Rng::with_seed(7);
    reserve_work(&run, true);
    for strike in soak(SHORT.to_vec(), mix::within_the_assumptions_of_exclusion()) {
        run.expect_progress(1);
        assert!(!run.all_finished(), "the work ended before the faults");
        strike(&run, &mut dice);
    }
    reserve_work(&run, false);
    judge(run);
}

fn on_postgres(workload: Workload) {
    let name =
        if workload == Transfers { "transfers_on_postgres" } else { "readers_and_writers_on_postgres" };
    let server = PostgresServer::start();
    let plan = Plan {
        ttl: ms(2_000),
        node_timeout: ms(2_000),
        ..plan(
            name,
            workload,
            Strategy::Fenced,
            soak(if workload == Transfers { 30 } else { 10 }, OPERATIONS),
        )
    };
    let run = Run::at(plan, vec![PostgresServer::url_at(server.addr(), "postgres")]);
    reserve_work(&run, true);
    let crashes = soak(1, 4);
    for crash in 1..=crashes {
        run.wait_for_share(crash, crashes + 3);
        assert!(!run.all_finished(), "the work ended before the crash");
        server.crash_and_restart();
        run.count("PostgreSQL crashes", 1);
    }
    reserve_work(&run, false);
    judge(run);
}

fn judge(run: Run) {
    (1..=10).for_each(|tenths| run.wait_for_share(tenths, 10));
    let (workload, balances) = (run.plan.workload, balances(&run.store));
    let end = run.finish();
    end.assert_exact();
    if workload == Transfers {
        assert!(balances.len() == ACCOUNTS && balances.iter().sum::<i64>() == 0, "{balances:?}");
        return;
    }
    end.assert_without("mutual-exclusion");
    let reads: Vec<_> = end.told.iter().flat_map(|told| &told.reads).collect();
    assert!(reads.len() >= 5, "{} reads", reads.len());
    for read in &reads {
        let mut writers = end.told.iter().flat_map(|told| &told.holds);
        let beside = writers.find(|writer| writer.won.max(read.from) < writer.until.min(read.until));
        assert!(read.is_whole && beside.is_none(), "{read:?} beside {beside:?}");
    }
    eprintln!("{}: {} reads with a valid lease", end.row.fault, reads.len());
}

fn transfers_without_locks_change_the_total() {
    let run = Run::prepare(plan("transfers", Transfers, Strategy::None, 100));
    // One worker reads two balances, and writes them after all other transfers.
    run.worker(0).start_with(&["linger"]);
    wait_until(LIMIT, || run.told(0, |told| told.lingers) > 0);
    (1..run.plan.workers).for_each(|worker| run.worker(worker).start());
    run.wait_for_share(2, 3);
    run.worker(0).order("go");
    run.wait_for_share(1, 1);
    assert_ne!(balances(&run.store).iter().sum::<i64>(), 0);
}

fn readers_without_a_lock_see_half_a_write() {
    let run = Run::start(plan("unlocked_readers", UnlockedReaders, Strategy::Fenced, OPERATIONS));
    let is_torn = || {
        (0..run.plan.workers)
            .any(|worker| run.told(worker, |told| told.reads.iter().any(|read| !read.is_whole)))
    };
    wait_until(LIMIT, || is_torn() || run.all_finished());
    assert!(is_torn());
}
