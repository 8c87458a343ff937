//! One stored value, guarded by fencing tokens, a version and operation IDs.

use super::fencing::{self, Conditions, Fencing, LockToken, Participant, Reading, Refusal};
use super::operation::{AppliedIds, Operation};
use crate::FencingToken;

/// One guarded value: what a store keeps under one key. It begins without a value, at version 0.
///
/// Its methods take tokens without a lock name, which are all compared with each other.
/// [`redfence_proto::memory::fencing`](super::fencing) has the rule for named locks.
///
/// ```
/// use redfence_proto::FencingToken;
/// use redfence_proto::memory::{Guarded, Operation, Read, Written};
///
/// let mut document = Guarded::default();
/// let (old, new) = (Some(FencingToken::from_wire(1)), Some(FencingToken::from_wire(2)));
/// assert_eq!(document.read(old), Read::Missing { version: 0 });
/// // The lease of token 1 has ended; another holder reads, and that alone shuts the old one out.
/// assert_eq!(document.read(new), Read::Missing { version: 0 });
/// let late = document.write("from the past", old, None, Operation(7));
/// assert_eq!(late, Written::Fenced { seen: FencingToken::from_wire(2) });
/// assert_eq!(document.write("now", new, None, Operation(8)), Written::Applied { version: 1 });
/// // The reply was lost: the writer sends the same operation ID again.
/// assert_eq!(document.write("now", new, None, Operation(8)), Written::Applied { version: 1 });
/// ```
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Guarded<V> {
    value: Option<V>,
    version: u64,
    deadline: Option<i64>,
    fencing: Fencing,
    applied: AppliedIds,
}

/// The outcome of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Read<V> {
    /// The value, and its version.
    Value {
        /// The stored value.
        value: V,
        /// The number of writes and removals so far.
        version: u64,
    },
    /// The key has no value: it was never written (version 0), or was removed.
    Missing {
        /// The number of writes and removals so far.
        version: u64,
    },
    /// A larger token has been seen: the caller has lost its lease to another holder, or a stale write under it
    /// was [refused](Written::Fenced).
    Fenced {
        /// The largest token seen.
        seen: FencingToken,
    },
}

/// The known outcome of a write. A store that does not reply returns an error instead.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Written<V> {
    /// The write was applied, now or earlier under the same operation ID.
    Applied {
        /// The version that the write created.
        version: u64,
    },
    /// Not applied: another client has written since the expected version.
    Conflict {
        /// The current value.
        value: V,
        /// Its version.
        version: u64,
    },
    /// Not applied: the key does not have the expected version, and has no value.
    Missing {
        /// The number of writes and removals so far.
        version: u64,
    },
    /// Not applied, and final: the store has seen a larger token, or another writer has changed the value since
    /// this token read it. In the latter case `seen` is the token's successor. Acquire the lock again and reread,
    /// or use `SharedMemory::update`, which retries.
    Fenced {
        /// The largest token seen.
        seen: FencingToken,
    },
}

impl<V> Default for Guarded<V> {
    fn default() -> Self {
        Self {
            value: None,
            version: 0,
            deadline: None,
            fencing: Fencing::default(),
            applied: AppliedIds::default(),
        }
    }
}

impl<V> Guarded<V> {
    /// When the value expires, if it does. A write clears the deadline.
    pub const fn deadline(&self) -> Option<i64> {
        self.deadline
    }

    /// Sets the deadline of the current value, if there is one.
    pub fn set_deadline(&mut self, deadline: Option<i64>) {
        self.deadline = if self.value.is_some() { deadline } else { None };
    }

    /// Removes the value if its deadline has passed, which increments the version. Every access does this first,
    /// even a read without a token: a version that was reported must never name another state.
    pub fn expire(&mut self, now: i64) {
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            self.deadline = None;
            self.value = None;
            self.fencing.note_expiry(self.version);
            self.version += 1;
        }
    }

    /// Whether the key is at `version`, and an expiry has created that version.
    #[doc(hidden)]
    pub fn is_expiry(&self, version: u64) -> bool {
        // Only a write or an expiry creates a version, and every write records its operation ID.
        version == self.version && version != self.applied.latest_version()
    }
}

/// Whether a write that states its `read` version may expect the `current` one instead, provided that the store
/// reports that as an [expiry](Guarded::is_expiry).
#[doc(hidden)]
pub fn may_have_only_expired(read: u64, current: u64) -> bool {
    read.checked_add(1) == Some(current)
}

impl<V: Clone> Guarded<V> {
    /// A key that has this value at version 0.
    pub fn starting_at(value: V) -> Self {
        Self { value: Some(value), ..Self::default() }
    }

    /// Reads the value and records the token, so that later writes with a smaller token are refused.
    ///
    /// Without a token nothing is checked, which suits updates by [`compare_and_set`](Self::compare_and_set).
    pub fn read(&mut self, token: Option<FencingToken>) -> Read<V> {
        fetch(self, token.map(LockToken::unnamed), Reading::Plain, 0)
    }

    /// Writes, if the token is not smaller than any seen, and the version is the expected one.
    ///
    /// Either check is skipped if its argument is `None`. Without an expected version, a token that has read the
    /// value is refused if another writer has changed it since. Repeating an operation ID that was applied
    /// returns the original result, whatever has been written since.
    pub fn write(
        &mut self,
        value: V,
        token: Option<FencingToken>,
        expected: Option<u64>,
        operation_id: Operation,
    ) -> Written<V> {
        self.put(Edit::Set(value), token, expected, operation_id)
    }

    /// Removes the value, under the same rules as a [`write`](Self::write). The version keeps counting and
    /// the largest token is kept, so both still protect a value that is written later.
    pub fn remove(
        &mut self,
        token: Option<FencingToken>,
        expected: Option<u64>,
        operation_id: Operation,
    ) -> Written<V> {
        self.put(Edit::Remove, token, expected, operation_id)
    }

    fn put(
        &mut self,
        edit: Edit<V>,
        token: Option<FencingToken>,
        expected: Option<u64>,
        operation_id: Operation,
    ) -> Written<V> {
        let put = Put { key: self, edit, fence: token.map(LockToken::unnamed), expected, yields: false };
        match commit(vec![put], operation_id, 0) {
            Ok(Commit { versions, .. }) => Written::Applied { version: versions[0] },
            Err((_, Refusal::Fenced(seen))) => Written::Fenced { seen },
            // The write does not yield, so the refusal is a conflict.
            Err(_) => match self.value.clone() {
                Some(value) => Written::Conflict { value, version: self.version },
                None => Written::Missing { version: self.version },
            },
        }
    }

    /// The optimistic path: writes if nobody has written since `expected`; version 0 is a value
    /// that was never written.
    pub fn compare_and_set(&mut self, expected: u64, value: V, operation_id: Operation) -> Written<V> {
        self.write(value, None, Some(expected), operation_id)
    }

    /// The current value, without a fencing check. For use by the store itself.
    pub const fn value(&self) -> Option<&V> {
        self.value.as_ref()
    }

    /// The number of writes and removals so far.
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// The largest token seen.
    pub const fn seen(&self) -> Option<FencingToken> {
        // Iterators are not available in a `const fn`.
        let mut marks = self.fencing.marks();
        let mut largest: Option<FencingToken> = None;
        while let [mark, rest @ ..] = marks {
            largest = match largest {
                Some(token) if token.get() > mark.token.get() => Some(token),
                _ => Some(mark.token),
            };
            marks = rest;
        }
        largest
    }

    /// Forgets the largest token seen, for a store that moves to another lock service.
    pub fn forget_tokens(&mut self) {
        self.fencing.forget_tokens();
    }

    /// Whether this operation was applied, as far as is remembered; see
    /// [`REMEMBERED`](super::REMEMBERED).
    pub fn has_applied(&self, operation_id: Operation) -> bool {
        self.applied.version(operation_id).is_some()
    }
}

/// Reads a key at time `now`, under a token that may name its lock. Without a token, `reading` has no
/// effect.
pub fn fetch<V: Clone>(
    key: &mut Guarded<V>,
    fence: Option<LockToken<'_>>,
    reading: Reading,
    now: i64,
) -> Read<V> {
    key.expire(now);
    if let Some(fence) = fence
        && let Err(seen) = key.fencing.read_at(key.version, fence, reading, now)
    {
        return Read::Fenced { seen };
    }
    match key.value.clone() {
        Some(value) => Read::Value { value, version: key.version },
        None => Read::Missing { version: key.version },
    }
}

/// What a [`Put`] does to its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Edit<V> {
    /// Stores a value.
    Set(V),
    /// Removes the value. The version keeps counting, and the marks remain.
    Remove,
    /// Only checks the conditions.
    Check,
    /// Resets the key, including its version, marks and operation IDs.
    Forget,
}

/// One key's part of a [`commit`].
#[derive(Debug)]
pub struct Put<'a, V> {
    /// The key.
    pub key: &'a mut Guarded<V>,
    /// The change to the key.
    pub edit: Edit<V>,
    /// The writer's token.
    pub fence: Option<LockToken<'a>>,
    /// The version that the key must have.
    pub expected: Option<u64>,
    /// Whether the put gives way to a reservation.
    pub yields: bool,
}

/// A successful [`commit`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Commit {
    /// The version that the operation created at each key, or 0 if it is not recorded there.
    pub versions: Vec<u64>,
    /// Whether the operation had been applied before.
    pub replayed: bool,
}

/// Applies all of `puts` or none, at time `now`.
///
/// If any key remembers `operation_id`, the commit is a replay and changes nothing. That test comes first,
/// so an applied write is confirmed even if its holder has since been fenced out.
///
/// # Errors
/// As [`fencing::admit`].
pub fn commit<V>(
    mut puts: Vec<Put<'_, V>>,
    operation_id: Operation,
    now: i64,
) -> Result<Commit, (usize, Refusal)> {
    for put in &mut puts {
        put.key.expire(now);
    }
    let recorded = |put: &Put<'_, V>| put.key.applied.version(operation_id);
    if puts.iter().any(|put| recorded(put).is_some()) {
        let versions = puts.iter().map(|put| recorded(put).unwrap_or(0)).collect();
        return Ok(Commit { versions, replayed: true });
    }
    let mut participants: Vec<_> = puts.iter_mut().map(Put::participant).collect();
    fencing::admit(&mut participants, now)?;
    let versions = puts.into_iter().map(|put| put.apply(operation_id)).collect();
    Ok(Commit { versions, replayed: false })
}

impl<V> Put<'_, V> {
    fn participant(&mut self) -> Participant<'_> {
        let check_only = matches!(self.edit, Edit::Check);
        let conditions =
            Conditions { fence: self.fence, expected: self.expected, check_only, yields: self.yields };
        Participant { fencing: &mut self.key.fencing, version: self.key.version, conditions }
    }

    /// Returns the version that the edit has created, or 0 if it creates none.
    fn apply(self, operation_id: Operation) -> u64 {
        let key = self.key;
        key.value = match self.edit {
            Edit::Set(value) => Some(value),
            Edit::Remove => None,
            Edit::Check => return 0,
            Edit::Forget => {
                *key = Guarded::default();
                return 0;
            }
        };
        key.version += 1;
        key.deadline = None;
        key.applied.record(operation_id, key.version);
        if let Some(fence) = self.fence {
            key.fencing.note_write_at(key.version, fence);
        }
        key.version
    }
}

#[cfg(test)]
mod tests;
