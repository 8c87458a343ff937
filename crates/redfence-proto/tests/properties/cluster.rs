//! Whole clusters in virtual time: several clients, the node specification, and a network that loses, delays
//! and reorders messages.
//!
//! No clock drifts, so mutual exclusion must hold. Random choices come from a sequence of bytes that proptest
//! generates, shrinks and replays.

use std::collections::VecDeque;
use std::time::Duration;

use proptest::prelude::*;
use redfence_proto::join::{JoinOutcome, Step};
use redfence_proto::mutant::Mutants;
use redfence_proto::node::{NodeState, perform};
use redfence_proto::rejoin::node::Node;
use redfence_proto::rejoin::{Command, Rejoin, Response};
use redfence_proto::retry::Backoff;
use redfence_proto::session::{AutoExtend, Config, Event, Mode};
use redfence_proto::{
    Drift, Input, NodeId, NodeSet, Operation, Output, Owner, Quorum, Reply, Round, Timestamp, Ttl,
};

use super::join::settings;
use super::rules::Monitor;

const TTL: u64 = 40;
/// How long a host waits for one reply.
const NODE_TIMEOUT: u64 = 12;
/// The longest delay of a request, in milliseconds.
const LATEST: u64 = 30;
/// Clients begin new attempts until this time, in milliseconds.
const BUSY: u64 = 600;

/// A source of random choices that cycles through these bytes.
struct Tape {
    bytes: Vec<u8>,
    at: usize,
}

impl Tape {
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
struct Weather {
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
struct Question {
    number: u64,
    round: Round,
    operation: Operation,
}

enum Due {
    /// A node executes a request, and sends its reply.
    AtNode {
        session: usize,
        node: usize,
        question: Question,
        answer_lost: bool,
    },
    AtHost {
        session: usize,
        node: usize,
        question: Question,
        reply: Reply,
    },
    /// The host stops waiting for this reply.
    Unheard {
        session: usize,
        node: usize,
        question: Question,
    },
    /// The holder has done its work.
    Work {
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
    Resume,
}

/// A session, and the host's state for it.
struct Life {
    monitor: Monitor,
    client: usize,
    /// The requests to each node. Only the first is in flight.
    lanes: Vec<VecDeque<Question>>,
    /// Whether any request to each node has timed out.
    unheard: Vec<bool>,
    begun_next: bool,
}

struct World {
    weather: Weather,
    tape: Tape,
    now: u64,
    nodes: Vec<Node>,
    rejoin: Option<Rejoin<5>>,
    /// Nodes to which a rejoin has written entries.
    copied: NodeSet,
    lives: Vec<Life>,
    best: Vec<u64>,
    due: Vec<(u64, Due)>,
    questions: u64,
    tokens: Vec<u64>,
    wins: usize,
}

impl World {
    fn new(weather: Weather, tape: Vec<u8>) -> Self {
        let mut tape = Tape { bytes: tape, at: 0 };
        let nodes = (0..weather.nodes).map(|_| Node::new(NodeState::member(1, tape.below(4)))).collect();
        let mut world = Self {
            weather,
            tape,
            now: 0,
            nodes,
            rejoin: None,
            copied: NodeSet::EMPTY,
            lives: Vec::new(),
            best: vec![0; weather.clients],
            due: Vec::new(),
            questions: 0,
            tokens: Vec::new(),
            wins: 0,
        };
        for client in 0..weather.clients {
            let at = world.tape.below(5);
            world.due.push((at, Due::Begin { client }));
        }
        if weather.wipes {
            let at = world.tape.below(BUSY);
            world.due.push((at, Due::Wipe));
        }
        world
    }

    fn config(&self) -> Config {
        Config {
            quorum: Quorum::of(self.weather.nodes),
            mode: self.weather.mode,
            ttl: Ttl::from_millis(TTL).unwrap_or(Ttl::MAX),
            drift: Drift::default(),
            node_timeout: Duration::from_millis(NODE_TIMEOUT),
            extend: self.weather.extend.then_some(AutoExtend {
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
            assert!(at < 20 * BUSY, "it does not come to an end");
            self.pass(at);
            while let Some(index) = self.due.iter().position(|(when, _)| *when <= at) {
                let (_, due) = self.due.remove(index);
                self.does(due);
                self.check();
            }
            for session in 0..self.lives.len() {
                if self.wake_at(session).is_some_and(|when| when <= at) {
                    self.tell(session, Input::Wake);
                    self.check();
                }
            }
        }
    }

    fn next(&self) -> Option<u64> {
        let wakes = (0..self.lives.len()).filter_map(|session| self.wake_at(session));
        self.due.iter().map(|(at, _)| *at).chain(wakes).min().map(|at| at.max(self.now))
    }

    /// The session's timer, rounded up to a millisecond so that it never fires early.
    fn wake_at(&self, session: usize) -> Option<u64> {
        let monitor = &self.lives[session].monitor;
        monitor.session.poll_timeout(&monitor.config).map(|at| at.as_micros().div_ceil(1_000))
    }

    fn pass(&mut self, to: u64) {
        let millis = to - self.now;
        self.nodes.iter_mut().for_each(|node| node.advance(millis));
        self.now = to;
    }

    fn does(&mut self, due: Due) {
        match due {
            Due::Begin { client } => self.begin(client),
            Due::AtNode { session, node, question, answer_lost } => {
                let reply = perform(&mut self.nodes[node], question.operation, Mutants::NONE)
                    .unwrap_or(Reply::Refused);
                let at = self.now + self.tape.below(4);
                if !answer_lost {
                    self.due.push((at, Due::AtHost { session, node, question, reply }));
                }
            }
            Due::AtHost { session, node, question, reply } => {
                let awaited = self.lives[session].lanes[node].front() == Some(&question);
                self.tell(session, Input::Reply { node: NodeId::new(node), round: question.round, reply });
                if awaited {
                    self.ask_next(session, node);
                }
            }
            Due::Unheard { session, node, question } => {
                let life = &mut self.lives[session];
                if life.lanes[node].front() != Some(&question) {
                    return;
                }
                life.unheard[node] = true;
                let (node_id, round) = (NodeId::new(node), question.round);
                self.tell(session, Input::Reply { node: node_id, round, reply: Reply::Unknown });
                self.ask_next(session, node);
            }
            Due::Work { session } => self.tell(session, Input::Release),
            Due::Wipe => {
                let node = usize::try_from(self.tape.below(16)).unwrap_or(0) % self.weather.nodes;
                self.nodes[node] = Node::default();
                self.begin_rejoin();
            }
            Due::Command { node, command } => {
                if matches!(&command, Command::Write { entries, .. } if !entries.is_empty()) {
                    self.copied.insert(node);
                }
                let response = self.nodes[node.index()].execute(&command, 2, Mutants::NONE);
                let is_lost = self.now < BUSY && self.tape.percent(self.weather.loss_percent / 5);
                let (now, response) = (self.time(), if is_lost { Response::Failed } else { response });
                let step = self.rejoin.as_mut().and_then(|rejoin| rejoin.handle(now, node, response));
                self.follow_rejoin(step);
            }
            Due::Resume => {
                let now = self.time();
                let step = self.rejoin.as_mut().and_then(|rejoin| rejoin.wake(now));
                self.follow_rejoin(step);
            }
        }
    }

    fn begin_rejoin(&mut self) {
        self.questions += 1;
        let mut settings = settings(self.weather.nodes, 1 + self.questions);
        // A single node forgets its counters and the longest TTL, so the client's clock and memory stand in.
        (settings.plan.floor, settings.remembered) = (self.now * 1_000 + 1_000, 3 * TTL);
        let (rejoin, step) = Rejoin::new(settings, self.time());
        self.rejoin = Some(rejoin);
        self.follow_rejoin(Some(step));
    }

    fn follow_rejoin(&mut self, step: Option<Step>) {
        let (Some(step), Some(rejoin)) = (step, &self.rejoin) else { return };
        match step {
            Step::Ask(nodes) => {
                for node in nodes.iter() {
                    let at = self.now + self.tape.below(3);
                    self.due.push((at, Due::Command { node, command: rejoin.command(node) }));
                }
            }
            Step::Wait(until) => self.due.push((until.as_micros().div_ceil(1_000), Due::Resume)),
            // The next node fails only once all vote again.
            Step::Done(JoinOutcome::NotNeeded)
                if self.nodes.iter().all(|node| node.state.record.epoch.is_some()) =>
            {
                let at = self.now + 1 + self.tape.below(TTL);
                self.due.extend((at < BUSY).then_some((at, Due::Wipe)));
            }
            Step::Done(_) => self.begin_rejoin(),
        }
    }

    fn begin(&mut self, client: usize) {
        let owner = Owner::from_bits(self.lives.len() as u128 + 1);
        let monitor = Monitor::start(self.config(), owner, self.best[client] + 1, self.time());
        let first: Vec<_> = monitor.outputs.iter().map(|(_, output)| *output).collect();
        let nodes = self.weather.nodes;
        let lanes = (0..nodes).map(|_| VecDeque::new()).collect();
        self.lives.push(Life { monitor, client, lanes, unheard: vec![false; nodes], begun_next: false });
        self.follow(self.lives.len() - 1, first);
    }

    fn tell(&mut self, session: usize, input: Input) {
        let now = self.time();
        let outputs = self.lives[session].monitor.handle(now, input);
        self.follow(session, outputs);
    }

    fn follow(&mut self, session: usize, outputs: Vec<Output>) {
        let client = self.lives[session].client;
        self.best[client] = self.best[client].max(self.lives[session].monitor.session.best());
        for output in outputs {
            match output {
                Output::Send { to, round, request } => {
                    let Monitor { session: machine, config, .. } = &self.lives[session].monitor;
                    let operation = machine.operation(config, round, request);
                    for node in to.iter().map(NodeId::index) {
                        self.questions += 1;
                        let lane = &mut self.lives[session].lanes[node];
                        lane.push_back(Question { number: self.questions, round, operation });
                        if lane.len() == 1 {
                            self.ask(session, node);
                        }
                    }
                }
                Output::Event(event) => self.hear(session, event),
            }
        }
    }

    /// Drops the first request to this node, which was answered or timed out, and sends the next.
    fn ask_next(&mut self, session: usize, node: usize) {
        self.lives[session].lanes[node].pop_front();
        self.ask(session, node);
    }

    /// Sends the first queued request to this node.
    fn ask(&mut self, session: usize, node: usize) {
        let Some(&question) = self.lives[session].lanes[node].front() else { return };
        let Weather { loss_percent, late_percent, .. } = self.weather;
        self.due.push((self.now + NODE_TIMEOUT, Due::Unheard { session, node, question }));
        if self.tape.percent(loss_percent) {
            return;
        }
        let late = self.tape.percent(late_percent);
        let at = self.now + if late { self.tape.below(LATEST) } else { self.tape.below(3) };
        let answer_lost = self.tape.percent(loss_percent);
        self.due.push((at, Due::AtNode { session, node, question, answer_lost }));
    }

    fn hear(&mut self, session: usize, event: Event) {
        match event {
            Event::Acquired { token, .. } => {
                self.wins += 1;
                if let Some(token) = token {
                    let largest = self.tokens.iter().copied().max().unwrap_or(0);
                    assert!(token.get() > largest, "token {token} after {:?}", self.tokens);
                    self.tokens.push(token.get());
                }
                let at = self.now + self.tape.below(TTL * 2);
                self.due.push((at, Due::Work { session }));
                if self.tape.percent(30) {
                    let ttl = Ttl::from_millis(TTL / 2 + self.tape.below(2 * TTL)).unwrap_or(Ttl::MAX);
                    let now = self.time();
                    let outputs = self.lives[session].monitor.handle(now, Input::Extend { ttl });
                    self.follow(session, outputs);
                }
            }
            Event::Failed(_) | Event::Released(_) => {
                let life = &mut self.lives[session];
                let client = life.client;
                if !std::mem::replace(&mut life.begun_next, true) && self.now < BUSY {
                    let at = self.now + 1 + self.tape.below(20);
                    self.due.push((at, Due::Begin { client }));
                }
            }
            Event::Extended { .. } | Event::NotExtended { .. } | Event::Lost(_) => {}
        }
    }

    /// Checks that at most one session has a valid lease.
    fn check(&self) {
        let now = self.time();
        let in_validity = |life: &&Life| life.monitor.session.held().is_some_and(|(_, until)| now < until);
        let holders: Vec<_> = self.lives.iter().filter(in_validity).collect();
        assert!(holders.len() <= 1, "at {now} {} sessions hold the lock", holders.len());
    }

    /// Checks that no key remains, except at nodes where a request timed out or a rejoin wrote copies.
    fn check_left_behind(&self) {
        for life in &self.lives {
            let session = &life.monitor.session;
            assert!(session.is_done(), "{session:?}");
            for (node, Node { state, .. }) in self.nodes.iter().enumerate() {
                let left = state.lock.is_some_and(|(owner, _)| owner == session.owner());
                let is_excused = life.unheard[node] || self.copied.contains(NodeId::new(node));
                assert!(!left || is_excused, "{} left behind at {node}", session.owner());
            }
        }
    }
}

prop_compose! {
    fn weathers()(
        nodes in 1usize..=5,
        clients in 1usize..=3,
        classic in prop::bool::weighted(0.2),
        loss_percent in prop_oneof![Just(0u64), Just(5), Just(25)],
        late_percent in prop_oneof![Just(0u64), Just(10), Just(50)],
        wipes in prop::bool::weighted(0.3),
        extend in any::<bool>(),
    ) -> Weather {
        // A wiped node votes again in classic mode, which is why there may be two holders there.
        let wipes = wipes && !classic;
        let mode = if classic { Mode::Classic } else { Mode::Fenced };
        Weather { nodes, clients, mode, loss_percent, late_percent, wipes, extend }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 600, ..ProptestConfig::default() })]

    #[test]
    fn there_is_one_holder_tokens_grow_and_nothing_is_left_behind(
        weather in weathers(),
        tape in prop::collection::vec(any::<u8>(), 1..400),
    ) {
        let mut world = World::new(weather, tape);
        world.run();
        world.check_left_behind();
    }
}

#[test]
fn in_fair_weather_every_client_gets_the_lock_again_and_again() {
    for nodes in 1..=5 {
        let weather = Weather {
            nodes,
            clients: 3,
            mode: Mode::Fenced,
            loss_percent: 0,
            late_percent: 0,
            wipes: false,
            extend: true,
        };
        let mut world = World::new(weather, (0..=255).map(|byte: u8| byte.wrapping_mul(37)).collect());
        world.run();
        world.check_left_behind();
        let won = |client| {
            let life = |life: &&Life| life.client == client && !life.monitor.events().is_empty();
            let acquired = |life: &&Life| matches!(life.monitor.events()[0], Event::Acquired { .. });
            world.lives.iter().filter(life).filter(acquired).count()
        };
        assert!((0..3).all(|client| won(client) >= 2), "with {nodes} nodes {} wins", world.wins);
    }
}
