//! What only a lock in PostgreSQL can report.

use super::admin::Admin;
use crate::backend::Backend;
use crate::backend::postgres::PostgresDeployment;
use crate::lease::report::NodeError;

impl Admin<'_> {
    /// Reads the server's durability and replication settings, and tests whether notifications arrive.
    /// It opens two more connections and writes no data. Returns `None` on other back ends.
    pub async fn postgres_deployment(self) -> Option<Result<PostgresDeployment, NodeError>> {
        let Backend::Postgres(queue) = &self.locks.inner.backend else { return None };
        Some(queue.service.deployment().await)
    }
}
