//! The lock on etcd and ZooKeeper: the shipped queue machine, with an abstract service.
//!
//! Each client runs one queued acquisition, a [`redfence_proto::queue::Campaign`]. The service keeps entries
//! with increasing sequence numbers. An entry expires one TTL after its last keep-alive, and watches report
//! its removal. As a consensus service, it executes requests one at a time and loses no data. Its timing is
//! unreliable: an entry can expire arbitrarily late, and in some scenarios early.
//!
//! One tick is a second. Requests, replies and clients can be delayed without limit.
//!
//! These events are not separate steps:
//!
//! | Event | When it happens | Why that is enough |
//! |---|---|---|
//! | The reply to a leave | With the removal of the entry | It affects only the machine that awaits it |
//! | A watch fires early | Never | The client would only read the queue again |
//! | A superseded keep-alive arrives | Never | It could only extend the entry's TTL |

mod client;
mod property;
mod scenario;
mod settings;
mod state;

use redfence_proto::queue::{Config, Fault, Input, Liveness};

use crate::check::System;
pub use client::{Client, Renewal, Request, Told, Turn};
pub use property::Property;
pub use scenario::{Expect, Scenario, assumptions, everything};
pub use settings::{Faults, Settings};
pub use state::State;

/// The kind of a client's request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Slot {
    /// Entering the queue.
    Enter,
    /// Reading the queue, to find out whether the client is first.
    Turn,
    /// A keep-alive.
    Renewal,
    /// Leaving the queue, which is executed and answered in one step.
    Leave,
}

/// A transition of the model. A number identifies a client.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Action {
    /// One tick passes.
    Tick {
        /// The client whose clock misses the tick, if any.
        missed_by: Option<u8>,
    },
    /// A client's clock gains a tick.
    Gain(u8),
    /// A client begins its acquisition. Clients begin in index order.
    Begin(u8),
    /// The service executes a request.
    Serve(u8, Slot),
    /// A client receives a reply.
    Hear(u8, Slot),
    /// A client's request times out.
    GiveUpOn(u8, Slot),
    /// The service executes a request to leave, and the reply is lost.
    LeaveUnheard(u8),
    /// A request to enter the queue arrives after its client has stopped waiting for it.
    ArriveLate(u8),
    /// The watch on the preceding entry fires.
    WatchFires(u8),
    /// The watch on the preceding entry fails to fire.
    WatchMissed(u8),
    /// A client polls the queue.
    Poll(u8),
    /// A holder's watch reports that its queue entry is gone.
    SeeGone(u8),
    /// A client's timer fires, possibly late.
    Wake(u8),
    /// A holder releases the lock, or a caller cancels its acquisition.
    Release(u8),
    /// A queue entry expires.
    Expire(u8),
    /// Another process removes a queue entry.
    Remove(u8),
    /// The client library keeps a session alive.
    Ping(u8),
    /// A client crashes.
    Die(u8),
}

/// The queue model with `C` clients.
#[derive(Clone, Copy, Debug)]
pub struct Contenders<const C: usize> {
    settings: Settings,
    config: Config,
}

impl<const C: usize> Contenders<C> {
    /// Creates the model.
    ///
    /// # Panics
    /// If the settings are for another number of clients.
    pub fn new(settings: Settings) -> Self {
        assert_eq!(settings.clients, C, "a world of another size");
        Self { settings, config: settings.config() }
    }

    /// The model's configuration.
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The configuration of the clients' state machines.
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
