//! One update of two keys, decided by the shipped [`Update`] machine and the store's own [`commit`].
//!
//! The client reads the keys one by one. Its function writes both, writes only the second, or fails. At any moment,
//! other clients may write either key or both, or show a key a newer token. An unanswered write may arrive at any
//! later time, and each key remembers only its latest operations. After any conflict, the client may have obtained the
//! locks of its [`fallback`], and it may lose them at any moment.

pub(crate) mod scenarios;

use std::collections::BTreeSet;

use redfence_proto::FencingToken;
use redfence_proto::memory::fallback;
use redfence_proto::memory::fencing::{LockToken, Refusal};
use redfence_proto::memory::update::{Bounds, Event, Outcome, Retry, Step, Update, joint_version};
use redfence_proto::memory::{Edit, Guarded, Operation, Put, Read, commit};
use stateright::{Model, Property};

const BOUNDS: Bounds = Bounds { attempts: 2, resends: 1, lock_after: None, window: 2 };
const OWN_TOKEN: FencingToken = FencingToken::from_wire(1);
const NEWER_TOKEN: FencingToken = FencingToken::from_wire(2);
/// Stands for the token of another lock than the caller's, which the caller's successor does not fence.
const UNRELATED_TOKEN: FencingToken = FencingToken::from_wire(3);

/// Which of the two keys are written.
type Keys = [bool; 2];

const NEITHER: Keys = [false, false];
const FIRST: Keys = [true, false];
const SECOND: Keys = [false, true];
const BOTH: Keys = [true, true];

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TwoKeysModel {
    /// Writes by other clients.
    pub(crate) writes: u8,
    pub(crate) has_lease: bool,
    pub(crate) falls_back: bool,
    pub(crate) mutant: Option<Mutant>,
}

/// Wrong rules that the search must catch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mutant {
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

/// The result of one run of the function. A failure writes neither key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub(crate) struct Write {
    expected: [u64; 2],
    keys: Keys,
    /// Whether the client had the locks of its fallback when the function returned.
    has_locks: bool,
}

/// The client, the network and the keys.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct State {
    update: Update,
    /// The version of the first key, while the client reads the second.
    first_read: Option<u64>,
    /// Whether the client is reading the keys after a conflict, to resolve its write in doubt.
    is_resolving: bool,
    /// Whether the client has just paused after a conflict.
    may_fall_back: bool,
    /// Whether it believes that it has the locks of its fallback.
    has_locks: bool,
    write: Write,
    delayed: BTreeSet<Write>,
    keys: [Guarded<()>; 2],
    other_writes: u8,
    /// Whether a later holder has read a key.
    has_newer_token: bool,
    /// Whether the keys never had the versions of `write` at one moment.
    is_view_mixed: bool,
    /// Every pair of versions that the keys have had.
    moments: BTreeSet<[u64; 2]>,
    applied: Vec<Application>,
}

/// A write of the update that has changed the store.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Application {
    write: Write,
    before: [u64; 2],
    changed: Keys,
    follows_newer_token: bool,
}

/// A transition of the model.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// The client's next request succeeds.
    Perform,
    Compute(Keys),
    /// The client's write gets no reply, and stays in the network.
    LoseReply,
    Arrive(Write),
    OtherWrite(Keys),
    /// A later holder reads this key.
    ShowToken(usize),
    FallBack,
    /// The function outlasts the limit, and the client releases the locks.
    ReachLimit,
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

    /// The update has one operation ID. Another one stands for it once every key has forgotten it.
    fn operation_id(&self) -> Operation {
        let is_forgotten = |earlier: &&Application| {
            (0..2).all(|key| {
                !earlier.changed[key] || self.versions()[key] > earlier.before[key] + BOUNDS.window
            })
        };
        Operation(self.applied.iter().filter(is_forgotten).count() as u128)
    }
}

impl TwoKeysModel {
    fn token(self, has_locks: bool) -> Option<FencingToken> {
        let of_caller = self.has_lease.then_some(OWN_TOKEN);
        let of_fallback = has_locks.then_some(if self.has_lease { UNRELATED_TOKEN } else { OWN_TOKEN });
        if self.is(Mutant::ReplacesLease) {
            return of_fallback.or(of_caller);
        }
        fallback::sent_lease(of_caller, of_fallback)
    }

    fn is(self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn commit(self, state: &mut State, write: Write) -> Result<(), (usize, Refusal)> {
        let before = state.versions();
        let operation_id = state.operation_id();
        let token = self.token(write.has_locks);
        let puts = state.keys.iter_mut().enumerate().map(|(index, key)| Put {
            key,
            edit: if write.keys[index] { Edit::Set(()) } else { Edit::Check },
            fence: token.filter(|_| index == 0 || !self.is(Mutant::OneFence)).map(LockToken::unnamed),
            expected: (write.keys[index] || !self.is(Mutant::UncheckedRead)).then_some(write.expected[index]),
            yields: false,
        });
        let puts: Vec<_> = puts.collect();
        let reply = match self.is(Mutant::SeparateWrites) {
            true => puts.into_iter().try_for_each(|put| commit(vec![put], operation_id, 0).map(drop)),
            false => commit(puts, operation_id, 0).map(drop),
        };
        let changed = [0, 1].map(|key| state.versions()[key] != before[key]);
        if changed != NEITHER {
            let follows_newer_token = state.has_newer_token;
            state.applied.push(Application { write, before, changed, follows_newer_token });
        }
        reply
    }

    /// Sends one request. Returns `None` if the machine's step needs a further one.
    fn perform(self, state: &mut State) -> Option<Event> {
        let step = state.update.step();
        state.may_fall_back = self.falls_back && matches!(step, Step::Pause { reason: Retry::Conflict, .. });
        match step {
            Step::Release => {
                state.has_locks = false;
                Some(Event::Ready)
            }
            Step::Pause { reason: Retry::Lease, .. } => Some(Event::Failed),
            Step::Pause { .. } => Some(Event::Ready),
            _ if state.is_committing() => self.send(state),
            _ => self.read(state),
        }
    }

    fn send(self, state: &mut State) -> Option<Event> {
        match self.commit(state, state.write) {
            Ok(()) => Some(Event::Applied(0)),
            Err((_, Refusal::Fenced(seen))) => Some(Event::Fenced(seen)),
            Err(_) if state.delayed.contains(&state.write) && !self.is(Mutant::RefusingKeyOnly) => {
                state.is_resolving = true;
                None
            }
            Err((key, _)) => Some(Event::Version(state.versions()[key])),
        }
    }

    fn read(self, state: &mut State) -> Option<Event> {
        let step = state.update.step();
        let first = state.first_read.take();
        let token = self.token(state.has_locks);
        let key = &mut state.keys[usize::from(first.is_some())];
        if let Read::Fenced { seen } = key.read(token.filter(|_| step == Step::Read)) {
            return Some(Event::Fenced(seen));
        }
        let Some(first) = first else {
            state.first_read = Some(key.version());
            return None;
        };
        let versions = [first, key.version()];
        state.is_resolving = false;
        if step == Step::Read {
            state.write.expected = versions;
            state.is_view_mixed = !state.moments.contains(&versions);
        } else if state.write.keys == NEITHER
            && (versions == state.write.expected || self.is(Mutant::TrustFailure))
        {
            return Some(Event::Applied(0));
        }
        Some(Event::Version(joint_version(&versions)))
    }
}

impl Model for TwoKeysModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let attempts = BOUNDS.attempts + u32::from(self.falls_back);
        vec![State {
            update: Update::new(Bounds { attempts, ..BOUNDS }),
            first_read: None,
            is_resolving: false,
            may_fall_back: false,
            has_locks: false,
            write: Write::default(),
            delayed: BTreeSet::new(),
            keys: Default::default(),
            other_writes: 0,
            has_newer_token: false,
            is_view_mixed: false,
            moments: BTreeSet::from([[0, 0]]),
            applied: Vec::new(),
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(state.delayed.iter().copied().map(Action::Arrive));
        match state.update.step() {
            Step::Done(_) => return,
            Step::Compute => actions.extend([BOTH, SECOND, NEITHER].map(Action::Compute)),
            _ => actions.push(Action::Perform),
        }
        actions.extend(state.is_committing().then_some(Action::LoseReply));
        if state.other_writes < self.writes {
            actions.extend([FIRST, SECOND, BOTH].map(Action::OtherWrite));
        }
        if (self.has_lease || state.has_locks) && !state.has_newer_token {
            actions.extend([0, 1].map(Action::ShowToken));
        }
        if state.may_fall_back {
            actions.push(Action::FallBack);
        }
        if state.has_locks && state.update.step() == Step::Compute {
            actions.push(Action::ReachLimit);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Perform => {
                if let Some(event) = self.perform(&mut state) {
                    state.update.handle(event);
                }
            }
            Action::Compute(keys) => {
                state.write.keys = keys;
                state.write.has_locks = state.has_locks;
                state.update.handle(Event::Computed);
            }
            Action::LoseReply => {
                state.delayed.insert(state.write);
                state.update.handle(Event::Unanswered);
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
                state.has_newer_token = true;
                state.keys[key].read(Some(NEWER_TOKEN));
            }
            Action::FallBack => {
                state.may_fall_back = false;
                state.has_locks = true;
                state.update.note_fallback();
            }
            Action::ReachLimit => state.has_locks = false,
        }
        // Only the moments since the first read can match a view.
        if state.first_read.is_none() {
            state.moments.clear();
        }
        state.moments.insert(state.versions());
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("all-or-nothing", |_, state: &State| {
                state.applied.iter().all(|applied| applied.changed == applied.write.keys)
            }),
            Property::always("no-mixed-view", |_, state: &State| {
                state.applied.iter().all(|applied| applied.before == applied.write.expected)
                    && !(state.is_view_mixed && matches!(state.outcome(), Some(Outcome::Applied(_))))
            }),
            Property::always("at-most-once", |_, state: &State| state.applied.len() <= 1),
            Property::always("true-outcome", |_, state: &State| match state.outcome() {
                None => true,
                Some(Outcome::Unknown) => !state.delayed.is_empty(),
                Some(Outcome::Applied(_)) if state.write.keys != NEITHER => {
                    state.applied.iter().map(|applied| applied.write).eq([state.write])
                }
                Some(_) => state.applied.is_empty(),
            }),
            Property::always("late-holder-refused", |model: &Self, state: &State| {
                let is_fenced = |write: Write| model.has_lease || write.has_locks;
                !state.applied.iter().any(|applied| applied.follows_newer_token && is_fenced(applied.write))
            }),
            Property::sometimes("mixed-view-read", |_, state: &State| state.is_view_mixed),
            Property::sometimes("recomputed-after-doubt", |_, state: &State| {
                state.applied.iter().any(|applied| state.delayed.iter().any(|write| *write != applied.write))
            }),
        ];
        if self.falls_back {
            properties.extend([
                Property::always("locks-serve-one-attempt", |_, state: &State| {
                    let step = state.update.step();
                    let is_over = matches!(step, Step::Done(_) | Step::Pause { reason: Retry::Conflict, .. });
                    !(is_over && state.has_locks)
                }),
                Property::always("lost-locks-are-no-error", |model: &Self, state: &State| {
                    let has_failed = matches!(state.outcome(), Some(Outcome::Failed | Outcome::LeaseLost));
                    !has_failed || model.has_lease
                }),
                Property::sometimes("applied-under-locks", |_, state: &State| {
                    state.applied.iter().any(|applied| applied.write.has_locks)
                }),
            ]);
        }
        properties
    }
}

/// A step in words.
pub(crate) fn describe(before: &State, action: Action, after: &State) -> String {
    let names = |keys| match keys {
        NEITHER => "neither key",
        FIRST => "key A",
        SECOND => "key B",
        BOTH => "both keys",
    };
    let changed = names([0, 1].map(|key| before.versions()[key] != after.versions()[key]));
    let sentence = match action {
        Action::Perform if before.is_committing() => {
            format!("the client's write that expects versions {:?} changes {changed}", before.write.expected)
        }
        Action::Perform if matches!(before.update.step(), Step::Pause { .. }) => {
            "the client waits".to_owned()
        }
        Action::Perform if before.update.step() == Step::Release => {
            "the client releases the locks".to_owned()
        }
        Action::Perform => {
            let key = usize::from(before.first_read.is_some());
            format!(
                "the client reads {}, which has version {}",
                names([FIRST, SECOND][key]),
                before.versions()[key]
            )
        }
        Action::Compute(NEITHER) => "the client's function fails".to_owned(),
        Action::Compute(keys) => format!("the client's function computes {}", names(keys)),
        Action::LoseReply => "the client's write gets no reply".to_owned(),
        Action::Arrive(write) => {
            format!(
                "the unanswered write that expects versions {:?} arrives, and changes {changed}",
                write.expected
            )
        }
        Action::OtherWrite(_) => format!("another client writes {changed}"),
        Action::ShowToken(key) => format!("a later holder reads {}", names([FIRST, SECOND][key])),
        Action::FallBack => "the client obtains the locks of its keys".to_owned(),
        Action::ReachLimit => "the function outlasts the limit, and the client releases the locks".to_owned(),
    };
    match after.outcome().filter(|_| before.outcome().is_none()) {
        None => sentence,
        Some(Outcome::Applied(_)) => sentence + "; the update reports its function's result",
        Some(Outcome::Unknown) => sentence + "; the update reports an unknown outcome",
        Some(_) => sentence + "; the update reports that it was not applied",
    }
}
