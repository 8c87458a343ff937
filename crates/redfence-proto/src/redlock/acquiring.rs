//! Acquiring a lock and choosing its token (`R8`).
//!
//! Taking the largest counter of a quorum of grants is unsafe: only one node may have it, so a later quorum
//! without that node could repeat the token. A counter therefore becomes the token only when a quorum has
//! returned it in one epoch, each node while it had this owner's key.
//!
//! Equal grants meet that condition at once, which is the fast path. Otherwise a confirm round raises every
//! node to the largest counter, and its replies are counted in the same way.

use core::hash::{Hash, Hasher};

use super::keys::KeyTracker;
use super::operation::Reply;
use crate::message::Stand;
use crate::mutant::mutated;
use crate::session::{AcquireFailure, Config, Round};
use crate::symmetry::ByNode;
use crate::tally::{NodeId, NodeSet, Verdict};
use crate::time::Timestamp;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct AcquirePhase<const MAX: usize> {
    /// Each node's latest vote, unless the node has since refused or failed.
    latest_votes: [Option<Stand>; MAX],
    /// Nodes that refused or failed. A late vote removes a node from this set.
    refused: NodeSet,
    /// The refusing nodes that reported another owner's key, or no key of this owner.
    taken: NodeSet,
    /// The counter of the latest confirm round, or 0 before the first.
    confirm_counter: u64,
}

pub(super) enum Decision {
    Wait,
    Confirm(u64),
    Won(Stand, Timestamp),
    Lost(AcquireFailure),
}

impl<const MAX: usize> Default for AcquirePhase<MAX> {
    fn default() -> Self {
        Self { latest_votes: [None; MAX], refused: NodeSet::EMPTY, taken: NodeSet::EMPTY, confirm_counter: 0 }
    }
}

/// When an attempt ends at the latest: its node timeout is over, or winning would leave no
/// validity.
pub(super) fn deadline(keys: &KeyTracker, config: &Config) -> Timestamp {
    (keys.start + config.node_timeout).min(validity_end(keys, config))
}

/// The end of validity if the attempt wins, limited by the maximum hold.
fn validity_end(keys: &KeyTracker, config: &Config) -> Timestamp {
    let until = config.valid_until(keys.start, config.ttl);
    config.extend.map_or(until, |auto| until.min(keys.start + auto.max_hold))
}

impl<const MAX: usize> AcquirePhase<MAX> {
    /// Notes one reply to a grant or a confirm.
    pub(super) fn count(&mut self, config: &Config, node: NodeId, round: Round, reply: Reply) {
        // A confirm counts only in the epoch of the node's own grant. In another epoch the key may be a
        // rejoin's copy, which bypasses the quarantine and may not have the attempt's TTL.
        let granted_in =
            |epoch| self.latest_votes[node.index()].is_some_and(|latest_votes| latest_votes.epoch == epoch);
        let unchecked = confirms_any_epoch(config);
        let vote = match reply {
            Reply::Vote(vote) if round == Round::Confirm && !granted_in(vote.epoch) && !unchecked => None,
            Reply::Vote(vote) => Some(vote),
            Reply::Unknown if mutated!(config.mutants, UnknownIsGrant) => Some(Stand::CLASSIC),
            _ => None,
        };
        // A refusal after a grant withdraws the vote, because the key may be gone.
        self.latest_votes[node.index()] = vote;
        let taken = matches!(reply, Reply::Taken { .. } | Reply::NotMine | Reply::Tombstone);
        set_membership(&mut self.refused, node, vote.is_none());
        set_membership(&mut self.taken, node, taken);
    }

    pub(super) fn decide(&mut self, keys: &KeyTracker, config: &Config, now: Timestamp) -> Decision {
        let quorum = config.quorum;
        let until = validity_end(keys, config);
        let until = if mutated!(config.mutants, ValidityFromEnd) {
            config.valid_until(now, config.ttl)
        } else {
            until
        };
        // With a quorum of equal votes, the other nodes' replies do not matter.
        if let Some(vote) = self.winning_vote(config, self.needed(config)) {
            if now >= until && !mutated!(config.mutants, NoElapsedCheck) {
                return Decision::Lost(AcquireFailure::ValidityExhausted);
            }
            // Fail if any node has reported a tombstone: the lease was broken before the attempt won.
            if keys.tombstone.is_some() {
                return Decision::Lost(AcquireFailure::Contended);
            }
            return Decision::Won(vote, until);
        }
        let granted = self.latest_votes.iter().flatten().count();
        if quorum.verdict(granted, self.refused.len()) == Verdict::Lost {
            return Decision::Lost(self.failure_reason(config));
        }
        if self.is_split_by_epoch(config) {
            return Decision::Lost(AcquireFailure::NoQuorum);
        }
        if now >= deadline(keys, config)
            && !mutated!(config.mutants, NoElapsedCheck)
            && !mutated!(config.mutants, ValidityFromEnd)
        {
            let slow = now >= until;
            let reason = if slow { AcquireFailure::ValidityExhausted } else { AcquireFailure::NoQuorum };
            return Decision::Lost(reason);
        }
        // Start a confirm round only for a counter above the previous round's, which bounds their number.
        let largest = self.latest_votes.iter().flatten().map(|vote| vote.number).max().unwrap_or(0);
        if granted >= quorum.needed()
            && largest > self.confirm_counter
            && !mutated!(config.mutants, NeverConfirms)
        {
            self.confirm_counter = largest;
            return Decision::Confirm(largest);
        }
        Decision::Wait
    }

    /// Whether no epoch can still have a quorum of grants, as when a rejoin has raised only some nodes.
    fn is_split_by_epoch(&self, config: &Config) -> bool {
        let epochs = || self.latest_votes.iter().flatten().map(|vote| vote.epoch);
        let others = epochs().map(|epoch| epochs().filter(|other| *other != epoch).count()).min();
        config.quorum.is_blocked_by(self.refused.len() + others.unwrap_or(0))
            && !confirms_any_epoch(config)
            && !mutated!(config.mutants, EpochIgnored)
    }

    /// The number of equal votes that wins.
    fn needed(&self, config: &Config) -> usize {
        let needed = config.quorum.needed();
        let fast = mutated!(config.mutants, FastPathMinority) && self.confirm_counter == 0;
        let confirmed = mutated!(config.mutants, ConfirmMinority) && self.confirm_counter > 0;
        if fast || confirmed {
            return needed - 1;
        }
        if mutated!(config.mutants, MajorityOfAnswers) {
            let replies = self.latest_votes.iter().flatten().count() + self.taken.len();
            return replies / 2 + 1;
        }
        needed
    }

    /// A vote that `needed` nodes have returned.
    fn winning_vote(&self, config: &Config, needed: usize) -> Option<Stand> {
        if mutated!(config.mutants, NoWriteBack) {
            let largest = self.latest_votes.iter().flatten().max_by_key(|vote| vote.number).copied();
            return largest.filter(|_| self.latest_votes.iter().flatten().count() >= needed);
        }
        let equal = |one: &Stand, other: &Stand| {
            one == other
                || (mutated!(config.mutants, NumbersMayDiffer) && one.number + 1 == other.number)
                || (mutated!(config.mutants, EpochIgnored) && one.number == other.number)
                || (mutated!(config.mutants, LargerConfirms)
                    && one.number == self.confirm_counter
                    && one.number < other.number)
                || (mutated!(config.mutants, SmallerConfirms)
                    && one.number == self.confirm_counter
                    && one.number > other.number)
        };
        let votes =
            |vote: &Stand| self.latest_votes.iter().flatten().filter(|other| equal(vote, other)).count();
        self.latest_votes.iter().flatten().find(|vote| votes(vote) >= needed).copied()
    }

    /// The failure counts as contention, unless the failed nodes alone make a quorum impossible.
    fn failure_reason(&self, config: &Config) -> AcquireFailure {
        let failed = self.refused.without(self.taken).len();
        match config.quorum.verdict(0, failed) {
            Verdict::Lost => AcquireFailure::NoQuorum,
            Verdict::Pending | Verdict::Won => AcquireFailure::Contended,
        }
    }
}

impl<const MAX: usize> ByNode for AcquirePhase<MAX> {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        self.confirm_counter.hash(state);
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        self.latest_votes[node.index()].hash(state);
        state.write_u8(u8::from(self.refused.contains(node)) | u8::from(self.taken.contains(node)) << 1);
    }
}

/// The mutants under which a confirm counts outside the epoch of its grant.
fn confirms_any_epoch(config: &Config) -> bool {
    mutated!(config.mutants, ConfirmCountsCopy)
        || mutated!(config.mutants, ConfirmAnyKey)
        || mutated!(config.mutants, ConfirmAbsentKey)
        || mutated!(config.mutants, FloorNotAbove)
}

fn set_membership(nodes: &mut NodeSet, node: NodeId, member: bool) {
    if member {
        nodes.insert(node);
    } else {
        nodes.remove(node);
    }
}
