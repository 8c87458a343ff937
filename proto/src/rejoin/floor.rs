//! Where tokens resume after a bootstrap.
//!
//! The remaining counters may come from old dumps, so starting above them can repeat a token. The floor is
//! therefore also above the clocks in microseconds, and above the largest token that the client has seen.

use crate::values::{HIGH_LEAD, MAX_COUNTER, Record};

/// If the counters are ahead of the clocks, a bootstrap skips up to this many tokens, to cover those that
/// were issued after an old dump.
const MAX_SKIPPED_TOKENS: u64 = 1 << 24;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Floor {
    /// The latest wall clock of this client or any node, in microseconds.
    clock: u64,
    /// The largest counter of any node.
    counter_bound: u64,
    /// The largest token that this client has seen.
    token: u64,
}

impl Floor {
    pub(crate) fn observe(&mut self, clock: u64, token: u64) {
        // A clock that is centuries ahead must not exhaust the tokens.
        if clock < MAX_COUNTER {
            self.clock = self.clock.max(clock);
        }
        self.token = self.token.max(token);
    }

    pub(crate) fn note(&mut self, record: Record, clock: u64) {
        self.observe(clock, 0);
        self.counter_bound = self.counter_bound.max(record.high.unwrap_or(0));
    }

    pub(crate) const fn has_clock(self) -> bool {
        self.clock > 0
    }

    /// How far the counters are ahead of every clock.
    pub(crate) const fn lead(self) -> u64 {
        // An admission adds 1 to the floor, and a node's bound is up to `HIGH_LEAD` above its counters.
        self.counter_bound.saturating_sub(self.clock + HIGH_LEAD + 1)
    }

    /// Returns the floor. It is 0 if `exact` is set and no node has counters, so that only the operator's
    /// floor applies.
    pub(crate) fn value(self, exact: bool) -> u64 {
        if exact && self.counter_bound == 0 {
            return 0;
        }
        let skipped = self.lead().min(MAX_SKIPPED_TOKENS);
        self.counter_bound.saturating_add(skipped).max(self.clock).max(self.token)
    }
}
