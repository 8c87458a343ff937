//! Holding a lease: its validity, its extensions and its loss.
//!
//! A holder cannot wait for the nodes to report a loss, because they may be unreachable. Every input
//! therefore compares the clock with the end of validity (`R7`). A failed extension (`R11`) proves nothing:
//! the earlier validity still holds, and the next one may succeed. The lease ends early only if a node has
//! its tombstone, or so many voters lack the key that no quorum can have it.

use core::hash::{Hash, Hasher};
use core::time::Duration;

use super::extension::{Extension, Purpose};
use super::keys::KeyTracker;
use super::{Output, Reply};
use crate::mutant::mutated;
use crate::redlock::{Config, Event, ExtendFailure, LostReason, Mode, Round};
use crate::values::symmetry::ByNode;
use crate::values::tally::NodeId;
use crate::values::time::Timestamp;
use crate::values::validity::Ttl;
use crate::values::{FencingToken, Vote};

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct HeldPhase<const MAX: usize> {
    /// The token, and the epoch in which it was won.
    vote: Vote,
    mode: Mode,
    valid_until: Timestamp,
    /// The end of the maximum hold.
    hold_deadline: Option<Timestamp>,
    /// When the next automatic extension is due.
    next_extension_at: Option<Timestamp>,
    /// The TTL of automatic extensions.
    pub(super) ttl: Ttl,
    restorations: u32,
    /// The latest extension.
    extension: Option<Extension<MAX>>,
    /// The outcome has yet to be reported to the caller.
    outcome_pending: bool,
}

impl<const MAX: usize> HeldPhase<MAX> {
    pub(super) fn new(keys: &KeyTracker, config: &Config, vote: Vote, valid_until: Timestamp) -> Self {
        Self {
            vote,
            mode: config.mode,
            valid_until,
            hold_deadline: config.extend.map(|auto| keys.start + auto.max_hold),
            next_extension_at: config.next_extension(keys.start),
            ttl: config.ttl,
            restorations: 0,
            extension: None,
            outcome_pending: false,
        }
    }

    pub(super) fn token(&self) -> Option<FencingToken> {
        (self.mode == Mode::Fenced).then_some(FencingToken::from_wire(self.vote.counter))
    }

    pub(super) fn valid_until(&self) -> Timestamp {
        self.valid_until
    }

    fn open_extension(&self) -> Option<&Extension<MAX>> {
        if self.outcome_pending { self.extension.as_ref() } else { None }
    }

    pub(super) fn open_round(&self) -> Option<u32> {
        self.open_extension().map(|extension| extension.round)
    }

    pub(super) fn next_wake(&self, keys: &KeyTracker, config: &Config) -> Timestamp {
        let extension_timer = match self.open_extension() {
            Some(extension) => Some(extension.deadline(config)),
            None => self.next_auto_extension(),
        };
        let timers = [extension_timer, self.next_restoration(keys, config)];
        timers.into_iter().flatten().fold(self.valid_until, Ord::min)
    }

    /// When to extend automatically. `None` once the validity has reached the maximum hold.
    fn next_auto_extension(&self) -> Option<Timestamp> {
        match self.hold_deadline {
            Some(hold_deadline) if self.valid_until >= hold_deadline => None,
            _ => self.next_extension_at,
        }
    }

    /// When to restore the key at nodes that did not grant it, so that the lease survives another node's
    /// failure. The pauses double. After the first extension, the extensions find such nodes instead.
    fn next_restoration(&self, keys: &KeyTracker, config: &Config) -> Option<Timestamp> {
        let misses_a_node = self.mode == Mode::Fenced && keys.had_key != config.quorum.all();
        if !misses_a_node || self.extension.is_some() {
            return None;
        }
        let factor = 1_u32.checked_shl(self.restorations)?;
        Some(keys.start + config.reply_window() * factor)
    }

    /// Sends an extension to `ttl` to every node.
    pub(super) fn extend(
        &mut self,
        keys: &mut KeyTracker,
        config: &Config,
        now: Timestamp,
        ttl: Ttl,
        out: &mut Vec<Output>,
    ) {
        if let Some(round) = self.open_round() {
            out.push(Output::Event(Event::NotExtended { round, reason: ExtendFailure::Superseded }));
        }
        let round = self.extension.as_ref().map_or(1, |extension| extension.round.saturating_add(1));
        self.extension = Some(Extension::begin(keys, config, round, Purpose::Hold, now, ttl, out));
        self.outcome_pending = true;
        self.next_extension_at = config.next_extension(now);
        if mutated!(config.mutants, CapMoves) {
            self.hold_deadline = config.extend.map(|auto| now + auto.max_hold);
        }
    }

    /// Counts one reply to an extension.
    pub(super) fn count(
        &mut self,
        keys: &mut KeyTracker,
        config: &Config,
        now: Timestamp,
        (node, round, reply): (NodeId, Round, Reply),
        out: &mut Vec<Output>,
    ) {
        let Round::Extend(round) = round else { return };
        let Some(extension) = &mut self.extension else { return };
        // Ignore replies to an older extension, whose outcome has been reported, and never revive an expired
        // lease.
        let is_latest = round == extension.round || mutated!(config.mutants, RoundsMixed);
        let has_expired = now >= self.valid_until && !mutated!(config.mutants, RestoreExpired);
        if !is_latest || has_expired || keys.tombstone.is_some() {
            return;
        }
        if let Some(until) = extension.count(config, now, node, reply) {
            // A quorum counts even after the round's timeout, since the keys were extended. A shorter TTL
            // never reduces the validity.
            self.outcome_pending = false;
            self.valid_until = capped(self.valid_until.max(until), self.hold_deadline);
            out.push(Output::Event(Event::Extended { round, valid_until: self.valid_until }));
        }
        extension.restore(keys, config, out);
        // If the lease is lost, the session reports that as the reason instead of a missing quorum.
        if extension.cannot_win(config) && self.lost(keys, config, now).is_none() {
            self.fail_extension(config, now, out);
        }
    }

    /// Why the lock is lost, if it is.
    pub(super) fn lost(&self, keys: &KeyTracker, config: &Config, now: Timestamp) -> Option<LostReason> {
        if now >= self.valid_until {
            let reached_max_hold = self.hold_deadline == Some(self.valid_until);
            return Some(if reached_max_hold { LostReason::MaxHold } else { LostReason::Expired });
        }
        let lacks_quorum = self.extension.as_ref().is_some_and(|extension| extension.proves_loss(config));
        (lacks_quorum || keys.tombstone.is_some()).then_some(LostReason::QuorumGone)
    }

    /// Times out the current extension, and begins the next one or a restoration if it is due.
    pub(super) fn wake(
        &mut self,
        keys: &mut KeyTracker,
        config: &Config,
        now: Timestamp,
        out: &mut Vec<Output>,
    ) {
        if self.open_extension().is_some_and(|extension| now >= extension.deadline(config)) {
            self.fail_extension(config, now, out);
        }
        if !self.outcome_pending && self.next_auto_extension().is_some_and(|at| now >= at) {
            self.extend(keys, config, now, self.ttl, out);
        }
        // After a late wake, one request stands for all the restorations that are overdue.
        let mut is_restoration_due = false;
        while self.next_restoration(keys, config).is_some_and(|at| now >= at) {
            self.restorations += 1;
            is_restoration_due = true;
        }
        if is_restoration_due {
            // The restored keys expire together with the original ones.
            let keys_expire_at = keys.start + config.ttl.as_duration();
            let millis_left = keys_expire_at.since(now).as_millis();
            let ttl = u64::try_from(millis_left).ok().and_then(Ttl::from_millis).unwrap_or(Ttl::MIN);
            let missing = config.quorum.all().without(keys.had_key);
            keys.restore(config, missing, 0, ttl, out);
        }
    }

    /// Reports that the extension reached no quorum, and schedules an early retry.
    fn fail_extension(&mut self, config: &Config, now: Timestamp, out: &mut Vec<Output>) {
        let Some(extension) = self.open_extension() else { return };
        let round = extension.round;
        // The wait for slow nodes counts as part of the pause, so that a dead one does not delay the retry.
        let waited = now.since(extension.start).min(extension.timeout(config));
        let waited_for_slow_nodes = waited.saturating_sub(config.node_timeout);
        self.outcome_pending = false;
        self.next_extension_at = config.extend.map(|auto| {
            let pause = (auto.interval / 4).saturating_sub(waited_for_slow_nodes);
            now + pause.max(Duration::from_millis(1))
        });
        out.push(Output::Event(Event::NotExtended { round, reason: ExtendFailure::NoQuorum }));
    }
}

impl<const MAX: usize> ByNode for HeldPhase<MAX> {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        (
            self.vote,
            self.valid_until,
            self.hold_deadline,
            self.next_extension_at,
            self.ttl,
            self.restorations,
            self.outcome_pending,
        )
            .hash(state);
        if let Some(extension) = &self.extension {
            extension.hash_shared(state);
        }
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        if let Some(extension) = &self.extension {
            extension.hash_node(node, state);
        }
    }
}

fn capped(until: Timestamp, hold_deadline: Option<Timestamp>) -> Timestamp {
    hold_deadline.map_or(until, |hold_deadline| until.min(hold_deadline))
}
