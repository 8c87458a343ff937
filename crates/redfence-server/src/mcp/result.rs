//! The results and errors that tools return to the model.

use redfence::memory::{StoreError, UpdateError};
use redfence::text::abridged;
use rmcp::model::CallToolResult;
use serde::Serialize;
use serde_json::{Value, json};

use crate::service::client::Forbidden;
use crate::service::memory::describe_and_log;
use crate::service::versions::without_effect;

/// A tool's error, with advice for the model.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(super) struct Refusal {
    /// A stable, machine-readable error code.
    code: &'static str,
    /// What the model should do now.
    hint: String,
    /// The seconds after which a retry may succeed.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_s: Option<u64>,
    /// Further fields, such as the current value after a conflict.
    #[serde(flatten)]
    details: Value,
}

impl Refusal {
    pub(super) fn new(code: &'static str, hint: impl Into<String>) -> Self {
        Self { code, hint: abridged(&hint.into()), retry_after_s: None, details: json!({}) }
    }

    pub(super) fn cancelled() -> Self {
        Self::new("cancelled", "You cancelled this.")
    }

    pub(super) fn malformed_claim_id() -> Self {
        Self::new("rejected", "Pass the claim_id exactly as task_claim returned it.")
    }

    pub(super) fn stale() -> Self {
        let hint = "No such claim is in force, and this call did nothing. If an argument differs from what you gave \
                    to task_claim or got from it, correct it and call again. Otherwise your claim has ended: another \
                    worker claimed the task, or it was completed, given back or cancelled. Then do not use your \
                    result; claim another task.";
        Self::new("stale", hint)
    }

    pub(super) fn details(&self) -> &Value {
        &self.details
    }

    pub(super) fn adding(mut self, sentence: &str) -> Self {
        self.hint = format!("{} {sentence}", self.hint);
        self
    }

    pub(super) fn retry_after(mut self, seconds: u64) -> Self {
        self.retry_after_s = Some(seconds);
        self
    }

    pub(super) fn with(mut self, details: Value) -> Self {
        self.details = details;
        self
    }
}

impl From<Forbidden> for Refusal {
    fn from(error: Forbidden) -> Self {
        Self::new("forbidden", format!("{error}. Trying again does not help."))
    }
}

impl From<StoreError> for Refusal {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Unknown { .. } => Self::new(
                "unknown",
                "It is not known whether this was written. Read the value again before you go on.",
            )
            .retry_after(1),
            StoreError::Unavailable { .. } => Self::new(
                "unavailable",
                "The shared memory does not answer; nothing was done. Try again later.",
            )
            .retry_after(5),
            StoreError::StaleClaim { .. } => Self::stale(),
            error => Self::new("rejected", format!("{}. Trying again does not help.", error.with_causes())),
        }
    }
}

impl From<UpdateError> for Refusal {
    fn from(error: UpdateError) -> Self {
        match error {
            UpdateError::Store(error) | UpdateError::Unknown { source: error, .. } => error.into(),
            error => Self::new("unavailable", format!("{error}. Try again later.")).retry_after(5),
        }
    }
}

/// Builds a tool's result. It always lists the caller's locks, because a model otherwise forgets them.
pub(super) fn tool_result(
    result: Result<Value, Refusal>,
    locks: Vec<Value>,
    lost_claims: Vec<Value>,
) -> CallToolResult {
    let (mut document, failed) = match result {
        Ok(document) => (document, false),
        Err(refusal) => (serde_json::to_value(refusal).unwrap_or_default(), true),
    };
    if let Some(document) = document.as_object_mut() {
        document.insert("locks_held".to_owned(), locks.into());
        if !lost_claims.is_empty() {
            document.insert("claims_lost".to_owned(), lost_claims.into());
        }
    }
    match failed {
        true => CallToolResult::structured_error(document),
        false => CallToolResult::structured(document),
    }
}

/// The failure of a call that cannot have changed a value.
pub(super) fn refusal_without_effect(error: StoreError) -> Refusal {
    let cause = json!({ "cause": describe_and_log(&error) });
    Refusal::from(without_effect(error)).with(cause)
}
