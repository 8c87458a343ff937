//! The global state of the main model.

use redfence_proto::Timestamp;
use redfence_proto::redlock::Session;

use super::digests::Digests;
use super::faults::{FAULTS, Fault};
use super::joiner::Joiner;
use super::link::{Link, to_u8};
use super::node::Node;
use super::settings::{MAX_NODES, Settings, Topology};
use super::stateless::{LEASE, Lease, Stage};
use super::takeover::Takeovers;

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
    pub max_counter: u8,
    /// Ticks since the attempt began, by the client's clock. A slow clock starts below zero.
    pub clock: i8,
    /// Whether the client is running or paused.
    pub pace: Pace,
    /// Whether a partition has cut the client off.
    pub is_isolated: bool,
    /// The application's progress.
    pub app: App,
    /// The token of the current attempt; 0 for none.
    pub token: u8,
    /// Largest token won when this attempt began.
    pub before: u8,
    /// Whether the value has been overwritten since this client read it.
    pub outdated: bool,
    /// The client's latest extension or check began after the lease was ended by owner value.
    pub too_late: bool,
    /// The client awaits the outcome of a release that began while the lease was valid.
    pub releases_in_time: bool,
    /// The agent awaits the outcome of a release or a break, and the other agents know that.
    pub shares_release: bool,
}

impl<const N: usize> Default for Client<N> {
    fn default() -> Self {
        Self {
            session: None,
            attempt: 0,
            max_counter: 0,
            clock: 0,
            pace: Pace::Running,
            is_isolated: false,
            app: App::Idle,
            token: 0,
            before: 0,
            outdated: false,
            too_late: false,
            releases_in_time: false,
            shares_release: false,
        }
    }
}

impl<const N: usize> Client<N> {
    /// The time that is passed to the session.
    pub fn now(&self) -> Timestamp {
        timestamp(self.clock)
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
    /// A release that began while its lease was valid has reported that it was not held.
    pub false_loss: bool,
}

impl Breaches {
    /// Packs the flags into one word, for hashing.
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
            false_loss,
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
            false_loss,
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
            let counter = settings.counters[index.min(MAX_NODES - 1)];
            let is_new = settings.fresh || (settings.topology, index) == (Topology::Replaced, 3);
            if is_new { Node::default() } else { Node::member(settings, counter) }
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
            agents: to_u8(settings.agents as u64),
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

    /// Whether this fault can still happen.
    pub(super) fn has_budget(&self, fault: Fault) -> bool {
        self.budget[fault as usize] > 0
    }

    /// Whether a fault with a limited budget has happened.
    pub(super) fn has_happened(&self, settings: &Settings, fault: Fault) -> bool {
        self.budget[fault as usize] < settings.faults.counts()[fault as usize]
    }

    /// The largest token won, 0 if none.
    pub fn largest_token(&self) -> u8 {
        #[allow(clippy::cast_possible_truncation)]
        match self.issued {
            0 => 0,
            issued => 63 - issued.leading_zeros() as u8,
        }
    }

    /// The clients that have a valid lease, either by their own clock or as reported to an agent.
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

/// The time that a session reads from a client's clock.
pub(super) fn timestamp(clock: i8) -> Timestamp {
    Timestamp::from_millis(u64::from(clock.max(0).unsigned_abs()))
}
