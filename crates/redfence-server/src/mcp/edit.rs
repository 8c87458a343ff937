//! The tool that changes a part of a value: an optimistic update that the server runs for the model.

use std::sync::Arc;
use std::time::Duration;

use redfence::memory::recipes::Passage;
use redfence::memory::{Fetch, Idempotency, KeyedWrite, Read, SourceState, new_operation};
use redfence_proto::memory::priority::Request;
use rmcp::handler::server::wrapper::Parameters;
use rmcp::model::CallToolResult;
use rmcp::schemars::{self, JsonSchema};
use rmcp::{tool, tool_router};
use serde::Deserialize;
use serde_json::{Value, json};

use super::change::{Change, EditArguments};
use super::memory::write_failed;
use super::recipes::key_reused;
use super::result::{Refusal, refusal_without_effect};
use super::session::Session;
use super::text::json_error;
use crate::service::Service;
use crate::service::content::{Condition, Content, Kept};
use crate::service::keys::{checked_client_key, new_idempotency_key};
use crate::service::reads::Recording;
use crate::service::turns::{Caller, Wanted};
use crate::service::write::{MAX_RESERVATION_WAIT, WriteOutcome};
use crate::service::writer::Writer;

/// How long a call repeats its update after conflicts. MCP clients commonly give up after a minute.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The priority that an edit takes after each conflict. It covers a read, an embedding and a write.
const PRIORITY: Wanted = Wanted { length: Duration::from_secs(6), request: Request::new(false) };

/// The change.
#[derive(Debug, Deserialize, JsonSchema)]
struct Edit {
    /// The name of the value.
    key: String,
    #[serde(flatten)]
    arguments: EditArguments,
    /// The `lock_id`, if you hold the lock that protects this value.
    lock_id: Option<String>,
    /// The `claim_id`, if you work on a task. Nothing is written once the task is no longer yours.
    claim_id: Option<String>,
    /// Usually omitted. Repeating the call with it in this session writes only once.
    idempotency_key: Option<String>,
}

/// One call, whose attempts share a receipt, so that at most one is applied.
struct Call<'a> {
    edit: &'a Edit,
    change: Change<'a>,
    writer: Writer<'a>,
    idempotency_key: &'a str,
    idempotency: Idempotency,
    turn: [u8; 16],
    service: &'a Arc<Service>,
    /// Whether it may have a turn that no write has ended.
    is_in_turn: bool,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if self.is_in_turn
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let service = Arc::clone(self.service);
            let key = self.edit.key.clone();
            let turn = self.turn;
            runtime.spawn(async move { service.turns.give_up(&key, &turn).await });
        }
    }
}

#[tool_router(router = edit_tools, vis = "pub(super)")]
impl Session {
    /// Append to a shared text or list, or replace one passage. It needs no read or lock, and keeps the changes
    /// of others. Its texts have no escapes, though memory_read shows them in a JSON string.
    #[tool(annotations(read_only_hint = false))]
    async fn memory_edit(&self, Parameters(edit): Parameters<Edit>) -> CallToolResult {
        let edited = Box::pin(self.edit(&edit)).await;
        self.respond(edited)
    }
}

impl Session {
    async fn edit(&self, edit: &Edit) -> Result<Value, Refusal> {
        let change = edit.arguments.change()?;
        let EditArguments { append, old, new, json } = &edit.arguments;
        // Whether a passage matches tells the caller about the value.
        self.service.reader(&self.client, &edit.key)?;
        let claimed = self.claim_memory(edit.claim_id.as_deref())?;
        let writer = self.service.writer(&self.client, &edit.key)?.under_claim(claimed.as_ref());
        let idempotency_key = edit.idempotency_key.clone().unwrap_or_else(new_idempotency_key);
        let scoped = self.scoped_key(Some(&idempotency_key))?.unwrap_or_default();
        self.refuse_budget(&edit.key).await?;
        let request = json!(["edit", append, old, new, json]).to_string();
        let idempotency = Idempotency::new(scoped, request);
        let turn = new_operation().0.to_be_bytes();
        let mut call = Call {
            edit,
            change,
            writer,
            idempotency_key: &idempotency_key,
            idempotency,
            turn,
            service: &self.service,
            is_in_turn: false,
        };
        let version = self.repeat(&mut call).await?;
        let mut applied = json!({ "version": version });
        if *json && let Some(error) = append.as_deref().and_then(json_error) {
            let hint = format!(
                "The item is not valid JSON ({error}), so it was added as a text. If you meant an object or a list, \
                 remove that text before you append it again."
            );
            applied["hint"] = hint.into();
        }
        Ok(applied)
    }

    /// Returns the new version.
    async fn repeat(&self, call: &mut Call<'_>) -> Result<u64, Refusal> {
        let clock = &self.service.clock;
        let started = clock.now();
        let mut priority = None;
        loop {
            if let Some(version) = self.earlier_edit(call).await? {
                return Ok(version);
            }
            if clock.now().since(started) >= TIMEOUT {
                break;
            }
            // A lock holder must not wait for the updates that wait for it.
            call.is_in_turn = call.edit.lock_id.is_none();
            let has_turn = !call.is_in_turn
                || self
                    .service
                    .turns
                    .begin(&call.edit.key, &call.turn, priority, MAX_RESERVATION_WAIT)
                    .await
                    .is_ok();
            if has_turn && let Some(version) = self.attempt(call).await? {
                return Ok(version);
            }
            priority = Some(PRIORITY);
        }
        let hint = "Others keep changing this value, and nothing was written. Call again later.";
        Err(Refusal::new("conflict", hint).retry_after(5))
    }

    /// The version that another call with the same idempotency key has written. Reporting it needs no turn.
    async fn earlier_edit(&self, call: &Call<'_>) -> Result<Option<u64>, Refusal> {
        if call.edit.idempotency_key.is_none() {
            return Ok(None);
        }
        let key = checked_client_key(&call.edit.key).map_err(refusal_without_effect)?;
        let earlier = call.idempotency.recall(&**self.service.memory.store(), key).await;
        match earlier.map_err(|error| write_failed(error, call.idempotency_key))? {
            None => Ok(None),
            Some(KeyedWrite::Applied { version }) => Ok(Some(version)),
            Some(_) => Err(key_reused()),
        }
    }

    /// `None` after a conflict.
    async fn attempt(&self, call: &mut Call<'_>) -> Result<Option<u64>, Refusal> {
        let Call { edit, writer, .. } = &*call;
        let lock = edit.lock_id.as_deref();
        let failed = |error| write_failed(error, call.idempotency_key);
        // The write checks the version, the lock and the claim, so the read needs no fence.
        let reader = self.service.reader(&self.client, &edit.key)?;
        let read = reader.read(Fetch::default().with_embeddings(), Recording::Never).await;
        let (old, version) = match read.map_err(refusal_without_effect)? {
            Read::Value { value: entry, version } => (Some(entry), version),
            Read::Missing { version } => (None, version),
            Read::Fenced { .. } => unreachable!("the read has no fence"),
        };
        let new = call.change.apply(old.as_ref().map(|entry| &entry.value[..]), edit.arguments.json);
        // The new value contains the old text, which must still not be sent to the embeddings service.
        let source = old.as_ref().and_then(|entry| entry.source.as_ref());
        let opted_out = source.is_some_and(|source| source.state == SourceState::OptedOut);
        let kept = match call.change {
            Change::Append(_) => Kept::Nothing,
            Change::Replace { old, new } => Kept::Passage(Passage { old, new }),
        };
        let content = Content {
            value: new.as_deref().ok(),
            embeddings: opted_out.then_some(&[]),
            kept,
            ..Content::default()
        };
        let idempotency = call.idempotency.attempt(&new_operation().0.to_be_bytes());
        let mut write =
            writer.write_once(idempotency, Condition::Version(version), content).map_err(failed)?;
        write.turn = lock.is_none().then_some(Caller { name: &call.turn, renews: true });
        let outcome = match &new {
            Ok(_) => {
                self.submit_in_turn(&write, lock, edit.idempotency_key.is_some()).await.map_err(failed)??
            }
            // An earlier call with this idempotency key may have replaced the passage.
            Err(problem) => {
                let refusal = Refusal::new("rejected", format!("{problem} Nothing was written."));
                Some(write.recall().await.map_err(failed)?.ok_or(refusal)?)
            }
        };
        match outcome {
            Some(WriteOutcome::Applied { version }) => {
                call.is_in_turn &= new.is_err();
                Ok(Some(version))
            }
            Some(WriteOutcome::Conflict { .. }) | None => Ok(None),
            Some(WriteOutcome::Fenced { seen, .. }) => Err(self.fenced(lock, seen).await),
            Some(WriteOutcome::Reused) => Err(key_reused()),
        }
    }
}
