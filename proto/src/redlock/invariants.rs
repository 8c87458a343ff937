//! The safety properties of the lock.
//!
//! The model, the simulation and the live tests share these checks. Each function checks one property, and
//! [`judge`] checks a whole [`History`]. Mutual exclusion and lost updates are separate properties, because
//! different mechanisms provide them.

use core::fmt;

use crate::redlock::Operation;
use crate::{FencingToken, Owner, Timestamp};

/// A violation of a safety property.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Violation {
    /// Two leases were valid at the same time (`mutual-exclusion`).
    TwoHolders(Owner, Owner),
    /// Two acquisitions won with one token (`token-order`).
    TokenRepeated(FencingToken),
    /// An acquisition that began after another had been won got a token that is not larger
    /// (`token-order`).
    TokenBehind {
        /// The later holder's token.
        won: FencingToken,
        /// A token that had been issued before the later attempt began.
        before: FencingToken,
    },
    /// An accepted write was computed from an outdated version, and overwrote another update
    /// (`no-lost-update`).
    LostUpdate {
        /// The version the write was computed from.
        base: u64,
        /// The version it replaced.
        current: u64,
    },
    /// A request of one owner deleted or replaced another owner's key (`release-safety`).
    ForeignKeyEnded {
        /// The owner that sent the request.
        by: Owner,
        /// The owner of the key.
        of: Owner,
    },
    /// An extension made a key that was not there (`release-safety`).
    KeyCreated {
        /// The owner that sent the request.
        by: Owner,
    },
    /// A key lives longer than the TTL it was given (`orphan`).
    KeyOutlivesTtl {
        /// The key's remaining TTL, in milliseconds.
        left: u64,
        /// The requested TTL, in milliseconds.
        ttl: u64,
    },
}

/// Checks that at most one lease is valid. `holders` are the owners of the leases that are valid now.
pub fn exclusion(holders: impl IntoIterator<Item = Owner>) -> Result<(), Violation> {
    let mut holders = holders.into_iter();
    match (holders.next(), holders.next()) {
        (Some(one), Some(other)) => Err(Violation::TwoHolders(one, other)),
        _ => Ok(()),
    }
}

/// A won token is new, and larger than any token that had been won before its attempt began.
///
/// `issued`: some acquisition has won with it already. `before`: the largest token won when the
/// attempt began.
pub fn token_order(won: FencingToken, issued: bool, before: Option<FencingToken>) -> Result<(), Violation> {
    if issued {
        return Err(Violation::TokenRepeated(won));
    }
    match before {
        Some(before) if won <= before => Err(Violation::TokenBehind { won, before }),
        _ => Ok(()),
    }
}

/// An accepted write replaces the version it was computed from.
pub fn no_lost_update(base: u64, current: u64) -> Result<(), Violation> {
    if base == current { Ok(()) } else { Err(Violation::LostUpdate { base, current }) }
}

/// Checks that an operation removes no other owner's key, and that an extension creates no key.
pub fn operation_safety(
    operation: Operation,
    before: Option<Owner>,
    after: Option<Owner>,
) -> Result<(), Violation> {
    let by = operation.owner();
    let extends = matches!(
        operation,
        Operation::Renew { .. }
            | Operation::Extend { .. }
            | Operation::Check { .. }
            | Operation::CheckClassic { .. }
    );
    if extends && before.is_none() && after.is_some() {
        return Err(Violation::KeyCreated { by });
    }
    match before {
        Some(of) if of != by && after != before => Err(Violation::ForeignKeyEnded { by, of }),
        _ => Ok(()),
    }
}

/// Checks that a key's remaining TTL is at most the requested one, so that an abandoned key expires.
pub fn no_orphan(left: u64, ttl: u64) -> Result<(), Violation> {
    if left <= ttl { Ok(()) } else { Err(Violation::KeyOutlivesTtl { left, ttl }) }
}

/// One successful acquisition.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Acquisition {
    /// The owner value.
    pub owner: Owner,
    /// When the attempt began, in the observer's time.
    pub begun: Timestamp,
    /// When it was won, in the observer's time.
    pub won: Timestamp,
    /// The token; `None` in classic mode.
    pub token: Option<FencingToken>,
    /// When its validity ended (released, lost or validity over), in the observer's time.
    pub until: Timestamp,
}

/// One write that the guarded resource accepted.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Write {
    /// The version it was computed from.
    pub base: u64,
    /// The version it replaced.
    pub current: u64,
}

/// The history of one lock and its resource, timed by one observer's clock.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct History {
    /// All acquisitions that were won.
    pub acquisitions: Vec<Acquisition>,
    /// All writes that were accepted.
    pub writes: Vec<Write>,
}

/// Checks a history, and returns all its violations.
pub fn judge(history: &History) -> Vec<Violation> {
    let mut found = Vec::new();
    found.extend(overlaps(&history.acquisitions));
    found.extend(token_violations(&history.acquisitions));
    found.extend(history.writes.iter().filter_map(|write| no_lost_update(write.base, write.current).err()));
    found
}

/// Finds leases that were valid at the same time, in one pass in the order of acquisition.
fn overlaps(acquisitions: &[Acquisition]) -> Vec<Violation> {
    let mut by_win: Vec<&Acquisition> = acquisitions.iter().collect();
    by_win.sort_by_key(|acquisition| (acquisition.won, acquisition.until));
    // A lease that overlaps any earlier one also overlaps the one that ends last.
    let mut last_to_end: Option<&Acquisition> = None;
    let mut found = Vec::new();
    for acquisition in by_win {
        if let Some(earlier) = last_to_end
            && acquisition.won < earlier.until
        {
            found.extend(exclusion([earlier.owner, acquisition.owner]).err());
        }
        if last_to_end.is_none_or(|earlier| acquisition.until > earlier.until) {
            last_to_end = Some(acquisition);
        }
    }
    found
}

fn token_violations(acquisitions: &[Acquisition]) -> Vec<Violation> {
    let mut by_win: Vec<&Acquisition> = acquisitions.iter().collect();
    by_win.sort_by_key(|acquisition| acquisition.won);
    let mut found = Vec::new();
    for (index, acquisition) in by_win.iter().enumerate() {
        let Some(won) = acquisition.token else { continue };
        let earlier = &by_win[..index];
        let issued = earlier.iter().any(|other| other.token == Some(won));
        // Attempts that overlap may get their tokens in either order.
        let won_before_attempt = earlier.iter().filter(|other| other.won <= acquisition.begun);
        let largest_before = won_before_attempt.filter_map(|other| other.token).max();
        found.extend(token_order(won, issued, largest_before).err());
    }
    found
}

impl Violation {
    /// The property that this breaks, as the model, the simulation and the docs name it.
    pub const fn property(&self) -> &'static str {
        match self {
            Self::TwoHolders(..) => "mutual-exclusion",
            Self::TokenRepeated(_) | Self::TokenBehind { .. } => "token-order",
            Self::LostUpdate { .. } => "no-lost-update",
            Self::ForeignKeyEnded { .. } | Self::KeyCreated { .. } => "release-safety",
            Self::KeyOutlivesTtl { .. } => "orphan",
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TwoHolders(one, other) => {
                write!(f, "{} and {} are holders at the same time", one.short(), other.short())
            }
            Self::TokenRepeated(token) => write!(f, "token {token} was won twice"),
            Self::TokenBehind { won, before } => {
                write!(f, "token {won} was won by an attempt that began after token {before} was won")
            }
            Self::LostUpdate { base, current } => {
                write!(f, "a write computed from version {base} replaced version {current}")
            }
            Self::ForeignKeyEnded { by, of } => {
                write!(f, "a request of {} ended the key of {}", by.short(), of.short())
            }
            Self::KeyCreated { by } => write!(f, "an extension of {} created a key", by.short()),
            Self::KeyOutlivesTtl { left, ttl } => {
                write!(f, "a key with a TTL of {ttl}ms has {left}ms to live")
            }
        }
    }
}

impl core::error::Error for Violation {}

#[cfg(test)]
mod tests {
    use super::*;

    fn acquisition(owner: u128, begun: u64, won: u64, until: u64, token: u64) -> Acquisition {
        Acquisition {
            owner: Owner::from_bits(owner),
            begun: Timestamp::from_millis(begun),
            won: Timestamp::from_millis(won),
            until: Timestamp::from_millis(until),
            token: Some(FencingToken::from_wire(token)),
        }
    }

    fn violations(acquisitions: &[Acquisition]) -> Vec<Violation> {
        judge(&History { acquisitions: acquisitions.to_vec(), writes: Vec::new() })
    }

    #[test]
    fn holders_one_after_the_other_are_safe() {
        assert_eq!(violations(&[acquisition(1, 0, 2, 9, 4), acquisition(2, 1, 9, 12, 7)]), []);
    }

    #[test]
    fn a_long_validity_overlaps_one_that_begins_after_a_short_one_inside_it() {
        let found = violations(&[
            acquisition(1, 0, 2, 90, 1),
            acquisition(2, 0, 3, 5, 2),
            acquisition(3, 0, 8, 9, 3),
        ]);
        let pairs =
            [(1, 2), (1, 3)].map(|(a, b)| Violation::TwoHolders(Owner::from_bits(a), Owner::from_bits(b)));
        assert_eq!(found, pairs);
    }

    #[test]
    fn overlapping_attempts_may_get_tokens_in_either_order_but_never_the_same() {
        assert_eq!(violations(&[acquisition(1, 0, 2, 3, 7), acquisition(2, 1, 4, 5, 6)]), []);
        let repeated = Violation::TokenRepeated(FencingToken::from_wire(7));
        assert_eq!(violations(&[acquisition(1, 0, 2, 3, 7), acquisition(2, 1, 4, 5, 7)]), [repeated]);
        let behind =
            Violation::TokenBehind { won: FencingToken::from_wire(6), before: FencingToken::from_wire(7) };
        assert_eq!(violations(&[acquisition(1, 0, 2, 3, 7), acquisition(2, 2, 4, 5, 6)]), [behind]);
    }

    #[test]
    fn a_write_from_an_old_read_is_a_lost_update() {
        let writes = vec![Write { base: 0, current: 0 }, Write { base: 0, current: 1 }];
        let found = judge(&History { acquisitions: Vec::new(), writes });
        assert_eq!(found, [Violation::LostUpdate { base: 0, current: 1 }]);
        assert_eq!(found[0].property(), "no-lost-update");
    }

    #[test]
    fn a_request_may_delete_only_its_owners_key() {
        let (mine, other) = (Owner::from_bits(1), Owner::from_bits(2));
        let release = Operation::Release { owner: mine };
        assert_eq!(operation_safety(release, Some(mine), None), Ok(()));
        assert_eq!(operation_safety(release, Some(other), Some(other)), Ok(()));
        let foreign = Violation::ForeignKeyEnded { by: mine, of: other };
        assert_eq!(operation_safety(release, Some(other), None), Err(foreign));
        assert_eq!(operation_safety(release, Some(other), Some(mine)), Err(foreign));
        let ttl = crate::Ttl::MAX;
        let extend = Operation::Extend { owner: mine, ttl };
        assert_eq!(operation_safety(extend, Some(mine), Some(mine)), Ok(()));
        let created = Violation::KeyCreated { by: mine };
        assert_eq!(operation_safety(extend, None, Some(mine)), Err(created));
    }
}
