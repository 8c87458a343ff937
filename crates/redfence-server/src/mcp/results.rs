//! Completes a task with the results that a model has given.

use redfence::memory::recipes::{Claim, Completion, TaskError, TaskQueue};
use rmcp::schemars::{self, JsonSchema};
use serde::Deserialize;
use serde_json::json;

use super::recipes::key_reused;
use super::result::{Refusal, refusal_without_effect};
use super::session::Session;
use super::text::encode_value;
use crate::service::client::Right;
use crate::service::content::Kept;
use crate::service::results::TaskResult;
use crate::service::write::{Write, WriteOutcome};

/// A value to write.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub(super) struct NewResult {
    /// The name of the value.
    key: String,
    /// The whole new value, as text.
    value: String,
    /// Set this if programs read the value, as in memory_update.
    #[serde(default)]
    json: bool,
    /// The version that memory_read returned. Default: the one that you read with your `lock_id` or `claim_id`.
    expected_version: Option<u64>,
}

/// One call of `task_complete`.
pub(super) struct CompleteCall<'a> {
    pub(super) results: &'a [NewResult],
    pub(super) lock_id: Option<&'a str>,
    pub(super) is_keyed: bool,
}

/// What the stored values mean for the results.
#[derive(Default)]
struct Checked<'a> {
    /// The index and the bytes of each result that is not stored as given.
    encoded: Vec<(usize, Vec<u8>)>,
    /// The keys whose present values were not read under the lock or the claim.
    unread: Vec<&'a str>,
}

impl Session {
    /// The inner error refuses the results, and leaves the claim as it is.
    pub(super) async fn complete(
        &self,
        name: &str,
        queue: &TaskQueue,
        claim: &Claim,
        call: CompleteCall<'_>,
    ) -> Result<Result<(), Refusal>, TaskError> {
        let results = match self.allowed_results(call.results) {
            Ok(results) => results,
            Err(refusal) => return Ok(Err(refusal)),
        };
        // Without results, a lock has nothing to protect.
        let lock_id = if results.is_empty() { None } else { call.lock_id };
        let attempt = lock_id.unwrap_or_default().as_bytes();
        let mut write = self.service.completion((name, queue), claim, &results, attempt, call.is_keyed)?;
        write.set_lock_reads(self.held().reads(lock_id));
        let checked = self.check_results(&call, &mut write).await;
        let outcome = match &checked {
            Ok(checked) => {
                for (index, value) in &checked.encoded {
                    write.encode_as(*index, value);
                }
                self.submit(&write, lock_id, call.is_keyed).await?
            }
            // An earlier call with the idempotency key may have completed the task.
            Err(refusal) => {
                write.recall().await?.ok_or_else(|| refusal.clone().adding("The task is not completed."))
            }
        };
        Ok(match outcome {
            Ok(WriteOutcome::Applied { .. }) => Ok(()),
            Ok(WriteOutcome::Conflict { key, version, reserved, .. }) => {
                let unread = checked.as_ref().map_or(&[][..], |checked| &checked.unread);
                Err(self.result_conflict(&call, key, version, reserved, unread))
            }
            Ok(WriteOutcome::Fenced { seen, .. }) => Err(self.fenced(lock_id, seen).await),
            Ok(WriteOutcome::Reused) => Err(key_reused()),
            Err(refusal) => Err(refusal),
        })
    }

    fn allowed_results(&self, given: &[NewResult]) -> Result<Vec<TaskResult>, Refusal> {
        let mut results = Vec::new();
        for NewResult { key, value, json, expected_version } in given {
            let value = encode_value(value, *json).into_bytes();
            let result = TaskResult::new(&self.client, key.clone(), value, *expected_version)?;
            results.push(TaskResult { kept: Kept::Value, ..result });
        }
        Ok(results)
    }

    /// Gives each result without an expected version the one on which it is based. The store compares them, so
    /// that an ended claim or a lost lock is reported first.
    async fn check_results<'a>(
        &self,
        call: &CompleteCall<'a>,
        write: &mut Write<'_, Completion<'_>>,
    ) -> Result<Checked<'a>, Refusal> {
        let mut checked = Checked::default();
        for (index, given) in call.results.iter().enumerate() {
            let key = given.key.as_str();
            let stored = self.stored(key).await?;
            let expected = if let Some(version) = given.expected_version {
                let expected = self.version_to_expect(key, &stored, version)?;
                write.expect_instead(index, expected);
                expected
            } else {
                let read = write.read_version(index).await.map_err(refusal_without_effect)?;
                // No value has version 0, so an unread result replaces none.
                let expected = read.unwrap_or(if stored.value.is_none() { stored.version } else { 0 });
                write.set_read_version(index, expected);
                if expected != stored.version && stored.value.is_some() {
                    checked.unread.push(key);
                }
                expected
            };
            let encoded = stored.check_replacement(key, expected, &given.value)?;
            checked.encoded.extend(encoded.map(|value| (index, value)));
        }
        Ok(checked)
    }

    /// It tells the version only to a client that cannot read it, since a model would pass it without reading.
    fn result_conflict(
        &self,
        call: &CompleteCall<'_>,
        key: &str,
        version: u64,
        is_reserved: bool,
        unread: &[&str],
    ) -> Refusal {
        let is_stated = call.results.iter().any(|given| given.key == key && given.expected_version.is_some());
        let problem = if is_reserved {
            format!("A lock holder or another update is changing {key:?}")
        } else if is_stated {
            format!("{key:?} has changed since you read it")
        } else {
            format!(
                "{key:?} has a value that you have not read whole with your claim_id, or that has changed since"
            )
        };
        let ids = if call.lock_id.is_some() { "claim_id and lock_id" } else { "claim_id" };
        let with_version = if is_stated { " with the version that you read" } else { "" };
        let next = if self.client.require(Right::Read, key).is_ok() {
            format!(
                "Call memory_read with this key and your {ids}, put your change into the value, and call \
                 again{with_version}. Or change it with memory_edit, and omit this result."
            )
        } else {
            format!("You may not read the value. To overwrite it anyway, pass expected_version {version}.")
        };
        let mut hint = format!("{problem}, so no result was written. You still have the task. {next}");
        let mut details = json!({ "key": key });
        if unread.iter().any(|other| *other != key) {
            hint += " Do the same for each key in `unread`.";
            details["unread"] = unread.into();
        }
        if call.is_keyed {
            hint += " Do not reuse the idempotency_key.";
        }
        let refusal = Refusal::new("conflict", hint).with(details);
        if is_reserved { refusal.retry_after(5) } else { refusal }
    }
}
