//! The errors of a budget.

use super::super::json::FormError;
use crate::memory::UpdateError;

/// Why a budget call failed. See [outcomes](crate::memory::recipes#outcomes) for whether it was applied.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BudgetError {
    /// The reservation would exceed the budget.
    #[error("{asked} requested, {available} available of {limit}")]
    Exceeded {
        /// The requested amount.
        asked: u64,
        /// The available amount.
        available: u64,
        /// The limit.
        limit: u64,
    },
    /// More was spent than was reserved, and the settlement was to count [at most that](super::Adjustment::SettleAtMostReserved).
    #[error("{actual} spent, but only the reserved {reserved} were counted, as the settlement has asked")]
    AboveReservation {
        /// The amount actually spent.
        actual: u64,
        /// The reserved amount, which now counts as spent.
        reserved: u64,
    },
    /// The reservation has already been settled, by its holder or as abandoned, or this budget never had it.
    #[error("the reservation is already settled, or was not made on this budget")]
    Settled,
    /// The budget has not been [opened](super::Budget::open).
    #[error("there is no budget at this key: open it first")]
    NotOpen,
    /// The budget's key holds other data.
    #[error(transparent)]
    Form(#[from] FormError),
    /// The update of the store failed.
    #[error(transparent)]
    Memory(Box<UpdateError>),
    /// The idempotency key was already used for a different request.
    #[error("this idempotency key was used for a different request; use a new key for each request")]
    KeyReused,
}

impl From<UpdateError<Self>> for BudgetError {
    fn from(error: UpdateError<Self>) -> Self {
        match error.split() {
            Ok(own) => own,
            Err(memory) => Self::Memory(Box::new(memory)),
        }
    }
}

impl BudgetError {
    pub(super) fn memory(error: impl Into<UpdateError>) -> Self {
        Self::Memory(Box::new(error.into()))
    }
}
