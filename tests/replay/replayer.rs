//! Drives the steps of a trace against real nodes, one message at a time, and compares what is
//! there after each step.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::{FirstStart, JoinOutcome, Mode};
use redfence_proto::invariants::{Violation, exclusion, release_safety, token_order};
use redfence_proto::lua::Script;
use redfence_proto::mutant::Mutants;
use redfence_proto::node::{NodeState, perform};
use redfence_proto::rejoin::node::Node;
use redfence_proto::scripts::NODE_RECORD;
use redfence_proto::{Drift, FencingToken, Operation, Owner, Request};
use redfence_testing::counterexample::{Action, Counterexample};
use redfence_testing::trace::{Fence, Moment, Protocol, Trace, Unit};

use crate::replay::client::{Client, NAME, Seen, StoppingClock};
use crate::replay::decode::{answered, asked, operation, reply, request, timeless};
use crate::replay::guarded::{Access, Shared};
use crate::replay::interceptor::Interceptor;
use crate::replay::record::{Recorder, StepReport};
use crate::replay::support::{Cluster, Options, RedisServer, Restart, Stopwatch, wait_until};

/// The bound on what should be so at once.
const SOON: Duration = Duration::from_secs(10);

/// Where nothing waits for time to pass: a life longer than any replay.
const NEVER: Duration = Duration::from_secs(20);

/// How a live run is to differ from the model's.
#[derive(Clone, Copy)]
pub(crate) struct Play {
    /// The property that the file is about.
    pub(crate) property: &'static str,
    /// What the guarded value checks; what the file says if not said.
    pub(crate) fence: Option<Fence>,
    /// A wiped node is given its old epoch and number 0 at once: "votes as if new".
    pub(crate) wiped_votes: bool,
    /// A paused client's clock stands still too.
    pub(crate) clock_stops: bool,
    /// Releases go out as a plain DEL.
    pub(crate) plain_delete: bool,
    /// What is otherwise than in the model after a step.
    pub(crate) otherwise: fn(usize, &mut Moment),
}

impl Play {
    pub(crate) const fn as_in_the_model(property: &'static str) -> Self {
        Self {
            property,
            fence: None,
            wiped_votes: false,
            clock_stops: false,
            plain_delete: false,
            otherwise: |_, _| {},
        }
    }
}

/// The machine was too busy for the pace of this run.
#[derive(Debug)]
struct Late;

/// What a run has shown.
pub(crate) struct Shown {
    pub(crate) trace: Trace,
    pub(crate) violations: Vec<Violation>,
    /// The guarded value at the end, and how many writes were accepted.
    pub(crate) value: u64,
    pub(crate) writes: u64,
    pub(crate) refusals: u64,
    /// Answers that were compared with the reference node's.
    pub(crate) compared: usize,
    /// What became of the clients once everything was let through.
    pub(crate) clients: Vec<Seen>,
}

/// Does the trace again. Where it counts on time: slower, if the machine was too busy.
pub(crate) fn play(file: &Counterexample, play: Play) -> Shown {
    let ticks = file.actions.contains(&Action::Tick);
    if !ticks {
        return Replayer::set(file, play, NEVER, false).run().expect("nothing waits for time");
    }
    for tick in [600, 1_200, 2_400, 9_600] {
        match Replayer::set(file, play, Duration::from_millis(tick), true).run() {
            Ok(shown) => return shown,
            Err(Late) => eprintln!("{}: too busy for ticks of {tick} ms", file.trace.scenario),
        }
    }
    panic!("the machine is too busy for ticks of 9.6 s");
}

struct Replayer<'a> {
    model: &'a Trace,
    actions: &'a [Action],
    fenced: bool,
    play: Play,
    tick: Duration,
    timed: bool,
    ticks: u32,
    nodes: Cluster,
    offsets: Vec<i64>,
    /// By client, then node.
    interceptors: Vec<Vec<Interceptor>>,
    clocks: Vec<Arc<StoppingClock>>,
    clients: Vec<Client>,
    guarded: Shared,
    /// The reference nodes, which must answer as the real ones do.
    reference: Vec<Node>,
    compared: usize,
    writes: u64,
    refusals: u64,
    violations: Vec<Violation>,
    /// Properties of the history that have been broken so far.
    broken: BTreeSet<String>,
    /// The largest token won when each client began, and the tokens won so far.
    before: Vec<Option<FencingToken>>,
    won: Vec<Option<FencingToken>>,
    recorder: Recorder,
    watch: Stopwatch,
}

impl<'a> Replayer<'a> {
    fn set(file: &'a Counterexample, play: Play, tick: Duration, timed: bool) -> Self {
        let Counterexample { trace: model, settings, actions } = file;
        let jumps = actions.iter().any(|action| matches!(action, Action::Jump(_) | Action::Expire(_)));
        let options = Options::default().in_memory();
        let options = if jumps { options.own_clock() } else { options };
        let nodes = Cluster::with(model.start.nodes.len(), &options);
        nodes.iter().for_each(load_scripts);
        let fenced = settings.protocol == Protocol::Fenced;
        if fenced {
            start_first(&nodes);
        }
        let interceptors: Vec<Vec<Interceptor>> = model
            .start
            .clients
            .iter()
            .map(|_| nodes.iter().map(|node| Interceptor::before(node.addr())).collect())
            .collect();
        let clocks: Vec<Arc<StoppingClock>> = interceptors.iter().map(|_| Arc::default()).collect();
        let time = Time::of(model, tick);
        let clients = interceptors.iter().zip(&clocks).map(|(interceptors, clock)| {
            let builder = DistributedLock::builder()
                .nodes(interceptors.iter().map(Interceptor::url))
                .mode(if fenced { Mode::Fenced } else { Mode::Classic })
                .ttl(time.ttl)
                .drift(Drift { rate_ppm: 0, fixed: time.margin })
                .node_timeout(time.ttl - time.margin)
                // Nobody acts but those whom the model has.
                .auto_join(false);
            let builder = if play.clock_stops { builder.clock(Arc::clone(clock) as Arc<_>) } else { builder };
            Client::start(builder.build().expect("a lock"))
        });
        let clients: Vec<Client> = clients.collect();
        let count = clients.len();
        let fence = play.fence.unwrap_or(settings.fence);
        let reference = nodes.iter().map(|node| if fenced { member_of(node) } else { Node::default() });
        let reference = reference.collect();
        Self {
            model,
            actions,
            fenced,
            play,
            tick,
            timed,
            ticks: 0,
            offsets: vec![0; nodes.len()],
            interceptors,
            clocks,
            clients,
            guarded: Shared::new(fence, count),
            reference,
            compared: 0,
            writes: 0,
            refusals: 0,
            violations: Vec::new(),
            broken: BTreeSet::new(),
            before: vec![None; count],
            won: vec![None; count],
            recorder: Recorder::new(model, time.ttl, time.margin),
            watch: Stopwatch::start(),
            nodes,
        }
    }

    fn run(mut self) -> Result<Shown, Late> {
        self.watch = Stopwatch::start();
        let start = self.look();
        self.recorder.begin(start);
        for (step, action) in self.model.steps.iter().zip(self.actions) {
            // The checks within a step hold only if it kept to the schedule.
            let report = catch_unwind(AssertUnwindSafe(|| self.does(step.number, *action)));
            self.in_time()?;
            let report = report.unwrap_or_else(|panic| resume_unwind(panic));
            let after = self.settled(step.number, &step.after);
            self.in_time()?;
            let arrived = self
                .interceptors
                .iter()
                .map(|interceptors| interceptors.iter().map(Interceptor::arrived).collect())
                .collect();
            self.recorder.step(report, step.fault, after, arrived);
        }
        Ok(self.end())
    }

    /// Everything passes now; whoever still waits hears what there is to hear.
    fn end(mut self) -> Shown {
        self.clients.iter_mut().for_each(Client::thaw);
        self.interceptors.iter().flatten().for_each(Interceptor::open);
        wait_until(SOON, || self.clients.iter().all(|client| client.seen().is_decided()));
        Shown {
            trace: self.recorder.finish(),
            violations: self.violations,
            value: self.guarded.value(),
            writes: self.writes,
            refusals: self.refusals,
            compared: self.compared,
            clients: self.clients.iter().map(Client::seen).collect(),
        }
    }

    /// Behind by more than half a tick, nothing that depends on time can be relied on.
    fn in_time(&self) -> Result<(), Late> {
        let late = self.watch.elapsed().saturating_sub(self.tick * self.ticks);
        if self.timed && late > self.tick / 2 { Err(Late) } else { Ok(()) }
    }

    fn does(&mut self, number: usize, action: Action) -> StepReport {
        let lane = |client: usize| self.model.start.clients[client].lane.clone();
        match action {
            Action::Begin { client } => {
                self.before[client] = self.won.iter().copied().flatten().max();
                self.clients[client].begin();
                for interceptor in &self.interceptors[client] {
                    let owner = operation(&interceptor.next_request())
                        .and_then(Operation::owner)
                        .expect("a request for the lock");
                    self.recorder.signs(owner, client);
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
                let access = self.guarded.read(client, self.token(client));
                self.refusals += u64::from(access == Access::Refused);
                StepReport::access(client, format!("{} reads the guarded value", lane(client)), access)
            }
            Action::Check(client) => {
                let held = self.clients[client].seen().lease.is_some_and(|lease| lease.is_held());
                assert!(held, "step {number}: {} looks, and its validity is over", lane(client));
                StepReport::new(format!(
                    "{} checks its lease: still valid; it is about to write",
                    lane(client)
                ))
            }
            Action::Write(client) => {
                let access = self.guarded.write(client, self.token(client));
                self.refusals += u64::from(access == Access::Refused);
                self.writes += u64::from(access != Access::Refused);
                if let Access::Damaged(violation) = access {
                    self.wrong(violation);
                }
                StepReport::access(client, format!("{} writes the guarded value", lane(client)), access)
            }
            Action::Release(client) => {
                self.clients[client].release();
                StepReport::new(format!("{} releases", lane(client)))
            }
            Action::Expire(node) | Action::Jump(node) => {
                self.jump(node);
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
                if matches!(action, Action::Stop(_)) && self.play.clock_stops {
                    self.clocks[client].stop();
                }
                StepReport::new(format!("{} is frozen", lane(client))).fault_of(lane(client), "pause")
            }
            Action::Resume(client) => {
                self.clocks[client].go_on();
                self.clients[client].thaw();
                StepReport::new(format!("{} resumes", lane(client)))
            }
            Action::Tick => {
                self.ticks += 1;
                let next = self.tick * self.ticks;
                std::thread::sleep(next.saturating_sub(self.watch.elapsed()));
                StepReport::new(format!("{} ms pass", self.tick.as_millis()))
            }
        }
    }

    /// Lets one request through to its node, and compares the answer with the reference's.
    fn execute(&mut self, client: usize, node: usize) -> StepReport {
        let interceptor = &self.interceptors[client][node];
        let mut heard = false;
        if !interceptor.has_request() && interceptor.has_answer() {
            // The model drops an answer that nobody waits for when the next request leaves. On a
            // connection it arrives first, and it must not be heard before nobody waits for it.
            wait_until(SOON, || self.clients[client].seen().is_decided());
            interceptor.deliver();
            heard = true;
        }
        let words = interceptor.next_request();
        let operation = operation(&words).expect("a request about the lock");
        let asks = request(operation);
        let lane = &self.model.start.clients[client].lane;
        let before = signed(&self.nodes[node]);
        if before.is_none() {
            self.reference[node].state.expire();
        }
        let plain = self.play.plain_delete && matches!(asks, Request::Release { .. });
        let exchange = interceptor.execute(plain.then_some(["DEL", NAME].as_slice()));
        assert_eq!(exchange.words, words, "the request that was looked at");
        let says = reply(asks, &exchange.answer).unwrap_or_else(|strange| panic!("{strange}"));
        if plain {
            self.reference[node].state.expire();
        } else {
            let expected = perform(&mut self.reference[node], operation, Mutants::NONE)
                .expect("a request without an obstacle");
            assert_eq!(
                timeless(asks, says),
                timeless(asks, expected),
                "node {node} answers {operation:?} otherwise than the reference"
            );
            self.compared += 1;
        }
        let after = signed(&self.nodes[node]);
        if let Err(violation) = release_safety(asks, before, after) {
            self.wrong(violation);
        }
        let sentence = format!(
            "node {node} executes {lane}'s {}: {}",
            asked(asks).trim_end_matches('?'),
            answered(says)
        );
        let damage = before.is_some() && before != asks.owner() && after.is_none();
        StepReport::new(sentence).executed(client, node, asks, says, heard).damages(damage, node)
    }

    fn jump(&mut self, node: usize) {
        let left = self.nodes[node].pttl(NAME);
        assert!(left > 0, "a key with a TTL at node {node}: {left}");
        self.offsets[node] += left + 1_000;
        self.nodes[node].shift_clock(self.offsets[node]);
        wait_until(SOON, || signed(&self.nodes[node]).is_none());
        self.reference[node].state.expire();
    }

    fn wipe(&mut self, node: usize) {
        let server = &self.nodes[node];
        let epoch: Option<u64> = server.ask(&["HGET", NODE_RECORD, "vote"]);
        server.restart(Restart::Empty);
        load_scripts(server);
        self.interceptors.iter().for_each(|interceptors| interceptors[node].node_restarted());
        self.reference[node] = Node::default();
        if let Some(epoch) = epoch.filter(|_| self.play.wiped_votes) {
            // No greeting takes the vote of a node that is trusted.
            let record =
                ["floor", "0", "high", "0", "version", "3", "restarts", "trusted", "incarnation", "another"];
            server.ask::<u64>(&[&["HSET", NODE_RECORD, "vote", &epoch.to_string()], &record[..]].concat());
            self.reference[node] = member_of(server);
        }
    }

    fn token(&self, client: usize) -> Option<FencingToken> {
        self.clients[client].seen().lease.and_then(|lease| lease.token())
    }

    fn wrong(&mut self, violation: Violation) {
        self.violations.push(violation);
        self.broken.insert(violation.property().to_owned());
    }

    /// The moment after a step, once it is what the model says: at once, or the replay fails.
    #[track_caller]
    fn settled(&mut self, step: usize, model: &Moment) -> Moment {
        let mut expected = model.clone();
        (self.play.otherwise)(step, &mut expected);
        let limit = if self.timed { self.tick / 2 } else { SOON };
        let watch = Stopwatch::start();
        loop {
            let live = self.look();
            let different =
                crate::replay::compare::differences(&expected, &live, self.play.property, self.fenced);
            if different.is_empty() || watch.elapsed() > limit {
                let shown = different.join("\n  ");
                assert!(
                    self.timed && self.in_time().is_err() || different.is_empty(),
                    "{} after step {step}:\n  {shown}",
                    self.model.scenario
                );
                return live;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// What is so now: leases by their own clocks, keys by the servers' own answers.
    fn look(&mut self) -> Moment {
        let seen: Vec<Seen> = self.clients.iter().map(Client::seen).collect();
        for (client, seen) in seen.iter().enumerate() {
            let token = seen.lease.as_ref().and_then(redfence::Lease::token);
            if let Some(token) = token.filter(|_| self.won[client].is_none()) {
                let issued = self.won.contains(&Some(token));
                self.won[client] = Some(token);
                if let Err(violation) = token_order(token, issued, self.before[client]) {
                    self.wrong(violation);
                }
            }
        }
        let believers = seen.iter().filter_map(|seen| seen.lease.as_ref()).filter(|lease| lease.is_held());
        let overlap = exclusion(believers.map(redfence::Lease::owner));
        let mut violated = self.broken.clone();
        if let Err(violation) = overlap {
            violated.insert(violation.property().to_owned());
            if !self.violations.iter().any(|known| known.property() == violation.property()) {
                self.violations.push(violation);
            }
        }
        let frozen: Vec<bool> = self.clients.iter().map(Client::is_frozen).collect();
        self.recorder.moment(&seen, &frozen, &self.guarded, &self.nodes, violated, self.watch.elapsed())
    }
}

/// TTL and margin of a replay.
struct Time {
    ttl: Duration,
    margin: Duration,
}

impl Time {
    fn of(model: &Trace, tick: Duration) -> Self {
        let ticks = |count: Option<u64>, otherwise: u64| {
            tick * u32::try_from(count.unwrap_or(otherwise)).expect("few ticks")
        };
        assert!(model.clock.unit != Unit::Microsecond, "a trace of the model");
        Self { ttl: ticks(model.clock.ttl, 3), margin: ticks(model.clock.margin, 1) }
    }
}

/// A node that has just been started knows no script; the first use of one would take two messages.
fn load_scripts(node: &RedisServer) {
    for script in Script::ALL {
        node.ask::<String>(&["SCRIPT", "LOAD", script.text()]);
    }
}

/// From number 0, as in the model.
fn start_first(nodes: &Cluster) {
    let locks = DistributedLock::builder().nodes(nodes.urls()).node_timeout(SOON).build().expect("a lock");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let joined = runtime.block_on(locks.init(FirstStart::default())).expect("Redis nodes");
    assert!(matches!(joined.outcome, JoinOutcome::Started { .. }), "{joined:?}");
    nodes.each(|node| node.ask::<u64>(&["HSET", NODE_RECORD, "floor", "0", "high", "0"]));
    assert_eq!(nodes.get(NAME), vec![None; nodes.len()]);
}

/// Who has signed the lock key of a node.
fn signed(node: &RedisServer) -> Option<Owner> {
    node.get(NAME).map(|text| text.parse().expect("an owner value"))
}

/// The reference in the state of a node that nobody has asked for the lock yet.
fn member_of(node: &RedisServer) -> Node {
    let (epoch, floor): (u64, u64) = node.ask(&["HMGET", NODE_RECORD, "vote", "floor"]);
    Node::new(NodeState::member(epoch, floor))
}
