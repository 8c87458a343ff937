//! Makes a read with `Redfence-Turn` wait for its turn.

use std::time::Duration;

use axum::RequestExt;
use axum::extract::{Path, Request};
use axum::http::{HeaderMap, StatusCode};
use redfence_proto::memory::priority::{self, Obstacle};

use super::headers::{duration_header, flag_header, requested_wait, single_header};
use super::problem::Problem;
use super::state::{LEASE_HEADER, ServerState};
use crate::service::client::{Client, Right};
use crate::service::keys::checked_client_key;
use crate::service::turns::{Caller, Wanted};
use crate::service::write::MAX_RESERVATION_WAIT;

const MAX_NAME_BYTES: usize = 64;

/// Whether the client renews its priority or reservation, and ends it with its call.
pub(super) fn client_renews(headers: &HeaderMap) -> Result<bool, Problem> {
    flag_header(headers, "Redfence-Renews")
}

/// The priority that the request asks for, if any.
pub(super) fn wanted_priority(
    server: &ServerState,
    headers: &HeaderMap,
    is_renewed: bool,
) -> Result<Option<Wanted>, Problem> {
    let request = priority::Request::new(flag_header(headers, "Redfence-Priority-Early")?);
    let limit = duration_header(headers, "Redfence-Priority-Ms")?.filter(|limit| !limit.is_zero());
    let limit = limit.map(|limit| limit.min(server.limits.hold));
    Ok(limit
        .map(|limit| Wanted { length: if is_renewed { priority::period(limit) } else { limit }, request }))
}

/// The update that the client has named.
pub(super) fn turn_name(headers: &HeaderMap) -> Result<Option<Caller<'_>>, Problem> {
    let renews = client_renews(headers)?;
    match single_header(headers, "Redfence-Turn")? {
        Some(name) if !(1..=MAX_NAME_BYTES).contains(&name.len()) => {
            Err(Problem::invalid(format_args!("Redfence-Turn: use a name of 1 to {MAX_NAME_BYTES} bytes")))
        }
        name => Ok(name.map(|name| Caller { name, renews })),
    }
}

/// Waits until the read of a key may run. A client that could not write the key gets no turn.
///
/// A value that the read inherits is added to the request's extensions.
pub(super) async fn wait_for_turn(server: &ServerState, request: &mut Request) -> Result<(), Problem> {
    let Some(caller) = turn_name(request.headers())? else { return Ok(()) };
    let name = caller.name.to_vec();
    let priority = wanted_priority(server, request.headers(), caller.renews)?;
    let wait = requested_wait(request.headers())?;
    // The store must see a read under a lease.
    let inherits =
        flag_header(request.headers(), "Redfence-Inherit")? && !request.headers().contains_key(LEASE_HEADER);
    let client: Client = request.extract_parts().await?;
    let Ok(Path(key)) = request.extract_parts::<Path<String>>().await else { return Ok(()) };
    if !client.can(Right::Read, &key) || !client.can(Right::Write, &key) || checked_client_key(&key).is_err()
    {
        return Ok(());
    }
    let heir_of = inherits.then_some(client.name);
    let begin = |wait| server.turns.begin_as_heir(&key, &name, priority, wait, heir_of);
    if let Some(inherited) = as_waiter(server, wait, begin).await? {
        request.extensions_mut().insert(inherited);
    }
    Ok(())
}

/// Runs `begin` with the time for which this request may wait. At shutdown, it goes on with the default.
pub(super) async fn as_waiter<T: Default, F: Future<Output = Result<T, Obstacle>>>(
    server: &ServerState,
    requested: Option<Duration>,
    begin: impl FnOnce(Duration) -> F,
) -> Result<T, Problem> {
    let permit = server.capacity.turn_waiters.try_acquire();
    let longest = if permit.is_ok() { MAX_RESERVATION_WAIT } else { Duration::ZERO };
    let begun = server.stop.run_until_cancelled(begin(requested.unwrap_or(longest).min(longest))).await;
    let obstacle = match begun {
        None => return Ok(T::default()),
        Some(Ok(result)) => return Ok(result),
        Some(Err(obstacle)) => obstacle,
    };
    let detail = "other writers of this key have their turn: read again, or read without Redfence-Turn";
    let reason = (obstacle == Obstacle::Reservation).then(|| "reserved".to_owned());
    Err(Problem::new(StatusCode::CONFLICT, "contended", detail).with(|document| document.reason = reason))
}
