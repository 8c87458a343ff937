//! Tools for budgets: with `--tools budget`.

use redfence::memory::recipes::{Adjustment, BudgetError, Reservation};
use rmcp::handler::server::wrapper::Parameters;
use rmcp::model::CallToolResult;
use rmcp::schemars::{self, JsonSchema};
use rmcp::service::RequestContext;
use rmcp::{RoleServer, tool, tool_router};
use serde::Deserialize;
use serde_json::json;

use super::arguments::rejected;
use super::progress::{capped_wait, with_progress};
use super::recipes::{key_reused, update_refusal};
use super::result::Refusal;
use super::session::Session;
use crate::service::claim_reads::parse_claim_id;
use crate::service::client::Right;
use crate::service::keys::check_task_name;

/// The amount to reserve.
#[derive(Debug, Deserialize, JsonSchema)]
struct Reserve {
    /// The name of the budget.
    budget: String,
    /// The maximum cost of the operation.
    amount: u64,
    /// Seconds to wait until the amount is available, 0 to 30.
    #[serde(default)]
    #[schemars(range(max = 30))]
    wait_s: u64,
    /// The `claim_id`, if this is for a task. If you end that claim first, the whole amount is charged.
    claim_id: Option<String>,
    /// Usually omitted. A new label under 32 bytes that no other agent would choose; do not invent a UUID.
    /// Repeating the call with it in this session returns the first result.
    idempotency_key: Option<String>,
}

/// The reservation to settle.
#[derive(Debug, Deserialize, JsonSchema)]
struct Settle {
    /// The name of the budget.
    budget: String,
    /// The `reservation` from budget_reserve.
    reservation: String,
    /// The `amount` that was reserved.
    amount: u64,
    /// The amount actually spent. 0 refunds the whole reservation.
    spent: u64,
    /// Omit it. With false, at most `amount` is recorded.
    in_full: Option<bool>,
    /// Usually omitted. A new label under 32 bytes that no other agent would choose; do not invent a UUID.
    /// Repeating the call with it in this session returns the first result.
    idempotency_key: Option<String>,
}

#[tool_router(router = budget_tools, vis = "pub(super)")]
impl Session {
    /// Reserve the maximum cost of an operation before you run it. Call budget_settle afterwards.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn budget_reserve(
        &self,
        Parameters(Reserve { budget: name, amount, wait_s, claim_id, idempotency_key }): Parameters<Reserve>,
        context: RequestContext<RoleServer>,
    ) -> CallToolResult {
        let reserved = async {
            let key = self.scoped_key(idempotency_key.as_deref())?;
            let mut budget =
                self.service.budget_for_call(&self.client, Right::Spend, &name, key.as_deref())?;
            if let Some(id) = &claim_id {
                let (queue, claim) = parse_claim_id(id).ok_or_else(Refusal::malformed_claim_id)?;
                check_task_name(queue, &claim.task)
                    .map_err(|limit| rejected("claim_id", &format!("names no task: {limit}")))?;
                budget = budget.for_claim(&self.service.queue(&self.client, Right::Write, queue)?, &claim);
            }
            let reserved = with_progress(
                &context,
                &name,
                budget.reserve_until(amount, capped_wait(wait_s), &context.ct),
            )
            .await;
            if let (Ok(undelivered), None, true) = (&reserved, &key, context.ct.is_cancelled()) {
                budget.settle(undelivered, 0).await.map_err(budget_refusal)?;
                return Err(Refusal::cancelled());
            }
            reserved.map_err(|error| match error {
                BudgetError::Exceeded { .. } if !self.client.can(Right::Results, &name) => {
                    Refusal::new("exceeded", "This amount exceeds the budget. Reserve less, or stop.")
                }
                error => budget_refusal(error),
            })
        };
        self.respond(reserved.await.map(|reserved| json!({ "reservation": reserved.id(), "amount": amount })))
    }

    /// Settle a reservation with the amount actually spent. The remainder becomes available again.
    #[tool(annotations(read_only_hint = false, destructive_hint = false))]
    async fn budget_settle(&self, Parameters(settle): Parameters<Settle>) -> CallToolResult {
        let reservation = Reservation::known(settle.reservation, settle.amount);
        let settled = async {
            let key = self.scoped_key(settle.idempotency_key.as_deref())?;
            let budget =
                self.service.budget_for_call(&self.client, Right::Spend, &settle.budget, key.as_deref())?;
            let adjustment = if settle.in_full == Some(false) {
                Adjustment::SettleAtMostReserved
            } else {
                Adjustment::Settle
            };
            budget.adjust(adjustment(reservation, settle.spent)).await.map(drop).map_err(budget_refusal)
        };
        self.respond(settled.await.map(|()| json!({ "settled": true })))
    }
}

fn budget_refusal(error: BudgetError) -> Refusal {
    match error {
        BudgetError::Exceeded { available, .. } => {
            let hint =
                format!("Only {available} is left. Do it for less, wait with wait_s, or do not do it.");
            Refusal::new("exceeded", hint).with(json!({ "available": available }))
        }
        BudgetError::Memory(error) => update_refusal(*error),
        BudgetError::Settled => {
            let hint = "This budget has no such open reservation, and this call did nothing. If an argument differs \
                        from what you gave to budget_reserve or got from it, correct it and call again. Otherwise \
                        the reservation is already settled.";
            Refusal::new("rejected", hint)
        }
        BudgetError::NotOpen => {
            let hint = "There is no budget of this name. Check the name; only a program can open a budget.";
            Refusal::new("rejected", hint)
        }
        BudgetError::AboveReservation { actual, reserved } => {
            let hint = format!(
                "The reservation is settled. With in_full false, only {reserved} of {actual} was recorded."
            );
            Refusal::new("rejected", hint)
        }
        BudgetError::KeyReused => key_reused(),
        error => Refusal::new("rejected", format!("{error}.")),
    }
}
