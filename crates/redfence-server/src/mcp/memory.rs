//! Tools for shared memory.

use redfence::memory::{Entry, Fetch, Filter, Page, Query, Read, StoreError};
use rmcp::handler::server::wrapper::Parameters;
use rmcp::model::CallToolResult;
use rmcp::schemars::{self, JsonSchema};
use rmcp::service::RequestContext;
use rmcp::{RoleServer, tool, tool_router};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::excerpts::{Part, excerpt, fit_page};
use super::progress::wait_for;
use super::proofs::Text;
use super::result::{Refusal, refusal_without_effect};
use super::session::Session;
use super::text::{encode_value, with_text};
use crate::EmbedderError;
use crate::service::claim_reads::parse_claim_id;
use crate::service::client::Right;
use crate::service::content::{Condition, Content, Kept};
use crate::service::embeddings::Computed;
use crate::service::keys::{checked_client_key, new_idempotency_key};
use crate::service::memory::describe_and_log;
use crate::service::reads::{ClaimMemory, Recording};
use crate::service::reservations::Renewer;
use crate::service::write::WriteOutcome;

/// The maximum number of search results. It is small because they all enter the model's context.
const MAX_HITS: usize = 20;

/// The value to read.
#[derive(Debug, Deserialize, JsonSchema)]
struct ReadValue {
    /// The name of the value.
    key: String,
    /// The `lock_id`, if you hold the lock that protects this value.
    #[serde(default)]
    lock_id: Option<String>,
    /// The `claim_id`, if you work on a task. Its results can replace only values read with it.
    #[serde(default)]
    claim_id: Option<String>,
    /// With `lock_id`: makes writers without the lock wait until you update the value or release.
    #[serde(default)]
    reserve: bool,
    /// Seconds to wait, at most 30, until the key has a value, or with `after_version` another version.
    #[serde(default)]
    wait_s: u64,
    /// The version that you know.
    after_version: Option<u64>,
    #[serde(flatten)]
    part: Part,
}

/// A new value.
#[derive(Debug, Deserialize, JsonSchema)]
struct Update {
    /// The name of the value.
    key: String,
    /// The whole new value, as text.
    value: String,
    /// Set this if programs read the value: they expect JSON. Plain text is then stored as a JSON string.
    #[serde(default)]
    json: bool,
    /// The exact `version` that memory_read returned, even if the value was null; 0 for a new key.
    expected_version: u64,
    /// The `lock_id`, if you hold the lock that protects this value.
    #[serde(default)]
    lock_id: Option<String>,
    /// The `claim_id`, if you work on a task. Nothing is written once the task is no longer yours.
    #[serde(default)]
    claim_id: Option<String>,
    /// Seconds until the value expires; 0 for never. Omit it to keep the current expiry.
    #[serde(default)]
    ttl_s: Option<u32>,
    /// The value's embedding, only if a program computed one.
    #[serde(default)]
    embedding: Option<Vec<f32>>,
    /// Usually omitted. A new label under 32 bytes that no other agent would choose; do not invent a UUID.
    /// Repeating the call with it in this session writes only once.
    #[serde(default)]
    idempotency_key: Option<String>,
}

/// The search criteria.
#[derive(Debug, Deserialize, JsonSchema)]
struct Find {
    /// Text that the key or value must contain, ignoring case. An empty string matches everything. With
    /// `query`, `vector` or `filter`, its words may occur in any order.
    #[serde(default)]
    text: String,
    /// Only keys that begin with this.
    #[serde(default)]
    prefix: String,
    /// A question, to search by meaning. Only servers with an embeddings service can.
    #[serde(default)]
    query: Option<String>,
    /// An embedding to use instead of `query`.
    #[serde(default)]
    vector: Option<Vec<f32>>,
    /// Conditions on JSON values, as in {"kind": "fact", "year": {"$gte": 2020}}.
    #[serde(default)]
    filter: Option<Map<String, Value>>,
    /// The number of matches to skip. Pass `next_offset` to continue.
    #[serde(default)]
    offset: u32,
    /// The most bytes of all values together. Default: 32768.
    max_bytes: Option<u32>,
}

#[tool_router(router = memory_tools, vis = "pub(super)")]
impl Session {
    /// Read a shared value and its version. Call this just before memory_update.
    #[tool(annotations(read_only_hint = true))]
    async fn memory_read(
        &self,
        Parameters(arguments): Parameters<ReadValue>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        let read = async {
            self.await_value(&arguments, &context).await?;
            self.read(&arguments).await
        };
        self.respond_admitted(read.await)
    }

    /// Replace a shared value that you have read whole, unless it has changed. No lock is needed. To add to it, use
    /// memory_edit.
    #[tool(annotations(read_only_hint = false, idempotent_hint = true))]
    async fn memory_update(&self, Parameters(update): Parameters<Update>) -> CallToolResult {
        let written = self.write(&update).await;
        self.respond(written)
    }

    /// Search shared values by text, by meaning, or by their JSON fields.
    #[tool(annotations(read_only_hint = true))]
    async fn memory_search(&self, Parameters(find): Parameters<Find>) -> CallToolResult {
        let found = self.search(find).await;
        self.respond(found)
    }
}

impl Session {
    /// If the wait ends in vain, the read that follows shows the unchanged state.
    async fn await_value(
        &self,
        arguments: &ReadValue,
        context: &RequestContext<RoleServer>,
    ) -> Result<(), Refusal> {
        if arguments.wait_s == 0 {
            return Ok(());
        }
        self.client.require(Right::Read, &arguments.key)?;
        let key = checked_client_key(&arguments.key).map_err(refusal_without_effect)?;
        let known = match arguments.after_version {
            None => None,
            Some(given) => {
                let stored = self.stored(key).await?;
                Some(if stored.is_proved_by(key, given) { stored.version } else { given })
            }
        };
        let change = async {
            match known {
                Some(version) => self.service.memory.changed(key, version).await.map(drop),
                None => self.service.memory.wait(key).await.map(drop),
            }
        };
        wait_for(context, key, arguments.wait_s, change)
            .await
            .unwrap_or(Ok(()))
            .map_err(refusal_without_effect)
    }

    async fn read(&self, arguments: &ReadValue) -> Result<Value, Refusal> {
        let reader = self.service.reader(&self.client, &arguments.key)?;
        let claimed = self.claim_memory(arguments.claim_id.as_deref())?;
        self.verify(arguments.lock_id.as_deref()).await;
        let fence = self.fence(arguments.lock_id.as_deref())?;
        let mut options = Fetch::default();
        options.fence = fence.as_ref();
        let reader =
            reader.under_claim(claimed.as_ref()).under_lock(self.held().reads(arguments.lock_id.as_deref()));
        let read = match (arguments.reserve, &arguments.lock_id) {
            (false, _) => reader.read(options, Recording::Never).await,
            (true, None) => return Err(Refusal::new("rejected", "reserve needs a lock_id.")),
            (true, Some(id)) => {
                let writer = self.service.writer(&self.client, &arguments.key)?.under_claim(claimed.as_ref());
                writer.reserve(Renewer::Server, options, Recording::Never, self.end_of_lock(id)?).await
            }
        };
        let (item, shown) = match read.map_err(refusal_without_effect)? {
            Read::Value { value: entry, version } => {
                let mut item = arguments.part.of(entry_json(&entry), "value");
                let text = text_of(&entry);
                let is_whole = arguments.part.continues(&text, &mut item) && text.prove_in(&mut item);
                (item, is_whole.then_some(version))
            }
            Read::Missing { version } => (json!({ "value": null, "version": version }), Some(version)),
            Read::Fenced { seen } => return Err(self.fenced(arguments.lock_id.as_deref(), seen).await),
        };
        // Neither a part, nor a value that the model does not receive, authorizes a result of the lock or the claim.
        let item = self.admit(Ok(item))?;
        if let Some(version) = shown {
            reader.note_shown(version).await.map_err(refusal_without_effect)?;
        }
        Ok(item)
    }

    async fn search(&self, find: Find) -> Result<Value, Refusal> {
        let reader = self.service.reader(&self.client, &find.prefix)?;
        let mut query = Query::prefix("").offset(find.offset as usize).limit(MAX_HITS);
        query.text = Some(find.text).filter(|text| !text.is_empty());
        let filtered = find.filter.is_some();
        if let Some(filter) = find.filter {
            query.filter = Filter::parse(&filter.into())?;
        }
        let mut query_bytes = None;
        match (find.vector, find.query.filter(|text| !text.is_empty())) {
            (vector, None) => query.near = vector,
            (Some(_), Some(_)) => return Err(Refusal::new("rejected", "Give query or vector, not both.")),
            (None, Some(text)) => {
                let hint =
                    "This server cannot search by meaning: it has no --embeddings-url. Use text instead.";
                let embedded = self.service.embeddings.of_query(&text).await?;
                let embedded = embedded.ok_or_else(|| Refusal::new("unsupported", hint))?;
                query_bytes = embedded.partial;
                embedded.apply_to(&mut query);
            }
        }
        let found = match &query.text {
            _ if query.near.is_some() => reader.query_by_meaning(query).await,
            Some(phrase) if !filtered => reader
                .scan(phrase, query.offset, MAX_HITS)
                .await
                .map(|(entries, more)| (Page { entries, more }, 0)),
            _ => reader.query(query).await.map(|page| (page, 0)),
        };
        let (page, unembedded) = found.map_err(refusal_without_effect)?;
        let mut items: Vec<_> = page.entries.iter().map(entry_json).collect();
        let mut hints = Vec::new();
        if fit_page(&mut items, "value", find.max_bytes) {
            hints.push(
                "Truncated values are excerpts. Never write one back; memory_read returns the whole value.",
            );
        }
        for (entry, item) in page.entries.iter().zip(&mut items) {
            text_of(entry).prove_in(item);
        }
        let more = page.more || items.len() < page.entries.len();
        let mut found = json!({ "more": more });
        if more {
            found["next_offset"] = (find.offset as usize + items.len()).into();
        }
        if items.len() < page.entries.len() {
            hints.push("More matches did not fit into max_bytes. Raise it, or pass the top-level next_offset as offset.");
        }
        if unembedded > 0 {
            found["unembedded"] = unembedded.into();
            hints.push(
                "Values without a current embedding were not ranked. A search with only text covers them.",
            );
        }
        if let Some(bytes) = query_bytes {
            found["query_bytes"] = bytes.into();
            hints.push("The query was too long, and only its beginning was used.");
        }
        if !hints.is_empty() {
            found["hint"] = hints.join(" ").into();
        }
        found["items"] = items.into();
        Ok(found)
    }

    async fn write(&self, update: &Update) -> Result<Value, Refusal> {
        let claimed = self.claim_memory(update.claim_id.as_deref())?;
        let lock_reads = self.held().reads(update.lock_id.as_deref());
        let writer = self.service.writer(&self.client, &update.key)?;
        let writer = writer.under_claim(claimed.as_ref()).under_lock(lock_reads);
        let idempotency_key = update.idempotency_key.clone().unwrap_or_else(new_idempotency_key);
        let scoped = self.scoped_key(Some(&idempotency_key))?.unwrap_or_default();
        let value = encode_value(&update.value, update.json);
        let content = Content {
            value: Some(value.as_bytes()),
            embeddings: update.embedding.as_ref().map(std::slice::from_ref),
            ttl_ms: update.ttl_s.map(|seconds| (seconds > 0).then_some(u64::from(seconds) * 1000)),
            kept: Kept::Value,
            identity: None,
        };
        let lock = update.lock_id.as_deref();
        let condition = Condition::Version(update.expected_version);
        let leases = [lock, update.claim_id.as_deref()].map(Option::unwrap_or_default).concat();
        let failed = |error| write_failed(error, &idempotency_key);
        self.refuse_budget(&update.key).await?;
        let stored = self.stored(&update.key).await?;
        let checked =
            self.version_to_expect(&update.key, &stored, update.expected_version).and_then(|expected| {
                Ok((expected, stored.check_replacement(&update.key, expected, &update.value)?))
            });
        let mut write = writer.write(&scoped, leases.as_bytes(), condition, content).map_err(failed)?;
        write.count_as_read();
        let mut written = value.as_bytes();
        let computed = match &checked {
            Ok((expected, encoded)) => {
                written = encoded.as_deref().unwrap_or(written);
                write.encode_as(0, written);
                write.expect_instead(0, *expected);
                self.required_embeddings(update, *expected, written).await
            }
            Err(refusal) => Err(refusal.clone()),
        };
        let is_keyed = update.idempotency_key.is_some();
        let outcome = match computed {
            Ok(computed) => {
                write.computed = computed;
                self.submit(&write, lock, is_keyed).await.map_err(failed)??
            }
            // A lost lock is the more important answer. It stays lost, so the write is not committed.
            Err(_) if self.fence(lock).is_err() => {
                self.submit(&write, lock, is_keyed).await.map_err(failed)??
            }
            // An earlier call with this idempotency key may have been applied, even if this one cannot proceed.
            Err(refusal) if is_keyed => write.recall().await.map_err(failed)?.ok_or(refusal)?,
            Err(refusal) => return Err(refusal),
        };
        match outcome {
            WriteOutcome::Applied { version } => {
                let proof = Text::new(&update.key, version, value.as_bytes()).proof();
                let mut applied = json!({ "version": if writer.may_read() { proof } else { version } });
                if let Some(bytes) = write.computed.and_then(|computed| computed.partial) {
                    applied["embedded_bytes"] = bytes.into();
                }
                Ok(applied)
            }
            WriteOutcome::Conflict { key, value, version, reserved } => {
                let current = with_text(json!({ "version": version }), "value", value.as_deref());
                let mut current = excerpt(current, "value");
                if let Some(value) = &value {
                    Text::new(key, version, value).prove_in(&mut current);
                }
                Err(conflict(current, reserved, writer.may_read()))
            }
            WriteOutcome::Fenced { seen, .. } => Err(self.fenced(lock, seen).await),
            WriteOutcome::Reused => {
                let hint = "This idempotency_key belongs to a different write, so this one was refused. Use a new one.";
                Err(Refusal::new("idempotency_key_reused", hint))
            }
        }
    }

    async fn required_embeddings(
        &self,
        update: &Update,
        expected: u64,
        value: &[u8],
    ) -> Result<Option<Computed>, Refusal> {
        if update.embedding.is_some() {
            return Ok(None);
        }
        let store = &**self.service.memory.store();
        let replaced = (update.key.as_str(), expected);
        Ok(self.service.embeddings.required(store, replaced, &update.value, value).await?)
    }

    /// The memory that a claim fences, if the model names one.
    pub(super) fn claim_memory(&self, claim_id: Option<&str>) -> Result<Option<ClaimMemory>, Refusal> {
        let Some(id) = claim_id else { return Ok(None) };
        let (queue, claim) = parse_claim_id(id).ok_or_else(Refusal::malformed_claim_id)?;
        Ok(Some(self.service.memory_of_claim(&self.client, queue, &claim)?))
    }
}

impl From<EmbedderError> for Refusal {
    fn from(error: EmbedderError) -> Self {
        let refusal = Self::new("embeddings", format!("{error}. This call did nothing."));
        match error.retry_after {
            Some(pause) => refusal.retry_after(pause.as_secs().max(1)),
            None => refusal,
        }
    }
}

/// `current` has the version, and what may be shown of the value.
fn conflict(current: Value, is_reserved: bool, may_read: bool) -> Refusal {
    if is_reserved {
        let hint = "A lock holder or another update is changing this value, so this write was refused. \
                    Read it again later, and do not reuse the idempotency_key.";
        return Refusal::new("conflict", hint).retry_after(5).with(current);
    }
    let again = format!("call memory_update again with expected_version {}", current["version"]);
    let next = if !may_read {
        format!("You may not read the current value. To overwrite it anyway, {again}.")
    } else if current["binary"] == true {
        "The value is binary, and only a program can replace it. Use another key.".to_owned()
    } else if current["truncated"] == true {
        "The value below is an excerpt. Use memory_edit, or call memory_read and put your change into the whole value."
            .to_owned()
    } else {
        format!("Put your change into the value below and {again}.")
    };
    let hint = format!(
        "Somebody else has changed this meanwhile, so this write was refused. {next} If that keeps happening, call \
         lock_acquire with this key, and then memory_read with its lock_id and reserve."
    );
    Refusal::new("conflict", hint).with(current)
}

pub(super) fn write_failed(error: StoreError, idempotency_key: &str) -> Refusal {
    if !matches!(error, StoreError::Unknown { .. }) {
        return refusal_without_effect(error);
    }
    let hint = format!(
        "It is not known whether this was written. Repeat the call with the same arguments and idempotency_key \
         {idempotency_key:?} until it succeeds or reports a conflict or a lost lock."
    );
    Refusal::new("unknown", hint)
        .retry_after(1)
        .with(json!({ "idempotency_key": idempotency_key, "cause": describe_and_log(&error) }))
}

fn text_of(entry: &Entry) -> Text {
    Text::new(&entry.key, entry.version, &entry.value)
}

fn entry_json(entry: &Entry) -> Value {
    let mut item =
        with_text(json!({ "key": entry.key, "version": entry.version }), "value", Some(&entry.value));
    if let Some(score) = entry.score {
        item["score"] = score.into();
    }
    if let Some(ttl) = entry.ttl {
        item["ttl_s"] = ttl.as_secs().into();
    }
    item
}
