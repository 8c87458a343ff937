//! A budget that concurrent spenders cannot exceed.
//!
//! Checking the balance and then spending is a race: several callers can pass the check before any of them
//! spends (BerriAI/litellm#34732). A caller therefore reserves its maximum cost **before** spending, and
//! returns the unused part when it settles.

mod account;
mod batch;
mod cancellation;
mod claims;
mod error;
mod names;
mod pending;
mod waiters;
mod waiting;

use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::json::{FormError, to_json};
use super::keyed_call::KeyedCall;
use super::{local, transaction};
use crate::memory::{Edit, SharedMemory, StoreError, Strategy, checked_key, is_reserved};
pub use account::{Account, Totals};
use account::{BudgetCall, Done, MAX_RESERVATIONS, Outcome, Request};
pub use error::BudgetError;
pub(super) use names::first_budget;
pub use names::{budget_names, is_budget};
pub(super) use pending::PendingCalls;
pub(super) use waiters::Waiters;

/// A budget of tokens, requests or money in a shared memory. Amounts are whole units of the user's
/// choice. Concurrent calls through clones of one [`SharedMemory`] share a write.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), redfence::memory::recipes::BudgetError> {
/// use redfence::memory::recipes::Budget;
/// use redfence::memory::{InProcessStore, SharedMemory};
///
/// let budget = Budget::new(SharedMemory::new(InProcessStore::default()), "tokens/today");
/// budget.open(1_000).await?;
/// let call = budget.reserve(700).await?;                  // the most that the call can cost
/// assert!(budget.reserve(700).await.is_err());            // this would exceed the budget
/// budget.settle(&call, 250).await?;                       // the actual cost
/// assert_eq!(budget.account().await?.available(), 750);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Budget {
    memory: SharedMemory,
    key: String,
    strategy: Strategy,
    idempotency_key: Option<Vec<u8>>,
    /// Names the claim to which new reservations are tied, if any.
    id_suffix: String,
}

/// An amount that has been reserved from a budget and not yet settled.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[must_use = "a reservation that is not settled counts as spent"]
pub struct Reservation {
    id: String,
    amount: u64,
}

impl Reservation {
    /// Reconstructs a reservation from its ID and amount, to settle it in another process.
    pub fn known(id: impl Into<String>, amount: u64) -> Self {
        Self { id: id.into(), amount }
    }

    /// The reservation's unique ID.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The reserved amount.
    pub fn amount(&self) -> u64 {
        self.amount
    }
}

/// A change that [`Budget::adjust`] makes.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Adjustment {
    /// As [`Budget::open`].
    Open(u64),
    /// As [`Budget::settle`].
    Settle(Reservation, u64),
    /// As [`Budget::settle_abandoned`].
    SettleAbandoned(Duration),
    /// As [`Budget::settle_in_full`].
    SettleInFull(Reservation, u64),
    /// Like `Settle`, but counts at most the reserved amount, and reports more as [`BudgetError::AboveReservation`].
    SettleAtMostReserved(Reservation, u64),
}

impl Budget {
    /// Returns a handle to the budget stored at `key`.
    pub fn new(memory: SharedMemory, key: impl Into<String>) -> Self {
        Self {
            memory,
            key: key.into(),
            strategy: Strategy::Optimistic,
            idempotency_key: None,
            id_suffix: String::new(),
        }
    }

    /// Overrides the update strategy. The default is optimistic, because budget updates are quick.
    pub fn strategy(mut self, strategy: Strategy) -> Self {
        self.strategy = strategy;
        self
    }

    /// A handle for one call that is safe to repeat: `budget.idempotent("call-7").reserve(700)`. See
    /// [idempotency keys](super#idempotency-keys). The call is optimistic under every strategy.
    pub fn idempotent(&self, key: impl AsRef<[u8]>) -> Self {
        Self { idempotency_key: Some(key.as_ref().to_vec()), ..self.clone() }
    }

    /// Sets the limit, and creates the budget if necessary. Existing spending and reservations remain.
    ///
    /// # Errors
    /// [`BudgetError::Memory`] if the store fails, or [`BudgetError::Form`] if the key holds other
    /// data.
    pub async fn open(&self, limit: u64) -> Result<(), BudgetError> {
        self.call(Request::Open(limit)).await.map(drop)
    }

    /// Reserves `amount`. Call it before spending, with the most that the work can cost.
    ///
    /// # Errors
    /// [`BudgetError::Exceeded`] if that much is not available.
    pub async fn reserve(&self, amount: u64) -> Result<Reservation, BudgetError> {
        Ok(Reservation { id: self.call(Request::Reserve(amount)).await?.id, amount })
    }

    /// Records `actual` as spent, even if it exceeds the reservation or the limit, and returns the rest of the
    /// reservation to the budget. Pass 0 to cancel it.
    ///
    /// # Errors
    /// [`BudgetError::Settled`] if the reservation was already settled.
    pub async fn settle(&self, reservation: &Reservation, actual: u64) -> Result<(), BudgetError> {
        self.call(Request::SettleInFull { id: reservation.id.clone(), actual }).await.map(drop)
    }

    /// The same as [`settle`](Self::settle).
    ///
    /// # Errors
    /// As `settle`.
    pub async fn settle_in_full(&self, reservation: &Reservation, actual: u64) -> Result<(), BudgetError> {
        self.settle(reservation, actual).await
    }

    /// Settles, at their full amount, all reservations that are older than `age` by the wall clock.
    /// Returns their sum. It leaves those that are [tied to a claim](Self::for_claim).
    ///
    /// A spender that died may have spent its reservation, so the amount is not returned to the budget.
    /// A wrong clock therefore cannot cause overspending. A spender that was only slow gets
    /// [`BudgetError::Settled`].
    ///
    /// # Errors
    /// [`BudgetError::Memory`] if the store fails, or [`BudgetError::Form`] if the key holds other
    /// data.
    pub async fn settle_abandoned(&self, age: Duration) -> Result<u64, BudgetError> {
        Ok(self.call(Request::SettleAbandoned(age)).await?.abandoned)
    }

    /// Makes a change and returns the totals immediately after it.
    ///
    /// # Errors
    /// Those of the method that the [`Adjustment`] names.
    pub async fn adjust(&self, adjustment: Adjustment) -> Result<Totals, BudgetError> {
        let request = match adjustment {
            Adjustment::Open(limit) => Request::Open(limit),
            Adjustment::Settle(Reservation { id, .. }, actual)
            | Adjustment::SettleInFull(Reservation { id, .. }, actual) => {
                Request::SettleInFull { id, actual }
            }
            Adjustment::SettleAtMostReserved(Reservation { id, .. }, actual) => {
                Request::Settle { id, actual }
            }
            Adjustment::SettleAbandoned(age) => Request::SettleAbandoned(age),
        };
        Ok(self.call(request).await?.totals)
    }

    async fn stored_account(&self) -> Result<Account, BudgetError> {
        self.check_key().map_err(BudgetError::memory)?;
        let (value, _) = transaction::read(&self.memory, &self.key).await.map_err(BudgetError::memory)?;
        Account::parse(&self.key, value.as_deref())?.ok_or(BudgetError::NotOpen)
    }

    fn keyed_call(&self, key: &[u8], request: &Request) -> Result<KeyedCall, FormError> {
        KeyedCall::new(["budget", &self.key], key, request, &[])
    }

    fn check_key(&self) -> Result<(), StoreError> {
        match is_reserved(checked_key(&self.key)?) {
            true => Err(StoreError::Invalid { problem: "this budget name is reserved".to_owned() }),
            false => Ok(()),
        }
    }

    async fn call(&self, request: Request) -> Result<Done, BudgetError> {
        // With an idempotency key, a repetition must still find the reservation.
        let refunds = matches!(request, Request::Reserve(_)) && self.idempotency_key.is_none();
        if !refunds && !matches!(request, Request::Settle { .. } | Request::SettleInFull { .. }) {
            return self.clone().execute(request).await;
        }
        let budget = self.clone();
        let refund = move |result: Result<Done, BudgetError>| -> BoxFuture<'static, ()> {
            Box::pin(async move {
                if let (Ok(Done { id, .. }), true) = (result, refunds) {
                    // A failure is logged like that of any call.
                    let _ = budget.execute(Request::Settle { id, actual: 0 }).await;
                }
            })
        };
        cancellation::finish_if_dropped(self.clone().execute(request), refund).await
    }

    fn execute(self, request: Request) -> BoxFuture<'static, Result<Done, BudgetError>> {
        Box::pin(async move {
            self.check_key().map_err(BudgetError::memory)?;
            let id = format!("{:032x}{}", self.memory.new_operation().0, self.id_suffix);
            let may_free_amount = !matches!(request, Request::Reserve(_));
            let call = BudgetCall { request, id, unix_ms: self.memory.unix_millis() };
            let outcome = match (&self.idempotency_key, self.strategy) {
                (Some(key), _) => {
                    transaction::require_receipts(&self.memory).map_err(BudgetError::memory)?;
                    let keyed = self.keyed_call(key, &call.request)?;
                    batch::submit(&self.memory, &self.key, call, Some(keyed)).await?
                }
                (None, Strategy::Optimistic) => batch::submit(&self.memory, &self.key, call, None).await?,
                (None, _) => self.update(&call).await?,
            };
            if may_free_amount {
                local(&self.memory).budget_waiters.note_change(&self.key);
            }
            Err(match outcome {
                Outcome::Done(done) => return Ok(done),
                Outcome::AboveReservation { actual, reserved } => {
                    BudgetError::AboveReservation { actual, reserved }
                }
                Outcome::Exceeded { asked, available, limit } => {
                    BudgetError::Exceeded { asked, available, limit }
                }
                Outcome::TooManyReservations => BudgetError::memory(StoreError::Invalid {
                    problem: format!(
                        "a budget can have at most {MAX_RESERVATIONS} open reservations; settle some first"
                    ),
                }),
                Outcome::Settled => BudgetError::Settled,
                Outcome::NotOpen => BudgetError::NotOpen,
            })
        })
    }

    /// Runs a call under a strategy that may take the lock.
    async fn update(&self, call: &BudgetCall) -> Result<Outcome, BudgetError> {
        let mut outcome = Outcome::NotOpen;
        let mut edit = |value: Option<Vec<u8>>| -> Result<Edit, BudgetError> {
            let mut account = Account::parse(&self.key, value.as_deref())?;
            outcome = call.apply(&mut account);
            Ok(if outcome.is_change() { Edit::Set(to_json(&account)?) } else { Edit::Keep })
        };
        self.memory.update(&self.key, self.strategy, |value| std::future::ready(edit(value))).await?;
        Ok(outcome)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::super::InProcessStore;
    use super::*;

    fn budget() -> Budget {
        Budget::new(SharedMemory::new(InProcessStore::default()), "budget")
    }

    #[tokio::test]
    async fn concurrent_spenders_never_exceed_the_limit_and_all_spending_is_recorded() {
        let budget = budget();
        budget.open(1_000).await.unwrap();
        let mut spenders = tokio::task::JoinSet::new();
        for seed in 0..8 {
            let (budget, mut rng) = (budget.clone(), fastrand::Rng::with_seed(seed));
            spenders.spawn(async move {
                let mut spent = 0;
                for _ in 0..40 {
                    let Ok(reservation) = budget.reserve(rng.u64(1..30)).await else { continue };
                    tokio::task::yield_now().await;
                    let actual = rng.u64(0..=reservation.amount());
                    budget.settle(&reservation, actual).await.unwrap();
                    spent += actual;
                    assert!(budget.account().await.unwrap().spent <= 1_000);
                }
                spent
            });
        }
        let spent: u64 = spenders.join_all().await.iter().sum();
        let account = budget.account().await.unwrap();
        assert_eq!((account.spent, account.reserved()), (spent, 0));
        assert!(spent > 900, "the budget was worth guarding: {spent}");
    }

    #[tokio::test]
    async fn a_reservation_is_settled_once() {
        let budget = budget();
        budget.open(10).await.unwrap();
        let one = budget.reserve(6).await.unwrap();
        let error = budget.reserve(5).await.unwrap_err();
        assert_matches!(error, BudgetError::Exceeded { asked: 5, available: 4, limit: 10 });
        budget.settle(&one, 2).await.unwrap();
        assert_matches!(budget.settle(&one, 2).await, Err(BudgetError::Settled));
        let two = budget.reserve(8).await.unwrap();
        let error = budget.adjust(Adjustment::SettleAtMostReserved(two, 9)).await.unwrap_err();
        assert_matches!(error, BudgetError::AboveReservation { actual: 9, reserved: 8 });
        assert_eq!(budget.account().await.unwrap().available(), 0);
    }

    #[tokio::test]
    async fn an_overrun_limits_later_reservations() {
        let budget = budget();
        budget.open(1_000).await.unwrap();
        let mut calls = 0;
        while let Ok(reservation) = budget.reserve(100).await {
            calls += 1;
            for _ in 0..2 {
                budget.idempotent(reservation.id()).settle(&reservation, 400).await.unwrap();
            }
            assert_matches!(budget.settle(&reservation, 400).await, Err(BudgetError::Settled));
        }
        let account = budget.account().await.unwrap();
        assert_eq!((calls, account.spent, account.reserved(), account.available()), (3, 1_200, 0, 0));

        let unreserved = budget.reserve(0).await.unwrap();
        let totals = budget.adjust(Adjustment::SettleInFull(unreserved, u64::MAX)).await.unwrap();
        assert_eq!((totals.spent, totals.available), (u64::MAX, 0));
    }

    #[tokio::test]
    async fn abandoned_reservations_count_as_spent() {
        let budget = budget();
        budget.open(10).await.unwrap();
        let slow = budget.reserve(4).await.unwrap();
        assert_eq!(budget.settle_abandoned(Duration::from_secs(3600)).await.unwrap(), 0);
        assert_eq!(budget.settle_abandoned(Duration::ZERO).await.unwrap(), 4);
        assert_matches!(budget.settle(&slow, 1).await, Err(BudgetError::Settled));
        let account = budget.account().await.unwrap();
        assert_eq!((account.spent, account.available()), (4, 6));
    }

    #[tokio::test]
    async fn a_missing_or_malformed_budget_is_reported_and_left_unchanged() {
        let budget = budget();
        assert_matches!(budget.reserve(1).await, Err(BudgetError::NotOpen));
        let text = b"not a budget";
        budget.memory.store().write("budget", super::super::super::Change::set(text)).await.unwrap();
        assert_matches!(budget.open(5).await, Err(BudgetError::Form(_)));
        assert_eq!(budget.memory.get("budget").await.unwrap().as_deref(), Some(&text[..]));
    }
}
