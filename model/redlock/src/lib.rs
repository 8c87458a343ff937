//! Redlock with fencing tokens, as one [`stateright::Model`].
//!
//! Two clients each try once to take a lock on three nodes, and to add 1 to a stored value. The checker tries every
//! order of their steps and of three faults: a node's clock drifts, a client pauses, and the network is partitioned.
//! `tests/verdicts.rs` runs the main searches, and stateright's Explorer shows the states in a browser:
//!
//! ```text
//! cargo test -p redfence-model-redlock
//! cargo run --bin explore -- stateright
//! ```
//!
//! This file has no rule of the lock. The shipped code decides, and the model supplies the network and the clocks:
//!
//! | Part | Shipped code | Decides |
//! |---|---|---|
//! | Client | [`Session`] | What to send, whether the lock is won, its token, and how long it is valid |
//! | Node | [`node::apply`] | The reply to a request. Tests compare the Lua scripts on Redis with it. |
//! | Store | [`Guarded`] | Whether a read or a write with this token is accepted |
//!
//! # Simplifications
//!
//! - A request and its reply are one step. Requests can take any time, or never arrive.
//! - Time passes in ticks, and the TTL is three. Drift is one node's clock gaining one tick, once. The margin for it is
//!   a whole tick too, where the library's default is 16% of the TTL and 2 ms.
//! - A write takes no time, unless a pause or the partition delays it.
//! - A client pauses only before its write. An earlier pause has the effect of slow requests and a slow read.
//! - A client neither extends nor releases its lease, so its keys expire. Requests that it has not
//!   delivered by the end of its program are lost.
//! - No node restarts.
//!
//! The main model, `redfence_model::world`, adds replies in flight, extensions, releases and restarts. It shares no code
//! with this one.

mod describe;

use std::collections::VecDeque;
use std::time::Duration;

use redfence_proto::memory::{self, Guarded, Read, Written};
use redfence_proto::mutant::Mutants;
use redfence_proto::node::{self, NodeState};
use redfence_proto::redlock::{Config, Event, Input, Mode, Operation, Output, Round, Session};
use redfence_proto::rejoin::node::Node;
use redfence_proto::wait::retry::Backoff;
use redfence_proto::{Drift, FencingToken, NodeId, Owner, Quorum, Timestamp, Ttl};
use stateright::{Model, Path, Property};

/// The number of lock nodes.
pub const NODES: usize = 3;
/// The number of clients.
pub const CLIENTS: usize = 2;
/// In ticks. The shipped code sees a tick as a millisecond.
const TTL: u64 = 3;

/// The nodes' token counters begin equal, or as after attempts that reached only one node. From equal counters alone,
/// even the largest counter of a quorum would order two tokens.
const INITIAL_COUNTERS: [[u64; NODES]; 2] = [[0, 0, 0], [2, 0, 0]];

/// The partition cuts this client and this node off from the other client, the other nodes and the store. Clients
/// are alike, and any request can be late anyway, so the choice does not matter.
const MINORITY_CLIENT: usize = 0;
const MINORITY_NODE: usize = 0;

/// The model. Its two safeguards can be removed, to see what each prevents.
#[derive(Clone, Copy, Debug)]
pub struct Redlock {
    /// A client considers its lease valid for this many ticks less than the TTL, to allow for clock drift.
    pub drift_margin: u64,
    /// Whether the store checks fencing tokens.
    pub is_fenced: bool,
}

/// One state of the whole system.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    nodes: [Node; NODES],
    clients: [Client; CLIENTS],
    /// The value that the lock protects. It begins at 0.
    store: Guarded<usize>,
    has_drifted: bool,
    is_partitioned: bool,
    /// A wrong rule in the shipped code. There is none, unless a test sets one in the initial states.
    pub mutants: Mutants,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct Client {
    stage: Stage,
    is_paused: bool,
    session: Option<Session<NODES>>,
    /// Ticks since the session began. The clock keeps running during a pause.
    clock: u64,
    /// The requests on their way to each node, in order.
    requests: [VecDeque<(Round, Operation)>; NODES],
    token: Option<FencingToken>,
    /// The largest token that had been issued when this client began.
    earlier_token: Option<FencingToken>,
}

/// How far a client's program has come.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum Stage {
    #[default]
    Idle,
    Acquiring,
    Holding,
    /// The client has read the store and checked its lease. Its write of this value has not arrived yet.
    Writing(usize),
    /// The store has accepted the write.
    Committed,
    /// The store has refused the client's token.
    Rejected,
    /// The client has not won the lock, or its lease has ended before it read.
    GaveUp,
}

/// One step. Clients and nodes are named by their indices.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// A client asks every node for the lock.
    Acquire(usize),
    /// A node executes a client's next request, and the client receives the reply.
    Request {
        /// The sender.
        client: usize,
        /// The receiver.
        node: usize,
    },
    /// A client whose lease is valid reads the value, and prepares to write it back increased by 1.
    Read(usize),
    /// A client's write reaches the store.
    Write(usize),
    /// One tick passes on every clock.
    Tick,
    /// A node's clock gains a tick, so its key expires early.
    Drift(usize),
    /// A holder stops, as in garbage collection.
    Pause(usize),
    /// The paused client continues.
    Resume(usize),
    /// The network splits.
    Partition,
    /// The network is whole again.
    Heal,
}

impl Model for Redlock {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let epoch = 1;
        let start = |counters: [u64; NODES]| State {
            nodes: counters.map(|counter| Node::new(NodeState::member(epoch, counter))),
            clients: Default::default(),
            store: Guarded::starting_at(0),
            has_drifted: false,
            is_partitioned: false,
            mutants: Mutants::NONE,
        };
        INITIAL_COUNTERS.map(start).into()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (id, client) in state.clients.iter().enumerate() {
            if client.is_paused {
                actions.push(Action::Resume(id));
                continue;
            }
            match client.stage {
                Stage::Idle => actions.push(Action::Acquire(id)),
                Stage::Holding if state.reaches_store(id) => actions.push(Action::Read(id)),
                Stage::Writing(_) if state.reaches_store(id) => actions.push(Action::Write(id)),
                _ => {}
            }
            for (node, requests) in client.requests.iter().enumerate() {
                if !requests.is_empty() && state.reaches_node(id, node) {
                    actions.push(Action::Request { client: id, node });
                }
            }
            if matches!(client.stage, Stage::Writing(_)) {
                actions.push(Action::Pause(id));
            }
        }
        // A write is fast, unless a pause or the partition delays it.
        if !actions.iter().any(|action| matches!(action, Action::Write(_))) {
            actions.push(Action::Tick);
        }
        for node in 0..NODES {
            if !state.has_drifted && state.nodes[node].state.lock.is_some() {
                actions.push(Action::Drift(node));
            }
        }
        actions.push(if state.is_partitioned { Action::Heal } else { Action::Partition });
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let config = &self.config(state.mutants);
        let mut next = state.clone();
        match action {
            Action::Acquire(id) => {
                let client = &mut next.clients[id];
                client.stage = Stage::Acquiring;
                client.earlier_token = state.tokens().max();
                let mut outputs = Vec::new();
                // A client that has seen no earlier token proposes none.
                let hint = 0;
                client.session = Some(Session::new(config, owner(id), hint, client.now(), &mut outputs));
                client.perform(outputs);
            }
            Action::Request { client, node } => {
                let client = &mut next.clients[client];
                let (round, operation) = client.requests[node].pop_front()?;
                let reply = node::apply(&mut next.nodes[node], operation, state.mutants);
                let reply = reply.expect("no node is damaged");
                client.handle(config, Input::Reply { node: NodeId::new(node), round, reply });
            }
            Action::Read(id) => {
                let client = &mut next.clients[id];
                assert!(client.has_valid_lease(), "a session reports the end of its lease");
                let token = if self.is_fenced { client.token } else { None };
                match next.store.read(token) {
                    Read::Value { value, .. } => client.stage = Stage::Writing(value + 1),
                    _ => client.finish(Stage::Rejected),
                }
            }
            Action::Write(id) => {
                let client = &mut next.clients[id];
                let Stage::Writing(value) = client.stage else { return None };
                let token = if self.is_fenced { client.token } else { None };
                // Only the token protects this write.
                let expected_version = None;
                match next.store.write(value, token, expected_version, memory::Operation(id as u128)) {
                    Written::Applied { .. } => client.finish(Stage::Committed),
                    _ => client.finish(Stage::Rejected),
                }
            }
            Action::Tick => {
                next.nodes.iter_mut().for_each(|node| node.advance(1));
                for client in &mut next.clients {
                    // A session has no timer after its TTL. Stopping the clock there keeps the states finite.
                    if client.session.is_some() && client.clock < TTL {
                        client.clock += 1;
                    }
                    if !client.is_paused {
                        client.handle(config, Input::Wake);
                    }
                }
            }
            Action::Drift(node) => {
                next.has_drifted = true;
                next.nodes[node].advance(1);
            }
            Action::Pause(id) => next.clients[id].is_paused = true,
            Action::Resume(id) => {
                next.clients[id].is_paused = false;
                next.clients[id].handle(config, Input::Wake);
            }
            Action::Partition => next.is_partitioned = true,
            Action::Heal => next.is_partitioned = false,
        }
        // Once no client can win the lock, nothing reads the nodes again. Resetting them merges most states.
        if next.count(Stage::Idle) + next.count(Stage::Acquiring) == 0 {
            next.nodes = Default::default();
            next.clients.iter_mut().for_each(|client| client.requests = Default::default());
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            // At most one client has a lease that is valid by its own clock.
            Property::always("mutual-exclusion", |_, state: &State| {
                state.clients.iter().filter(|client| client.has_valid_lease()).count() <= 1
            }),
            // Tokens differ, and each is larger than those issued before its client began.
            Property::always("token-order", |_, state: &State| {
                let [a, b] = &state.clients;
                let is_newer =
                    |client: &Client| client.token.is_none() || client.token > client.earlier_token;
                is_newer(a) && is_newer(b) && (a.token.is_none() || a.token != b.token)
            }),
            // The stored value counts every accepted increment.
            Property::always("no-lost-update", |_, state: &State| {
                state.store.value() == Some(&state.count(Stage::Committed))
            }),
            // The others show that the search is not vacuous: each is true in some state.
            Property::sometimes("both-commit", |_, state: &State| state.count(Stage::Committed) == CLIENTS),
            Property::sometimes("drift-shortens-key", |_, state: &State| {
                // The second client has not begun, so the key is the first one's.
                let [holder, other] = &state.clients;
                let mut keys = state.nodes.iter().filter_map(|node| node.state.lock);
                let is_short = keys.any(|(_, ticks_left)| holder.clock + ticks_left < TTL);
                is_short && holder.has_valid_lease() && other.stage == Stage::Idle
            }),
            Property::sometimes("pause-delays-write-past-successor", |_, state: &State| {
                state.has_late_write() && state.clients.iter().any(|client| client.is_paused)
            }),
            Property::sometimes("partition-delays-write-past-successor", |_, state: &State| {
                state.has_late_write() && state.is_partitioned && state.clients[1].stage == Stage::Committed
            }),
            Property::sometimes("store-rejects-token", |_, state: &State| state.count(Stage::Rejected) > 0),
            // The nodes' counters differ, so a client writes the largest back before it takes that as its token.
            Property::sometimes("confirm-round", |_, state: &State| {
                let mut requests = state.clients.iter().flat_map(|client| client.requests.iter().flatten());
                requests.any(|(round, _)| *round == Round::Confirm)
            }),
        ]
    }

    fn format_action(&self, action: &Action) -> String {
        action.sentence()
    }

    fn as_svg(&self, path: Path<State, Action>) -> Option<String> {
        Some(path.last_state().picture())
    }
}

/// The value of a client's keys.
fn owner(client: usize) -> Owner {
    Owner::from_bits(client as u128 + 1)
}

impl Redlock {
    fn config(&self, mutants: Mutants) -> Config {
        let tick = Duration::from_millis(1);
        Config {
            quorum: Quorum::of(NODES),
            mode: Mode::Fenced,
            ttl: Ttl::from_millis(TTL).expect("a valid TTL"),
            drift: Drift { rate_ppm: 0, fixed: Duration::from_millis(self.drift_margin) },
            node_timeout: Duration::from_millis(TTL),
            extend: None,
            extend_slack: Duration::ZERO,
            release_backoff: Backoff { initial: tick, max: tick },
            release_rounds: 1,
            mutants,
        }
    }
}

impl State {
    fn reaches_node(&self, client: usize, node: usize) -> bool {
        !self.is_partitioned || (client == MINORITY_CLIENT) == (node == MINORITY_NODE)
    }

    fn reaches_store(&self, client: usize) -> bool {
        !self.is_partitioned || client != MINORITY_CLIENT
    }

    fn tokens(&self) -> impl Iterator<Item = FencingToken> {
        self.clients.iter().filter_map(|client| client.token)
    }

    fn count(&self, stage: Stage) -> usize {
        self.clients.iter().filter(|client| client.stage == stage).count()
    }

    /// Whether one client has committed while the other's write, computed from 0, is still to arrive.
    fn has_late_write(&self) -> bool {
        self.count(Stage::Committed) == 1 && self.count(Stage::Writing(1)) == 1
    }
}

impl Client {
    fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.clock)
    }

    fn has_valid_lease(&self) -> bool {
        let lease = self.session.as_ref().and_then(Session::held);
        lease.is_some_and(|(_, valid_until)| self.now() < valid_until)
    }

    /// Passes an input to the session, if there is one.
    fn handle(&mut self, config: &Config, input: Input) {
        let now = self.now();
        let Some(session) = &mut self.session else { return };
        let mut outputs = Vec::new();
        session.handle(config, now, input, &mut outputs);
        self.perform(outputs);
    }

    /// Does what the session asks for.
    fn perform(&mut self, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::Send { to, round, operation } => {
                    to.iter().for_each(|node| self.requests[node.index()].push_back((round, operation)));
                }
                Output::Event(Event::Acquired { token, .. }) => {
                    self.stage = Stage::Holding;
                    self.token = token;
                }
                // Too late: the client has already checked its lease, and nothing can stop its write.
                Output::Event(Event::Lost(_)) if matches!(self.stage, Stage::Writing(_)) => {}
                Output::Event(Event::Failed(_) | Event::Lost(_)) => self.finish(Stage::GaveUp),
                _ => {}
            }
        }
    }

    /// Ends the client's program. Only what the properties need remains.
    fn finish(&mut self, outcome: Stage) {
        *self =
            Self { stage: outcome, token: self.token, earlier_token: self.earlier_token, ..Self::default() };
    }
}
