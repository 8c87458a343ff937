//! Makes a read with `Redfence-Turn` wait for its turn.

use std::time::Duration;

use axum::RequestExt;
use axum::extract::{Path, Request};
use axum::http::{HeaderMap, StatusCode};

use super::headers::{duration_header, requested_wait, single_header};
use super::problem::Problem;
use super::state::ServerState;
use crate::service::client::{Client, Right};
use crate::service::keys::checked_client_key;
use crate::service::write::MAX_RESERVATION_WAIT;

const MAX_NAME_BYTES: usize = 64;

/// The name that the client has given its update.
pub(super) fn turn_name(headers: &HeaderMap) -> Result<Option<&[u8]>, Problem> {
    match single_header(headers, "Redfence-Turn")? {
        Some(name) if !(1..=MAX_NAME_BYTES).contains(&name.len()) => {
            Err(Problem::invalid(format_args!("Redfence-Turn: use a name of 1 to {MAX_NAME_BYTES} bytes")))
        }
        name => Ok(name),
    }
}

/// Waits until the read of a key may run. A client that could not write the key gets no turn.
pub(super) async fn wait_for_turn(server: &ServerState, request: &mut Request) -> Result<(), Problem> {
    let Some(name) = turn_name(request.headers())?.map(<[u8]>::to_vec) else { return Ok(()) };
    let priority = duration_header(request.headers(), "Redfence-Priority-Ms")?;
    let priority = priority.filter(|length| !length.is_zero()).map(|length| length.min(server.limits.hold));
    let wait = requested_wait(request.headers())?.unwrap_or(MAX_RESERVATION_WAIT).min(MAX_RESERVATION_WAIT);
    let client: Client = request.extract_parts().await?;
    let Ok(Path(key)) = request.extract_parts::<Path<String>>().await else { return Ok(()) };
    if !client.can(Right::Read, &key) || !client.can(Right::Write, &key) || checked_client_key(&key).is_err()
    {
        return Ok(());
    }
    let permit = server.capacity.turn_waiters.try_acquire();
    let wait = if permit.is_ok() { wait } else { Duration::ZERO };
    let has_turn = server.stop.run_until_cancelled(server.turns.begin(&key, &name, priority, wait)).await;
    if has_turn == Some(false) {
        let detail = "other writers of this key have their turn: read again, or read without Redfence-Turn";
        return Err(Problem::new(StatusCode::CONFLICT, "contended", detail));
    }
    Ok(())
}
