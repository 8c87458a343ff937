//! Bringing nodes to a vote (`R10`): nodes that are new, that restarted, or that lost their data.
//!
//! An empty node has forgotten which numbers it told, or may have. It must not vote until it stands
//! above all of them, and nobody may count what it said before. A run does both: it claims the empty
//! nodes, brings a quorum of the others into a **new epoch**, learns their largest number, and admits
//! the claimed nodes above it. The [`Rejoin`](crate::rejoin::Rejoin) that contains the run copies the
//! valid leases to the claimed nodes before their admission.
//!
//! ```text
//! read all -> claim -> read again -> raise the others, once -> (the rejoin copies leases) -> admit
//!                               `-> (a first start) -> begin -> admit
//! ```
//!
//! Where no quorum votes, all nodes begin anew. New nodes say so first, all of them (`begin`): a first
//! start that stops half-way leaves nodes that have told no number, and not nodes that may have lost
//! theirs.
//!
//! **Any number of runs may be under way at once**, so every client joins nodes by itself. A raise
//! names the epoch that the run saw, and a node leaves each epoch once: of two runs that saw the same
//! epochs one fails. Whatever is in doubt stops a run. One that stopped half-way harms no token, and
//! the next run joins what it left apart.
//!
//! A run outside a rejoin copies nothing, and instead waits for the longest TTL after its claim. No
//! driver uses that mode.
//!
//! A run that finds the claim of another gives way for a while: that is for progress alone.

use core::hash::{Hash, Hasher};
use core::time::Duration;

use super::message::{MAX_NUMBER, Record, Reply, Request, Terms};
use super::mutant::{Mutants, mutated};
use super::symmetry::ByNode;
use super::tally::{MAX_NODES, NodeId, NodeSet, Quorum};
use super::time::Timestamp;
use super::validity::{Drift, Ttl};

/// What a run goes by.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Plan {
    /// The epoch of this run: random, above zero, and never used again.
    pub epoch: u64,
    /// The longest TTL that this client uses.
    pub longest: Ttl,
    /// Clock error allowed for.
    pub drift: Drift,
    /// A first start begins above this number too. The time in microseconds lets nodes that were
    /// all wiped start higher than before, as far as their clocks are right.
    pub floor: u64,
    /// The first pause of a run that gives way to another: random. Zero: it gives way to nobody.
    pub courtesy: Duration,
    /// What to do where no quorum votes.
    pub start: Start,
    /// An operator vouches that a restart of these nodes loses nothing.
    pub trust_restarts: bool,
    /// For tests of the tests: none, as shipped.
    pub mutants: Mutants,
}

/// What a run does where all nodes answer and fewer than a quorum votes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Start {
    /// A first start, unless some nodes know their numbers and too few do: those may be lost.
    UnlessLost,
    /// A first start in any case.
    Always,
}

/// What a run tells its host.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// Send each of these nodes its [`request`](Join::request).
    Ask(NodeSet),
    /// Call [`wake`](Join::wake) then.
    Wait(Timestamp),
    /// It is over.
    Done(JoinOutcome),
}

/// The outcome of a rejoin or a bootstrap.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum JoinOutcome {
    /// Nothing was needed: every node that replied votes, in the same epoch.
    NotNeeded,
    /// Nodes vote again. If `admitted` is empty, the voters were only moved to a common epoch.
    Joined {
        /// The nodes that regained their vote.
        admitted: NodeSet,
        /// The new epoch.
        epoch: u64,
        /// The value at which their token counters start.
        floor: u64,
    },
    /// No quorum voted, so all nodes were bootstrapped.
    Started {
        /// The value at which their token counters start.
        floor: u64,
    },
    /// Fewer than a quorum of nodes votes, and some nodes do not respond. Nothing was changed, because those
    /// may have higher token counters than the rest.
    Unanswered {
        /// The unresponsive nodes.
        silent: NodeSet,
    },
    /// The rejoin was interrupted, because nodes did not respond or followed another client's rejoin. Retry
    /// later.
    Stopped {
        /// The nodes.
        at: NodeSet,
    },
    /// Too few nodes have kept their token counters, and this client may not bootstrap the rest.
    NumbersLost {
        /// The nodes that have kept theirs.
        known: NodeSet,
    },
    /// Some nodes belong to a cluster of a different size: clients have different node lists.
    OtherSize {
        /// The nodes.
        at: NodeSet,
    },
    /// Some nodes belong to a different cluster from the rest.
    OtherCluster {
        /// The nodes.
        at: NodeSet,
    },
    /// The token counters have reached their maximum.
    Exhausted,
    /// Fewer than a quorum of nodes votes, and these servers were replaced: the list of nodes is outdated.
    Replaced {
        /// The nodes.
        at: NodeSet,
    },
}

impl JoinOutcome {
    /// Whether a quorum of nodes votes in one epoch.
    pub const fn is_settled(self) -> bool {
        matches!(self, Self::NotNeeded | Self::Joined { .. } | Self::Started { .. })
    }

    /// Whether retrying cannot help until the configuration or the nodes are changed.
    pub const fn is_permanent(self) -> bool {
        matches!(
            self,
            Self::NumbersLost { .. } | Self::OtherSize { .. } | Self::OtherCluster { .. } | Self::Exhausted
        )
    }
}

/// One run, on up to `MAX` nodes.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Join<const MAX: usize = MAX_NODES> {
    quorum: Quorum,
    plan: Plan,
    phase: Phase,
    /// Nodes that have not answered the question of this phase.
    asked: NodeSet,
    /// What each node said last; `None`: it did not answer.
    seen: [Option<Standing>; MAX],
    /// Nodes whose claims count.
    claimed: NodeSet,
    /// The largest number told, as far as it counts for the floor.
    high: u64,
    /// The longest TTL that any node knows of, in milliseconds.
    longest: u64,
    /// The longest TTL that it has waited for since the claims.
    waited: u64,
    /// Some node trusts restarts.
    trusts_restarts: bool,
    /// How long it has given way to the claims of this sum.
    yielded: (Duration, u64),
    /// It has looked once more before it takes anybody's epoch.
    sure: bool,
    /// False where the forgotten locks are copied to the claimed nodes instead.
    waits: bool,
}

/// What matters of a node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Standing {
    epoch: Option<u64>,
    joining: Option<u64>,
    numbers: Numbers,
    cluster: Option<u64>,
    other_size: bool,
}

/// What a node knows of the numbers that it has told.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Numbers {
    /// It is new, or has lost them.
    Unknown,
    /// There are none: it was about to be started for the first time, and has not been.
    NoneTold,
    Known,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Phase {
    Looking,
    /// Another run is under way.
    Yielding(Timestamp),
    Forgetting,
    Claiming,
    /// Until the locks that the claimed nodes forgot have ended.
    Waiting(Timestamp),
    LookingAgain,
    /// New nodes note that they have told no number.
    Beginning,
    Raising,
    /// A raised node knew of a longer TTL.
    WaitingLonger(Timestamp),
    Admitting,
    Done,
}

impl<const MAX: usize> Join<MAX> {
    /// Begins: looks at every node.
    ///
    /// # Panics
    /// If the quorum has more than `MAX` nodes.
    pub fn new(quorum: Quorum, plan: Plan) -> (Self, Step) {
        assert!(quorum.nodes() <= MAX, "a join of {MAX} nodes");
        let mut join = Self {
            quorum,
            plan,
            phase: Phase::Done,
            asked: NodeSet::EMPTY,
            seen: [None; MAX],
            claimed: NodeSet::EMPTY,
            high: 0,
            longest: plan.longest.as_millis(),
            waited: 0,
            trusts_restarts: plan.trust_restarts,
            yielded: (Duration::ZERO, 0),
            sure: false,
            waits: true,
        };
        let step = join.ask(Phase::Looking, quorum.all());
        (join, step)
    }

    /// A join that waits for no lock, because its caller copies them before the admissions.
    pub(crate) fn copying(quorum: Quorum, plan: Plan) -> Self {
        Self { waits: false, ..Self::new(quorum, plan).0 }
    }

    /// What to ask this node in answer to [`Step::Ask`].
    pub fn request(&self, node: NodeId) -> Request {
        let epoch = self.plan.epoch;
        let from = self.seen[node.index()].and_then(|seen| seen.epoch).unwrap_or(0);
        match self.phase {
            Phase::Forgetting => Request::Forget { from },
            Phase::Claiming => Request::Claim { epoch },
            Phase::Beginning => Request::Begin { epoch },
            Phase::Raising => Request::Raise { from, epoch },
            Phase::Admitting => Request::Admit { epoch, floor: self.floor(), terms: self.terms() },
            _ => Request::Greet { longest: self.plan.longest },
        }
    }

    /// Takes one node's answer; anything but a record means that it refused or did not answer.
    ///
    /// The host passes **one answer for each request**. Where it has given up waiting it passes
    /// [`Reply::Unknown`], and drops what comes later: that would count for the next question, and a
    /// first start could take an old answer for that of its second look.
    pub fn handle(&mut self, now: Timestamp, node: NodeId, reply: Reply) -> Option<Step> {
        if !self.asked.remove(node) {
            return None;
        }
        let record = match reply {
            Reply::Record(record) => Some(record),
            _ => None,
        };
        // An admitted node tells the floor that it was given.
        if let Some(record) = record.filter(|_| self.phase != Phase::Admitting) {
            self.note(&record);
        }
        let mut standing = record.map(|record| Standing::of(&record, self.quorum));
        if standing.is_none()
            && self.phase == Phase::Raising
            && mutated!(self.plan.mutants, UnheardRaiseCounts)
        {
            let raised = Some(self.plan.epoch);
            standing = self.seen[node.index()].map(|seen| Standing { epoch: raised, ..seen });
        }
        // A claim, a raise or an admission that was not heard leaves what is known of the node.
        if standing.is_some() || matches!(self.phase, Phase::Looking | Phase::LookingAgain) {
            self.seen[node.index()] = standing;
        }
        let hasty = mutated!(self.plan.mutants, RaiseMinority)
            && self.phase == Phase::Raising
            && !self.raised().is_empty();
        let hasty = hasty
            || (mutated!(self.plan.mutants, PartOfAnswers)
                && self.phase == Phase::LookingAgain
                && self.asked.len() == 1);
        if !self.asked.is_empty() && !hasty {
            return None;
        }
        Some(match self.phase {
            Phase::Looking | Phase::Forgetting => self.begin(now),
            Phase::Claiming => self.claims_answered(now),
            Phase::LookingAgain => self.looked_again(),
            Phase::Beginning => self.begins_answered(),
            Phase::Raising => self.raises_answered(now),
            Phase::Admitting => self.admissions_answered(),
            Phase::Yielding(_) | Phase::Waiting(_) | Phase::WaitingLonger(_) | Phase::Done => return None,
        })
    }

    /// The time that a [`Step::Wait`] named has come.
    pub fn wake(&mut self, now: Timestamp) -> Option<Step> {
        let until = self.waits_until()?;
        if now < until {
            return Some(Step::Wait(until));
        }
        Some(match self.phase {
            Phase::Yielding(_) => self.ask(Phase::Looking, self.quorum.all()),
            Phase::Waiting(_) => self.look_again(),
            Phase::WaitingLonger(_) => self.admit(),
            _ => return None,
        })
    }

    /// Lets a first start begin above this number too. Any larger floor is within the proof.
    pub(crate) fn raise_floor(&mut self, floor: u64) {
        self.plan.floor = self.plan.floor.max(floor);
    }

    /// Until when it waits, if it does.
    pub const fn waits_until(&self) -> Option<Timestamp> {
        match self.phase {
            Phase::Yielding(until) | Phase::Waiting(until) | Phase::WaitingLonger(until) => Some(until),
            _ => None,
        }
    }

    /// Whether a quorum votes in one epoch, as far as the nodes have told. A lock need not wait then
    /// for the other nodes.
    pub fn quorum_votes(&self) -> bool {
        let one = self.epochs().next();
        self.quorum.is_reached_by(self.members().len()) && self.epochs().all(|epoch| Some(epoch) == one)
    }

    fn epochs(&self) -> impl Iterator<Item = u64> {
        self.seen.iter().flatten().filter_map(|seen| seen.epoch)
    }

    fn ask(&mut self, phase: Phase, nodes: NodeSet) -> Step {
        (self.phase, self.asked) = (phase, nodes);
        Step::Ask(nodes)
    }

    fn done(&mut self, outcome: JoinOutcome) -> Step {
        (self.phase, self.asked) = (Phase::Done, NodeSet::EMPTY);
        Step::Done(outcome)
    }

    fn note(&mut self, record: &Record) {
        // Numbers told earlier are old when a floor is taken from them.
        let counts = match self.phase {
            Phase::Raising => true,
            Phase::LookingAgain => self.is_first_start(),
            _ => mutated!(self.plan.mutants, StartWithoutSecondLook),
        };
        if counts {
            let high = record.high.unwrap_or(0);
            let last = mutated!(self.plan.mutants, FloorNotLargest) && self.phase == Phase::Raising;
            self.high = if last { high } else { self.high.max(high) };
        }
        if let Some(terms) = record.terms {
            self.longest = self.longest.max(terms.longest);
            self.trusts_restarts |= terms.trusts_restarts;
        }
    }

    fn those(&self, test: impl Fn(&Standing) -> bool) -> NodeSet {
        let matching = self.seen.iter().enumerate().filter(|(_, seen)| seen.as_ref().is_some_and(&test));
        matching.map(|(index, _)| NodeId::new(index)).collect()
    }

    fn with(&self, numbers: Numbers) -> NodeSet {
        self.those(|seen| seen.numbers == numbers)
    }

    fn members(&self) -> NodeSet {
        self.those(|seen| seen.epoch.is_some())
    }

    /// Empty nodes that show this run's claim.
    fn ours(&self) -> NodeSet {
        self.those(|seen| seen.epoch.is_none() && seen.joining == Some(self.plan.epoch))
    }

    pub(crate) fn raised(&self) -> NodeSet {
        self.those(|seen| seen.epoch == Some(self.plan.epoch))
    }

    /// Whether no quorum votes, so that all nodes begin anew.
    pub(crate) fn is_first_start(&self) -> bool {
        self.claimed == self.quorum.all()
    }

    /// After a look at all nodes: what there is to do.
    fn begin(&mut self, now: Timestamp) -> Step {
        let (members, empty) = (self.members(), self.those(|seen| seen.epoch.is_none()));
        let silent = self.quorum.all().without(members).without(empty);
        if let Some(outcome) = self.mismatch() {
            return self.done(outcome);
        }
        let votes = self.quorum.is_reached_by(members.len());
        if self.quorum_votes() && empty.is_empty() {
            return self.done(JoinOutcome::NotNeeded);
        }
        if !votes && !silent.is_empty() {
            return self.done(JoinOutcome::Unanswered { silent });
        }
        if let Some(until) = self.give_way(now) {
            self.phase = Phase::Yielding(until);
            return Step::Wait(until);
        }
        let one = self.epochs().next();
        if let Some(epoch) = one.filter(|_| mutated!(self.plan.mutants, RaiseKeepsEpoch)) {
            self.plan.epoch = epoch;
        }
        let raised_first = mutated!(self.plan.mutants, RaiseBeforeClaims) && !self.raised().is_empty();
        if votes || raised_first {
            let raise_first = mutated!(self.plan.mutants, RaiseBeforeClaims) && !raised_first;
            return match empty.is_empty() || raise_first {
                true => self.raise(),
                false => self.claim(empty),
            };
        }
        let known = self.quorum.all().without(silent).without(self.with(Numbers::Unknown));
        let lost = self.plan.start == Start::UnlessLost
            && !self.with(Numbers::Known).is_empty()
            && !self.quorum.is_reached_by(known.len());
        // A first start that died half-way, or more was lost than can be. But a look is not one
        // moment: nodes that it saw empty may have begun, and been started, before it saw the last one.
        // Nobody starts a node before all have begun, or uses it before a quorum votes, so a look that
        // begins now finds them so.
        if (lost || !members.is_empty()) && !self.sure {
            self.sure = true;
            return self.ask(Phase::Looking, self.quorum.all());
        }
        if lost {
            return self.done(JoinOutcome::NumbersLost { known });
        }
        match self.phase {
            _ if members.is_empty() => self.claim(self.quorum.all()),
            Phase::Looking => self.ask(Phase::Forgetting, members),
            _ => self.done(JoinOutcome::Stopped { at: members }),
        }
    }

    /// Nodes that cannot belong together.
    fn mismatch(&self) -> Option<JoinOutcome> {
        let at = self.those(|seen| seen.other_size);
        if !at.is_empty() {
            return Some(JoinOutcome::OtherSize { at });
        }
        let at = self.those(|seen| seen.cluster.is_some() && seen.cluster != self.cluster());
        (!at.is_empty()).then_some(JoinOutcome::OtherCluster { at })
    }

    /// The cluster that most nodes name.
    fn cluster(&self) -> Option<u64> {
        let named = || self.seen.iter().flatten().filter_map(|seen| seen.cluster);
        named().max_by_key(|one| (named().filter(|other| other == one).count(), *one))
    }

    /// Whether another run should be given time, and until when.
    fn give_way(&mut self, now: Timestamp) -> Option<Timestamp> {
        let others = |seen: &Standing| seen.joining.filter(|claim| *claim != self.plan.epoch);
        let claims = self.seen.iter().flatten().filter_map(others).fold(0, u64::wrapping_add);
        let patience = match self.waits_for_locks() {
            true => self.forgotten_for(),
            false => self.plan.courtesy * 4,
        };
        let (yielded, to) = self.yielded;
        let yielded = if to == claims { yielded } else { Duration::ZERO };
        if claims == 0 || self.plan.courtesy.is_zero() || yielded >= patience {
            return None;
        }
        // It looks at the nodes again, less and less often.
        let pause = yielded.max(self.plan.courtesy);
        self.yielded = (yielded + pause, claims);
        Some(now + pause)
    }

    /// Nodes that are new have forgotten no lock, and the others must be a quorum to have held one.
    fn waits_for_locks(&self) -> bool {
        let new = self.with(Numbers::NoneTold).len();
        self.waits
            && !self.with(Numbers::Known).is_empty()
            && self.quorum.is_reached_by(self.quorum.nodes() - new)
    }

    /// For how long a node may have forgotten a lock.
    fn forgotten_for(&self) -> Duration {
        let longest = Ttl::from_millis(self.longest).unwrap_or(Ttl::MAX);
        longest.as_duration() + self.plan.drift.margin(longest)
    }

    fn claim(&mut self, empty: NodeSet) -> Step {
        self.claimed = empty;
        self.ask(Phase::Claiming, empty)
    }

    fn claims_answered(&mut self, now: Timestamp) -> Step {
        let accepted = self.ours();
        let refused = self.claimed.without(accepted);
        let enough = match self.is_first_start() {
            true if mutated!(self.plan.mutants, StartOnQuorum) => self.quorum.is_reached_by(accepted.len()),
            true => refused.is_empty(),
            false => !accepted.is_empty(),
        };
        if !enough {
            return self.done(JoinOutcome::Stopped { at: refused });
        }
        if !self.is_first_start() {
            self.claimed = accepted;
        }
        if mutated!(self.plan.mutants, RaiseBeforeClaims) && !self.raised().is_empty() {
            return self.admit();
        }
        if !self.waits_for_locks() {
            return self.look_again();
        }
        self.waited = self.longest;
        let until = now + self.forgotten_for();
        self.phase = Phase::Waiting(until);
        Step::Wait(until)
    }

    /// The claims must still stand: somebody else may have started, used and lost the first nodes
    /// while the last claim was on its way.
    fn look_again(&mut self) -> Step {
        if self.is_first_start() && mutated!(self.plan.mutants, StartWithoutSecondLook) {
            return self.admit();
        }
        self.high = 0;
        self.ask(Phase::LookingAgain, self.those(|_| true))
    }

    fn looked_again(&mut self) -> Step {
        let ours = self.ours();
        let lost = self.claimed.without(ours);
        if self.is_first_start() {
            let enough = mutated!(self.plan.mutants, StartOnQuorum) && self.quorum.is_reached_by(ours.len());
            let new = ours.intersection(self.with(Numbers::Unknown));
            return match lost.is_empty() || enough {
                // Where some know their numbers, the others may have lost theirs.
                true if new.is_empty() || !self.with(Numbers::Known).is_empty() => self.admit(),
                true => self.ask(Phase::Beginning, new),
                false => self.done(JoinOutcome::Stopped { at: lost }),
            };
        }
        let members = self.members();
        if ours.is_empty() || !self.quorum.is_reached_by(members.len()) {
            let at = self.quorum.all().without(members).without(ours);
            return self.done(JoinOutcome::Stopped { at });
        }
        self.claimed = ours;
        self.raise()
    }

    /// All of them, before the first is admitted: else the others could have lost their numbers.
    fn begins_answered(&mut self) -> Step {
        let begun = self.ours().without(self.with(Numbers::Unknown));
        let at = self.claimed.without(begun);
        let enough = mutated!(self.plan.mutants, StartOnQuorum) && self.quorum.is_reached_by(begun.len());
        match at.is_empty() || enough {
            true => self.admit(),
            false => self.done(JoinOutcome::Stopped { at }),
        }
    }

    /// Each node once. No look and no claim of this run may follow.
    fn raise(&mut self) -> Step {
        self.high = 0;
        self.ask(Phase::Raising, self.members())
    }

    fn raises_answered(&mut self, now: Timestamp) -> Step {
        let (raised, members) = (self.raised(), self.members());
        let minority = mutated!(self.plan.mutants, RaiseMinority) && !raised.is_empty();
        if !self.quorum.is_reached_by(raised.len()) && !minority {
            let at = members.without(raised);
            return match mutated!(self.plan.mutants, LookAfterRaise) && !at.is_empty() {
                true => self.ask(Phase::Raising, at),
                false => self.done(JoinOutcome::Stopped { at }),
            };
        }
        if mutated!(self.plan.mutants, RaiseBeforeClaims) && self.claimed.is_empty() {
            return self.ask(Phase::Looking, self.quorum.all());
        }
        if self.claimed.is_empty() {
            let (epoch, floor) = (self.plan.epoch, self.high);
            return self.done(JoinOutcome::Joined { admitted: NodeSet::EMPTY, epoch, floor });
        }
        if self.waits && self.longest > self.waited {
            // Somebody has used a longer TTL since: its locks may be forgotten, too.
            self.waited = self.longest;
            let until = now + self.forgotten_for();
            self.phase = Phase::WaitingLonger(until);
            return Step::Wait(until);
        }
        self.admit()
    }

    fn admit(&mut self) -> Step {
        if self.floor() >= MAX_NUMBER {
            return self.done(JoinOutcome::Exhausted);
        }
        self.ask(Phase::Admitting, self.claimed)
    }

    /// Above every number told, and not only as high: an old snapshot may have brought a lock key
    /// back, whose owner could confirm the largest number a second time.
    fn floor(&self) -> u64 {
        let floor = if self.is_first_start() { self.high.max(self.plan.floor) } else { self.high };
        floor.saturating_add(u64::from(!mutated!(self.plan.mutants, FloorNotAbove)))
    }

    fn terms(&self) -> Terms {
        Terms {
            cluster: self.cluster().unwrap_or(self.plan.epoch),
            nodes: u8::try_from(self.quorum.nodes()).unwrap_or(u8::MAX),
            longest: self.longest,
            trusts_restarts: self.trusts_restarts,
        }
    }

    fn admissions_answered(&mut self) -> Step {
        let admitted = self.claimed.intersection(self.raised());
        let (epoch, floor) = (self.plan.epoch, self.floor());
        let outcome = match self.is_first_start() {
            true if self.quorum.is_reached_by(admitted.len()) => JoinOutcome::Started { floor },
            false if !admitted.is_empty() => JoinOutcome::Joined { admitted, epoch, floor },
            _ => JoinOutcome::Stopped { at: self.claimed.without(admitted) },
        };
        self.done(outcome)
    }
}

impl Standing {
    fn of(record: &Record, quorum: Quorum) -> Self {
        let terms = record.terms.as_ref();
        Self {
            epoch: record.epoch,
            joining: record.joining,
            numbers: match record.high {
                None => Numbers::Unknown,
                Some(0) if record.epoch.is_none() => Numbers::NoneTold,
                Some(_) => Numbers::Known,
            },
            cluster: terms.map(|terms| terms.cluster),
            // 0: not said.
            other_size: terms
                .is_some_and(|terms| terms.nodes > 0 && usize::from(terms.nodes) != quorum.nodes()),
        }
    }
}

impl<const MAX: usize> ByNode for Join<MAX> {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        let Self { quorum, plan, phase, high, longest, waited, trusts_restarts, yielded, sure, .. } = self;
        (quorum, plan, phase, high, longest, waited, trusts_restarts, yielded, sure).hash(state);
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        (self.seen[node.index()], self.asked.contains(node), self.claimed.contains(node)).hash(state);
    }
}

/// What the answers to one acquisition tell of the nodes: whether some of them must join.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Signs {
    empty: NodeSet,
    epoch: Option<u64>,
    apart: bool,
    was_empty: bool,
}

impl Signs {
    /// Notes one answer, and tells whether it calls for a join: the node is empty, or in another epoch
    /// than the one before.
    pub fn note(&mut self, node: NodeId, reply: Reply) -> bool {
        match reply {
            Reply::Empty => {
                self.empty.insert(node);
                self.was_empty = true;
                true
            }
            Reply::Mine(stand) => {
                self.empty.remove(node);
                let apart = self.epoch.is_some_and(|epoch| epoch != stand.epoch);
                self.apart |= apart;
                self.epoch = Some(stand.epoch);
                apart
            }
            _ => false,
        }
    }

    /// Whether any answer so far has called for a join.
    pub const fn need_a_join(self) -> bool {
        self.apart || self.was_empty
    }

    /// Whether no attempt can win before nodes have joined.
    pub const fn forbid_a_win(self, quorum: Quorum) -> bool {
        self.apart || quorum.is_blocked_by(self.empty.len())
    }
}

#[cfg(test)]
mod tests;
