//! Performs the steps of a trace on real nodes, and compares the state with the model's after each.

use std::assert_matches;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::{FirstStart, JoinOutcome, Mode};
use redfence_proto::mutant::Mutants;
use redfence_proto::node::keys::NODE_RECORD;
use redfence_proto::node::lua::Script;
use redfence_proto::node::{NodeState, apply};
use redfence_proto::redlock::Operation;
use redfence_proto::redlock::invariants::{Violation, exclusion, operation_safety, token_order};
use redfence_proto::rejoin::node::Node;
use redfence_proto::{Drift, FencingToken, Owner};
use redfence_testing::counterexample::{Action, Counterexample};
use redfence_testing::trace::{Fence, Moment, Protocol, Trace, Unit};

use crate::replay::client::{Client, ClientStatus, LOCK_NAME, StoppableClock};
use crate::replay::counter::{AccessOutcome, FencedCounter};
use crate::replay::decode::{
    decode_operation, decode_reply, reply_label, request_label, without_remaining_ttl,
};
use crate::replay::interceptor::Interceptor;
use crate::replay::record::{Recorder, StepReport};
use crate::replay::support::{
    Cluster, Deadline, Options, RedisServer, Restart, SHORT_DEADLINE, Stopwatch, wait_until,
};

/// The node timeout of the client that bootstraps the nodes.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(10);

/// The tick length for traces without ticks. It makes the TTL longer than any replay.
const LONG_TICK: Duration = Duration::from_secs(20);

/// How a live run is to differ from the model's.
#[derive(Clone, Copy)]
pub(crate) struct ReplayOptions {
    /// The property that the counterexample concerns.
    pub(crate) property: &'static str,
    /// Overrides which accesses the counter fences.
    pub(crate) fence: Option<Fence>,
    /// The clients use the fenced protocol, although the model's are classic.
    pub(crate) adds_tokens: bool,
    /// A wiped node immediately votes again, with its old epoch and a counter of 0.
    pub(crate) wiped_node_votes: bool,
    /// Pausing a client also stops its clock.
    pub(crate) clock_stops: bool,
    /// Releases go out as a plain DEL.
    pub(crate) plain_delete: bool,
    /// Adjusts the expected state after a step, where it should differ from the model's.
    pub(crate) adjust_expected: fn(usize, &mut Moment),
}

impl ReplayOptions {
    pub(crate) const fn as_in_the_model(property: &'static str) -> Self {
        Self {
            property,
            fence: None,
            adds_tokens: false,
            wiped_node_votes: false,
            clock_stops: false,
            plain_delete: false,
            adjust_expected: |_, _| {},
        }
    }
}

/// The machine was too busy to keep up with the ticks.
#[derive(Debug)]
struct BehindSchedule;

pub(crate) struct ReplayResult {
    pub(crate) trace: Trace,
    pub(crate) violations: Vec<Violation>,
    /// The guarded value at the end, and how many writes were accepted.
    pub(crate) value: u64,
    pub(crate) writes: u64,
    pub(crate) refusals: u64,
    /// The number of replies that were compared with the specification's.
    pub(crate) replies_compared: usize,
    /// The state of the clients after all held messages were delivered.
    pub(crate) clients: Vec<ClientStatus>,
}

/// Replays a counterexample. A timed one is repeated with longer ticks if the machine was too busy.
pub(crate) fn run_replay(file: &Counterexample, options: ReplayOptions) -> ReplayResult {
    let ticks = file.actions.contains(&Action::Tick);
    if !ticks {
        return Replayer::new(file, options, LONG_TICK, false).run().expect("nothing waits for time");
    }
    for tick in [600, 1_200, 2_400, 9_600] {
        match Replayer::new(file, options, Duration::from_millis(tick), true).run() {
            Ok(result) => return result,
            Err(BehindSchedule) => eprintln!("{}: too busy for ticks of {tick} ms", file.trace.scenario),
        }
    }
    panic!("the machine is too busy for ticks of 9.6 s");
}

struct Replayer<'a> {
    model: &'a Trace,
    actions: &'a [Action],
    fenced: bool,
    options: ReplayOptions,
    tick: Duration,
    timed: bool,
    ticks: u32,
    nodes: Cluster,
    clock_offsets: Vec<i64>,
    /// By client, then node.
    interceptors: Vec<Vec<Interceptor>>,
    clocks: Vec<Arc<StoppableClock>>,
    clients: Vec<Client>,
    counter: FencedCounter,
    /// The executable specification of each node, whose replies the real node must match.
    specification: Vec<Node>,
    replies_compared: usize,
    writes: u64,
    refusals: u64,
    violations: Vec<Violation>,
    /// Properties of the history that have been broken so far.
    broken: BTreeSet<String>,
    /// For each client, the largest token that was won before it started.
    max_token_at_start: Vec<Option<FencingToken>>,
    /// The token that each client has won.
    tokens: Vec<Option<FencingToken>>,
    recorder: Recorder,
    stopwatch: Stopwatch,
}

impl<'a> Replayer<'a> {
    fn new(file: &'a Counterexample, options: ReplayOptions, tick: Duration, timed: bool) -> Self {
        let Counterexample { trace: model, settings, actions } = file;
        let jumps = actions.iter().any(|action| matches!(action, Action::Jump(_) | Action::Expire(_)));
        let server_options = Options::default();
        let server_options = if jumps { server_options.own_clock() } else { server_options };
        let nodes = Cluster::with(model.start.nodes.len(), &server_options);
        nodes.iter().for_each(load_scripts);
        let fenced = settings.protocol == Protocol::Fenced || options.adds_tokens;
        if fenced {
            bootstrap(&nodes);
        }
        let interceptors: Vec<Vec<Interceptor>> = model
            .start
            .clients
            .iter()
            .map(|_| nodes.iter().map(|node| Interceptor::in_front_of(node.addr())).collect())
            .collect();
        let clocks: Vec<Arc<StoppableClock>> = interceptors.iter().map(|_| Arc::default()).collect();
        let timing = Timing::of(model, tick);
        let clients = interceptors.iter().zip(&clocks).map(|(interceptors, clock)| {
            let builder = DistributedLock::builder()
                .nodes(interceptors.iter().map(Interceptor::url))
                .mode(if fenced { Mode::Fenced } else { Mode::Classic })
                .ttl(timing.ttl)
                .drift(Drift { rate_ppm: 0, fixed: timing.margin })
                .node_timeout(timing.ttl - timing.margin)
                // The model has no rejoins in these traces.
                .auto_join(false);
            let builder =
                if options.clock_stops { builder.clock(Arc::clone(clock) as Arc<_>) } else { builder };
            Client::start(builder.build().expect("a lock"))
        });
        let clients: Vec<Client> = clients.collect();
        let count = clients.len();
        let fence = options.fence.unwrap_or(settings.fence);
        let specification =
            nodes.iter().map(|node| if fenced { specification_of(node) } else { Node::default() });
        let specification = specification.collect();
        Self {
            model,
            actions,
            fenced,
            options,
            tick,
            timed,
            ticks: 0,
            clock_offsets: vec![0; nodes.len()],
            interceptors,
            clocks,
            clients,
            counter: FencedCounter::new(fence, count),
            specification,
            replies_compared: 0,
            writes: 0,
            refusals: 0,
            violations: Vec::new(),
            broken: BTreeSet::new(),
            max_token_at_start: vec![None; count],
            tokens: vec![None; count],
            recorder: Recorder::new(model, timing.ttl, timing.margin),
            stopwatch: Stopwatch::start(),
            nodes,
        }
    }

    fn run(mut self) -> Result<ReplayResult, BehindSchedule> {
        self.stopwatch = Stopwatch::start();
        let start = self.observe();
        self.recorder.begin(start);
        for (step, action) in self.model.steps.iter().zip(self.actions) {
            // The checks within a step hold only if it kept to the schedule.
            let report = catch_unwind(AssertUnwindSafe(|| self.perform(step.number, *action)));
            self.check_on_schedule()?;
            let report = report.unwrap_or_else(|panic| resume_unwind(panic));
            let after = self.await_state(step.number, &step.after);
            self.check_on_schedule()?;
            let arrived = self
                .interceptors
                .iter()
                .map(|interceptors| interceptors.iter().map(Interceptor::arrived).collect())
                .collect();
            self.recorder.step(report, step.fault, after, arrived);
        }
        Ok(self.finish())
    }

    /// Resumes all clients, delivers all messages, and waits for the attempts to end.
    fn finish(mut self) -> ReplayResult {
        self.clients.iter_mut().for_each(Client::thaw);
        self.interceptors.iter().flatten().for_each(Interceptor::open);
        wait_until(SHORT_DEADLINE, || self.clients.iter().all(|client| client.status().is_decided()));
        ReplayResult {
            trace: self.recorder.finish(),
            violations: self.violations,
            value: self.counter.value(),
            writes: self.writes,
            refusals: self.refusals,
            replies_compared: self.replies_compared,
            clients: self.clients.iter().map(Client::status).collect(),
        }
    }

    /// Fails if the replay is more than half a tick behind, which makes timed checks unreliable.
    fn check_on_schedule(&self) -> Result<(), BehindSchedule> {
        let late = self.stopwatch.elapsed().saturating_sub(self.tick * self.ticks);
        if self.timed && late > self.tick / 2 { Err(BehindSchedule) } else { Ok(()) }
    }

    fn perform(&mut self, number: usize, action: Action) -> StepReport {
        let lane = |client: usize| self.model.start.clients[client].lane.clone();
        match action {
            Action::Begin { client } => {
                self.max_token_at_start[client] = self.tokens.iter().copied().flatten().max();
                self.clients[client].begin();
                for interceptor in &self.interceptors[client] {
                    let owner = decode_operation(&interceptor.next_request())
                        .map(Operation::owner)
                        .expect("a request for the lock");
                    self.recorder.register_owner(owner, client);
                }
                StepReport::new(format!("{} starts: asks every node for the lock", lane(client)))
                    .begins(client)
            }
            Action::Execute { client, node } => self.execute(client, node),
            Action::Deliver { client, node } => {
                self.interceptors[client][node].deliver();
                let report = StepReport::new(format!("{} receives from node {node}", lane(client)));
                report.delivered(client, node)
            }
            Action::Read(client) => {
                let access = self.counter.read(client, self.token(client));
                self.refusals += u64::from(access == AccessOutcome::Refused);
                StepReport::access(client, format!("{} reads the guarded value", lane(client)), access)
            }
            Action::Check(client) => {
                let held = self.clients[client].status().lease.is_some_and(|lease| lease.is_held());
                assert!(held, "step {number}: {} looks, and its validity is over", lane(client));
                StepReport::new(format!(
                    "{} checks its lease: still valid; it is about to write",
                    lane(client)
                ))
            }
            Action::Write(client) => {
                let access = self.counter.write(client, self.token(client));
                self.refusals += u64::from(access == AccessOutcome::Refused);
                self.writes += u64::from(access != AccessOutcome::Refused);
                if let AccessOutcome::LostUpdate(violation) = access {
                    self.record_violation(violation);
                }
                StepReport::access(client, format!("{} writes the guarded value", lane(client)), access)
            }
            Action::Release(client) => {
                self.clients[client].release();
                StepReport::new(format!("{} releases", lane(client)))
            }
            Action::Expire(node) | Action::Jump(node) => {
                self.jump_clock(node);
                StepReport::new(format!("node {node}'s clock is set forward, past its key's expiry"))
                    .fault(node, "clock jump")
            }
            Action::Wipe(node) => {
                self.wipe(node);
                StepReport::new(format!("node {node} is killed and starts again without its data"))
                    .fault(node, "empty restart")
            }
            Action::Pause(client) | Action::Stop(client) => {
                self.clients[client].freeze();
                if matches!(action, Action::Stop(_)) && self.options.clock_stops {
                    self.clocks[client].stop();
                }
                StepReport::new(format!("{} is frozen", lane(client))).fault_of(lane(client), "pause")
            }
            Action::Resume(client) => {
                self.clocks[client].resume();
                self.clients[client].thaw();
                StepReport::new(format!("{} resumes", lane(client)))
            }
            Action::Tick => {
                self.ticks += 1;
                let next = self.tick * self.ticks;
                std::thread::sleep(next.saturating_sub(self.stopwatch.elapsed()));
                StepReport::new(format!("{} ms pass", self.tick.as_millis()))
            }
        }
    }

    /// Passes one request to its node, and compares the reply with the specification's.
    fn execute(&mut self, client: usize, node: usize) -> StepReport {
        let interceptor = &self.interceptors[client][node];
        let mut was_delivered = false;
        if !interceptor.has_request() && interceptor.has_reply() {
            // The model drops an obsolete reply when the next request is sent. A real connection must deliver
            // it first, but only after the attempt has ended, so that it has no effect.
            wait_until(SHORT_DEADLINE, || self.clients[client].status().is_decided());
            interceptor.deliver();
            was_delivered = true;
        }
        let words = interceptor.next_request();
        let operation = decode_operation(&words).expect("a request about the lock");
        let lane = &self.model.start.clients[client].lane;
        let before = key_owner(&self.nodes[node]);
        if before.is_none() {
            self.specification[node].state.expire();
        }
        let plain = self.options.plain_delete
            && matches!(operation, Operation::Release { .. } | Operation::End { .. });
        let exchange = interceptor.execute(plain.then_some(["DEL", LOCK_NAME].as_slice()));
        assert_eq!(exchange.words, words, "the request that was looked at");
        let reply = decode_reply(operation, &exchange.reply).unwrap_or_else(|error| panic!("{error}"));
        if plain {
            self.specification[node].state.expire();
        } else {
            let expected = apply(&mut self.specification[node], operation, Mutants::NONE)
                .expect("a request without an obstacle");
            assert_eq!(
                without_remaining_ttl(reply),
                without_remaining_ttl(expected),
                "node {node} answers {operation:?} otherwise than the reference"
            );
            self.replies_compared += 1;
        }
        let after = key_owner(&self.nodes[node]);
        if let Err(violation) = operation_safety(operation, before, after) {
            self.record_violation(violation);
        }
        let sentence = format!(
            "node {node} executes {lane}'s {}: {}",
            request_label(operation).trim_end_matches('?'),
            reply_label(reply)
        );
        let deletes_foreign_key = before.is_some() && before != Some(operation.owner()) && after.is_none();
        StepReport::new(sentence)
            .executed(client, node, operation, reply, was_delivered)
            .lost_key(deletes_foreign_key, node)
    }

    fn jump_clock(&mut self, node: usize) {
        let left = self.nodes[node].pttl(LOCK_NAME);
        assert!(left > 0, "a key with a TTL at node {node}: {left}");
        self.clock_offsets[node] += left + 1_000;
        self.nodes[node].shift_clock(self.clock_offsets[node]);
        wait_until(SHORT_DEADLINE, || key_owner(&self.nodes[node]).is_none());
        self.specification[node].state.expire();
    }

    fn wipe(&mut self, node: usize) {
        let server = &self.nodes[node];
        let epoch: Option<u64> = server.ask(&["HGET", NODE_RECORD, "vote"]);
        server.restart(Restart::Empty);
        load_scripts(server);
        self.interceptors.iter().for_each(|interceptors| interceptors[node].node_restarted());
        self.specification[node] = Node::default();
        if let Some(epoch) = epoch.filter(|_| self.options.wiped_node_votes) {
            // With trusted restarts, the handshake does not remove the node's vote.
            let record =
                ["floor", "0", "high", "0", "version", "3", "restarts", "trusted", "incarnation", "another"];
            server.ask::<u64>(&[&["HSET", NODE_RECORD, "vote", &epoch.to_string()], &record[..]].concat());
            self.specification[node] = specification_of(server);
        }
    }

    fn token(&self, client: usize) -> Option<FencingToken> {
        self.clients[client].status().lease.and_then(|lease| lease.token())
    }

    fn record_violation(&mut self, violation: Violation) {
        self.violations.push(violation);
        self.broken.insert(violation.property().to_owned());
    }

    /// Waits until the live state matches the model's after this step, and returns it. Panics on a timeout,
    /// unless the replay is behind schedule.
    #[track_caller]
    fn await_state(&mut self, step: usize, model: &Moment) -> Moment {
        let mut expected = model.clone();
        (self.options.adjust_expected)(step, &mut expected);
        let deadline = Deadline::after(if self.timed { self.tick / 2 } else { SHORT_DEADLINE });
        loop {
            let live = self.observe();
            let has_counters = self.fenced && !self.options.adds_tokens;
            let differences =
                crate::replay::compare::differences(&expected, &live, self.options.property, has_counters);
            if differences.is_empty() || deadline.has_passed() {
                let text = differences.join("\n  ");
                assert!(
                    self.timed && self.check_on_schedule().is_err() || differences.is_empty(),
                    "{} after step {step}:\n  {text}",
                    self.model.scenario
                );
                return live;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Reads the leases from the clients and the keys from the servers, and checks token order and exclusion.
    fn observe(&mut self) -> Moment {
        let status: Vec<ClientStatus> = self.clients.iter().map(Client::status).collect();
        for (client, status) in status.iter().enumerate() {
            let token = status.lease.as_ref().and_then(redfence::Lease::token);
            if let Some(token) = token.filter(|_| self.tokens[client].is_none()) {
                let issued = self.tokens.contains(&Some(token));
                self.tokens[client] = Some(token);
                if let Err(violation) = token_order(token, issued, self.max_token_at_start[client]) {
                    self.record_violation(violation);
                }
            }
        }
        let holders =
            status.iter().filter_map(|status| status.lease.as_ref()).filter(|lease| lease.is_held());
        let overlap = exclusion(holders.map(redfence::Lease::owner));
        let mut violated = self.broken.clone();
        if let Err(violation) = overlap {
            violated.insert(violation.property().to_owned());
            if !self.violations.iter().any(|known| known.property() == violation.property()) {
                self.violations.push(violation);
            }
        }
        let frozen: Vec<bool> = self.clients.iter().map(Client::is_frozen).collect();
        self.recorder.moment(&status, &frozen, &self.counter, &self.nodes, violated, self.stopwatch.elapsed())
    }
}

/// The TTL and the drift margin of a replay.
struct Timing {
    ttl: Duration,
    margin: Duration,
}

impl Timing {
    fn of(model: &Trace, tick: Duration) -> Self {
        let ticks = |count: Option<u64>, default: u64| {
            tick * u32::try_from(count.unwrap_or(default)).expect("few ticks")
        };
        assert!(model.clock.unit != Unit::Microsecond, "a trace of the model");
        Self { ttl: ticks(model.clock.ttl, 3), margin: ticks(model.clock.margin, 1) }
    }
}

/// Preloads the scripts, because otherwise the first use of each would take two requests.
fn load_scripts(node: &RedisServer) {
    for script in Script::ALL {
        node.ask::<String>(&["SCRIPT", "LOAD", script.text()]);
    }
}

/// Bootstraps the nodes with counters of 0, as in the model.
fn bootstrap(nodes: &Cluster) {
    let locks = DistributedLock::builder()
        .nodes(nodes.urls())
        .node_timeout(BOOTSTRAP_TIMEOUT)
        .build()
        .expect("a lock");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let joined = runtime.block_on(locks.admin().init(FirstStart::default())).expect("Redis nodes");
    assert_matches!(joined.outcome, JoinOutcome::Started { .. }, "{joined:?}");
    nodes.each(|node| node.ask::<u64>(&["HSET", NODE_RECORD, "floor", "0", "high", "0"]));
    assert_eq!(nodes.get(LOCK_NAME), vec![None; nodes.len()]);
}

fn key_owner(node: &RedisServer) -> Option<Owner> {
    node.get(LOCK_NAME).map(|text| text.parse().expect("an owner value"))
}

/// The specification's state for a voting node that has not granted the lock yet.
fn specification_of(node: &RedisServer) -> Node {
    let (epoch, floor): (u64, u64) = node.ask(&["HMGET", NODE_RECORD, "vote", "floor"]);
    Node::new(NodeState::member(epoch, floor))
}
