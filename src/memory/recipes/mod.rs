//! Budgets, task queues, histories and single-flight cache fills on a [`SharedMemory`](super::SharedMemory).
//!
//! # Outcomes
//!
//! A call that changes a budget or a queue is applied at most once. An error means that it was not
//! applied, except for [`UpdateError::Unknown`](super::UpdateError::Unknown) and
//! [`BudgetError::AboveReservation`]. Dropping the future also leaves the outcome unknown, except that a
//! settlement continues in the background, and a reservation without an idempotency key is refunded.
//!
//! # Idempotency keys
//!
//! A call made through [`Budget::idempotent`] or [`TaskQueue::idempotent`] stores its result in the
//! same transaction as its effect. For [10 minutes](super::Idempotency::RETENTION), repeating the
//! call in any process returns that result. A repeated claim reads its payload from the task, so it fails with
//! [`TaskError::Stale`] once the task is completed or cancelled, or the claim was interrupted.
//!
//! Refusals are stored too, as are empty claims without a [wait](TaskQueue::wait), so that a delayed first
//! attempt cannot take effect after its repetition was refused. If a repetition fails because of the store,
//! the outcome of the first attempt is still unknown.
//!
//! Idempotency keys need a store with [transactions](super::Capabilities::transactions).

mod budget;
mod fill;
mod history;
mod json;
mod keyed_call;
mod tasks;
#[cfg(test)]
mod tests;
mod transaction;
mod worker;
mod write;

#[doc(hidden)]
pub use budget::is_budget;
pub use budget::{Account, Adjustment, Budget, BudgetError, Reservation, Totals, budget_names};
pub use fill::get_or_fill;
pub(super) use history::is_history;
pub use history::{Erased, History, HistoryError, HistoryRecord};
#[doc(hidden)]
pub use history::{Passage, PendingRecord};
pub use json::FormError;
pub use tasks::{
    Claim, ClaimGuard, DeadTask, DeadTasks, OpenTask, OpenTasks, Purged, TaskCounts, TaskError, TaskQueue,
    TaskState, TaskStatus, queue_names, repair_queues,
};
#[doc(hidden)]
pub use tasks::{Claimed, Completion, has_only_expired};
pub use worker::{ClaimedTask, Results, Worker, WorkerError};

/// Process-local state, shared by the clones of a `SharedMemory`.
#[derive(Default)]
struct LocalState {
    budget_calls: budget::PendingCalls,
    budget_waiters: budget::Waiters,
    choices: tasks::Choices,
    claim_reads: tasks::ReadsByClaim,
    migrations: tasks::MigrationProgress,
    waiters: tasks::Waiters,
}

fn local(memory: &super::SharedMemory) -> &LocalState {
    let state = memory.extension.get_or_init(|| Box::new(LocalState::default()));
    state.downcast_ref().expect("only the recipes use the extension")
}
