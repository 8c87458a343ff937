//! Gives up a turn that will not end with a write.

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};

use crate::serve::problem::Problem;
use crate::serve::state::StateExtractor;
use crate::serve::turn::turn_name;
use crate::service::client::{Client, Right};

/// Ends an update's turn and its priority, so that the next update need not wait for their time to pass.
#[utoipa::path(delete, path = "/v1/turns/{key}", tag = "memory", operation_id = "end_turn",
    params(
        ("key" = String, Path, description = "Name of the value"),
        ("redfence-turn" = String, Header, description = "The name that the update's read had"),
    ), responses(
    (status = 204, description = "The turn has ended, now or earlier"),
))]
pub(super) async fn end(
    State(server): StateExtractor,
    client: Client,
    Path(key): Path<String>,
    headers: HeaderMap,
) -> Result<StatusCode, Problem> {
    client.require(Right::Write, &key)?;
    let name = turn_name(&headers)?.ok_or_else(|| Problem::invalid("Redfence-Turn: name the turn to end"))?;
    server.turns.give_up(&key, name).await;
    Ok(StatusCode::NO_CONTENT)
}
