//! Two candidates and an observer run the shipped machines of leader election (`R25`) on an abstract lock.
//!
//! The lock is exclusive and its tokens increase, which the other models check. A lease can end at any time,
//! also before its candidate learns of the grant. A term's work ends at any time after it is cancelled. A
//! reading can fail, or show any earlier term.

pub(crate) mod scenarios;

use redfence_proto::primitives::leadership::{Candidacy, Change, Input, Observer, Reading, Step};
use redfence_proto::{FencingToken, Timestamp};
use stateright::{Model, Property};

/// The time at which a reported leader's lock expires. The observer gets each reading either before or at
/// this time.
const EXPIRY: Timestamp = Timestamp::from_millis(1);

/// The model's bounds.
#[derive(Clone, Copy, Debug)]
pub struct LeadershipModel {
    /// The number of grants.
    pub grants: u64,
    /// A wrong variant, if any.
    pub mutant: Option<Mutant>,
}

/// A deliberate mistake in the code that drives the state machines.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A grant is not checked against the clock.
    TrustsGrant,
    /// Cancelled work is not waited for.
    SkipsWait,
    /// A loss ends the candidacy.
    GivesUp,
    /// The observer starts afresh whenever there is no leader.
    ForgetsTerms,
}

/// The lock, the candidates and the observer.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct State {
    /// The candidate with the valid lease, whose token is `granted`.
    holder: Option<usize>,
    granted: u64,
    candidates: [Candidate; 2],
    observer: Observer,
    newest_reported: u64,
    /// The property that the last step broke.
    violated: Option<&'static str>,
    led_again: bool,
    reported_vacancy: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Candidate {
    machine: Candidacy,
    /// The application has not resigned since it last campaigned.
    is_campaigning: bool,
    /// The lock was granted, and the machine does not know yet.
    has_unseen_grant: bool,
    is_working: bool,
    has_lost: bool,
}

/// One step. The index is that of a candidate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// The lock is granted.
    Grant(usize),
    /// The holder's lease ends.
    Expire,
    /// The work of a term ends.
    Finish(usize),
    /// A candidate's machine gets an input.
    Handle(usize, Input),
    /// The observer gets a reading at this time.
    Read(Timestamp, Reading),
}

impl LeadershipModel {
    fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn handle(&self, state: &mut State, index: usize, input: Input) {
        let candidate = &mut state.candidates[index];
        let valid = state.holder == Some(index);
        let led = candidate.machine.step() == Step::Lead;
        candidate.machine.handle(input);
        match input {
            Input::Campaign | Input::Resign => candidate.is_campaigning = input == Input::Campaign,
            Input::Granted { .. } => candidate.has_unseen_grant = false,
            Input::Lost if self.has(Mutant::GivesUp) => candidate.machine.handle(Input::Resign),
            Input::Lost => candidate.has_lost = true,
            Input::Released if valid => {
                state.holder = None;
                state.violated = candidate.is_working.then_some("work-ends-before-release");
            }
            Input::WorkEnded | Input::Released => {}
        }
        if !led && candidate.machine.step() == Step::Lead {
            let overlaps = candidate.is_working.then_some("work-ends-before-next-term");
            state.violated = overlaps.or((!valid).then_some("term-starts-valid"));
            state.led_again |= candidate.has_lost;
            candidate.is_working = true;
        }
    }

    fn read(&self, state: &mut State, now: Timestamp, reading: Reading) {
        match state.observer.handle(now, reading) {
            Some(Change::Leader(token)) => {
                state.violated = (token.get() < state.newest_reported).then_some("terms-reported-in-order");
                state.newest_reported = token.get();
            }
            Some(Change::NoLeader) if self.has(Mutant::ForgetsTerms) => state.observer = Observer::default(),
            Some(Change::NoLeader) => state.reported_vacancy |= state.newest_reported > 0,
            None => {}
        }
    }
}

impl Model for LeadershipModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(state.holder.map(|_| Action::Expire));
        for (index, candidate) in state.candidates.iter().enumerate() {
            let valid = state.holder == Some(index);
            let step = candidate.machine.step();
            let is_free = state.holder.is_none() && state.granted < self.grants;
            let handle = |input| Action::Handle(index, input);
            actions.push(handle(if candidate.is_campaigning { Input::Resign } else { Input::Campaign }));
            actions.extend((candidate.is_working && step != Step::Lead).then_some(Action::Finish(index)));
            actions.extend(match step {
                _ if candidate.has_unseen_grant => {
                    Some(handle(Input::Granted { valid: valid || self.has(Mutant::TrustsGrant) }))
                }
                Step::Acquire if is_free => Some(Action::Grant(index)),
                Step::Lead if !valid => Some(handle(Input::Lost)),
                Step::StopWork if !candidate.is_working || self.has(Mutant::SkipsWait) => {
                    Some(handle(Input::WorkEnded))
                }
                Step::Release => Some(handle(Input::Released)),
                _ => None,
            });
        }
        let term = |token| Reading::Leader { token: FencingToken::from_wire(token), until: EXPIRY };
        for reading in (1..=state.granted).map(term).chain([Reading::Vacant, Reading::Failed]) {
            actions.extend([Timestamp::ORIGIN, EXPIRY].map(|now| Action::Read(now, reading)));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = State { violated: None, ..state.clone() };
        match action {
            Action::Grant(index) => {
                next.holder = Some(index);
                next.granted = state.granted + 1;
                next.candidates[index].has_unseen_grant = true;
            }
            Action::Expire => next.holder = None,
            Action::Finish(index) => next.candidates[index].is_working = false,
            Action::Handle(index, input) => self.handle(&mut next, index, input),
            Action::Read(now, reading) => self.read(&mut next, now, reading),
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        macro_rules! never_violated {
            ($name:literal) => {
                Property::always($name, |_, state: &State| state.violated != Some($name))
            };
        }
        vec![
            never_violated!("term-starts-valid"),
            never_violated!("work-ends-before-release"),
            never_violated!("work-ends-before-next-term"),
            never_violated!("terms-reported-in-order"),
            Property::always("keeps-campaigning", |_, state: &State| {
                state
                    .candidates
                    .iter()
                    .all(|candidate| !candidate.is_campaigning || candidate.machine.step() != Step::Idle)
            }),
            Property::always("idle-holds-nothing", |_, state: &State| {
                let holder = state.holder.map(|index| state.candidates[index]);
                holder.is_none_or(|candidate| {
                    candidate.has_unseen_grant
                        || !matches!(candidate.machine.step(), Step::Idle | Step::Acquire)
                })
            }),
            Property::sometimes("leads-again-after-a-loss", |_, state: &State| state.led_again),
            Property::sometimes("no-leader-is-reported", |_, state: &State| state.reported_vacancy),
        ]
    }
}
