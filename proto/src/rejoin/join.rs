//! The epochs and token counters of a rejoin (`R10`).
//!
//! A node that may have lost data could issue a token twice. Starting it above the other nodes' counters is
//! not enough: an attempt that already has the node's old vote can reach another node after that node's
//! counter was read, and win a token that the rejoined node then issues again.
//!
//! A join therefore reads each counter with a *raise*, which also moves the node to a new epoch. Votes of
//! different epochs never combine, so such an attempt either shows in the counter or fails.
//!
//! ```text
//! probe -> claim -> probe again -+-> raise the voters -------------+-> admit
//!                                `-> bootstrap: mark the new nodes -'
//! ```
//!
//! The claim comes before the raise, and a restart erases it, so no node is admitted with counters that were
//! read before its latest loss. A raise names the epoch that the join saw, and no probe or claim follows it,
//! so no node returns to an epoch. Joins can therefore overlap, and can be abandoned at any step.

#[cfg(feature = "mutants")]
mod mutants;

use core::hash::{Hash, Hasher};

use super::plan::{JoinOutcome, Plan, Start, Step};
use crate::mutant::hook;
use crate::values::tally::MAX_NODES;
use crate::values::{MAX_COUNTER, Record, Terms};
use crate::{ByNode, NodeId, NodeSet, Quorum, Request};

/// One join, on up to `MAX` nodes. It never waits.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Join<const MAX: usize = MAX_NODES> {
    pub(crate) quorum: Quorum,
    pub(crate) plan: Plan,
    pub(crate) phase: Phase,
    /// The nodes that have not replied in this phase.
    pub(crate) asked: NodeSet,
    /// The latest state of each node; `None` if it did not reply to the latest probe.
    nodes: [Option<NodeStatus>; MAX],
    /// The nodes to admit.
    pub(crate) claimed: NodeSet,
    /// The largest counter that determines the floor.
    max_counter: u64,
    /// The longest TTL that any node has recorded, in milliseconds.
    pub(crate) longest: u64,
    trusts_restarts: bool,
    /// The first probe has been repeated before a bootstrap.
    pub(crate) has_rechecked: bool,
}

/// What a join needs of a node record.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct NodeStatus {
    epoch: Option<u64>,
    claim: Option<u64>,
    counters: Counters,
    cluster: Option<u64>,
    has_other_size: bool,
}

/// The state of a node's token counters.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Counters {
    /// The node is new, or has lost them.
    Missing,
    /// An interrupted bootstrap has recorded that the node is new.
    Unused,
    Kept,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Phase {
    Probing,
    /// Before a bootstrap, the remaining voters give up their votes.
    Revoking,
    Claiming,
    ProbingAgain,
    /// In a bootstrap, new nodes record that they have issued no token.
    MarkingNew,
    Raising,
    Admitting,
    Done,
}

impl<const MAX: usize> Join<MAX> {
    /// A join that awaits a probe of every node.
    pub(crate) fn new(quorum: Quorum, plan: Plan) -> Self {
        assert!(quorum.nodes() <= MAX, "a join of {MAX} nodes");
        Self {
            quorum,
            plan,
            phase: Phase::Probing,
            asked: quorum.all(),
            nodes: [None; MAX],
            claimed: NodeSet::EMPTY,
            max_counter: 0,
            longest: plan.longest.as_millis(),
            trusts_restarts: plan.trust_restarts,
            has_rechecked: false,
        }
    }

    /// What to send to this node for [`Step::Ask`].
    pub(crate) fn request(&self, node: NodeId) -> Request {
        let epoch = self.plan.epoch;
        let from = self.nodes[node.index()].and_then(|status| status.epoch).unwrap_or(0);
        match self.phase {
            Phase::Revoking => Request::Forget { from },
            Phase::Claiming => Request::Claim { epoch },
            Phase::MarkingNew => Request::Begin { epoch },
            Phase::Raising => Request::Raise { from, epoch },
            Phase::Admitting => Request::Admit { epoch, floor: self.floor(), terms: self.cluster_settings() },
            Phase::Probing | Phase::ProbingAgain | Phase::Done => {
                Request::Handshake { longest: self.plan.longest }
            }
        }
    }

    /// Takes exactly one reply for each request. It is `None` if the node failed or was silent.
    pub(crate) fn handle(&mut self, node: NodeId, reply: Option<Record>) -> Option<Step> {
        let was_asked = self.asked.remove(node);
        if !was_asked {
            return None;
        }
        match reply {
            Some(record) => {
                self.nodes[node.index()] = Some(NodeStatus::of(&record, self.quorum));
                self.merge_record(&record);
            }
            None => self.note_silence(node),
        }
        if !self.is_phase_complete() {
            return None;
        }
        match self.phase {
            Phase::Probing | Phase::Revoking => Some(self.after_probe()),
            Phase::Claiming => Some(self.after_claims()),
            Phase::ProbingAgain => Some(self.after_second_probe()),
            Phase::MarkingNew => Some(self.after_marking_new()),
            Phase::Raising => Some(self.after_raises()),
            Phase::Admitting => Some(self.after_admissions()),
            Phase::Done => None,
        }
    }

    /// Makes a bootstrap start above this counter too. The proof allows any larger floor.
    pub(crate) fn raise_floor(&mut self, floor: u64) {
        self.plan.floor = self.plan.floor.max(floor);
    }

    /// Whether the voters are a quorum, and all in one epoch.
    pub(crate) fn is_united(&self) -> bool {
        let share_an_epoch = self.epochs().min() == self.epochs().max();
        self.quorum.is_reached_by(self.voters().len()) && share_an_epoch
    }

    pub(crate) fn is_bootstrap(&self) -> bool {
        self.claimed == self.quorum.all()
    }

    /// The voters in this join's epoch.
    pub(crate) fn raised(&self) -> NodeSet {
        self.nodes_where(|status| status.epoch == Some(self.plan.epoch))
    }

    pub(crate) fn with(&self, counters: Counters) -> NodeSet {
        self.nodes_where(|status| status.counters == counters)
    }

    /// A node that misses a probe is unknown. One that misses another request keeps its latest state.
    fn note_silence(&mut self, node: NodeId) {
        hook!(self.plan.mutants, note_silence(self, node));
        if matches!(self.phase, Phase::Probing | Phase::ProbingAgain) {
            self.nodes[node.index()] = None;
        }
    }

    fn is_phase_complete(&self) -> bool {
        hook!(self.plan.mutants, is_phase_complete(self));
        self.asked.is_empty()
    }

    fn after_probe(&mut self) -> Step {
        let voters = self.voters();
        let non_voters = self.nodes_where(|status| status.epoch.is_none());
        let silent = self.quorum.all().without(voters).without(non_voters);
        let has_quorum = self.quorum.is_reached_by(voters.len());
        if let Some(outcome) = self.mismatch() {
            return self.done(outcome);
        }
        if self.is_united() && non_voters.is_empty() {
            return self.done(JoinOutcome::NotNeeded);
        }
        // A bootstrap needs every node, because a silent one may have the largest counters.
        if !has_quorum && !silent.is_empty() {
            return self.done(JoinOutcome::Unanswered { silent });
        }
        hook!(self.plan.mutants, after_probe(self, non_voters));
        if !has_quorum {
            self.prepare_bootstrap(voters)
        } else if non_voters.is_empty() {
            self.raise()
        } else {
            self.claim(non_voters)
        }
    }

    fn prepare_bootstrap(&mut self, voters: NodeSet) -> Step {
        let known = self.quorum.all().without(self.with(Counters::Missing));
        let was_used = !self.with(Counters::Kept).is_empty();
        let is_lost =
            self.plan.start == Start::UnlessLost && was_used && !self.quorum.is_reached_by(known.len());
        // Probe once more, because a probe is not atomic. Another client's bootstrap can complete between two
        // replies, which looks like a loss of data. A new probe finds that bootstrap on every node.
        if (is_lost || !voters.is_empty()) && !self.has_rechecked {
            self.has_rechecked = true;
            return self.ask(Phase::Probing, self.quorum.all());
        }
        if is_lost {
            self.done(JoinOutcome::CountersLost { known })
        } else if voters.is_empty() {
            self.claim(self.quorum.all())
        } else if self.phase == Phase::Probing {
            // A bootstrap claims every node, and only a non-voting node accepts a claim.
            self.ask(Phase::Revoking, voters)
        } else {
            // These nodes may have kept their votes despite the revocation.
            self.done(JoinOutcome::Stopped { at: voters })
        }
    }

    fn claim(&mut self, nodes: NodeSet) -> Step {
        self.claimed = nodes;
        self.ask(Phase::Claiming, nodes)
    }

    fn after_claims(&mut self) -> Step {
        let accepted = self.showing_claim();
        if accepted.is_empty() || (self.is_bootstrap() && !self.can_bootstrap(accepted)) {
            return self.done(JoinOutcome::Stopped { at: self.claimed.without(accepted) });
        }
        if !self.is_bootstrap() {
            self.claimed = accepted;
        }
        hook!(self.plan.mutants, after_claims(self));
        // Probe again: while the last claim was in flight, other nodes may have been admitted, used
        // and wiped.
        self.max_counter = 0;
        let responded = self.nodes_where(|_| true);
        self.ask(Phase::ProbingAgain, responded)
    }

    fn after_second_probe(&mut self) -> Step {
        let claimed = self.showing_claim();
        let voters = self.voters();
        if self.is_bootstrap() {
            if !self.can_bootstrap(claimed) {
                return self.done(JoinOutcome::Stopped { at: self.claimed.without(claimed) });
            }
            let new = claimed.intersection(self.with(Counters::Missing));
            // Mark no node as new if some have counters, because the others may have lost theirs.
            if new.is_empty() || !self.with(Counters::Kept).is_empty() {
                return self.admit();
            }
            return self.ask(Phase::MarkingNew, new);
        }
        if claimed.is_empty() || !self.quorum.is_reached_by(voters.len()) {
            let at = self.quorum.all().without(voters).without(claimed);
            return self.done(JoinOutcome::Stopped { at });
        }
        self.claimed = claimed;
        self.raise()
    }

    /// Admits the nodes only if all are marked as new, so that an interrupted bootstrap does not
    /// look like a loss of data.
    fn after_marking_new(&mut self) -> Step {
        let marked = self.showing_claim().without(self.with(Counters::Missing));
        if self.can_bootstrap(marked) {
            self.admit()
        } else {
            self.done(JoinOutcome::Stopped { at: self.claimed.without(marked) })
        }
    }

    fn raise(&mut self) -> Step {
        self.max_counter = 0;
        self.ask(Phase::Raising, self.voters())
    }

    fn after_raises(&mut self) -> Step {
        hook!(self.plan.mutants, after_raises(self));
        let raised = self.raised();
        if !self.quorum.is_reached_by(raised.len()) {
            return self.done(JoinOutcome::Stopped { at: self.voters().without(raised) });
        }
        self.admit_claimed()
    }

    fn admit_claimed(&mut self) -> Step {
        if !self.claimed.is_empty() {
            self.admit()
        } else {
            self.done(JoinOutcome::Joined {
                admitted: NodeSet::EMPTY,
                epoch: self.plan.epoch,
                floor: self.max_counter,
            })
        }
    }

    fn admit(&mut self) -> Step {
        if self.floor() >= MAX_COUNTER {
            return self.done(JoinOutcome::Exhausted);
        }
        self.ask(Phase::Admitting, self.claimed)
    }

    fn after_admissions(&mut self) -> Step {
        let admitted = self.claimed.intersection(self.raised());
        let epoch = self.plan.epoch;
        let floor = self.floor();
        let outcome = if self.is_bootstrap() && self.quorum.is_reached_by(admitted.len()) {
            JoinOutcome::Started { floor }
        } else if !self.is_bootstrap() && !admitted.is_empty() {
            JoinOutcome::Joined { admitted, epoch, floor }
        } else {
            JoinOutcome::Stopped { at: self.claimed.without(admitted) }
        };
        self.done(outcome)
    }

    fn merge_record(&mut self, record: &Record) {
        // Every admission must carry the same floor and settings, and the outcome reports that floor.
        if self.phase == Phase::Admitting {
            return;
        }
        self.merge_counter(record.high.unwrap_or(0));
        if let Some(terms) = record.terms {
            self.longest = self.longest.max(terms.longest);
            self.trusts_restarts |= terms.trusts_restarts;
        }
    }

    /// Takes the floor only from a raise or a bootstrap's second probe. Counters read earlier may have grown.
    fn merge_counter(&mut self, counter: u64) {
        hook!(self.plan.mutants, merge_counter(self, counter));
        if self.phase == Phase::Raising || (self.phase == Phase::ProbingAgain && self.is_bootstrap()) {
            self.max_counter = self.max_counter.max(counter);
        }
    }

    /// Where the admitted nodes' counters start. It is strictly above the largest counter, because the owner
    /// of a key in an old dump could otherwise get that counter confirmed as its token.
    fn floor(&self) -> u64 {
        let largest =
            if self.is_bootstrap() { self.max_counter.max(self.plan.floor) } else { self.max_counter };
        hook!(self.plan.mutants, floor(largest));
        largest.saturating_add(1)
    }

    fn cluster_settings(&self) -> Terms {
        Terms {
            cluster: self.cluster().unwrap_or(self.plan.epoch),
            nodes: u8::try_from(self.quorum.nodes()).unwrap_or(u8::MAX),
            longest: self.longest,
            trusts_restarts: self.trusts_restarts,
        }
    }

    fn can_bootstrap(&self, nodes: NodeSet) -> bool {
        hook!(self.plan.mutants, can_bootstrap(self, nodes));
        nodes == self.quorum.all()
    }

    /// Why the nodes cannot be one cluster, if so.
    fn mismatch(&self) -> Option<JoinOutcome> {
        let at = self.nodes_where(|status| status.has_other_size);
        if !at.is_empty() {
            return Some(JoinOutcome::OtherSize { at });
        }
        let cluster = self.cluster();
        let at = self.nodes_where(|status| status.cluster.is_some() && status.cluster != cluster);
        (!at.is_empty()).then_some(JoinOutcome::OtherCluster { at })
    }

    /// The cluster that most nodes name.
    fn cluster(&self) -> Option<u64> {
        let clusters = || self.nodes.iter().flatten().filter_map(|status| status.cluster);
        let support = |cluster: u64| clusters().filter(|other| *other == cluster).count();
        // The ID breaks ties, so that the order of a client's list does not.
        clusters().max_by_key(|&cluster| (support(cluster), cluster))
    }

    fn epochs(&self) -> impl Iterator<Item = u64> {
        self.nodes.iter().flatten().filter_map(|status| status.epoch)
    }

    fn voters(&self) -> NodeSet {
        self.nodes_where(|status| status.epoch.is_some())
    }

    fn showing_claim(&self) -> NodeSet {
        self.nodes_where(|status| status.epoch.is_none() && status.claim == Some(self.plan.epoch))
    }

    fn nodes_where(&self, test: impl Fn(&NodeStatus) -> bool) -> NodeSet {
        self.quorum.all().iter().filter(|node| self.nodes[node.index()].as_ref().is_some_and(&test)).collect()
    }

    pub(crate) fn ask(&mut self, phase: Phase, nodes: NodeSet) -> Step {
        self.phase = phase;
        self.asked = nodes;
        Step::Ask(nodes)
    }

    fn done(&mut self, outcome: JoinOutcome) -> Step {
        self.phase = Phase::Done;
        self.asked = NodeSet::EMPTY;
        Step::Done(outcome)
    }
}

impl NodeStatus {
    fn of(record: &Record, quorum: Quorum) -> Self {
        let size = record.terms.map(|terms| usize::from(terms.nodes)).filter(|size| *size > 0);
        Self {
            epoch: record.epoch,
            claim: record.joining,
            counters: match record.high {
                None => Counters::Missing,
                Some(0) if record.epoch.is_none() => Counters::Unused,
                Some(_) => Counters::Kept,
            },
            cluster: record.terms.map(|terms| terms.cluster),
            has_other_size: size.is_some_and(|size| size != quorum.nodes()),
        }
    }
}

impl<const MAX: usize> ByNode for Join<MAX> {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        let Self { quorum, plan, phase, max_counter, longest, trusts_restarts, has_rechecked, .. } = self;
        (quorum, plan, phase, max_counter, longest, trusts_restarts, has_rechecked).hash(state);
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        (self.nodes[node.index()], self.asked.contains(node), self.claimed.contains(node)).hash(state);
    }
}
