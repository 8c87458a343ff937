//! The request headers and waits of budget and task routes.

use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use tokio::sync::OwnedSemaphorePermit;
use utoipa::IntoParams;

use super::durations::checked_wait;
use super::memory;
use crate::serve::problem::Problem;
use crate::serve::state::ServerState;

const CONDITIONS: [&str; 6] =
    ["if-match", "if-none-match", "if-modified-since", "if-unmodified-since", "if-range", "redfence-lease"];

/// Refuses conditional headers, which these routes cannot evaluate.
pub(super) struct Unconditional;

impl<S: Sync> FromRequestParts<S> for Unconditional {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        match CONDITIONS.iter().find(|name| parts.headers.contains_key(**name)) {
            Some(name) => {
                Err(Problem::invalid(format_args!("budgets and tasks do not support the header {name}")))
            }
            None => Ok(Self),
        }
    }
}

/// The headers of a mutating call.
#[derive(IntoParams)]
#[into_params(parameter_in = Header, rename_all = "kebab-case")]
pub(super) struct MutationHeaders {
    /// 1 to 255 bytes, new for each call. For 10 minutes, repeating the request returns its first
    /// result, and a different request fails with `idempotency_key_reused`.
    #[param(value_type = Option<String>)]
    idempotency_key: Option<Vec<u8>>,
}

impl MutationHeaders {
    pub(super) fn key(&self) -> Option<&[u8]> {
        self.idempotency_key.as_deref()
    }
}

impl<S: Sync> FromRequestParts<S> for MutationHeaders {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Unconditional::from_request_parts(parts, state).await?;
        Ok(Self { idempotency_key: memory::idempotency_key(&parts.headers)?.map(<[u8]>::to_vec) })
    }
}

pub(super) fn key_reused(detail: impl std::fmt::Display) -> Problem {
    Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "idempotency_key_reused", detail)
}

/// How long a call may wait while it keeps the permit. If too many clients are waiting, it does not wait.
pub(super) fn admitted_wait(
    server: &ServerState,
    wait_ms: u64,
) -> Result<(Duration, Option<OwnedSemaphorePermit>), Problem> {
    let wait = checked_wait(wait_ms)?;
    match server.capacity.waiter_permit() {
        Ok(permit) if !wait.is_zero() => Ok((wait, Some(permit))),
        _ => Ok((Duration::ZERO, None)),
    }
}
