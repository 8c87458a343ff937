//! The steps of clients: their sessions, and what they do with the outputs.

use std::cell::RefCell;

use redfence_proto::redlock::{Config, Event, Input, Operation, Output, ReleaseOutcome, Session, invariants};
use redfence_proto::{FencingToken, Round, Timestamp};

use super::{Stepper, signer};
use crate::world::link::{Packet, to_u8};
use crate::world::owner::Signer;
use crate::world::settings::Reduction;
use crate::world::state::{App, Client, State};
use crate::world::stateless::{LEASE, Stage, Stateless};

/// A session whose timer fires more often than this at one instant is in a wake-up loop.
const MAX_WAKES: usize = 6;

thread_local! {
    /// A reusable buffer for session outputs, which saves an allocation per step.
    static OUTPUTS: RefCell<Vec<Output>> = const { RefCell::new(Vec::new()) };
}

impl<const N: usize, const C: usize> Stepper<'_, N, C> {
    pub(super) fn begin(&mut self, id: u8, hint: u8, slow: u8) {
        let before = self.state.largest_token();
        let client = &mut self.state.clients[usize::from(id)];
        let seen = client.session.as_ref().map_or(0, |session| to_u8(session.max_counter()));
        client.max_counter = client.max_counter.max(seen);
        client.attempt += 1;
        client.clock = -slow.cast_signed();
        client.app = App::Waiting;
        client.token = 0;
        client.before = before;
        (client.outdated, client.too_late) = (false, false);
        let owner = signer(self.settings, id, client.attempt).owner();
        let now = client.now();
        let mut outputs = OUTPUTS.take();
        client.session = Some(Session::new(self.config, owner, u64::from(hint), now, &mut outputs));
        self.apply_outputs(id, outputs);
        self.normalize(id);
    }

    pub(super) fn begin_stateless(&mut self, id: u8, round: Stateless, slow: u8) {
        self.spend_fault(round.budget());
        let releases_in_time = round == Stateless::Release && self.releases_in_time(0);
        let shares_release = self.settings.one_host && matches!(round, Stateless::Release | Stateless::Break);
        let agent = &mut self.state.clients[usize::from(id)];
        let (attempt, clock) = (agent.attempt + 1, -slow.cast_signed());
        *agent = Client {
            attempt,
            clock,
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

    /// Ends the holder's session without a release. The lease keeps its validity.
    pub(super) fn hand_over(&mut self, id: u8) {
        let client = &mut self.state.clients[usize::from(id)];
        let held = client.session.take().and_then(|session| session.held());
        client.app = App::Over;
        if let Some((_, until)) = held {
            self.promise(id, until);
        }
        self.state.clients[usize::from(id)].clock = 0;
        self.normalize(id);
    }

    /// Records that the lease was reported valid until this time on the client's clock.
    fn promise(&mut self, id: u8, until: Timestamp) {
        let client = &self.state.clients[usize::from(id)];
        let is_revived = client.too_late && self.state.breaches.finality;
        if self.state.lease.stage == Stage::Granted || is_revived {
            self.state.lease.promise(i16::from(to_u8(until.as_micros() / 1_000)) - i16::from(client.clock));
        }
    }

    /// Passes an input to a client's session, and applies its outputs.
    pub(super) fn handle_input(&mut self, id: u8, input: Input) {
        let client = &mut self.state.clients[usize::from(id)];
        let (now, ended) = (client.now(), client.holds() && !client.in_validity());
        let Some(session) = &mut client.session else { return };
        let mut outputs = OUTPUTS.take();
        session.handle(self.config, now, input, &mut outputs);
        if session.is_final() {
            self.state.lease.stage = Stage::Ended;
        }
        self.state.breaches.revival |= ended && client.in_validity();
        self.apply_outputs(id, outputs);
        self.normalize(id);
    }

    fn apply_outputs(&mut self, id: u8, mut outputs: Vec<Output>) {
        let mut lost = false;
        let mut has_shared_release_ended = false;
        for output in outputs.drain(..) {
            if let Output::Event(Event::Released(outcome)) = output {
                let client = &mut self.state.clients[usize::from(id)];
                has_shared_release_ended |= std::mem::take(&mut client.shares_release);
                let was_valid = std::mem::take(&mut client.releases_in_time);
                self.state.breaches.false_loss |= was_valid && outcome == ReleaseOutcome::NotHeld;
            }
            match output {
                Output::Send { round: Round::Release, .. }
                    if self.settings.reduction >= Reduction::LoseReleases => {}
                Output::Send { to, round, operation } => {
                    let packet = self.packet(id, round, operation);
                    for node in to.iter().take(N) {
                        self.state.links[usize::from(id)][node.index()].send(packet);
                    }
                }
                Output::Event(event) if self.settings.is_agent(id.into()) => {
                    self.handle_agent_event(id, event)
                }
                Output::Event(Event::Acquired { token, .. }) => self.record_win(id, token),
                Output::Event(Event::Failed(_)) => self.state.clients[usize::from(id)].app = App::Failed,
                Output::Event(Event::Lost(_)) => lost = true,
                Output::Event(Event::Extended { .. }) => {
                    self.state.breaches.finality |= self.state.clients[usize::from(id)].too_late;
                }
                Output::Event(Event::NotExtended { .. } | Event::Released(_)) => {}
            }
        }
        OUTPUTS.set(outputs);
        if lost {
            self.release(id);
        }
        if has_shared_release_ended && !self.is_release_under_way() {
            for agent in (0u8..).take(C).skip(C - self.settings.agents) {
                self.handle_input(agent, Input::ReleaseUnderWay(false));
            }
        }
    }

    /// Whether the agents' common host awaits the outcome of a release or a break.
    pub(super) fn is_release_under_way(&self) -> bool {
        self.state.clients.iter().any(|client| client.shares_release)
    }

    /// Builds the packet for a session's request, and records what sending it means for the agents' lease.
    fn packet(&mut self, id: u8, round: Round, operation: Operation) -> Packet {
        let (client, lease) = (&mut self.state.clients[usize::from(id)], &mut self.state.lease);
        let owner = operation.owner();
        match round {
            Round::Extend(_) if owner == LEASE.owner() => client.too_late = lease.stage == Stage::Ended,
            Round::Release if owner == LEASE.owner() => lease.give_up(),
            _ => {}
        }
        let packet = Packet::new(client.attempt, round, operation);
        let is_exact = packet.operation(owner, self.settings.mode, self.config.ttl) == operation;
        assert!(is_exact || matches!(operation, Operation::End { .. }), "{operation:?} is not {packet:?}");
        packet
    }

    /// An agent learns the outcome of its round.
    fn handle_agent_event(&mut self, id: u8, event: Event) {
        self.state.clients[usize::from(id)].app = match event {
            Event::Extended { valid_until, .. } => {
                self.state.breaches.finality |= self.state.clients[usize::from(id)].too_late;
                self.promise(id, valid_until);
                App::Over
            }
            Event::Released(ReleaseOutcome::Released) => {
                self.state.lease.stage = Stage::Ended;
                App::Over
            }
            _ => App::Failed,
        };
    }

    fn record_win(&mut self, id: u8, token: Option<FencingToken>) {
        let issued = self.state.issued;
        let client = &mut self.state.clients[usize::from(id)];
        if self.settings.agents > 0 && Signer::new(id, client.attempt) == LEASE {
            self.state.lease.stage = Stage::Granted;
        }
        client.app = App::Holding;
        self.state.breaches.expired_grant |= !client.in_validity();
        let Some(token) = token else { return };
        client.token = to_u8(token.get());
        let before = (client.before > 0).then(|| FencingToken::from_wire(u64::from(client.before)));
        let order_check = invariants::token_order(token, issued >> client.token & 1 == 1, before);
        self.state.breaches.token |= order_check.is_err();
        if let Some(takeovers) = &mut self.state.takeovers {
            let who = Signer::new(id, client.attempt);
            self.state.breaches.takeover |= !takeovers.won(who, client.token);
        }
        self.state.issued |= 1 << client.token;
    }

    /// Whether the outcome of a release of this holder's lease, if it begins now, must not be a loss.
    fn releases_in_time(&self, holder: usize) -> bool {
        self.settings.judges_releases && self.state.valid_holders().any(|index| index == holder)
    }

    /// Releases a lock that the holder has finished with or lost. A write that is under way continues.
    pub(super) fn release(&mut self, id: u8) {
        self.state.clients[usize::from(id)].releases_in_time |= self.releases_in_time(id.into());
        let app = &mut self.state.clients[usize::from(id)].app;
        if !matches!(app, App::Checked | App::Sent) {
            *app = App::Over;
        }
        self.handle_input(id, Input::Release);
    }

    /// Fires a session's timer until it is no longer due.
    pub(super) fn wake(&mut self, id: u8) {
        let due = |state: &State<N, C>, config: &Config| {
            let client = &state.clients[usize::from(id)];
            let at = client.session.as_ref().and_then(|session| session.poll_timeout(config));
            client.app != App::Dead && at.is_some_and(|at| at <= client.now())
        };
        // Report a timer that stays due as a violation, because it would make the real driver spin.
        for _ in 0..MAX_WAKES {
            if !due(self.state, self.config) {
                return;
            }
            self.handle_input(id, Input::Wake);
        }
        self.state.breaches.wake_up_loop |= due(self.state, self.config);
    }
}
