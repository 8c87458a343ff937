//! Checks that every store behaves as [`Guarded`](redfence::memory::Guarded) specifies, by running one list
//! of cases against all of them.
//!
//! A test is named `store::case`. With `REDFENCE_MEMORY_TABLE=1`, each store's results and write rate are
//! printed at the end.

use redfence_testing as support;

mod aging;
mod backends;
mod case;
mod child;
mod contract;
#[cfg(feature = "sqlite")]
mod documents;
mod dumps;
mod history;
mod inputs;
mod lost;
mod newer;
mod operations;
mod order;
mod outages;
#[cfg(feature = "postgres")]
mod postgres;
mod postgres_addons;
mod race;
mod redis_server;
mod reservations;
#[cfg(feature = "sqlite")]
mod sqlite;
mod subject;
mod table;
mod vector_index;

fn main() {
    child::play();
    let mut cases = [
        order::cases(),
        history::cases(),
        reservations::cases(),
        race::cases(),
        operations::cases(),
        aging::cases(),
        inputs::cases(),
        backends::cases(),
        contract::cases(),
        dumps::cases(),
        outages::cases(),
        lost::cases(),
        newer::cases(),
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
    table::print(&cases);
    subject::stop_shared_servers();
    conclusion.exit();
}
