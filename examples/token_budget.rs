//! Ten agents share a budget of 10000 tokens. If each checked the balance and then spent, together they would
//! overspend. Instead they reserve, spend and settle.
//!
//! `cargo run --example token_budget` needs no server.

use std::error::Error;
use std::time::Duration;

use redfence::memory::recipes::{Budget, BudgetError};
use redfence::memory::{InProcessStore, SharedMemory};
use tokio::task::JoinSet;

const AGENTS: usize = 10;
const LIMIT: u64 = 10_000;
/// The maximum cost of a call.
const MAX_COST: u64 = 1_500;
/// The actual cost of a call.
const COST: u64 = 1_200;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let budget = Budget::new(SharedMemory::new(InProcessStore::default()), "budget/today");
    budget.open(LIMIT).await?;
    let mut agents = JoinSet::new();
    for _ in 0..AGENTS {
        agents.spawn(spend(budget.clone()));
    }
    let mut calls = 0;
    for result in agents.join_all().await {
        calls += result?;
    }
    let account = budget.account().await?;
    println!("{AGENTS} agents made {calls} calls and spent {} of {LIMIT} tokens", account.spent);
    println!("{} tokens are left, fewer than the {MAX_COST} that a call may cost", account.available());
    assert!(calls > 0 && account.spent <= LIMIT && account.spent == calls * COST);
    Ok(())
}

/// Calls the model until the budget is used up. Returns the number of calls.
async fn spend(budget: Budget) -> Result<u64, BudgetError> {
    let mut calls = 0;
    loop {
        let reservation = match budget.reserve(MAX_COST).await {
            Ok(reservation) => reservation,
            Err(BudgetError::Exceeded { .. }) => return Ok(calls),
            Err(error) => return Err(error),
        };
        // Call the model here. If this agent dies now, `settle_abandoned` counts its reservation as
        // spent.
        tokio::time::sleep(Duration::from_millis(10)).await;
        budget.settle(&reservation, COST).await?;
        calls += 1;
    }
}

#[test]
fn the_budget_is_not_exceeded() -> Result<(), Box<dyn Error>> {
    main()
}
