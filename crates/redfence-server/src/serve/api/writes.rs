//! What the routes that write values share: the lease of a write, and the answer to a rejected token.

use std::borrow::Cow;

use axum::http::header::USER_AGENT;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::Response;
use redfence::FencingToken;
use redfence::memory::{Fence, Idempotency, StoreError};

use super::durations::millis;
use super::guards::Guards;
use crate::serve::headers::single_header;
use crate::serve::lease::Lookup;
use crate::serve::problem::Problem;
use crate::serve::state::{LEASE_HEADER, LeaseHeader, ServerState};
use crate::service::client::Client;
use crate::service::guarded_write::GuardedOutcome;
use crate::service::memory::FenceCause;
use crate::service::write::{Transaction, Write, WriteOutcome};
use crate::service::write_count;
use crate::service::write_log::Author;
use crate::service::writer::OneValue;

/// The header that identifies a write, so that a resent one is applied once.
pub(super) const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// Tells a client for how long the answer to a resent write is conclusive.
const RETENTION_HEADER: &str = "redfence-idempotency-ms";

const READ_LEASE_DETAIL: &str = "another holder has written this key since this reader read it: a read lease does not \
                           protect writes. Release it, then read and write the key under the write lock";

const CHANGED_DETAIL: &str = "the value has changed since this lease read it, so this write was refused, and the lease \
    can no longer use this key. Its earlier writes stay, so do not repeat them. Acquire the lock again and reread. \
    If the change was your own, its call lacked the lease. \
    To retry automatically, use `update`, as in memory.update(key, change, lock=True), or `update_all` for \
    several keys; over HTTP, send If-Match with every write under the next lease, \
    which can then retry after a conflict";

/// What has become of a write.
pub(super) enum Submitted<'a> {
    Answered(WriteOutcome<'a>),
    /// The lease has ended, and no copy of the request will be applied.
    Lost(Problem),
    /// This request was not applied. An earlier one may have been.
    Inconclusive(Problem),
}

/// What distinguishes the attempts at one request: their leases, and the read versions that the client states.
///
/// A version from a claim's records is left out. A delayed copy of a refused write could find a newer one there.
pub(super) fn attempt_of(
    headers: &HeaderMap,
    stated: impl IntoIterator<Item = u64>,
) -> Result<Vec<u8>, Problem> {
    let mut attempt = single_header(headers, LEASE_HEADER)?.unwrap_or_default().to_vec();
    attempt.extend(stated.into_iter().flat_map(u64::to_be_bytes));
    Ok(attempt)
}

/// Commits a write under the lease that the request names, if any.
pub(super) async fn submit<'a, T: Transaction>(
    server: &ServerState,
    client: &Client,
    headers: &HeaderMap,
    write: &Write<'a, T>,
) -> Result<Submitted<'a>, T::Error> {
    let fence = match fence_for_write(server, client, headers, write.states_versions()).await {
        Ok(fence) => fence,
        Err(refusal) => return without_lease(headers, write, refusal).await,
    };
    let author = Author { client, agent: &agent_of(headers) };
    let Some(outcome) = write.commit_in_turn(author, fence.as_ref()).await? else {
        let detail = "another update has priority: send this request again, with the same Idempotency-Key";
        return Ok(Submitted::Inconclusive(Problem::new(StatusCode::CONFLICT, "contended", detail)));
    };
    Ok(Submitted::Answered(outcome))
}

async fn fence_for_write(
    server: &ServerState,
    client: &Client,
    headers: &HeaderMap,
    states_versions: bool,
) -> Result<Option<Fence>, Problem> {
    let Some(id) = LeaseHeader::parse(headers)?.lock else { return Ok(None) };
    let lease = server.client_leases.find(id, client, Lookup::ForWrite { states_versions }).await?;
    Ok(lease.fence())
}

/// Commits the write of an unread key under its guards.
pub(super) async fn submit_guarded<'a>(
    server: &ServerState,
    client: &Client,
    headers: &HeaderMap,
    write: &Write<'a, OneValue<'a>>,
    guards: &Guards<'_>,
) -> Result<Submitted<'a>, StoreError> {
    let author = Author { client, agent: &agent_of(headers) };
    match write.commit_guarded(author, guards.checked_version, || guards.check(server, client)).await? {
        GuardedOutcome::Answered(outcome) => Ok(Submitted::Answered(outcome)),
        GuardedOutcome::Unconfirmed(refusal) => without_lease(headers, write, refusal).await,
        GuardedOutcome::Overtaken => {
            let detail = "other writers keep changing this key: send this request again, with the same Idempotency-Key";
            Ok(Submitted::Inconclusive(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail)))
        }
    }
}

fn agent_of(headers: &HeaderMap) -> Cow<'_, str> {
    headers.get(USER_AGENT).map(|name| String::from_utf8_lossy(name.as_bytes())).unwrap_or_default()
}

/// Answers a write whose lease could not be confirmed.
async fn without_lease<'a, T: Transaction>(
    headers: &HeaderMap,
    write: &Write<'a, T>,
    refusal: Problem,
) -> Result<Submitted<'a>, T::Error> {
    let is_keyed = headers.contains_key(IDEMPOTENCY_KEY);
    let submitted = match refusal {
        // An earlier send may have been applied while the lease was held, or may still be in flight.
        lost if lost.is_lost() && is_keyed => {
            write.cancel().await?.map_or(Submitted::Lost(lost), Submitted::Answered)
        }
        // The lease may still be held, so an earlier send is only looked up, and not cancelled.
        refusal if refusal.is_other_server() && is_keyed => {
            write.recall().await.ok().flatten().map_or(Submitted::Inconclusive(refusal), Submitted::Answered)
        }
        refusal => Submitted::Inconclusive(refusal),
    };
    if matches!(&submitted, Submitted::Lost(refusal) | Submitted::Inconclusive(refusal) if refusal.is_lost())
    {
        write_count::count(write_count::LOST);
    }
    Ok(submitted)
}

/// Marks a response that holds for every copy of its request.
pub(super) fn conclusive(server: &ServerState, mut response: Response) -> Response {
    if server.memory.store().capabilities().transactions {
        response.headers_mut().insert(RETENTION_HEADER, HeaderValue::from(millis(Idempotency::RETENTION)));
    }
    response
}

/// The answer to a rejected token. It names the cause if the request's lease is still held.
pub(super) async fn fenced(
    server: &ServerState,
    client: &Client,
    headers: &HeaderMap,
    seen: FencingToken,
) -> Problem {
    let find_cause = async {
        let id = LeaseHeader::parse(headers).ok()?.lock?;
        let lease = server.client_leases.find(id, client, Lookup::Unverified).await.ok()?;
        Some(match server.fence_cause(&lease.fence()?, lease.owner(), seen).await? {
            FenceCause::Changed if lease.barrier().is_some() => ("read_lease", READ_LEASE_DETAIL.to_owned()),
            FenceCause::Changed => ("changed", CHANGED_DETAIL.to_owned()),
            FenceCause::TokensBehind(error) => ("tokens_behind", error.to_string()),
        })
    };
    let (reason, detail) = Box::pin(find_cause).await.unzip();
    let ended = "the store has seen a newer fencing token: this lease has ended, stop the work";
    Problem::new(StatusCode::CONFLICT, "fenced", detail.as_deref().unwrap_or(ended)).with(|document| {
        document.seen = Some(seen.get());
        document.reason = reason.map(str::to_owned);
    })
}
