//! Checks that every store behaves as [`Guarded`](redfence::memory::Guarded) specifies, by running one list
//! of cases against all of them.
//!
//! A test is named `store::case`. With `REDFENCE_MEMORY_TABLE=1`, each store's results and write rate are
//! printed at the end.

use redfence_testing as support;

mod backends;
mod case;
mod checks;
mod child;
mod contract;
mod deduplication;
#[cfg(feature = "sqlite")]
mod documents;
mod dumps;
mod fixture;
mod history_expiry;
mod inputs;
mod network_faults;
mod newer_schema;
mod outages;
#[cfg(feature = "postgres")]
mod postgres;
mod postgres_addons;
mod race;
mod random_histories;
mod redis_server;
mod report;
mod reservations;
#[cfg(feature = "sqlite")]
mod sqlite;
mod vector_index;

fn main() {
    child::run_if_child();
    let mut cases = [
        checks::cases(),
        random_histories::cases(),
        reservations::cases(),
        race::cases(),
        deduplication::cases(),
        history_expiry::cases(),
        inputs::cases(),
        backends::cases(),
        contract::cases(),
        dumps::cases(),
        outages::cases(),
        network_faults::cases(),
        newer_schema::cases(),
        redis_server::cases(),
    ]
    .concat();
    #[cfg(feature = "sqlite")]
    cases.extend([documents::cases(), sqlite::cases()].concat());
    #[cfg(feature = "postgres")]
    cases.extend(postgres::cases());
    let conclusion = support::conclude_live(
        case::tests(&cases)
            .into_iter()
            .chain(postgres_addons::tests())
            .chain(vector_index::tests())
            .collect(),
    );
    report::print(&cases);
    fixture::stop_shared_servers();
    conclusion.exit();
}
