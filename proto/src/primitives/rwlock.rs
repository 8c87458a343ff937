//! A read-write lock made of ordinary locks (`R24`).
//!
//! The *gate* is the lock with the read-write lock's own name. Each of [`MAX_READERS`] *slots* is another
//! lock. All clients queue for the gate, which orders them.
//!
//! - A reader acquires a slot while it holds the gate, and then releases the gate. Its lease is the slot's.
//! - A writer acquires and releases every slot while it holds the gate. Its lease is the gate's.
//!
//! A reader and a writer cannot overlap, because one of them held the gate first. If it was the reader, it
//! had its slot before the writer asked for that slot, so the writer waited for the reader's lease to end. If
//! it was the writer, its lease had ended before the reader got the gate. This relies only on the mutual
//! exclusion of each lock, and on the end of a lease being final.
//!
//! A break ends a lease without its holder's knowledge. A reader's lease outlasts the gate's, so a reader
//! needs proof that it still had the gate when it got its slot. An extension of the gate provides it,
//! because a broken lease cannot be extended. A release does not: nodes without a vote execute it too.

mod gate_wait;
mod shared;

use core::time::Duration;

pub use gate_wait::{GateHolder, GateWait};
pub use shared::SharedLease;

const READER_INFIX: &str = "/reader-";

/// The number of slots. It is part of the protocol: a writer that knew fewer would miss a reader.
pub const MAX_READERS: u32 = 16;

/// How long a reader in `try_acquire` queues for the gate before each check of its [`GateWait`].
pub const GRACE: Duration = Duration::from_millis(500);

/// The name of a slot's lock. `index` counts from 0.
pub fn reader_name(lock: &str, index: u32) -> String {
    format!("{lock}{READER_INFIX}{index}")
}

/// The read-write lock and the index of a slot's lock.
pub fn parse_reader(slot: &str) -> Option<(&str, u32)> {
    let (lock, _) = slot.rsplit_once(READER_INFIX)?;
    // Compare whole names, because parsing the number would also accept `01` and `+1`.
    let index = (0..MAX_READERS).find(|index| reader_name(lock, *index) == slot)?;
    Some((lock, index))
}

/// What a client asks for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Access {
    /// A lease that other readers share.
    Read,
    /// An exclusive lease.
    Write,
}

/// What the host does next. It renews the leases that it holds during every step.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// Acquire the gate.
    AcquireGate,
    /// Try once to acquire this slot.
    TrySlot(u32),
    /// Wait for all slots at once, and keep the first that is granted.
    AwaitSlot,
    /// Extend the gate in a round that begins now, and then release it.
    ConfirmGate,
    /// Acquire and release each of the [`uncleared`](Entry::uncleared) slots.
    ClearSlots,
    /// Extend the gate's lease if the wait has used up part of it, or if it was held with a shorter TTL.
    Refresh,
    /// Hand the lease to the caller: a reader's slot, or a writer's gate.
    Grant,
    /// Release everything, because a lease has ended. The host may begin a new entry.
    Abandon,
}

/// How a step has ended.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// The gate is acquired. The random number chooses a reader's first slot.
    Gate(u32),
    /// The slot was not acquired, or the gate was not extended.
    Refused,
    /// This slot was acquired, and its release has begun.
    Cleared(u32),
    /// Any other step has finished, or a loss has interrupted the step.
    Done,
}

/// Which of the client's leases are valid, as read *after* the step.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Valid {
    /// The gate's lease.
    pub gate: bool,
    /// The slot's lease.
    pub slot: bool,
}

/// One attempt to become a reader or a writer. To downgrade, a writer makes a reader's attempt with the gate
/// that it already holds.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Entry {
    access: Access,
    slots: u32,
    /// One bit for each slot that is yet to be tried or cleared.
    remaining_slots: u32,
    step: Step,
}

impl Entry {
    /// Begins an attempt.
    pub const fn new(access: Access) -> Self {
        Self::with_slots::<MAX_READERS>(access)
    }

    /// Like [`new`](Self::new), with fewer slots, for a model.
    pub const fn with_slots<const SLOTS: u32>(access: Access) -> Self {
        const { assert!(SLOTS >= 1 && SLOTS <= MAX_READERS) };
        Self { access, slots: SLOTS, remaining_slots: (1 << SLOTS) - 1, step: Step::AcquireGate }
    }

    /// The current step.
    pub const fn step(self) -> Step {
        self.step
    }

    /// The slots that a writer has yet to clear.
    pub fn uncleared(self) -> impl Iterator<Item = u32> {
        (0..self.slots).filter(move |index| self.remaining_slots & (1 << index) != 0)
    }

    /// Reports the end of the current step, or one cleared slot.
    pub fn advance(&mut self, input: Input, valid: Valid) {
        self.step = match (self.step, input) {
            (Step::Grant | Step::Abandon, _) => self.step,
            // This step ends with the gate's release, so the gate need not be valid any more.
            (Step::ConfirmGate, Input::Done) if valid.slot => Step::Grant,
            (Step::ConfirmGate, _) => Step::Abandon,
            // Give up if the gate was lost, because a writer may have cleared a slot before this
            // client got it.
            _ if !valid.gate => Step::Abandon,
            (Step::AcquireGate, Input::Gate(random)) => match self.access {
                Access::Read => Step::TrySlot(random % self.slots),
                Access::Write => Step::ClearSlots,
            },
            (Step::TrySlot(index), Input::Refused) => {
                self.remaining_slots &= !(1 << index);
                if self.remaining_slots == 0 {
                    Step::AwaitSlot
                } else {
                    Step::TrySlot((index + 1) % self.slots)
                }
            }
            (Step::TrySlot(_) | Step::AwaitSlot, Input::Done) if valid.slot => Step::ConfirmGate,
            (Step::ClearSlots, Input::Cleared(index)) if index < self.slots => {
                self.remaining_slots &= !(1 << index);
                if self.remaining_slots == 0 { Step::Refresh } else { Step::ClearSlots }
            }
            (Step::Refresh, Input::Done) => Step::Grant,
            _ => Step::Abandon,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GATE: Valid = Valid { gate: true, slot: false };

    #[test]
    fn a_reader_tries_every_slot_before_it_waits() {
        let mut entry = Entry::new(Access::Read);
        entry.advance(Input::Gate(21), GATE);
        for index in (5..MAX_READERS).chain(0..5) {
            assert_eq!(entry.step(), Step::TrySlot(index));
            entry.advance(Input::Refused, GATE);
        }
        assert_eq!(entry.step(), Step::AwaitSlot);
    }

    #[test]
    fn a_writer_clears_every_slot_however_often_one_is_reported() {
        let mut entry = Entry::new(Access::Write);
        entry.advance(Input::Gate(0), GATE);
        for index in (1..MAX_READERS).chain(1..MAX_READERS) {
            entry.advance(Input::Cleared(index), GATE);
        }
        assert_eq!((entry.step(), entry.uncleared().collect()), (Step::ClearSlots, vec![0]));
        entry.advance(Input::Cleared(0), GATE);
        assert_eq!(entry.step(), Step::Refresh);
    }

    #[test]
    fn a_reader_is_admitted_only_if_its_gate_is_confirmed() {
        for (input, expected) in [(Input::Done, Step::Grant), (Input::Refused, Step::Abandon)] {
            let mut entry = Entry::new(Access::Read);
            entry.advance(Input::Gate(0), GATE);
            entry.advance(Input::Done, Valid { gate: true, slot: true });
            assert_eq!(entry.step(), Step::ConfirmGate);
            entry.advance(input, Valid { gate: false, slot: true });
            assert_eq!(entry.step(), expected);
        }
    }

    #[test]
    fn names_round_trip() {
        assert_eq!(parse_reader(&reader_name("a/reader-1", 7)), Some(("a/reader-1", 7)));
        assert_eq!(["a/reader-+1", "a/reader-01", "a/reader-16", "a"].map(parse_reader), [None; 4]);
    }
}
