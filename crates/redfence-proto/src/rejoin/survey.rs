//! What one probe of all nodes implies: whether locks are available, and what a rejoin has to do.

use core::time::Duration;

use super::Settings;
use super::join::Join;
use super::message::Probe;
use super::plan::{JoinOutcome, Step};
use super::roster::Roster;
use crate::mutant::mutated;
use crate::{NodeId, NodeSet, Reply, Request, Ttl};

/// Whether the nodes can grant locks, and if not, what that depends on.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Availability {
    /// A quorum votes in one epoch.
    Ready,
    /// Any client can restore the quorum, and new locks are granted after this long.
    Recovering(Duration),
    /// Waiting does not help: a join would end like this.
    Blocked(JoinOutcome),
}

/// The result of probing every node once.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Survey {
    pub(super) settings: Settings,
    /// `None` for a node that did not respond, or was replaced.
    pub(super) probes: Vec<Option<Probe>>,
    pub(super) roster: Roster,
    /// Voters without a seat, and their epochs.
    pub(super) unseated: Vec<(NodeId, u64)>,
}

impl Survey {
    /// `probes` has one item for each node: `None` if it did not respond.
    pub fn new(settings: Settings, mut probes: Vec<Option<Probe>>) -> Self {
        let mut roster = Roster::of(&probes, &settings.places);
        if mutated!(settings.plan.mutants, ReplacedNodeRaised) {
            roster.replaced = NodeSet::EMPTY;
        }
        let vote = |node: NodeId| Some((node, probes[node.index()].as_ref()?.record.epoch?));
        let unseated = roster.replaced.union(roster.displaced).iter().filter_map(vote).collect();
        roster.replaced.iter().for_each(|node| probes[node.index()] = None);
        Self { settings, probes, roster, unseated }
    }

    /// Whether the nodes can grant locks.
    pub fn availability(&self) -> Availability {
        if self.is_united() {
            let mut waits: Vec<_> = self.members().iter().map(|node| self.remaining(node)).collect();
            waits.sort_unstable();
            return waits[self.settings.quorum.needed() - 1]
                .map_or(Availability::Ready, Availability::Recovering);
        }
        self.foregone().map_or(Availability::Recovering(self.next_quarantine()), Availability::Blocked)
    }

    /// Whether a quorum votes in one epoch, so that leases can be extended.
    pub fn is_united(&self) -> bool {
        self.settings.quorum.is_reached_by(self.members().len())
    }

    /// Whether a node that responded has no vote, or is in another epoch than the rest.
    pub fn needs_rejoin(&self) -> bool {
        !self.strays().is_empty()
    }

    /// The servers that were replaced by others, and never vote again.
    pub fn replaced(&self) -> NodeSet {
        self.roster.replaced
    }

    /// How long it takes until this node grants locks, if it rejoins now. `None` if it grants them, or did
    /// not respond.
    pub fn remaining(&self, node: NodeId) -> Option<Duration> {
        let probe = self.probes[node.index()].as_ref()?;
        match probe.record.epoch {
            Some(_) => (probe.quarantine > 0).then(|| Duration::from_millis(probe.quarantine)),
            None => Some(self.next_quarantine()),
        }
    }

    /// The quarantine that a node would have after a rejoin.
    fn next_quarantine(&self) -> Duration {
        let running = self.probes.iter().flatten().map(|probe| probe.quarantine).max().unwrap_or(0);
        let is_bootstrap = !self.settings.quorum.is_reached_by(self.voters().len());
        let new = if is_bootstrap { self.settings.quarantine(self.longest()) } else { 0 };
        Duration::from_millis(running.max(new))
    }

    /// The longest TTL that a forgotten lease can have, in milliseconds.
    fn longest(&self) -> u64 {
        let recorded = |Probe { record, .. }: &Probe| match (record.terms, record.high) {
            (Some(terms), _) => terms.longest,
            // Node record 1 has counters but no TTL.
            (None, Some(1..)) => self.settings.plan.longest.as_millis(),
            (None, _) => 0,
        };
        self.probes.iter().flatten().map(recorded).fold(self.settings.remembered, u64::max)
    }

    /// A join that has asked for its first probe.
    pub(super) fn join<const MAX: usize>(&self) -> Join<MAX> {
        let Settings { quorum, mut plan, cap, .. } = self.settings;
        (plan.courtesy, plan.longest) =
            (Duration::ZERO, Ttl::from_millis(self.longest().min(cap.as_millis())).unwrap_or(Ttl::MIN));
        Join::new(quorum, plan)
    }

    /// What the join is told of a node.
    pub(super) fn reply(&self, node: NodeId) -> Reply {
        let probe = self.probes[node.index()].as_ref().filter(|_| !self.roster.displaced.contains(node));
        probe.map_or(Reply::Unknown, |probe| Reply::Record(probe.record))
    }

    /// To the join, a replaced server is silent. Nobody may be told to start it, or to go on without it.
    pub(super) fn explain(&self, outcome: JoinOutcome) -> JoinOutcome {
        match (outcome, self.roster.replaced) {
            (JoinOutcome::Unanswered { .. }, at) if !at.is_empty() => JoinOutcome::Replaced { at },
            _ => outcome,
        }
    }

    /// How a join would end without changing anything, if it would.
    fn foregone(&self) -> Option<JoinOutcome> {
        let (mut join, mut step): (Join, _) = (self.join(), Step::Ask(self.settings.quorum.all()));
        while let Step::Ask(nodes) = step
            && matches!(join.request(NodeId::new(0)), Request::Greet { .. })
        {
            for node in nodes.iter() {
                step = join.handle(node, self.reply(node)).unwrap_or(step);
            }
        }
        if let Step::Done(outcome) = step {
            Some(self.explain(outcome)).filter(|_| self.roster.displaced.is_empty())
        } else {
            None
        }
    }

    /// A digest of the signs that another run is at work: 0 if the voters are apart and nothing is claimed.
    pub(super) fn rivals(&self) -> Option<u64> {
        let claim = |probe: &Probe| {
            let epoch = probe.record.joining.filter(|epoch| *epoch != self.settings.previous)?;
            Some(epoch.wrapping_add(probe.progress))
        };
        let claims = self.probes.iter().flatten().filter_map(claim).reduce(u64::wrapping_add);
        claims.or((self.voters() != self.members()).then_some(0))
    }

    pub(super) fn responded(&self) -> NodeSet {
        self.those(|_| true)
    }

    /// The nodes that respond and do not vote with the rest.
    pub(super) fn strays(&self) -> NodeSet {
        self.responded().without(self.members())
    }

    pub(super) fn voters(&self) -> NodeSet {
        self.those(|probe| probe.record.epoch.is_some()).without(self.roster.displaced)
    }

    /// The voters of the epoch that has the most.
    fn members(&self) -> NodeSet {
        let epochs = self.probes.iter().flatten().filter_map(|probe| probe.record.epoch);
        let members =
            |epoch| self.those(|probe| probe.record.epoch == Some(epoch)).intersection(self.voters());
        epochs
            .map(|epoch| (members(epoch), epoch))
            .max_by_key(|(nodes, epoch)| (nodes.len(), *epoch))
            .unwrap_or_default()
            .0
    }

    fn those(&self, test: impl Fn(&Probe) -> bool) -> NodeSet {
        let all = self.settings.quorum.all().iter();
        all.filter(|node| self.probes[node.index()].as_ref().is_some_and(&test)).collect()
    }
}
