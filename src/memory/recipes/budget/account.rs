//! The stored account and its transitions. Performs no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::super::json::{FormError, FormatVersion, from_json};
use super::super::tasks::Claim;

/// Every call reads and writes all open reservations.
pub(super) const MAX_RESERVATIONS: usize = 50_000;

/// The state of a budget: its limit, its spending and its open reservations.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Account {
    /// The maximum amount that may be spent.
    pub limit: u64,
    /// The sum of all settlements. An overrun can take it beyond the limit.
    pub spent: u64,
    reserved: BTreeMap<String, Held>,
    #[serde(default, skip_serializing)]
    format: FormatVersion,
}

/// An open reservation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Held {
    amount: u64,
    since_unix_ms: u64,
}

impl Account {
    /// Parses the value at `key`.
    pub(super) fn parse(key: &str, value: Option<&[u8]>) -> Result<Option<Self>, FormError> {
        value.map(from_json).transpose().map_err(|error| error.of_budget(key))
    }

    /// The sum of the open reservations.
    pub fn reserved(&self) -> u64 {
        self.reserved.values().map(|reservation| reservation.amount).fold(0, u64::saturating_add)
    }

    /// The amount that can still be reserved.
    pub fn available(&self) -> u64 {
        self.limit.saturating_sub(self.spent).saturating_sub(self.reserved())
    }

    pub(super) fn reservation_ids(&self) -> Vec<String> {
        self.reserved.keys().cloned().collect()
    }

    /// Counts those of the reservations that are open as spent.
    pub(super) fn charge_in_full(&mut self, ids: &[String]) {
        for reservation in ids.iter().filter_map(|id| self.reserved.remove(id)) {
            self.spent = self.spent.saturating_add(reservation.amount);
        }
    }

    /// The sums of this account.
    pub fn totals(&self) -> Totals {
        Totals {
            limit: self.limit,
            spent: self.spent,
            reserved: self.reserved(),
            available: self.available(),
        }
    }
}

/// The sums of an [`Account`] at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Totals {
    /// The maximum amount that may be spent.
    pub limit: u64,
    /// The sum of all settlements.
    pub spent: u64,
    /// The sum of the open reservations.
    pub reserved: u64,
    /// The amount that can still be reserved.
    pub available: u64,
}

/// The arguments of a call. Receipts store a digest of this JSON.
#[derive(Serialize)]
pub(super) enum Request {
    Open(u64),
    Reserve(u64),
    Settle { id: String, actual: u64 },
    SettleInFull { id: String, actual: u64 },
    SettleAbandoned(Duration),
    SettleEnded(Vec<String>),
}

pub(super) struct BudgetCall {
    pub(super) request: Request,
    /// Becomes the ID of a new reservation.
    pub(super) id: String,
    pub(super) unix_ms: u64,
}

/// The result of a call. Receipts store this JSON.
#[derive(Serialize, Deserialize)]
pub(super) enum Outcome {
    Done(Done),
    AboveReservation { actual: u64, reserved: u64 },
    Exceeded { asked: u64, available: u64, limit: u64 },
    TooManyReservations,
    Settled,
    NotOpen,
}

/// The result of a successful call.
#[derive(Serialize, Deserialize)]
pub(super) struct Done {
    pub(super) id: String,
    pub(super) abandoned: u64,
    pub(super) totals: Totals,
}

impl Outcome {
    pub(super) fn is_change(&self) -> bool {
        matches!(self, Self::Done(_) | Self::AboveReservation { .. })
    }
}

impl BudgetCall {
    pub(super) fn apply(&self, account: &mut Option<Account>) -> Outcome {
        if let (None, &Request::Open(limit)) = (&account, &self.request) {
            *account = Some(Account { limit, spent: 0, reserved: BTreeMap::new(), format: FormatVersion });
        }
        let Some(account) = account else { return Outcome::NotOpen };
        let mut abandoned = 0;
        match self.request {
            Request::Open(limit) => account.limit = limit,
            Request::Reserve(amount) => {
                let available = account.available();
                if amount > available {
                    return Outcome::Exceeded { asked: amount, available, limit: account.limit };
                }
                if account.reserved.len() >= MAX_RESERVATIONS {
                    return Outcome::TooManyReservations;
                }
                account.reserved.insert(self.id.clone(), Held { amount, since_unix_ms: self.unix_ms });
            }
            Request::Settle { ref id, actual } => {
                let Some(reservation) = account.reserved.remove(id) else { return Outcome::Settled };
                account.spent = account.spent.saturating_add(actual.min(reservation.amount));
                if actual > reservation.amount {
                    return Outcome::AboveReservation { actual, reserved: reservation.amount };
                }
            }
            Request::SettleInFull { ref id, actual } => {
                if account.reserved.remove(id).is_none() {
                    return Outcome::Settled;
                }
                account.spent = account.spent.saturating_add(actual);
            }
            Request::SettleEnded(ref ids) => account.charge_in_full(ids),
            Request::SettleAbandoned(age) => {
                let before = account.reserved();
                let age_of =
                    |reservation: &Held| u128::from(self.unix_ms.saturating_sub(reservation.since_unix_ms));
                account.reserved.retain(|id, reservation| {
                    age_of(reservation) < age.as_millis() || parse_claim(id).is_some()
                });
                abandoned = before - account.reserved();
                account.spent = account.spent.saturating_add(abandoned);
            }
        }
        Outcome::Done(Done { id: self.id.clone(), abandoned, totals: account.totals() })
    }
}

/// The queue and the claim that `Budget::for_claim` has put into a reservation's ID.
pub(super) fn parse_claim(id: &str) -> Option<(&str, Claim)> {
    let (_, suffix) = id.split_once('@')?;
    let (number, rest) = suffix.split_once(':')?;
    let (length, names) = rest.split_once(':')?;
    let (queue, task) = names.split_at_checked(length.parse().ok()?)?;
    let task = task.strip_prefix('/')?.to_owned();
    Some((queue, Claim { task, payload: Vec::new(), number: number.parse().ok()? }))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_reservation_beyond_the_limit_is_refused_until_one_is_settled() {
        let held = Held { amount: 0, since_unix_ms: 0 };
        let reserved = (0..MAX_RESERVATIONS).map(|id| (id.to_string(), held.clone())).collect();
        let mut account = Some(Account { limit: 1, spent: 0, reserved, format: FormatVersion });
        let mut apply =
            |request| BudgetCall { request, id: "new".to_owned(), unix_ms: 0 }.apply(&mut account);
        assert!(matches!(apply(Request::Reserve(1)), Outcome::TooManyReservations));
        assert!(apply(Request::Settle { id: "0".to_owned(), actual: 0 }).is_change());
        assert!(apply(Request::Reserve(1)).is_change());
    }
}
