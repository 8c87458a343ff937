//! Completes a task with the results that a model has given.

use redfence::memory::Read;
use redfence::memory::recipes::{Claim, TaskError, TaskQueue};
use serde_json::json;

use super::reads::Reader;
use super::recipes::key_reused;
use super::result::{Refusal, without_effect};
use super::session::Session;
use crate::service::claim_reads::ClaimReads;
use crate::service::results::TaskResult;
use crate::service::write::WriteOutcome;

/// One call of `task_complete`.
pub(super) struct CompleteCall<'a> {
    pub(super) results: Vec<TaskResult>,
    pub(super) lock_id: Option<&'a str>,
    pub(super) is_keyed: bool,
    /// The answer, unless an earlier call with the idempotency key has completed the task.
    pub(super) malformed: Option<Refusal>,
}

impl Session {
    /// The inner error refuses the results, and leaves the claim as it is.
    pub(super) async fn complete(
        &self,
        queue: &TaskQueue,
        (claim, claim_id): (&Claim, &str),
        claim_reads: &ClaimReads<'_>,
        CompleteCall { mut results, lock_id, is_keyed, malformed }: CompleteCall<'_>,
    ) -> Result<Result<(), Refusal>, TaskError> {
        let agent = self.reads().claimant(&self.caller.agent, claim_id);
        let writer = Reader { agent: &agent, lock_id };
        if results.iter().any(|result| result.expected.is_none()) {
            let under_claim = claim_reads.versions().await.map_err(without_effect)?;
            let reads = self.reads();
            for result in results.iter_mut().filter(|result| result.expected.is_none()) {
                let read = under_claim.get(&result.key).copied();
                result.read_version = reads.version(writer, &result.key, read);
            }
        }
        for TaskResult { key, value, expected, read_version } in &results {
            if let Some(version) = expected.or(*read_version)
                && let Err(refusal) = self.partial_reads().check_value(key, version, value)
            {
                return Ok(Err(refusal));
            }
        }
        // Without results, a lock has nothing to protect.
        let lock_id = lock_id.filter(|_| !results.is_empty());
        let write = self.service.completion(
            queue,
            claim,
            &results,
            lock_id.unwrap_or_default().as_bytes(),
            is_keyed,
        )?;
        let outcome = match malformed {
            None => self.submit(&write, lock_id, is_keyed).await?,
            Some(refusal) if is_keyed => write.recall().await?.ok_or(refusal),
            Some(refusal) => Err(refusal),
        };
        Ok(match outcome {
            Ok(WriteOutcome::Applied { .. }) => {
                self.note_own_results(writer, &results).await;
                Ok(())
            }
            Ok(WriteOutcome::Conflict { key, version, reserved, .. }) => {
                let is_implied = results.iter().any(|result| result.key == key && result.expected.is_none());
                Err(conflict(key, version, reserved, is_implied))
            }
            Ok(WriteOutcome::Fenced { seen, .. }) => Err(self.fenced(lock_id, seen).await),
            Ok(WriteOutcome::Reused) => Err(key_reused()),
            Err(lost) => Err(lost),
        })
    }

    /// Lets a later result build on these. A repeated call has written nothing, so this compares the values.
    async fn note_own_results(&self, writer: Reader<'_>, results: &[TaskResult]) {
        for TaskResult { key, value: written, .. } in results {
            let has_read = self.reads().version(writer, key, None).is_some();
            if has_read
                && let Ok(Read::Value { value, version }) = self.service.memory.store().read(key, None).await
                && value == *written
            {
                self.reads().note_write(writer, key, version);
            }
        }
    }
}

fn conflict(key: &str, version: u64, reserved: bool, is_implied: bool) -> Refusal {
    let error = match reserved {
        true => format!("a lock holder or another update is changing {key:?}, so no result was written"),
        false => TaskError::Conflict { key: key.to_owned(), version }.to_string(),
    };
    let mut hint = format!(
        "{error}. You still have the task. Read that value again with memory_read, put your change into it, and call again."
    );
    if is_implied {
        hint += " Pass the version that you read as expected_version, or pass your claim_id and any lock_id to \
                 memory_read.";
    }
    if reserved || is_implied {
        hint += " Do not reuse the idempotency_key.";
    }
    let refusal = Refusal::new("conflict", hint).with(json!({ "key": key }));
    if reserved { refusal.retry_after(5) } else { refusal }
}
