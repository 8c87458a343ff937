//! The global state of the main model.

use redfence_proto::message::{Record, Terms};
use redfence_proto::node::NodeState;
use redfence_proto::{Owner, Session, Timestamp};

use super::canon::Digests;
use super::entries::Entries;
use super::joiner::Joiner;
use super::link::{Link, small};
use super::settings::{FAULTS, MAX_NODES, Settings, Time, Topology};
use super::stateless::{LEASE, Lease, Stage};
use super::takeover::Takeovers;

/// The value of [`Node::left`] for a key without a TTL.
pub(super) const ETERNAL: u8 = u8::MAX;

/// A compact node, which is converted to a [`NodeState`] and back for each request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Node {
    /// The node's epoch; 0 if it is non-voting.
    pub epoch: u8,
    /// The epoch of the joiner that has claimed it, 0 for none.
    pub joining: u8,
    /// An upper bound on all counters that the node has returned; `None` if it has no counters.
    pub high: Option<u8>,
    /// The counter of the lock's hash slot.
    pub number: u8,
    /// The cluster-wide settings in the node record.
    pub terms: Common,
    /// The server has restarted, and no handshake has detected that yet.
    pub restarted: bool,
    /// The node has lost counter values that it had returned, and has not rejoined since.
    pub lost: bool,
    /// The owner of the lock key, or [`Signer::NOBODY`].
    pub signer: Signer,
    /// The key's remaining TTL in ticks; 1 in an untimed model.
    pub left: u8,
    /// The remaining restart delay, in ticks.
    pub silent: u8,
    /// Its tombstones, quarantine and seat.
    pub entries: Entries,
}

/// A compact form of the cluster-wide settings in a node record.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Common {
    /// The cluster's ID; 0 for none.
    pub cluster: u8,
    /// The number of nodes in the cluster.
    pub nodes: u8,
    /// The longest TTL in use, ticks.
    pub longest: u8,
    /// An operator vouches that a restart loses nothing.
    pub trusted: bool,
}

/// A compact owner value, which identifies a client and one of its attempts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Signer(u8);

impl Signer {
    /// No owner: the key does not exist.
    pub const NOBODY: Self = Self(0);

    /// The conflict value, which a rejoin writes where two owners may hold the lock.
    pub const CONFLICT: Self = Self(15);

    /// A wildcard that the first client to confirm replaces; see
    /// [`Settings::abstracts_copies`](super::Settings::abstracts_copies).
    pub const ANYBODY: Self = Self(14);

    /// The `attempt`-th attempt of `client`.
    pub const fn new(client: u8, attempt: u8) -> Self {
        Self((client + 1) << 4 | attempt)
    }

    /// Whether this differs from [`NOBODY`](Self::NOBODY).
    pub const fn is_somebody(self) -> bool {
        self.0 != 0
    }

    /// The owning client; `None` for the special values.
    pub const fn client(self) -> Option<u8> {
        (self.0 >> 4).checked_sub(1)
    }

    /// The number of the client's attempt.
    pub const fn attempt(self) -> u8 {
        self.0 & 15
    }

    /// Converts to the protocol's owner value.
    pub const fn owner(self) -> Owner {
        if self.0 == Self::CONFLICT.0 { Owner::CONFLICT } else { Owner::from_bits(self.0 as u128) }
    }

    pub(super) fn from_owner(owner: Owner) -> Self {
        #[allow(clippy::cast_possible_truncation)]
        if owner == Owner::CONFLICT { Self::CONFLICT } else { Self(owner.to_bits() as u8) }
    }

    /// Renumbers the client, for symmetry reduction.
    pub(super) fn placed(self, place: &[u8]) -> Self {
        self.client().map_or(self, |client| Self::new(place[usize::from(client)], self.attempt()))
    }

    pub(super) const fn bits(self) -> u8 {
        self.0
    }
}

/// What a client is doing with the lock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum App {
    /// Has not requested the lock yet.
    #[default]
    Idle,
    /// Waiting for the lock.
    Waiting,
    /// Has the lock.
    Holding,
    /// Has read the value.
    Read,
    /// Has checked its lease, and is about to write.
    Checked,
    /// Has sent the write.
    Sent,
    /// Has written.
    Wrote,
    /// Was refused by the resource.
    Fenced,
    /// Has finished this attempt.
    Over,
    /// Did not get the lock.
    Failed,
    /// The client has crashed.
    Dead,
    /// An agent waits for the outcome of its round.
    Acting,
}

/// Whether the client is running or paused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum Pace {
    /// The client is running.
    #[default]
    Running,
    /// The client is paused while its clock keeps running.
    Paused,
    /// The client is paused, and its clock has stopped too.
    Stopped,
}

/// A client: its session, clock and application state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Client<const N: usize> {
    /// The session of the current attempt.
    pub session: Option<Session<N>>,
    /// The number of attempts that the client has begun.
    pub attempt: u8,
    /// The largest counter that earlier attempts have seen.
    pub best: u8,
    /// Ticks since the attempt began, by the client's clock. A slow clock starts below zero.
    pub clock: i8,
    /// Whether the client is running or paused.
    pub pace: Pace,
    /// The application's progress.
    pub app: App,
    /// Its token in this attempt, 0 for none.
    pub token: u8,
    /// Largest token won when this attempt began.
    pub before: u8,
    /// Whether the value has been overwritten since this client read it.
    pub outdated: bool,
    /// Its latest extension or check began after the lease was ended by owner value.
    pub too_late: bool,
}

impl<const N: usize> Default for Client<N> {
    fn default() -> Self {
        Self {
            session: None,
            attempt: 0,
            best: 0,
            clock: 0,
            pace: Pace::Running,
            app: App::Idle,
            token: 0,
            before: 0,
            outdated: false,
            too_late: false,
        }
    }
}

impl<const N: usize> Client<N> {
    /// The time that is passed to the session.
    pub fn now(&self) -> Timestamp {
        Timestamp::from_millis(u64::from(self.clock.max(0).unsigned_abs()))
    }

    /// Whether the client holds a lease that is valid by its own clock.
    pub fn in_validity(&self) -> bool {
        self.app != App::Dead
            && self.session.as_ref().and_then(Session::held).is_some_and(|(_, until)| self.now() < until)
    }

    /// Whether the client's session reports the lock as held.
    pub fn holds(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.held().is_some())
    }

    /// Whether its latest attempt is over.
    pub fn is_idle(&self) -> bool {
        match self.app {
            App::Idle | App::Over | App::Failed => true,
            App::Fenced => !self.holds(),
            _ => false,
        }
    }

    /// Whether an answer to this attempt still matters.
    pub fn listens(&self, attempt: u8) -> bool {
        self.app != App::Dead
            && self.attempt == attempt
            && self.session.as_ref().is_some_and(|session| !session.is_done())
    }
}

/// The guarded resource: the largest token it has seen, 0 for none.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Resource {
    /// The largest token that the resource has seen, or the client that claimed it last.
    pub mark: u8,
    /// The largest token of a holder that has claimed the resource; only with `Guard::Claim`.
    pub claimed: u8,
}

/// Violations so far, one flag for each invariant that concerns transitions rather than states.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Breaches {
    /// Two acquisitions won with one token, or a later one with a smaller token.
    pub token: bool,
    /// An attempt was granted after another at all their common nodes, but has no larger token.
    pub takeover: bool,
    /// An accepted update was lost.
    pub lost_update: bool,
    /// A request deleted or overwrote another owner's key.
    pub release: bool,
    /// A key was left to live longer than its TTL.
    pub orphan: bool,
    /// An older holder wrote after a newer one had claimed the resource.
    pub order: bool,
    /// An acquisition returned a lease that had already expired.
    pub expired_grant: bool,
    /// A lock whose validity had ended was held again.
    pub revival: bool,
    /// A session's timer kept firing without time passing.
    pub wake_up_loop: bool,
    /// A round won although it began after its lease was ended by owner value.
    pub finality: bool,
}

impl Breaches {
    /// One bit for each rule.
    pub(super) fn bits(self) -> u16 {
        let Self {
            token,
            takeover,
            lost_update,
            release,
            orphan,
            order,
            expired_grant,
            revival,
            wake_up_loop,
            finality,
        } = self;
        let all = [
            token,
            takeover,
            lost_update,
            release,
            orphan,
            order,
            expired_grant,
            revival,
            wake_up_loop,
            finality,
        ];
        all.into_iter().fold(0, |bits, broken| bits << 1 | u16::from(broken))
    }
}

/// The state of all nodes, clients, connections and joiners.
#[derive(PartialEq, Eq, Debug)]
pub struct State<const N: usize, const C: usize> {
    /// The nodes.
    pub nodes: [Node; N],
    /// Old copies of the nodes, where the scenario lets a node fall back to one.
    pub saved: Option<Box<[Node; N]>>,
    /// The clients.
    pub clients: [Client<N>; C],
    /// The connection of each client to each node.
    pub links: [[Link; N]; C],
    /// The joiners, which run bootstraps and rejoins.
    pub joiners: Vec<Joiner<N>>,
    /// The guarded resource.
    pub resource: Resource,
    /// Tokens won, one bit each.
    pub issued: u64,
    /// The order of grants, if [`Settings::takeovers`] is set.
    pub takeovers: Option<Box<Takeovers<N>>>,
    /// The remaining budget of each fault.
    pub budget: [u8; FAULTS],
    /// Ticks that may still pass.
    pub ticks: u8,
    /// Moves of the prefix that are complete.
    pub cue: u8,
    /// The lease that agents act on.
    pub lease: Lease,
    /// The violations so far.
    pub breaches: Breaches,
    /// Enables symmetry reduction, which merges states that differ only in the numbering of nodes and
    /// clients.
    pub symmetric: bool,
    /// Whether symmetry reduction also renumbers clients.
    pub alike: bool,
    /// How many of the clients are agents.
    pub agents: u8,
    /// Maps the clients' addresses to nodes.
    pub topology: Topology,
    /// Cached hashes of the clients and connections.
    pub digests: Digests<N, C>,
}

impl<const N: usize, const C: usize> Clone for State<N, C> {
    fn clone(&self) -> Self {
        Self {
            nodes: self.nodes,
            saved: self.saved.clone(),
            clients: self.clients.clone(),
            links: self.links,
            joiners: self.joiners.clone(),
            resource: self.resource,
            issued: self.issued,
            takeovers: self.takeovers.clone(),
            budget: self.budget,
            ticks: self.ticks,
            cue: self.cue,
            lease: self.lease,
            alike: self.alike,
            agents: self.agents,
            breaches: self.breaches,
            symmetric: self.symmetric,
            topology: self.topology,
            digests: self.digests,
        }
    }

    /// Copies field by field. This is the search's hot path, and the default would copy the state twice.
    fn clone_from(&mut self, other: &Self) {
        self.nodes = other.nodes;
        self.saved.clone_from(&other.saved);
        self.clients.clone_from(&other.clients);
        self.links = other.links;
        self.joiners.clone_from(&other.joiners);
        self.resource = other.resource;
        self.issued = other.issued;
        self.takeovers.clone_from(&other.takeovers);
        self.budget = other.budget;
        self.ticks = other.ticks;
        self.cue = other.cue;
        self.lease = other.lease;
        self.alike = other.alike;
        self.agents = other.agents;
        self.breaches = other.breaches;
        self.symmetric = other.symmetric;
        self.topology = other.topology;
        self.digests = other.digests;
    }
}

impl<const N: usize, const C: usize> State<N, C> {
    /// The initial state.
    pub fn new(settings: &Settings) -> Self {
        let node = |index: usize| {
            let number = settings.numbers[index.min(MAX_NODES - 1)];
            let is_new = settings.fresh || (settings.topology, index) == (Topology::Replaced, 3);
            if is_new { Node::default() } else { Node::member(settings, number) }
        };
        let nodes = std::array::from_fn(node);
        let mut state = Self {
            nodes,
            saved: (settings.faults.rollback > 0).then(|| Box::new(nodes)),
            clients: std::array::from_fn(|_| Client::default()),
            links: [[Link::default(); N]; C],
            joiners: settings.joiners.iter().map(|task| Joiner::new(*task)).collect(),
            resource: Resource::default(),
            issued: 0,
            takeovers: settings.takeovers.then(Box::default),
            budget: settings.faults.counts(),
            ticks: settings.ticks,
            cue: 0,
            lease: Lease::default(),
            alike: settings.has_alike_clients(),
            agents: small(settings.agents as u64),
            breaches: Breaches::default(),
            symmetric: settings.symmetric,
            topology: settings.topology,
            digests: Digests::default(),
        };
        state.digest(None);
        state
    }

    /// The node that a client reaches at this position of its node list.
    pub fn meant(&self, client: usize, at: usize) -> usize {
        match self.topology {
            Topology::OneNodeEach => at,
            Topology::OneNodeTwice => at.min(N - 2),
            Topology::OwnLists => at + 2 * client,
            // Positions 2 and 3 are swapped; position 3 receives no requests.
            Topology::Replaced if client > 0 && at >= 2 => 5 - at,
            Topology::Replaced => at,
        }
    }

    /// Whether this client is an agent.
    pub fn is_agent(&self, client: usize) -> bool {
        client + usize::from(self.agents) >= C
    }

    /// The largest token won, 0 if none.
    pub fn largest_token(&self) -> u8 {
        #[allow(clippy::cast_possible_truncation)]
        match self.issued {
            0 => 0,
            issued => 63 - issued.leading_zeros() as u8,
        }
    }

    /// The clients that consider themselves the holder, or were promised so by a stateless round.
    ///
    /// A lease stops counting once its release or break is sent, unless a round that began after the release
    /// or break succeeded has revived it.
    pub fn valid_holders(&self) -> impl Iterator<Item = usize> {
        let is_protected = self.lease.stage <= Stage::Granted || self.breaches.finality;
        (0..C).filter(move |&index| {
            let client = &self.clients[index];
            let is_known = index == 0 && client.attempt == LEASE.attempt();
            client.in_validity() && (is_protected || !is_known) || index == 0 && self.lease.promised > 0
        })
    }
}

impl Node {
    /// A voting node in the initial epoch, with this counter.
    pub fn member(settings: &Settings, number: u8) -> Self {
        let terms = Common {
            cluster: 1,
            nodes: if settings.unsaid { 0 } else { small(settings.config().quorum.nodes() as u64) },
            longest: small(settings.config().ttl.as_millis()),
            trusted: settings.trusted,
        };
        Self { epoch: 1, high: Some(number), number, terms, ..Self::default() }
    }

    /// Whether its key, if there is one, has a TTL.
    pub fn has_ttl(&self) -> bool {
        self.left != ETERNAL
    }

    /// Converts the node to the state of the executable specification.
    pub fn reference(&self) -> NodeState {
        let number = u64::from;
        let Common { cluster, nodes, longest, trusted } = self.terms;
        let terms =
            Terms { cluster: number(cluster), nodes, longest: number(longest), trusts_restarts: trusted };
        NodeState {
            record: Record {
                epoch: (self.epoch > 0).then_some(number(self.epoch)),
                joining: (self.joining > 0).then_some(number(self.joining)),
                high: self.high.map(number),
                terms: (cluster > 0).then_some(terms),
            },
            number: number(self.number),
            lock: self.signer.is_somebody().then(|| (self.signer.owner(), number(self.left))),
            restarted: self.restarted,
        }
    }

    /// Updates the node from a state of the executable specification.
    pub fn take(&mut self, reference: &NodeState, time: Time) {
        let Record { epoch, joining, high, terms } = reference.record;
        self.lost &= epoch.is_none();
        self.epoch = epoch.map_or(0, small);
        self.joining = joining.map_or(0, small);
        self.high = high.map(small);
        self.number = small(reference.number);
        self.terms = terms.map_or(Common::default(), |terms| Common {
            cluster: small(terms.cluster),
            nodes: terms.nodes,
            longest: small(terms.longest),
            trusted: terms.trusts_restarts,
        });
        self.restarted = reference.restarted;
        (self.signer, self.left) = match (reference.lock, time) {
            (None, _) => (Signer::NOBODY, 0),
            (Some((owner, _)), Time::Untimed) => (Signer::from_owner(owner), 1),
            (Some((owner, left)), Time::Timed { .. }) => (Signer::from_owner(owner), small(left)),
        };
    }

    /// Applies `change` to the node, in the form of the executable specification.
    pub fn with(&mut self, time: Time, change: impl FnOnce(&mut NodeState)) {
        let mut reference = self.reference();
        change(&mut reference);
        self.take(&reference, time);
    }
}
