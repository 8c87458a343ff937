//! The fencing rule (R9): which accesses a key admits.
//!
//! A key keeps one high-water [`Mark`] for each lock, because the tokens of different locks are not ordered.
//!
//! 1. A token is refused if it is smaller than its lock's mark. Otherwise it becomes that mark, on
//!    reads as well as writes. A token without a lock name is compared with all marks, and its mark
//!    with all tokens.
//! 2. A fenced write makes the marks of all other named locks *stale*: their holders may have read
//!    a value that has since been replaced. A read, an applied write or a larger token makes a lock's
//!    mark current again. A check, a conflict and the renewal of a reservation do not.
//! 3. A write without an expected version is refused if its token's mark is stale. The mark then rises
//!    to the token's [`successor`], so that a delayed copy of the write is refused too.
//! 4. A read can reserve the key until a deadline or the next fenced write. A reservation only
//!    refuses writes that yield to it; safety does not depend on it.
//!
//! The in-process and SQLite stores and [`Guarded`](super::Guarded) call this module. The Redis and
//! PostgreSQL stores repeat it in Lua and PL/pgSQL, and are tested against it. Times are in
//! microseconds on the store's clock.

use super::Fence;
use crate::FencingToken;

/// A token and the lock that issued it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LockToken<'a> {
    /// The lock's name, or the empty string if it is not known.
    pub lock: &'a str,
    /// The token.
    pub token: FencingToken,
}

impl LockToken<'_> {
    /// A token without a lock name.
    pub const fn unnamed(token: FencingToken) -> Self {
        Self { lock: "", token }
    }
}

impl<'a> From<&'a Fence> for LockToken<'a> {
    fn from(fence: &'a Fence) -> Self {
        Self { lock: fence.lock().unwrap_or_default(), token: fence.token }
    }
}

/// The smallest token of one lock that a key still admits.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Mark {
    /// The lock's name. It is empty for tokens without one.
    pub lock: String,
    /// The largest token seen, or its [`successor`] after a stale write.
    pub token: FencingToken,
    /// Whether another lock's holder has written since this token last read or wrote.
    pub stale: bool,
}

/// What a fenced read does to the reservation. A duration of zero ends it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reading {
    /// The reservation is unchanged.
    Plain,
    /// The key is reserved for this many microseconds.
    Reserving(i64),
    /// Like `Reserving`, for a caller that discards the value. If the token is stale, nothing changes: the
    /// write that made it stale has already ended its reservation.
    Renewing(i64),
}

/// The conditions of one key in a commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Conditions<'a> {
    /// The writer's token.
    pub fence: Option<LockToken<'a>>,
    /// The version that the key must have.
    pub expected: Option<u64>,
    /// Whether the key is only checked, and not changed.
    pub check_only: bool,
    /// Whether the commit gives way to a reservation of the key.
    pub yields: bool,
}

impl Conditions<'_> {
    /// The token to which the lock's mark rises if this write is refused as stale. `None` unless the write
    /// has a token and no expected version.
    pub fn mark_if_stale(&self) -> Option<FencingToken> {
        let fence = self.fence.filter(|_| self.expected.is_none() && !self.check_only)?;
        Some(successor(fence.token))
    }
}

/// Returns the next larger token. `u64::MAX` is returned unchanged, so a stale write under that token is
/// refused only until its holder reads the key again.
pub const fn successor(token: FencingToken) -> FencingToken {
    FencingToken::from_wire(token.get().saturating_add(1))
}

/// Why a commit was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The token is below a mark, or is stale. The value is the mark that refuses it.
    Fenced(FencingToken),
    /// The key does not have the expected version.
    Conflict,
    /// The key is reserved.
    Reserved,
}

/// One key of a commit, as [`admit`] sees it.
#[derive(Debug)]
pub struct Participant<'a> {
    /// The key's marks and reservation.
    pub fencing: &'a mut Fencing,
    /// The key's current version.
    pub version: u64,
    /// What the commit requires of the key.
    pub conditions: Conditions<'a>,
}

/// Decides a commit that is not a replay. It checks all tokens, then all versions, then all
/// reservations.
///
/// The caller must store the changed marks even after a refusal, and must call
/// [`Fencing::note_write`] for each key that it then writes under a token.
///
/// # Errors
/// The index of the first key that refuses the commit, and the reason.
pub fn admit(keys: &mut [Participant<'_>], now: i64) -> Result<(), (usize, Refusal)> {
    for (index, key) in keys.iter_mut().enumerate() {
        key.fencing.admit_token(&key.conditions).map_err(|seen| (index, Refusal::Fenced(seen)))?;
    }
    let conflicts = |key: &Participant<'_>| key.conditions.expected.is_some_and(|at| at != key.version);
    if let Some(index) = keys.iter().position(conflicts) {
        return Err((index, Refusal::Conflict));
    }
    let is_blocked = |key: &Participant<'_>| key.conditions.yields && key.fencing.reserved_until > Some(now);
    keys.iter().position(is_blocked).map_or(Ok(()), |index| Err((index, Refusal::Reserved)))
}

/// The marks and the reservation of one key.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Fencing {
    /// Sorted by lock, so that equal states compare equal.
    marks: Vec<Mark>,
    reserved_until: Option<i64>,
}

impl Fencing {
    /// Restores stored state, which has at most one mark for each lock.
    pub fn new(mut marks: Vec<Mark>, reserved_until: Option<i64>) -> Self {
        marks.sort_unstable_by(|a, b| a.lock.cmp(&b.lock));
        Self { marks, reserved_until }
    }

    /// All marks, sorted by lock.
    pub const fn marks(&self) -> &[Mark] {
        self.marks.as_slice()
    }

    /// The mark of one lock.
    pub fn mark(&self, lock: &str) -> Option<&Mark> {
        self.position(lock).ok().map(|at| &self.marks[at])
    }

    /// The deadline of the latest reservation, which may have passed.
    pub const fn reserved_until(&self) -> Option<i64> {
        self.reserved_until
    }

    /// Admits a read.
    ///
    /// # Errors
    /// The larger mark that refuses the token.
    pub fn read(&mut self, fence: LockToken<'_>, reading: Reading, now: i64) -> Result<(), FencingToken> {
        if matches!(reading, Reading::Renewing(_)) && self.is_stale(fence) {
            return Ok(());
        }
        self.compare(fence)?;
        self.set_current(fence);
        if let Reading::Reserving(micros) | Reading::Renewing(micros) = reading {
            self.reserved_until = (micros != 0).then(|| now.saturating_add(micros));
        }
        Ok(())
    }

    /// Records that a write which [`admit`] allowed was applied under this token.
    pub fn note_write(&mut self, fence: LockToken<'_>) {
        for mark in &mut self.marks {
            mark.stale = !mark.lock.is_empty() && mark.lock != fence.lock;
        }
        self.reserved_until = None;
    }

    /// Drops all marks, for a store that moves to another lock service. The reservation stays.
    pub fn forget_tokens(&mut self) {
        self.marks.clear();
    }

    fn admit_token(&mut self, conditions: &Conditions<'_>) -> Result<(), FencingToken> {
        let Some(fence) = conditions.fence else { return Ok(()) };
        self.compare(fence)?;
        if !self.is_stale(fence) {
            self.set_current(fence);
            return Ok(());
        }
        let Some(token) = conditions.mark_if_stale() else { return Ok(()) };
        if token > fence.token {
            self.set_current(LockToken { token, ..fence });
        }
        Err(token)
    }

    fn compare(&self, fence: LockToken<'_>) -> Result<(), FencingToken> {
        let comparable =
            |mark: &&Mark| fence.lock.is_empty() || mark.lock.is_empty() || mark.lock == fence.lock;
        let largest = self.marks.iter().filter(comparable).map(|mark| mark.token).max();
        largest.filter(|largest| *largest > fence.token).map_or(Ok(()), Err)
    }

    fn is_stale(&self, fence: LockToken<'_>) -> bool {
        self.mark(fence.lock).is_some_and(|mark| mark.stale && mark.token == fence.token)
    }

    fn set_current(&mut self, LockToken { lock, token }: LockToken<'_>) {
        match self.position(lock) {
            Ok(at) => (self.marks[at].token, self.marks[at].stale) = (token, false),
            Err(at) => self.marks.insert(at, Mark { lock: lock.to_owned(), token, stale: false }),
        }
    }

    fn position(&self, lock: &str) -> Result<usize, usize> {
        self.marks.binary_search_by(|mark| mark.lock.as_str().cmp(lock))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn lock_token(lock: &str, token: u64) -> LockToken<'_> {
        LockToken { lock, token: FencingToken::from_wire(token) }
    }

    const NONE: Conditions<'_> = Conditions { fence: None, expected: None, check_only: false, yields: false };

    /// Decides a commit of one key at version 0.
    fn refusal(fencing: &mut Fencing, conditions: Conditions<'_>, now: i64) -> Option<Refusal> {
        admit(&mut [Participant { fencing, version: 0, conditions }], now).err().map(|(_, refusal)| refusal)
    }

    #[test]
    fn a_reservation_lasts_until_its_deadline_or_a_fenced_write() {
        let (mut key, yielding) = (Fencing::default(), Conditions { yields: true, ..NONE });
        assert_eq!(key.read(lock_token("a", 1), Reading::Reserving(10), 100), Ok(()));
        assert_eq!(refusal(&mut key, yielding, 109), Some(Refusal::Reserved));
        assert_eq!((refusal(&mut key, NONE, 109), refusal(&mut key, yielding, 110)), (None, None));

        assert_eq!(key.read(lock_token("a", 1), Reading::Renewing(10), 105), Ok(()));
        assert!(key.read(lock_token("a", 0), Reading::Renewing(0), 105).is_err());
        assert_eq!(key.reserved_until(), Some(115));

        key.note_write(lock_token("b", 1));
        assert_eq!(key.read(lock_token("a", 1), Reading::Renewing(10), 105), Ok(()));
        assert_eq!(refusal(&mut key, yielding, 106), None);
    }

    #[test]
    fn a_commit_checks_tokens_then_versions_then_reservations() {
        let mut all = vec![
            (Conditions { yields: true, ..NONE }, Refusal::Reserved),
            (Conditions { expected: Some(1), ..NONE }, Refusal::Conflict),
            (
                Conditions { fence: Some(lock_token("a", 1)), ..NONE },
                Refusal::Fenced(lock_token("a", 2).token),
            ),
        ];
        let mut key = Fencing::default();
        assert_eq!(key.read(lock_token("a", 2), Reading::Reserving(10), 0), Ok(()));
        while let Some(&(_, last)) = all.last() {
            let mut keys = vec![key.clone(); all.len()];
            let keys = keys.iter_mut().zip(&all);
            let mut keys: Vec<_> = keys
                .map(|(fencing, &(conditions, _))| Participant { fencing, version: 0, conditions })
                .collect();
            assert_eq!(admit(&mut keys, 0), Err((all.len() - 1, last)));
            all.pop();
        }
    }

    #[test]
    fn the_largest_token_stays_stale_after_a_refusal() {
        let (mut key, last) = (Fencing::default(), lock_token("a", u64::MAX));
        assert_eq!(key.read(last, Reading::Plain, 0), Ok(()));
        key.note_write(lock_token("b", 1));
        for _ in 0..2 {
            let write = Conditions { fence: Some(last), ..NONE };
            assert_eq!(refusal(&mut key, write, 0), Some(Refusal::Fenced(last.token)));
        }
    }
}
