//! The guards of a write: the locks that must have been held while the version that it replaces existed.

use axum::http::HeaderMap;
use futures_util::future::join_all;

use crate::serve::claim::ClaimId;
use crate::serve::headers::{number_header, single_header};
use crate::serve::problem::Problem;
use crate::serve::state::ServerState;
use crate::service::client::Client;

pub(super) const GUARD_HEADER: &str = "Redfence-Guard";
pub(super) const GUARD_VERSION_HEADER: &str = "Redfence-Guard-Version";

/// The guards are limited because each is a request to the nodes.
const MAX_GUARDS: usize = 64;

pub(super) struct Guards<'a> {
    /// The IDs of the leases that this server checks.
    leases: Vec<&'a str>,
    /// The version after which the client has checked any other leases itself.
    pub(super) checked_version: Option<u64>,
}

impl<'a> Guards<'a> {
    /// `None` if the request has neither header.
    pub(super) fn parse(headers: &'a HeaderMap) -> Result<Option<Self>, Problem> {
        let checked_version = number_header(headers, GUARD_VERSION_HEADER, "a version, as in 7")?;
        let Some(list) = single_header(headers, GUARD_HEADER)? else {
            return Ok(checked_version.map(|_| Self { leases: Vec::new(), checked_version }));
        };
        let leases: Vec<_> = str::from_utf8(list).unwrap_or_default().split(',').map(str::trim).collect();
        if leases.len() > MAX_GUARDS || leases.contains(&"") {
            return Err(Problem::invalid(format_args!(
                "{GUARD_HEADER}: list 1 to {MAX_GUARDS} lease IDs, separated by commas"
            )));
        }
        if leases.iter().any(|id| ClaimId::parse(id).is_some()) {
            return Err(Problem::invalid(format_args!(
                "{GUARD_HEADER}: list only the leases of locks, and send a claim in Redfence-Lease"
            )));
        }
        Ok(Some(Self { leases, checked_version }))
    }

    /// What distinguishes attempts with other guards, so that the refusal of one does not stop the others.
    pub(super) fn attempt(&self) -> Vec<u8> {
        serde_json::json!(["guards", self.leases, self.checked_version]).to_string().into_bytes()
    }

    /// Fails unless every lease is still held.
    pub(super) async fn check(&self, server: &ServerState, client: &Client) -> Result<(), Problem> {
        let mut checks = Vec::new();
        for id in &self.leases {
            checks.push(server.client_leases.confirm(id, client));
        }
        let mut problems = Vec::new();
        for (index, checked) in join_all(checks).await.into_iter().enumerate() {
            if let Err(problem) = checked {
                problems.push(problem.with(|document| document.guard = Some(index)));
            }
        }
        // A loss decides the write, whereas any other problem only postpones it.
        problems.into_iter().min_by_key(|problem| !problem.is_lost()).map_or(Ok(()), Err)
    }
}
