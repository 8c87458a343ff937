//! Acquiring a lock and choosing its token (`R8`).
//!
//! Taking the largest counter of a quorum of grants is unsafe: only one node may have it, so a later quorum
//! without that node could repeat the token. A counter therefore becomes the token only when a quorum has
//! returned it in one epoch, each node while it had this owner's key.
//!
//! Equal grants meet that condition at once, which is the fast path. Otherwise a confirm round raises every
//! node to the largest counter, and its replies are counted in the same way.

#[cfg(feature = "mutants")]
mod mutants;

use core::hash::{Hash, Hasher};

use super::keys::KeyTracker;
use super::operation::Reply;
use crate::mutant::hook;
use crate::redlock::{AcquireFailure, Config, Round};
use crate::values::Vote;
use crate::values::symmetry::ByNode;
use crate::values::tally::{NodeId, NodeSet, Verdict};
use crate::values::time::Timestamp;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct AcquirePhase<const MAX: usize> {
    /// Each node's latest vote, unless the node has since refused or failed.
    latest_votes: [Option<Vote>; MAX],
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
    Won(Vote, Timestamp),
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

/// The end of validity, unless it has passed.
fn remaining_validity(keys: &KeyTracker, config: &Config, now: Timestamp) -> Option<Timestamp> {
    hook!(config.mutants, remaining_validity(keys, config, now));
    let until = validity_end(keys, config);
    (now < until).then_some(until)
}

/// Why the attempt fails, if its deadline has passed.
fn timeout(keys: &KeyTracker, config: &Config, now: Timestamp) -> Option<AcquireFailure> {
    hook!(config.mutants, timeout());
    if now >= validity_end(keys, config) {
        return Some(AcquireFailure::ValidityExhausted);
    }
    (now >= deadline(keys, config)).then_some(AcquireFailure::NoQuorum)
}

impl<const MAX: usize> AcquirePhase<MAX> {
    /// Notes one reply to a grant or a confirm.
    pub(super) fn count(&mut self, config: &Config, node: NodeId, round: Round, reply: Reply) {
        let vote = self.vote_in(config, node, round, reply);
        // A refusal after a grant withdraws the vote, because the key may be gone.
        self.latest_votes[node.index()] = vote;
        let taken = matches!(reply, Reply::Taken { .. } | Reply::NotMine | Reply::Tombstone);
        set_membership(&mut self.refused, node, vote.is_none());
        set_membership(&mut self.taken, node, taken);
    }

    pub(super) fn decide(&mut self, keys: &KeyTracker, config: &Config, now: Timestamp) -> Decision {
        // With a quorum of equal votes, the other nodes' replies do not matter.
        if let Some(vote) = self.winning_vote(config) {
            return match remaining_validity(keys, config, now) {
                None => Decision::Lost(AcquireFailure::ValidityExhausted),
                // A node has reported a tombstone: the lease was broken before the attempt won.
                Some(_) if keys.tombstone.is_some() => Decision::Lost(AcquireFailure::Contended),
                Some(until) => Decision::Won(vote, until),
            };
        }
        if config.quorum.verdict(self.votes().count(), self.refused.len()) == Verdict::Lost {
            return Decision::Lost(self.failure_reason(config));
        }
        if self.is_split_by_epoch(config) {
            return Decision::Lost(AcquireFailure::NoQuorum);
        }
        if let Some(reason) = timeout(keys, config, now) {
            return Decision::Lost(reason);
        }
        if let Some(counter) = self.counter_to_confirm(config) {
            self.confirm_counter = counter;
            return Decision::Confirm(counter);
        }
        Decision::Wait
    }

    /// The token rule: a vote, which is a counter and an epoch, wins once a quorum has returned it.
    fn winning_vote(&self, config: &Config) -> Option<Vote> {
        hook!(config.mutants, winning_vote(self, config));
        let support = |vote: &Vote| self.votes().filter(|other| other == vote).count();
        self.votes().find(|vote| config.quorum.is_reached_by(support(vote)))
    }

    /// The counter of the next confirm round. It is above the previous round's, which bounds their number.
    fn counter_to_confirm(&self, config: &Config) -> Option<u64> {
        hook!(config.mutants, counter_to_confirm());
        let largest = self.votes().map(|vote| vote.counter).max()?;
        let has_quorum = config.quorum.is_reached_by(self.votes().count());
        (has_quorum && largest > self.confirm_counter).then_some(largest)
    }

    /// The vote that this reply casts.
    fn vote_in(&self, config: &Config, node: NodeId, round: Round, reply: Reply) -> Option<Vote> {
        hook!(config.mutants, vote_in(reply));
        let Reply::Vote(vote) = reply else { return None };
        // A confirm counts only in the epoch of the node's own grant. In another epoch the key may be a
        // rejoin's copy, which bypasses the quarantine and may not have the attempt's TTL.
        let granted_in = self.latest_votes[node.index()].map(|grant| grant.epoch);
        if round == Round::Confirm && granted_in != Some(vote.epoch) {
            return None;
        }
        Some(vote)
    }

    /// Whether no epoch can still have a quorum of grants, as when a rejoin has raised only some nodes.
    fn is_split_by_epoch(&self, config: &Config) -> bool {
        hook!(config.mutants, is_split_by_epoch());
        // The epoch with the most votes has the best chance. The votes of all others count against it.
        let votes_outside = |epoch| self.votes().filter(|vote| vote.epoch != epoch).count();
        let outside_best_epoch = self.votes().map(|vote| votes_outside(vote.epoch)).min().unwrap_or(0);
        config.quorum.is_blocked_by(self.refused.len() + outside_best_epoch)
    }

    fn votes(&self) -> impl Iterator<Item = Vote> {
        self.latest_votes.iter().flatten().copied()
    }

    /// The failure counts as contention, unless the failed nodes alone make a quorum impossible.
    fn failure_reason(&self, config: &Config) -> AcquireFailure {
        let failed = self.refused.without(self.taken).len();
        if config.quorum.is_blocked_by(failed) { AcquireFailure::NoQuorum } else { AcquireFailure::Contended }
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

fn set_membership(nodes: &mut NodeSet, node: NodeId, member: bool) {
    if member {
        nodes.insert(node);
    } else {
        nodes.remove(node);
    }
}
