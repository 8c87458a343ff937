//! Budgets and task queues for one mutating call of a client.

use redfence::memory::recipes::{Budget, TaskQueue};

use super::Service;
use super::client::{Client, Forbidden, Right};

impl Service {
    pub(crate) fn budget_for_call(
        &self,
        client: &Client,
        right: Right,
        name: &str,
        idempotency_key: Option<&[u8]>,
    ) -> Result<Budget, Forbidden> {
        let budget = self.budget(client, right, name)?;
        Ok(idempotency_key.map(|key| budget.idempotent(scoped(client, key))).unwrap_or(budget))
    }

    pub(crate) fn queue_for_call(
        &self,
        client: &Client,
        name: &str,
        idempotency_key: Option<&[u8]>,
    ) -> Result<TaskQueue, Forbidden> {
        let queue = self.queue(client, Right::Write, name)?;
        Ok(idempotency_key.map(|key| queue.idempotent(scoped(client, key))).unwrap_or(queue))
    }

    /// The queue for claiming a task. A claim returns the payload, so the client needs `Read` or `Results`
    /// besides `Write`. If it has neither, the error names `Read`.
    pub(crate) fn queue_for_claim(
        &self,
        client: &Client,
        name: &str,
        idempotency_key: Option<&[u8]>,
    ) -> Result<TaskQueue, Forbidden> {
        self.queue(client, Right::Results, name).or_else(|_| self.queue(client, Right::Read, name))?;
        self.queue_for_call(client, name, idempotency_key)
    }
}

/// Prefixes an idempotency key with the client's name, so that two clients that choose the same key do not
/// share a reservation or a claim.
fn scoped(client: &Client, key: &[u8]) -> Vec<u8> {
    [format!("{}:{}", client.name.len(), client.name).as_bytes(), key].concat()
}
