//! Budget routes. A client reserves an amount before it spends, and settles it afterwards.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use redfence::memory::recipes::{Adjustment, BudgetError, Reservation, Totals};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::memory;
use super::recipes::{MutationHeaders, Unconditional, admitted_wait, key_reused};
use crate::serve::claim::ClaimId;
use crate::serve::problem::{Problem, ProblemDocument};
use crate::serve::state::StateExtractor;
use crate::service::client::{Client, Right};
use crate::service::keys::check_task_name;

/// The spending limit.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct Limit {
    limit: u64,
}

/// A budget's totals.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Account {
    /// The spending limit.
    limit: u64,
    /// The amount spent in settled reservations.
    spent: u64,
    /// The amount reserved and not yet settled.
    reserved: u64,
    /// The amount that can still be reserved.
    available: u64,
}

/// The amount to reserve.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct Amount {
    amount: u64,
    /// The longest time to wait until the amount is available, in milliseconds.
    #[serde(default)]
    #[schema(maximum = 60_000)]
    wait_ms: u64,
    /// The `lease_id` of a task's claim. The reservation is charged in full once that claim is stale or its task is
    /// dead, so settle it before you end the claim.
    claim: Option<String>,
}

/// A reservation. Its amount is unavailable until it is settled.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct Reserved {
    id: String,
    amount: u64,
}

/// A reservation and the amount spent from it.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct Spent {
    reservation: Reserved,
    /// The actual cost. The remainder becomes available again.
    spent: u64,
    /// By default, all of `spent` is recorded, even beyond the reservation and the limit. With `false`, at most the
    /// reservation is, and more fails with `above_reservation`.
    in_full: Option<bool>,
}

/// Selects reservations whose clients have probably crashed.
#[derive(Debug, Deserialize, ToSchema)]
pub(super) struct Abandoned {
    /// Only reservations older than this many milliseconds.
    age_ms: u64,
}

fn budget_problem(error: BudgetError) -> Problem {
    let (status, code) = match &error {
        BudgetError::Exceeded { available, .. } => {
            let available = *available;
            return Problem::new(StatusCode::CONFLICT, "exceeded", error)
                .with(|document| document.available = Some(available));
        }
        BudgetError::AboveReservation { .. } => (StatusCode::CONFLICT, "above_reservation"),
        BudgetError::Settled => (StatusCode::CONFLICT, "settled"),
        BudgetError::NotOpen => (StatusCode::NOT_FOUND, "not_open"),
        BudgetError::KeyReused => return key_reused(error),
        BudgetError::Memory(error) => return memory::update_problem(error),
        _ => return Problem::invalid(error),
    };
    Problem::new(status, code, error)
}

/// Sets a budget's limit, creating the budget if necessary.
#[utoipa::path(put, path = "/v1/budgets/{name}", tag = "budgets", operation_id = "open_budget", params(("name" = String, Path), MutationHeaders),
    request_body = Limit, responses((status = 200, description = "The budget's totals", body = Account),
    (status = 204, description = "Applied; the client has neither the `read` nor the `results` right")))]
pub(super) async fn open(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    call: MutationHeaders,
    Json(Limit { limit }): Json<Limit>,
) -> Result<Response, Problem> {
    let budget = server.budget_for_call(&client, Right::Write, &name, call.key())?;
    let totals = budget.adjust(Adjustment::Open(limit)).await.map_err(budget_problem)?;
    Ok(totals_if_readable(totals, &client, &name))
}

/// Returns a budget's totals.
#[utoipa::path(get, path = "/v1/budgets/{name}", tag = "budgets", operation_id = "read_budget", params(("name" = String, Path)), responses(
    (status = 200, description = "The budget's totals", body = Account),
    (status = 404, description = "`not_open`: the budget does not exist", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn account(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    _: Unconditional,
) -> Result<Json<Account>, Problem> {
    let budget = server.budget(&client, Right::Read, &name)?;
    Ok(Json(budget.account().await.map_err(budget_problem)?.totals().into()))
}

impl From<Totals> for Account {
    fn from(Totals { limit, spent, reserved, available, .. }: Totals) -> Self {
        Self { limit, spent, reserved, available }
    }
}

fn totals_if_readable(totals: Totals, client: &Client, name: &str) -> Response {
    match client.can(Right::Results, name) {
        true => Json(Account::from(totals)).into_response(),
        false => StatusCode::NO_CONTENT.into_response(),
    }
}

/// Reserves the maximum cost of an operation before it runs.
#[utoipa::path(post, path = "/v1/budgets/{name}/reserve", tag = "budgets", operation_id = "reserve_budget", params(("name" = String, Path), MutationHeaders),
    request_body = Amount, responses(
    (status = 200, description = "Reserved: settle it afterwards", body = Reserved),
    (status = 409, description = "`exceeded`: only `available` is left", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn reserve(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    call: MutationHeaders,
    Json(Amount { amount, wait_ms, claim }): Json<Amount>,
) -> Result<Json<Reserved>, Problem> {
    let mut budget = server.budget_for_call(&client, Right::Spend, &name, call.key())?;
    if let Some(id) = claim {
        const ADVICE: &str = "claim: pass the lease_id of a claim";
        let id = ClaimId::parse(&id).ok_or_else(|| Problem::invalid(ADVICE))?;
        check_task_name(&id.queue, &id.claim.task)
            .map_err(|limit| Problem::invalid(format_args!("{ADVICE}; {limit}")))?;
        budget = budget.for_claim(&server.queue(&client, Right::Write, &id.queue)?, &id.claim);
    }
    let (wait, _permit) = admitted_wait(&server, wait_ms)?;
    let reserved = budget.reserve_until(amount, wait, &server.stop).await.map_err(|error| match error {
        BudgetError::Exceeded { .. } if !client.can(Right::Results, &name) => {
            Problem::new(StatusCode::CONFLICT, "exceeded", "this amount exceeds the budget")
        }
        error => budget_problem(error),
    })?;
    Ok(Json(Reserved { id: reserved.id().to_owned(), amount }))
}

/// Settles a reservation with the amount actually spent.
#[utoipa::path(post, path = "/v1/budgets/{name}/settle", tag = "budgets", operation_id = "settle_budget", params(("name" = String, Path), MutationHeaders),
    request_body = Spent, responses(
    (status = 200, description = "The budget's totals", body = Account),
    (status = 204, description = "Applied; the client has neither the `read` nor the `results` right"),
    (status = 409, description = "`settled`: already settled; `above_reservation`: only the reserved amount was counted", body = ProblemDocument, content_type = "application/problem+json"),
))]
pub(super) async fn settle(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    call: MutationHeaders,
    Json(Spent { reservation, spent, in_full }): Json<Spent>,
) -> Result<Response, Problem> {
    let reservation = Reservation::known(reservation.id, reservation.amount);
    let budget = server.budget_for_call(&client, Right::Spend, &name, call.key())?;
    let settle = if in_full == Some(false) { Adjustment::SettleAtMostReserved } else { Adjustment::Settle };
    let totals = budget.adjust(settle(reservation, spent)).await.map_err(budget_problem)?;
    Ok(totals_if_readable(totals, &client, &name))
}

/// Settles old reservations as fully spent.
///
/// A client that crashed may have spent its reservation.
#[utoipa::path(post, path = "/v1/budgets/{name}/settle-abandoned", tag = "budgets", operation_id = "settle_abandoned", params(("name" = String, Path), MutationHeaders),
    request_body = Abandoned, responses((status = 200, description = "The budget's totals", body = Account),
    (status = 204, description = "Applied; the client has neither the `read` nor the `results` right")))]
pub(super) async fn settle_abandoned(
    State(server): StateExtractor,
    client: Client,
    Path(name): Path<String>,
    call: MutationHeaders,
    Json(Abandoned { age_ms }): Json<Abandoned>,
) -> Result<Response, Problem> {
    let age = Duration::from_millis(age_ms);
    let budget = server.budget_for_call(&client, Right::Write, &name, call.key())?;
    let totals = budget.adjust(Adjustment::SettleAbandoned(age)).await.map_err(budget_problem)?;
    Ok(totals_if_readable(totals, &client, &name))
}
