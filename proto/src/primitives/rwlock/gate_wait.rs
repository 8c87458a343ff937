//! Whether a reader in `try_acquire` stays in the gate's queue: it waits for readers, but not
//! for a writer.
//!
//! The time spent in the queue does not distinguish the two, because it grows with the number of readers. A
//! reader therefore marks the owner value with which it takes the gate. The mark affects only how long others
//! queue, and never who is admitted.

use crate::Owner;
use crate::primitives::role::Role;

/// The reader gives up after this many checks that find the same holder. On Redis, that is long enough for a
/// dead reader's lease on the gate to expire.
const MAX_UNCHANGED: u32 = 8;

/// The holder of the gate.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum GateHolder {
    /// The gate is passing to the next waiter.
    Nobody,
    /// This owner holds the gate, or may hold it.
    Owner(Owner),
    /// Too few nodes have answered, or the value is not an owner's.
    Unknown,
}

/// Decides how long a reader in `try_acquire` stays in the gate's queue.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct GateWait {
    last: Option<GateHolder>,
    unchanged: u32,
}

impl GateWait {
    /// Whether to stay in the queue. A holder without a mark counts as a writer.
    pub fn continues(&mut self, holder: GateHolder) -> bool {
        self.unchanged = if self.last == Some(holder) { self.unchanged + 1 } else { 0 };
        self.last = Some(holder);
        if self.unchanged >= MAX_UNCHANGED {
            return false;
        }
        match holder {
            GateHolder::Nobody => true,
            GateHolder::Owner(owner) => Role::Reader.is_recorded_in(owner),
            GateHolder::Unknown => false,
        }
    }

    /// Whether the gate's holder may be waiting for a slot. The host then gives up if all are taken.
    pub const fn is_stalled(self) -> bool {
        self.unchanged > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_queues_only_while_other_readers_pass_the_gate() {
        let (mut gate_wait, reader) =
            (GateWait::default(), |bits| GateHolder::Owner(Role::Reader.record(Owner::from_bits(bits))));
        assert!((1..100).all(|bits| gate_wait.continues(reader(bits)) && !gate_wait.is_stalled()));
        for holder in [reader(0), GateHolder::Nobody] {
            assert_eq!((0..100).find(|_| !gate_wait.continues(holder)), Some(MAX_UNCHANGED));
        }
        assert!(
            !gate_wait.continues(GateHolder::Owner(Owner::from_bits(1)))
                && !gate_wait.continues(GateHolder::Unknown)
        );
    }
}
