//! Three tasks update one key, with the shipped [`Queue`] and [`Update`] machines.
//!
//! A request takes effect in one step, and its reply arrives in another. Tasks can be cancelled or stop
//! waiting, another process can write or take the lock, and an unanswered write can arrive at any later time.
//! The clock stands still: the queue's time limits could only restrict a handover, or end a wait. If all tasks are
//! adaptive, their functions can also be slow, which decides whether later tasks begin with the lock.

pub(crate) mod scenarios;

use std::collections::BTreeSet;
use std::time::Duration;

use redfence_proto::memory::update::queue::{Handover, Limits, Queue, Ticket};
use redfence_proto::memory::update::{Bounds, Event, Outcome, Start, Step, Update};
use redfence_proto::{FencingToken, Timestamp};
use stateright::{Model, Property};

use crate::world::client;

const NOW: Timestamp = Timestamp::ORIGIN;

const SLOW: Duration = Duration::from_secs(1);

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct UpdateQueueModel {
    /// [`Bounds::lock_after`] for each task, in the order of their calls.
    pub lock_after: [Option<u32>; 3],
    /// [`Limits::updates`].
    pub updates: u32,
    /// How many actions other than `Call`, `Perform`, `Keep` and `Arrive` can occur.
    pub faults: u8,
    /// A wrong rule that the search must catch.
    pub mutant: Option<Mutant>,
}

/// Wrong rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A task inherits a value even if it joined after the request for that value was sent.
    InheritsLate,
    /// A task passes on the value from before its update, but with the version that its write produced.
    PassesInput,
    /// A lease that nobody inherits is not released.
    LeaksLease,
    /// A task that leaves a stalled queue begins without the lock.
    LeavesUnlocked,
    /// Later tasks begin with the lock after any function has needed it.
    LocksAfterQuick,
}

/// The tasks, their queue, the lock and the key. A value is represented by the version that it had.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct State {
    tasks: Vec<Task>,
    queue: Option<Queue>,
    /// The value and the token that the previous task offers to its successor.
    offer: (u64, Option<u64>),
    /// The lock's latest token. `lease_users` counts the tasks that have used it.
    latest_token: u64,
    lease_users: u32,
    /// Whether this process holds the lock with `latest_token`.
    held: bool,
    version: u64,
    max_seen_token: u64,
    delayed: BTreeSet<Write>,
    faults: u8,
    lost_update: bool,
    /// Whether the next call begins with the lock.
    locks_first: bool,
    has_slow_run: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Task {
    update: Update,
    phase: Phase,
    ticket: Option<Ticket>,
    token: Option<u64>,
    /// The key's version when the task called.
    called_at: u64,
    input: u64,
    inherited: Handover,
    applied: Option<u64>,
    /// Whether it has stopped waiting for the function of another task, and may lock.
    was_stalled: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Phase {
    Waiting,
    Running,
    Answered(Event),
    Cancelled,
}

/// A write of a task.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Write {
    task: usize,
    expected: u64,
    input: u64,
    token: Option<u64>,
}

/// One transition. A number identifies a task.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// The next task calls, and joins the queue.
    Call,
    /// The task starts at the head of the queue, performs a step, or receives a reply.
    Perform(usize),
    /// The task's function leaves the value unchanged.
    Keep(usize),
    /// The task's function takes long.
    Slow(usize),
    /// The task's step ends with this event.
    Fault(usize, Event),
    /// The task leaves the queue, and proceeds on its own.
    StopWaiting(usize),
    /// The task's future is dropped.
    Cancel(usize),
    /// An unanswered write reaches the store.
    Arrive(Write),
    /// Another process writes.
    OtherWrite,
    /// The lease ends, and another process reads with a newer token.
    EndLease,
}

impl Task {
    fn outcome(&self) -> Option<Outcome> {
        let Step::Done(outcome) = self.update.step() else { return None };
        Some(outcome)
    }

    fn has_ended(&self) -> bool {
        self.phase == Phase::Cancelled || self.outcome().is_some()
    }
}

impl State {
    fn read(&mut self, token: Option<u64>) -> Event {
        self.max_seen_token = self.max_seen_token.max(token.unwrap_or(0));
        match token {
            Some(token) if token < self.max_seen_token => {
                Event::Fenced(FencingToken::from_wire(self.max_seen_token))
            }
            _ => Event::Version(self.version),
        }
    }

    fn write(&mut self, write: Write) -> Event {
        if self.tasks[write.task].applied.is_none()
            && self.read(write.token) == Event::Version(write.expected)
        {
            self.lost_update |= write.input != self.version;
            self.version += 1;
            self.tasks[write.task].applied = Some(self.version);
        }
        self.tasks[write.task].applied.map_or_else(|| self.read(write.token), Event::Applied)
    }

    /// The task's write, if one is on its way to the store.
    fn pending_write(&self, index: usize) -> Option<Write> {
        let task = &self.tasks[index];
        let Phase::Running = task.phase else { return None };
        let Step::Write { expected } = task.update.step() else { return None };
        Some(Write { task: index, expected, input: task.input, token: task.token })
    }

    fn release(&mut self, token: Option<u64>) {
        self.held &= token != Some(self.latest_token);
    }
}

impl UpdateQueueModel {
    fn is_adaptive(&self) -> bool {
        self.lock_after.iter().all(|conflicts| *conflicts > Some(0))
    }

    fn compute(&self, state: &mut State, index: usize, duration: Duration) {
        if self.is_adaptive() {
            let is_misjudged = self.mutant == Some(Mutant::LocksAfterQuick);
            state.tasks[index].update.note_run(if is_misjudged { SLOW } else { duration });
            state.has_slow_run |= duration == SLOW;
        }
        self.handle(state, index, Event::Computed);
    }

    fn stop_waiting(&self, state: &mut State, index: usize) -> Option<()> {
        let queue = state.queue.as_ref()?;
        let first = state.tasks.iter().find(|task| task.ticket == queue.first())?;
        let is_stalled = first.update.step() == Step::Compute;
        let task = &mut state.tasks[index];
        task.phase = Phase::Running;
        task.was_stalled = is_stalled && self.lock_after[index] > Some(0);
        if self.mutant != Some(Mutant::LeavesUnlocked) {
            queue.lock_if_stalled(&mut task.update, NOW + Limits::DEFAULT.stall);
        }
        self.leave(state, index);
        Some(())
    }

    fn call(&self, state: &mut State) {
        let mut limits = Limits::DEFAULT;
        limits.updates = self.updates;
        limits.suspension = Duration::ZERO;
        let lock_after = if state.locks_first { Some(0) } else { self.lock_after[state.tasks.len()] };
        state.tasks.push(Task {
            update: Update::new(Bounds { attempts: 2, resends: 1, lock_after, window: u64::MAX }),
            phase: Phase::Waiting,
            ticket: Some(state.queue.get_or_insert_with(|| Queue::new(limits, NOW)).join()),
            token: None,
            called_at: state.version,
            input: state.version,
            inherited: Handover::default(),
            applied: None,
            was_stalled: false,
        });
    }

    fn perform(&self, state: &mut State, index: usize) -> Option<()> {
        let Task { phase, token, .. } = state.tasks[index];
        match (phase, state.tasks[index].update.step()) {
            (Phase::Waiting, _) => {
                let task = &mut state.tasks[index];
                let (value, mut token) = std::mem::take(&mut state.offer);
                let inherited = state.queue.as_mut()?.begin(&mut task.update, true, NOW);
                task.phase = Phase::Running;
                task.inherited = inherited;
                task.token = token.take_if(|_| inherited.lease);
                task.input = if inherited.value { value } else { task.input };
                state.lease_users += u32::from(task.token == Some(state.latest_token));
                state.release(token);
                self.advance(state, index);
            }
            (Phase::Answered(event), step) => {
                if self.mutant == Some(Mutant::InheritsLate) {
                    self.advance(state, index);
                }
                if step == Step::Read
                    && let Event::Version(version) = event
                {
                    state.tasks[index].input = version;
                }
                self.handle(state, index, event);
            }
            (_, Step::Read) => state.tasks[index].phase = Phase::Answered(state.read(token)),
            (_, Step::Verify) => state.tasks[index].phase = Phase::Answered(state.read(None)),
            (_, Step::Write { .. }) => {
                state.tasks[index].phase = Phase::Answered(state.write(state.pending_write(index)?));
            }
            (_, Step::Acquire) => {
                state.latest_token += 1;
                state.lease_users = 1;
                state.held = true;
                state.tasks[index].token = Some(state.latest_token);
                self.handle(state, index, Event::Acquired(Some(FencingToken::from_wire(state.latest_token))));
            }
            (_, Step::Compute) => self.compute(state, index, Duration::ZERO),
            (_, Step::Release) => {
                state.release(token);
                state.tasks[index].token = None;
                self.handle(state, index, Event::Ready);
            }
            (_, Step::Pause { .. } | Step::Done(_)) => self.handle(state, index, Event::Ready),
        }
        Some(())
    }

    fn handle(&self, state: &mut State, index: usize, event: Event) {
        state.tasks[index].phase = Phase::Running;
        state.tasks[index].update.handle(event);
        if let Some(start) = state.tasks[index].update.later_start() {
            state.locks_first = start == Start::Locked;
        }
        self.advance(state, index);
    }

    /// Advances the queue, and passes on the value and the lease if the task's turn has ended. The lease is
    /// offered whichever task is next, because in the real driver the successor can change before its turn
    /// begins.
    fn advance(&self, state: &mut State, index: usize) {
        let task = &mut state.tasks[index];
        let usable = Handover { value: true, lease: true };
        if task.ticket.is_some()
            && let Some(queue) = &mut state.queue
            && let Some(handover) = queue.advance(&mut task.update, usable, NOW)
        {
            let written = if self.mutant == Some(Mutant::PassesInput) { None } else { task.applied };
            state.offer = (written.unwrap_or(task.input), task.token.take_if(|_| handover.lease));
            self.leave(state, index);
        }
    }

    fn leave(&self, state: &mut State, index: usize) {
        let Some(ticket) = state.tasks[index].ticket.take() else { return };
        let Some(queue) = &mut state.queue else { return };
        queue.leave(ticket);
        if state.queue.take_if(|queue| queue.first().is_none()).is_some() {
            let (_, token) = std::mem::take(&mut state.offer);
            state.release(if self.mutant == Some(Mutant::LeaksLease) { None } else { token });
        }
    }
}

impl Action {
    fn is_fault(self) -> bool {
        !matches!(self, Self::Call | Self::Perform(_) | Self::Keep(_) | Self::Arrive(_))
    }
}

impl Model for UpdateQueueModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let mut possible = vec![
            (Action::Call, state.tasks.len() < self.lock_after.len()),
            (Action::OtherWrite, true),
            (Action::EndLease, state.held),
        ];
        for (index, task) in state.tasks.iter().enumerate().filter(|(_, task)| !task.has_ended()) {
            let step = (task.phase == Phase::Running).then_some(task.update.step());
            let waits =
                task.phase == Phase::Waiting && task.ticket != state.queue.as_ref().and_then(Queue::first);
            let is_stale = task.token.is_some_and(|token| token < state.latest_token);
            possible.extend([
                (Action::Perform(index), !(waits || step == Some(Step::Acquire) && state.held)),
                (Action::Keep(index), step == Some(Step::Compute)),
                (Action::Slow(index), step == Some(Step::Compute) && self.is_adaptive()),
                (
                    Action::Fault(index, Event::Failed),
                    matches!(step, Some(Step::Compute | Step::Write { .. }))
                        || (step == Some(Step::Acquire) && task.was_stalled),
                ),
                (Action::Fault(index, Event::Unanswered), state.pending_write(index).is_some()),
                (
                    Action::Fault(index, Event::LeaseEnded),
                    is_stale && step.is_some_and(Step::ends_with_lease),
                ),
                (Action::StopWaiting(index), task.phase == Phase::Waiting),
                (Action::Cancel(index), true),
            ]);
        }
        possible.retain(|(action, enabled)| *enabled && (state.faults < self.faults || !action.is_fault()));
        actions.extend(possible.into_iter().map(|(action, _)| action));
        actions.extend(state.delayed.iter().copied().map(Action::Arrive));
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        state.faults += u8::from(action.is_fault());
        match action {
            Action::Call => self.call(&mut state),
            Action::Perform(index) => self.perform(&mut state, index)?,
            Action::Keep(index) => self.handle(&mut state, index, Event::Kept),
            Action::Fault(index, event) => {
                if event == Event::Unanswered {
                    state.delayed.extend(before.pending_write(index));
                }
                state.tasks[index].was_stalled &= before.tasks[index].update.step() != Step::Acquire;
                self.handle(&mut state, index, event);
            }
            Action::Slow(index) => self.compute(&mut state, index, SLOW),
            Action::StopWaiting(index) => self.stop_waiting(&mut state, index)?,
            Action::Cancel(index) => {
                state.delayed.extend(before.pending_write(index));
                state.release(before.tasks[index].token);
                state.tasks[index].phase = Phase::Cancelled;
                state.tasks[index].token = None;
                self.leave(&mut state, index);
            }
            Action::Arrive(write) => _ = state.write(write),
            Action::OtherWrite => state.version += 1,
            Action::EndLease => {
                state.latest_token = before.latest_token + 1;
                state.max_seen_token = before.latest_token + 1;
                state.held = false;
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no-lost-update", |_, state: &State| !state.lost_update),
            Property::always("true-outcome", |_, state: &State| {
                state.tasks.iter().enumerate().all(|(index, task)| match task.outcome() {
                    None => true,
                    Some(Outcome::Unknown) => state.delayed.iter().any(|write| write.task == index),
                    Some(Outcome::Applied(version)) => {
                        task.applied == Some(version) && version == task.input + 1
                    }
                    Some(Outcome::Kept(version)) => task.applied.is_none() && version == task.input,
                    Some(Outcome::TokensBehind { .. }) => false,
                    Some(_) => task.applied.is_none(),
                })
            }),
            Property::always("no-stale-read", |_, state: &State| {
                state.tasks.iter().all(|task| task.input >= task.called_at)
            }),
            Property::always("locked-function", |model: &Self, state: &State| {
                state.tasks.iter().zip(model.lock_after).all(|(task, lock_after)| {
                    let computes = task.phase == Phase::Running && task.update.step() == Step::Compute;
                    let needs_lock = lock_after == Some(0) || task.was_stalled;
                    !computes || !needs_lock || task.token.is_some()
                })
            }),
            Property::always("quick-function-unlocked", |_, state: &State| {
                state.has_slow_run || !state.locks_first
            }),
            Property::always("lock-released", |_, state: &State| {
                !state.held || !state.tasks.iter().all(Task::has_ended)
            }),
            Property::always("bounded-lease", |model: &Self, state: &State| {
                state.lease_users <= model.updates
            }),
            Property::always("no-deadlock", |model: &Self, state: &State| {
                let mut actions = Vec::new();
                model.actions(state, &mut actions);
                state.tasks.iter().all(Task::has_ended)
                    || actions.iter().any(|action| matches!(action, Action::Perform(_)))
            }),
            Property::sometimes("inherited-and-applied", |_, state: &State| {
                state.tasks.iter().any(|task| task.inherited.value && task.applied.is_some())
            }),
        ]
    }
}

/// Describes a step for a trace.
pub fn describe(before: &State, action: Action, after: &State) -> String {
    let (index, description) = match action {
        Action::OtherWrite => return format!("another process writes version {}", after.version),
        Action::EndLease => {
            return format!("the lease ends, and another process reads with token {}", after.max_seen_token);
        }
        Action::Arrive(write) => return format!("the unanswered write of {} arrives", client(write.task)),
        Action::Call => (before.tasks.len(), format!("joins the queue at version {}", after.version)),
        Action::Slow(index) => (index, "computes a new value slowly".into()),
        Action::Keep(index) => (index, "leaves the value as it is".into()),
        Action::Fault(index, Event::Unanswered) => (index, "gets no reply to its write".into()),
        Action::Fault(index, Event::LeaseEnded) => (index, "notices that its lease has ended".into()),
        Action::Fault(index, _) => (index, "meets an error".into()),
        Action::StopWaiting(index) => (index, "stops waiting for its turn".into()),
        Action::Cancel(index) => (index, "is cancelled".into()),
        Action::Perform(index) => (index, describe_performed(&before.tasks[index], &after.tasks[index])),
    };
    format!("{} {description}", client(index))
}

fn describe_performed(before: &Task, after: &Task) -> String {
    let lease = if after.inherited.lease { " under the previous lease" } else { "" };
    match (before.phase, before.update.step(), after.phase) {
        (Phase::Waiting, ..) if after.inherited.value => {
            format!("begins its turn{lease}, and inherits the value of version {}", after.input)
        }
        (Phase::Waiting, ..) => format!("begins its turn{lease}"),
        (Phase::Answered(_), ..) => "receives the reply".into(),
        (.., Phase::Answered(Event::Applied(version))) => format!("writes version {version}"),
        (_, Step::Read | Step::Verify, Phase::Answered(Event::Version(version))) => {
            format!("reads version {version}")
        }
        (.., Phase::Answered(_)) => "is refused by the store".into(),
        (_, Step::Acquire, _) => "acquires the lock".into(),
        (_, Step::Compute, _) => "computes a new value".into(),
        (_, Step::Release, _) => "releases the lock".into(),
        _ => "waits before it retries".into(),
    }
}
