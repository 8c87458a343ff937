//! One client: the host of a shipped [`Acquisition`], and its attempts.

use std::time::Duration;

use redfence_proto::wait::acquisition::{
    Acquisition, Config, Failure, Input, Output, Rank, Start, Step, Wakeup,
};
use redfence_proto::wait::retry::Backoff;
use redfence_proto::wait::waitlist::Notice;
use redfence_proto::{NodeId, NodeSet, Timestamp};

use super::network::{AttemptOutcome, Message, Network};
use super::node::Member;
use super::settings::{Mutant, QUORUM};

/// Timestamps saturate, so at this time every timer is due and no state depends on a duration.
const NOW: Timestamp = Timestamp::from_micros(u64::MAX);

const CONFIG: Config = Config {
    quorum: QUORUM,
    backoff: Backoff { initial: Duration::from_millis(4), max: Duration::from_millis(250) },
    node_timeout: Duration::from_millis(50),
    deadline: None,
    max_attempts: None,
};

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Stage {
    Idle,
    Waiting,
    Attempting { granted: NodeSet, refused: NodeSet },
    Holding,
    Dead,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Client {
    /// The current or latest acquisition.
    pub(super) member: Member,
    pub(super) rounds: u8,
    pub(super) stage: Stage,
    pub(super) paused: bool,
    /// A node has sent `Notice::Go` since the last poll, so the waiter's timer fires before its turn expires.
    pub(super) has_turn_notice: bool,
    pub(super) subscribed: bool,
    machine: Option<Acquisition<3>>,
}

impl Client {
    pub(super) fn new(client: u8, rounds: u8) -> Self {
        Self {
            member: Member { client, serial: 0 },
            rounds,
            stage: Stage::Idle,
            paused: false,
            has_turn_notice: false,
            subscribed: false,
            machine: None,
        }
    }

    pub(super) fn wants_lock(&self) -> bool {
        matches!(self.stage, Stage::Waiting | Stage::Attempting { .. })
    }

    pub(super) fn waits_as(&self, member: Member) -> bool {
        self.is_listed() && self.member == member
    }

    pub(super) fn ticket(&self) -> Option<u64> {
        self.machine.as_ref()?.waiter()?.ticket()
    }

    pub(super) fn has_timer(&self) -> bool {
        self.machine.as_ref().is_some_and(|machine| machine.poll_timeout(&CONFIG).is_some())
    }

    fn is_listed(&self) -> bool {
        self.machine.as_ref().is_some_and(|machine| machine.waiter().is_some())
    }

    /// Whether this client would react to a reply or notice.
    pub(super) fn is_relevant(&self, message: Message) -> bool {
        match message {
            Message::Listed(member, _) | Message::Notice(member, _) => self.waits_as(member),
            Message::Released(member) => self.subscribed && self.member == member,
            Message::AcquireReply { .. } if self.stage == Stage::Dead => false,
            Message::AcquireReply { outcome: AttemptOutcome::Won, member, granted } => {
                member.is_some() && !granted
            }
            Message::AcquireReply { outcome, .. } => outcome == AttemptOutcome::Open,
            _ => false,
        }
    }

    /// Begins an acquisition. If `busy`, the client expects contention, and enters the lists without an
    /// attempt.
    pub(super) fn begin(&mut self, busy: bool, network: &mut Network) {
        let (machine, output) =
            Acquisition::new(&CONFIG, Start { wakeup: Wakeup::Turn, busy, follows: false }, NOW);
        self.member.serial += 1;
        self.stage = Stage::Waiting;
        self.machine = Some(machine);
        self.apply_output(output, network);
    }

    /// Goes to the back of the lists.
    pub(super) fn reenter(&mut self, network: &mut Network) {
        self.cancel(network);
        self.begin(true, network);
    }

    pub(super) fn release(&mut self, network: &mut Network) {
        self.send(network, QUORUM.all(), Message::Release);
        self.stop(Stage::Idle);
    }

    pub(super) fn cancel(&mut self, network: &mut Network) {
        self.abandon_attempt(network);
        self.leave(network, self.to_leave(false));
        self.stop(Stage::Idle);
    }

    /// Ends the wait without telling the nodes.
    pub(super) fn stop(&mut self, stage: Stage) {
        *self = Self { member: self.member, stage, ..Self::new(self.member.client, self.rounds) };
    }

    pub(super) fn handle(&mut self, input: Input, network: &mut Network) {
        let Some(machine) = &mut self.machine else { return };
        let output = machine.handle(&CONFIG, NOW, input, 0.0);
        match input {
            Input::Notice(_, Notice::Go) => self.has_turn_notice = true,
            Input::Wake | Input::Failed(_) => self.has_turn_notice = false,
            _ => {}
        }
        self.apply_output(output, network);
    }

    pub(super) fn receive(
        &mut self,
        node: NodeId,
        message: Message,
        network: &mut Network,
        mutant: Option<Mutant>,
    ) {
        match message {
            Message::Listed(_, reply) => self.handle(Input::Reply(node, reply), network),
            Message::Notice(_, notice) => self.handle(Input::Notice(node, notice), network),
            Message::Released(_) => self.handle(Input::Released(node), network),
            Message::AcquireReply { outcome: AttemptOutcome::Open, granted, .. } => {
                self.tally(node, granted, network, mutant)
            }
            Message::AcquireReply { member: Some(member), outcome: AttemptOutcome::Won, granted: false }
                if mutant != Some(Mutant::StaysWhereRefused) =>
            {
                self.send(network, NodeSet::only(node), Message::Leave(member));
            }
            _ => {}
        }
    }

    fn tally(&mut self, node: NodeId, is_grant: bool, network: &mut Network, mutant: Option<Mutant>) {
        let Stage::Attempting { granted, refused } = &mut self.stage else { return };
        if is_grant {
            granted.insert(node);
        } else {
            refused.insert(node);
        }
        let granted = *granted;
        let refused = *refused;
        if QUORUM.is_reached_by(granted.len()) {
            network.decide(self.member.client, AttemptOutcome::Won);
            let overtaken = self.to_leave(true);
            let listed = match mutant {
                Some(Mutant::StaysWhereRefused) => overtaken,
                Some(Mutant::StaysWhereOvertaken) => refused,
                _ => refused.union(overtaken),
            };
            self.leave(network, listed);
            self.stop(Stage::Holding);
        } else if QUORUM.is_blocked_by(refused.len()) {
            if mutant == Some(Mutant::FreshTicket) {
                self.reenter(network);
            } else {
                self.abandon_attempt(network);
                let failure = Failure::Contended { free_in: None, split: !granted.is_empty() };
                self.handle(Input::Failed(failure), network);
            }
        }
    }

    /// Treats a listed waiter's attempt as won without any grant, for [`Mutant::TurnIsLock`].
    pub(super) fn presume_win(&mut self, network: &mut Network) {
        if self.is_listed() && matches!(self.stage, Stage::Attempting { .. }) {
            network.decide(self.member.client, AttemptOutcome::Won);
            self.leave(network, QUORUM.all());
            self.stop(Stage::Holding);
        }
    }

    fn abandon_attempt(&mut self, network: &mut Network) {
        if let Stage::Attempting { refused, .. } = self.stage {
            network.decide(self.member.client, AttemptOutcome::Failed);
            self.send(network, QUORUM.all().without(refused), Message::Release);
            self.stage = Stage::Waiting;
        }
    }

    fn apply_output(
        &mut self,
        Output { enter, ticket, subscribe, denied, step }: Output,
        network: &mut Network,
    ) {
        self.send(network, enter, Message::Enter(self.member, ticket));
        if denied {
            self.send(network, QUORUM.all(), Message::Leave(self.member));
        }
        match step {
            Some(Step::Attempt(rank)) => {
                self.stage = Stage::Attempting { granted: NodeSet::EMPTY, refused: NodeSet::EMPTY };
                let member = (rank == Rank::Listed).then_some(self.member);
                self.send(network, QUORUM.all(), Message::Acquire(member, rank, AttemptOutcome::Open));
            }
            Some(Step::GiveUp) => unreachable!("no wait of the model is limited"),
            None => {}
        }
        self.subscribed |= !subscribe.is_empty();
        subscribe.iter().for_each(|node| self.handle(Input::Subscribed(node), network));
    }

    fn to_leave(&self, won: bool) -> NodeSet {
        self.machine.as_ref().map(|machine| machine.to_leave(&CONFIG, won)).unwrap_or_default()
    }

    fn leave(&self, network: &mut Network, nodes: NodeSet) {
        if self.is_listed() {
            self.send(network, nodes, Message::Leave(self.member));
        }
    }

    fn send(&self, network: &mut Network, nodes: NodeSet, message: Message) {
        network.send(self.member.client, nodes, message);
    }
}
