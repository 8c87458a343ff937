//! Checks whether a store can be created in a database.

use super::fault::{Effect, told};
use super::link::Link;
use super::schema::STEPS;
use crate::memory::fault::Verdict;
use crate::memory::{StoreError, StoreOptions};

/// Creates the tables and functions in a transaction that is rolled back.
pub(in crate::memory) async fn check(url: &str, options: &StoreOptions) -> Result<(), StoreError> {
    let link = Link::new(url, options)?;
    let (session, trial) =
        (link.dedicated().await?, format!("{}; {}; ROLLBACK", link.begin(), STEPS.join(";")));
    let limit = options.timeout.unwrap_or(std::time::Duration::from_secs(10));
    match tokio::time::timeout(limit, session.client.batch_execute(&trial)).await {
        Ok(result) => result.map_err(|error| told(link.store(), Effect::None, error)),
        Err(elapsed) => Err(Verdict::Later.told(link.store(), elapsed)),
    }
}
