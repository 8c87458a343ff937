//! Removing every key of a lease, including those that its owner has never seen (`R5`, `R12`, `R21`).
//!
//! One deletion at each node is not enough. A grant without a reply can be executed after it, and a rejoin
//! can copy the key from a slow node to one that has already deleted it. Later rejoins spread such a key to a
//! quorum, where it blocks the lock for its whole TTL.
//!
//! The release is therefore repeated at every node that may have the key, and leaves tombstones at all nodes
//! if
//!
//! - such a node fails to reply,
//! - a grant is still in doubt after the node has replied, or
//! - a node that had the key may have left the epoch of the grant, as it does before a rejoin reads it.
//!
//! A release by owner value and a break always leave tombstones, and succeed only when a quorum of one epoch
//! has one. Classic grants ignore tombstones, so there a doubt ends after a number of repetitions.

use core::hash::{Hash, Hasher};

use super::votes::Votes;
use super::{Config, Event, Facts, Mode, Output, Round};
use crate::message::{Reply, Request, Stand};
use crate::mutant::mutated;
use crate::operation::Ending;
use crate::symmetry::ByNode;
use crate::tally::{NodeId, NodeSet, Verdict};
use crate::time::Timestamp;

/// After this many rounds, a repeated `NotMine` settles a node even if its grant is in doubt. By then the
/// node has read any request that was buffered on an old connection.
const DOUBTS: u8 = 6;

/// The outcome of a release.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum ReleaseOutcome {
    /// A quorum of nodes deleted this owner's key.
    Released,
    /// The lock was no longer held: too many nodes did not have this owner's key.
    NotHeld,
    /// Too few nodes replied. The release is repeated in the background, and any remaining key expires with
    /// its TTL.
    Unknown,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct ReleasePhase<const MAX: usize> {
    /// The outcome has yet to be reported to the caller.
    report: bool,
    /// When to report [`ReleaseOutcome::Unknown`].
    report_by: Timestamp,
    /// When all keys from before the release have expired, provided that clocks stay within the drift
    /// allowance.
    horizon: Timestamp,
    /// How often the release has been sent.
    rounds: u8,
    /// When to repeat the release.
    next: Timestamp,
    /// Nodes with a release in flight.
    asked: NodeSet,
    released: NodeSet,
    absent: NodeSet,
    /// Nodes that may have executed a release whose reply was lost.
    unsure: NodeSet,
    /// Nodes whose grant was acknowledged while a release was in flight. That release may have preceded the
    /// grant.
    late: NodeSet,
    /// Nodes that have still replied `NotMine` after [`ROUNDS_IN_DOUBT`].
    certain: NodeSet,
    /// Nodes whose latest release failed.
    missed: NodeSet,
    /// Nodes that need another release, to write a tombstone or to compare their epoch.
    owed: NodeSet,
    /// Nodes that have written a tombstone, with their epochs.
    tombstones: Votes<MAX>,
    /// The release is by owner value, so only tombstones keep the holder from extending the lease.
    by_owner: bool,
}

impl<const MAX: usize> ReleasePhase<MAX> {
    pub(super) fn new(facts: &Facts, config: &Config, now: Timestamp, asked: NodeSet, report: bool) -> Self {
        Self {
            report,
            report_by: now + config.node_timeout,
            horizon: now + facts.longest.as_duration() + config.drift.margin(facts.longest),
            // The caller has sent the first release.
            rounds: 1,
            next: now + config.release_backoff.delay(0, 1.0),
            asked,
            released: NodeSet::EMPTY,
            absent: NodeSet::EMPTY,
            unsure: NodeSet::EMPTY,
            late: NodeSet::EMPTY,
            certain: NodeSet::EMPTY,
            missed: NodeSet::EMPTY,
            owed: NodeSet::EMPTY,
            tombstones: Votes::NONE,
            by_owner: false,
        }
    }

    /// A release by owner value, of a lease that this session did not acquire.
    pub(super) fn by_owner(facts: &Facts, config: &Config, now: Timestamp, report: bool) -> Self {
        Self { by_owner: true, ..Self::new(facts, config, now, config.quorum.all(), report) }
    }

    /// Counts a reply to the release, or a late reply to a grant.
    pub(super) fn count(
        &mut self,
        facts: &Facts,
        node: NodeId,
        round: Round,
        reply: Reply,
        out: &mut Vec<Output>,
    ) {
        if round != Round::Release {
            if matches!(reply, Reply::Mine(_)) && !matches!(round, Round::Extend(_)) {
                self.straggler(facts, node, out);
            }
            return;
        }
        self.asked.remove(node);
        self.missed.remove(node);
        let mut late = self.late.remove(node);
        let reply = match reply {
            Reply::Mine(Stand { number: life, epoch }) => {
                // No grant can follow a tombstone.
                late = false;
                self.owed.remove(node);
                self.tombstones.note(node, Stand { number: 0, epoch });
                if life > 0 { Reply::Released } else { Reply::NotMine }
            }
            reply => reply,
        };
        match reply {
            Reply::Released => {
                self.released.insert(node);
                self.absent.remove(node);
            }
            Reply::NotMine if late => self.straggler(facts, node, out),
            Reply::NotMine if self.released.contains(node) => {
                if self.rounds >= DOUBTS {
                    self.certain.insert(node);
                }
            }
            // An earlier release, whose reply was lost, may have deleted the key.
            Reply::NotMine if self.unsure.contains(node) && facts.signed.contains(node) => {
                self.released.insert(node);
            }
            Reply::NotMine => {
                let again = !self.absent.insert(node);
                if again && self.rounds >= DOUBTS {
                    self.certain.insert(node);
                }
            }
            Reply::Unknown => {
                self.unsure.insert(node);
                self.missed.insert(node);
            }
            _ => {
                self.missed.insert(node);
            }
        }
    }

    /// Repeats the release at a node whose grant may have been executed after it.
    fn straggler(&mut self, facts: &Facts, node: NodeId, out: &mut Vec<Output>) {
        self.absent.remove(node);
        self.certain.remove(node);
        if !self.asked.insert(node) {
            self.late.insert(node);
            return;
        }
        let request = Request::Release { owner: facts.owner };
        out.push(Output::Send { to: NodeSet::only(node), round: Round::Release, request });
    }

    /// Reports the outcome once it is known, and repeats the release when due. Returns whether it has
    /// finished.
    pub(super) fn settle(
        &mut self,
        facts: &mut Facts,
        config: &Config,
        now: Timestamp,
        out: &mut Vec<Output>,
    ) -> bool {
        // The first releases were sent before any vote had shown the epoch, so send them again with it.
        if facts.compare_epochs() {
            self.owed = facts.at_risk().union(facts.away);
        }
        // The key that refused a slow grant may be a copy of this attempt's own.
        if facts.is_epoch_new && facts.epoch.is_some() && !mutated!(config.mutants, RefusalSettles) {
            self.owed = self.owed.union(self.omitted(config));
        }
        let open = self.unsettled(facts, config);
        facts.is_final = self.by_owner && self.is_final(config);
        self.leave_tombstones(facts, config, now, open, out);
        let spent = self.asked.is_empty() && !self.may_repeat(config);
        if self.report {
            // The outcome also depends on the replies of nodes that do not have the key.
            let heard =
                self.asked.is_empty() && (open.is_empty() || self.by_owner && !self.awaits_rejoin(config));
            let outcome = match self.verdict(config) {
                Verdict::Won => Some(ReleaseOutcome::Released),
                Verdict::Lost => Some(ReleaseOutcome::NotHeld),
                Verdict::Pending if heard || spent || now >= self.report_by => Some(ReleaseOutcome::Unknown),
                Verdict::Pending => None,
            };
            if let Some(outcome) = outcome {
                self.report = false;
                out.push(Output::Event(Event::Released(outcome)));
            }
        }
        // Expired keys need no release. A release by owner value does not know when they expire.
        let over = now >= self.horizon && !self.by_owner;
        // Any outstanding reply can show that the key was copied.
        let is_complete = open.is_empty() && (facts.epoch.is_none() || self.asked.is_empty());
        if !self.report && (is_complete || spent || over) {
            return true;
        }
        // Skip nodes with a release in flight, because requests to one node are executed in order.
        let again = open.without(self.asked);
        if !again.is_empty() && now >= self.next && self.may_repeat(config) {
            self.asked = self.asked.union(again);
            self.next = now + config.release_backoff.delay(u32::from(self.rounds), 1.0);
            self.rounds += 1;
            let request = Request::Release { owner: facts.owner };
            out.push(Output::Send { to: again, round: Round::Release, request });
        }
        false
    }

    /// The nodes that have not been sent the release.
    pub(super) fn omitted(&self, config: &Config) -> NodeSet {
        [self.asked, self.released, self.absent, self.missed]
            .into_iter()
            .fold(config.quorum.all(), NodeSet::without)
    }

    /// Asks every other node for a tombstone, once a key may outlast the release.
    fn leave_tombstones(
        &mut self,
        facts: &mut Facts,
        config: &Config,
        now: Timestamp,
        open: NodeSet,
        out: &mut Vec<Output>,
    ) {
        let missed = if now >= self.report_by { self.missed.union(self.asked) } else { self.missed };
        let rejoining = if facts.is_epoch_new { config.quorum.all() } else { NodeSet::EMPTY };
        let unreached = missed.intersection(open.union(facts.signed).union(rejoining));
        let may_arrive = facts.unanswered.without(facts.voided).union(facts.doubted);
        let doubtful = open.intersection(may_arrive).without(self.asked);
        if Self::may_bury(facts, config)
            && (self.may_be_copied(facts, config) || !unreached.union(doubtful).is_empty())
        {
            facts.bury(Ending::Released);
            self.owed = config.quorum.all().without(missed).without(self.tombstones.those(|_| true));
        }
        let to = self.owed.without(self.asked);
        if !to.is_empty() {
            (self.owed, self.asked) = (self.owed.without(to), self.asked.union(to));
            let request = Request::Release { owner: facts.owner };
            out.push(Output::Send { to, round: Round::Release, request });
        }
    }

    /// Whether a node that had the key may have left the epoch of the grant.
    fn may_be_copied(&self, facts: &Facts, config: &Config) -> bool {
        let moved = self.tombstones.those(|vote| facts.epoch.is_some_and(|epoch| epoch != vote.epoch));
        !moved.intersection(facts.signed).is_empty() || (facts.lacks_epoch(config) && !self.by_owner)
    }

    fn may_bury(facts: &Facts, config: &Config) -> bool {
        config.mode == Mode::Fenced && !facts.is_buried()
    }

    /// The largest set of voters that have a tombstone and share an epoch.
    fn sealed(&self, config: &Config) -> NodeSet {
        let ignored = mutated!(config.mutants, BreakIgnoresEpoch);
        self.tombstones.largest(|one, other| other != 0 && (one == other || ignored))
    }

    /// Whether no later round of this owner can win, where that is required.
    fn is_final(&self, config: &Config) -> bool {
        !self.by_owner
            || config.mode == Mode::Classic
            || config.quorum.is_reached_by(self.sealed(config).len())
    }

    /// Whether enough nodes have a tombstone, but not in one epoch.
    fn awaits_rejoin(&self, config: &Config) -> bool {
        !self.is_final(config) && config.quorum.is_reached_by(self.tombstones.those(|_| true).len())
    }

    fn may_repeat(&self, config: &Config) -> bool {
        self.rounds < config.release_rounds
    }

    fn verdict(&self, config: &Config) -> Verdict {
        // A node without a vote may have lost the key of a valid lease (`R27`).
        let non_voters = self.tombstones.those(|vote| vote.epoch == 0 && config.compares_epochs());
        match config.quorum.verdict(self.released.len(), self.absent.without(non_voters).len()) {
            Verdict::Won if !self.is_final(config) => Verdict::Pending,
            verdict => verdict,
        }
    }

    /// Nodes that may still have the key, or lack a tombstone that is needed.
    fn unsettled(&self, facts: &Facts, config: &Config) -> NodeSet {
        if !self.is_final(config) {
            return config.quorum.all();
        }
        // If a grant is in doubt, it may follow a `NotMine`. A tombstone refuses it, except in classic mode.
        let refusing = self.tombstones.those(|_| config.mode == Mode::Fenced);
        if self.may_be_copied(facts, config) {
            return config.quorum.all().without(refusing);
        }
        let doubtful = match mutated!(config.mutants, AbsentSettles) {
            true => NodeSet::EMPTY,
            false => facts.in_doubt().without(self.certain).without(refusing),
        };
        let said = self.released.union(self.absent).without(doubtful);
        // A node that has deleted the key still needs a tombstone, in case the release has missed a copy.
        let unrecorded = match config.compares_epochs() && facts.is_buried() {
            true => facts.signed.without(refusing),
            false => NodeSet::EMPTY,
        };
        facts.at_risk().without(said).union(unrecorded)
    }

    pub(super) fn next_wake(&self, facts: &Facts, config: &Config) -> Option<Timestamp> {
        let open = self.unsettled(facts, config);
        let again = self.may_repeat(config) && !open.without(self.asked).is_empty();
        let awaited = open.intersection(self.asked);
        let overdue = Self::may_bury(facts, config) && !awaited.is_empty();
        let end = match (self.report, overdue) {
            (true, _) => self.report_by,
            (false, true) => self.report_by.min(self.horizon),
            (false, false) if self.by_owner => return again.then_some(self.next),
            (false, false) => self.horizon,
        };
        Some(if again { end.min(self.next) } else { end })
    }
}

impl<const MAX: usize> ByNode for ReleasePhase<MAX> {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        (self.report, self.report_by, self.horizon, self.rounds, self.next, self.by_owner).hash(state);
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        let Self { asked, released, absent, unsure, late, certain, missed, owed, .. } = *self;
        let sets = [asked, released, absent, unsure, late, certain, missed, owed];
        state.write_u8(sets.iter().fold(0, |bits, set| bits << 1 | u8::from(set.contains(node))));
        self.tombstones.of(node).hash(state);
    }
}
