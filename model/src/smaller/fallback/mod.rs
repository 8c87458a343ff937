//! Updates of two keys starve beside clients that never stop, and follow the shipped
//! [`fallback`](redfence_proto::memory::fallback) rule.
//!
//! Time passes in ticks of 5 s, and only when no step is due, so progress is a bound on ticks and runs. An update polls
//! for its priorities once in a tick, at the worst moment. Each lock has a fair wait list. Turns, early priorities and
//! failures are omitted: the `priorities` model has the last two, and `updates` has the outcomes.

pub(crate) mod scenarios;
mod state;
mod steps;
mod workloads;

use redfence_proto::memory::fallback::MAX_LOCK_WAIT;
use stateright::{Model, Property};

use crate::world::client;
use state::{Call, Phase, State};
use steps::{FallbackModel, MAX_RUNS, ticks};

/// One step. An index is that of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    Tick,
    Call(usize),
    Poll(usize),
    Lock(usize),
    /// The time for the locks is over.
    Miss(usize),
    Write(usize),
    /// The function begins to wait for the lock of the first client's caller.
    Block(usize),
    /// The first client's function hangs.
    Hang,
}

impl FallbackModel {
    /// The step that the client must take before time passes.
    fn due_step(&self, state: &State, who: usize) -> Option<Action> {
        let call = &state.calls[who];
        match call.phase {
            Phase::Waiting { is_refused: false, .. } => Some(Action::Poll(who)),
            Phase::Locking { .. } if self.next_state(state, Action::Lock(who)).is_some() => {
                Some(Action::Lock(who))
            }
            Phase::Locking { left: Some(0), .. } => Some(Action::Miss(who)),
            Phase::Running { left: 0 } => {
                let is_answered =
                    call.is_overtaken || self.has_lease(state, who) || self.obstacle(state, who).is_none();
                is_answered.then_some(Action::Write(who))
            }
            _ => None,
        }
    }
}

impl Model for FallbackModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let calls = vec![Call::new(Phase::Idle); self.clients.len()];
        vec![State { calls, keys: Default::default(), age: 0, lock_wait: 0, has_missed_lock: false }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let first = &state.calls[0];
        // The first client has no further effect.
        if matches!(first.phase, Phase::Ended | Phase::Hung) && !state.is_queued(0) {
            return;
        }
        actions.extend((0..self.clients.len()).filter_map(|who| self.due_step(state, who)));
        if actions.is_empty() {
            actions.push(Action::Tick);
        }
        for (who, call) in state.calls.iter().enumerate() {
            match call.phase {
                // Of two equal clients that are idle, it makes no difference which calls.
                Phase::Idle
                    if who > 0
                        && self.clients[who - 1] == self.clients[who]
                        && state.calls[who - 1] == *call => {}
                Phase::Idle => actions.push(Action::Call(who)),
                Phase::Running { .. } if self.clients[who].needs_callers_lock => {
                    actions.push(Action::Block(who));
                }
                _ => {}
            }
        }
        if first.locked_for == Some(0) && first.phase != Phase::Hung && self.workload.obtains_locks() {
            actions.push(Action::Hang);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Tick => self.tick(&mut next),
            Action::Call(who) => self.begin_call(&mut next, who),
            Action::Poll(who) => {
                let Phase::Waiting { has_waited, .. } = state.calls[who].phase else { return None };
                self.poll(&mut next, who, has_waited);
            }
            Action::Lock(who) => self.lock(&mut next, who),
            Action::Miss(who) => self.miss(&mut next, who),
            Action::Write(who) => self.write(&mut next, who),
            Action::Block(who) => next.calls[who].phase = Phase::Blocked,
            Action::Hang => next.calls[0].phase = Phase::Hung,
        }
        if !matches!(next.calls[0].phase, Phase::Locking { .. }) {
            next.lock_wait = 0;
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("locks-freed-at-limit", |model: &Self, state: &State| {
                state.calls[0].locked_for <= Some(model.limit(0))
            }),
            Property::always("all-locks-or-none", |_, state: &State| {
                let first = &state.calls[0];
                let is_locking = matches!(first.phase, Phase::Locking { .. });
                is_locking || first.locked_for.is_some() || !state.is_queued(0)
            }),
            Property::always("lock-wait-ends", |_, state: &State| state.lock_wait <= ticks(MAX_LOCK_WAIT)),
            Property::sometimes("runs-under-locks", |_, state: &State| state.calls[0].locked_for.is_some()),
        ];
        if self.workload.bound().is_some() {
            properties.push(Property::always("update-ends", |model: &Self, state: &State| {
                Some(state.age) <= model.workload.bound()
            }));
            properties.push(Property::always("five-runs", |_, state: &State| {
                state.calls.iter().all(|call| call.runs <= MAX_RUNS)
            }));
        }
        if self.workload.obtains_locks() {
            properties.push(Property::always("locks-obtained", |_, state: &State| !state.has_missed_lock));
        }
        properties
    }
}

/// Describes a step for a trace.
fn describe(action: Action, after: &State) -> String {
    let (who, step) = match action {
        Action::Tick => return "5 s pass".to_owned(),
        Action::Hang => (0, "hangs in its function"),
        Action::Call(who) => (who, "calls"),
        Action::Poll(who) => (who, "asks for its priorities"),
        Action::Lock(who) => (who, "asks for its next lock"),
        Action::Miss(who) => (who, "has waited 30 s for its locks"),
        Action::Write(who) => (who, "writes"),
        Action::Block(who) => (who, "waits for the lock of the first client's caller"),
    };
    let call = &after.calls[who];
    let result = match call.phase {
        Phase::Idle | Phase::Ended => ", and is done".to_owned(),
        Phase::Waiting { .. } => ", and waits for its priorities".to_owned(),
        Phase::Locking { position, .. } => format!(", and has {position} of its locks"),
        Phase::Running { .. } if call.runs > 0 => format!(", and begins run {}", call.runs),
        Phase::Running { .. } => ", and runs its function".to_owned(),
        Phase::Blocked | Phase::Hung => String::new(),
    };
    format!("{} {step}{result}", client(who))
}
