//! Lets several readers of one client enter under one lease on the gate.
//!
//! Each reader runs its own [`Entry`](super::Entry), and needs an extension that began after it got its slot.
//! A lease has one extension at a time, so the readers also share extensions. A reader must not rely on one
//! that is already in flight: after the nodes executed it, the gate may have been broken, and a writer may
//! have cleared the slot before the reader got it.

/// The extensions of a shared lease, and the slots that its readers have chosen.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct SharedLease {
    begun: u64,
    /// The number and the outcome of the latest extension that has ended.
    ended: (u64, bool),
    chosen: u32,
}

impl SharedLease {
    /// The number of the first extension that has not begun.
    pub const fn next_extension(self) -> u64 {
        self.begun + 1
    }

    /// Notes that an extension is about to be sent. An earlier one that has not ended is abandoned.
    pub const fn begin(&mut self) {
        self.begun += 1;
    }

    /// Notes the outcome of the latest extension.
    pub const fn end(&mut self, is_extended: bool) {
        self.ended = (self.begun, is_extended);
    }

    /// The outcome of this extension or a later one, if one has ended.
    pub fn outcome(self, extension: u64) -> Option<bool> {
        let (latest_ended, is_extended) = self.ended;
        (latest_ended >= extension).then_some(is_extended)
    }

    /// Returns whether the caller is the first reader to choose this slot. A later one's attempt would fail.
    pub const fn choose(&mut self, slot: u32) -> bool {
        let before = self.chosen;
        self.chosen |= 1 << (slot % super::MAX_READERS);
        self.chosen != before
    }
}
