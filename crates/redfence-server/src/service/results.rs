//! The results of a task, as a write that also completes it.

use std::time::Duration;

use redfence::memory::recipes::{Claim, Completion, TaskError, TaskQueue};
use redfence::memory::{KeyedWrite, Put, StoreError, UpdateError};

use super::Service;
use super::claim_reads::ClaimReads;
use super::client::{Client, Forbidden, Right};
use super::content::{Condition, Content, Kept};
use super::keys::checked_client_key;
use super::puts::Part;
use super::reads::Reads;
use super::write::{Transaction, Write};
use super::write_reads::{AfterWrite, WriteReads};

/// A task's results are limited because the store writes them in one transaction, which can block other
/// writers.
pub(crate) const MAX_RESULTS: usize = 1000;

/// A value that a client may write.
pub(crate) struct TaskResult {
    pub(crate) key: String,
    pub(crate) value: Vec<u8>,
    pub(crate) expected: Option<u64>,
    /// See [`Part::read_version`].
    pub(crate) read_version: Option<u64>,
    pub(crate) kept: Kept<'static>,
}

impl TaskResult {
    pub(crate) fn new(
        client: &Client,
        key: String,
        value: Vec<u8>,
        expected: Option<u64>,
    ) -> Result<Self, Forbidden> {
        client.require(Right::Write, &key).map(|()| Self {
            key,
            value,
            expected,
            read_version: None,
            kept: Kept::Nothing,
        })
    }

    fn part(&self) -> Result<Part<'_>, StoreError> {
        let content = Content { value: Some(&self.value), kept: self.kept, ..Content::default() };
        let condition = self.expected.map_or(Condition::Always, Condition::Version);
        let mut part = Part::new(checked_client_key(&self.key)?, content, condition);
        part.read_version = self.read_version;
        Ok(part)
    }
}

impl Service {
    /// `attempt` is no part of the request's digest, as for a single value. By default, the write does not wait for a
    /// reserved key. It waits for a priority only if `is_keyed`: the server then repeats its commit, which only a
    /// receipt ties to the earlier ones.
    pub(crate) fn completion<'a>(
        &'a self,
        (name, queue): (&str, &'a TaskQueue),
        claim: &'a Claim,
        results: &'a [TaskResult],
        attempt: &[u8],
        is_keyed: bool,
    ) -> Result<Write<'a, Completion<'a>>, TaskError> {
        if results.len() > MAX_RESULTS {
            let problem = format!("a task can have at most {MAX_RESULTS} results");
            return Err(StoreError::Invalid { problem }.into());
        }
        let parts = results.iter().map(TaskResult::part).collect::<Result<Vec<_>, _>>()?;
        let requested: Vec<_> = parts.iter().map(|part| part.put).collect();
        let transaction = Completion::new(queue, claim, &requested, attempt)?;
        let mut write = Write::new(self, &**self.memory.store(), transaction, parts);
        let reads = Reads { claim: Some(ClaimReads::new(&self.memory, name, claim)), lock: None };
        write.reads = WriteReads::new(reads, AfterWrite::Forget);
        write.waits_if_reserved = false;
        if !is_keyed {
            write.wait = Duration::ZERO;
        }
        Ok(write)
    }
}

impl Transaction for Completion<'_> {
    type Error = TaskError;

    async fn commit(&self, values: &[Put<'_>], others: &[Put<'_>]) -> Result<(usize, KeyedWrite), TaskError> {
        Completion::commit(self, &[values, others].concat()).await
    }

    async fn recall(&self) -> Result<Option<KeyedWrite>, TaskError> {
        Completion::recall(self).await
    }

    async fn cancel(&self) -> Result<Option<KeyedWrite>, TaskError> {
        Completion::cancel(self).await
    }

    fn store_error(error: &TaskError) -> Option<&StoreError> {
        let TaskError::Memory(error) = error else { return None };
        if let UpdateError::Store(error) = &**error { Some(error) } else { None }
    }

    fn is_lost(error: &TaskError) -> bool {
        matches!(error, TaskError::Stale { .. })
    }
}
