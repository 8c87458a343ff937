//! Concurrent histories of several connections, checked for linearizability against the executable
//! specification in `redfence_proto::memory` (R9).
//!
//! A seed fixes the clients' choices, but not their interleaving. A failure therefore prints its history.

mod checker;
mod client;
mod controls;
mod coverage;
mod faults;
mod history;
mod request;
mod specification;
#[cfg(feature = "sqlite")]
mod unrecorded_expiry;
mod workload;

use std::sync::Arc;

use redfence::memory::Store;

use crate::fixture::{Fixture, StoreKind};
use crate::support::{DEADLINE, Deadline, live, soak};
use checker::Allowances;
use coverage::{Coverage, Mark};
use workload::{CLIENTS, Workload};

#[live(multi_thread, on = StoreKind::ALL)]
async fn concurrent_histories_are_linearizable(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let stores = connect(&fixture).await;
    let mut required = coverage::WITHOUT_FAULTS.to_vec();
    // This store reads under its writers' mutex, and a write is too brief to aim at.
    required.retain(|mark| (kind, *mark) != (StoreKind::InProcess, Mark::RaceAtTheDeadline));
    let mut coverage = Coverage::new(soak(24, 1000), &required);
    while let Some(seed) = coverage.next_seed() {
        let workload = Arc::new(Workload::new(seed));
        let history = workload.run(&stores).await;
        assert_eq!(history.failures, 0, "seed {seed}: a request failed without a fault\n{history}");
        workload.assert_linearizable(kind);
        coverage.add(&history);
    }
    eprintln!("measured {}: {coverage}", kind.name());
}

/// Runs aimed histories until one is not linearizable, and returns their number. Panics if that takes too long.
pub(crate) async fn find_violation(stores: &[Arc<dyn Store>], kind: StoreKind) -> u64 {
    let deadline = Deadline::after(2 * DEADLINE);
    let mut count = 0;
    loop {
        let history = Arc::new(Workload::new(2 * count + 1)).run(stores).await;
        count += 1;
        if !checker::is_linearizable(&history, Allowances::of(kind)) {
            return count;
        }
        deadline.check(format_args!("{count} aimed histories are linearizable"));
    }
}

/// One connection for each client.
pub(crate) async fn connect(fixture: &Fixture) -> Vec<Arc<dyn Store>> {
    let mut stores = Vec::new();
    for _ in 0..CLIENTS {
        stores.push(fixture.open().await);
    }
    stores
}
