//! One client: the host of a shipped [`Waiter`], and its attempts.

use std::time::Duration;

use redfence_proto::retry::Backoff;
use redfence_proto::waitlist::{Config, Input, Notice, Output, Reply, Waiter};
use redfence_proto::{NodeId, NodeSet, Timestamp};

use super::network::{Message, Network, Outcome};
use super::node::Member;
use super::{Mutant, QUORUM};

/// Timestamps saturate, so at this time every timer is due and no state depends on a duration.
const NOW: Timestamp = Timestamp::from_micros(u64::MAX);

const CONFIG: Config = Config {
    quorum: QUORUM,
    backoff: Backoff { initial: Duration::from_millis(4), max: Duration::from_millis(250) },
    node_timeout: Duration::from_millis(50),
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
    /// A node has called this waiter since its last poll, so its timer is shorter than a turn.
    pub(super) called: bool,
    waiter: Option<Waiter<3>>,
    /// The nodes that have announced a release since the last [`Input::Released`].
    releases: NodeSet,
}

impl Client {
    pub(super) fn new(client: u8, rounds: u8) -> Self {
        Self {
            member: Member { client, serial: 0 },
            rounds,
            stage: Stage::Idle,
            paused: false,
            called: false,
            waiter: None,
            releases: NodeSet::EMPTY,
        }
    }

    pub(super) fn wants_lock(&self) -> bool {
        matches!(self.stage, Stage::Waiting | Stage::Attempting { .. })
    }

    pub(super) fn waits_as(&self, member: Member) -> bool {
        self.waiter.is_some() && self.member == member
    }

    pub(super) fn ticket(&self) -> Option<u64> {
        self.waiter.as_ref()?.ticket()
    }

    pub(super) fn has_timer(&self) -> bool {
        self.waiter.as_ref().is_some_and(|waiter| waiter.poll_timeout().is_some())
    }

    pub(super) fn wants_releases(&self) -> bool {
        self.waiter.as_ref().is_some_and(Waiter::wants_releases)
    }

    /// Whether this client would react to a reply or notice.
    pub(super) fn heeds(&self, message: Message) -> bool {
        match message {
            Message::Listed(member, _) | Message::Notice(member, _) | Message::Released(member) => {
                self.waits_as(member)
            }
            Message::Answer { .. } if self.stage == Stage::Dead => false,
            Message::Answer { outcome: Outcome::Won, member, granted } => member.is_some() && !granted,
            Message::Answer { outcome, .. } => outcome == Outcome::Open,
            _ => false,
        }
    }

    pub(super) fn enter(&mut self, network: &mut Network) {
        let mut outputs = Vec::new();
        self.member.serial += 1;
        (self.stage, self.waiter) = (Stage::Waiting, Some(Waiter::new(&CONFIG, NOW, &mut outputs)));
        self.follow(outputs, network);
    }

    /// Goes to the back of the lists.
    pub(super) fn enter_anew(&mut self, network: &mut Network) {
        self.cancel(network);
        self.enter(network);
    }

    pub(super) fn attempt(&mut self, network: &mut Network) {
        self.stage = Stage::Attempting { granted: NodeSet::EMPTY, refused: NodeSet::EMPTY };
        let member = self.waiter.is_some().then_some(self.member);
        self.send(network, QUORUM.all(), Message::Acquire(member, Outcome::Open));
    }

    pub(super) fn release(&mut self, network: &mut Network) {
        self.send(network, QUORUM.all(), Message::Release);
        self.stop(Stage::Idle);
    }

    pub(super) fn cancel(&mut self, network: &mut Network) {
        self.abandon_attempt(network);
        self.leave(network, QUORUM.all());
        self.stop(Stage::Idle);
    }

    /// Ends the wait without telling the nodes.
    pub(super) fn stop(&mut self, stage: Stage) {
        *self = Self { member: self.member, stage, ..Self::new(self.member.client, self.rounds) };
    }

    pub(super) fn handle(&mut self, input: Input, network: &mut Network) {
        let mut outputs = Vec::new();
        if let Some(waiter) = &mut self.waiter {
            waiter.handle(&CONFIG, NOW, input, 0.0, &mut outputs);
        }
        match input {
            Input::Notice(_, Notice::Go) => self.called = true,
            Input::Wake | Input::Failed { .. } => self.called = false,
            _ => {}
        }
        self.follow(outputs, network);
    }

    pub(super) fn receive(
        &mut self,
        node: NodeId,
        message: Message,
        network: &mut Network,
        mutant: Option<Mutant>,
    ) {
        match message {
            Message::Listed(_, standing) => self.handle(Input::Reply(node, Reply::Listed(standing)), network),
            Message::Notice(_, notice) => self.handle(Input::Notice(node, notice), network),
            Message::Released(_) => {
                self.releases.insert(node);
                if QUORUM.is_reached_by(self.releases.len()) {
                    self.releases = NodeSet::EMPTY;
                    self.handle(Input::Released, network);
                }
            }
            Message::Answer { outcome: Outcome::Open, granted, .. } => {
                self.tally(node, granted, network, mutant)
            }
            Message::Answer { member: Some(member), outcome: Outcome::Won, granted: false }
                if mutant != Some(Mutant::StaysWhereRefused) =>
            {
                self.send(network, NodeSet::only(node), Message::Leave(member));
            }
            _ => {}
        }
    }

    fn tally(&mut self, node: NodeId, is_grant: bool, network: &mut Network, mutant: Option<Mutant>) {
        let Stage::Attempting { granted, refused } = &mut self.stage else { return };
        match is_grant {
            true => granted.insert(node),
            false => refused.insert(node),
        };
        let (granted, refused) = (*granted, *refused);
        if QUORUM.is_reached_by(granted.len()) {
            network.decide(self.member.client, Outcome::Won);
            let overtaken = self.waiter.as_ref().map(Waiter::overtaken).unwrap_or_default();
            let listed = match mutant {
                Some(Mutant::StaysWhereRefused) => overtaken,
                Some(Mutant::StaysWhereOvertaken) => refused,
                _ => refused.union(overtaken),
            };
            self.leave(network, listed);
            self.stop(Stage::Holding);
        } else if QUORUM.is_blocked_by(refused.len()) {
            if self.waiter.is_none() || mutant == Some(Mutant::FreshTicket) {
                self.enter_anew(network);
            } else {
                self.abandon_attempt(network);
                self.handle(Input::Failed { contended: true }, network);
            }
        }
    }

    /// [`Mutant::TurnIsLock`].
    pub(super) fn presume_win(&mut self, network: &mut Network) {
        if self.waiter.is_some() && matches!(self.stage, Stage::Attempting { .. }) {
            network.decide(self.member.client, Outcome::Won);
            self.leave(network, QUORUM.all());
            self.stop(Stage::Holding);
        }
    }

    fn abandon_attempt(&mut self, network: &mut Network) {
        if let Stage::Attempting { refused, .. } = self.stage {
            network.decide(self.member.client, Outcome::Failed);
            self.send(network, QUORUM.all().without(refused), Message::Release);
            self.stage = Stage::Waiting;
        }
    }

    fn follow(&mut self, outputs: Vec<Output>, network: &mut Network) {
        for output in outputs {
            match output {
                Output::Enter { to, ticket } => self.send(network, to, Message::Enter(self.member, ticket)),
                Output::Attempt => self.attempt(network),
                Output::Unordered => unreachable!("no node of the model denies the list"),
            }
        }
    }

    fn leave(&self, network: &mut Network, nodes: NodeSet) {
        if self.waiter.is_some() {
            self.send(network, nodes, Message::Leave(self.member));
        }
    }

    fn send(&self, network: &mut Network, nodes: NodeSet, message: Message) {
        network.send(self.member.client, nodes, message);
    }
}
