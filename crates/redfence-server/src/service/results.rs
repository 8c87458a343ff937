//! Completes a task together with its results.

use std::time::Duration;

use redfence::memory::recipes::{Claim, TaskError, TaskQueue};
use redfence::memory::{StoreError, UpdateError};

use super::Service;
use super::client::{Client, Forbidden, Right};
use super::keys::checked_client_key;
use super::write::{Condition, Content};

/// A task's results are limited because the store writes them in one transaction, which can block other
/// writers.
const MAX_RESULTS: usize = 1000;

/// The remaining results get no embeddings after this time. HTTP clients time out after 15 s.
const EMBEDDING_TIMEOUT: Duration = Duration::from_secs(5);

/// A value that a client may write.
pub(crate) struct TaskResult {
    key: String,
    value: Vec<u8>,
    expected: Option<u64>,
}

impl TaskResult {
    pub(crate) fn new(
        client: &Client,
        key: String,
        value: Vec<u8>,
        expected: Option<u64>,
    ) -> Result<Self, Forbidden> {
        client.require(Right::Write, &key).map(|()| Self { key, value, expected })
    }
}

impl Service {
    pub(crate) async fn complete(
        &self,
        queue: &TaskQueue,
        claim: &Claim,
        results: &[TaskResult],
    ) -> Result<(), TaskError> {
        if results.len() > MAX_RESULTS {
            return Err(StoreError::Invalid {
                problem: format!("a task can have at most {MAX_RESULTS} results"),
            }
            .into());
        }
        let (mut plain, mut computed, started) = (Vec::new(), Vec::new(), self.clock.now());
        for TaskResult { key, value, expected } in results {
            let content = Content { value: Some(value), ..Content::default() };
            plain.push(content.put(
                checked_client_key(key)?,
                expected.map_or(Condition::Always, Condition::Version),
                None,
            ));
            if self.clock.now().since(started) < EMBEDDING_TIMEOUT {
                computed.push(self.embeddings.optional(&**self.memory.store(), key, value, *expected).await?);
            }
        }
        let mut embedded = plain.clone();
        for (index, computed) in computed.iter().enumerate() {
            let Some(computed) = computed else { continue };
            embedded[index] = plain[index].embeddings(&computed.vectors);
            embedded.extend(computed.metadata());
        }
        match queue.complete_with(claim, &embedded).await {
            Err(TaskError::Memory(error))
                if matches!(
                    *error,
                    UpdateError::Store(StoreError::Dimension { .. } | StoreError::Embedding { .. })
                ) =>
            {
                queue.complete_with(claim, &plain).await
            }
            other => other,
        }
    }
}
