//! The scenarios of every model. `explore` lists, checks and traces whatever is registered here.
//!
//! To add a model, implement [`stateright::Model`] or [`Specification`](crate::check::Specification) for it,
//! and add a function that returns its entries to [`everything`].

mod check;
mod entry;
mod failover;
mod files;
mod finding;
mod locks;
mod meaning;
mod memory;
mod primitives;
mod priorities;
mod queue;
mod read_versions;
mod recovery;
mod search;
mod servers;
mod store;
mod two_keys;
mod waitlist;
mod workers;

use crate::scenario::{self, similar};
use crate::trace;
pub use check::Outcome;
pub use entry::{Entry, LOCK, Model, QUEUE};
pub use finding::Finding;
pub use meaning::meaning;

/// Every scenario of every model.
pub fn everything() -> Vec<Entry> {
    let main = scenario::everything().into_iter().map(Entry::from).collect();
    let models: [Vec<Entry>; 22] = [
        main,
        queue::entries(),
        locks::any_client(),
        recovery::entries(),
        waitlist::entries(),
        locks::semaphores(),
        primitives::several(),
        primitives::rwlock(),
        primitives::leadership(),
        failover::entries(),
        servers::entries(),
        memory::writers(),
        memory::two_locks(),
        store::entries(),
        memory::updates(),
        memory::update_queue(),
        priorities::entries(),
        two_keys::entries(),
        read_versions::entries(),
        workers::tasks(),
        workers::embeddings(),
        files::entries(),
    ];
    models.into_iter().flatten().collect()
}

/// The entry with this name, or similar names.
pub fn find(name: &str) -> Result<Entry, Vec<&'static str>> {
    let (name, all) = (trace::current_name(name), everything());
    let found = all.iter().find(|entry| entry.name == name).cloned();
    found.ok_or_else(|| similar(name, all.iter().map(|entry| entry.name)))
}
