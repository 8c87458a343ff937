//! What a session tracks in every phase: which nodes may have its key, and what its release must do.

use core::hash::{Hash, Hasher};

use super::{Input, Operation, Output, Reply};
use crate::mutant::mutated;
use crate::redlock::{Config, Mode, Round};
use crate::values::symmetry::ByNode;
use crate::values::tally::{NodeId, NodeSet};
use crate::values::time::Timestamp;
use crate::values::validity::Ttl;
use crate::values::{Ending, Owner, Tombstone, Vote};

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct KeyTracker {
    pub(super) owner: Owner,
    /// When the attempt began.
    pub(super) start: Timestamp,
    /// The largest counter that any node has returned. It determines the next attempt's hint.
    pub(super) max_counter: u64,
    /// Nodes that have reported having this owner's key, now or earlier.
    pub(super) had_key: NodeSet,
    /// Nodes whose grant has no definite reply, and may still be executed.
    pub(super) unanswered: NodeSet,
    /// Nodes that were sent a second grant while the first was unanswered. Even after a reply, the other copy
    /// may still arrive.
    pub(super) resent: NodeSet,
    /// Nodes whose grant has ended without a usable reply. It may have set the key, but cannot arrive later.
    pub(super) discarded: NodeSet,
    /// Nodes that were down or had no vote at the grant. A rejoin may copy the key to them.
    pub(super) unavailable: NodeSet,
    /// The smallest epoch of any grant before the release. Always `None` in classic mode or with a single
    /// node, where rejoins copy no keys.
    pub(super) epoch: Option<u64>,
    /// The rejoin that created `epoch` may read the index after the grant, and so copy the key.
    pub(super) is_epoch_new: bool,
    /// The longest TTL requested for any key.
    pub(super) max_ttl: Ttl,
    /// The tombstone to send with each release.
    pub(super) tombstone: Option<Tombstone>,
    /// Whether a quorum of one epoch has a tombstone. It is derived state, kept for the host and not hashed.
    pub(super) is_final: bool,
}

impl KeyTracker {
    pub(super) const fn new(config: &Config, owner: Owner, start: Timestamp, unanswered: NodeSet) -> Self {
        Self {
            owner,
            start,
            max_counter: 0,
            had_key: NodeSet::EMPTY,
            unanswered,
            resent: NodeSet::EMPTY,
            discarded: NodeSet::EMPTY,
            unavailable: NodeSet::EMPTY,
            epoch: None,
            is_epoch_new: false,
            max_ttl: config.ttl,
            tombstone: None,
            is_final: false,
        }
    }

    /// Records what an input shows about the keys, in any phase.
    pub(super) fn note(&mut self, config: &Config, input: Input) {
        match input {
            Input::Reply { node, round, reply } => self.note_reply(config, node, round, reply),
            Input::Resent(_) if mutated!(config.mutants, ResendIgnored) => {}
            Input::Resent(node) => _ = self.resent.insert(node),
            Input::Voided(node) => _ = self.discarded.insert(node),
            Input::NewEpoch(_) => self.is_epoch_new = true,
            Input::Wake
            | Input::Extend { .. }
            | Input::RaiseTtl
            | Input::Release
            | Input::ReleaseUnderWay(_) => {}
        }
    }

    fn note_reply(&mut self, config: &Config, node: NodeId, round: Round, reply: Reply) {
        let is_grant = round.sets_key();
        if round == Round::Grant
            && config.compares_epochs()
            && let Reply::Vote(vote) = reply
        {
            self.epoch = match self.epoch {
                None => Some(vote.epoch),
                // Releases may already have been sent with this epoch.
                Some(epoch) if self.tombstone.is_some() => Some(epoch),
                Some(epoch) => Some(epoch.min(vote.epoch)),
            };
        }
        if let Reply::Vote(Vote { counter, .. }) | Reply::Taken { counter } = reply
            && (is_grant || round == Round::Confirm)
        {
            self.max_counter = self.max_counter.max(counter);
        }
        // The lease is unprotected from now on.
        if reply == Reply::Tombstone && config.mode == Mode::Fenced {
            self.require_tombstones(Ending::Broken);
        }
        if reply.shows_key() {
            self.had_key.insert(node);
        }
        let is_unavailable = matches!(reply, Reply::NoVote | Reply::Refused);
        if round == Round::Grant && config.mode == Mode::Fenced && is_unavailable {
            self.unavailable.insert(node);
        }
        // Only a definite reply to the grant, or proof that the key was set, ends the doubt. After a negative
        // reply to a later request, the grant may still arrive on an older connection.
        if reply.shows_key() || (is_grant && reply != Reply::Unknown) {
            self.unanswered.remove(node);
        }
    }

    /// Decides which nodes write a tombstone with the first release. Normally only those that have left the
    /// epoch of the grant do. All do if a resent grant may still arrive, or if that epoch is unknown.
    pub(super) fn choose_tombstone(&mut self, config: &Config) {
        // With a single node, send a plain release first and the tombstone later. If the node had to load the
        // tombstone's script first, the next attempt would overtake the release.
        let may_send_tombstones = config.mode == Mode::Fenced && config.quorum.nodes() > 1;
        let may_miss_a_key = !self.resent.is_empty() || self.lacks_epoch(config);
        if may_send_tombstones && may_miss_a_key {
            self.require_tombstones(Ending::Released);
        }
        self.compare_epochs();
    }

    /// Whether a key was set, but no reply has named the epoch of its grant.
    pub(super) fn lacks_epoch(&self, config: &Config) -> bool {
        config.compares_epochs() && self.epoch.is_none() && !self.had_key.is_empty()
    }

    /// Makes every release compare the node's epoch with that of the grant. Returns whether this call enabled
    /// that.
    pub(super) fn compare_epochs(&mut self) -> bool {
        if self.epoch.is_none() || self.tombstone.is_some() {
            return false;
        }
        self.tombstone = Some(Tombstone { ending: Ending::Released, ttl: self.max_ttl, unless: self.epoch });
        true
    }

    /// From now on every release leaves a tombstone.
    pub(super) fn require_tombstones(&mut self, ending: Ending) {
        // The first ending stays, as it does at a node.
        let ending = self.tombstone.map_or(ending, |tombstone| tombstone.ending);
        self.tombstone = Some(Tombstone { ending, ttl: self.max_ttl, unless: None });
    }

    pub(super) fn requires_tombstones(&self) -> bool {
        self.tombstone.is_some_and(|tombstone| tombstone.unless.is_none())
    }

    /// Nodes where a grant may still arrive.
    pub(super) fn in_doubt(&self) -> NodeSet {
        self.unanswered.union(self.resent)
    }

    /// Nodes where a key of this owner may be, now or later.
    pub(super) fn possible_keys(&self) -> NodeSet {
        self.had_key.union(self.in_doubt())
    }

    /// Sets the key of a valid lease at nodes that lack it. Nobody else's key is touched.
    pub(super) fn restore(
        &mut self,
        config: &Config,
        nodes: NodeSet,
        round: u32,
        ttl: Ttl,
        out: &mut Vec<Output>,
    ) {
        if config.mode == Mode::Classic || nodes.is_empty() {
            return;
        }
        // As with a grant, the key may be set although the reply is lost.
        if !mutated!(config.mutants, RestoreForgotten) {
            self.resent = self.resent.union(self.unanswered.intersection(nodes));
            self.unanswered = self.unanswered.union(nodes);
            self.discarded = self.discarded.without(nodes);
        }
        let operation = Operation::Restore { owner: self.owner, ttl };
        out.push(Output::Send { to: nodes, round: Round::Restore(round), operation });
    }

    /// The release for these nodes, with the current tombstone.
    pub(super) fn release(&self, to: NodeSet) -> Output {
        let operation = match self.tombstone {
            Some(tombstone) => Operation::End { owner: self.owner, tombstone },
            None => Operation::Release { owner: self.owner },
        };
        Output::Send { to, round: Round::Release, operation }
    }
}

impl ByNode for KeyTracker {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        (self.start, self.max_counter, self.max_ttl, self.tombstone, self.epoch, self.is_epoch_new)
            .hash(state);
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        let sets = [self.discarded, self.had_key, self.unanswered, self.resent, self.unavailable];
        state.write_u8(sets.iter().fold(0, |bits, set| bits << 1 | u8::from(set.contains(node))));
    }
}
