//! The protected resource of a replay: a counter that every holder increments.

use redfence::memory::{Guarded, Operation, Read, Written};
use redfence_proto::FencingToken;
use redfence_proto::redlock::invariants::{Violation, no_lost_update};
use redfence_testing::trace::Fence;

#[derive(Debug)]
pub(crate) struct FencedCounter {
    fence: Fence,
    counter: Guarded<u64>,
    /// The value and the version that each client read last.
    read: Vec<Option<(u64, u64)>>,
    writes: u128,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AccessOutcome {
    Done,
    /// The write was applied, and overwrote another client's update.
    LostUpdate(Violation),
    Refused,
}

impl FencedCounter {
    pub(crate) fn new(fence: Fence, clients: usize) -> Self {
        assert!(fence != Fence::LastClaim, "a resource without tokens is not replayed");
        Self { fence, counter: Guarded::starting_at(0), read: vec![None; clients], writes: 0 }
    }

    pub(crate) fn value(&self) -> u64 {
        self.counter.value().copied().unwrap_or(0)
    }

    /// The largest token that the counter has seen.
    pub(crate) fn max_token(&self) -> u64 {
        self.counter.seen().map_or(0, FencingToken::get)
    }

    pub(crate) fn read(&mut self, client: usize, token: Option<FencingToken>) -> AccessOutcome {
        match self.counter.read(self.fence.on_read(token)) {
            Read::Value { value, version } => {
                self.read[client] = Some((value, version));
                AccessOutcome::Done
            }
            Read::Fenced { .. } => AccessOutcome::Refused,
            Read::Missing { .. } => unreachable!("it has a value from the start"),
        }
    }

    /// Writes the value that the client read, plus one. Only the token is checked, because a version check
    /// would hide a broken fence.
    pub(crate) fn write(&mut self, client: usize, token: Option<FencingToken>) -> AccessOutcome {
        let (value, base) = self.read[client].take().expect("whoever writes has read");
        let verdict = no_lost_update(base, self.counter.version());
        self.writes += 1;
        match self.counter.write(value + 1, self.fence.on_write(token), None, Operation(self.writes)) {
            Written::Applied { .. } => verdict.err().map_or(AccessOutcome::Done, AccessOutcome::LostUpdate),
            Written::Fenced { .. } => AccessOutcome::Refused,
            other => unreachable!("no version was expected, and yet {other:?}"),
        }
    }

    /// Whether the counter was written since this client read it.
    pub(crate) fn is_outdated(&self, client: usize) -> bool {
        self.read[client].is_some_and(|(_, version)| version != self.counter.version())
    }
}
