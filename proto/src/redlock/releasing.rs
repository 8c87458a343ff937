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
//! has one. Classic grants ignore tombstones, so in classic mode an unanswered grant is presumed lost after a
//! fixed number of releases.

use core::hash::{Hash, Hasher};

use super::keys::KeyTracker;
use super::votes::Votes;
use super::{Output, Reply};
use crate::mutant::mutated;
use crate::redlock::{Config, Event, Mode, ReleaseOutcome, Round};
use crate::values::Ending;
use crate::values::symmetry::ByNode;
use crate::values::tally::{NodeId, NodeSet, Verdict};
use crate::values::time::Timestamp;

/// After this many rounds, a node that replies `NotMine` again needs no further release, even if its grant is
/// unanswered. By then the node has read any request that was buffered on an old connection.
const ROUNDS_IN_DOUBT: u8 = 6;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct ReleasePhase<const MAX: usize> {
    /// The outcome has yet to be reported to the caller.
    report: bool,
    /// Until the outcome is reported: the deadline of a lease that was valid when this release began.
    pub(super) valid_until: Option<Timestamp>,
    /// When to report [`ReleaseOutcome::Unknown`].
    report_by: Timestamp,
    /// When all keys from before the release have expired, provided that clocks stay within the drift
    /// allowance.
    keys_expire_at: Timestamp,
    /// How often the release has been sent.
    rounds: u8,
    /// When to repeat the release.
    retry_at: Timestamp,
    /// Nodes with a release in flight.
    pending: NodeSet,
    released: NodeSet,
    absent: NodeSet,
    /// Nodes that may have executed a release whose reply was lost.
    reply_lost: NodeSet,
    /// Nodes whose grant was acknowledged while a release was in flight. That release may have preceded the
    /// grant.
    late_grant: NodeSet,
    /// Nodes that have still replied `NotMine` after [`ROUNDS_IN_DOUBT`].
    presumed_absent: NodeSet,
    /// Nodes whose latest release failed.
    failed: NodeSet,
    /// Nodes that need another release, to write a tombstone or to compare their epoch.
    needs_resend: NodeSet,
    /// Nodes that have written a tombstone, with their epochs.
    tombstones: Votes<MAX>,
    /// The release is by owner value, so only tombstones keep the holder from extending the lease.
    by_owner: bool,
}

impl<const MAX: usize> ReleasePhase<MAX> {
    pub(super) fn new(
        keys: &KeyTracker,
        config: &Config,
        now: Timestamp,
        pending: NodeSet,
        report: bool,
    ) -> Self {
        Self {
            report,
            valid_until: None,
            report_by: now + config.node_timeout,
            keys_expire_at: now + keys.max_ttl.as_duration() + config.drift.margin(keys.max_ttl),
            // The caller has sent the first release.
            rounds: 1,
            retry_at: now + config.release_backoff.delay(0, 1.0),
            pending,
            released: NodeSet::EMPTY,
            absent: NodeSet::EMPTY,
            reply_lost: NodeSet::EMPTY,
            late_grant: NodeSet::EMPTY,
            presumed_absent: NodeSet::EMPTY,
            failed: NodeSet::EMPTY,
            needs_resend: NodeSet::EMPTY,
            tombstones: Votes::NONE,
            by_owner: false,
        }
    }

    /// A release by owner value, of a lease that this session did not acquire.
    pub(super) fn by_owner(keys: &KeyTracker, config: &Config, now: Timestamp, report: bool) -> Self {
        Self { by_owner: true, ..Self::new(keys, config, now, config.quorum.all(), report) }
    }

    /// Counts a reply to the release, or a late reply to a grant. Returns the node if it needs another release
    /// at once, which [`settle`](Self::settle) sends.
    pub(super) fn count(&mut self, keys: &KeyTracker, node: NodeId, round: Round, reply: Reply) -> NodeSet {
        if round != Round::Release {
            return if matches!(reply, Reply::Vote(_)) { self.note_late_grant(node) } else { NodeSet::EMPTY };
        }
        self.pending.remove(node);
        self.failed.remove(node);
        let mut may_precede_grant = self.late_grant.remove(node);
        let reply = match reply {
            Reply::Ended { remaining_ttl, epoch } => {
                // A late grant no longer matters, because the tombstone refuses it.
                may_precede_grant = false;
                self.needs_resend.remove(node);
                self.tombstones.note(node, epoch);
                if remaining_ttl.is_some() { Reply::Released } else { Reply::NotMine }
            }
            reply => reply,
        };
        match reply {
            Reply::Released => {
                self.released.insert(node);
                self.absent.remove(node);
            }
            Reply::NotMine if may_precede_grant => return self.note_late_grant(node),
            // The node has already deleted the key, so its absence does not count against the lease.
            Reply::NotMine if self.released.contains(node) => {
                if self.rounds >= ROUNDS_IN_DOUBT {
                    self.presumed_absent.insert(node);
                }
            }
            // An earlier release, whose reply was lost, may have deleted the key.
            Reply::NotMine if self.reply_lost.contains(node) && keys.had_key.contains(node) => {
                self.released.insert(node);
            }
            Reply::NotMine => {
                let was_absent = self.absent.contains(node);
                self.absent.insert(node);
                if was_absent && self.rounds >= ROUNDS_IN_DOUBT {
                    self.presumed_absent.insert(node);
                }
            }
            Reply::Unknown => {
                self.reply_lost.insert(node);
                self.failed.insert(node);
            }
            _ => {
                self.failed.insert(node);
            }
        }
        NodeSet::EMPTY
    }

    /// Notes that a node may have executed the grant after the release. Returns the node, unless a release is
    /// still in flight to it.
    fn note_late_grant(&mut self, node: NodeId) -> NodeSet {
        self.absent.remove(node);
        self.presumed_absent.remove(node);
        if self.pending.contains(node) {
            self.late_grant.insert(node);
            return NodeSet::EMPTY;
        }
        self.pending.insert(node);
        NodeSet::only(node)
    }

    /// Reports the outcome once it is known, and repeats the release when due. Returns whether it has
    /// finished. `late_grants` is the result of [`count`](Self::count).
    pub(super) fn settle(
        &mut self,
        keys: &mut KeyTracker,
        config: &Config,
        now: Timestamp,
        late_grants: NodeSet,
        out: &mut Vec<Output>,
    ) -> bool {
        // The first releases were sent before any vote had shown the epoch, so send them again with it.
        let has_learned_epoch = keys.compare_epochs();
        if has_learned_epoch {
            self.needs_resend = keys.possible_keys().union(keys.unavailable);
        }
        // During a rejoin, also release at the nodes that refused the grant. The key that they had may be the
        // rejoin's copy of this attempt's key.
        if keys.is_epoch_new && keys.epoch.is_some() && !mutated!(config.mutants, RefusalSettles) {
            self.needs_resend = self.needs_resend.union(self.omitted(config));
        }
        let unsettled = self.unsettled(keys, config);
        keys.is_final = self.by_owner && self.is_final(config);
        self.escalate_to_tombstones(keys, config, now, unsettled);

        // The tombstone is now decided, so every release below carries it.
        if !late_grants.is_empty() {
            out.push(keys.release(late_grants));
        }
        let resent = self.needs_resend.without(self.pending);
        if !resent.is_empty() {
            self.needs_resend = self.needs_resend.without(resent);
            self.pending = self.pending.union(resent);
            out.push(keys.release(resent));
        }

        if self.report
            && let Some(mut outcome) = self.outcome(config, now, unsettled)
        {
            self.report = false;
            let valid_until = self.valid_until.take();
            if !mutated!(config.mutants, ExpiryRefutes) {
                outcome = outcome.reported_at(now, valid_until);
            }
            out.push(Output::Event(Event::Released(outcome)));
        }

        // Expired keys need no release. A release by owner value does not know when they expire.
        let keys_expired = now >= self.keys_expire_at && !self.by_owner;
        // If a rejoin could copy the key, wait for all replies, since any of them may show a new epoch.
        let is_complete = unsettled.is_empty() && (keys.epoch.is_none() || self.pending.is_empty());
        if !self.report && (is_complete || self.retries_exhausted(config) || keys_expired) {
            return true;
        }

        // Skip nodes with a release in flight, because requests to one node are executed in order.
        let to_repeat = unsettled.without(self.pending);
        if !to_repeat.is_empty() && now >= self.retry_at && self.may_repeat(config) {
            self.pending = self.pending.union(to_repeat);
            self.retry_at = now + config.release_backoff.delay(u32::from(self.rounds), 1.0);
            self.rounds += 1;
            out.push(keys.release(to_repeat));
        }
        false
    }

    /// The outcome for the caller, or `None` if it should wait for more replies.
    fn outcome(&self, config: &Config, now: Timestamp, unsettled: NodeSet) -> Option<ReleaseOutcome> {
        match self.verdict(config) {
            Verdict::Won => Some(ReleaseOutcome::Released),
            Verdict::Lost => Some(ReleaseOutcome::NotHeld),
            Verdict::Pending => {
                // The caller of a release by owner value waits for a repetition only if a rejoin can
                // complete the quorum of tombstones.
                let awaits_repetition =
                    !unsettled.is_empty() && (!self.by_owner || self.awaits_rejoin(config));
                // Wait for all pending replies, because nodes without the key also affect the outcome.
                let all_replied = self.pending.is_empty() && !awaits_repetition;
                let stops_waiting = all_replied || self.retries_exhausted(config) || now >= self.report_by;
                stops_waiting.then_some(ReleaseOutcome::Unknown)
            }
        }
    }

    /// The nodes that have not been sent the release.
    pub(super) fn omitted(&self, config: &Config) -> NodeSet {
        let sent_to = self.pending.union(self.released).union(self.absent).union(self.failed);
        config.quorum.all().without(sent_to)
    }

    /// Requests tombstones at the nodes that lack one, if a key may survive the release.
    fn escalate_to_tombstones(
        &mut self,
        keys: &mut KeyTracker,
        config: &Config,
        now: Timestamp,
        unsettled: NodeSet,
    ) {
        if !Self::can_escalate_to_tombstones(keys, config) {
            return;
        }
        // A node that is still silent after the node timeout counts as failed.
        let failed = if now >= self.report_by { self.failed.union(self.pending) } else { self.failed };
        // During a rejoin, any node may receive a copy of the key.
        let may_have_key =
            if keys.is_epoch_new { config.quorum.all() } else { unsettled.union(keys.had_key) };
        let unreached = failed.intersection(may_have_key);
        // At these nodes, a grant can still set the key after the release that they have answered.
        let grant_may_arrive = keys.unanswered.without(keys.discarded).union(keys.resent);
        let doubtful = unsettled.intersection(grant_may_arrive).without(self.pending);
        if !unreached.is_empty() || !doubtful.is_empty() || self.may_be_copied(keys, config) {
            keys.require_tombstones(Ending::Released);
            self.needs_resend = config.quorum.all().without(failed).without(self.tombstones.nodes());
        }
    }

    /// Whether a node that had the key may have left the epoch of the grant.
    fn may_be_copied(&self, keys: &KeyTracker, config: &Config) -> bool {
        if keys.epoch.is_none() {
            // No node can be shown to have stayed in an unknown epoch. A release by owner value leaves
            // tombstones in any case.
            return keys.lacks_epoch(config) && !self.by_owner;
        }
        let in_other_epoch = self.tombstones.nodes_where(|epoch| epoch != keys.epoch);
        !in_other_epoch.intersection(keys.had_key).is_empty()
    }

    fn can_escalate_to_tombstones(keys: &KeyTracker, config: &Config) -> bool {
        config.mode == Mode::Fenced && !keys.requires_tombstones()
    }

    /// The largest set of voters that have a tombstone and share an epoch.
    fn tombstones_in_one_epoch(&self, config: &Config) -> NodeSet {
        let ignores_epochs = mutated!(config.mutants, BreakIgnoresEpoch);
        self.tombstones.largest(|one, other| other.is_some() && (one == other || ignores_epochs))
    }

    /// Whether tombstones keep every later round of this owner from winning. Only a fenced release by owner
    /// value needs that, so this is true for all other releases.
    fn is_final(&self, config: &Config) -> bool {
        !self.by_owner
            || config.mode == Mode::Classic
            || config.quorum.is_reached_by(self.tombstones_in_one_epoch(config).len())
    }

    /// Whether enough nodes have a tombstone, but not in one epoch.
    fn awaits_rejoin(&self, config: &Config) -> bool {
        !self.is_final(config) && config.quorum.is_reached_by(self.tombstones.nodes().len())
    }

    fn may_repeat(&self, config: &Config) -> bool {
        self.rounds < config.release_rounds
    }

    fn retries_exhausted(&self, config: &Config) -> bool {
        self.pending.is_empty() && !self.may_repeat(config)
    }

    fn verdict(&self, config: &Config) -> Verdict {
        // Ignore a missing key at a node without a vote, which may have lost the key of a valid
        // lease (`R27`).
        let non_voters = self.tombstones.nodes_where(|epoch| epoch.is_none() && config.compares_epochs());
        // Nor does it prove anything where an earlier release, whose reply was lost, may have deleted it (`R31`).
        let in_doubt =
            if mutated!(config.mutants, RepetitionRefutes) { NodeSet::EMPTY } else { self.reply_lost };
        let refuting = self.absent.without(non_voters).without(in_doubt);
        match config.quorum.verdict(self.released.len(), refuting.len()) {
            Verdict::Won if !self.is_final(config) => Verdict::Pending,
            verdict => verdict,
        }
    }

    /// Nodes that may still have the key, or lack a tombstone that is needed.
    fn unsettled(&self, keys: &KeyTracker, config: &Config) -> NodeSet {
        if !self.is_final(config) {
            return config.quorum.all();
        }
        // `NotMine` is not final while a grant may still arrive, unless the node has a tombstone. Classic
        // grants ignore tombstones.
        let has_tombstone = match config.mode {
            Mode::Fenced => self.tombstones.nodes(),
            Mode::Classic => NodeSet::EMPTY,
        };
        if self.may_be_copied(keys, config) {
            return config.quorum.all().without(has_tombstone);
        }
        let doubtful = if mutated!(config.mutants, AbsentSettles) {
            NodeSet::EMPTY
        } else {
            keys.in_doubt().without(self.presumed_absent).without(has_tombstone)
        };
        let settled = self.released.union(self.absent).without(doubtful);
        // A node that has deleted the key still needs a tombstone, in case the release has missed a copy.
        let needs_tombstone = if config.compares_epochs() && keys.requires_tombstones() {
            keys.had_key.without(has_tombstone)
        } else {
            NodeSet::EMPTY
        };
        keys.possible_keys().without(settled).union(needs_tombstone)
    }

    pub(super) fn next_wake(&self, keys: &KeyTracker, config: &Config) -> Option<Timestamp> {
        let unsettled = self.unsettled(keys, config);
        let will_repeat = self.may_repeat(config) && !unsettled.without(self.pending).is_empty();
        let awaited = unsettled.intersection(self.pending);
        let deadline = if self.report {
            self.report_by
        } else if !awaited.is_empty() && Self::can_escalate_to_tombstones(keys, config) {
            // If these nodes are still silent at `report_by`, the release must leave tombstones.
            self.report_by.min(self.keys_expire_at)
        } else if self.by_owner {
            // A release by owner value does not know when the keys expire.
            return will_repeat.then_some(self.retry_at);
        } else {
            self.keys_expire_at
        };
        Some(if will_repeat { deadline.min(self.retry_at) } else { deadline })
    }
}

impl<const MAX: usize> ByNode for ReleasePhase<MAX> {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        (self.report, self.report_by, self.keys_expire_at, self.rounds, self.retry_at, self.by_owner)
            .hash(state);
        self.valid_until.hash(state);
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        let Self {
            pending,
            released,
            absent,
            reply_lost,
            late_grant,
            presumed_absent,
            failed,
            needs_resend,
            ..
        } = *self;
        let sets = [pending, released, absent, reply_lost, late_grant, presumed_absent, failed, needs_resend];
        state.write_u8(sets.iter().fold(0, |bits, set| bits << 1 | u8::from(set.contains(node))));
        self.tombstones.hash_node(node, state);
    }
}
