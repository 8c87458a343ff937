//! The fencing rule (R9): which accesses a key admits.
//!
//! A key keeps one [`HighWaterMark`] for each lock, because the tokens of different locks are not ordered.
//!
//! 1. A token is refused if it is smaller than its lock's mark. Otherwise it becomes that mark, on
//!    reads as well as writes. A token without a lock name is compared with all marks, and its mark
//!    with all tokens.
//! 2. A read records the version that its token has seen, and that token's own writes advance it. The token is
//!    *stale* while another writer has changed the key since. An expiry is no such change, and a token that has
//!    never read has no version. The store cannot tell whether a reply arrived, so a holder whose read went
//!    unanswered must send the version that it has seen with its later writes.
//! 3. A fenced write also makes the marks of all other named locks stale, whether or not they have read. A
//!    read, an applied write or a larger token ends either kind of staleness. A check, a conflict and the renewal
//!    of a reservation do not.
//! 4. A write without an expected version is refused if its token is stale. The mark then rises to the token's
//!    [`successor`], so that a delayed copy of the write is refused too.
//! 5. A read can reserve the key until a deadline, the next fenced write, or the refusal of a stale one. A
//!    reservation only refuses writes that yield to it; safety does not depend on it.
//!
//! The in-process and SQLite stores and [`Guarded`](super::Guarded) call this module. The Redis and
//! PostgreSQL stores repeat it in Lua and PL/pgSQL, and are tested against it. Times are in
//! microseconds on the store's clock.

use std::collections::BTreeMap;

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
pub struct HighWaterMark {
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
    /// Like `Reserving`, for a caller that discards the value. If the mark is stale, nothing changes: the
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
        if self.expected.is_some() || self.check_only {
            return None;
        }
        self.fence.map(|fence| successor(fence.token))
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
/// [`Fencing::note_write_at`] for each key that it then writes under a token.
///
/// # Errors
/// The index of the first key that refuses the commit, and the reason.
pub fn admit(keys: &mut [Participant<'_>], now: i64) -> Result<(), (usize, Refusal)> {
    for (index, key) in keys.iter_mut().enumerate() {
        if let Err(mark) = key.fencing.admit_token(&key.conditions, key.version) {
            return Err((index, Refusal::Fenced(mark)));
        }
    }
    for (index, key) in keys.iter().enumerate() {
        if key.conditions.expected.is_some_and(|expected| expected != key.version) {
            return Err((index, Refusal::Conflict));
        }
    }
    for (index, key) in keys.iter().enumerate() {
        let is_reserved = key.fencing.reserved_until.is_some_and(|until| now < until);
        if key.conditions.yields && is_reserved {
            return Err((index, Refusal::Reserved));
        }
    }
    Ok(())
}

/// The marks that one step of the rule reads or changes.
///
/// A key keeps a mark for every lock that has ever used it. A store that loads only these marks gets the same
/// result as with all of them, at a cost that does not grow with their number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub enum Needed<'a> {
    /// [`Fencing::read_at`] or [`admit`], for a token of this lock.
    ToAdmit(&'a str),
    /// [`Fencing::note_write_at`], for a token of this lock.
    ToNoteWrite(&'a str),
    /// [`Fencing::note_expiry`] of this version.
    ToNoteExpiry(u64),
}

impl Needed<'_> {
    /// Whether the step needs this mark, whose token has read this version.
    pub fn includes(self, mark: &HighWaterMark, read_version: Option<u64>) -> bool {
        match self {
            Self::ToAdmit(lock) => is_comparable(lock, mark),
            Self::ToNoteWrite(lock) => mark.lock == lock || !mark.stale,
            Self::ToNoteExpiry(version) => read_version == Some(version),
        }
    }
}

fn is_comparable(lock: &str, mark: &HighWaterMark) -> bool {
    lock.is_empty() || mark.lock.is_empty() || mark.lock == lock
}

/// The marks and the reservation of one key.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Fencing {
    /// Sorted by lock, so that equal states compare equal.
    marks: Vec<HighWaterMark>,
    /// For each lock whose mark's token has read the key: the latest version that it has seen.
    read_versions: BTreeMap<String, u64>,
    reserved_until: Option<i64>,
}

impl Fencing {
    /// Restores stored state, which has at most one mark for each lock.
    pub fn new(mut marks: Vec<HighWaterMark>, reserved_until: Option<i64>) -> Self {
        marks.sort_unstable_by(|a, b| a.lock.cmp(&b.lock));
        Self { marks, read_versions: BTreeMap::new(), reserved_until }
    }

    /// Restores a stored [read version](Self::read_version). It is ignored unless its token is still the mark.
    pub fn restore_read_version(&mut self, reader: LockToken<'_>, version: u64) {
        if self.is_mark(reader) {
            self.read_versions.insert(reader.lock.to_owned(), version);
        }
    }

    /// The latest version that the token of this lock's mark has seen, or `None` if it has never read the key.
    pub fn read_version(&self, lock: &str) -> Option<u64> {
        self.read_versions.get(lock).copied()
    }

    /// All marks, sorted by lock.
    pub const fn marks(&self) -> &[HighWaterMark] {
        self.marks.as_slice()
    }

    /// The mark of one lock.
    pub fn mark(&self, lock: &str) -> Option<&HighWaterMark> {
        let index = self.position(lock).ok()?;
        Some(&self.marks[index])
    }

    /// The deadline of the latest reservation, which may have passed.
    pub const fn reserved_until(&self) -> Option<i64> {
        self.reserved_until
    }

    /// Admits a read of the key, which is at `version`.
    ///
    /// # Errors
    /// The larger mark that refuses the token.
    pub fn read_at(
        &mut self,
        version: u64,
        fence: LockToken<'_>,
        reading: Reading,
        now: i64,
    ) -> Result<(), FencingToken> {
        self.admit_read(fence, reading, now)?;
        // A renewal discards the value, so its token has not seen this version.
        if !matches!(reading, Reading::Renewing(_)) {
            self.read_versions.insert(fence.lock.to_owned(), version);
        }
        Ok(())
    }

    /// Records that a write which [`admit`] allowed was applied under this token, and created `version`.
    pub fn note_write_at(&mut self, version: u64, fence: LockToken<'_>) {
        self.note_fenced_write(fence);
        if let Some(read_version) = self.read_versions.get_mut(fence.lock) {
            *read_version = version;
        }
    }

    /// Records that the value of `version` has expired, which creates the next version. Its readers have missed
    /// no write.
    pub fn note_expiry(&mut self, version: u64) {
        for read_version in self.read_versions.values_mut() {
            if *read_version == version {
                *read_version += 1;
            }
        }
    }

    /// Drops all marks, for a store that moves to another lock service. The reservation stays.
    pub fn forget_tokens(&mut self) {
        self.marks.clear();
        self.read_versions.clear();
    }

    fn admit_read(&mut self, fence: LockToken<'_>, reading: Reading, now: i64) -> Result<(), FencingToken> {
        if matches!(reading, Reading::Renewing(_)) && self.has_stale_mark(fence) {
            return Ok(());
        }
        self.compare(fence)?;
        self.set_current(fence);
        if let Reading::Reserving(micros) | Reading::Renewing(micros) = reading {
            self.reserved_until = if micros == 0 { None } else { Some(now.saturating_add(micros)) };
        }
        Ok(())
    }

    fn note_fenced_write(&mut self, fence: LockToken<'_>) {
        for mark in &mut self.marks {
            mark.stale = !mark.lock.is_empty() && mark.lock != fence.lock;
        }
        self.reserved_until = None;
    }

    fn admit_token(&mut self, conditions: &Conditions<'_>, version: u64) -> Result<(), FencingToken> {
        let Some(fence) = conditions.fence else { return Ok(()) };
        self.compare(fence)?;
        let is_stale = self.has_stale_mark(fence) || self.has_outdated_read(fence, version);
        if !is_stale {
            self.set_current(fence);
            return Ok(());
        }
        let Some(raised) = conditions.mark_if_stale() else {
            // A check or a write with an expected version passes. The token stays stale until it reads or
            // its write is applied.
            return Ok(());
        };
        // Raise the mark, so that a delayed copy of this write is refused too. At `u64::MAX` it cannot rise,
        // and the token must stay stale instead.
        if raised > fence.token {
            self.set_current(LockToken { token: raised, ..fence });
        }
        // The refused token could no longer end a reservation of its own.
        self.reserved_until = None;
        Err(raised)
    }

    fn compare(&self, fence: LockToken<'_>) -> Result<(), FencingToken> {
        let comparable = self.marks.iter().filter(|mark| is_comparable(fence.lock, mark));
        let largest = comparable.map(|mark| mark.token).max();
        match largest {
            Some(mark) if mark > fence.token => Err(mark),
            _ => Ok(()),
        }
    }

    fn is_mark(&self, fence: LockToken<'_>) -> bool {
        self.mark(fence.lock).is_some_and(|mark| mark.token == fence.token)
    }

    fn has_stale_mark(&self, fence: LockToken<'_>) -> bool {
        self.mark(fence.lock).is_some_and(|mark| mark.stale && mark.token == fence.token)
    }

    fn has_outdated_read(&self, fence: LockToken<'_>, version: u64) -> bool {
        self.is_mark(fence)
            && self.read_version(fence.lock).is_some_and(|read_version| read_version != version)
    }

    /// Makes the token its lock's mark, which is then not stale.
    fn set_current(&mut self, fence: LockToken<'_>) {
        // A new token must not inherit the version that its predecessor has read.
        if !self.is_mark(fence) {
            self.read_versions.remove(fence.lock);
        }
        let LockToken { lock, token } = fence;
        match self.position(lock) {
            Ok(index) => {
                self.marks[index].token = token;
                self.marks[index].stale = false;
            }
            Err(index) => {
                self.marks.insert(index, HighWaterMark { lock: lock.to_owned(), token, stale: false });
            }
        }
    }

    fn position(&self, lock: &str) -> Result<usize, usize> {
        self.marks.binary_search_by(|mark| mark.lock.as_str().cmp(lock))
    }
}

#[cfg(test)]
mod tests;
