//! Takes, renews and gives up what an update holds between its reads and its write.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use redfence::memory::checked_key;
use serde::Deserialize;
use utoipa::ToSchema;

use super::memory::{lease_lost, store_problem};
use super::write_release::withdraw_offer;
use crate::serve::headers::{RELEASE_HEADER, flag_header, requested_wait};
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::{LeaseHeader, ServerState, StateExtractor};
use crate::serve::turn::{as_waiter, turn_name, wanted_priority};
use crate::service::client::{Client, Right};
use crate::service::keys::checked_client_key;
use crate::service::turns::Wanted;

/// As many as one write can have.
const MAX_KEYS: usize = 1000;

/// The keys of one update.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct UpdateKeys {
    /// The names of 1 to 1,000 values.
    keys: BTreeSet<String>,
}

impl UpdateKeys {
    fn checked(&self, client: &Client) -> Result<Vec<&str>, Problem> {
        if !(1..=MAX_KEYS).contains(&self.keys.len()) {
            return Err(Problem::invalid(format_args!("keys: name 1 to {MAX_KEYS} keys")));
        }
        for key in &self.keys {
            client.require(Right::Read, key)?;
            client.require(Right::Write, key)?;
            checked_client_key(key).and_then(checked_key).map_err(Problem::invalid)?;
        }
        Ok(self.keys.iter().map(String::as_str).collect())
    }
}

fn named_priority<'a>(server: &ServerState, headers: &'a HeaderMap) -> Result<(&'a [u8], Wanted), Problem> {
    let name = turn_name(headers)?.map(|caller| caller.name);
    name.zip(wanted_priority(server, headers, true)?)
        .ok_or_else(|| Problem::invalid("a priority needs Redfence-Turn, and a Redfence-Priority-Ms above 0"))
}

/// Gives an update the priorities of all its keys, or of none.
#[utoipa::path(post, path = "/v1/turns", tag = "memory", operation_id = "take_turns", request_body = UpdateKeys,
    params(
        ("redfence-turn" = String, Header, description = "A random name of 1 to 64 bytes for the update"),
        ("redfence-priority-ms" = u64, Header, description = "How long the priorities last; more than 10,000 counts as 10,000"),
        ("redfence-priority-early" = Option<bool>, Header, description = "Takes them already while the request waits for a reservation"),
        ("redfence-wait-ms" = Option<u64>, Header, description = "How long the request waits; by default, and at most, 5,000"),
    ), responses(
    (status = 204, description = "The update may read its keys"),
    (status = 409, description = "`contended`: another update has one of the priorities or, with the `reason` `reserved`, a lock holder has reserved a key", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn take(
    State(server): StateExtractor,
    client: Client,
    headers: HeaderMap,
    Json(update): Json<UpdateKeys>,
) -> Result<StatusCode, Problem> {
    let keys = update.checked(&client)?;
    let (name, wanted) = named_priority(&server, &headers)?;
    let taking = |wait| server.turns.take_priorities(&keys, name, wanted, server.clock.now() + wait);
    as_waiter(&server, requested_wait(&headers)?, taking).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Renews an update's priorities or, with the lease of a lock, its reservations, for at most 10 s.
#[utoipa::path(put, path = "/v1/turns", tag = "memory", operation_id = "renew_turns", request_body = UpdateKeys,
    params(
        ("redfence-turn" = Option<String>, Header, description = "The name under which the priorities were taken"),
        ("redfence-priority-ms" = Option<u64>, Header, description = "How much longer the priorities may last"),
        ("redfence-lease" = Option<String>, Header, description = "The `lease_id` under which the keys were reserved"),
    ), responses(
    (status = 204, description = "Renewed. Priorities that have ended are not taken again"),
    (status = 410, description = "`lost`: the lease has ended", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn renew(
    State(server): StateExtractor,
    client: Client,
    headers: HeaderMap,
    Json(update): Json<UpdateKeys>,
) -> Result<StatusCode, Problem> {
    let keys = update.checked(&client)?;
    if LeaseHeader::parse(&headers)?.lock.is_none() {
        let (name, wanted) = named_priority(&server, &headers)?;
        let renewed = server.turns.renew(&keys, name, wanted.length, server.limits.hold).await;
        renewed.map_err(|error| store_problem(&error))?;
    } else if let Some(fence) = server.fence(&client, &headers).await? {
        for key in keys {
            let lost = Box::pin(lease_lost(Arc::clone(&server), client.clone(), headers.clone()));
            server.writer(&client, key)?.renew(&fence, lost).await.map_err(|error| store_problem(&error))?;
        }
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Ends an update's turn, and its priority or reservation, so that the next update need not wait for their time to pass.
#[utoipa::path(delete, path = "/v1/turns/{key}", tag = "memory", operation_id = "end_turn",
    params(
        ("key" = String, Path, description = "Name of the value"),
        ("redfence-turn" = String, Header, description = "The name that the update's read had"),
        ("redfence-lease" = Option<String>, Header, description = "With `Redfence-Renews`: the `lease_id` whose reservation of the key ends"),
        ("redfence-renews" = Option<bool>, Header, description = "As in the read"),
        ("redfence-release" = Option<bool>, Header, description = "After a write with `Redfence-Release: offer` whose outcome is unknown: releases the lease, unless an update may have inherited it"),
        ("idempotency-key" = Option<String>, Header, description = "That of the write. Without it, only the granting server releases the lease"),
    ), responses(
    (status = 204, description = "The turn has ended, now or earlier"),
    (status = 410, description = "`lost`: the lease has ended", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn end(
    State(server): StateExtractor,
    client: Client,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> Result<StatusCode, Problem> {
    client.require(Right::Write, &key)?;
    let caller =
        turn_name(&headers)?.ok_or_else(|| Problem::invalid("Redfence-Turn: name the turn to end"))?;
    server.turns.give_up(&key, caller.name).await;
    if flag_header(&headers, RELEASE_HEADER)? {
        // The release also clears the reservation, which may otherwise be an heir's.
        withdraw_offer(&server, &client, &headers, &key)?;
        return Ok(StatusCode::NO_CONTENT);
    }
    if caller.renews
        && let Some(fence) = server.fence(&client, &headers).await?
    {
        server.reservations.give_up(checked_client_key(&key).map_err(Problem::invalid)?, &fence).await;
    }
    Ok(StatusCode::NO_CONTENT)
}
