//! Markdown tables of each store's test results and write rate.

use std::fmt::Write as _;

use redfence::memory::{Change, Written};

use crate::case::{Case, fence, has_passed};
use crate::fixture::{Fixture, StoreKind};
use crate::support::Stopwatch;

const WRITES: u64 = 1000;

/// Prints if `REDFENCE_MEMORY_TABLE=1`.
pub(crate) fn print(cases: &[Case]) {
    if std::env::var_os("REDFENCE_MEMORY_TABLE").is_none_or(|value| value != "1") {
        return;
    }
    println!("\n{}\n{}", results_table(cases), speed_table());
}

fn heading(first: &str) -> String {
    let names: String = StoreKind::ALL.iter().map(|kind| format!(" {} |", kind.name())).collect();
    format!("| {first} |{names}\n|---|{}\n", "---|".repeat(StoreKind::ALL.len()))
}

fn results_table(cases: &[Case]) -> String {
    let mut table = heading("case");
    for case in cases {
        let _ = write!(table, "| {} |", case.name.replace('_', " "));
        for kind in StoreKind::ALL {
            let cell = match (case.kinds.contains(kind), has_passed(case, *kind)) {
                (false, _) => "-",
                (true, true) => "yes",
                (true, false) => "no",
            };
            let _ = write!(table, " {cell} |");
        }
        table.push('\n');
    }
    table
}

/// Measures sequential fenced writes. The data is on a memory file system, so the disk's speed does not
/// count.
fn speed_table() -> String {
    let rates: Vec<Option<f64>> = StoreKind::ALL.iter().map(|kind| rate(*kind)).collect();
    let mut table = heading("one writer");
    let slowest = rates.iter().flatten().copied().fold(f64::INFINITY, f64::min);
    for (row, show) in [
        ("changes per second", &(|rate: f64| format!("{rate:.0}")) as &dyn Fn(f64) -> String),
        ("times the slowest", &|rate| format!("{:.1}", rate / slowest)),
    ] {
        let cells =
            rates.iter().map(|rate| rate.map_or(" - |".to_owned(), |rate| format!(" {} |", show(rate))));
        let _ = writeln!(table, "| {row} |{}", cells.collect::<String>());
    }
    table
}

fn rate(kind: StoreKind) -> Option<f64> {
    kind.prerequisite()().ok()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let fixture = Fixture::start(kind).await;
        let (store, fence) = (fixture.open().await, fence(1));
        let stopwatch = Stopwatch::start();
        for version in 0..WRITES {
            let change = Change::set(b"a value of some length").under(&fence).expecting(version);
            let done = store.write("k", change).await;
            assert!(matches!(done, Ok(Written::Applied { .. })), "{done:?}");
        }
        Some(WRITES as f64 / stopwatch.elapsed().as_secs_f64())
    })
}
