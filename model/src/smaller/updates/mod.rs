//! One update of shared memory, decided by the shipped [`Update`] machine.
//!
//! The environment stands for all other clients: at any moment it may write the key, end the lease,
//! or show the store a newer token. Replies are lost, and an unanswered write may arrive at any later
//! time, even after the update has returned. The store remembers only [`Bounds::window`] operations,
//! and drops them with age.

pub(crate) mod scenarios;

use std::collections::BTreeSet;

use redfence_proto::FencingToken;
use redfence_proto::memory::REMEMBERED_FOR;
use redfence_proto::memory::update::{Bounds, Event, Outcome, Step, Update};
use stateright::{Model, Property};

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct UpdateModel {
    /// The machine's bounds. The store uses the same window.
    pub bounds: Bounds,
    /// Writes by other clients.
    pub writes: u8,
    /// Requests that fail, go unanswered or meet a reservation.
    pub faults: u8,
    /// A wrong rule that the search must catch.
    pub mutant: Option<Mutant>,
}

/// Wrong rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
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
}

/// A write of the update.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Write {
    expected: u64,
    token: Option<u64>,
    /// Which run of the caller's function produced the value.
    run: u8,
}

/// The client, the lock, the network and the key.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    update: Update,
    runs: u8,
    /// The client's token, until it releases.
    token: Option<u64>,
    /// The lock's latest token. The client's lease has ended if `token` is smaller.
    latest_token: u64,
    delayed: BTreeSet<Write>,
    version: u64,
    max_seen_token: u64,
    /// Each application of the update: the version that it produced, and the run.
    applied: Vec<(u64, u8)>,
    writes: u8,
    faults: u8,
    /// Whether a write went unanswered.
    has_unanswered_write: bool,
    /// Whether the store has dropped the update's operation ID because of its age.
    operation_id_expired: bool,
}

/// A transition of the model.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// The client's step succeeds.
    Perform,
    /// The client's step ends with this event. An unanswered or cancelled write stays in the network.
    Fault(Event),
    /// An unanswered write reaches the store.
    Arrive(Write),
    /// Another client writes.
    OtherWrite,
    /// The lease ends, and another client acquires the lock.
    EndLease,
    /// The new holder presents its token to the store.
    ShowToken,
    /// The applied write becomes so old that the store drops its operation ID.
    Expire,
}

impl State {
    fn outcome(&self) -> Option<Outcome> {
        let Step::Done(outcome) = self.update.step() else { return None };
        Some(outcome)
    }

    fn lease_ended(&self) -> bool {
        self.token.is_some_and(|token| token < self.latest_token)
    }

    fn read(&mut self, token: Option<u64>) -> Event {
        if token.is_some_and(|token| token < self.max_seen_token) {
            return Event::Fenced(FencingToken::from_wire(self.max_seen_token));
        }
        self.max_seen_token = token.unwrap_or(self.max_seen_token);
        Event::Version(self.version)
    }

    fn write(&mut self, write: Write, window: u64) -> Event {
        if let Some(&(version, _)) = self.applied.iter().find(|(at, _)| self.version < at + window)
            && !self.operation_id_expired
        {
            return Event::Applied(version);
        }
        let found = self.read(write.token);
        if found != Event::Version(write.expected) {
            return found;
        }
        self.version += 1;
        self.applied.push((self.version, write.run));
        Event::Applied(self.version)
    }

    fn perform(&mut self, window: u64) -> Event {
        match self.update.step() {
            Step::Acquire => {
                self.latest_token += 1;
                self.token = Some(self.latest_token);
                Event::Acquired(Some(FencingToken::from_wire(self.latest_token)))
            }
            Step::Read => self.read(self.token),
            Step::Verify => self.read(None),
            Step::Compute => {
                self.runs += 1;
                Event::Computed
            }
            Step::Write { expected } => {
                self.write(Write { expected, token: self.token, run: self.runs }, window)
            }
            Step::Release => {
                self.token = None;
                Event::Ready
            }
            Step::Pause { .. } | Step::Done(_) => Event::Ready,
        }
    }

    fn fault(&mut self, event: Event, mutant: Option<Mutant>) -> Event {
        self.faults += u8::from(matches!(event, Event::Unanswered | Event::Unavailable | Event::Reserved));
        let Step::Write { expected } = self.update.step() else { return event };
        if matches!(event, Event::Unanswered | Event::LeaseEnded) {
            self.has_unanswered_write = true;
            self.delayed.insert(Write { expected, token: self.token, run: self.runs });
        }
        match (mutant, event) {
            (Some(Mutant::DropWrite), Event::LeaseEnded) => {
                Event::Fenced(FencingToken::from_wire(self.latest_token))
            }
            (Some(Mutant::ReservationAsConflict), Event::Reserved) => Event::Version(self.version),
            _ => event,
        }
    }
}

impl Model for UpdateModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let window = match self.mutant {
            Some(Mutant::TrustRefusal) => u64::MAX,
            Some(Mutant::WindowTooWide) => self.bounds.window + 1,
            _ => self.bounds.window,
        };
        vec![State {
            update: Update::new(Bounds { window, ..self.bounds }),
            runs: 0,
            token: None,
            latest_token: 0,
            delayed: BTreeSet::new(),
            version: 0,
            max_seen_token: 0,
            applied: Vec::new(),
            writes: 0,
            faults: 0,
            has_unanswered_write: false,
            operation_id_expired: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(state.delayed.iter().copied().map(Action::Arrive));
        actions.extend((state.writes < self.writes).then_some(Action::OtherWrite));
        if state.outcome().is_some() {
            return;
        }
        let step = state.update.step();
        let writes = matches!(step, Step::Write { .. });
        let requests = writes || matches!(step, Step::Read | Step::Verify);
        let faulty = requests && state.faults < self.faults;
        let current = step == Step::Write { expected: state.version };
        let possible = [
            (Action::Perform, true),
            (Action::Expire, !state.applied.is_empty() && !state.operation_id_expired),
            (Action::EndLease, state.token == Some(state.latest_token)),
            (Action::ShowToken, state.lease_ended() && state.max_seen_token < state.latest_token),
            (Action::Fault(Event::LeaseEnded), state.lease_ended() && (step.ends_with_lease() || writes)),
            (Action::Fault(Event::Failed), requests || matches!(step, Step::Acquire | Step::Compute)),
            (Action::Fault(Event::Kept), step == Step::Compute),
            (Action::Fault(Event::Unanswered), faulty),
            (Action::Fault(Event::Unavailable), faulty),
            (Action::Fault(Event::Reserved), faulty && current && state.token.is_none()),
        ];
        actions.extend(possible.into_iter().filter_map(|(action, enabled)| enabled.then_some(action)));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        if state.operation_id_expired && self.mutant != Some(Mutant::IgnoreAge) {
            state.update.note_write_age(REMEMBERED_FOR);
        }
        match action {
            Action::Perform => {
                let event = state.perform(self.bounds.window);
                state.update.handle(event);
            }
            Action::Fault(event) => {
                let event = state.fault(event, self.mutant);
                state.update.handle(event);
            }
            // The write stays in the network, which covers any number of copies.
            Action::Arrive(write) => _ = state.write(write, self.bounds.window),
            Action::OtherWrite => (state.writes, state.version) = (state.writes + 1, state.version + 1),
            Action::EndLease => state.latest_token += 1,
            Action::ShowToken => state.max_seen_token = state.latest_token,
            Action::Expire => state.operation_id_expired = true,
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("at-most-once", |_, state: &State| state.applied.len() <= 1),
            Property::always("true-outcome", |_, state: &State| match state.outcome() {
                None => true,
                Some(Outcome::Unknown) => state.has_unanswered_write,
                Some(Outcome::Applied(version)) => state.applied == [(version, state.runs)],
                Some(Outcome::TokensBehind { .. }) => false,
                Some(_) => state.applied.is_empty(),
            }),
            Property::always("lock-released", |_, state: &State| {
                state.outcome().is_none() || state.token.is_none()
            }),
            Property::sometimes("recomputed-after-doubt", |_, state: &State| {
                state.delayed.iter().any(|write| write.run < state.runs)
                    && matches!(state.outcome(), Some(Outcome::Applied(_)))
            }),
            Property::sometimes("applied-and-forgotten", |model: &Self, state: &State| {
                state.outcome() == Some(Outcome::Unknown)
                    && state.applied.iter().any(|(at, _)| state.version >= at + model.bounds.window)
            }),
        ]
    }
}

/// A step in words. `window` is the number of operations that the store remembers.
pub fn describe(before: &State, action: Action, after: &State, window: u64) -> String {
    let step = before.update.step();
    let answer = |event| match event {
        Event::Applied(version) if after.version > before.version => {
            format!("is applied as version {version}")
        }
        Event::Applied(version) => format!("is recognized as already applied in version {version}"),
        Event::Version(version) => format!("is refused, because the version is {version}"),
        _ => format!("is refused, because the store has seen token {}", before.max_seen_token),
    };
    let request = match step {
        Step::Acquire => "the client's acquisition".into(),
        Step::Read => "the client's read".into(),
        Step::Verify => "the client's read to settle its unanswered write".into(),
        Step::Write { expected } => format!("the client's write that expects version {expected}"),
        _ => "the client's function".to_owned(),
    };
    let sentence = match (action, step) {
        (Action::Perform, Step::Acquire) => {
            format!("the client acquires the lock with token {}", after.latest_token)
        }
        (Action::Perform, Step::Compute) => "the client's function computes a new value".into(),
        (Action::Perform, Step::Release) => "the client releases the lock".into(),
        (Action::Perform, Step::Pause { .. } | Step::Done(_)) => "the client waits before it retries".into(),
        (Action::Perform, _) => match (step, before.clone().perform(window)) {
            (Step::Read | Step::Verify, Event::Version(version)) => {
                format!("{request} returns version {version}")
            }
            (_, event) => format!("{request} {}", answer(event)),
        },
        (Action::Fault(Event::Unanswered), _) => format!("{request} gets no reply"),
        (Action::Fault(Event::Unavailable), _) => format!("{request} finds the store unavailable"),
        (Action::Fault(Event::Reserved), _) => format!("{request} is refused, because the key is reserved"),
        (Action::Fault(Event::LeaseEnded), _) => format!("{request} is interrupted by the end of the lease"),
        (Action::Fault(Event::Kept), _) => format!("{request} leaves the value as it is"),
        (Action::Fault(_), _) => format!("{request} fails"),
        (Action::Arrive(write), _) => {
            let answer = answer(before.clone().write(write, window));
            format!("the unanswered write that expects version {} arrives, and {answer}", write.expected)
        }
        (Action::OtherWrite, _) => format!("another client writes version {}", after.version),
        (Action::EndLease, _) => {
            format!("the lease ends, and another client gets token {}", after.latest_token)
        }
        (Action::ShowToken, _) => format!("the new holder reads with token {}", after.max_seen_token),
        (Action::Expire, _) => {
            "so much time passes that the store forgets the applied write's operation ID".into()
        }
    };
    match after.outcome().filter(|_| before.outcome().is_none()) {
        None => sentence,
        Some(Outcome::Applied(version)) => format!("{sentence}; the update reports version {version}"),
        Some(Outcome::Unknown) => sentence + "; the update reports an unknown outcome",
        Some(_) => sentence + "; the update reports that nothing was written",
    }
}
