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
    /// For how long the bootstrap may still wait for a holder that a roll call has found.
    pub(super) holder_wait: Duration,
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
        let revocations = Commands::new();
        let mut survey =
            Self { settings, probes, roster, histories, revocations, holder_wait: Duration::ZERO };
        survey.exclude_old_servers(same_process);
        survey
    }

    fn exclude_old_servers(&mut self, same_process: NodeSet) {
        let Roster { replaced, displaced, outdated, superseded, moved, deferred, .. } = self.roster;
        let Settings { quorum, plan, .. } = self.settings;
        // Also count as running a server that lost its vote without a restart, as when attaching a replica
        // changes its replication ID. If it was replaced, it must record that now, because after a restart it
        // would look like an old dump.
        let unclaimed = self.nodes_where(|probe| probe.record.joining.is_none());
        let seated =
            self.nodes_where(|probe| probe.seating.as_ref().is_some_and(|seating| !seating.is_vacated()));
        let running_without_vote = same_process.intersection(unclaimed).intersection(seated);
        let running = self.voters().union(running_without_vote);
        // Some of these servers have no vote to revoke. They get the revocation because it makes
        // the host reconnect.
        let mut unseated = replaced.intersection(running).union(displaced).union(superseded);

        if quorum.is_reached_by(self.voters().without(replaced).len()) {
            self.roster.replaced = replaced.union(deferred);
        } else {
            // Without a quorum, a bootstrap follows. Exclude old servers, which would form a second cluster
            // beside their successors.
            unseated = unseated.union(outdated.intersection(unclaimed));
            if plan.start == Start::UnlessLost {
                // Servers at old addresses are refused only if the other nodes cannot make a quorum.
                let moved = if quorum.is_blocked_by(moved.len()) { moved } else { NodeSet::EMPTY };
                self.roster.replaced = replaced.union(superseded).union(moved);
                self.roster.displaced = displaced.without(superseded);
            }
        }

        let may_vacate = running.union(displaced);
        for node in unseated.iter() {
            let Some(probe) = &self.probes[node.index()] else { continue };
            let request = Request::Forget { from: probe.record.epoch.unwrap_or(0) };
            let seating = if may_vacate.contains(node) { self.roster.vacated(node, probe) } else { None };
            self.revocations.insert(node, Command::Join { request, seating });
        }
        // From here on a replaced server looks silent, so that it counts in no quorum.
        for node in self.roster.replaced.iter() {
            self.probes[node.index()] = None;
        }
    }

    /// Whether the nodes can grant locks.
    pub fn availability(&self) -> Availability {
        if self.is_united() {
            let mut quarantines: Vec<_> =
                self.main_epoch_voters().iter().map(|node| self.remaining(node)).collect();
            // Locks are granted once a quorum has left its quarantine. `None` sorts first.
            quarantines.sort_unstable();
            return match quarantines[self.settings.quorum.needed() - 1] {
                Some(quarantine) => Availability::Recovering(quarantine),
                None => Availability::Ready,
            };
        }
        match self.outcome_without_changes() {
            Some(outcome) => Availability::Blocked(outcome),
            None => Availability::Recovering(self.next_quarantine().max(self.holder_wait)),
        }
    }

    /// Whether a quorum votes in one epoch, so that leases can be extended.
    pub fn is_united(&self) -> bool {
        self.settings.quorum.is_reached_by(self.main_epoch_voters().len())
    }

    /// For how long the bootstrap may still wait for a connected holder, if it does.
    pub fn holder_wait(&self) -> Option<Duration> {
        (!self.holder_wait.is_zero()).then_some(self.holder_wait)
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
        let with_counters = self.nodes_where(|probe| probe.record.high.is_some());
        let is_unused =
            with_counters.is_empty() && self.next_quarantine().is_zero() && self.replaced().is_empty();
        let grants_locks = self.voters().contains(node) && self.remaining(node).is_none();
        let has_all_leases = grants_locks || is_unused;
        !has_all_leases && !mutated!(self.settings.plan.mutants, NonVoterRefutes)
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

    /// Whether a bootstrap would follow, after which locks are granted at once.
    pub(super) fn starts_unguarded(&self) -> bool {
        let is_bootstrap = !self.settings.quorum.is_reached_by(self.voters().len());
        is_bootstrap && self.next_quarantine().is_zero() && self.outcome_without_changes().is_none()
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
        let recorded = self.histories.get(&node).and_then(|history| history.lineage.as_ref());
        match recorded {
            Some(lineage) if lineage.epoch == epoch => Some(lineage.clone()),
            // The lineage of another epoch says nothing about the predecessors of this one.
            _ => Some(Lineage { epoch, earlier: Vec::new() }),
        }
    }

    /// An existing epoch that all other voters can enter, and the raises that take them there.
    pub(super) fn catch_up(&self) -> Option<(Lineage, Commands)> {
        let voters = self.voters().without(self.settings.stragglers);
        let has_quorum = self.settings.quorum.is_reached_by(voters.len());
        if !has_quorum || mutated!(self.settings.plan.mutants, NoCatchUp) {
            return None;
        }
        let candidates = voters.iter().filter_map(|ahead| self.catch_up_with(ahead, voters));
        candidates.min_by_key(|(lineage, _)| lineage.epoch)
    }

    /// The lineage of the voter `ahead`, and the raises that take the other `voters` into its epoch. `None`
    /// if one of them cannot enter that epoch, or all are in it.
    fn catch_up_with(&self, ahead: NodeId, voters: NodeSet) -> Option<(Lineage, Commands)> {
        let lineage = self.lineage(ahead)?;
        let seating_ahead = &self.probes[ahead.index()].as_ref()?.seating;
        let mut raises = Commands::new();
        for node in voters.iter() {
            let probe = self.probes[node.index()].as_ref()?;
            let from = probe.record.epoch?;
            if from == lineage.epoch {
                continue;
            }
            // A voter enters an existing epoch only from that epoch's lineage (`R26`).
            if !lineage.earlier.contains(&from) && !mutated!(self.settings.plan.mutants, CatchUpAnyEpoch) {
                return None;
            }
            let seating = match (&probe.seating, seating_ahead) {
                (None, None) => None,
                (Some(own), Some(Seating { roster, .. })) => {
                    // The epoch must know this server by its own generation (`R22`).
                    if own.roster.get(own.seat)?.generation != roster.get(own.seat)?.generation {
                        return None;
                    }
                    Some(Seating { seat: own.seat, roster: roster.clone() })
                }
                (Some(_), None) | (None, Some(_)) => return None,
            };
            let request = Request::Raise { from, epoch: lineage.epoch };
            raises.insert(node, Command::Join { request, seating });
        }
        (!raises.is_empty()).then_some((lineage, raises))
    }

    /// This node's probe, as a reply for the join.
    pub(super) fn reply(&self, node: NodeId) -> Option<Record> {
        // A displaced voter must never be raised (`R22`), so the join sees it as silent.
        if self.roster.displaced.contains(node) {
            return None;
        }
        self.probes[node.index()].as_ref().map(|probe| probe.record)
    }

    /// The join sees a replaced server as unresponsive. Reports it as replaced instead, so that the operator
    /// is not advised to start it or to continue without it.
    pub(super) fn report_replaced(&self, outcome: JoinOutcome) -> JoinOutcome {
        let replaced = self.roster.replaced;
        match outcome {
            JoinOutcome::Unanswered { .. } if !replaced.is_empty() => JoinOutcome::Replaced { at: replaced },
            _ => outcome,
        }
    }

    /// The outcome of a join that would end after its probes. `None` if it would change a node.
    fn outcome_without_changes(&self) -> Option<JoinOutcome> {
        let mut join: Join = self.join();
        let mut step = Step::Ask(self.settings.quorum.all());
        // Answer the join's probes from this survey, until it ends or sends another request.
        while let Step::Ask(nodes) = step
            && matches!(join.request(NodeId::new(0)), Request::Handshake { .. })
        {
            for node in nodes.iter() {
                if let Some(next) = join.handle(node, self.reply(node)) {
                    step = next;
                }
            }
        }
        match step {
            // With a displaced voter, a run would first revoke its vote, which is a change.
            Step::Done(outcome) if self.roster.displaced.is_empty() => Some(self.report_replaced(outcome)),
            _ => None,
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
        let epochs_differ = self.voters() != self.main_epoch_voters();
        match claims {
            Some(digest) => Some(digest),
            None if epochs_differ => Some(0),
            None => None,
        }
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
        let voters_in =
            |epoch| self.nodes_where(|probe| probe.record.epoch == Some(epoch)).intersection(self.voters());
        // The epoch breaks ties, so that the order of a client's list does not.
        let main_epoch = epochs.max_by_key(|&epoch| (voters_in(epoch).len(), epoch));
        main_epoch.map_or(NodeSet::EMPTY, voters_in)
    }

    fn nodes_where(&self, test: impl Fn(&Probe) -> bool) -> NodeSet {
        let all = self.settings.quorum.all().iter();
        all.filter(|node| self.probes[node.index()].as_ref().is_some_and(&test)).collect()
    }
}
