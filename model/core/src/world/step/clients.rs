//! The steps of clients: their sessions, and what they do with the outputs.

use std::cell::RefCell;
use std::mem::take;

use redfence_proto::redlock::{Event, Input, Operation, Output, ReleaseOutcome, Session, invariants};
use redfence_proto::{FencingToken, NodeSet, Round, Timestamp};

use super::{Stepper, signer};
use crate::world::link::{Packet, to_u8};
use crate::world::owner::Signer;
use crate::world::settings::Reduction;
use crate::world::state::{App, Client, ids, to_ticks};
use crate::world::stateless::{LEASE, LEASE_HOLDER, Stage, Stateless};

/// A session whose timer fires more often than this at one instant is in a wake-up loop.
const MAX_WAKES: usize = 6;

thread_local! {
    /// A reusable buffer for session outputs, which saves an allocation per step.
    static OUTPUTS: RefCell<Vec<Output>> = const { RefCell::new(Vec::new()) };
}

impl<const N: usize, const C: usize> Stepper<'_, N, C> {
    /// Replaces the client's session by that of a new attempt. The old one's requests stay in flight.
    pub(super) fn begin(&mut self, id: u8, hint: u8, slow: u8) {
        // Token order binds an attempt only to those that had won before it began.
        let before = self.state.largest_token();
        let client = self.state.client_mut(id);
        client.max_counter = client.largest_counter_seen();
        client.attempt += 1;
        // A slow clock reads zero until it has made up these ticks, so the lease seems to last that much longer.
        client.clock = -slow.cast_signed();
        client.app = App::Waiting;
        client.token = 0;
        client.before = before;
        client.outdated = false;
        client.too_late = false;
        let owner = signer(self.settings, id, client.attempt).owner();
        let now = client.now();
        let mut outputs = OUTPUTS.take();
        client.session = Some(Session::new(self.config, owner, u64::from(hint), now, &mut outputs));
        self.apply_outputs(id, outputs);
        self.normalize(id);
    }

    /// An agent begins a round. It keeps nothing from its earlier ones.
    pub(super) fn begin_stateless(&mut self, id: u8, round: Stateless, slow: u8) {
        let releases_in_time = round == Stateless::Release && self.releases_in_time(LEASE_HOLDER);
        let shares_release = self.settings.one_host && matches!(round, Stateless::Release | Stateless::Break);
        let agent = self.state.client_mut(id);
        *agent = Client {
            attempt: agent.attempt + 1,
            clock: -slow.cast_signed(),
            app: App::Acting,
            releases_in_time,
            shares_release,
            is_isolated: agent.is_isolated,
            ..Client::default()
        };
        let mut outputs = OUTPUTS.take();
        agent.session = Some(round.begin(self.config, agent.now(), &mut outputs));
        self.apply_outputs(id, outputs);
        self.normalize(id);
    }

    pub(super) fn extend(&mut self, id: u8) {
        self.handle_input(id, Input::Extend { ttl: self.settings.extended_ttl() });
        if self.settings.raises_ttl {
            self.handle_input(id, Input::RaiseTtl);
        }
    }

    /// Releases a lock that the holder has finished with or lost. A write that is under way continues.
    pub(super) fn release(&mut self, id: u8) {
        let is_in_time = self.releases_in_time(id.into());
        let client = self.state.client_mut(id);
        client.releases_in_time |= is_in_time;
        if !matches!(client.app, App::Checked | App::Sent) {
            client.app = App::Over;
        }
        self.handle_input(id, Input::Release);
    }

    /// Whether the outcome of a release of this holder's lease, if it begins now, must not be a loss.
    fn releases_in_time(&self, holder: usize) -> bool {
        self.settings.judges_releases && self.state.valid_holders().any(|index| index == holder)
    }

    /// Ends the holder's session without a release. The lease keeps its validity.
    pub(super) fn hand_over(&mut self, id: u8) {
        let client = self.state.client_mut(id);
        let held = client.session.take().and_then(|session| session.held());
        client.app = App::Over;
        if let Some((_, until)) = held {
            self.promise(id, until);
        }
        self.state.client_mut(id).clock = 0;
        self.normalize(id);
    }

    /// Records that the lease was reported valid until this time on the client's clock.
    fn promise(&mut self, id: u8, until: Timestamp) {
        let client = self.state.client(id);
        // A round that overlaps a release promises nothing. One that wins after it has revived the lease.
        let is_revived = client.too_late && self.state.breaches.finality;
        let remaining = i16::from(to_ticks(until)) - i16::from(client.clock);
        if self.state.lease.stage == Stage::Granted || is_revived {
            self.state.lease.promise(remaining);
        }
    }

    /// Fires a session's timer until it is no longer due.
    pub(super) fn wake(&mut self, id: u8) {
        for _ in 0..MAX_WAKES {
            if !self.is_timer_due(id) {
                return;
            }
            self.handle_input(id, Input::Wake);
        }
        // A timer that stays due would make the real driver spin.
        self.state.breaches.wake_up_loop |= self.is_timer_due(id);
    }

    fn is_timer_due(&self, id: u8) -> bool {
        let client = self.state.client(id);
        let timer = client.session.as_ref().and_then(|session| session.poll_timeout(self.config));
        client.app != App::Dead && timer.is_some_and(|at| at <= client.now())
    }

    /// Passes an input to a client's session, and applies its outputs.
    pub(super) fn handle_input(&mut self, id: u8, input: Input) {
        let client = &mut self.state.clients[usize::from(id)];
        let now = client.now();
        let had_expired = client.holds() && !client.in_validity();
        let Some(session) = &mut client.session else { return };
        let mut outputs = OUTPUTS.take();
        session.handle(self.config, now, input, &mut outputs);
        // Tombstones on a quorum end the lease, even if the session goes on to report something else.
        if session.is_final() {
            self.state.lease.stage = Stage::Ended;
        }
        self.state.breaches.revival |= had_expired && client.in_validity();
        self.apply_outputs(id, outputs);
        self.normalize(id);
    }

    fn apply_outputs(&mut self, id: u8, mut outputs: Vec<Output>) {
        let mut is_lost = false;
        let mut has_shared_release_ended = false;
        for output in outputs.drain(..) {
            if let Output::Event(Event::Released(outcome)) = output {
                let client = self.state.client_mut(id);
                has_shared_release_ended |= take(&mut client.shares_release);
                let was_valid = take(&mut client.releases_in_time);
                self.state.breaches.false_loss |= was_valid && outcome == ReleaseOutcome::NotHeld;
            }
            match output {
                Output::Send { to, round, operation } => self.send(id, to, round, operation),
                Output::Event(event) if self.settings.is_agent(id.into()) => {
                    self.handle_agent_event(id, event)
                }
                Output::Event(Event::Acquired { token, .. }) => self.record_win(id, token),
                Output::Event(Event::Failed(_)) => self.state.client_mut(id).app = App::Failed,
                Output::Event(Event::Lost(_)) => is_lost = true,
                Output::Event(Event::Extended { .. }) => self.check_finality(id),
                Output::Event(Event::NotExtended { .. } | Event::Released(_)) => {}
            }
        }
        // What follows passes further inputs, which need the buffer.
        OUTPUTS.set(outputs);
        if is_lost {
            self.release(id);
        }
        // Extensions that have met a tombstone were waiting for this outcome.
        if has_shared_release_ended && !self.is_release_under_way() {
            for agent in ids(C).skip(C - self.settings.agents) {
                self.handle_input(agent, Input::ReleaseUnderWay(false));
            }
        }
    }

    /// Whether the agents' common host awaits the outcome of a release or a break.
    pub(super) fn is_release_under_way(&self) -> bool {
        self.state.clients.iter().any(|client| client.shares_release)
    }

    fn send(&mut self, id: u8, to: NodeSet, round: Round, operation: Operation) {
        // The key can expire at any moment in these scenarios, with the same effect.
        if round == Round::Release && self.settings.reduction >= Reduction::LoseReleases {
            return;
        }
        let owner = operation.owner();
        if owner == LEASE.owner() {
            self.note_request_for_lease(id, round);
        }
        let packet = Packet::new(self.state.client(id).attempt, round, operation);
        // The node must execute what the session has sent. Only a tombstone's TTL and cause may be lost.
        let is_exact = packet.operation(owner, self.settings.mode, self.config.ttl) == operation;
        assert!(is_exact || matches!(operation, Operation::End { .. }), "{operation:?} is not {packet:?}");
        for node in to.iter().take(N) {
            self.state.links[usize::from(id)][node.index()].send(packet);
        }
    }

    /// Records what sending a request means for the lease that agents act on.
    fn note_request_for_lease(&mut self, id: u8, round: Round) {
        let has_ended = self.state.lease.stage == Stage::Ended;
        match round {
            Round::Extend(_) => self.state.client_mut(id).too_late = has_ended,
            Round::Release => self.state.lease.give_up(),
            _ => {}
        }
    }

    /// An extension or a check has won. That is a violation if it began after the lease had ended.
    fn check_finality(&mut self, id: u8) {
        self.state.breaches.finality |= self.state.client(id).too_late;
    }

    /// An agent learns the outcome of its round.
    fn handle_agent_event(&mut self, id: u8, event: Event) {
        let app = match event {
            Event::Extended { valid_until, .. } => {
                self.check_finality(id);
                self.promise(id, valid_until);
                App::Over
            }
            Event::Released(ReleaseOutcome::Released) => {
                self.state.lease.stage = Stage::Ended;
                App::Over
            }
            _ => App::Failed,
        };
        self.state.client_mut(id).app = app;
    }

    /// An attempt has won. Its token is compared with the earlier ones now, so no state keeps their order.
    fn record_win(&mut self, id: u8, token: Option<FencingToken>) {
        let state = &mut *self.state;
        let client = &mut state.clients[usize::from(id)];
        let winner = Signer::new(id, client.attempt);
        if self.settings.agents > 0 && winner == LEASE {
            state.lease.stage = Stage::Granted;
        }
        client.app = App::Holding;
        state.breaches.expired_grant |= !client.in_validity();
        // Plain Redlock has no tokens.
        let Some(token) = token else { return };
        client.token = to_u8(token.get());
        let bit = 1 << client.token;
        let was_issued = state.issued & bit != 0;
        let before = (client.before > 0).then(|| FencingToken::from_wire(u64::from(client.before)));
        state.breaches.token |= invariants::token_order(token, was_issued, before).is_err();
        if let Some(takeovers) = &mut state.takeovers {
            state.breaches.takeover |= !takeovers.won(winner, client.token);
        }
        state.issued |= bit;
    }
}
