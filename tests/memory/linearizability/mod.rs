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
use crate::support::{live, soak};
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
        let history = Arc::new(Workload::new(seed)).run(&stores).await;
        assert_eq!(history.failures, 0, "seed {seed}: a request failed without a fault\n{history}");
        checker::assert_linearizable(&history, Allowances::of(kind), seed);
        coverage.add(&history);
    }
    eprintln!("measured {}: {coverage}", kind.name());
}

/// One connection for each client.
async fn connect(fixture: &Fixture) -> Vec<Arc<dyn Store>> {
    let mut stores = Vec::new();
    for _ in 0..CLIENTS {
        stores.push(fixture.open().await);
    }
    stores
}
