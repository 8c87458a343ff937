//! Drives a client's [`Rejoin`].

use std::hash::{Hash, Hasher};

use redfence_proto::join::Step;
use redfence_proto::rejoin::{Command, History, Rejoin, Response};
use redfence_proto::{ByNode, NodeId, NodeSet, Request, Timestamp};

use super::setup::{MAX_NODES, RecoveryModel, Subject};
use super::shared::Shared;
use super::state::State;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Join {
    rejoin: Rejoin<MAX_NODES>,
    epoch: u64,
    /// The nodes whose command has not arrived. Empty once the join has ended.
    pub(super) asked: NodeSet,
    /// Whether the join's next change of an epoch counts towards the bound of `epochs-settle`.
    counts: bool,
}

/// [`ByNode`] omits what no later step reads, so that joins with the same future count once.
impl Hash for Join {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (self.epoch, self.asked, self.counts).hash(hasher);
        self.rejoin.hash_shared(hasher);
        (0..MAX_NODES).for_each(|node| self.rejoin.hash_node(NodeId::new(node), hasher));
    }
}

impl Join {
    pub(super) fn command(&self, node: usize) -> Command {
        self.rejoin.command(NodeId::new(node))
    }

    /// Whether this join is raising a voter to the epoch of another join.
    pub(super) fn is_catching_up(&self) -> bool {
        self.asked.iter().any(|node| {
            matches!(
                self.command(node.index()),
                Command::Join { request: Request::Raise { epoch, .. }, .. } if epoch != self.epoch
            )
        })
    }

    /// The nodes that the next step asks, if it is a probe.
    pub(super) fn probed(&self) -> Option<NodeSet> {
        let first = self.asked.iter().next()?;
        (self.command(first.index()) == Command::Probe).then_some(self.asked)
    }

    /// Takes the machine's next step. Commands to unreachable nodes fail at once.
    fn follow(&mut self, model: &RecoveryModel, client: usize, step: Step) {
        self.asked = match step {
            Step::Ask(nodes) => nodes,
            Step::Done(_) => NodeSet::EMPTY,
            Step::Wait(_) => unreachable!("a join waits only for a quarantine or out of courtesy"),
        };
        if let Some(node) = self.asked.iter().find(|node| model.server(client, node.index()).is_none()) {
            self.handle(model, client, node, Response::Failed);
        }
    }

    fn handle(&mut self, model: &RecoveryModel, client: usize, node: NodeId, response: Response) {
        self.asked.remove(node);
        if let Some(step) = self.rejoin.handle(Timestamp::ORIGIN, node, response) {
            self.follow(model, client, step);
        }
    }
}

impl State {
    /// Begins a join with its first probe, and returns whether it has anything to do.
    pub(super) fn begin_join(&mut self, model: &RecoveryModel, client: usize) -> bool {
        let epoch = self.joins.iter().flatten().map(|join| join.epoch).fold(self.last_epoch, u64::max) + 1;
        let (rejoin, step) = Rejoin::new(model.join_settings(client, epoch), Timestamp::ORIGIN);
        let counts = matches!(model.subject, Subject::Epochs(_));
        let mut join = Join { rejoin, epoch, asked: NodeSet::EMPTY, counts };
        join.follow(model, client, step);
        let nodes = join.asked;
        self.joins[client] = Some(Shared::new(join));
        self.ask(model, client, nodes);
        self.joins[client].is_some()
    }

    /// Runs a join to its end, and returns whether it had anything to do.
    pub(super) fn join_at_once(&mut self, model: &RecoveryModel, client: usize) -> bool {
        let is_needed = self.begin_join(model, client);
        self.finish_join(model, client);
        is_needed
    }

    pub(super) fn finish_join(&mut self, model: &RecoveryModel, client: usize) {
        while let Some(join) = &self.joins[client] {
            self.ask(model, client, join.asked);
        }
    }

    /// These nodes execute their commands, and the join receives the responses.
    pub(super) fn ask(&mut self, model: &RecoveryModel, client: usize, nodes: NodeSet) {
        let Some(mut join) = self.joins[client].take() else { return };
        join.change(|join| nodes.iter().for_each(|node| self.exchange(model, client, join, node)));
        self.joins[client] = Some(join).filter(|join| !join.asked.is_empty());
    }

    fn exchange(&mut self, model: &RecoveryModel, client: usize, join: &mut Join, node: NodeId) {
        let server = &mut self.servers[model.server(client, node.index()).expect("a reachable node")];
        let (command, before) = (join.command(node.index()), server.epoch());
        let response = server.change(|server| server.execute(&command, join.rejoin.lineage(), model.mutants));
        let seen = server.epoch().max(server.node.state.record.joining);
        self.last_epoch = self.last_epoch.max(seen.unwrap_or(0));
        if server.epoch() != before {
            self.changes += u8::from(std::mem::take(&mut join.counts));
        }
        if command == Command::Probe {
            join.rejoin.learn(node, History { lineage: server.lineage.clone(), same_process: false });
        }
        join.handle(model, client, node, response);
    }

    /// After a fault, only the joins that begin later count.
    pub(super) fn reset_changes(&mut self) {
        self.changes = 0;
        for join in self.joins.iter_mut().flatten().filter(|join| join.counts) {
            join.change(|join| join.counts = false);
        }
    }
}
