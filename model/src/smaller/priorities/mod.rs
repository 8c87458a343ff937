//! A slow update holds its keys by the shipped [`priority`] rule, beside writers that never stop.
//!
//! Time passes in ticks of 5 s, and only when no step is due. A progress property is therefore a bound on a number
//! of ticks or runs. The slow update polls once in a tick, at the worst moment, so it need never see the gap between
//! two locked updates. Its function can raise an error or hang, and its process can die. Turns, values and lost
//! requests are omitted.

pub(crate) mod scenarios;

use std::time::Duration;

use redfence_proto::memory::priority::{self, Obstacle, Request};
use stateright::{Model, Property};

use crate::world::client;

const TICK: Duration = Duration::from_secs(5);
/// The ticks of one run of the slow function. That of a locked update takes at most one.
const RUN: u8 = 3;
/// The ticks for which a priority is renewed after a read.
const LIMIT: u8 = 3 * RUN;
/// The ticks for which a locked update waits for a priority.
const WAIT: u8 = 12;
const MAX_RUNS: u8 = 5;
/// The ticks for which a dead process may hold a key.
const GRACE: u8 = 2;

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct PriorityModel {
    /// Who else writes.
    pub workload: Workload,
    /// A wrong rule that the search must catch.
    pub mutant: Option<Mutant>,
}

/// The writers beside the slow update.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Workload {
    /// Two clients repeat locked updates of its key, and an agent repeats conditional writes.
    Contended,
    /// It has a second key, which the locked functions update too. Another update gets that key's priority once.
    Cycle,
    /// It runs under a lease that never ends, and so holds a reservation. Only the agent writes.
    Leader,
}

/// Wrong rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A priority lasts until its limit without renewal.
    WholeLimit,
    /// A call that fails leaves its key held.
    OutlastsCall,
    /// Locked updates ignore a priority.
    LocksAtOnce,
    /// An agent's write goes ahead of a priority.
    AgentOvertakes,
    /// A conflict ends a priority.
    ConflictEnds,
    /// No priority is taken while a key is reserved.
    NeverEarly,
    /// Priorities are taken one by one.
    OneByOne,
    /// Priorities are taken again and again while a key is reserved.
    AlwaysEarly,
    /// Nothing is renewed.
    NoRenewal,
    /// A priority is renewed without a limit.
    NoLimit,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Slow {
    Running { left: u8 },
    Waiting { request: Request, has_polled: bool },
    Hung,
    Dead,
    Failed,
    Applied,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Locked {
    Idle,
    Yielding { left: u8 },
    Queued,
    Holding { ticks: u8 },
}

/// The updates, and who holds the keys.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    slow: Slow,
    runs: u8,
    is_overtaken: bool,
    /// The ticks since the slow update began its run, began to wait, or stopped.
    age: u8,
    /// For each key, the ticks for which the slow update still holds it.
    held: [u8; 2],
    limit_left: u8,
    locked: [Locked; 2],
    /// The remaining ticks of the other update's priority, once it has taken it.
    rival: Option<u8>,
}

/// One step. An index is that of a client with locked updates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Time passes, and a running call renews what it holds.
    Tick,
    /// The slow update asks for its priorities, and reads if it may.
    Poll,
    /// The slow update writes.
    Write,
    /// Its function raises an error.
    Raise,
    /// Its function hangs.
    Hang,
    /// Its process dies.
    Die,
    /// A locked update begins, or ends its wait for the priority.
    Call(usize),
    /// A locked update gets the lock, and reserves the key.
    Lock(usize),
    /// A locked update writes, and releases the lock.
    Finish(usize),
    /// The agent reads and writes.
    AgentWrite,
    /// The other update takes the priority of the second key.
    Rival,
}

impl State {
    fn is_reserved(&self) -> bool {
        self.locked.iter().any(|locked| matches!(locked, Locked::Holding { .. }))
    }

    fn holds_nothing(&self) -> bool {
        self.held == [0; 2]
    }

    fn enter(&mut self, slow: Slow) {
        self.slow = slow;
        self.age = 0;
        self.is_overtaken = false;
    }

    fn note_write(&mut self) {
        self.is_overtaken = matches!(self.slow, Slow::Running { .. });
    }
}

impl PriorityModel {
    fn has_mutant(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn period(&self, limit_left: u8) -> u8 {
        match self.mutant {
            Some(Mutant::WholeLimit) => limit_left,
            _ => (priority::period(TICK * limit_left.into()).as_secs() / TICK.as_secs()) as u8,
        }
    }

    fn take(&self, state: &mut State) {
        let keys = if self.workload == Workload::Cycle { 2 } else { 1 };
        state.limit_left = LIMIT;
        state.held[..keys].fill(self.period(LIMIT));
    }

    fn delays_lock(&self, state: &State, left: u8) -> bool {
        let current = (state.held[0] > 0 && !self.has_mutant(Mutant::LocksAtOnce)).then_some(&());
        priority::delays_lock(&(), current, TICK * left.into())
    }

    fn poll(&self, state: &mut State, mut request: Request) {
        let obstacle = match (state.rival > Some(0), state.is_reserved()) {
            (true, _) => Obstacle::Update,
            (false, true) => Obstacle::Reservation,
            (false, false) => {
                self.take(state);
                state.runs = (state.runs + 1).min(MAX_RUNS + 1);
                return state.enter(Slow::Running { left: RUN });
            }
        };
        if request.takes_early(obstacle) && state.holds_nothing() {
            self.take(state);
        }
        match (self.mutant, obstacle) {
            (Some(Mutant::AlwaysEarly), Obstacle::Reservation) => self.take(state),
            (Some(Mutant::OneByOne), Obstacle::Update) => state.held[0] = self.period(LIMIT),
            _ => {}
        }
        state.slow = Slow::Waiting { request, has_polled: true };
    }

    fn write(&self, state: &mut State) {
        if !priority::outlasts_write(!self.has_mutant(Mutant::ConflictEnds), state.is_overtaken) {
            state.held = [0; 2];
        }
        let request = Request::new(!self.has_mutant(Mutant::NeverEarly));
        let waiting = Slow::Waiting { request, has_polled: false };
        state.enter(if state.is_overtaken { waiting } else { Slow::Applied });
    }

    fn tick(&self, state: &mut State) {
        let is_calling = matches!(state.slow, Slow::Running { .. } | Slow::Waiting { .. } | Slow::Hung);
        if self.workload != Workload::Leader && !self.has_mutant(Mutant::NoLimit) {
            state.limit_left = state.limit_left.saturating_sub(1);
        }
        for held in &mut state.held {
            *held = held.saturating_sub(1);
            if *held > 0 && is_calling && !self.has_mutant(Mutant::NoRenewal) {
                *held = self.period(state.limit_left);
            }
        }
        state.age = (state.age + 1).min(LIMIT + 1);
        state.rival = state.rival.map(|left| left.saturating_sub(1));
        match &mut state.slow {
            Slow::Running { left } => *left = left.saturating_sub(1),
            Slow::Waiting { has_polled, .. } => *has_polled = false,
            _ => {}
        }
        for locked in &mut state.locked {
            match locked {
                Locked::Yielding { left } => *left -= 1,
                Locked::Holding { ticks } => *ticks = (*ticks + 1).min(LIMIT + 2),
                Locked::Idle | Locked::Queued => {}
            }
        }
    }

    /// The step that a client with locked updates can take, and whether it is due.
    fn locked_step(&self, state: &State, who: usize) -> Option<(Action, bool)> {
        match state.locked[who] {
            Locked::Idle => (self.workload != Workload::Leader).then_some((Action::Call(who), false)),
            Locked::Yielding { left } => {
                (!self.delays_lock(state, left)).then_some((Action::Call(who), true))
            }
            Locked::Queued => (!state.is_reserved()).then_some((Action::Lock(who), true)),
            Locked::Holding { ticks } => (state.held[1] == 0).then_some((Action::Finish(who), ticks > 0)),
        }
    }
}

impl Model for PriorityModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = State {
            slow: Slow::Running { left: RUN },
            runs: 1,
            is_overtaken: false,
            age: 0,
            held: [0; 2],
            limit_left: 0,
            locked: [Locked::Idle; 2],
            rival: None,
        };
        if self.workload == Workload::Leader {
            self.take(&mut state);
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let is_free = !state.is_reserved() && state.rival <= Some(0);
        let slow = match state.slow {
            Slow::Running { left: 0 } if state.is_overtaken || is_free => Some((Action::Write, true)),
            Slow::Waiting { has_polled: false, .. } => Some((Action::Poll, true)),
            Slow::Running { .. } | Slow::Waiting { .. } => None,
            // The slow update has no further effect.
            _ if state.holds_nothing() => return,
            _ => None,
        };
        let steps = [slow, self.locked_step(state, 0), self.locked_step(state, 1)];
        actions.extend(steps.iter().flatten().map(|(action, _)| action));
        if !steps.iter().flatten().any(|(_, is_due)| *is_due) {
            actions.push(Action::Tick);
        }
        match state.slow {
            Slow::Running { left: 1.. } => actions.extend([Action::Raise, Action::Hang, Action::Die]),
            Slow::Running { .. } | Slow::Waiting { .. } => actions.push(Action::Die),
            _ => {}
        }
        if !state.is_reserved() && (state.held[0] == 0 || self.has_mutant(Mutant::AgentOvertakes)) {
            actions.push(Action::AgentWrite);
        }
        if self.workload == Workload::Cycle && state.rival.is_none() && state.held[1] == 0 {
            actions.push(Action::Rival);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Tick => self.tick(&mut next),
            Action::Poll => {
                let Slow::Waiting { request, .. } = state.slow else { return None };
                self.poll(&mut next, request);
            }
            Action::Write => self.write(&mut next),
            Action::Raise => {
                next.enter(Slow::Failed);
                if !self.has_mutant(Mutant::OutlastsCall) {
                    next.held = [0; 2];
                }
            }
            Action::Hang => next.slow = Slow::Hung,
            Action::Die => next.enter(Slow::Dead),
            Action::Call(who) if state.locked[who] == Locked::Idle && self.delays_lock(state, WAIT) => {
                next.locked[who] = Locked::Yielding { left: WAIT };
            }
            Action::Call(who) => next.locked[who] = Locked::Queued,
            Action::Lock(who) => next.locked[who] = Locked::Holding { ticks: 0 },
            Action::Finish(who) => {
                next.locked[who] = Locked::Idle;
                next.note_write();
            }
            Action::AgentWrite => next.note_write(),
            Action::Rival => next.rival = Some(1),
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("key-freed-with-call", |_, state: &State| {
                !matches!(state.slow, Slow::Failed | Slow::Applied) || state.holds_nothing()
            }),
            Property::always("key-freed-after-death", |_, state: &State| {
                state.slow != Slow::Dead || state.age < GRACE || state.holds_nothing()
            }),
            Property::sometimes("dies-holding-key", |_, state: &State| {
                state.slow == Slow::Dead && !state.holds_nothing()
            }),
        ];
        properties.extend(match self.workload {
            Workload::Contended => vec![
                Property::always("five-runs", |_, state: &State| state.runs <= MAX_RUNS),
                Property::always("next-run-begins", |_, state: &State| {
                    !matches!(state.slow, Slow::Running { .. } | Slow::Waiting { .. }) || state.age <= 2 * RUN
                }),
                Property::always("key-freed-at-limit", |_, state: &State| {
                    state.slow != Slow::Hung || state.age < LIMIT || state.holds_nothing()
                }),
                Property::sometimes("applied-in-third-run", |_, state: &State| {
                    state.slow == Slow::Applied && state.runs == 3
                }),
            ],
            Workload::Cycle => vec![
                Property::always("all-priorities-or-none", |_, state: &State| state.held[0] == state.held[1]),
                Property::always("cycle-ends", |_, state: &State| {
                    !state.locked.contains(&Locked::Holding { ticks: LIMIT + 2 })
                }),
                Property::sometimes("cycle-lasts-until-limit", |_, state: &State| {
                    state.locked.contains(&Locked::Holding { ticks: LIMIT })
                }),
            ],
            Workload::Leader => vec![Property::always("one-run", |_, state: &State| state.runs == 1)],
        });
        properties
    }
}

/// Describes a step for a trace.
pub fn describe(action: Action, after: &State) -> String {
    let step = match (action, after.slow) {
        (Action::Tick, _) => "5 s pass".to_owned(),
        (Action::Poll, Slow::Running { .. }) => format!("the slow update begins run {}", after.runs),
        (Action::Poll, _) => "the slow update must wait".to_owned(),
        (Action::Write, Slow::Applied) => "the slow update is applied".to_owned(),
        (Action::Write, _) => "the slow update meets a conflict".to_owned(),
        (Action::Raise, _) => "the slow function raises an error".to_owned(),
        (Action::Hang, _) => "the slow function hangs".to_owned(),
        (Action::Die, _) => "the slow update's process dies".to_owned(),
        (Action::Call(who), _) if after.locked[who] == Locked::Queued => {
            format!("{} asks for the lock", client(who))
        }
        (Action::Call(who), _) => format!("{} waits for the priority", client(who)),
        (Action::Lock(who), _) => format!("{} gets the lock, and reserves the key", client(who)),
        (Action::Finish(who), _) => format!("{} writes, and releases the lock", client(who)),
        (Action::AgentWrite, _) => "the agent writes".to_owned(),
        (Action::Rival, _) => "another update takes the priority of the second key".to_owned(),
    };
    if after.holds_nothing() { step } else { format!("{step}; the slow update holds the key") }
}
