//! Whole clusters in virtual time: several clients, the node specification, and a network that loses, delays
//! and reorders messages.
//!
//! No clock drifts, so mutual exclusion must hold. Random choices come from a sequence of bytes that proptest
//! generates, shrinks and replays.

use std::collections::VecDeque;
use std::time::Duration;

use proptest::prelude::*;
use redfence_proto::mutant::Mutants;
use redfence_proto::node::{NodeState, apply};
use redfence_proto::redlock::{AutoExtend, Config, Event, Input, Mode, Operation, Output, Reply};
use redfence_proto::rejoin::node::Node;
use redfence_proto::rejoin::{Command, JoinOutcome, Response, Step};
use redfence_proto::wait::retry::Backoff;
use redfence_proto::{Drift, NodeId, NodeSet, Owner, Quorum, Round, Timestamp, Ttl};

use super::pump::{Pump, settings};
use super::rules::Monitor;

const TTL: u64 = 40;
/// How long a host waits for one reply.
const NODE_TIMEOUT: u64 = 12;
/// The longest delay of a request, in milliseconds.
const MAX_DELAY: u64 = 30;
/// Clients begin new attempts until this time, in milliseconds.
const WORKLOAD_END: u64 = 600;

/// A source of random choices that cycles through these bytes.
struct RandomBytes {
    bytes: Vec<u8>,
    at: usize,
}

impl RandomBytes {
    fn below(&mut self, bound: u64) -> u64 {
        let byte = self.bytes.get(self.at % self.bytes.len().max(1)).copied().unwrap_or(0);
        // Each pass over the bytes gives different values.
        let lap = self.at / self.bytes.len().max(1);
        self.at += 1;
        (u64::from(byte) + 7 * lap as u64) % bound.max(1)
    }

    fn percent(&mut self, chance: u64) -> bool {
        self.below(100) < chance
    }
}

#[derive(Clone, Copy, Debug)]
struct Scenario {
    nodes: usize,
    clients: usize,
    mode: Mode,
    loss_percent: u64,
    late_percent: u64,
    wipes: bool,
    extend: bool,
}

/// One request to one node, with a unique ID.
#[derive(Clone, Copy, PartialEq)]
struct NodeRequest {
    id: u64,
    round: Round,
    operation: Operation,
}

enum Scheduled {
    /// A node executes a request, and sends its reply.
    RequestArrives {
        session: usize,
        node: usize,
        request: NodeRequest,
        reply_lost: bool,
    },
    ReplyArrives {
        session: usize,
        node: usize,
        request: NodeRequest,
        reply: Reply,
    },
    /// The host stops waiting for this reply.
    Timeout {
        session: usize,
        node: usize,
        request: NodeRequest,
    },
    /// The holder has done its work.
    WorkDone {
        session: usize,
    },
    Begin {
        client: usize,
    },
    /// Some node loses its data, and a rejoin begins.
    Wipe,
    /// A command of the rejoin reaches its node.
    Command {
        node: NodeId,
        command: Command,
    },
    /// The rejoin's pause has ended.
    WakeRejoin,
}

/// A session, and the host's state for it.
struct HostedSession {
    monitor: Monitor,
    client: usize,
    /// The requests to each node. Only the first is in flight.
    queues: Vec<VecDeque<NodeRequest>>,
    /// Whether any request to each node has timed out.
    timed_out: Vec<bool>,
    begun_next: bool,
}

struct World {
    scenario: Scenario,
    random: RandomBytes,
    now: u64,
    nodes: Vec<Node>,
    rejoin: Option<Pump<5>>,
    /// Nodes to which a rejoin has written entries.
    copied: NodeSet,
    sessions: Vec<HostedSession>,
    max_counters: Vec<u64>,
    due: Vec<(u64, Scheduled)>,
    last_id: u64,
    tokens: Vec<u64>,
    wins: usize,
}

impl World {
    fn new(scenario: Scenario, random: Vec<u8>) -> Self {
        let mut random = RandomBytes { bytes: random, at: 0 };
        let nodes = (0..scenario.nodes).map(|_| Node::new(NodeState::member(1, random.below(4)))).collect();
        let mut world = Self {
            scenario,
            random,
            now: 0,
            nodes,
            rejoin: None,
            copied: NodeSet::EMPTY,
            sessions: Vec::new(),
            max_counters: vec![0; scenario.clients],
            due: Vec::new(),
            last_id: 0,
            tokens: Vec::new(),
            wins: 0,
        };
        for client in 0..scenario.clients {
            let at = world.random.below(5);
            world.due.push((at, Scheduled::Begin { client }));
        }
        if scenario.wipes {
            let at = world.random.below(WORKLOAD_END);
            world.due.push((at, Scheduled::Wipe));
        }
        world
    }

    fn config(&self) -> Config {
        Config {
            quorum: Quorum::of(self.scenario.nodes),
            mode: self.scenario.mode,
            ttl: Ttl::from_millis(TTL).unwrap_or(Ttl::MAX),
            drift: Drift::default(),
            node_timeout: Duration::from_millis(NODE_TIMEOUT),
            extend: self.scenario.extend.then_some(AutoExtend {
                interval: Duration::from_millis(15),
                max_hold: Duration::from_millis(90),
            }),
            extend_slack: Duration::from_millis(5),
            release_backoff: Backoff { initial: Duration::from_millis(4), max: Duration::from_millis(16) },
            release_rounds: 4,
            mutants: Mutants::NONE,
        }
    }

    fn time(&self) -> Timestamp {
        Timestamp::from_millis(self.now)
    }

    /// Runs until no message is in flight and every session has ended.
    fn run(&mut self) {
        while let Some(at) = self.next() {
            assert!(at < 20 * WORKLOAD_END, "it does not come to an end");
            self.advance_to(at);
            while let Some(index) = self.due.iter().position(|(when, _)| *when <= at) {
                let (_, due) = self.due.remove(index);
                self.dispatch(due);
                self.check();
            }
            for session in 0..self.sessions.len() {
                if self.wake_at(session).is_some_and(|when| when <= at) {
                    self.handle_input(session, Input::Wake);
                    self.check();
                }
            }
        }
    }

    fn next(&self) -> Option<u64> {
        let wakes = (0..self.sessions.len()).filter_map(|session| self.wake_at(session));
        self.due.iter().map(|(at, _)| *at).chain(wakes).min().map(|at| at.max(self.now))
    }

    /// The session's timer, rounded up to a millisecond so that it never fires early.
    fn wake_at(&self, session: usize) -> Option<u64> {
        let monitor = &self.sessions[session].monitor;
        monitor.session.poll_timeout(&monitor.config).map(|at| at.as_micros().div_ceil(1_000))
    }

    fn advance_to(&mut self, to: u64) {
        let millis = to - self.now;
        self.nodes.iter_mut().for_each(|node| node.advance(millis));
        self.now = to;
    }

    fn dispatch(&mut self, due: Scheduled) {
        match due {
            Scheduled::Begin { client } => self.begin(client),
            Scheduled::RequestArrives { session, node, request, reply_lost } => {
                let reply =
                    apply(&mut self.nodes[node], request.operation, Mutants::NONE).unwrap_or(Reply::Refused);
                let at = self.now + self.random.below(4);
                if !reply_lost {
                    self.due.push((at, Scheduled::ReplyArrives { session, node, request, reply }));
                }
            }
            Scheduled::ReplyArrives { session, node, request, reply } => {
                let awaited = self.sessions[session].queues[node].front() == Some(&request);
                self.handle_input(
                    session,
                    Input::Reply { node: NodeId::new(node), round: request.round, reply },
                );
                if awaited {
                    self.send_next(session, node);
                }
            }
            Scheduled::Timeout { session, node, request } => {
                let hosted = &mut self.sessions[session];
                if hosted.queues[node].front() != Some(&request) {
                    return;
                }
                hosted.timed_out[node] = true;
                let (node_id, round) = (NodeId::new(node), request.round);
                self.handle_input(session, Input::Reply { node: node_id, round, reply: Reply::Unknown });
                self.send_next(session, node);
            }
            Scheduled::WorkDone { session } => self.handle_input(session, Input::Release),
            Scheduled::Wipe => {
                let node = usize::try_from(self.random.below(16)).unwrap_or(0) % self.scenario.nodes;
                self.nodes[node] = Node::default();
                self.begin_rejoin();
            }
            Scheduled::Command { node, command } => {
                if matches!(&command, Command::Write { entries, .. } if !entries.is_empty()) {
                    self.copied.insert(node);
                }
                let response = self.nodes[node.index()].execute(&command, 2, Mutants::NONE);
                let is_lost = self.now < WORKLOAD_END && self.random.percent(self.scenario.loss_percent / 5);
                if self.pump().receive(node, if is_lost { Response::Failed } else { response }) {
                    self.apply_rejoin_step();
                }
            }
            Scheduled::WakeRejoin => {
                self.pump().wake();
                self.apply_rejoin_step();
            }
        }
    }

    /// The latest rejoin, with its clock set to the current time.
    fn pump(&mut self) -> &mut Pump<5> {
        let now = self.time();
        let pump = self.rejoin.as_mut().expect("a rejoin has begun");
        pump.now = now;
        pump
    }

    fn begin_rejoin(&mut self) {
        self.last_id += 1;
        let mut settings = settings(self.scenario.nodes, 1 + self.last_id);
        // A single node forgets its counters and the longest TTL, so the client's clock and memory stand in.
        (settings.plan.floor, settings.remembered) = (self.now * 1_000 + 1_000, 3 * TTL);
        self.rejoin = Some(Pump::new(settings, self.time()));
        self.apply_rejoin_step();
    }

    fn apply_rejoin_step(&mut self) {
        let step = self.pump().step;
        match step {
            Step::Ask(_) => {
                for (node, command) in self.pump().commands() {
                    let at = self.now + self.random.below(3);
                    self.due.push((at, Scheduled::Command { node, command }));
                }
            }
            Step::Wait(until) => self.due.push((until.as_micros().div_ceil(1_000), Scheduled::WakeRejoin)),
            // The next node fails only once all vote again.
            Step::Done(JoinOutcome::NotNeeded)
                if self.nodes.iter().all(|node| node.state.record.epoch.is_some()) =>
            {
                let at = self.now + 1 + self.random.below(TTL);
                self.due.extend((at < WORKLOAD_END).then_some((at, Scheduled::Wipe)));
            }
            Step::Done(_) => self.begin_rejoin(),
        }
    }

    fn begin(&mut self, client: usize) {
        let owner = Owner::from_bits(self.sessions.len() as u128 + 1);
        let monitor = Monitor::start(self.config(), owner, self.max_counters[client] + 1, self.time());
        let first: Vec<_> = monitor.outputs.iter().map(|(_, output)| *output).collect();
        let nodes = self.scenario.nodes;
        let queues = (0..nodes).map(|_| VecDeque::new()).collect();
        self.sessions.push(HostedSession {
            monitor,
            client,
            queues,
            timed_out: vec![false; nodes],
            begun_next: false,
        });
        self.apply_outputs(self.sessions.len() - 1, first);
    }

    fn handle_input(&mut self, session: usize, input: Input) {
        let now = self.time();
        let outputs = self.sessions[session].monitor.handle(now, input);
        self.apply_outputs(session, outputs);
    }

    fn apply_outputs(&mut self, session: usize, outputs: Vec<Output>) {
        let client = self.sessions[session].client;
        self.max_counters[client] =
            self.max_counters[client].max(self.sessions[session].monitor.session.max_counter());
        for output in outputs {
            match output {
                Output::Send { to, round, operation } => {
                    for node in to.iter().map(NodeId::index) {
                        self.last_id += 1;
                        let queue = &mut self.sessions[session].queues[node];
                        queue.push_back(NodeRequest { id: self.last_id, round, operation });
                        if queue.len() == 1 {
                            self.send_first(session, node);
                        }
                    }
                }
                Output::Event(event) => self.on_event(session, event),
            }
        }
    }

    /// Drops the first request to this node, which was answered or timed out, and sends the next.
    fn send_next(&mut self, session: usize, node: usize) {
        self.sessions[session].queues[node].pop_front();
        self.send_first(session, node);
    }

    /// Sends the first queued request to this node.
    fn send_first(&mut self, session: usize, node: usize) {
        let Some(&request) = self.sessions[session].queues[node].front() else { return };
        let Scenario { loss_percent, late_percent, .. } = self.scenario;
        self.due.push((self.now + NODE_TIMEOUT, Scheduled::Timeout { session, node, request }));
        if self.random.percent(loss_percent) {
            return;
        }
        let late = self.random.percent(late_percent);
        let at = self.now + if late { self.random.below(MAX_DELAY) } else { self.random.below(3) };
        let reply_lost = self.random.percent(loss_percent);
        self.due.push((at, Scheduled::RequestArrives { session, node, request, reply_lost }));
    }

    fn on_event(&mut self, session: usize, event: Event) {
        match event {
            Event::Acquired { token, .. } => {
                self.wins += 1;
                if let Some(token) = token {
                    let largest = self.tokens.iter().copied().max().unwrap_or(0);
                    assert!(token.get() > largest, "token {token} after {:?}", self.tokens);
                    self.tokens.push(token.get());
                }
                let at = self.now + self.random.below(TTL * 2);
                self.due.push((at, Scheduled::WorkDone { session }));
                if self.random.percent(30) {
                    let ttl = Ttl::from_millis(TTL / 2 + self.random.below(2 * TTL)).unwrap_or(Ttl::MAX);
                    let now = self.time();
                    let outputs = self.sessions[session].monitor.handle(now, Input::Extend { ttl });
                    self.apply_outputs(session, outputs);
                }
            }
            Event::Failed(_) | Event::Released(_) => {
                let hosted = &mut self.sessions[session];
                let client = hosted.client;
                if !std::mem::replace(&mut hosted.begun_next, true) && self.now < WORKLOAD_END {
                    let at = self.now + 1 + self.random.below(20);
                    self.due.push((at, Scheduled::Begin { client }));
                }
            }
            Event::Extended { .. } | Event::NotExtended { .. } | Event::Lost(_) => {}
        }
    }

    /// Checks that at most one session has a valid lease.
    fn check(&self) {
        let now = self.time();
        let in_validity =
            |hosted: &&HostedSession| hosted.monitor.session.held().is_some_and(|(_, until)| now < until);
        let holders: Vec<_> = self.sessions.iter().filter(in_validity).collect();
        assert!(holders.len() <= 1, "at {now} {} sessions hold the lock", holders.len());
    }

    /// Checks that no key remains, except at nodes where a request timed out or a rejoin wrote copies.
    fn check_left_behind(&self) {
        for hosted in &self.sessions {
            let session = &hosted.monitor.session;
            assert!(session.is_done(), "{session:?}");
            for (node, Node { state, .. }) in self.nodes.iter().enumerate() {
                let left = state.lock.is_some_and(|(owner, _)| owner == session.owner());
                let is_excused = hosted.timed_out[node] || self.copied.contains(NodeId::new(node));
                assert!(!left || is_excused, "{} left behind at {node}", session.owner());
            }
        }
    }
}

prop_compose! {
    fn scenarios()(
        nodes in 1usize..=5,
        clients in 1usize..=3,
        classic in prop::bool::weighted(0.2),
        loss_percent in prop_oneof![Just(0u64), Just(5), Just(25)],
        late_percent in prop_oneof![Just(0u64), Just(10), Just(50)],
        wipes in prop::bool::weighted(0.3),
        extend in any::<bool>(),
    ) -> Scenario {
        // A wiped node votes again in classic mode, which is why there may be two holders there.
        let wipes = wipes && !classic;
        let mode = if classic { Mode::Classic } else { Mode::Fenced };
        Scenario { nodes, clients, mode, loss_percent, late_percent, wipes, extend }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, ..ProptestConfig::default() })]

    #[test]
    fn there_is_one_holder_tokens_grow_and_nothing_is_left_behind(
        scenario in scenarios(),
        random in prop::collection::vec(any::<u8>(), 1..400),
    ) {
        let mut world = World::new(scenario, random);
        world.run();
        world.check_left_behind();
    }
}

#[test]
fn without_faults_every_client_gets_the_lock_repeatedly() {
    for nodes in 1..=5 {
        let scenario = Scenario {
            nodes,
            clients: 3,
            mode: Mode::Fenced,
            loss_percent: 0,
            late_percent: 0,
            wipes: false,
            extend: true,
        };
        let mut world = World::new(scenario, (0..=255).map(|byte: u8| byte.wrapping_mul(37)).collect());
        world.run();
        world.check_left_behind();
        let won = |client| {
            let hosted =
                |hosted: &&HostedSession| hosted.client == client && !hosted.monitor.events().is_empty();
            let acquired =
                |hosted: &&HostedSession| matches!(hosted.monitor.events()[0], Event::Acquired { .. });
            world.sessions.iter().filter(hosted).filter(acquired).count()
        };
        assert!((0..3).all(|client| won(client) >= 2), "with {nodes} nodes {} wins", world.wins);
    }
}
