//! Checks that every store behaves as [`Guarded`](redfence::memory::Guarded) specifies, by running the same
//! cases against all of them.
//!
//! A test is named `store::case`.

use redfence_testing as support;

mod backends;
mod case;
mod checks;
mod child;
mod computed_embeddings;
mod contract;
mod database;
mod deduplication;
#[cfg(feature = "sqlite")]
mod documents;
mod dumps;
mod expiring_reads;
mod expiry_or_removal;
mod fixture;
mod history_expiry;
mod inputs;
mod linearizability;
mod many_locks;
mod network_faults;
mod newer_schema;
mod outages;
#[cfg(feature = "postgres")]
mod postgres;
mod postgres_addons;
mod priorities;
mod race;
mod random_histories;
mod redis_server;
mod removed_keys;
mod reservations;
mod sql_mutants;
#[cfg(feature = "sqlite")]
mod sqlite;
mod vector_index;
#[cfg(all(feature = "postgres", feature = "sqlite"))]
mod visited_rows;
mod write_rate;

fn main() {
    child::run_if_child();
    let conclusion = support::conclude_live();
    fixture::stop_shared_servers();
    conclusion.exit();
}
