//! Applies actions to the state of the main model.

use std::cell::RefCell;

use redfence_proto::node::NodeState;
use redfence_proto::redlock::{Input, Operation, Output, Reply, Session};
use redfence_proto::rejoin::{Command, Response};
use redfence_proto::session::{Config, Event, Mode, ReleaseOutcome};
use redfence_proto::{FencingToken, NodeId, Owner, Round, Timestamp, Ttl, invariants};

use super::action::{Action, JoinerAction};
use super::delivery::Deliveries;
use super::entries::Entries;
use super::faults::{Fault, UNLIMITED};
use super::link::{Answer, Ask, Packet, Slot, to_u8};
use super::node::{NO_TTL, Node, apply_to_state};
use super::owner::Signer;
use super::settings::{Guard, Hint, Owners, Reduction, Rejoin, Settings, Time, Workload};
use super::state::{App, Client, Pace, State};
use super::stateless::{LEASE, Stage, Stateless};

/// A session whose timer fires more often than this at one instant is in a wake-up loop.
const MAX_WAKES: usize = 6;

thread_local! {
    /// A reusable buffer for session outputs, which saves an allocation per step.
    static OUTPUTS: RefCell<Vec<Output>> = const { RefCell::new(Vec::new()) };
}

/// Applies one action to a state, in place.
pub(super) struct Stepper<'a, const N: usize, const C: usize> {
    pub(super) settings: &'a Settings,
    pub(super) config: &'a Config,
    pub(super) state: &'a mut State<N, C>,
}

impl<const N: usize, const C: usize> Stepper<'_, N, C> {
    pub(super) fn apply(&mut self, action: Action) {
        match action {
            Action::Begin { client, hint, slow } => self.begin(client, hint, slow),
            Action::Execute { client, node, early } => self.execute(client, node, early),
            Action::ExecuteEnded { client, node } => {
                self.update_node(node, |node| node.expire());
                self.execute(client, node, 0);
            }
            Action::Lose { client, node } => {
                self.state.links[usize::from(client)][usize::from(node)].advance();
                self.normalize(client);
            }
            Action::Refuse { client, node } => self.refuse(client, node),
            Action::Deliver { client, node } => self.deliver(client, node),
            Action::DeliverTogether { client, nodes, order } => {
                let index = usize::from(client);
                let deliveries =
                    Deliveries::new(self.config, &self.state.clients[index], &self.state.links[index]);
                deliveries.order(nodes, order).into_iter().for_each(|node| self.deliver(client, node));
            }
            Action::GiveUp { client, node } => self.give_up(client, node),
            Action::Late { client, node, number } => self.execute_late(client, node, number),
            Action::Abandon(client) => {
                self.handle_input(client, Input::Release);
            }
            Action::Extend(client) => {
                self.spend_fault(Fault::Extend);
                self.handle_input(client, Input::Extend { ttl: self.settings.extended_ttl() });
                if self.settings.raises_ttl {
                    self.handle_input(client, Input::RaiseTtl);
                }
            }
            Action::Read(client) => self.read(client),
            Action::Check(client) => self.state.clients[usize::from(client)].app = App::Checked,
            Action::Write(client) => self.write(client),
            Action::Delay(client) => {
                self.spend_fault(Fault::Delay);
                self.state.clients[usize::from(client)].app = App::Sent;
            }
            Action::Arrive(client) => self.write(client),
            Action::Release(client) => self.release(client),
            Action::Expire(node) => self.update_node(node, |node| node.expire()),
            Action::Tick => self.tick(),
            Action::Jump(node) => {
                self.spend_fault(Fault::Jump);
                self.update_node(node, |node| node.expire());
                self.state.nodes[usize::from(node)].silent = 0;
            }
            Action::JumpBack(node) => self.jump_back(node),
            Action::Evict(node) => {
                self.spend_fault(Fault::Evict);
                self.update_node(node, |node| node.expire());
            }
            Action::Unrecord(node) => {
                self.spend_fault(Fault::Unrecord);
                let lost = self.state.nodes[usize::from(node)].high.is_some();
                self.update_node(node, |node| *node = NodeState { lock: node.lock, ..NodeState::default() });
                let node = &mut self.state.nodes[usize::from(node)];
                (node.lost, node.entries) = (node.lost || lost, node.entries.without_record());
            }
            Action::Restart(node) => {
                self.spend_fault(Fault::Restart);
                self.begin_incarnation(node);
            }
            Action::Wipe(node) => self.wipe(node),
            Action::Save(node) => {
                let at = usize::from(node);
                let now = self.state.nodes[at];
                if let Some(saved) = &mut self.state.saved {
                    saved[at] = now;
                }
            }
            Action::Rollback(node) => {
                self.spend_fault(Fault::Rollback);
                let at = usize::from(node);
                if let Some(saved) = &self.state.saved {
                    let (old, new) = (saved[at], &mut self.state.nodes[at]);
                    let lost = old.lost || new.lost || old.high < new.high;
                    *new = Node { lost, ..old };
                }
                self.begin_incarnation(node);
            }
            Action::Pause(client) => {
                self.spend_fault(Fault::Pause);
                self.state.clients[usize::from(client)].pace = Pace::Paused;
            }
            Action::Stop(client) => {
                self.spend_fault(Fault::Stop);
                self.state.clients[usize::from(client)].pace = Pace::Stopped;
            }
            Action::Resume(client) => {
                self.state.clients[usize::from(client)].pace = Pace::Running;
                self.wake(client);
            }
            Action::Joiner(joiner, action) => self.join(joiner, action),
            Action::Neighbour(node) => {
                self.spend_fault(Fault::Neighbour);
                self.acquire_another(node, false);
            }
            Action::Slot(node) => {
                self.spend_fault(Fault::Slot);
                self.acquire_another(node, true);
            }
            Action::Repeat { client, node } => self.repeat(client, node),
            Action::Die(client) => self.die(client),
            Action::SetBack(client) => {
                self.spend_fault(Fault::ClockBack);
                let ttl = to_u8(self.config.ttl.as_millis()).cast_signed();
                self.state.clients[usize::from(client)].clock -= ttl;
            }
            Action::Arm(node) => {
                self.state.nodes[usize::from(node)].left = to_u8(self.config.ttl.as_millis())
            }
            Action::HandOver(client) => self.hand_over(client),
            Action::Stateless { client, round, slow } => self.begin_stateless(client, round, slow),
        }
    }

    fn spend_fault(&mut self, fault: Fault) {
        let left = &mut self.state.budget[fault as usize];
        if *left != UNLIMITED {
            *left -= 1;
        }
    }

    fn update_node(&mut self, node: u8, change: impl FnOnce(&mut NodeState)) {
        self.state.nodes[usize::from(node)].with(self.settings.time, change);
    }

    /// Acquires another lock at a node, either in the same hash slot or in the one with the largest counter.
    fn acquire_another(&mut self, node: u8, in_same_slot: bool) {
        let mutants = self.settings.mutants;
        self.update_node(node, |node| {
            let number = if in_same_slot { node.number } else { node.record.high.unwrap_or(0) };
            let mut other = NodeState { number, lock: None, ..*node };
            let grant = Operation::Acquire { owner: Owner::from_bits(u128::MAX), ttl: Ttl::MIN, hint: 0 };
            // Only the effect on the node matters.
            apply_to_state(&mut other, grant, mutants);
            // Always keep the record: hash slots share only its upper bound on all counters, above which a
            // joining node starts.
            node.record = other.record;
            if in_same_slot {
                node.number = other.number;
            }
        });
    }

    fn begin(&mut self, id: u8, hint: u8, slow: u8) {
        let before = self.state.largest_token();
        let client = &mut self.state.clients[usize::from(id)];
        let seen = client.session.as_ref().map_or(0, |session| to_u8(session.best()));
        client.best = client.best.max(seen);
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

    fn begin_stateless(&mut self, id: u8, round: Stateless, slow: u8) {
        self.spend_fault(round.budget());
        let agent = &mut self.state.clients[usize::from(id)];
        let (attempt, clock) = (agent.attempt + 1, -slow.cast_signed());
        *agent = Client { attempt, clock, app: App::Acting, ..Client::default() };
        let mut outputs = OUTPUTS.take();
        agent.session = Some(round.begin(self.config, agent.now(), &mut outputs));
        self.apply_outputs(id, outputs);
        self.normalize(id);
    }

    /// Ends the holder's session without a release. The lease keeps its validity.
    fn hand_over(&mut self, id: u8) {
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
    fn handle_input(&mut self, id: u8, input: Input) {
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
        for output in outputs.drain(..) {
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
                _ => unreachable!("the model does not know {output:?}"),
            }
        }
        OUTPUTS.set(outputs);
        if lost {
            self.release(id);
        }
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

    /// Releases a lock that the holder has finished with or lost. A write that is under way continues.
    fn release(&mut self, id: u8) {
        let app = &mut self.state.clients[usize::from(id)].app;
        if !matches!(app, App::Checked | App::Sent) {
            *app = App::Over;
        }
        self.handle_input(id, Input::Release);
    }

    /// Discards finished sessions and replies that are no longer awaited, so that equivalent states merge.
    fn normalize(&mut self, id: u8) {
        let index = usize::from(id);
        let client = &mut self.state.clients[index];
        let last = client.attempt == self.settings.attempts;
        let reduced = self.settings.reduction >= Reduction::PartialOrder;
        let done = match reduced {
            true => client.app == App::Holding || client.is_idle(),
            false => client.is_idle() && last,
        };
        if self.settings.is_agent(index) {
            // An agent's session continues after its outcome, to restore keys or complete a release.
            client.session.take_if(|session| session.is_done());
            if client.session.is_none() {
                (client.clock, client.too_late) = (0, false);
            }
        } else if done && self.settings.reduction >= Reduction::Leave {
            let seen = client.session.as_ref().map_or(0, |session| to_u8(session.best()));
            let best = if last || self.settings.hint != Hint::Best { 0 } else { client.best.max(seen) };
            let Client { attempt, app, token, .. } = *client;
            *client = Client { attempt, app, token, best, ..Client::default() };
        }
        for at in 0..N {
            while let Slot::Answered(packet, _) = self.state.links[index][at].slot
                && !self.listens(index, packet.attempt)
            {
                self.state.links[index][at].advance();
            }
        }
        let client = &mut self.state.clients[index];
        if client.session.as_ref().is_some_and(Session::is_done) {
            client.clock = 0;
        }
        if reduced {
            (0u8..).take(C).for_each(|id| self.prune_confirms_and_keys(id));
        }
    }

    /// Drops confirms whose key is gone, and keys that no confirm can reach. Neither can have an effect.
    fn prune_confirms_and_keys(&mut self, id: u8) {
        let index = usize::from(id);
        for at in 0..N {
            let target = self.state.meant(index, at);
            let key = self.state.nodes[target].signer;
            let Client { attempt, session, .. } = &self.state.clients[index];
            let (attempt, waits) = (*attempt, session.is_some());
            // Keep the confirms to a node that has received a copy of any key in a rejoin, or still can.
            let is_copy = key == Signer::ANYBODY
                || self.state.nodes[target].epoch == 0 && !self.state.joiners.is_empty();
            let link = &mut self.state.links[index][at];
            let has_no_effect = |packet: Packet| {
                packet.ask == Ask::Confirm
                    && !is_copy
                    && !(waits && packet.attempt == attempt)
                    && key != signer(self.settings, id, packet.attempt)
            };
            while let Slot::Asked(packet) = link.slot
                && has_no_effect(packet)
            {
                link.advance();
            }
            if key.client().map(usize::from) != Some(index) {
                continue;
            }
            let uses_key =
                |packet: Packet| packet.ask != Ask::Grant && key == signer(self.settings, id, packet.attempt);
            let in_flight = matches!(&link.slot, Slot::Asked(packet) if uses_key(*packet));
            let is_needed = in_flight || link.waiting().chain(link.late()).any(uses_key);
            if !(is_needed || waits && key == signer(self.settings, id, attempt)) {
                self.state.nodes[target].with(self.settings.time, |node| node.expire());
            }
        }
    }

    fn listens(&self, index: usize, attempt: u8) -> bool {
        let client = &self.state.clients[index];
        // Drop the replies to a holder that makes no further attempt and never extends, since it cannot act
        // on them. A holder with a node timeout still needs them, because it restores missing keys after that
        // timeout.
        let ignores_replies = client.attempt == self.settings.attempts
            && self.settings.faults.extend == 0
            && self.settings.automatic.is_none()
            && self.settings.node_timeout == 0
            && self.settings.reduction >= Reduction::Leave
            && client.session.as_ref().is_some_and(|session| session.held().is_some());
        match self.settings.owners {
            _ if ignores_replies => false,
            Owners::PerAttempt => client.listens(attempt),
            Owners::PerClient => client.listens(client.attempt),
        }
    }

    fn execute(&mut self, id: u8, node: u8, early: u8) {
        let (index, at) = (usize::from(id), usize::from(node));
        let Slot::Asked(packet) = self.state.links[index][at].slot else { return };
        let reply = self.execute_at_node(id, at, packet, early);
        let link = &mut self.state.links[index][at];
        link.slot = Slot::Answered(packet, Answer::new(reply));
        self.normalize(id);
    }

    /// Executes a request at a node.
    fn execute_at_node(&mut self, id: u8, at: usize, packet: Packet, early: u8) -> Reply {
        let (sender, Settings { mode, .. }) = (signer(self.settings, id, packet.attempt), *self.settings);
        let at = self.state.meant(usize::from(id), at);
        let node = &mut self.state.nodes[at];
        if node.signer == Signer::ANYBODY && packet.ask == Ask::Confirm {
            node.signer = sender;
        }
        let key_owner = |node: &Node| node.signer.is_somebody().then(|| node.signer.owner());
        let (before, previous_ttl) = (key_owner(node), if node.signer == sender { node.left } else { 1 });
        let operation = packet.operation(sender.owner(), mode, self.config.ttl);
        let reply = node.perform(self.settings, operation);
        let safe = invariants::operation_safety(operation, before, key_owner(node));
        self.state.breaches.release |= safe.is_err();
        if let (Reply::Vote(_), Ask::Grant, Some(takeovers)) = (reply, packet.ask, &mut self.state.takeovers)
        {
            takeovers.granted(at, Signer::new(id, packet.attempt));
        }
        let sets_ttl = matches!(packet.ask, Ask::Grant | Ask::Restore | Ask::Extend) && !packet.is_check();
        if matches!(reply, Reply::Vote(_) | Reply::Held { .. } | Reply::Extended) && sets_ttl {
            node.left = node.left.saturating_sub(early).max(previous_ttl.min(node.left));
            if self.settings.two_steps {
                node.left = NO_TTL;
            }
        }
        reply
    }

    fn join(&mut self, id: u8, action: JoinerAction) {
        let (index, settings) = (usize::from(id), self.settings);
        let joiner = &mut self.state.joiners[index];
        match action {
            JoinerAction::Begin => joiner.begin(settings),
            JoinerAction::Ask(node) => self.deliver_joiner_request(index, node),
            JoinerAction::Look => {
                let probed = (0u8..).take(N).filter(|&node| joiner.call(usize::from(node)).is_some());
                probed
                    .collect::<Vec<_>>()
                    .into_iter()
                    .for_each(|node| self.deliver_joiner_request(index, node));
            }
            JoinerAction::AskTwice(node) => {
                joiner.repeat(usize::from(node));
                self.spend_fault(Fault::JoinerRepeat);
                self.deliver_joiner_request(index, node);
            }
            JoinerAction::GiveUp(node) => {
                joiner.give_up(settings, usize::from(node));
                self.spend_fault(Fault::JoinerLoss);
            }
            JoinerAction::ArriveLate(node) => {
                let at = usize::from(node);
                if let Some(command) = joiner.take_stale(at) {
                    self.execute_joiner_command(at, &command);
                }
            }
            JoinerAction::Die => {
                joiner.die();
                self.spend_fault(Fault::JoinerCrash);
            }
        }
    }

    fn deliver_joiner_request(&mut self, joiner: usize, node: u8) {
        let at = usize::from(node);
        let Some(command) = self.state.joiners[joiner].call(at).cloned() else { return };
        let response = self.execute_joiner_command(at, &command);
        self.state.joiners[joiner].receive(self.settings, at, response);
    }

    fn execute_joiner_command(&mut self, at: usize, command: &Command) -> Response {
        let node = &mut self.state.nodes[at];
        let had_vote = node.epoch > 0;
        let response = node.obey(self.settings, command);
        if self.settings.abstracts_copies() && !had_vote && node.epoch > 0 {
            (node.signer, node.left) = (Signer::ANYBODY, 1);
        }
        response
    }

    fn refuse(&mut self, id: u8, node: u8) {
        let link = &mut self.state.links[usize::from(id)][usize::from(node)];
        let Slot::Asked(packet) = link.slot else { return };
        link.slot = Slot::Answered(packet, Answer::Refused);
        self.normalize(id);
    }

    fn deliver(&mut self, id: u8, node: u8) {
        let link = &mut self.state.links[usize::from(id)][usize::from(node)];
        let Slot::Answered(packet, answer) = link.slot else { return };
        link.advance();
        let pace = std::mem::take(&mut self.state.clients[usize::from(id)].pace);
        self.receive(id, node, packet, answer.reply());
        if pace != Pace::Running {
            self.wake(id);
        }
    }

    fn receive(&mut self, id: u8, node: u8, packet: Packet, reply: Reply) {
        if self.listens(usize::from(id), packet.attempt) {
            let node = NodeId::new(usize::from(node));
            self.handle_input(id, Input::Reply { node, round: packet.round(), reply });
        }
    }

    fn give_up(&mut self, id: u8, node: u8) {
        self.spend_fault(Fault::Loss);
        let link = &mut self.state.links[usize::from(id)][usize::from(node)];
        let packet = match link.slot {
            Slot::Idle => return,
            Slot::Answered(packet, _) => packet,
            Slot::Asked(packet) => {
                link.delay(packet);
                packet
            }
        };
        link.advance();
        self.receive(id, node, packet, Reply::Unknown);
    }

    fn repeat(&mut self, id: u8, node: u8) {
        self.spend_fault(Fault::Repeat);
        let link = &mut self.state.links[usize::from(id)][usize::from(node)];
        if let Slot::Answered(packet, _) = link.slot {
            link.delay(packet);
        }
    }

    fn execute_late(&mut self, id: u8, node: u8, number: u8) {
        let at = usize::from(node);
        let reduced = self.settings.reduction >= Reduction::PartialOrder;
        if let Some(packet) = self.state.links[usize::from(id)][at].take_late(number.into()) {
            if reduced && packet.ask == Ask::Grant {
                self.update_node(node, |node| node.expire());
            }
            self.execute_at_node(id, at, packet, 0);
        }
        if reduced {
            (0u8..).take(C).for_each(|id| self.prune_confirms_and_keys(id));
        }
    }

    fn read(&mut self, id: u8) {
        let resource = &mut self.state.resource;
        let client = &mut self.state.clients[usize::from(id)];
        client.app = App::Read;
        if self.settings.workload == Workload::Update(Guard::Claim) {
            resource.mark = id + 1;
            resource.claimed = resource.claimed.max(client.token);
        }
        if self.settings.workload == Workload::Update(Guard::ReadsAndWrites) {
            if client.token < resource.mark {
                client.app = App::Fenced;
                return;
            }
            resource.mark = client.token;
        }
    }

    fn write(&mut self, id: u8) {
        let index = usize::from(id);
        let state = &mut *self.state;
        let client = &mut state.clients[index];
        let (fenced, claims) = match self.settings.workload {
            Workload::Update(Guard::Writes | Guard::ReadsAndWrites) => (true, false),
            Workload::Update(Guard::Claim) => (false, true),
            Workload::Update(Guard::Open) | Workload::Nothing => (false, false),
        };
        let refused =
            (fenced && client.token < state.resource.mark) || (claims && state.resource.mark != id + 1);
        client.app = App::Wrote;
        if refused {
            client.app = App::Fenced;
        } else {
            state.breaches.order |= claims && client.token < state.resource.claimed;
            if fenced {
                state.resource.mark = client.token;
            }
            let safe = invariants::no_lost_update(0, u64::from(client.outdated));
            state.breaches.lost_update |= safe.is_err();
            for (other, client) in state.clients.iter_mut().enumerate() {
                client.outdated |=
                    other != index && matches!(client.app, App::Read | App::Checked | App::Sent);
            }
        }
        let client = &mut state.clients[index];
        client.outdated = false;
        if !refused && !client.holds() {
            client.app = App::Over;
        }
    }

    fn tick(&mut self) {
        let Time::Timed { ttl, margin, .. } = self.settings.time else { return };
        for node in self.state.nodes.iter_mut().chain(self.state.saved.iter_mut().flat_map(|s| s.iter_mut()))
        {
            node.silent = node.silent.saturating_sub(1);
            node.entries.quarantine = node.entries.quarantine.saturating_sub(1);
            if node.signer.is_somebody() && node.left != NO_TTL {
                node.with(self.settings.time, |node| node.advance(1));
            }
        }
        self.state.lease.promised = self.state.lease.promised.saturating_sub(1);
        if self.state.ticks != UNLIMITED {
            self.state.ticks -= 1;
        }
        // Clocks stop at `last`, after which no session has a timer. This keeps the state space finite.
        let max_ttl = ttl.max(self.settings.extended_ttl);
        let held = self.settings.automatic.map_or(0, |automatic| automatic.max_hold);
        let last = held + (self.settings.faults.extend + 2) * max_ttl + 3 * margin;
        for (index, id) in (0..C).zip(0u8..) {
            let client = &mut self.state.clients[index];
            let is_active = client.session.as_ref().is_some_and(|session| !session.is_done());
            if is_active && client.pace != Pace::Stopped {
                client.clock = (client.clock + 1).min(last.cast_signed());
            }
            if client.pace == Pace::Running {
                self.wake(id);
            }
        }
    }

    /// Fires a session's timer until it is no longer due.
    fn wake(&mut self, id: u8) {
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

    fn jump_back(&mut self, node: u8) {
        self.spend_fault(Fault::JumpBack);
        let ttl = self.config.ttl.as_millis();
        let node = &mut self.state.nodes[usize::from(node)];
        node.left += to_u8(ttl);
        self.state.breaches.orphan |= invariants::no_orphan(u64::from(node.left), ttl).is_err();
    }

    /// Starts a new incarnation of a server with the node's current data.
    fn begin_incarnation(&mut self, node: u8) {
        if self.settings.reduction < Reduction::PartialOrder {
            self.disconnect(node);
        }
        if self.settings.mode == Mode::Classic {
            return;
        }
        self.update_node(node, |node| node.restarted = true);
        // A handshake precedes any further request, so it can be part of this step.
        if self.settings.mutants.name() != Some("ungreeted-votes") {
            self.execute_joiner_command(usize::from(node), &Command::Probe);
        }
    }

    /// Breaks a node's connections: messages in flight are lost, and their senders see an error.
    fn disconnect(&mut self, node: u8) {
        let at = usize::from(node);
        for id in (0u8..).take(C) {
            for listed in (0u8..).take(N) {
                if self.state.meant(id.into(), listed.into()) != at {
                    continue;
                }
                let link = &mut self.state.links[usize::from(id)][usize::from(listed)];
                link.break_off();
                let (Slot::Asked(packet) | Slot::Answered(packet, _)) = link.slot else { continue };
                link.advance();
                self.receive(id, listed, packet, Reply::Unknown);
            }
        }
        self.state.joiners.iter_mut().for_each(|joiner| joiner.disconnect(self.settings, at));
    }

    fn wipe(&mut self, node: u8) {
        self.spend_fault(Fault::Wipe);
        let at = usize::from(node);
        let lost = self.state.nodes[at].lost || self.state.nodes[at].high.is_some();
        self.update_node(node, |node| node.wipe());
        let node = &mut self.state.nodes[at];
        node.entries = Entries::default();
        match self.settings.rejoin {
            Rejoin::AsItIs => node.lost = lost,
            Rejoin::AsIfNew => *node = Node::member(self.settings, 0),
            Rejoin::AfterSilence(ticks) => {
                *node = Node { silent: ticks, ..Node::member(self.settings, 0) };
            }
        }
    }

    fn die(&mut self, id: u8) {
        self.spend_fault(Fault::Crash);
        let index = usize::from(id);
        let client = &mut self.state.clients[index];
        client.app = App::Dead;
        client.session = None;
        client.pace = Pace::Running;
        self.state.links[index].iter_mut().for_each(super::link::Link::forget);
        self.normalize(id);
    }
}

fn signer(settings: &Settings, client: u8, attempt: u8) -> Signer {
    match settings.owners {
        _ if settings.is_agent(client.into()) => LEASE,
        Owners::PerAttempt => Signer::new(client, attempt),
        Owners::PerClient => Signer::new(client, 0),
    }
}
