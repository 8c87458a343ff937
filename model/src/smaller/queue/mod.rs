//! The lock on etcd and ZooKeeper: the shipped queue machine, with an abstract service.
//!
//! Each client runs one [`redfence_proto::queue::QueuedAcquisition`]. The service keeps entries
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
pub(crate) mod scenarios;
mod settings;
mod state;

use redfence_proto::queue::{Config, Fault, Input, Liveness};

use crate::checker::System;
pub use client::{Client, Renewal, Request, Told, Turn};
pub use property::Property;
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

    fn client_actions(&self, state: &State<C>, client_id: u8, actions: &mut Vec<Action>) {
        let client = &state.clients[usize::from(client_id)];
        let entry = state.place(client_id);
        if client.has_late_enter() {
            actions.push(Action::ArriveLate(client_id));
        }
        if let Some(entry) = entry {
            if entry.left <= self.settings.early.into() {
                actions.push(Action::Expire(client_id));
            }
            if state.faults.removals > 0 {
                actions.push(Action::Remove(client_id));
            }
        }
        if !client.is_running() {
            let is_next = usize::from(client_id) == state.begun_count();
            if is_next && !client.has_begun() {
                actions.push(Action::Begin(client_id));
            }
            return;
        }
        if self.settings.liveness == Liveness::Session
            && entry.is_some_and(|p| p.left < self.settings.ttl.into())
        {
            actions.push(Action::Ping(client_id));
        }
        if state.faults.deaths > 0 {
            actions.push(Action::Die(client_id));
        }
        if state.faults.fast > 0 {
            actions.push(Action::Gain(client_id));
        }
        if client.is_due(&self.config) {
            actions.push(Action::Wake(client_id));
        }
        if client.may_release(self.settings.give_up) {
            actions.push(Action::Release(client_id));
        }
        if client.watches && entry.is_none() {
            actions.push(Action::SeeGone(client_id));
        }
        self.request_actions(state, client_id, actions);
        self.watch_actions(state, client_id, actions);
    }

    fn request_actions(&self, state: &State<C>, client_id: u8, actions: &mut Vec<Action>) {
        let client = &state.clients[usize::from(client_id)];
        let unanswered = state.faults.unanswered > 0;
        let mut add_request = |slot: Slot, is_done: bool| {
            let next = if is_done { Action::Hear(client_id, slot) } else { Action::Serve(client_id, slot) };
            actions.push(next);
            if unanswered {
                actions.push(Action::GiveUpOn(client_id, slot));
            }
        };
        match client.request {
            Request::None => {}
            Request::Entering => add_request(Slot::Enter, false),
            Request::Entered(_) => add_request(Slot::Enter, true),
            Request::Leaving => add_request(Slot::Leave, true),
        }
        match client.renewal {
            Renewal::None => {}
            Renewal::Sent(_) => add_request(Slot::Renewal, false),
            Renewal::Done(..) => add_request(Slot::Renewal, true),
        }
        match client.turn {
            Turn::None | Turn::Watching(_) | Turn::Missed => {}
            Turn::Looking => add_request(Slot::Turn, false),
            Turn::Looked(_) => add_request(Slot::Turn, true),
        }
        if client.request == Request::Leaving && unanswered {
            actions.push(Action::LeaveUnheard(client_id));
        }
    }

    fn watch_actions(&self, state: &State<C>, client_id: u8, actions: &mut Vec<Action>) {
        match state.clients[usize::from(client_id)].turn {
            Turn::Watching(before) => {
                if state.place(client_id).is_none() || !state.has_token(before) {
                    actions.push(Action::WatchFires(client_id));
                    if state.faults.watches > 0 {
                        actions.push(Action::WatchMissed(client_id));
                    }
                }
            }
            Turn::Missed if self.settings.polls => actions.push(Action::Poll(client_id)),
            Turn::None | Turn::Looking | Turn::Looked(_) | Turn::Missed => {}
        }
    }

    fn execute(&self, state: &mut State<C>, client_id: u8, slot: Slot) {
        let index = usize::from(client_id);
        match slot {
            Slot::Enter => {
                let answer = state.enter(client_id, &self.settings);
                state.clients[index].request = Request::Entered(Ok(answer));
            }
            Slot::Turn => state.clients[index].turn = state.read_queue(client_id),
            Slot::Renewal => {
                let Renewal::Sent(asked) = state.clients[index].renewal else { return };
                let answer = state.renew(client_id, self.settings.keep_alive_ttl());
                state.clients[index].renewal = Renewal::Done(asked, answer);
            }
            Slot::Leave => {}
        }
    }

    fn deliver_reply(&self, state: &mut State<C>, client_id: u8, slot: Slot) {
        let client = &mut state.clients[usize::from(client_id)];
        let input = match slot {
            Slot::Enter => client.take_enter_reply().map(Input::Entered),
            Slot::Turn => client.take_queue_read().map(Input::Turn),
            Slot::Renewal => client.take_renewal().map(|(asked, answer)| Input::Renewed { asked, answer }),
            Slot::Leave => {
                client.request = Request::None;
                Some(Input::Left(Ok(state.queue.leave(client_id))))
            }
        };
        if let Some(input) = input {
            self.handle_input(state, client_id, input);
        }
    }

    fn time_out(&self, state: &mut State<C>, client_id: u8, slot: Slot) {
        state.faults.unanswered -= 1;
        let client = &mut state.clients[usize::from(client_id)];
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
        self.handle_input(state, client_id, input);
    }

    fn handle_input(&self, state: &mut State<C>, client_id: u8, input: Input) {
        state.clients[usize::from(client_id)].handle_input(&self.config, input);
    }

    fn apply(&self, state: &mut State<C>, action: Action) {
        match action {
            Action::Tick { missed_by } => state.tick(missed_by),
            Action::Gain(client_id) => {
                state.faults.fast -= 1;
                state.clients[usize::from(client_id)].tick();
            }
            Action::Begin(client_id) => {
                let now = state.now;
                let before = state.largest_token();
                state.clients[usize::from(client_id)].begin(&self.config, now, before);
            }
            Action::Serve(client_id, slot) => self.execute(state, client_id, slot),
            Action::Hear(client_id, slot) => self.deliver_reply(state, client_id, slot),
            Action::GiveUpOn(client_id, slot) => self.time_out(state, client_id, slot),
            Action::LeaveUnheard(client_id) => {
                state.queue.leave(client_id);
                self.time_out(state, client_id, Slot::Leave);
            }
            Action::ArriveLate(client_id) => {
                state.clients[usize::from(client_id)].enter_is_late = false;
                state.enter(client_id, &self.settings);
            }
            Action::WatchFires(client_id) => {
                let turn = if self.settings.looks { Turn::Looking } else { Turn::Looked(Ok(())) };
                state.clients[usize::from(client_id)].turn = turn;
            }
            Action::WatchMissed(client_id) => {
                state.faults.watches -= 1;
                state.clients[usize::from(client_id)].turn = Turn::Missed;
            }
            Action::Poll(client_id) => state.clients[usize::from(client_id)].turn = Turn::Looking,
            Action::SeeGone(client_id) => {
                state.clients[usize::from(client_id)].watches = false;
                self.handle_input(state, client_id, Input::Gone);
            }
            Action::Wake(client_id) => self.handle_input(state, client_id, Input::Wake),
            Action::Release(client_id) => {
                state.clients[usize::from(client_id)].has_released = true;
                self.handle_input(state, client_id, Input::Release);
            }
            Action::Expire(client_id) => {
                state.queue.remove(client_id);
            }
            Action::Remove(client_id) => {
                state.faults.removals -= 1;
                state.queue.remove(client_id);
            }
            Action::Ping(client_id) => {
                state.renew(client_id, self.settings.ttl).ok();
            }
            Action::Die(client_id) => {
                state.faults.deaths -= 1;
                state.clients[usize::from(client_id)].die();
            }
        }
    }
}

impl<const C: usize> System for Contenders<C> {
    type State = State<C>;
    type Action = Action;

    fn start(&self) -> State<C> {
        let mut state = State::new(self.settings.faults);
        for client_id in (0u8..).take(if self.settings.lined_up { C } else { 0 }) {
            let steps = [
                Action::Begin(client_id),
                Action::Serve(client_id, Slot::Enter),
                Action::Hear(client_id, Slot::Enter),
            ];
            steps.into_iter().for_each(|action| self.apply(&mut state, action));
        }
        state
    }

    fn enabled(&self, state: &State<C>, actions: &mut Vec<Action>) {
        for client_id in (0u8..).take(C) {
            self.client_actions(state, client_id, actions);
        }
        if state.now < self.settings.horizon {
            actions.push(Action::Tick { missed_by: None });
            if state.faults.slow > 0 {
                let running = (0u8..).zip(&state.clients).filter(|(_, client)| client.is_running());
                actions.extend(running.map(|(client_id, _)| Action::Tick { missed_by: Some(client_id) }));
            }
        }
    }

    fn step(&self, state: &State<C>, action: Action) -> State<C> {
        let mut next = state.clone();
        self.apply(&mut next, action);
        next
    }
}
