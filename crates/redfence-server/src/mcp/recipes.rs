//! Idempotency keys and store failures of the budget and task tools.

use redfence::memory::UpdateError;

use super::caller::MIN_GLOBAL_KEY_BYTES;
use super::result::Refusal;
use super::session::Session;
use crate::service::keys::checked_idempotency_key;

impl Session {
    /// Confines a short idempotency key to this session and agent name, because two copies of a model
    /// invent the same labels and must not share a result.
    pub(super) fn scoped_key(&self, key: Option<&str>) -> Result<Option<Vec<u8>>, Refusal> {
        let Some(key) = key else { return Ok(None) };
        let agent = &self.caller.agent;
        Ok(Some(match checked_idempotency_key(key.as_bytes())?.len() {
            MIN_GLOBAL_KEY_BYTES.. => key.into(),
            _ => format!("{:032x}/{}:{agent}/{key}", self.id, agent.len()).into_bytes(),
        }))
    }
}

pub(super) fn key_reused() -> Refusal {
    Refusal::new("idempotency_key_reused", "This idempotency_key belongs to a different call. Use a new one.")
}

pub(super) fn update_refusal(error: UpdateError) -> Refusal {
    match error {
        UpdateError::Unknown { .. } => {
            let hint = "This call may have taken effect. If it had an idempotency_key, repeat it unchanged to \
                        get its result. Without one, a repetition is a new call.";
            Refusal::new("unknown", hint).retry_after(1)
        }
        error => error.into(),
    }
}
