//! Logs each write of a client, so that an operator can tell who has changed a value.

use redfence::memory::{Action, Put};

use super::client::Client;

/// The manual names this target.
const TARGET: &str = "redfence::writes";

const MAX_AGENT_BYTES: usize = 200;

/// Who has sent a write.
#[derive(Clone, Copy)]
pub(crate) struct Author<'a> {
    pub(crate) client: &'a Client,
    /// The name that the caller gives itself. Nothing verifies it.
    pub(crate) agent: &'a str,
}

/// `version` is the store's answer, which describes only a write of a single value.
pub(super) fn applied(author: Author<'_>, puts: &[Put<'_>], version: Option<u64>) {
    let client = &*author.client.name;
    let agent = &author.agent[..author.agent.floor_char_boundary(MAX_AGENT_BYTES)];
    for put in puts.iter().filter(|put| put.action != Action::Check) {
        let version = version.or(put.expected.map(|expected| expected + 1));
        let token = put.fence.map(|fence| fence.token.get());
        let change = if matches!(put.action, Action::Set(_)) { "written" } else { "removed" };
        tracing::info!(target: TARGET, key = put.key, version, client, agent, token, "a value was {change}");
    }
}
