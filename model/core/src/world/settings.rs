//! What a scenario assumes: protocol, time, resource, faults.
//!
//! Every number is a bound. A search that finds no violation says nothing about more nodes, clients, attempts, ticks or
//! faults. `model/README.md` lists what else the bounds omit.

use std::hash::Hash;
use std::time::Duration;

use redfence_proto::mutant::Mutants;
use redfence_proto::redlock::{AutoExtend, Config, Mode};
use redfence_proto::wait::retry::Backoff;
use redfence_proto::{Drift, NodeId, Quorum, Ttl};

use super::action::Move;
use super::faults::{Fault, Faults, UNLIMITED};

/// The most nodes a world has.
pub const MAX_NODES: usize = 5;

/// The TTL that sessions get in an untimed model. Their clocks stand still, so any valid one would do.
const UNTIMED_TTL: u8 = 8;

/// The length of each client's list where the lists differ.
const OWN_LIST_LENGTH: usize = 3;

/// The configuration of the main model, which determines its state space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Settings {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of clients.
    pub clients: usize,
    /// How many of the clients, the last ones, are agents. An agent never acquires: it extends, checks or
    /// ends client A's first lease by its owner value.
    pub agents: usize,
    /// The agents' rounds are sessions of one host, so an extension knows of a release that is under way.
    pub one_host: bool,
    /// Client A may hand its first lease over to the agents, and then neither extends nor releases it.
    pub portable: bool,
    /// The steps that every run begins with.
    pub prefix: &'static [Move],
    /// How many ticks may pass.
    pub ticks: u8,
    /// How often each client tries to acquire.
    pub attempts: u8,
    /// Fenced or classic.
    pub mode: Mode,
    /// How time is modelled.
    pub time: Time,
    /// What clients send as hint.
    pub hint: Hint,
    /// What the holder does with the lock.
    pub workload: Workload,
    /// The initial counter of each node.
    pub counters: [u8; MAX_NODES],
    /// A caller may give up an attempt at any moment.
    pub abandon: bool,
    /// A holder may release.
    pub release: bool,
    /// Which steps are left out because they cannot matter.
    pub reduction: Reduction,
    /// Verdicts come from the reduced model if [it can decide](super::is_reducible) every invariant. This changes no
    /// step of a [`World`](super::World), and so no trace.
    pub prefers_reduced_model: bool,
    /// How often a session sends a release to one node at most.
    pub release_rounds: u8,
    /// How long a session waits for nodes, ticks; 0: for a whole TTL.
    pub node_timeout: u8,
    /// The TTL of a manual extension, in ticks; 0 means the acquisition's TTL. An agent may ask for either
    /// TTL.
    pub extended_ttl: u8,
    /// After a manual extension, automatic extensions also ask for `extended_ttl`.
    pub raises_ttl: bool,
    /// Automatic extension.
    pub automatic: Option<Automatic>,
    /// How a node recovers after losing its data.
    pub rejoin: Rejoin,
    /// How often a client generates a new owner value.
    pub owners: Owners,
    /// The topology: which node a client reaches under an address.
    pub topology: Topology,
    /// A key is set in one step and given its TTL in another.
    pub two_steps: bool,
    /// All nodes begin without data or a vote, and need a bootstrap.
    pub fresh: bool,
    /// An operator vouches that a restart loses nothing, whether or not that is true.
    pub trusted: bool,
    /// The joiners. Each runs once, starting at any time.
    pub joiners: &'static [JoinTask],
    /// A joiner probes all nodes atomically.
    pub snapshots: bool,
    /// Node records omit the size of the cluster.
    pub unsaid: bool,
    /// A joiner reads a page of all nodes at one moment.
    pub atomic_reads: bool,
    /// A joiner begins only once those before it have ended.
    pub in_turn: bool,
    /// Entries in one page of a node's index; 0: all.
    pub page: u8,
    /// The longest quarantine, ticks; 0: the default, which is above every TTL here.
    pub cap: u8,
    /// Any number of nodes may be without their data at once. Joiners then know the TTL, unless they call the roll.
    pub total_loss: bool,
    /// Joiners have never seen the nodes, and their roll calls reach every client whose lease is valid.
    pub roll_call: bool,
    /// A node answers the probe in time, but not a roll call that has reached a holder.
    pub late_roll_call: bool,
    /// Joiners track the nodes' seats. Seats distinguish the nodes, so symmetry reduction must be disabled
    /// with [`plain`](Self::plain).
    pub roster: bool,
    /// A resuming client may receive a reply before it reads its clock.
    pub late_wake: bool,
    /// Records the order of grants at each node, for the `takeover-order` property.
    pub takeovers: bool,
    /// Records whether each release began within the validity, for [`TrueLoss`](super::Property::TrueLoss).
    pub judges_releases: bool,
    /// The last client begins only after this fault. Whether it can win shows whether the lock still works then.
    pub last_client_awaits: Option<Fault>,
    /// Which faults may happen, and how often each.
    pub faults: Faults,
    /// Enables symmetry reduction, which merges states that differ only in the numbering of nodes and
    /// clients.
    pub symmetric: bool,
    /// The active mutant of the protocol, if any.
    pub mutants: Mutants,
}

/// How time is modelled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Time {
    /// A key may expire at any moment, and no client sees its lease expire. For properties that need no
    /// clock.
    Untimed,
    /// One tick is a millisecond. Keys expire after their TTL, and clients read their clocks.
    Timed {
        /// The TTL of a key, in ticks.
        ttl: u8,
        /// The clients' margin for clock drift, in ticks.
        margin: u8,
        /// A node's clock may run so fast that a key ends this many ticks early. Drawn when the key
        /// is set.
        fast: u8,
        /// A client's clock may run so slowly that it misses this many ticks. Drawn when the
        /// attempt begins.
        slow: u8,
    },
}

/// Automatic extension, in ticks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Automatic {
    /// From the beginning of one extension to that of the next.
    pub interval: u8,
    /// The maximum hold, after which extension stops.
    pub max_hold: u8,
}

/// How a client chooses its hint, the lower bound for the counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hint {
    /// No hint.
    None,
    /// One more than the largest counter that the client has seen, as in the library.
    Best,
    /// Any hint up to this value.
    Any(u8),
}

/// What a holder does with the lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Workload {
    /// No resource is modelled.
    Nothing,
    /// Reads a value, computes, writes it back, once.
    Update(Guard),
}

/// What the guarded resource checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Guard {
    /// The resource accepts every access.
    Open,
    /// The token of every write.
    Writes,
    /// The resource accepts a write only from the last reader. A read claims it with a random, unordered
    /// value.
    Claim,
    /// The token of every read and write. Reads also raise the recorded token.
    ReadsAndWrites,
}

/// The state-space reduction: which steps are omitted because they cannot affect the checked properties.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reduction {
    /// None: every step is taken.
    None,
    /// A client's session is dropped after its last attempt. Its requests may still arrive, but replies are
    /// ignored. This omits the cleanup after the first release, which could only delete keys that no lease
    /// needs.
    Leave,
    /// Like `Leave`, and releases are dropped. This suits untimed scenarios that do not check releases,
    /// because their keys can expire at any moment, with the same effect as a release.
    LoseReleases,
    /// Like `LoseReleases`, with a partial-order reduction that merges an unobservable step into the next
    /// one. For untimed scenarios that check only tokens:
    ///
    /// * A key expires just before a request reads it, since nothing else can observe the expiry.
    /// * A grant that a node would refuse is not delivered during its attempt. A refusal leaves the node
    ///   unchanged, and can only end the attempt. Requests of an abandoned attempt may be lost.
    /// * Replies are delivered together with the one that makes the client act.
    /// * Once no data or request can be lost, a lone joiner begins, probes and claims as early as possible.
    ///   Those steps commute with all steps of clients.
    /// * A request in flight survives its node's restart, as through a proxy. This only adds behaviours.
    /// * A client may begin its next attempt at any moment, which subsumes failing and releasing.
    /// * A joiner's copy takes no step; see [`Settings::abstracts_copies`].
    /// * A run ends when no client can win any more.
    PartialOrder,
}

/// How a node recovers after losing its data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rejoin {
    /// The node stays empty, so in fenced mode it does not vote.
    AsItIs,
    /// The node votes again at once, in the old epoch, with a counter of zero.
    AsIfNew,
    /// Like `AsIfNew`, after a restart delay of this many ticks.
    AfterSilence(u8),
    /// Like `AsIfNew`, with the largest counter that any node has had, as from a clock that is ahead of all of them.
    AboveCounters,
    /// Like `AsIfNew`, with the largest token that has been issued.
    AboveTokens,
}

/// How often a client generates a new owner value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owners {
    /// A fresh one for each attempt, as the product does.
    PerAttempt,
    /// One for each client, for all its attempts.
    PerClient,
}

/// The topology: which node a client reaches under an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Topology {
    /// Each address reaches a different node.
    OneNodeEach,
    /// The last two addresses reach the same node.
    OneNodeTwice,
    /// Each client has a list of three nodes of its own; two lists share one node.
    OwnLists,
    /// Client A lists nodes 0, 1 and 2. The others list the new node 3 in place of node 2.
    Replaced,
}

impl Settings {
    /// Three nodes, two clients, one attempt each, fenced, untimed, the resource fenced on reads
    /// and writes, no fault.
    pub const BASIC: Self = Self {
        nodes: 3,
        clients: 2,
        agents: 0,
        one_host: false,
        portable: false,
        prefix: &[],
        ticks: UNLIMITED,
        attempts: 1,
        mode: Mode::Fenced,
        time: Time::Untimed,
        hint: Hint::Best,
        workload: Workload::Update(Guard::ReadsAndWrites),
        counters: [0; MAX_NODES],
        abandon: true,
        release: true,
        reduction: Reduction::Leave,
        prefers_reduced_model: false,
        release_rounds: 1,
        node_timeout: 0,
        extended_ttl: 0,
        raises_ttl: false,
        automatic: None,
        rejoin: Rejoin::AsItIs,
        owners: Owners::PerAttempt,
        topology: Topology::OneNodeEach,
        two_steps: false,
        fresh: false,
        trusted: false,
        joiners: &[],
        snapshots: false,
        unsaid: false,
        atomic_reads: false,
        in_turn: false,
        page: 0,
        cap: 0,
        total_loss: false,
        roll_call: false,
        late_roll_call: false,
        roster: false,
        late_wake: false,
        takeovers: false,
        judges_releases: false,
        last_client_awaits: None,
        faults: Faults::NONE,
        symmetric: true,
        mutants: Mutants::NONE,
    };

    /// Three nodes, two clients, one attempt each, classic, TTL 3 with a margin of 1, an open
    /// resource, no fault.
    pub const CLASSIC: Self = Self {
        mode: Mode::Classic,
        time: Time::Timed { ttl: 3, margin: 1, fast: 0, slow: 0 },
        hint: Hint::None,
        workload: Workload::Update(Guard::Open),
        abandon: false,
        ..Self::BASIC
    };

    /// Disables symmetry reduction.
    #[must_use]
    pub const fn plain(self) -> Self {
        Self { symmetric: false, ..self }
    }

    /// The configuration of the clients' sessions.
    pub fn config(&self) -> Config {
        let (ttl, margin) = match self.time {
            Time::Untimed => (UNTIMED_TTL, 0),
            Time::Timed { ttl, margin, .. } => (ttl, margin),
        };
        let ticks = |count: u8| Duration::from_millis(u64::from(count));
        let extend = |automatic: Automatic| AutoExtend {
            interval: ticks(automatic.interval),
            max_hold: ticks(automatic.max_hold),
        };
        Config {
            quorum: Quorum::of(match self.topology {
                Topology::OwnLists | Topology::Replaced => OWN_LIST_LENGTH,
                Topology::OneNodeEach | Topology::OneNodeTwice => self.nodes,
            }),
            mode: self.mode,
            ttl: Ttl::from_millis(u64::from(ttl)).unwrap_or(Ttl::MAX),
            // A rate would round to nothing in so few ticks, so the whole margin is fixed.
            drift: Drift { rate_ppm: 0, fixed: ticks(margin) },
            node_timeout: ticks(if self.node_timeout > 0 { self.node_timeout } else { ttl }),
            extend: self.automatic.map(extend),
            extend_slack: Duration::ZERO,
            release_backoff: Backoff { initial: Duration::from_millis(1), max: Duration::from_millis(1) },
            release_rounds: self.release_rounds,
            mutants: self.mutants,
        }
    }

    /// The time at which a client's clock stops, which keeps the state space finite. No session has a later timer.
    /// `None` if the scenario is untimed.
    pub fn max_clock(&self) -> Option<u8> {
        let Time::Timed { ttl, margin, .. } = self.time else { return None };
        let max_ttl = ttl.max(self.extended_ttl);
        let held = self.automatic.map_or(0, |automatic| automatic.max_hold);
        // A TTL for the acquisition, one for each extension, and one for the release.
        Some(held + (self.faults.extend + 2) * max_ttl + 3 * margin)
    }

    pub(super) fn is_timed(&self) -> bool {
        self.time != Time::Untimed
    }

    pub(super) fn has_partial_order(&self) -> bool {
        self.reduction == Reduction::PartialOrder
    }

    /// The most ticks that a client's clock can miss during an attempt.
    pub(super) fn max_slowness(&self) -> u8 {
        if let Time::Timed { slow, .. } = self.time { slow } else { 0 }
    }

    /// The most ticks by which a key can expire early.
    pub(super) fn max_fastness(&self) -> u8 {
        if let Time::Timed { fast, .. } = self.time { fast } else { 0 }
    }

    /// Whether a holder's last check of its lease is a step of its own, so that a pause can follow it.
    pub(super) fn checks_before_write(&self) -> bool {
        self.is_timed() && (self.faults.pause > 0 || self.faults.stop > 0)
    }

    /// Whether this client is an agent.
    pub const fn is_agent(&self, client: usize) -> bool {
        client + self.agents >= self.clients
    }

    /// Whether symmetry reduction may renumber clients. It may not if a prefix, an agent, an awaited fault or the
    /// entries that a joiner copies refer to a particular client.
    pub fn has_alike_clients(&self) -> bool {
        self.prefix.is_empty()
            && self.agents == 0
            && self.last_client_awaits.is_none()
            && (self.joiners.is_empty() || self.abstracts_copies())
    }

    /// Whether a joiner's copying of leases is replaced by the outcome that is worst for token order.
    ///
    /// Copying changes no counter or epoch. It either stops the join, which may stop at any step anyway, or
    /// leaves entries at a non-voting node. The only entry that enables anything is a lock key, whose owner
    /// can confirm a counter at that node. The model therefore lets the copying succeed at once, and gives
    /// each admitted node a key that belongs to the first client to confirm.
    pub fn abstracts_copies(&self) -> bool {
        self.has_partial_order()
    }

    /// The TTL of an extension by hand.
    pub fn extended_ttl(&self) -> Ttl {
        Ttl::from_millis(u64::from(self.extended_ttl)).unwrap_or(self.config().ttl)
    }
}

/// The parameters of a joiner.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct JoinTask {
    /// The new epoch that the joiner chooses. Nodes begin in epoch 1.
    pub epoch: u8,
    /// A bootstrap by this joiner starts the counters above this value.
    pub floor: u8,
    /// The joiner's node list as a bit mask; 0 means all nodes.
    pub list: u8,
}

impl JoinTask {
    /// A joiner that lists all nodes and chooses this epoch.
    pub const fn new(epoch: u8) -> Self {
        Self { epoch, floor: 0, list: 0 }
    }

    /// The nodes in the joiner's list, in a cluster of `count` nodes.
    pub fn nodes(self, count: usize) -> impl Iterator<Item = usize> {
        (0..count).filter(move |node| self.list == 0 || self.list >> node & 1 == 1)
    }

    /// The node's position in the joiner's list.
    pub(super) fn id(self, node: usize) -> Option<NodeId> {
        self.nodes(node + 1).position(|listed| listed == node).map(NodeId::new)
    }
}
