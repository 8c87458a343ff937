//! Holding a lease: its validity, its extensions and its loss.
//!
//! A holder cannot wait for the nodes to report a loss, because they may be unreachable. Every input
//! therefore compares the clock with the end of validity (`R7`). A failed extension (`R11`) proves nothing:
//! the earlier validity still holds, and the next one may succeed. The lease ends early only if a node has
//! its tombstone, or so many voters lack the key that no quorum can have it.

use core::hash::{Hash, Hasher};
use core::time::Duration;

use super::extension::{Extension, Purpose};
use super::{Config, Event, Facts, Mode, Output, Round};
use crate::message::{FencingToken, Reply, Stand};
use crate::mutant::mutated;
use crate::symmetry::ByNode;
use crate::tally::NodeId;
use crate::time::Timestamp;
use crate::validity::Ttl;

/// The settings of automatic extension.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct AutoExtend {
    /// Time from the beginning of one extension to that of the next.
    pub interval: Duration,
    /// The maximum total hold. Without a bound, a stuck holder starves all other clients (Redis page).
    pub max_hold: Duration,
}

/// Why an extension did not succeed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ExtendFailure {
    /// Too many nodes failed or were silent.
    NoQuorum,
    /// A newer extension took its place.
    Superseded,
    /// The lock was lost meanwhile.
    Lost,
    /// The lock was released meanwhile.
    Released,
}

impl ExtendFailure {
    /// The loss that this failure proves, for a host that reports it before the machine's own
    /// [`Event::Lost`](super::Event::Lost) arrives.
    pub const fn proven_loss(self) -> Option<LostReason> {
        match self {
            Self::Lost => Some(LostReason::QuorumGone),
            Self::NoQuorum | Self::Superseded | Self::Released => None,
        }
    }
}

/// Why a lease is lost. Another client may hold the lock now.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum LostReason {
    /// The lease reached its deadline.
    Expired,
    /// Too many nodes no longer have this owner's key.
    QuorumGone,
    /// Automatic extension reached the maximum hold.
    MaxHold,
    /// The holder released the lock. Only a lease reports this; a session does not.
    Released,
    /// The task that extends and releases the lock has ended, for example with its runtime. Only a lease
    /// reports this; a session does not.
    Unattended,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct HeldPhase<const MAX: usize> {
    /// The token, and the epoch in which it was won.
    stand: Stand,
    mode: Mode,
    valid_until: Timestamp,
    /// The end of the maximum hold.
    cap: Option<Timestamp>,
    /// When the next automatic extension is due.
    next: Option<Timestamp>,
    /// The TTL of automatic extensions.
    pub(super) ttl: Ttl,
    repairs: u32,
    /// The latest extension.
    extension: Option<Extension<MAX>>,
    /// The outcome has yet to be reported to the caller.
    open: bool,
}

impl<const MAX: usize> HeldPhase<MAX> {
    pub(super) fn new(facts: &Facts, config: &Config, stand: Stand, until: Timestamp) -> Self {
        let cap = config.extend.map(|auto| facts.start + auto.max_hold);
        let (mode, ttl, next) = (config.mode, config.ttl, config.next_extension(facts.start));
        Self { stand, mode, valid_until: until, cap, next, ttl, repairs: 0, extension: None, open: false }
    }

    pub(super) fn token(&self) -> Option<FencingToken> {
        (self.mode == Mode::Fenced).then_some(FencingToken::from_wire(self.stand.number))
    }

    pub(super) fn valid_until(&self) -> Timestamp {
        self.valid_until
    }

    fn open_extension(&self) -> Option<&Extension<MAX>> {
        self.extension.as_ref().filter(|_| self.open)
    }

    pub(super) fn open_round(&self) -> Option<u32> {
        self.open_extension().map(|extension| extension.round)
    }

    pub(super) fn next_wake(&self, facts: &Facts, config: &Config) -> Timestamp {
        let own = match self.open_extension() {
            Some(extension) => Some(extension.start + config.node_timeout),
            None => self.next_auto(),
        };
        [own, self.next_repair(facts, config)].into_iter().flatten().fold(self.valid_until, Ord::min)
    }

    /// When to extend automatically. `None` once the validity has reached the maximum hold.
    fn next_auto(&self) -> Option<Timestamp> {
        self.next.filter(|_| self.cap.is_none_or(|cap| self.valid_until < cap))
    }

    /// When to restore the key at nodes that did not grant it, so that the lease survives another node's
    /// failure. The pauses double. After the first extension, the extensions find such nodes instead.
    fn next_repair(&self, facts: &Facts, config: &Config) -> Option<Timestamp> {
        let lacking = self.mode == Mode::Fenced && facts.signed != config.quorum.all();
        let due = lacking && self.extension.is_none() && self.repairs < u32::BITS;
        due.then(|| facts.start + config.settling_time() * (1 << self.repairs))
    }

    /// Sends an extension to `ttl` to every node.
    pub(super) fn extend(
        &mut self,
        facts: &mut Facts,
        config: &Config,
        now: Timestamp,
        ttl: Ttl,
        out: &mut Vec<Output>,
    ) {
        if let Some(round) = self.open_round() {
            out.push(Output::Event(Event::NotExtended { round, reason: ExtendFailure::Superseded }));
        }
        let round = self.extension.as_ref().map_or(1, |extension| extension.round.saturating_add(1));
        self.extension = Some(Extension::begin(facts, config, (round, Purpose::Hold), now, ttl, out));
        (self.open, self.next) = (true, config.next_extension(now));
        if mutated!(config.mutants, CapMoves) {
            self.cap = config.extend.map(|auto| now + auto.max_hold);
        }
    }

    /// Counts one reply to an extension.
    pub(super) fn count(
        &mut self,
        facts: &mut Facts,
        config: &Config,
        now: Timestamp,
        (node, round, reply): (NodeId, Round, Reply),
        out: &mut Vec<Output>,
    ) {
        let (Round::Extend(number), Some(extension)) = (round, &mut self.extension) else { return };
        // Ignore replies to an older extension, whose outcome has been reported, and never revive an expired
        // lease.
        let ended = now >= self.valid_until && !mutated!(config.mutants, RestoreExpired);
        let latest = number == extension.round || mutated!(config.mutants, RoundsMixed);
        if !latest || ended || facts.tombstone.is_some() {
            return;
        }
        if let Some(until) = extension.count(config, now, node, reply) {
            // A quorum counts even after the round's timeout, since the keys were extended. A shorter TTL
            // never reduces the validity.
            (self.open, self.valid_until) = (false, capped(self.valid_until.max(until), self.cap));
            out.push(Output::Event(Event::Extended { round: number, valid_until: self.valid_until }));
        }
        extension.restore(facts, config, out);
        // If the lease is lost, the session reports that as the reason instead of a missing quorum.
        if extension.is_hopeless(config) && self.lost(facts, config, now).is_none() {
            self.give_up(config, now, out);
        }
    }

    /// Why the lock is lost, if it is.
    pub(super) fn lost(&self, facts: &Facts, config: &Config, now: Timestamp) -> Option<LostReason> {
        if now >= self.valid_until {
            let capped = self.cap == Some(self.valid_until);
            return Some(if capped { LostReason::MaxHold } else { LostReason::Expired });
        }
        let refuted = self.extension.as_ref().is_some_and(|extension| extension.is_refuted(config));
        (refuted || facts.tombstone.is_some()).then_some(LostReason::QuorumGone)
    }

    /// Times out the current extension, and begins the next one or a restoration if it is due.
    pub(super) fn wake(&mut self, facts: &mut Facts, config: &Config, now: Timestamp, out: &mut Vec<Output>) {
        if self.open_extension().is_some_and(|extension| now >= extension.start + config.node_timeout) {
            self.give_up(config, now, out);
        }
        if !self.open && self.next_auto().is_some_and(|at| now >= at) {
            self.extend(facts, config, now, self.ttl, out);
        }
        let before = self.repairs;
        while self.next_repair(facts, config).is_some_and(|at| now >= at) {
            self.repairs += 1;
        }
        if self.repairs > before {
            // The restored keys expire together with the original ones.
            let left = (facts.start + config.ttl.as_duration()).since(now).as_millis();
            let ttl = u64::try_from(left).ok().and_then(Ttl::from_millis).unwrap_or(Ttl::MIN);
            facts.restore(config, config.quorum.all().without(facts.signed), 0, ttl, out);
        }
    }

    /// Reports that the extension reached no quorum, and schedules an early retry.
    fn give_up(&mut self, config: &Config, now: Timestamp, out: &mut Vec<Output>) {
        let Some(round) = self.open_round() else { return };
        let sooner = |auto: super::AutoExtend| now + (auto.interval / 4).max(Duration::from_millis(1));
        (self.open, self.next) = (false, config.extend.map(sooner));
        out.push(Output::Event(Event::NotExtended { round, reason: ExtendFailure::NoQuorum }));
    }
}

impl<const MAX: usize> ByNode for HeldPhase<MAX> {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        (self.stand, self.valid_until, self.cap, self.next, self.ttl, self.repairs, self.open).hash(state);
        self.extension.iter().for_each(|extension| extension.hash_shared(state));
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        self.extension.iter().for_each(|extension| extension.hash_node(node, state));
    }
}

fn capped(until: Timestamp, cap: Option<Timestamp>) -> Timestamp {
    cap.map_or(until, |cap| until.min(cap))
}
