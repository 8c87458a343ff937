//! One round that extends or checks a lease (`R11`), for its holder or for anybody who knows its owner value.
//!
//! Simply setting the key at every node would revive a lease that has expired or was broken. The round
//! therefore extends only existing keys, and wins when a quorum of one epoch has one. Only then are missing
//! keys restored.

use core::hash::{Hash, Hasher};
use core::time::Duration;

use super::keys::KeyTracker;
use super::votes::Votes;
use super::{Operation, Output, Reply};
use crate::mutant::mutated;
use crate::redlock::{Config, Mode, Round};
use crate::values::symmetry::ByNode;
use crate::values::tally::{NodeId, NodeSet};
use crate::values::time::Timestamp;
use crate::values::validity::Ttl;

/// The purpose of a round.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Purpose {
    /// The holder extends its lease.
    Hold,
    /// A client extends the lease by its owner value.
    Renew,
    /// A client reads how long the lease is valid, and changes nothing.
    Check,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Extension<const MAX: usize> {
    pub(super) round: u32,
    pub(super) start: Timestamp,
    ttl: Ttl,
    pub(super) purpose: Purpose,
    votes: Votes<MAX>,
    /// For a check: the key's remaining milliseconds at each node in `votes`.
    remaining_ttls: [u64; MAX],
    /// Voters that do not have the key.
    denied: NodeSet,
    /// The nodes in `denied` where no owner has the key, and where its restoration has not been
    /// requested yet.
    absent: NodeSet,
    /// Nodes that failed or have no vote.
    failed: NodeSet,
    won: bool,
}

impl<const MAX: usize> Extension<MAX> {
    /// Sends an extension to `ttl` to every node.
    pub(super) fn begin(
        keys: &mut KeyTracker,
        config: &Config,
        round: u32,
        purpose: Purpose,
        now: Timestamp,
        ttl: Ttl,
        out: &mut Vec<Output>,
    ) -> Self {
        // Even without a reply, a key may now have this TTL, so the release must allow for it.
        if !mutated!(config.mutants, LongerLifeForgotten) {
            keys.max_ttl = keys.max_ttl.max(ttl);
        }
        let owner = keys.owner;
        let operation = match (purpose, config.mode) {
            (Purpose::Hold | Purpose::Renew, Mode::Fenced) => Operation::Renew { owner, ttl },
            (Purpose::Hold | Purpose::Renew, Mode::Classic) => Operation::Extend { owner, ttl },
            (Purpose::Check, Mode::Fenced) => Operation::Check { owner },
            (Purpose::Check, Mode::Classic) => Operation::CheckClassic { owner },
        };
        out.push(Output::Send { to: config.quorum.all(), round: Round::Extend(round), operation });
        Self {
            round,
            start: now,
            ttl,
            purpose,
            votes: Votes::NONE,
            remaining_ttls: [0; MAX],
            denied: NodeSet::EMPTY,
            absent: NodeSet::EMPTY,
            failed: NodeSet::EMPTY,
            won: false,
        }
    }

    /// Counts one reply. Returns the end of validity if this reply wins the round.
    pub(super) fn count(
        &mut self,
        config: &Config,
        now: Timestamp,
        node: NodeId,
        reply: Reply,
    ) -> Option<Timestamp> {
        let is_check = self.purpose == Purpose::Check;
        match reply {
            // A key within the drift margin of its expiry belongs to a lease that has ended (`R7`).
            Reply::Held { remaining_ttl, .. } if is_check && validity(config, remaining_ttl).is_zero() => {
                self.denied.insert(node);
            }
            Reply::Held { remaining_ttl, epoch } => {
                self.votes.note(node, epoch);
                if is_check {
                    self.remaining_ttls[node.index()] = remaining_ttl;
                }
            }
            Reply::Extended => self.votes.note(node, None),
            Reply::NotMine if mutated!(config.mutants, RestoreUnanswered) => {
                self.votes.note(node, None);
                self.absent.insert(node);
            }
            Reply::NotMine => {
                let is_first_denial = self.denied.insert(node);
                if is_first_denial && !is_check {
                    self.absent.insert(node);
                }
            }
            Reply::Taken { .. } | Reply::Tombstone => {
                self.denied.insert(node);
            }
            Reply::NoVote | Reply::Refused | Reply::Unknown => {
                self.failed.insert(node);
            }
            // These answer other operations.
            Reply::Vote(_) | Reply::Released | Reply::Ended { .. } => {
                self.failed.insert(node);
            }
        }
        let agreed = self.agreed(config);
        let needed = config.quorum.needed() - usize::from(mutated!(config.mutants, ExtendMinority));
        if self.won || agreed.len() < needed {
            return None;
        }
        self.won = true;
        // Validity counts from the request, because a node may have executed it at any time since (`R3`).
        let start = if mutated!(config.mutants, ExtendFromAnswer) { now } else { self.start };
        if is_check {
            // These nodes are a quorum only until the first of their keys expires.
            let shortest_ttl = agreed.iter().map(|node| self.remaining_ttls[node.index()]).min();
            Some(start + validity(config, shortest_ttl.unwrap_or(0)))
        } else {
            Some(config.valid_until(start, self.ttl))
        }
    }

    /// The largest set of nodes that have the key and share an epoch (`R15`).
    fn agreed(&self, config: &Config) -> NodeSet {
        let ignores_epochs = match self.purpose {
            Purpose::Hold => mutated!(config.mutants, ExtensionIgnoresEpoch),
            Purpose::Renew | Purpose::Check => mutated!(config.mutants, RenewalIgnoresEpoch),
        };
        let counts_non_voters =
            mutated!(config.mutants, ExtensionWithoutVote) || mutated!(config.mutants, RestoreUnanswered);
        self.votes
            .largest(|one, other| one == other || ignores_epochs || (counts_non_voters && other.is_none()))
    }

    /// Nodes that have not replied.
    pub(super) fn outstanding(&self, config: &Config) -> NodeSet {
        config.quorum.all().without(self.votes.nodes()).without(self.denied).without(self.failed)
    }

    /// How long the round waits for replies.
    pub(super) fn timeout(&self, config: &Config) -> Duration {
        config.extension_timeout(self.ttl)
    }

    /// When the round stops waiting for replies.
    pub(super) fn deadline(&self, config: &Config) -> Timestamp {
        self.start + self.timeout(config)
    }

    pub(super) fn has_won(&self) -> bool {
        self.won
    }

    /// Whether no further reply can win the round.
    pub(super) fn cannot_win(&self, config: &Config) -> bool {
        if self.won {
            return false;
        }
        let possible_votes = self.agreed(config).len() + self.outstanding(config).len();
        !config.quorum.is_reached_by(possible_votes)
    }

    /// Whether so many voters report the key missing that no quorum can have it. Silent nodes do not count.
    pub(super) fn proves_loss(&self, config: &Config) -> bool {
        config.quorum.is_blocked_by(self.denied.len())
    }

    /// Sets the key again where it was found absent, once the round has won.
    pub(super) fn restore(&mut self, keys: &mut KeyTracker, config: &Config, out: &mut Vec<Output>) {
        if self.won {
            let absent = core::mem::take(&mut self.absent);
            keys.restore(config, absent, self.round, self.ttl, out);
        }
    }
}

/// The validity that a key provides, given its remaining TTL in milliseconds.
fn validity(config: &Config, remaining_ttl: u64) -> Duration {
    // The margin depends on the TTL that the key was given. That is at least what remains, and is presumed
    // to be at least the configured one.
    let max_ttl = Ttl::from_millis(remaining_ttl).unwrap_or(Ttl::MAX).max(config.ttl);
    Duration::from_millis(remaining_ttl).saturating_sub(config.drift.margin(max_ttl))
}

impl<const MAX: usize> ByNode for Extension<MAX> {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        (self.round, self.start, self.ttl, self.purpose, self.won).hash(state);
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        self.votes.hash_node(node, state);
        self.remaining_ttls[node.index()].hash(state);
        let sets = [self.denied, self.absent, self.failed];
        state.write_u8(sets.iter().fold(1, |bits, set| bits << 1 | u8::from(set.contains(node))));
    }
}
