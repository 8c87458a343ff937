//! The schema `redfence_lock`, which the first acquisition creates.
//!
//! It is versioned apart from the stores, and does not depend on the search path: two sets of tables
//! in one database would give a lock two holders.

use std::time::Duration;

use tokio_postgres::Client;

use super::audit::Audit;
use super::errors;
use super::request::{Row, rows};
use crate::lease::report::NodeError;

const VERSION: i32 = 1;

/// Serializes clients that start at the same time.
const LOCK: &str = "pg_advisory_xact_lock(8242550271131771239)";

/// Reads the catalog by a query, because `to_regclass` can answer from a cache that predates [`LOCK`].
pub(super) const EXISTS: &str =
    "EXISTS (SELECT FROM pg_tables WHERE schemaname = 'redfence_lock' AND tablename = 'version')";

/// Whether the schema exists. Fails if a newer release created it.
pub(super) async fn exists(client: &Client, audit: &Audit) -> Result<bool, NodeError> {
    let reply = audit.query_with_audit(client, &format!("SELECT {EXISTS}")).await;
    let row = reply.map_err(|error| errors::of_statement(&error))?.ok_or_else(errors::unexpected_reply)?;
    if row.is_true(0) {
        check_version(client).await?;
    }
    Ok(row.is_true(0))
}

async fn check_version(client: &Client) -> Result<(), NodeError> {
    match query_row(client, "SELECT version FROM redfence_lock.version").await?.get(0)? {
        VERSION => Ok(()),
        found => Err(NodeError::NewerFormat(format!(
            "the schema redfence_lock has version {found}, and this client knows version {VERSION}"
        ))),
    }
}

/// Creates the schema unless another client does. It is one request, so a client that stalls blocks
/// nobody.
pub(super) async fn create(client: &Client, limit: Duration) -> Result<(), NodeError> {
    let limit = limit.as_millis();
    let objects = include_str!("schema_1.sql");
    // Avoid `CREATE SCHEMA IF NOT EXISTS`, which needs `CREATE` on the database even if the schema exists.
    let statement = format!(
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = {limit};
         DO $create$ BEGIN
           PERFORM {LOCK};
           IF {EXISTS} THEN RETURN; END IF;
           IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = 'redfence_lock') THEN
             CREATE SCHEMA redfence_lock;
           END IF;
           EXECUTE $objects${objects}$objects$;
         END $create$"
    );
    client.batch_execute(&statement).await.map_err(|error| match errors::of_statement(&error) {
        NodeError::Denied(why) => NodeError::Denied(format!(
            "{why} (the first acquisition needs CREATE on the database, or on an empty schema redfence_lock)"
        )),
        other => other,
    })?;
    check_version(client).await
}

async fn query_row(client: &Client, query: &str) -> Result<Row, NodeError> {
    let reply = client.simple_query(query).await.map_err(|error| errors::of_statement(&error))?;
    rows(reply).pop().ok_or_else(errors::unexpected_reply)
}
