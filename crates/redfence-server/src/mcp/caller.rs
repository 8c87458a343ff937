//! Identifies the agent behind a call. Subagents share the connection of their host, and MCP does not
//! identify them.
//!
//! A different `agent` argument proves that two callers differ. An equal one proves nothing, because
//! copies of a model invent the same names. Only an ID that was returned to one call identifies a holder.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use redfence::sync::Mutex;
use rmcp::model::{CallToolRequestParams, CallToolResult, ContentBlock, Tool};
use serde_json::{Value, json};

use super::result::Refusal;

const MAX_NAME_BYTES: usize = 100;

/// A key of this length is taken to be random, and so is valid for every caller.
pub(super) const MIN_GLOBAL_KEY_BYTES: usize = 32;

/// How many calls with a short key a session remembers.
const MAX_RECENT_CALLS: usize = 1_000;

pub(super) const REPEATED_CALL_WARNING: &str = "This is the result of an earlier call with the same idempotency_key. If you did \
    not make that call, the result belongs to another agent on this connection: do not use it, and call again with \
    another key or none.";

/// The agent that sent a call, as far as its arguments identify it.
#[derive(Clone, Debug, Default)]
pub(super) struct Caller {
    /// Empty if the call gave no name.
    pub(super) agent: String,
    pub(super) lock_id: Option<String>,
}

impl Caller {
    /// Adds the `agent` argument to a tool's schema.
    pub(super) fn add_agent_argument(tool: &mut Tool) {
        let description = "Your unique name, if you were given one. Pass it in every call.";
        let properties = Arc::make_mut(&mut tool.input_schema).entry("properties").or_insert(json!({}));
        properties["agent"] = json!({ "type": ["string", "null"], "description": description });
    }

    /// Removes the `agent` argument from a request.
    pub(super) fn take(request: &mut CallToolRequestParams) -> Result<Self, Refusal> {
        let arguments = request.arguments.get_or_insert_default();
        let agent = match arguments.remove("agent") {
            None | Some(Value::Null) => String::new(),
            Some(Value::String(name)) if name.len() <= MAX_NAME_BYTES => name,
            Some(_) => {
                let hint = format!("agent must be a string of at most {MAX_NAME_BYTES} bytes.");
                return Err(Refusal::new("rejected", hint));
            }
        };
        let lock_id = arguments.get("lock_id").and_then(Value::as_str).map(str::to_owned);
        Ok(Self { agent, lock_id })
    }
}

/// The latest successful calls that had a short idempotency key.
#[derive(Default)]
pub(super) struct RecentCalls(Mutex<VecDeque<u64>>);

impl RecentCalls {
    /// Identifies a call by its caller and its key, if that is short.
    pub(super) fn digest(caller: &Caller, request: &CallToolRequestParams) -> Option<u64> {
        let arguments = request.arguments.as_ref()?;
        let key =
            arguments.get("idempotency_key")?.as_str().filter(|key| key.len() < MIN_GLOBAL_KEY_BYTES)?;
        let target = ["key", "queue", "budget"].map(|name| arguments.get(name).and_then(Value::as_str));
        let mut hasher = DefaultHasher::new();
        (&caller.agent, &request.name, target, key).hash(&mut hasher);
        Some(hasher.finish())
    }

    /// Adds a warning if the same call has succeeded before, because the repetition may come from another
    /// agent.
    pub(super) fn warn_if_repeated(&self, digest: u64, result: &mut CallToolResult) {
        if result.is_error == Some(true) {
            return;
        }
        let mut recent_calls = self.0.lock();
        if recent_calls.contains(&digest) {
            result.content.push(ContentBlock::text(REPEATED_CALL_WARNING));
        } else {
            recent_calls.truncate(MAX_RECENT_CALLS - 1);
            recent_calls.push_front(digest);
        }
    }
}
