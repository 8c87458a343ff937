//! The bounds, states and transitions of the model.

use std::collections::BTreeSet;

use redfence_proto::FencingToken;
use redfence_proto::memory::Guarded;
use redfence_proto::memory::update::{Event, Outcome, Step, Update};

/// How many operations a key remembers.
pub(super) const WINDOW: u64 = 2;

/// Which of the two keys are written.
pub(super) type Keys = [bool; 2];

pub(super) const NEITHER: Keys = [false, false];
pub(super) const FIRST: Keys = [true, false];
pub(super) const SECOND: Keys = [false, true];
pub(super) const BOTH: Keys = [true, true];

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub(super) struct UpdateModel {
    /// 1 or 2.
    pub(super) keys: usize,
    /// An update of one key takes its lock after this many conflicts.
    pub(super) lock_after: Option<u32>,
    /// An update of two keys runs under its caller's lease.
    pub(super) has_callers_lease: bool,
    /// After any conflict, an update of two keys may have obtained the locks of its fallback.
    pub(super) falls_back: bool,
    /// Writes by other clients.
    pub(super) writes: u8,
    /// Requests that fail or meet a reservation. Lost replies to writes have no limit.
    pub(super) faults: u8,
    pub(super) mutant: Option<Mutant>,
}

/// Wrong rules that the search must catch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mutant {
    /// Any refusal of a resent write counts as proof that it was not applied.
    TrustRefusal,
    /// A write in flight is dropped when the lease ends, and the update starts over.
    DropWrite,
    /// The client assumes that the store remembers one more operation than it does.
    WindowTooWide,
    /// A reservation counts as a conflict, although a write in doubt can still be applied.
    ReservationAsConflict,
    /// The client assumes that the store keeps operations of any age.
    IgnoreAge,
    /// Each key has its own commit.
    SeparateWrites,
    /// The commit omits a key that was only read.
    UncheckedRead,
    /// The function's failure is reported although a key has changed.
    TrustFailure,
    /// A write in doubt is resolved by the version of the key that has refused it.
    RefusingKeyOnly,
    /// Only the first key is written under the token.
    OneFence,
    /// The lease of the fallback is sent instead of the caller's.
    ReplacesLease,
}

/// The result of one run of the function. With two keys, a failure writes neither.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub(super) struct Write {
    pub(super) expected: [u64; 2],
    pub(super) keys: Keys,
    /// The token of the update's own locks when the function returned.
    pub(super) own_token: Option<u64>,
    pub(super) run: u8,
}

/// A write of the update that has changed the store.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Application {
    pub(super) write: Write,
    pub(super) before: [u64; 2],
    pub(super) changed: Keys,
    /// Whether a later holder had read a key.
    pub(super) is_late: bool,
}

/// The client, the network and the keys. With one key, the second stays unused.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct State {
    pub(super) update: Update,
    /// The version of the first key, while the client reads the second.
    pub(super) first_read: Option<u64>,
    /// Whether the client is reading the keys after a conflict, to resolve its write in doubt.
    pub(super) is_resolving: bool,
    /// Whether the client has just paused after a conflict.
    pub(super) may_fall_back: bool,
    /// The token of the locks that the update believes it has. Tokens are odd, and the next holder's is one larger.
    pub(super) own_token: Option<u64>,
    pub(super) acquisitions: u64,
    pub(super) write: Write,
    pub(super) delayed: BTreeSet<Write>,
    pub(super) keys: [Guarded<()>; 2],
    pub(super) other_writes: u8,
    pub(super) faults: u8,
    /// The largest token that another holder has shown to a key.
    pub(super) shown_token: u64,
    /// Whether the keys never had the versions of `write` at one moment.
    pub(super) is_view_mixed: bool,
    /// Every pair of versions that the keys have had since the first read.
    pub(super) moments: BTreeSet<[u64; 2]>,
    pub(super) applied: Vec<Application>,
    /// Whether the store has dropped the update's operation ID because of its age.
    pub(super) is_expired: bool,
}

/// A transition of the model.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    /// The client's next request succeeds.
    Perform,
    Compute(Keys),
    /// The client's step ends with this event. An unanswered or cancelled write stays in the network.
    Fault(Event),
    Arrive(Write),
    OtherWrite(Keys),
    /// The lease has ended, and the next holder reads this key.
    ShowToken(usize),
    FallBack,
    /// The function outlasts the limit of the fallback, and the client releases the locks.
    ReachLimit,
    /// The applied write becomes so old that the store drops its operation ID.
    Expire,
}

impl State {
    pub(super) fn versions(&self) -> [u64; 2] {
        self.keys.each_ref().map(Guarded::version)
    }

    pub(super) fn outcome(&self) -> Option<Outcome> {
        let Step::Done(outcome) = self.update.step() else { return None };
        Some(outcome)
    }

    pub(super) fn is_committing(&self) -> bool {
        matches!(self.update.step(), Step::Write { .. }) && self.write.keys != NEITHER && !self.is_resolving
    }

    pub(super) fn is_forgotten(&self, earlier: &Application) -> bool {
        let has_moved_on = |key: usize| self.versions()[key] > earlier.before[key] + WINDOW;
        self.is_expired || (0..2).all(|key| !earlier.changed[key] || has_moved_on(key))
    }

    pub(super) fn acquire(&mut self) -> FencingToken {
        let token = 2 * self.acquisitions + 1;
        self.acquisitions += 1;
        self.own_token = Some(token);
        FencingToken::from_wire(token)
    }
}

impl UpdateModel {
    pub(super) fn is(self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }
}
