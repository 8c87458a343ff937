//! The global state of the main model.

use std::ops::Range;

use redfence_proto::Timestamp;
use redfence_proto::redlock::Session;

use super::digests::Digests;
use super::faults::{FAULTS, Fault};
use super::joiner::Joiner;
use super::link::{Link, to_u8};
use super::node::Node;
use super::settings::{MAX_NODES, Settings, Topology};
use super::stateless::{LEASE, LEASE_HOLDER, Lease, Stage};
use super::takeover::Takeovers;

/// In [`Topology::Replaced`], the node that only client A lists.
pub(super) const REPLACED: usize = 2;
/// The node that the other clients list in its place.
const REPLACEMENT: usize = 3;

/// What a client is doing with the lock. The variants up to `Over` are in the order of a successful attempt.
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

    /// Whether the client can take a step: it has neither paused nor crashed.
    pub(super) fn is_running(&self) -> bool {
        self.pace == Pace::Running && self.app != App::Dead
    }

    /// Whether the client has a session that still expects a reply or a timer.
    pub(super) fn has_active_session(&self) -> bool {
        self.session.as_ref().is_some_and(|session| !session.is_done())
    }

    /// Whether the client has a session that has nothing more to do.
    pub(super) fn has_ended_session(&self) -> bool {
        self.session.as_ref().is_some_and(Session::is_done)
    }

    /// The largest counter in any reply to this attempt or an earlier one; 0 for none.
    pub(super) fn largest_counter_seen(&self) -> u8 {
        let in_this_attempt = self.session.as_ref().map_or(0, |session| to_u8(session.max_counter()));
        self.max_counter.max(in_this_attempt)
    }

    /// Whether its latest attempt is over.
    pub fn is_idle(&self) -> bool {
        match self.app {
            App::Idle | App::Over | App::Failed => true,
            // A refused holder still has its lock to release.
            App::Fenced => !self.holds(),
            _ => false,
        }
    }

    /// Whether an answer to this attempt still matters.
    pub fn listens(&self, attempt: u8) -> bool {
        self.app != App::Dead && self.attempt == attempt && self.has_active_session()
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
///
/// stateright checks a property on states only, so the step that violates such an invariant sets its flag for good.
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
        // Destructure, so that a new flag does not compile until it is hashed.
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
            let is_replacement = settings.topology == Topology::Replaced && index == REPLACEMENT;
            let is_new = settings.fresh || is_replacement;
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

    pub(super) fn client(&self, id: u8) -> &Client<N> {
        &self.clients[usize::from(id)]
    }

    pub(super) fn client_mut(&mut self, id: u8) -> &mut Client<N> {
        &mut self.clients[usize::from(id)]
    }

    pub(super) fn node(&self, id: u8) -> &Node {
        &self.nodes[usize::from(id)]
    }

    pub(super) fn node_mut(&mut self, id: u8) -> &mut Node {
        &mut self.nodes[usize::from(id)]
    }

    /// A client's connection to the node at this position of its list.
    pub(super) fn link(&self, client: u8, node: u8) -> &Link {
        &self.links[usize::from(client)][usize::from(node)]
    }

    pub(super) fn link_mut(&mut self, client: u8, node: u8) -> &mut Link {
        &mut self.links[usize::from(client)][usize::from(node)]
    }

    /// How many nodes have a key of this client.
    pub(super) fn keys_of(&self, client: usize) -> usize {
        self.nodes.iter().filter(|node| node.signer.is_of(client)).count()
    }

    /// The node that a client reaches at this position of its node list.
    pub fn meant(&self, client: usize, at: usize) -> usize {
        match self.topology {
            Topology::OneNodeEach => at,
            Topology::OneNodeTwice => at.min(N - 2),
            // The lists are 0 to 2 and 2 to 4.
            Topology::OwnLists => at + 2 * client,
            // The two nodes swap their positions. A list has three, so the last receives no requests.
            Topology::Replaced if client > 0 && at >= REPLACED => REPLACED + REPLACEMENT - at,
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
        self.issued.checked_ilog2().map_or(0, |bit| to_u8(bit.into()))
    }

    /// The clients that have a valid lease, either by their own clock or as reported to an agent.
    ///
    /// A lease stops counting once its release or break is sent, unless a round that began after the release
    /// or break succeeded has revived it.
    pub fn valid_holders(&self) -> impl Iterator<Item = usize> {
        let is_protected = self.lease.stage <= Stage::Granted || self.breaches.finality;
        (0..C).filter(move |&index| {
            let client = &self.clients[index];
            let is_known_to_agents = index == LEASE_HOLDER && client.attempt == LEASE.attempt();
            let is_given_up = is_known_to_agents && !is_protected;
            let is_promised = index == LEASE_HOLDER && self.lease.promised > 0;
            (client.in_validity() && !is_given_up) || is_promised
        })
    }
}

/// The time that a session reads from a client's clock.
pub(super) fn timestamp(clock: i8) -> Timestamp {
    Timestamp::from_millis(u64::from(clock.max(0).unsigned_abs()))
}

/// The inverse of [`timestamp`]. One tick is a millisecond.
pub(super) fn to_ticks(time: Timestamp) -> u8 {
    to_u8(time.as_micros() / 1_000)
}

/// The numbers by which actions refer to so many clients, nodes or joiners.
pub(super) fn ids(count: usize) -> Range<u8> {
    0..to_u8(count as u64)
}
