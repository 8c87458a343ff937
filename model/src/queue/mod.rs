//! Contenders in a queue: the shipped machine around a service that is abstract.
//!
//! A client *is* a [`redfence_proto::queue::Campaign`]. The service keeps one queue: places with
//! growing numbers, each of which lives for a TTL after its last sign of life, and watches that
//! report a place that is gone. It is a consensus service, so it does one request at a time and
//! loses nothing. What it does *not* do is answer in time, or measure time well: in every world a
//! place may end late by any time, and in some early.
//!
//! One tick is a second. Everything may take any time: a request on its way, an answer, a client
//! that does not get to run. Each client makes one acquisition.
//!
//! What takes no step of its own:
//!
//! | what | when it happens here | why that is enough |
//! |---|---|---|
//! | the answer to a leave | when the place is left | nobody goes by it but the machine that waits for it |
//! | a watch that fires early | never | it only makes its client look again |
//! | a renewal that the next one has replaced | never | it could only lengthen the life of the place |

mod client;
mod property;
mod scenario;
mod state;

use std::time::Duration;

use redfence_proto::mutant::Mutants;
use redfence_proto::queue::{Config, Fault, Input, Liveness, WaitMode};
use redfence_proto::retry::Backoff;
use redfence_proto::session::AutoExtend;
use redfence_proto::{Drift, Timestamp};

use crate::check::System;

pub use client::{Client, Renewal, Request, Told, Turn};
pub use property::Property;
pub use scenario::{Expect, Scenario, assumptions, everything};
pub use state::State;

const TICK: Duration = Duration::from_secs(1);

/// So many ticks after the origin.
fn at(ticks: u8) -> Timestamp {
    Timestamp::ORIGIN + TICK * u32::from(ticks)
}

/// What a world of contenders is built from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Settings {
    /// How many contend.
    pub clients: usize,
    /// What keeps places alive.
    pub liveness: Liveness,
    /// How they line up.
    pub wait: WaitMode,
    /// The TTL that the service grants, ticks.
    pub ttl: u8,
    /// Drift that clients allow for, ticks.
    pub margin: u8,
    /// A place may end this many ticks before its TTL is over.
    pub early: u8,
    /// For how many ticks time goes on.
    pub horizon: u8,
    /// All are in the queue already, in the order of their numbers, and the first has acquired.
    pub lined_up: bool,
    /// Holders extend at every tick.
    pub extend: bool,
    /// Callers may go away before they hold the lock.
    pub give_up: bool,
    /// Waiters look at the queue now and then, whatever their watches say.
    pub polls: bool,
    /// Waiters look at the queue when a watch has fired.
    pub looks: bool,
    /// What may go wrong.
    pub faults: Faults,
    /// The mutant that the machines have in them, if any.
    pub mutants: Mutants,
}

/// How often what may go wrong, may.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Faults {
    /// The host waits no longer for an answer: the request is lost, late, or done unheard.
    pub unanswered: u8,
    /// Somebody removes a place.
    pub removals: u8,
    /// A client dies.
    pub deaths: u8,
    /// A watch on the place before does not fire.
    pub watches: u8,
    /// A client's clock misses a tick.
    pub slow: u8,
    /// A client's clock gains a tick.
    pub fast: u8,
}

impl Faults {
    /// Nothing goes wrong.
    pub const NONE: Self = Self { unanswered: 0, removals: 0, deaths: 0, watches: 0, slow: 0, fast: 0 };
}

impl Settings {
    /// Two contenders with leases; nothing goes wrong.
    pub const BASIC: Self = Self {
        clients: 2,
        liveness: Liveness::Lease,
        wait: WaitMode::Queue,
        ttl: 3,
        margin: 1,
        early: 0,
        horizon: 5,
        lined_up: false,
        extend: false,
        give_up: false,
        polls: true,
        looks: true,
        faults: Faults::NONE,
        mutants: Mutants::NONE,
    };

    /// What the machines go by.
    fn config(&self) -> Config {
        Config {
            wait: self.wait,
            until: None,
            extend: self.extend.then_some(AutoExtend { interval: TICK, max_hold: Duration::MAX }),
            liveness: self.liveness,
            drift: Drift { rate_ppm: 0, fixed: TICK * u32::from(self.margin) },
            retry: Backoff { initial: TICK, max: TICK * 10 },
            leave_rounds: 1,
            watch_after: Duration::ZERO,
            mutants: self.mutants,
        }
    }

    /// How long the service keeps a place after a sign of life. It may have heard of a session a
    /// third of the TTL before the request that it confirms.
    fn life(&self) -> u8 {
        match self.liveness {
            Liveness::Lease => self.ttl,
            Liveness::Session => self.ttl - self.ttl / 3,
        }
    }
}

/// A request of a client, or what it waits for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Slot {
    /// Lining up.
    Enter,
    /// The look at the queue.
    Turn,
    /// The sign of life.
    Renewal,
    /// Leaving. Done and answered in one step.
    Leave,
}

/// One step. Clients are named by their number.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Action {
    /// A tick passes, also on every clock but this client's.
    Tick {
        /// The client whose clock misses it.
        missed_by: Option<u8>,
    },
    /// A client's clock gains a tick.
    Gain(u8),
    /// A client begins its acquisition. They begin in the order of their numbers.
    Begin(u8),
    /// The service does a request.
    Serve(u8, Slot),
    /// A client hears an answer.
    Hear(u8, Slot),
    /// A client waits no longer for an answer.
    GiveUpOn(u8, Slot),
    /// The service leaves a place, and the answer is lost.
    LeaveUnheard(u8),
    /// A request to line up arrives after its client has stopped waiting for it.
    ArriveLate(u8),
    /// The watch on the place before fires.
    WatchFires(u8),
    /// It does not.
    WatchMissed(u8),
    /// A client looks at the queue without having been told to.
    Poll(u8),
    /// A holder's watch reports that its place is gone.
    SeeGone(u8),
    /// A client's machine is woken at its time, or later.
    Wake(u8),
    /// A holder releases, or a caller goes away.
    Release(u8),
    /// A place ends without a sign of life.
    Expire(u8),
    /// Somebody removes a place.
    Remove(u8),
    /// The client library keeps a session alive.
    Ping(u8),
    /// A client dies.
    Die(u8),
}

/// A world of `C` contenders.
#[derive(Clone, Copy, Debug)]
pub struct Contenders<const C: usize> {
    settings: Settings,
    config: Config,
}

impl<const C: usize> Contenders<C> {
    /// Builds one.
    ///
    /// # Panics
    /// If the settings are for another number of clients.
    pub fn new(settings: Settings) -> Self {
        assert_eq!(settings.clients, C, "a world of another size");
        Self { settings, config: settings.config() }
    }

    /// What it is built from.
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// What the machines go by.
    pub const fn config(&self) -> &Config {
        &self.config
    }

    fn enabled_of(&self, state: &State<C>, who: u8, actions: &mut Vec<Action>) {
        let client = &state.clients[usize::from(who)];
        let place = state.place(who);
        if client.has_late_enter() {
            actions.push(Action::ArriveLate(who));
        }
        if let Some(place) = place {
            if place.left <= self.settings.early.into() {
                actions.push(Action::Expire(who));
            }
            if state.faults.removals > 0 {
                actions.push(Action::Remove(who));
            }
        }
        if !client.is_running() {
            let is_next = usize::from(who) == state.begun();
            if is_next && !client.has_begun() {
                actions.push(Action::Begin(who));
            }
            return;
        }
        if self.settings.liveness == Liveness::Session
            && place.is_some_and(|p| p.left < self.settings.ttl.into())
        {
            actions.push(Action::Ping(who));
        }
        if state.faults.deaths > 0 {
            actions.push(Action::Die(who));
        }
        if state.faults.fast > 0 {
            actions.push(Action::Gain(who));
        }
        if client.is_due(&self.config) {
            actions.push(Action::Wake(who));
        }
        if client.may_release(self.settings.give_up) {
            actions.push(Action::Release(who));
        }
        if client.watches && place.is_none() {
            actions.push(Action::SeeGone(who));
        }
        self.requests_of(state, who, actions);
        self.turn_of(state, who, actions);
    }

    fn requests_of(&self, state: &State<C>, who: u8, actions: &mut Vec<Action>) {
        let client = &state.clients[usize::from(who)];
        let unanswered = state.faults.unanswered > 0;
        let mut open = |slot: Slot, is_done: bool| {
            let next = if is_done { Action::Hear(who, slot) } else { Action::Serve(who, slot) };
            actions.push(next);
            if unanswered {
                actions.push(Action::GiveUpOn(who, slot));
            }
        };
        match client.request {
            Request::None => {}
            Request::Entering => open(Slot::Enter, false),
            Request::Entered(_) => open(Slot::Enter, true),
            Request::Leaving => open(Slot::Leave, true),
        }
        match client.renewal {
            Renewal::None => {}
            Renewal::Sent(_) => open(Slot::Renewal, false),
            Renewal::Done(..) => open(Slot::Renewal, true),
        }
        match client.turn {
            Turn::None | Turn::Watching(_) | Turn::Missed => {}
            Turn::Looking => open(Slot::Turn, false),
            Turn::Looked(_) => open(Slot::Turn, true),
        }
        if client.request == Request::Leaving && unanswered {
            actions.push(Action::LeaveUnheard(who));
        }
    }

    fn turn_of(&self, state: &State<C>, who: u8, actions: &mut Vec<Action>) {
        match state.clients[usize::from(who)].turn {
            Turn::Watching(before) => {
                if state.place(who).is_none() || !state.has_token(before) {
                    actions.push(Action::WatchFires(who));
                    if state.faults.watches > 0 {
                        actions.push(Action::WatchMissed(who));
                    }
                }
            }
            Turn::Missed if self.settings.polls => actions.push(Action::Poll(who)),
            Turn::None | Turn::Looking | Turn::Looked(_) | Turn::Missed => {}
        }
    }

    fn serve(&self, state: &mut State<C>, who: u8, slot: Slot) {
        let index = usize::from(who);
        match slot {
            Slot::Enter => {
                let answer = state.enter(who, &self.settings);
                state.clients[index].request = Request::Entered(Ok(answer));
            }
            Slot::Turn => state.clients[index].turn = state.look(who),
            Slot::Renewal => {
                let Renewal::Sent(asked) = state.clients[index].renewal else { return };
                let answer = state.renew(who, self.settings.life());
                state.clients[index].renewal = Renewal::Done(asked, answer);
            }
            Slot::Leave => {}
        }
    }

    fn hear(&self, state: &mut State<C>, who: u8, slot: Slot) {
        let client = &mut state.clients[usize::from(who)];
        let input = match slot {
            Slot::Enter => client.take_entered().map(Input::Entered),
            Slot::Turn => client.take_turn().map(Input::Turn),
            Slot::Renewal => client.take_renewal().map(|(asked, answer)| Input::Renewed { asked, answer }),
            Slot::Leave => {
                client.request = Request::None;
                Some(Input::Left(Ok(state.queue.leave(who))))
            }
        };
        if let Some(input) = input {
            self.tell(state, who, input);
        }
    }

    fn give_up_on(&self, state: &mut State<C>, who: u8, slot: Slot) {
        state.faults.unanswered -= 1;
        let client = &mut state.clients[usize::from(who)];
        let input = match slot {
            Slot::Enter => {
                client.enter_is_late = client.request == Request::Entering;
                client.request = Request::None;
                Input::Entered(Err(Fault::Failed))
            }
            Slot::Turn => {
                client.turn = Turn::None;
                Input::Turn(Err(Fault::Failed))
            }
            Slot::Renewal => {
                let Some(asked) = client.renewal.asked() else { return };
                client.renewal = Renewal::None;
                Input::Renewed { asked, answer: Err(Fault::Failed) }
            }
            Slot::Leave => {
                client.request = Request::None;
                Input::Left(Err(Fault::Failed))
            }
        };
        self.tell(state, who, input);
    }

    fn tell(&self, state: &mut State<C>, who: u8, input: Input) {
        state.clients[usize::from(who)].tell(&self.config, input);
    }

    fn take(&self, state: &mut State<C>, action: Action) {
        match action {
            Action::Tick { missed_by } => state.tick(missed_by),
            Action::Gain(who) => {
                state.faults.fast -= 1;
                state.clients[usize::from(who)].tick();
            }
            Action::Begin(who) => {
                let (now, before) = (state.now, state.largest_token());
                state.clients[usize::from(who)].begin(&self.config, now, before);
            }
            Action::Serve(who, slot) => self.serve(state, who, slot),
            Action::Hear(who, slot) => self.hear(state, who, slot),
            Action::GiveUpOn(who, slot) => self.give_up_on(state, who, slot),
            Action::LeaveUnheard(who) => {
                state.queue.leave(who);
                self.give_up_on(state, who, Slot::Leave);
            }
            Action::ArriveLate(who) => {
                state.clients[usize::from(who)].enter_is_late = false;
                state.enter(who, &self.settings);
            }
            Action::WatchFires(who) => {
                let turn = if self.settings.looks { Turn::Looking } else { Turn::Looked(Ok(())) };
                state.clients[usize::from(who)].turn = turn;
            }
            Action::WatchMissed(who) => {
                state.faults.watches -= 1;
                state.clients[usize::from(who)].turn = Turn::Missed;
            }
            Action::Poll(who) => state.clients[usize::from(who)].turn = Turn::Looking,
            Action::SeeGone(who) => {
                state.clients[usize::from(who)].watches = false;
                self.tell(state, who, Input::Gone);
            }
            Action::Wake(who) => self.tell(state, who, Input::Wake),
            Action::Release(who) => {
                state.clients[usize::from(who)].has_released = true;
                self.tell(state, who, Input::Release);
            }
            Action::Expire(who) => {
                state.queue.remove(who);
            }
            Action::Remove(who) => {
                state.faults.removals -= 1;
                state.queue.remove(who);
            }
            Action::Ping(who) => {
                state.renew(who, self.settings.ttl).ok();
            }
            Action::Die(who) => {
                state.faults.deaths -= 1;
                state.clients[usize::from(who)].die();
            }
        }
    }
}

impl<const C: usize> System for Contenders<C> {
    type State = State<C>;
    type Action = Action;

    fn start(&self) -> State<C> {
        let mut state = State::new(self.settings.faults);
        for who in (0u8..).take(if self.settings.lined_up { C } else { 0 }) {
            let steps = [Action::Begin(who), Action::Serve(who, Slot::Enter), Action::Hear(who, Slot::Enter)];
            steps.into_iter().for_each(|action| self.take(&mut state, action));
        }
        state
    }

    fn enabled(&self, state: &State<C>, actions: &mut Vec<Action>) {
        for who in (0u8..).take(C) {
            self.enabled_of(state, who, actions);
        }
        if state.now < self.settings.horizon {
            actions.push(Action::Tick { missed_by: None });
            let slow = (0u8..).zip(&state.clients).filter(|(_, client)| client.is_running());
            let slow = slow.filter(|_| state.faults.slow > 0);
            actions.extend(slow.map(|(who, _)| Action::Tick { missed_by: Some(who) }));
        }
    }

    fn step(&self, state: &State<C>, action: Action) -> State<C> {
        let mut next = state.clone();
        self.take(&mut next, action);
        next
    }
}
