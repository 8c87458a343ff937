//! One update of one or two keys, decided by the shipped [`Update`] machine and the store's own `commit`.
//!
//! The client reads its keys one by one. The environment stands for all other clients: at any moment it may write any of
//! the keys, or show one a newer token. Replies are lost, and an unanswered write may arrive at any later time, even
//! after the update has returned. Each key remembers only its latest operations, and drops them with age.

mod client;
mod describe;
mod properties;
pub(crate) mod scenarios;

use std::collections::BTreeSet;

use redfence_proto::FencingToken;
use redfence_proto::memory::update::{Bounds, Event, Outcome, Step, Update};
use redfence_proto::memory::{Guarded, Operation, REMEMBERED_FOR};
use stateright::{Model, Property};

/// How many operations a key remembers.
const WINDOW: u64 = 2;

/// Which of the two keys are written.
type Keys = [bool; 2];

const NEITHER: Keys = [false, false];
const FIRST: Keys = [true, false];
const SECOND: Keys = [false, true];
const BOTH: Keys = [true, true];

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
struct UpdateModel {
    /// 1 or 2.
    keys: usize,
    /// An update of one key takes its lock after this many conflicts.
    lock_after: Option<u32>,
    /// An update of two keys runs under its caller's lease.
    has_callers_lease: bool,
    /// After any conflict, an update of two keys may have obtained the locks of its fallback.
    falls_back: bool,
    /// Writes by other clients.
    writes: u8,
    /// Requests that fail or meet a reservation. Lost replies to writes have no limit.
    faults: u8,
    mutant: Option<Mutant>,
}

/// Wrong rules that the search must catch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mutant {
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
struct Write {
    expected: [u64; 2],
    keys: Keys,
    /// The token of the update's own locks when the function returned.
    own_token: Option<u64>,
    run: u8,
}

/// A write of the update that has changed the store.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Application {
    write: Write,
    before: [u64; 2],
    changed: Keys,
    /// Whether a later holder had read a key.
    is_late: bool,
}

/// The client, the network and the keys. With one key, the second stays unused.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct State {
    update: Update,
    /// The version of the first key, while the client reads the second.
    first_read: Option<u64>,
    /// Whether the client is reading the keys after a conflict, to resolve its write in doubt.
    is_resolving: bool,
    /// Whether the client has just paused after a conflict.
    may_fall_back: bool,
    /// The token of the locks that the update believes it has. Tokens are odd, and the next holder's is one larger.
    own_token: Option<u64>,
    acquisitions: u64,
    write: Write,
    delayed: BTreeSet<Write>,
    keys: [Guarded<()>; 2],
    other_writes: u8,
    faults: u8,
    /// The largest token that another holder has shown to a key.
    shown_token: u64,
    /// Whether the keys never had the versions of `write` at one moment.
    is_view_mixed: bool,
    /// Every pair of versions that the keys have had since the first read.
    moments: BTreeSet<[u64; 2]>,
    applied: Vec<Application>,
    /// Whether the store has dropped the update's operation ID because of its age.
    is_expired: bool,
}

/// A transition of the model.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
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
    fn versions(&self) -> [u64; 2] {
        self.keys.each_ref().map(Guarded::version)
    }

    fn outcome(&self) -> Option<Outcome> {
        let Step::Done(outcome) = self.update.step() else { return None };
        Some(outcome)
    }

    fn is_committing(&self) -> bool {
        matches!(self.update.step(), Step::Write { .. }) && self.write.keys != NEITHER && !self.is_resolving
    }

    fn is_forgotten(&self, earlier: &Application) -> bool {
        let has_moved_on = |key: usize| self.versions()[key] > earlier.before[key] + WINDOW;
        self.is_expired || (0..2).all(|key| !earlier.changed[key] || has_moved_on(key))
    }

    fn acquire(&mut self) -> FencingToken {
        let token = 2 * self.acquisitions + 1;
        self.acquisitions += 1;
        self.own_token = Some(token);
        FencingToken::from_wire(token)
    }
}

impl UpdateModel {
    fn is(self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// The token of the lease whose successor must stop the update.
    fn guarding_token(self, own_token: Option<u64>) -> Option<u64> {
        if self.has_callers_lease { Some(client::CALLERS_TOKEN) } else { own_token }
    }

    fn faults(self, state: &State) -> impl Iterator<Item = Event> + use<> {
        let step = state.update.step();
        let is_request = matches!(step, Step::Read | Step::Write { .. } | Step::Verify);
        let is_faulty = is_request && state.faults < self.faults;
        let is_current = state.is_committing() && state.write.expected == state.versions();
        let watches_lease = self.keys == 1 && state.own_token.is_some();
        let possible = [
            (Event::Unanswered, state.is_committing() || is_faulty),
            (Event::Unavailable, is_faulty),
            (Event::Reserved, is_faulty && is_current && self.guarding_token(state.own_token).is_none()),
            (Event::LeaseEnded, watches_lease && (step.ends_with_lease() || state.is_committing())),
            (Event::Failed, self.faults > 0 && (is_request || matches!(step, Step::Acquire | Step::Compute))),
            (Event::Kept, self.keys == 1 && step == Step::Compute),
        ];
        possible.into_iter().filter_map(|(event, is_enabled)| is_enabled.then_some(event))
    }
}

impl Model for UpdateModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let window = match self.mutant {
            Some(Mutant::TrustRefusal) => u64::MAX,
            Some(Mutant::WindowTooWide) => WINDOW + 1,
            _ => WINDOW,
        };
        let attempts = 2 + u32::from(self.falls_back);
        vec![State {
            update: Update::new(Bounds { attempts, resends: 1, lock_after: self.lock_after, window }),
            first_read: None,
            is_resolving: false,
            may_fall_back: false,
            own_token: None,
            acquisitions: 0,
            write: Write::default(),
            delayed: BTreeSet::new(),
            keys: Default::default(),
            other_writes: 0,
            faults: 0,
            shown_token: 0,
            is_view_mixed: false,
            moments: BTreeSet::from([[0, 0]]),
            applied: Vec::new(),
            is_expired: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(state.delayed.iter().copied().map(Action::Arrive));
        let step = state.update.step();
        let (results, others): (&[Keys], &[Keys]) = match self.keys {
            1 => (&[FIRST], &[FIRST]),
            _ => (&[BOTH, SECOND, NEITHER], &[FIRST, SECOND, BOTH]),
        };
        let has_ended = state.outcome().is_some();
        if state.other_writes < self.writes && (!has_ended || self.keys == 1) {
            actions.extend(others.iter().copied().map(Action::OtherWrite));
        }
        match step {
            Step::Done(_) => return,
            Step::Compute => actions.extend(results.iter().copied().map(Action::Compute)),
            _ => actions.push(Action::Perform),
        }
        actions.extend(self.faults(state).map(Action::Fault));
        if self.guarding_token(state.own_token).is_some_and(|token| state.shown_token < token) {
            actions.extend((0..self.keys).map(Action::ShowToken));
        }
        let possible = [
            (Action::FallBack, state.may_fall_back),
            (Action::ReachLimit, self.falls_back && state.own_token.is_some() && step == Step::Compute),
            (Action::Expire, self.faults > 0 && !state.applied.is_empty() && !state.is_expired),
        ];
        actions.extend(possible.into_iter().filter_map(|(action, is_enabled)| is_enabled.then_some(action)));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        if state.is_expired && !self.is(Mutant::IgnoreAge) {
            state.update.note_write_age(REMEMBERED_FOR);
        }
        match action {
            Action::Perform => {
                if let Some(event) = self.perform(&mut state) {
                    state.update.handle(event);
                }
            }
            Action::Compute(keys) => {
                state.write =
                    Write { keys, own_token: state.own_token, run: state.write.run + 1, ..state.write };
                state.update.handle(Event::Computed);
            }
            Action::Fault(event) => {
                let event = self.fail(&mut state, event);
                state.update.handle(event);
            }
            // The write stays in the network, which covers any number of copies.
            Action::Arrive(write) => _ = self.commit(&mut state, write),
            Action::OtherWrite(keys) => {
                state.other_writes += 1;
                for (key, _) in state.keys.iter_mut().zip(keys).filter(|(_, is_written)| *is_written) {
                    key.write((), None, None, Operation(u128::MAX - u128::from(key.version())));
                }
            }
            Action::ShowToken(key) => {
                state.shown_token = self.guarding_token(state.own_token)? + 1;
                state.keys[key].read(Some(FencingToken::from_wire(state.shown_token)));
            }
            Action::FallBack => {
                state.may_fall_back = false;
                state.acquire();
                state.update.note_fallback();
            }
            Action::ReachLimit => state.own_token = None,
            Action::Expire => state.is_expired = true,
        }
        if state.first_read.is_none() {
            state.moments.clear();
        }
        state.moments.insert(state.versions());
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::of(*self)
    }
}
