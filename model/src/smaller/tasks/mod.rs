//! The claims of one task: their attempts, their end, and the reservations that are tied to them.
//!
//! Each change of the task's record is one step, which [`store`](crate::smaller::store) justifies. A reservation is charged in
//! two steps, because the budget and the task are separate keys.

pub(crate) mod scenarios;

use std::num::NonZeroU32;

use redfence_proto::memory::claims::{self, Floors};
use stateright::{Model, Property};

use crate::world::client;

const TASK_NAME: u64 = 0;

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct TaskModel {
    /// The number of workers. Each makes one claim.
    pub workers: usize,
    /// The task's limit on attempts.
    pub max_attempts: NonZeroU32,
    /// A wrong rule that the search must catch.
    pub mutant: Option<Mutant>,
}

/// Wrong rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// An interrupted claim counts as an attempt.
    InterruptionCounts,
    /// An interrupted claim gives its number back.
    InterruptionReusesNumber,
    /// A cancellation does not raise the floor.
    CancellationKeepsFloor,
    /// A reservation is charged as soon as its claim has expired.
    ChargesByAge,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Record {
    latest: u32,
    start: u32,
    has_holder: bool,
    has_expired: bool,
    /// No attempt follows the latest.
    is_last: bool,
    is_done: bool,
}

impl Record {
    const fn is_free(self) -> bool {
        !self.is_done && (!self.has_holder || self.has_expired)
    }

    const fn is_dead(self) -> bool {
        self.is_last && self.is_free()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Reservation {
    Open,
    /// A reader of the account has found the claim ended, and is about to charge it.
    Due,
    Closed,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Claim {
    number: u32,
    reservation: Reservation,
    /// Whether the task has died during this claim, which its holder can still extend.
    has_died: bool,
}

/// The task and its workers. The store knows only `record` and `floors`.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct State {
    record: Option<Record>,
    floors: Floors,
    claims: Vec<Claim>,
    /// The worker whose claim is current.
    holder: Option<usize>,
    /// The claims since the task was added or retried, apart from interrupted ones.
    attempts: u32,
    has_failed_permanently: bool,
    cancellations: u8,
    retries: u8,
    stale_claim_admitted: bool,
    charged_early: bool,
}

/// How a worker ends its claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// With a result.
    Complete,
    /// With an error.
    Fail,
    /// With an error that no further attempt can avoid.
    FailPermanently,
    /// Because the worker shuts down, or postpones the task.
    Interrupt,
}

/// A transition of the model. A number identifies a worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// The task is added.
    Add,
    /// The task is cancelled.
    Cancel,
    /// The dead task gets its attempts again.
    Retry,
    /// The next worker claims the task, and reserves under that claim.
    Claim,
    /// The latest claim expires.
    Expire,
    /// The worker extends its claim.
    Extend(usize),
    /// The worker ends its claim.
    End(usize, End),
    /// A reader of the account checks the claim of the worker's reservation.
    Check(usize),
    /// The worker settles its reservation, or that reader charges it.
    Close(usize),
}

impl TaskModel {
    fn has_mutant(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Returns `None` if the step changes nothing.
    fn apply(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Add => {
                let start = claims::start(state.floors.of(TASK_NAME))?;
                state.record = Some(Record { latest: start, start, ..Record::default() });
            }
            Action::Cancel => {
                let record = state.record.take()?;
                if !self.has_mutant(Mutant::CancellationKeepsFloor) {
                    state.floors.raise(TASK_NAME, record.latest, 0, 1);
                }
                state.holder = None;
                state.attempts = 0;
                state.has_failed_permanently = false;
                state.cancellations += 1;
            }
            Action::Retry => {
                let record = state.record.as_mut()?;
                record.start =
                    claims::start_after_retry(record.latest, record.start, Some(self.max_attempts));
                record.has_holder = false;
                record.is_last = false;
                state.holder = None;
                state.attempts = 0;
                state.has_failed_permanently = false;
                state.retries += 1;
            }
            Action::Claim => self.claim(state)?,
            Action::Expire => {
                let record = state.record.as_mut()?;
                record.has_expired = true;
                state.claims[state.holder?].has_died |= state.attempts == self.max_attempts.get();
            }
            Action::Extend(who) => state.record_claimed_by(who)?.has_expired = false,
            Action::End(who, end) => self.end(state, who, end)?,
            Action::Check(who) => {
                self.has_ended(state, state.claims[who].number).then_some(())?;
                state.charged_early |= state.holder == Some(who) && !state.claims[who].has_died;
                state.claims[who].reservation = Reservation::Due;
            }
            Action::Close(who) => state.claims[who].reservation = Reservation::Closed,
        }
        Some(())
    }

    fn claim(&self, state: &mut State) -> Option<()> {
        let record = state.record.as_mut()?;
        record.latest += 1;
        record.has_holder = true;
        record.has_expired = false;
        let attempts = claims::attempts(record.latest, record.start);
        record.is_last = claims::is_last_attempt(attempts, Some(self.max_attempts));
        state.holder = Some(state.claims.len());
        state.claims.push(Claim { number: record.latest, reservation: Reservation::Open, has_died: false });
        state.attempts += 1;
        Some(())
    }

    fn end(&self, state: &mut State, who: usize, end: End) -> Option<()> {
        let record = state.record_claimed_by(who)?;
        record.has_holder = false;
        record.is_done = end == End::Complete;
        record.is_last |= end == End::FailPermanently;
        if end == End::Interrupt {
            record.is_last = false;
            match self.mutant {
                Some(Mutant::InterruptionCounts) => {}
                Some(Mutant::InterruptionReusesNumber) => record.latest -= 1,
                _ => record.start = claims::start_after_interruption(record.latest, record.start),
            }
            state.attempts -= 1;
        }
        state.has_failed_permanently = end == End::FailPermanently;
        state.holder = None;
        Some(())
    }

    fn has_ended(&self, state: &State, number: u32) -> bool {
        state.record.is_none_or(|record| {
            let is_current = claims::is_current(number, record.latest, record.has_holder);
            let is_dead =
                if self.has_mutant(Mutant::ChargesByAge) { record.has_expired } else { record.is_dead() };
            claims::has_ended(is_current, is_dead)
        })
    }
}

impl State {
    /// The record, if it admits this worker's claim.
    fn record_claimed_by(&mut self, who: usize) -> Option<&mut Record> {
        let number = self.claims[who].number;
        let record = self.record.as_mut()?;
        claims::is_current(number, record.latest, record.has_holder).then_some(())?;
        self.stale_claim_admitted |= self.holder != Some(who);
        Some(record)
    }
}

impl Model for TaskModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        match state.record {
            None => actions.push(Action::Add),
            Some(record) => {
                let can_claim = record.is_free() && !record.is_last && state.claims.len() < self.workers;
                actions.extend(can_claim.then_some(Action::Claim));
                actions.extend((record.has_holder && !record.has_expired).then_some(Action::Expire));
                actions.extend((!record.is_done && state.cancellations == 0).then_some(Action::Cancel));
                actions.extend((record.is_dead() && state.retries == 0).then_some(Action::Retry));
            }
        }
        for (who, claim) in state.claims.iter().enumerate() {
            actions.push(Action::Extend(who));
            let ends = [End::Complete, End::Fail, End::FailPermanently, End::Interrupt];
            actions.extend(ends.map(|end| Action::End(who, end)));
            actions.extend((claim.reservation == Reservation::Open).then_some(Action::Check(who)));
            actions.push(Action::Close(who));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        self.apply(&mut next, action)?;
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("stale-claim-refused", |_, state: &State| !state.stale_claim_admitted),
            Property::always("exact-attempts", |model: &Self, state: &State| {
                let is_last = state.has_failed_permanently || state.attempts == model.max_attempts.get();
                state.record.is_none_or(|record| record.is_last == is_last)
            }),
            Property::always("no-early-charge", |_, state: &State| !state.charged_early),
            Property::always("ended-claim-charged", |model: &Self, state: &State| {
                let mut claims = state.claims.iter().enumerate();
                claims.all(|(who, claim)| state.holder == Some(who) || model.has_ended(state, claim.number))
            }),
            Property::sometimes("task-dies", |_, state: &State| state.record.is_some_and(Record::is_dead)),
            Property::sometimes("result-after-cancellation", |_, state: &State| {
                state.cancellations > 0 && state.record.is_some_and(|record| record.is_done)
            }),
        ]
    }
}

/// Describes a step for a trace.
pub fn describe(before: &State, action: Action, after: &State) -> String {
    match action {
        Action::Add => "the task is added".to_owned(),
        Action::Cancel => "the task is cancelled".to_owned(),
        Action::Retry => "the dead task is retried".to_owned(),
        Action::Claim => {
            let who = before.claims.len();
            format!("{} makes claim {}, and reserves under it", client(who), after.claims[who].number)
        }
        Action::Expire => "the latest claim expires".to_owned(),
        Action::Extend(who) => format!("{} extends its claim", client(who)),
        Action::End(who, End::Complete) => format!("{} completes the task", client(who)),
        Action::End(who, End::Fail) => format!("{} gives the task back with an error", client(who)),
        Action::End(who, End::FailPermanently) => format!("{} fails the task permanently", client(who)),
        Action::End(who, End::Interrupt) => format!("{} shuts down, and gives the task back", client(who)),
        Action::Check(who) => format!("a reader of the account finds that {}'s claim has ended", client(who)),
        Action::Close(who) => format!("{}'s reservation is settled or charged", client(who)),
    }
}
