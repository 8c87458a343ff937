//! One attempt on a Redis lock, from its first request until its keys are gone.
//!
//! Counting a quorum of grants and returning is not enough. A request without a reply may still be executed,
//! a rejoin may copy the key, and the process may pause at any point. A session therefore outlives the call
//! that began it: it tracks where its keys may be, and checks the clock on every input while it holds the
//! lock.
//!
//! ```text
//!            Q equal votes, validity left             validity ends, or a quorum is provably gone
//! Acquiring ------------------------------> Held ------------------------------------------------> Lost
//!     |                                      |                                                      |
//!     | Q impossible, deadline, given up     | released                                    released  |
//!     `------------------------------------> Releasing <--------------------------------------------'
//!                                              | every key is deleted or has expired
//!                                              v
//!                                             Done
//! ```
//!
//! Q is the quorum. The modules `acquiring`, `held` and `releasing` implement these phases.
//!
//! A process that knows only the owner value runs a short session with the same `extension` and `releasing`
//! rules: [`Session::renew`], [`Session::check`] or [`Session::end`].

mod acquiring;
pub mod attempt;
pub mod batch;
mod config;
pub mod diagnosis;
mod display;
mod event;
mod extension;
mod held;
pub mod invariants;
mod keys;
mod mark;
mod message;
mod operation;
mod releasing;
mod renewing;
mod votes;

use core::hash::{Hash, Hasher};

use acquiring::AcquirePhase;
pub use config::{AutoExtend, Config, Mode};
pub use event::{AcquireFailure, Event, ExtendFailure, LostReason, ReleaseOutcome, Round};
use extension::{Extension, Purpose};
use held::HeldPhase;
use keys::KeyTracker;
pub use message::{Input, Output};
pub use operation::{Operation, Reply};
use releasing::ReleasePhase;
use renewing::RenewPhase;

use crate::mutant::mutated;
use crate::values::symmetry::ByNode;
use crate::values::tally::{MAX_NODES, NodeId, NodeSet};
use crate::values::time::Timestamp;
use crate::values::validity::Ttl;
use crate::values::{Ending, FencingToken, Owner};

/// One owner's attempt, lease and release, on up to `MAX` nodes.
///
/// The model takes a small `MAX` to keep its states small; the live host takes the default.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Session<const MAX: usize = MAX_NODES> {
    keys: KeyTracker,
    phase: Phase<MAX>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Phase<const MAX: usize> {
    Acquiring(AcquirePhase<MAX>),
    Held(HeldPhase<MAX>),
    Renewing(RenewPhase<MAX>),
    /// An extension by owner value has met a tombstone. Its release could overtake the host's own, which would
    /// then find no keys and report a loss, so it waits for that outcome (`R31`).
    ReleaseDeferred,
    Lost(LostReason),
    Releasing(ReleasePhase<MAX>),
    Done,
}

impl<const MAX: usize> Session<MAX> {
    /// Begins an attempt with a grant request to every node. `hint` is a lower bound for the counter: one
    /// more than the largest known for the lock, or 0.
    ///
    /// # Panics
    /// If the quorum has more than `MAX` nodes.
    pub fn new(config: &Config, owner: Owner, hint: u64, now: Timestamp, out: &mut Vec<Output>) -> Self {
        assert!(config.quorum.nodes() <= MAX, "a session of {MAX} nodes");
        let operation = match config.mode {
            Mode::Fenced => Operation::Acquire { owner, ttl: config.ttl, hint },
            Mode::Classic => Operation::AcquireClassic { owner, ttl: config.ttl },
        };
        let all = config.quorum.all();
        out.push(Output::Send { to: all, round: Round::Grant, operation });
        Self {
            keys: KeyTracker::new(config, owner, now, all),
            phase: Phase::Acquiring(AcquirePhase::default()),
        }
    }

    /// Extends another session's lease to the configured TTL, and restores its missing keys. Reports
    /// [`Event::Extended`] or [`Event::NotExtended`]. If a node replies to the extension with the owner's
    /// tombstone, the session follows an `Extended` with [`Event::Lost`]. It also releases the lease on all
    /// nodes, after any [release by the same host](Input::ReleaseUnderWay).
    ///
    /// It sets no timer for the round: the host must answer every request.
    pub fn renew(config: &Config, owner: Owner, now: Timestamp, out: &mut Vec<Output>) -> Self {
        Self::by_owner(config, owner, Purpose::Renew, config.ttl, now, out)
    }

    /// Like [`renew`](Self::renew), but only reads for how long the lease is valid, and reports one event.
    pub fn check(config: &Config, owner: Owner, now: Timestamp, out: &mut Vec<Output>) -> Self {
        Self::by_owner(config, owner, Purpose::Check, Ttl::MIN, now, out)
    }

    fn by_owner(
        config: &Config,
        owner: Owner,
        purpose: Purpose,
        ttl: Ttl,
        now: Timestamp,
        out: &mut Vec<Output>,
    ) -> Self {
        assert!(config.quorum.nodes() <= MAX, "a session of {MAX} nodes");
        let mut keys = KeyTracker::new(config, owner, now, NodeSet::EMPTY);
        // The conflict value protects other leases, but is not a lease itself.
        if owner == Owner::CONFLICT {
            out.push(Output::Event(Event::NotExtended { round: 1, reason: ExtendFailure::Lost }));
            return Self { keys, phase: Phase::Done };
        }
        let extension = Extension::begin(&mut keys, config, 1, purpose, now, ttl, out);
        Self { keys, phase: Phase::Renewing(RenewPhase::new(extension)) }
    }

    /// Releases or breaks another session's lease, whose TTL is the configured one as far as it is known.
    /// Reports [`Event::Released`].
    ///
    /// # Panics
    /// If the quorum has more than `MAX` nodes.
    pub fn end(config: &Config, owner: Owner, ending: Ending, now: Timestamp, out: &mut Vec<Output>) -> Self {
        assert!(config.quorum.nodes() <= MAX, "a session of {MAX} nodes");
        let mut session =
            Self { keys: KeyTracker::new(config, owner, now, NodeSet::EMPTY), phase: Phase::Done };
        session.keys.require_tombstones(ending);
        session.release_by_owner(config, now, true, out);
        session
    }

    /// Handles one input, and appends the resulting outputs to `out`.
    pub fn handle(&mut self, config: &Config, now: Timestamp, input: Input, out: &mut Vec<Output>) {
        // An input about an unknown node only advances the clock.
        let is_unknown = input.node().is_some_and(|node| !config.quorum.all().contains(node));
        let input = if is_unknown { Input::Wake } else { input };
        // What a node reports matters in every phase: a key that was set must be deleted, and the largest
        // counter gives the next attempt's hint.
        self.keys.note(config, input);
        match (&mut self.phase, input) {
            (Phase::Renewing(renewing), Input::ReleaseUnderWay(is_under_way)) => {
                renewing.is_release_under_way = is_under_way;
            }
            (Phase::ReleaseDeferred, Input::ReleaseUnderWay(false)) => {
                self.release_by_owner(config, now, false, out)
            }
            (Phase::ReleaseDeferred, _) => {}
            (
                Phase::Held(held),
                Input::Resent(_)
                | Input::Voided(_)
                | Input::NewEpoch(_)
                | Input::RaiseTtl
                | Input::ReleaseUnderWay(_),
            ) => {
                if input == Input::RaiseTtl {
                    held.ttl = self.keys.max_ttl;
                }
                // Check for expiry, as on every input (`R7`). Other decisions wait for the next reply or timer.
                if now >= held.valid_until() {
                    self.check_lease(config, now, out);
                }
            }
            (
                _,
                Input::Resent(_)
                | Input::Voided(_)
                | Input::NewEpoch(_)
                | Input::RaiseTtl
                | Input::ReleaseUnderWay(_),
            ) => {}
            (
                Phase::Acquiring(acquiring),
                Input::Reply { node, round: round @ (Round::Grant | Round::Confirm), reply },
            ) => {
                acquiring.count(config, node, round, reply);
                self.decide(config, now, out);
            }
            (Phase::Acquiring(_), Input::Wake) => self.decide(config, now, out),
            (Phase::Acquiring(_), Input::Release) => {
                self.fail(config, now, AcquireFailure::GivenUp, out);
            }
            (Phase::Held(held), Input::Reply { node, round: round @ Round::Extend(_), reply }) => {
                held.count(&mut self.keys, config, now, (node, round, reply), out);
                self.check_lease(config, now, out);
            }
            // A late grant or confirm changes nothing, but every input checks the deadline.
            (Phase::Held(_), Input::Reply { .. } | Input::Wake) => self.check_lease(config, now, out),
            (Phase::Held(held), Input::Extend { ttl }) => {
                if now < held.valid_until() {
                    held.extend(&mut self.keys, config, now, ttl, out);
                }
                self.check_lease(config, now, out);
            }
            (Phase::Held(_) | Phase::Lost(_), Input::Release) => self.release(config, now, true, out),
            (Phase::Renewing(renewing), Input::Reply { node, round, reply }) => {
                let all_replied = renewing.count(&mut self.keys, config, now, (node, round, reply), out);
                let has_ended = self.keys.tombstone.is_some();
                // If the lease has ended, release it on all nodes. Otherwise further failing extensions could
                // keep its keys on a minority until the tombstones have expired.
                let must_release =
                    has_ended && renewing.releases_ended_lease() && !mutated!(config.mutants, MissedKeyStays);
                if must_release && renewing.is_release_under_way {
                    self.phase = Phase::ReleaseDeferred;
                } else if must_release {
                    self.release_by_owner(config, now, false, out);
                } else if all_replied || has_ended {
                    self.phase = Phase::Done;
                }
            }
            (Phase::Renewing(_), Input::Wake | Input::Extend { .. } | Input::Release) => {}
            (Phase::Releasing(releasing), Input::Reply { node, round, reply }) => {
                let late_grants = releasing.count(&self.keys, node, round, reply);
                self.settle(config, now, late_grants, out);
            }
            (Phase::Releasing(_), Input::Wake) => self.settle(config, now, NodeSet::EMPTY, out),
            // The round no longer matters. A late grant has been recorded in `keys`.
            (Phase::Acquiring(_) | Phase::Lost(_) | Phase::Done, Input::Reply { .. }) => {}
            // The host refuses to extend a lease that is not held.
            (
                Phase::Acquiring(_) | Phase::Lost(_) | Phase::Releasing(_) | Phase::Done,
                Input::Extend { .. },
            ) => {}
            (Phase::Lost(_) | Phase::Done, Input::Wake) => {}
            (Phase::Releasing(_) | Phase::Done, Input::Release) => {}
        }
        if cfg!(debug_assertions) && !mutated!(config.mutants) {
            self.assert_invariants(config, now);
        }
    }

    /// When to call `handle` with [`Input::Wake`] at the latest.
    pub fn poll_timeout(&self, config: &Config) -> Option<Timestamp> {
        match &self.phase {
            Phase::Acquiring(_) => Some(acquiring::deadline(&self.keys, config)),
            Phase::Held(held) => Some(held.next_wake(&self.keys, config)),
            Phase::Releasing(releasing) => releasing.next_wake(&self.keys, config),
            // A lost lease needs no timer: it waits for the holder's release.
            Phase::Renewing(_) | Phase::ReleaseDeferred | Phase::Lost(_) | Phase::Done => None,
        }
    }

    /// The owner value in this attempt's keys.
    pub fn owner(&self) -> Owner {
        self.keys.owner
    }

    /// The largest counter that any node has returned, or 0. The next attempt's hint is one more.
    pub fn max_counter(&self) -> u64 {
        self.keys.max_counter
    }

    /// The token and the end of validity, while held.
    pub fn held(&self) -> Option<(Option<FencingToken>, Timestamp)> {
        match &self.phase {
            Phase::Held(held) => Some((held.token(), held.valid_until())),
            _ => None,
        }
    }

    /// The TTL of automatic extensions.
    pub fn ttl(&self, config: &Config) -> Ttl {
        if let Phase::Held(held) = &self.phase { held.ttl } else { config.ttl }
    }

    /// The number of the extension that awaits replies, if any.
    pub fn extending(&self) -> Option<u32> {
        match &self.phase {
            Phase::Held(held) => held.open_round(),
            _ => None,
        }
    }

    /// After [`end`](Self::end): whether a quorum of one epoch has a tombstone, so that no later round of
    /// this owner can win. That may be so although the outcome is not [`Released`](crate::redlock::ReleaseOutcome::Released).
    pub fn is_final(&self) -> bool {
        self.keys.is_final
    }

    /// Whether nothing is left to do: the host may forget the session.
    pub fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done)
    }

    /// Nodes that have reported having this owner's key, now or earlier.
    pub fn nodes_that_had_key(&self) -> NodeSet {
        self.keys.had_key
    }

    /// Whether [`Input::NewEpoch`] would matter: the grant has missed a node that may be rejoining, or the
    /// attempt has failed and its release has omitted a node.
    pub fn asks_for_new_epoch(&self, config: &Config) -> bool {
        if self.keys.is_epoch_new {
            return false;
        }
        let grant_missed_a_node = !self.keys.unavailable.is_empty();
        let release_omitted_a_node =
            matches!(&self.phase, Phase::Releasing(releasing) if !releasing.omitted(config).is_empty());
        grant_missed_a_node || release_omitted_a_node
    }

    fn decide(&mut self, config: &Config, now: Timestamp, out: &mut Vec<Output>) {
        let Phase::Acquiring(acquiring) = &mut self.phase else { return };
        match acquiring.decide(&self.keys, config, now) {
            acquiring::Decision::Wait => {}
            acquiring::Decision::Confirm(counter) => {
                let operation = Operation::Confirm { owner: self.keys.owner, counter };
                out.push(Output::Send { to: config.quorum.all(), round: Round::Confirm, operation });
            }
            acquiring::Decision::Won(vote, valid_until) => {
                let held = HeldPhase::new(&self.keys, config, vote, valid_until);
                let token = held.token();
                self.phase = Phase::Held(held);
                out.push(Output::Event(Event::Acquired { token, valid_until }));
            }
            acquiring::Decision::Lost(reason) => self.fail(config, now, reason, out),
        }
    }

    fn fail(&mut self, config: &Config, now: Timestamp, reason: AcquireFailure, out: &mut Vec<Output>) {
        // Send the releases before reporting the failure, so that an immediate retry does not meet its own
        // keys.
        self.release(config, now, false, out);
        out.push(Output::Event(Event::Failed(reason)));
    }

    fn check_lease(&mut self, config: &Config, now: Timestamp, out: &mut Vec<Output>) {
        let Phase::Held(held) = &mut self.phase else { return };
        // Loss is decided before anything else: an extension must not begin, or succeed, after the
        // end of validity.
        let Some(reason) = held.lost(&self.keys, config, now) else {
            held.wake(&mut self.keys, config, now, out);
            return;
        };
        if let Some(round) = held.open_round() {
            out.push(Output::Event(Event::NotExtended { round, reason: ExtendFailure::Lost }));
        }
        self.phase = Phase::Lost(reason);
        out.push(Output::Event(Event::Lost(reason)));
    }

    /// Sends a release to every node that may have the key. With `report`, the caller awaits the outcome.
    fn release(&mut self, config: &Config, now: Timestamp, report: bool, out: &mut Vec<Output>) {
        if let Phase::Held(held) = &self.phase
            && let Some(round) = held.open_round()
        {
            out.push(Output::Event(Event::NotExtended { round, reason: ExtendFailure::Released }));
        }
        self.keys.choose_tombstone(config);
        let targets = if mutated!(config.mutants, ReleaseOnlySigned) {
            self.keys.had_key
        } else {
            self.may_have_key(config, now)
        };
        // Finish if no node can have the key. That happens only to a failed attempt, which reports
        // no release.
        if targets.is_empty() && !report {
            self.phase = Phase::Done;
            return;
        }
        out.push(self.keys.release(targets));
        let mut releasing = ReleasePhase::new(&self.keys, config, now, targets, report);
        // A lease that is still valid may expire during its release, which must not look like a loss (`R31`).
        if let Some((_, valid_until)) = self.held()
            && now < valid_until
        {
            releasing.valid_until = Some(valid_until);
        }
        self.phase = Phase::Releasing(releasing);
    }

    /// The nodes to send the release to. They include those whose grant may still be executed, and those to
    /// which a rejoin may have copied the key. A failed attempt omits the nodes that have just refused it,
    /// until it learns of a new epoch.
    fn may_have_key(&self, config: &Config, now: Timestamp) -> NodeSet {
        let keys = &self.keys;
        // Allow for a rejoin's copies only if a node is known to have had a fenced key.
        if config.mode == Mode::Classic || keys.had_key.is_empty() {
            return keys.possible_keys();
        }
        let has_won = !matches!(self.phase, Phase::Acquiring(_));
        let refusals_are_old = now >= keys.start + config.reply_window();
        if has_won || refusals_are_old {
            config.quorum.all()
        } else {
            keys.possible_keys().union(keys.unavailable)
        }
    }

    fn release_by_owner(&mut self, config: &Config, now: Timestamp, report: bool, out: &mut Vec<Output>) {
        // This session has not seen the replies to the grant, so it is in doubt at every node.
        self.keys.unanswered = config.quorum.all();
        out.push(self.keys.release(config.quorum.all()));
        self.phase = Phase::Releasing(ReleasePhase::by_owner(&self.keys, config, now, report));
    }

    fn settle(&mut self, config: &Config, now: Timestamp, late_grants: NodeSet, out: &mut Vec<Output>) {
        let Phase::Releasing(releasing) = &mut self.phase else { return };
        let has_finished = releasing.settle(&mut self.keys, config, now, late_grants, out);
        if has_finished {
            self.phase = Phase::Done;
        }
    }

    fn assert_invariants(&self, config: &Config, now: Timestamp) {
        let keys = &self.keys;
        assert!(keys.possible_keys().without(config.quorum.all()).is_empty(), "an unknown node: {self:?}");
        assert!(keys.epoch.is_none() || config.compares_epochs(), "an epoch without rejoins: {self:?}");
        let Phase::Held(held) = &self.phase else { return };
        assert!(keys.had_key.len() >= config.quorum.needed(), "held without a quorum: {self:?}");
        assert!(now < held.valid_until(), "held after its validity, at {now}: {self:?}");
        assert!(keys.tombstone.is_none(), "held despite a tombstone: {self:?}");
        assert!(held.ttl <= keys.max_ttl, "the release would not outlast the keys: {self:?}");
        assert_eq!(held.token().is_some(), config.mode == Mode::Fenced, "{self:?}");
        let is_from_a_node = |token: FencingToken| token.get() <= keys.max_counter;
        assert!(held.token().is_none_or(is_from_a_node), "a token above every counter: {self:?}");
    }
}

impl<const MAX: usize> ByNode for Session<MAX> {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        self.keys.hash_shared(state);
        core::mem::discriminant(&self.phase).hash(state);
        match &self.phase {
            Phase::Acquiring(acquiring) => acquiring.hash_shared(state),
            Phase::Held(held) => held.hash_shared(state),
            Phase::Renewing(renewing) => renewing.hash_shared(state),
            Phase::Lost(reason) => reason.hash(state),
            Phase::Releasing(releasing) => releasing.hash_shared(state),
            Phase::ReleaseDeferred | Phase::Done => {}
        }
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        self.keys.hash_node(node, state);
        match &self.phase {
            Phase::Acquiring(acquiring) => acquiring.hash_node(node, state),
            Phase::Held(held) => held.hash_node(node, state),
            Phase::Renewing(renewing) => renewing.hash_node(node, state),
            Phase::Releasing(releasing) => releasing.hash_node(node, state),
            Phase::ReleaseDeferred | Phase::Lost(_) | Phase::Done => {}
        }
    }
}
