//! What one probe of all nodes implies: whether locks are available, and what a rejoin has to do.

use core::time::Duration;
use std::collections::BTreeMap;

use super::join::Join;
use super::lineage::{History, Lineage};
use super::message::{Command, Probe};
use super::plan::{JoinOutcome, Start, Step};
use super::roster::Roster;
use super::seat::Seating;
use super::settings::Settings;
use crate::mutant::mutated;
use crate::values::Record;
use crate::{NodeId, NodeSet, Request, Ttl};

/// Whether the nodes can grant locks, and if not, what that depends on.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Availability {
    /// A quorum votes in one epoch.
    Ready,
    /// Any client can restore the quorum, and new locks are granted after this long.
    Recovering(Duration),
    /// Waiting does not help, because a join would end with this outcome.
    Blocked(JoinOutcome),
}

/// The result of probing every node once.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Survey {
    pub(super) settings: Settings,
    /// `None` for a node that did not respond, or was replaced.
    pub(super) probes: Vec<Option<Probe>>,
    pub(super) roster: Roster,
    /// The nodes' histories, if the host reports them.
    pub(super) histories: BTreeMap<NodeId, History>,
    /// For each server that may have a successor, the command that revokes its vote.
    pub(super) revocations: Commands,
}

/// One command for each of some nodes.
pub(super) type Commands = BTreeMap<NodeId, Command>;

impl Survey {
    /// `probes` has one item for each node: `None` if it did not respond.
    pub fn new(settings: Settings, probes: Vec<Option<Probe>>) -> Self {
        Self::with_histories(settings, probes, BTreeMap::new())
    }

    /// Like [`new`](Self::new), with the nodes' histories, which help to recognize replaced servers.
    pub fn with_histories(
        settings: Settings,
        probes: Vec<Option<Probe>>,
        histories: BTreeMap<NodeId, History>,
    ) -> Self {
        let same_process =
            histories.iter().filter(|(_, history)| history.same_process).map(|(node, _)| *node).collect();
        let mut roster = Roster::of(&probes, &settings.places, same_process, settings.plan.mutants);
        if mutated!(settings.plan.mutants, ReplacedNodeRaised) {
            roster.replaced = NodeSet::EMPTY;
        }
        let mut survey = Self { settings, probes, roster, histories, revocations: Commands::new() };
        survey.exclude_old_servers(same_process);
        survey
    }

    fn exclude_old_servers(&mut self, same_process: NodeSet) {
        let Roster { replaced, displaced, outdated, superseded, moved, deferred, .. } = self.roster;
        let Settings { quorum, plan, .. } = self.settings;
        // Also count as running a server that lost its vote without a restart, as when attaching a replica
        // changes its replication ID. If it was replaced, it must record that now, because after a restart it
        // would look like an old dump.
        let is_unmarked = |probe: &Probe| {
            probe.record.joining.is_none() && !probe.seating.as_ref().is_none_or(Seating::is_vacated)
        };
        let running = self.voters().union(same_process.intersection(self.nodes_where(is_unmarked)));
        // Some of these servers have no vote to revoke. They get the revocation because it makes
        // the host reconnect.
        let mut unseated = replaced.intersection(running).union(displaced).union(superseded);
        // Without a quorum, a bootstrap follows. Exclude old servers, which would form a second cluster
        // beside their successors.
        if !quorum.is_reached_by(self.voters().without(replaced).len()) {
            unseated = unseated
                .union(outdated.intersection(self.nodes_where(|probe| probe.record.joining.is_none())));
            if plan.start == Start::UnlessLost {
                let moved = if quorum.is_blocked_by(moved.len()) { moved } else { NodeSet::EMPTY };
                self.roster.replaced = replaced.union(superseded).union(moved);
                self.roster.displaced = displaced.without(superseded);
            }
        } else {
            self.roster.replaced = replaced.union(deferred);
        }
        let revoke = |node: NodeId| {
            let probe = self.probes[node.index()].as_ref()?;
            let request = Request::Forget { from: probe.record.epoch.unwrap_or(0) };
            let seating =
                self.roster.vacated(node, probe).filter(|_| running.union(displaced).contains(node));
            Some((node, Command::Join { request, seating }))
        };
        self.revocations = unseated.iter().filter_map(revoke).collect();
        self.roster.replaced.iter().for_each(|node| self.probes[node.index()] = None);
    }

    /// Whether the nodes can grant locks.
    pub fn availability(&self) -> Availability {
        if self.is_united() {
            let mut waits: Vec<_> =
                self.main_epoch_voters().iter().map(|node| self.remaining(node)).collect();
            waits.sort_unstable();
            return waits[self.settings.quorum.needed() - 1]
                .map_or(Availability::Ready, Availability::Recovering);
        }
        self.outcome_without_changes()
            .map_or(Availability::Recovering(self.next_quarantine()), Availability::Blocked)
    }

    /// Whether a quorum votes in one epoch, so that leases can be extended.
    pub fn is_united(&self) -> bool {
        self.settings.quorum.is_reached_by(self.main_epoch_voters().len())
    }

    /// Whether a node that responded has no vote, or is in another epoch than the rest.
    pub fn needs_rejoin(&self) -> bool {
        !self.outside_main_epoch().is_empty()
    }

    /// The servers that were replaced by others, and cannot vote.
    pub fn replaced(&self) -> NodeSet {
        self.roster.replaced
    }

    /// The servers that have run beside a later server of their seat, under the same address.
    pub fn superseded(&self) -> NodeSet {
        self.roster.superseded
    }

    /// Whether this node may have lost a valid lease. If so, a status report must not take a missing key as
    /// evidence that the lock is not held (`R27`).
    pub fn may_lack_leases(&self, node: NodeId) -> bool {
        // Nodes that have never been bootstrapped have lost nothing, and can hold the locks of other clients.
        let is_unused = self.nodes_where(|probe| probe.record.high.is_some()).is_empty()
            && self.next_quarantine().is_zero();
        let grants = self.voters().contains(node) && self.remaining(node).is_none();
        let is_complete = grants || (is_unused && self.replaced().is_empty());
        !is_complete && !mutated!(self.settings.plan.mutants, NonVoterRefutes)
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
        let new = if is_bootstrap { self.settings.quarantine(self.max_ttl()) } else { 0 };
        Duration::from_millis(running.max(new))
    }

    /// The longest TTL that a forgotten lease can have, in milliseconds.
    fn max_ttl(&self) -> u64 {
        let recorded = |Probe { record, .. }: &Probe| match (record.terms, record.high) {
            (Some(terms), _) => terms.longest,
            // Node record 1 has counters but no TTL.
            (None, Some(1..)) => self.settings.plan.longest.as_millis(),
            (None, _) => 0,
        };
        self.probes.iter().flatten().map(recorded).fold(self.settings.remembered, u64::max)
    }

    /// Creates a join that awaits the replies to its first probe.
    pub(super) fn join<const MAX: usize>(&self) -> Join<MAX> {
        let Settings { quorum, mut plan, cap, .. } = self.settings;
        plan.courtesy = Duration::ZERO;
        plan.longest = Ttl::from_millis(self.max_ttl().min(cap.as_millis())).unwrap_or(Ttl::MIN);
        Join::new(quorum, plan)
    }

    /// The lineage of this voter's epoch, as far as the voter knows it.
    pub(super) fn lineage(&self, node: NodeId) -> Option<Lineage> {
        let epoch = self.probes[node.index()].as_ref()?.record.epoch?;
        let recorded = self.histories.get(&node).and_then(|history| history.lineage.clone());
        Some(
            recorded
                .filter(|lineage| lineage.epoch == epoch)
                .unwrap_or(Lineage { epoch, earlier: Vec::new() }),
        )
    }

    /// An existing epoch that all other voters can enter, and the raises that take them there.
    pub(super) fn catch_up(&self) -> Option<(Lineage, Commands)> {
        let voters = self.voters().without(self.settings.stragglers);
        let mutants = self.settings.plan.mutants;
        if !self.settings.quorum.is_reached_by(voters.len()) || mutated!(mutants, NoCatchUp) {
            return None;
        }
        let probe = |node: NodeId| self.probes[node.index()].as_ref();
        let towards = |ahead: NodeId| {
            let lineage = self.lineage(ahead)?;
            let raise = |node| {
                let from = probe(node)?.record.epoch?;
                let seating = match (&probe(node)?.seating, &probe(ahead)?.seating) {
                    (None, None) => None,
                    (Some(Seating { seat, roster: own }), Some(Seating { roster, .. }))
                        if own.get(*seat)?.generation == roster.get(*seat)?.generation =>
                    {
                        Some(Seating { seat: *seat, roster: roster.clone() })
                    }
                    _ => return None,
                };
                let command =
                    Command::Join { request: Request::Raise { from, epoch: lineage.epoch }, seating };
                (lineage.earlier.contains(&from) || mutated!(mutants, CatchUpAnyEpoch))
                    .then_some((node, command))
            };
            let behind =
                voters.intersection(self.nodes_where(|probe| probe.record.epoch != Some(lineage.epoch)));
            let raises: Commands = behind.iter().map(raise).collect::<Option<_>>()?;
            (!raises.is_empty()).then_some((lineage, raises))
        };
        voters.iter().filter_map(towards).min_by_key(|(lineage, _)| lineage.epoch)
    }

    /// This node's probe, as a reply for the join.
    pub(super) fn reply(&self, node: NodeId) -> Option<Record> {
        let probe = self.probes[node.index()].as_ref().filter(|_| !self.roster.displaced.contains(node));
        probe.map(|probe| probe.record)
    }

    /// The join sees a replaced server as unresponsive. Reports it as replaced instead, so that the operator
    /// is not advised to start it or to continue without it.
    pub(super) fn report_replaced(&self, outcome: JoinOutcome) -> JoinOutcome {
        match (outcome, self.roster.replaced) {
            (JoinOutcome::Unanswered { .. }, at) if !at.is_empty() => JoinOutcome::Replaced { at },
            _ => outcome,
        }
    }

    /// The outcome of a join that would end after its probes. `None` if it would change a node.
    fn outcome_without_changes(&self) -> Option<JoinOutcome> {
        let (mut join, mut step): (Join, _) = (self.join(), Step::Ask(self.settings.quorum.all()));
        while let Step::Ask(nodes) = step
            && matches!(join.request(NodeId::new(0)), Request::Handshake { .. })
        {
            for node in nodes.iter() {
                step = join.handle(node, self.reply(node)).unwrap_or(step);
            }
        }
        if let Step::Done(outcome) = step {
            Some(self.report_replaced(outcome)).filter(|_| self.roster.displaced.is_empty())
        } else {
            None
        }
    }

    /// A digest of other rejoins' claims and progress. 0 if nothing is claimed but the voters' epochs differ,
    /// and `None` if there is no sign of another rejoin.
    pub(super) fn other_rejoins_digest(&self) -> Option<u64> {
        let claim = |probe: &Probe| {
            let epoch = probe.record.joining.filter(|epoch| *epoch != self.settings.previous)?;
            Some(epoch.wrapping_add(probe.progress))
        };
        let claims = self.probes.iter().flatten().filter_map(claim).reduce(u64::wrapping_add);
        claims.or((self.voters() != self.main_epoch_voters()).then_some(0))
    }

    pub(super) fn responded(&self) -> NodeSet {
        self.nodes_where(|_| true)
    }

    /// The nodes that respond and do not vote with the rest.
    pub(super) fn outside_main_epoch(&self) -> NodeSet {
        self.responded().without(self.main_epoch_voters())
    }

    pub(super) fn voters(&self) -> NodeSet {
        self.nodes_where(|probe| probe.record.epoch.is_some()).without(self.roster.displaced)
    }

    /// The largest set of voters that share an epoch.
    fn main_epoch_voters(&self) -> NodeSet {
        let epochs = self.probes.iter().flatten().filter_map(|probe| probe.record.epoch);
        let members =
            |epoch| self.nodes_where(|probe| probe.record.epoch == Some(epoch)).intersection(self.voters());
        epochs
            .map(|epoch| (members(epoch), epoch))
            .max_by_key(|(nodes, epoch)| (nodes.len(), *epoch))
            .unwrap_or_default()
            .0
    }

    fn nodes_where(&self, test: impl Fn(&Probe) -> bool) -> NodeSet {
        let all = self.settings.quorum.all().iter();
        all.filter(|node| self.probes[node.index()].as_ref().is_some_and(&test)).collect()
    }
}
