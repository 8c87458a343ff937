//! The world: nodes, workers and a memory, on links and clocks that can be made to fail.
//!
//! Nothing here is random but what turmoil draws from the world's seed (latencies, losses) and what
//! the marked points of a worker draw. *What* fails and when is said from outside, by a swarm or by
//! a script: see [`World`]. Everything that happens goes to the [`Log`](log::Log).

pub(crate) mod call;
pub(crate) mod capture;
pub(crate) mod clock;
mod copies;
mod links;
pub(crate) mod log;
pub(crate) mod memory;
pub(crate) mod pause;
pub(crate) mod resp;
pub(crate) mod stateless;
pub(crate) mod store;
pub(crate) mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redfence::node::{EmbeddedNode, NodeOptions, Snapshot};
use redfence_proto::lua::TOMBSTONE_PREFIX;
use redfence_proto::scripts::NODE_RECORD;
use redfence_proto::{NodeId, Owner};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::{TcpListener, TcpStream};

use capture::{Capture, GrantErrors, Muffle, Muffled, Tap};
use clock::{EPOCH_MICROS, HostClock, TrueTime, WorkerClock, micros};
use links::Straggle;
use log::{Log, What};
use memory::Store;
use pause::{PausableStream, PauseSwitch};
use resp::Frame;
use worker::{Job, LockSettings, Worker};

/// Where nodes and the memory listen.
pub(crate) const PORT: u16 = 6379;

/// Which host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Host {
    Node(u8),
    Worker(u8),
    Memory,
}

impl Host {
    /// The host that is called so.
    fn named(name: &str) -> Option<Self> {
        match name.split_once('-') {
            Some(("worker", index)) => index.parse().ok().map(Self::Worker),
            Some(("node", index)) => index.parse().ok().map(Self::Node),
            _ => Some(Self::Memory).filter(|host| host.to_string() == name),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(index) => write!(f, "node-{index}"),
            Self::Worker(index) => write!(f, "worker-{index}"),
            Self::Memory => f.write_str("memory"),
        }
    }
}

/// A node's clock as the node is told it.
fn node_millis(clock: &HostClock) -> u64 {
    (EPOCH_MICROS + clock.now()) / 1_000
}

/// The same at another true time.
pub(crate) fn node_millis_at(clock: &HostClock, time: u64) -> u64 {
    (EPOCH_MICROS + clock.at(time)) / 1_000
}

/// How a world is built.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Shape {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) workers: usize,
    pub(crate) lock: LockSettings,
    /// One step. No message takes less, so that no answer comes before its question.
    pub(crate) tick: Duration,
    /// The slowest message.
    pub(crate) latency: Duration,
    /// How quickly the share of slow messages falls: the rate of an exponential distribution over
    /// the whole range.
    pub(crate) latency_curve: f64,
    /// How the workers' lists of nodes differ.
    pub(crate) lists: Lists,
}

/// Every worker must know the same nodes, in any order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lists {
    Same,
    /// Every worker's list begins with another node.
    Turned,
    /// And each worker's host has a program that nobody has told of two of the five nodes.
    Outdated,
}

impl Shape {
    /// The node that a worker calls so.
    pub(crate) fn node(&self, worker: Host, id: NodeId) -> Host {
        let first = match worker {
            Host::Worker(index) if self.lists != Lists::Same => usize::from(index),
            _ => 0,
        };
        Host::Node(((id.index() + first) % self.nodes) as u8)
    }
}

/// A world that runs. Between two steps its faults can be changed; see the methods of `links` for
/// the network.
pub(crate) struct World {
    pub(crate) shape: Shape,
    pub(crate) log: Log,
    pub(crate) time: TrueTime,
    pub(crate) store: Store,
    sim: turmoil::Sim<'static>,
    nodes: Vec<EmbeddedNode>,
    clocks: BTreeMap<Host, HostClock>,
    switches: BTreeMap<Host, PauseSwitch>,
    down: BTreeSet<Host>,
    straggles: Vec<Straggle>,
    votes: Votes,
    /// What becomes of the notifications of each node.
    muffles: Vec<Muffle>,
    /// Whoever is in the middle of a join.
    joiner: Joiner,
    grant_errors: GrantErrors,
    /// The data that a node had once, if somebody has kept them.
    saved: BTreeMap<u8, Snapshot>,
    /// Nodes whose server goes on when they start again: only its connections were broken.
    unbroken: Arc<AtomicU64>,
}

/// The worker that asked last for a step of a join.
pub(crate) type Joiner = Arc<Mutex<Option<Host>>>;

/// What the nodes have said of themselves last.
#[derive(Clone, Default)]
pub(crate) struct Votes(Arc<Mutex<Vec<Vote>>>);

#[derive(Clone, Default)]
struct Vote {
    epoch: Option<u64>,
    /// Its numbers may be gone, and it has not joined since.
    is_lost: bool,
}

impl Votes {
    fn all(&self) -> MutexGuard<'_, Vec<Vote>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn told(&self, node: Host, epoch: Option<u64>) {
        let Host::Node(index) = node else { return };
        let vote = &mut self.all()[usize::from(index)];
        vote.is_lost &= epoch.is_none();
        vote.epoch = epoch;
    }

    fn ended(&self, index: u8, is_lost: bool) {
        let vote = &mut self.all()[usize::from(index)];
        *vote = Vote { epoch: None, is_lost: vote.is_lost || is_lost };
    }

    /// Whether all nodes vote, in one epoch.
    pub(crate) fn are_united(&self) -> bool {
        let all = self.all();
        all.iter().all(|vote| vote.epoch.is_some() && vote.epoch == all[0].epoch)
    }
}

impl World {
    /// Builds it; every worker's process runs `job`, at its start and at each restart.
    pub(crate) fn new(shape: Shape, job: &Job) -> Self {
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(shape.seed)
            .epoch(UNIX_EPOCH + Duration::from_micros(EPOCH_MICROS))
            .simulation_duration(Duration::from_secs(1 << 30))
            .tick_duration(shape.tick)
            .min_message_latency(shape.tick)
            .max_message_latency(shape.latency.max(shape.tick))
            .repair_rate(0.3)
            .tcp_capacity(4096)
            .enable_random_order();
        let sim = builder.build();
        sim.set_message_latency_curve(shape.latency_curve);
        let time = TrueTime::default();
        let log = Log::new(&time);
        let mut world = Self {
            shape,
            log,
            time,
            store: Store::default(),
            sim,
            nodes: Vec::new(),
            clocks: BTreeMap::new(),
            switches: BTreeMap::new(),
            down: BTreeSet::new(),
            straggles: Vec::new(),
            votes: Votes::default(),
            muffles: Vec::new(),
            joiner: Joiner::default(),
            grant_errors: GrantErrors::default(),
            saved: BTreeMap::new(),
            unbroken: Arc::default(),
        };
        let mut seeds = fastrand::Rng::with_seed(shape.seed ^ 0x5eed);
        for index in 0..shape.nodes {
            world.add_node(Host::Node(index as u8), seeds.u64(..));
        }
        let (store, log) = (world.store.clone(), world.log.clone());
        world.sim.host(Host::Memory.to_string(), move || memory::serve(store.clone(), log.clone()));
        let owners = Arc::new(AtomicU64::new(0));
        for index in 0..shape.workers {
            world.add_worker(Host::Worker(index as u8), &owners, seeds.u64(..), job);
        }
        world
    }

    /// A clock and a pause switch of its own.
    fn equip(&mut self, host: Host, seed: u64) -> (HostClock, PauseSwitch) {
        let clock = HostClock::new(&self.time, 0);
        let log = self.log.clone();
        let switch = PauseSwitch::new(&self.time, Some(clock.clone()), seed, move |pause| {
            log.add(host, What::Paused(pause))
        });
        self.clocks.insert(host, clock.clone());
        self.switches.insert(host, switch.clone());
        (clock, switch)
    }

    fn add_node(&mut self, host: Host, seed: u64) {
        let (clock, switch) = self.equip(host, seed);
        let own = clock.clone();
        let options = NodeOptions::new().clock(move || node_millis(&own)).seed(seed);
        #[cfg(feature = "mutants")]
        let options = options.mutants(self.shape.lock.mutants);
        let node = EmbeddedNode::new(&options);
        // Fails only on a log file, and there is none.
        let node = node.expect("a node in memory");
        self.nodes.push(node.clone());
        let (index, muffle) = (self.nodes.len() - 1, Muffle::default());
        self.votes.all().push(Vote::default());
        self.muffles.push(muffle.clone());
        let tap = Tap {
            node: host,
            clock: clock.clone(),
            log: self.log.clone(),
            votes: self.votes.clone(),
            muffle,
            joiner: Arc::clone(&self.joiner),
            grant_errors: Arc::clone(&self.grant_errors),
        };
        let connections = Arc::new(AtomicU64::new(0));
        let unbroken = Arc::clone(&self.unbroken);
        self.sim.host(host.to_string(), move || {
            let (node, switch, tap) = (node.clone(), switch.clone(), tap.clone());
            let connections = Arc::clone(&connections);
            let goes_on = unbroken.fetch_and(!(1 << index), Ordering::Relaxed) >> index & 1 == 1;
            async move {
                if !goes_on {
                    node.restart()?;
                }
                // The node has looked at its clock, and keys whose time had passed are gone.
                tap.log.add(host, What::Touched(node_millis(&tap.clock)));
                let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
                serve_all(&listener, |stream| {
                    let number = connections.fetch_add(1, Ordering::Relaxed);
                    let from = peer(&stream);
                    let stream = PausableStream::new(stream, &switch);
                    let stream = Capture::new(stream, &tap, number, from);
                    let node = node.clone();
                    async move { node.serve(stream).await }
                })
                .await
            }
        });
    }

    fn add_worker(&mut self, host: Host, owners: &Arc<AtomicU64>, seed: u64, job: &Job) {
        let (clock, switch) = self.equip(host, seed);
        let clock = Arc::new(WorkerClock::new(clock, switch));
        let (log, job, owners) = (self.log.clone(), Arc::clone(job), Arc::clone(owners));
        let (shape, starts) = (self.shape, AtomicU64::new(0));
        let votes = self.votes.clone();
        self.sim.host(host.to_string(), move || {
            let seed = seed.wrapping_add(starts.fetch_add(1, Ordering::Relaxed));
            let worker = Worker::new(host, &shape, &clock, &log, &votes, (&owners, seed));
            let work = job(worker);
            async move {
                work.await;
                Ok(())
            }
        });
    }

    /// One step of everything.
    pub(crate) fn step(&mut self) {
        self.deliver_around_straggles();
        let stepped = self.sim.step();
        self.time.set(self.sim.elapsed());
        stepped.expect("no host of this world ends with an error");
    }

    /// Steps until this is so; false if it is not within `limit`.
    pub(crate) fn run_until(&mut self, limit: Duration, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        let end = self.time.now() + micros(limit);
        loop {
            if done(self) {
                return true;
            }
            if self.time.now() >= end {
                return false;
            }
            self.step();
        }
    }

    /// A host's process ends without warning. A node keeps its data, and those who are connected to
    /// it are told; of a worker, the whole machine is gone, and nobody is told.
    pub(crate) fn crash(&mut self, host: Host) {
        if !self.down.insert(host) {
            return;
        }
        self.log.add(host, What::Crashed);
        if let Host::Node(index) = host {
            self.votes.ended(index, false);
        }
        // A runtime drops its tasks in an order that depends on how many others there have been in
        // this process. The farewells of a worker's streams would draw their latencies in that
        // order, and no run would be like another.
        let silent: Vec<Host> = match host {
            Host::Worker(_) => self.node_hosts().chain([Host::Memory]).collect(),
            _ => Vec::new(),
        };
        silent.iter().for_each(|other| self.sim.partition(host.to_string(), other.to_string()));
        self.sim.crash(host.to_string());
        silent.iter().for_each(|other| self.mend(host, *other));
    }

    /// A process that has ended starts again.
    pub(crate) fn restart(&mut self, host: Host) {
        if self.down.remove(&host) {
            self.log.add(host, What::Restarted);
            self.sim.bounce(host.to_string());
        }
    }

    /// A node's connections are broken, as by a proxy that starts again. Its server goes on.
    pub(crate) fn disconnect(&mut self, host: Host) {
        if let Host::Node(index) = host {
            self.unbroken.fetch_or(1 << index, Ordering::Relaxed);
            self.sim.crash(host.to_string());
        }
    }

    /// And new ones can be made.
    pub(crate) fn reconnect(&mut self, host: Host) {
        self.sim.bounce(host.to_string());
    }

    /// Both at once.
    pub(crate) fn reset_connections(&mut self, server: u8) {
        self.disconnect(Host::Node(server));
        self.reconnect(Host::Node(server));
    }

    /// A node's data are gone. It is a node that is down, or crashes now.
    pub(crate) fn wipe(&mut self, index: u8) {
        self.crash(Host::Node(index));
        self.log.add(Host::Node(index), What::Wiped);
        self.votes.ended(index, true);
        // Fails only on a log file, and there is none.
        self.nodes[usize::from(index)].wipe().expect("a node in memory");
    }

    /// A node that is short of memory drops a key: the one that locks this resource, its record, or
    /// both. Its process, its connections and its clock go on.
    pub(crate) fn evict(&mut self, index: u8, lock: Option<&str>, record: bool) {
        let host = Host::Node(index);
        let keys: Vec<&str> = lock.into_iter().chain(record.then_some(NODE_RECORD)).collect();
        self.command(index, &[&["DEL"], &keys[..]].concat());
        self.log.add(host, What::Evicted { lock: lock.map(str::to_owned), record });
        if record {
            self.votes.ended(index, true);
        }
    }

    /// Runs one command at a node, bypassing the network.
    pub(crate) fn command(&self, index: u8, words: &[&str]) -> Frame {
        let host = Host::Node(index);
        let mut command = format!("*{}\r\n", words.len());
        words.iter().for_each(|word| command += &format!("${}\r\n{word}\r\n", word.len()));
        self.log.add(host, What::Touched(node_millis(self.clock(host))));
        let ((mut ours, theirs), mut answer) = (tokio::io::duplex(1 << 16), Vec::new());
        let done = async {
            ours.write_all(command.as_bytes()).await?;
            ours.shutdown().await?;
            self.nodes[usize::from(index)].serve(theirs).await?;
            ours.read_to_end(&mut answer).await
        };
        // A node in memory waits for nothing but its client.
        done.now_or_never().expect("an answer at once").expect("a connection in memory");
        Frame::parse(&answer).expect("a whole answer").0
    }

    /// The owner and the remaining life of a node's lock key.
    pub(crate) fn key(&self, index: u8, resource: &str) -> Option<(Owner, Duration)> {
        match (self.command(index, &["GET", resource]), self.command(index, &["PTTL", resource])) {
            (Frame::Bulk(owner), Frame::Int(left)) => Some((
                str::from_utf8(&owner).ok()?.parse().ok()?,
                Duration::from_millis(left.try_into().ok()?),
            )),
            _ => None,
        }
    }

    pub(crate) fn has_tombstone(&self, index: u8, owner: Owner) -> bool {
        self.command(index, &["GET", &format!("{TOMBSTONE_PREFIX}{owner}")]) != Frame::Null
    }

    /// Whether a node has shown a vote since it last started.
    pub(crate) fn votes(&self, index: u8) -> bool {
        self.votes.all()[usize::from(index)].epoch.is_some()
    }

    /// The epoch that each server has shown last.
    pub(crate) fn epochs(&self) -> Vec<Option<u64>> {
        self.votes.all().iter().map(|vote| vote.epoch).collect()
    }

    /// What becomes of the notifications of a node from now on.
    pub(crate) fn muffle(&mut self, index: u8, muffle: Option<Muffled>) {
        self.fault(
            Host::Node(index),
            match muffle {
                None => "its notifications are heard".to_owned(),
                Some(how) => format!("its notifications: {how:?}"),
            },
        );
        self.muffles[usize::from(index)].set(muffle);
    }

    /// A node executes its next grant or batch of grants, and then replies with this error.
    pub(crate) fn fail_next_grant(&mut self, index: u8, error: &'static str) {
        self.fault(Host::Node(index), format!("its next grant ends with {error}"));
        self.grant_errors.lock().unwrap_or_else(PoisonError::into_inner).insert(Host::Node(index), error);
    }

    /// A firewall forgets the connection that a worker has to a node: it carries nothing any more,
    /// and nobody is told. New ones work. False if there is none.
    pub(crate) fn forget_connection(&mut self, worker: Host, node: Host) -> bool {
        let forgotten = self.switches[&worker].forget_connection(&format!("{node}:{PORT}"));
        if forgotten {
            self.fault(worker, format!("its connection to {node} is dead, and nobody is told"));
        }
        forgotten
    }

    /// The worker that has asked for a step of a join since this was last asked.
    pub(crate) fn take_joiner(&mut self) -> Option<Host> {
        self.joiner.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Somebody copies a node's data.
    pub(crate) fn save(&mut self, index: u8) {
        let host = Host::Node(index);
        self.log.add(host, What::Saved(node_millis(self.clock(host))));
        self.saved.insert(index, self.nodes[usize::from(index)].snapshot());
    }

    /// A node crashes, and has its older data; false if nobody has copied any.
    pub(crate) fn turn_back(&mut self, index: u8) -> bool {
        let Some(saved) = self.saved.remove(&index) else { return false };
        self.crash(Host::Node(index));
        self.log.add(Host::Node(index), What::TurnedBack);
        self.votes.ended(index, true);
        // Fails only on a log file, and there is none.
        self.nodes[usize::from(index)].restart_from(&saved).expect("a node in memory");
        true
    }

    /// Whether all nodes vote, in one epoch.
    pub(crate) fn is_united(&self) -> bool {
        self.votes.are_united()
    }

    /// How many nodes may have lost their numbers, and have not joined since.
    pub(crate) fn lost(&self) -> usize {
        self.votes.all().iter().filter(|vote| vote.is_lost).count()
    }

    pub(crate) fn is_down(&self, host: Host) -> bool {
        self.down.contains(&host)
    }

    /// A host's clock: to read, to set, to bend.
    pub(crate) fn clock(&self, host: Host) -> &HostClock {
        &self.clocks[&host]
    }

    /// What pauses a host's process.
    pub(crate) fn pauses(&self, host: Host) -> &PauseSwitch {
        &self.switches[&host]
    }

    pub(crate) fn workers(&self) -> impl Iterator<Item = Host> + use<> {
        (0..self.shape.workers as u8).map(Host::Worker)
    }

    pub(crate) fn node_hosts(&self) -> impl Iterator<Item = Host> + use<> {
        (0..self.shape.nodes as u8).map(Host::Node)
    }

    /// The last `REDFENCE_SIM_LAST` entries of the log, for the message of a failure.
    pub(crate) fn tail(&self) -> String {
        self.log.tail(crate::number("REDFENCE_SIM_LAST").unwrap_or(40))
    }

    /// Writes to the log that something was done to a host.
    pub(crate) fn fault(&self, host: Host, text: impl Into<String>) {
        self.log.add(host, What::Fault(text.into()));
    }
}

/// Who is at the other end.
fn peer(stream: &TcpStream) -> Option<Host> {
    turmoil::reverse_lookup(stream.peer_addr().ok()?.ip()).and_then(|name| Host::named(&name))
}

/// Serves every connection, all in one task: a crash then ends them in the order in which they
/// came.
async fn serve_all<F>(listener: &TcpListener, serve: impl Fn(TcpStream) -> F) -> turmoil::Result
where
    F: Future<Output = std::io::Result<()>>,
{
    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            accepted = listener.accept() => connections.push(serve(accepted?.0)),
            Some(_) = connections.next() => {}
        }
    }
}
