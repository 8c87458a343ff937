//! The scenarios of every model. `explore` lists, checks and traces whatever is registered here.
//!
//! To add a model, implement [`stateright::Model`] or [`Specification`](crate::checker::Specification) for it,
//! and add the entries of its `scenarios.rs` to [`everything`].

pub use super::decide::Outcome;
pub use super::entry::{Entry, LOCK, Model, QUEUE};
pub use super::finding::Finding;
pub use super::meaning::meaning;
pub use super::replay::Run;
use crate::smaller;
use crate::world::scenario::{self, similar};

/// Every scenario of every model.
pub fn everything() -> Vec<Entry> {
    let main = scenario::everything().into_iter().map(Entry::from).collect();
    let models = [
        main,
        smaller::queue::scenarios::entries(),
        smaller::recovery::scenarios::entries(),
        smaller::waitlist::scenarios::entries(),
        smaller::semaphore::scenarios::entries(),
        smaller::several::scenarios::entries(),
        smaller::rwlock::scenarios::entries(),
        smaller::leadership::scenarios::entries(),
        smaller::failover::scenarios::entries(),
        smaller::servers::scenarios::entries(),
        smaller::power_cut::scenarios::entries(),
        smaller::two_locks::scenarios::entries(),
        smaller::store_tokens::scenarios::entries(),
        smaller::store::scenarios::entries(),
        smaller::updates::scenarios::entries(),
        smaller::update_queue::scenarios::entries(),
        smaller::offers::scenarios::entries(),
        smaller::priorities::scenarios::entries(),
        smaller::fallback::scenarios::entries(),
        smaller::read_versions::scenarios::entries(),
        smaller::unread_writes::scenarios::entries(),
        smaller::tasks::scenarios::entries(),
        smaller::embeddings::scenarios::entries(),
        smaller::files::scenarios::entries(),
    ];
    models.into_iter().flatten().collect()
}

/// The entry with this name, or similar names.
pub fn find(name: &str) -> Result<Entry, Vec<&'static str>> {
    let all = everything();
    let found = all.iter().find(|entry| entry.name == name).cloned();
    found.ok_or_else(|| similar(name, all.iter().map(|entry| entry.name)))
}
