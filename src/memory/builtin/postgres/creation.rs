//! Checks whether a store can be created in a database.

use super::definitions::MIGRATIONS;
use super::fault::{SideEffect, convert_error};
use super::schema::drop_leftovers;
use super::transport::Transport;
use crate::memory::store::fault::ErrorClass;
use crate::memory::{StoreError, StoreOptions};

/// Creates the tables and functions in a transaction that is rolled back.
pub(in crate::memory) async fn check(url: &str, options: &StoreOptions) -> Result<(), StoreError> {
    let transport = Transport::new(url, options)?;
    let session = transport.dedicated_session().await?;
    let trial = format!("{}; {}; {}; ROLLBACK", transport.begin(), drop_leftovers(), MIGRATIONS.join(";"));
    let limit = options.timeout.unwrap_or(std::time::Duration::from_secs(10));
    match tokio::time::timeout(limit, session.client.batch_execute(&trial)).await {
        Ok(result) => result.map_err(|error| convert_error(transport.store(), SideEffect::None, error)),
        Err(elapsed) => Err(ErrorClass::Transient.into_store_error(transport.store(), elapsed)),
    }
}
