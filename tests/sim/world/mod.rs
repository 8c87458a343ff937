//! The simulated system: nodes, workers and a counter store, with links and clocks that can fail.
//!
//! The only randomness here is turmoil's (latencies and losses) and that of the workers' pause points, both
//! derived from the seed. The caller decides what fails and when, through [`World`]. Every event goes to the
//! [`Log`](log::Log).

pub(crate) mod caller;
pub(crate) mod capture;
pub(crate) mod clock;
mod copies;
pub(crate) mod counter_store;
pub(crate) mod delayed_store;
mod links;
mod livelock;
pub(crate) mod log;
pub(crate) mod pause;
pub(crate) mod remote_store;
pub(crate) mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redfence::node::{EmbeddedNode, NodeOptions, Snapshot};
use redfence_proto::node::keys::NODE_RECORD;
use redfence_proto::node::lua::TOMBSTONE_PREFIX;
use redfence_proto::{NodeId, Owner};
use redfence_testing::resp::Frame;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::{TcpListener, TcpStream};

use capture::{CaptureContext, CapturedStream, Evicting, GrantErrors, NotificationFault, NotificationSwitch};
use clock::{EPOCH_MICROS, HostClock, TrueTime, WorkerClock, micros};
use counter_store::CounterStore;
use links::StalledConnection;
use log::{Log, LogEvent};
use pause::{PausableStream, PauseSwitch};
use worker::{Job, LockSettings, Worker};

/// The port of the nodes and of the counter store.
pub(crate) const PORT: u16 = 6379;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Host {
    Node(u8),
    Worker(u8),
    Store,
}

impl Host {
    /// Parses a host name.
    fn from_name(name: &str) -> Option<Self> {
        match name.split_once('-') {
            Some(("worker", index)) => index.parse().ok().map(Self::Worker),
            Some(("node", index)) => index.parse().ok().map(Self::Node),
            _ => Some(Self::Store).filter(|host| host.to_string() == name),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(index) => write!(f, "node-{index}"),
            Self::Worker(index) => write!(f, "worker-{index}"),
            Self::Store => f.write_str("memory"),
        }
    }
}

/// The wall-clock time that a node reads, in milliseconds since 1970.
fn node_millis(clock: &HostClock) -> u64 {
    (EPOCH_MICROS + clock.now()) / 1_000
}

/// Like [`node_millis`], at a given true time.
pub(crate) fn node_millis_at(clock: &HostClock, time: u64) -> u64 {
    (EPOCH_MICROS + clock.at(time)) / 1_000
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct WorldConfig {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) workers: usize,
    pub(crate) lock: LockSettings,
    /// The length of a simulation step. It is also the minimum latency, so a reply never precedes its
    /// request.
    pub(crate) tick: Duration,
    /// The maximum latency of a message.
    pub(crate) latency: Duration,
    /// The rate of the exponential distribution of latencies. A higher rate makes slow messages rarer.
    pub(crate) latency_curve: f64,
    pub(crate) node_lists: NodeLists,
    /// Whether the nodes execute the Lua scripts that ship. Otherwise, and under a mutant, they execute the scripts'
    /// specification, which is faster and has the mutants of nodes.
    pub(crate) executes_lua: bool,
}

/// Whether the runs of this seed execute Lua. That changes no event of a run, unless a script is wrong.
pub(crate) const fn is_lua_seed(seed: u64) -> bool {
    seed.is_multiple_of(3)
}

/// How the workers' node lists differ. A correct list has all nodes, in any order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NodeLists {
    Same,
    /// Each worker's list starts with a different node.
    Rotated,
    /// Like `Rotated`, and each worker has a second client whose list lacks two of the five nodes.
    Outdated,
}

impl WorldConfig {
    /// The node at this position of the worker's list.
    pub(crate) fn node(&self, worker: Host, id: NodeId) -> Host {
        let first = match worker {
            Host::Worker(index) if self.node_lists != NodeLists::Same => usize::from(index),
            _ => 0,
        };
        Host::Node(((id.index() + first) % self.nodes) as u8)
    }
}

/// A running simulation. Faults are injected between two steps; `links` has those of the network.
pub(crate) struct World {
    pub(crate) config: WorldConfig,
    pub(crate) log: Log,
    pub(crate) time: TrueTime,
    pub(crate) store: CounterStore,
    sim: turmoil::Sim<'static>,
    nodes: Vec<EmbeddedNode>,
    clocks: BTreeMap<Host, HostClock>,
    switches: BTreeMap<Host, PauseSwitch>,
    down: BTreeSet<Host>,
    stalled_connections: Vec<StalledConnection>,
    votes: NodeVotes,
    /// Indexed by node.
    notification_faults: Vec<NotificationSwitch>,
    joiner: LastJoiner,
    grant_errors: GrantErrors,
    evicting: Evicting,
    delays_roll_calls: Arc<AtomicBool>,
    /// The latest saved dump of each node.
    dumps: BTreeMap<u8, Snapshot>,
    /// A bit for each node whose next host restart only resets the connections, and keeps the server running.
    keep_running: Arc<AtomicU64>,
}

/// The worker that most recently sent a step of a join.
pub(crate) type LastJoiner = Arc<Mutex<Option<Host>>>;

/// The epoch that each node reported last.
#[derive(Clone, Default)]
pub(crate) struct NodeVotes(Arc<Mutex<Vec<VoteState>>>);

#[derive(Clone, Default)]
struct VoteState {
    epoch: Option<u64>,
    /// The node may have lost its counters, and has not rejoined since.
    has_lost_data: bool,
}

impl NodeVotes {
    fn states(&self) -> MutexGuard<'_, Vec<VoteState>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record_epoch(&self, node: Host, epoch: Option<u64>) {
        let Host::Node(index) = node else { return };
        let vote = &mut self.states()[usize::from(index)];
        vote.has_lost_data &= epoch.is_none();
        vote.epoch = epoch;
    }

    fn record_loss_of_vote(&self, index: u8, has_lost_data: bool) {
        let vote = &mut self.states()[usize::from(index)];
        *vote = VoteState { epoch: None, has_lost_data: vote.has_lost_data || has_lost_data };
    }

    /// Whether all nodes vote, in one epoch.
    pub(crate) fn all_in_one_epoch(&self) -> bool {
        let states = self.states();
        states.iter().all(|vote| vote.epoch.is_some() && vote.epoch == states[0].epoch)
    }
}

impl World {
    /// Every worker runs `job` when it starts, and again after each restart.
    pub(crate) fn new(config: WorldConfig, job: &Job) -> Self {
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(config.seed)
            .epoch(UNIX_EPOCH + Duration::from_micros(EPOCH_MICROS))
            .simulation_duration(Duration::from_secs(1 << 30))
            .tick_duration(config.tick)
            .min_message_latency(config.tick)
            .max_message_latency(config.latency.max(config.tick))
            .repair_rate(0.3)
            .tcp_capacity(4096)
            .enable_random_order();
        let sim = builder.build();
        sim.set_message_latency_curve(config.latency_curve);
        let time = TrueTime::default();
        let log = Log::new(&time);
        let mut world = Self {
            config,
            log,
            time,
            store: CounterStore::default(),
            sim,
            nodes: Vec::new(),
            clocks: BTreeMap::new(),
            switches: BTreeMap::new(),
            down: BTreeSet::new(),
            stalled_connections: Vec::new(),
            votes: NodeVotes::default(),
            notification_faults: Vec::new(),
            joiner: LastJoiner::default(),
            grant_errors: GrantErrors::default(),
            evicting: Evicting::default(),
            delays_roll_calls: Arc::default(),
            dumps: BTreeMap::new(),
            keep_running: Arc::default(),
        };
        let mut seeds = fastrand::Rng::with_seed(config.seed ^ 0x5eed);
        for index in 0..config.nodes {
            world.add_node(Host::Node(index as u8), seeds.u64(..));
        }
        let (store, log) = (world.store.clone(), world.log.clone());
        world.sim.host(Host::Store.to_string(), move || counter_store::serve(store.clone(), log.clone()));
        let owners = Arc::new(AtomicU64::new(0));
        for index in 0..config.workers {
            world.add_worker(Host::Worker(index as u8), &owners, seeds.u64(..), job);
        }
        world
    }

    /// Gives a host its own clock and pause switch.
    fn add_clock_and_switch(&mut self, host: Host, seed: u64) -> (HostClock, PauseSwitch) {
        let clock = HostClock::new(&self.time, 0);
        let log = self.log.clone();
        let switch = PauseSwitch::new(&self.time, Some(clock.clone()), seed, move |pause| {
            log.add(host, LogEvent::Paused(pause))
        });
        self.clocks.insert(host, clock.clone());
        self.switches.insert(host, switch.clone());
        (clock, switch)
    }

    fn add_node(&mut self, host: Host, seed: u64) {
        let (clock, switch) = self.add_clock_and_switch(host, seed);
        let node_clock = clock.clone();
        let options = NodeOptions::new().clock(move || node_millis(&node_clock)).seed(seed);
        let is_mutated = self.config.lock.mutants.name().is_some();
        let options = options.interpret_all_scripts(self.config.executes_lua && !is_mutated);
        #[cfg(feature = "mutants")]
        let options = options.mutants(self.config.lock.mutants);
        let node = EmbeddedNode::new(&options);
        // Only a log file can cause an error, and this node has none.
        let node = node.expect("a node in memory");
        self.nodes.push(node.clone());
        let (index, notification_fault) = (self.nodes.len() - 1, NotificationSwitch::default());
        self.votes.states().push(VoteState::default());
        self.notification_faults.push(notification_fault.clone());
        let context = CaptureContext {
            node: host,
            clock: clock.clone(),
            log: self.log.clone(),
            votes: self.votes.clone(),
            notification_fault,
            joiner: Arc::clone(&self.joiner),
            grant_errors: Arc::clone(&self.grant_errors),
            evicting: Arc::clone(&self.evicting),
            delays_roll_calls: Arc::clone(&self.delays_roll_calls),
        };
        let connections = Arc::new(AtomicU64::new(0));
        let keep_running = Arc::clone(&self.keep_running);
        self.sim.host(host.to_string(), move || {
            let (node, switch, context) = (node.clone(), switch.clone(), context.clone());
            let connections = Arc::clone(&connections);
            let keeps_running = keep_running.fetch_and(!(1 << index), Ordering::Relaxed) >> index & 1 == 1;
            async move {
                if !keeps_running {
                    node.restart()?;
                }
                // The node has read its clock, which removes expired keys.
                context.log.add(host, LogEvent::ClockRead(node_millis(&context.clock)));
                let listener = TcpListener::bind(("0.0.0.0", PORT)).await?;
                serve_all(&listener, |stream| {
                    let connection = connections.fetch_add(1, Ordering::Relaxed);
                    let from = peer(&stream);
                    let stream = PausableStream::new(stream, &switch);
                    let stream = CapturedStream::new(stream, &context, connection, from);
                    let node = node.clone();
                    async move { node.serve(stream).await }
                })
                .await
            }
        });
    }

    fn add_worker(&mut self, host: Host, owners: &Arc<AtomicU64>, seed: u64, job: &Job) {
        let (clock, switch) = self.add_clock_and_switch(host, seed);
        let clock = Arc::new(WorkerClock::new(host, clock, switch, self.log.livelock_detector()));
        let (log, job, owners) = (self.log.clone(), Arc::clone(job), Arc::clone(owners));
        let (config, starts) = (self.config, AtomicU64::new(0));
        let votes = self.votes.clone();
        self.sim.host(host.to_string(), move || {
            let seed = seed.wrapping_add(starts.fetch_add(1, Ordering::Relaxed));
            let worker = Worker::new(host, &config, &clock, &log, &votes, (&owners, seed));
            let work = job(worker);
            async move {
                work.await;
                Ok(())
            }
        });
    }

    /// Advances all hosts by one tick. Panics if a host is livelocked.
    pub(crate) fn step(&mut self) {
        self.deliver_unstalled_messages();
        let stepped = self.sim.step();
        self.time.set(self.sim.elapsed());
        if let Some(host) = self.log.livelocked_host() {
            panic!("{host} does not come to rest\n{}", self.tail());
        }
        stepped.expect("no host of this world ends with an error");
    }

    /// Steps until `done` holds. Returns false if `limit` passes first.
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

    /// Kills a host's process. A node keeps its data, and its peers see their connections close. A worker's
    /// whole machine disappears, so its peers notice nothing.
    pub(crate) fn crash(&mut self, host: Host) {
        if !self.down.insert(host) {
            return;
        }
        self.log.add(host, LogEvent::Crashed);
        if let Host::Node(index) = host {
            self.votes.record_loss_of_vote(index, false);
        }
        // A runtime drops its tasks in an order that depends on the earlier tasks in this process. Without
        // the partition, the closing streams would draw their latencies in that order, and break determinism.
        let peers: Vec<Host> = match host {
            Host::Worker(_) => self.node_hosts().chain([Host::Store]).collect(),
            _ => Vec::new(),
        };
        peers.iter().for_each(|other| self.sim.partition(host.to_string(), other.to_string()));
        self.sim.crash(host.to_string());
        peers.iter().for_each(|other| self.repair(host, *other));
    }

    /// Restarts a crashed host.
    pub(crate) fn restart(&mut self, host: Host) {
        if self.down.remove(&host) {
            self.log.add(host, LogEvent::Restarted);
            self.sim.bounce(host.to_string());
        }
    }

    /// Closes a node's connections, as the restart of a proxy would. The server keeps running.
    pub(crate) fn disconnect(&mut self, host: Host) {
        if let Host::Node(index) = host {
            self.keep_running.fetch_or(1 << index, Ordering::Relaxed);
            self.sim.crash(host.to_string());
        }
    }

    /// Lets a disconnected node accept connections again.
    pub(crate) fn reconnect(&mut self, host: Host) {
        self.sim.bounce(host.to_string());
    }

    /// Closes a server's connections, and accepts new ones at once.
    pub(crate) fn reset_connections(&mut self, server: u8) {
        self.disconnect(Host::Node(server));
        self.reconnect(Host::Node(server));
    }

    /// Deletes a node's data, and crashes the node unless it is already down.
    pub(crate) fn wipe(&mut self, index: u8) {
        self.crash(Host::Node(index));
        self.log.add(Host::Node(index), LogEvent::Wiped);
        self.votes.record_loss_of_vote(index, true);
        // Only a log file can cause an error, and this node has none.
        self.nodes[usize::from(index)].wipe().expect("a node in memory");
    }

    /// Deletes a node's data. It keeps running, and keeps its connections.
    pub(crate) fn flush(&mut self, index: u8) {
        self.command(index, &["FLUSHALL"]);
        self.log.add(Host::Node(index), LogEvent::Wiped);
        self.votes.record_loss_of_vote(index, true);
    }

    /// Evicts a lock key, the node record or both, as a node does that is short of memory. It keeps running.
    pub(crate) fn evict(&mut self, index: u8, lock: Option<&str>, record: bool) {
        let host = Host::Node(index);
        let keys: Vec<&str> = lock.into_iter().chain(record.then_some(NODE_RECORD)).collect();
        self.command(index, &[&["DEL"], &keys[..]].concat());
        self.log.add(host, LogEvent::Evicted { lock: lock.map(str::to_owned), record });
        if record {
            self.votes.record_loss_of_vote(index, true);
        }
    }

    /// Runs one command at a node, bypassing the network.
    pub(crate) fn command(&self, index: u8, words: &[&str]) -> Frame {
        let host = Host::Node(index);
        let mut command = format!("*{}\r\n", words.len());
        words.iter().for_each(|word| command += &format!("${}\r\n{word}\r\n", word.len()));
        self.log.add(host, LogEvent::ClockRead(node_millis(self.clock(host))));
        let ((mut client_end, server_end), mut reply) = (tokio::io::duplex(1 << 16), Vec::new());
        let done = async {
            client_end.write_all(command.as_bytes()).await?;
            client_end.shutdown().await?;
            self.nodes[usize::from(index)].serve(server_end).await?;
            client_end.read_to_end(&mut reply).await
        };
        // An in-memory node waits only for its client, so the future is ready at once.
        done.now_or_never().expect("an answer at once").expect("a connection in memory");
        Frame::parse(&reply).expect("a whole answer").0
    }

    /// The owner and the remaining TTL of a node's lock key.
    pub(crate) fn key(&self, index: u8, lock_name: &str) -> Option<(Owner, Duration)> {
        match (self.command(index, &["GET", lock_name]), self.command(index, &["PTTL", lock_name])) {
            (Frame::Bulk(owner), Frame::Int(remaining)) => Some((
                str::from_utf8(&owner).ok()?.parse().ok()?,
                Duration::from_millis(remaining.try_into().ok()?),
            )),
            _ => None,
        }
    }

    pub(crate) fn has_tombstone(&self, index: u8, owner: Owner) -> bool {
        self.command(index, &["GET", &format!("{TOMBSTONE_PREFIX}{owner}")]) != Frame::Null
    }

    /// Whether a node has shown a vote since it last started.
    pub(crate) fn has_vote(&self, index: u8) -> bool {
        self.votes.states()[usize::from(index)].epoch.is_some()
    }

    /// The epoch that each server has shown last.
    pub(crate) fn epochs(&self) -> Vec<Option<u64>> {
        self.votes.states().iter().map(|vote| vote.epoch).collect()
    }

    /// Starts or ends a fault of a node's notifications.
    pub(crate) fn set_notification_fault(
        &mut self,
        index: u8,
        notification_fault: Option<NotificationFault>,
    ) {
        self.log_fault(
            Host::Node(index),
            match notification_fault {
                None => "its notifications are heard".to_owned(),
                Some(kind) => format!("its notifications: {kind:?}"),
            },
        );
        self.notification_faults[usize::from(index)].set(notification_fault);
    }

    /// A node executes its next grant or batch of grants, and then replies with this error.
    pub(crate) fn fail_next_grant(&mut self, index: u8, error: &'static str) {
        self.log_fault(Host::Node(index), format!("its next grant ends with {error}"));
        self.grant_errors.lock().unwrap_or_else(PoisonError::into_inner).insert(Host::Node(index), error);
    }

    /// While this is set, every node keeps back its answer to a roll call until its next reply to that client.
    pub(crate) fn delay_roll_calls(&mut self, is_delayed: bool) {
        self.delays_roll_calls.store(is_delayed, Ordering::Relaxed);
    }

    /// From now on, exactly these nodes report settings under which they may evict locks.
    pub(crate) fn set_evicting(&mut self, nodes: &[u8]) {
        *self.evicting.lock().unwrap_or_else(PoisonError::into_inner) =
            nodes.iter().copied().map(Host::Node).collect();
    }

    /// Silently drops all traffic on a worker's open connection to a node, as a firewall does that has lost
    /// its state. New connections work. Returns false if there is no such connection.
    pub(crate) fn blackhole_connection(&mut self, worker: Host, node: Host) -> bool {
        let was_open = self.switches[&worker].blackhole_connection(&format!("{node}:{PORT}"));
        if was_open {
            self.log_fault(worker, format!("its connection to {node} is dead, and nobody is told"));
        }
        was_open
    }

    /// The last worker that sent a step of a join since the previous call.
    pub(crate) fn take_joiner(&mut self) -> Option<Host> {
        self.joiner.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    pub(crate) fn save_dump(&mut self, index: u8) {
        let host = Host::Node(index);
        self.log.add(host, LogEvent::DumpSaved(node_millis(self.clock(host))));
        self.dumps.insert(index, self.nodes[usize::from(index)].snapshot());
    }

    /// Crashes a node and restores its saved dump. Returns false if it has none.
    pub(crate) fn load_dump(&mut self, index: u8) -> bool {
        let Some(dumps) = self.dumps.remove(&index) else { return false };
        self.crash(Host::Node(index));
        self.log.add(Host::Node(index), LogEvent::DumpLoaded);
        self.votes.record_loss_of_vote(index, true);
        // Only a log file can cause an error, and this node has none.
        self.nodes[usize::from(index)].restart_from(&dumps).expect("a node in memory");
        true
    }

    /// Whether all nodes vote, in one epoch.
    pub(crate) fn all_vote_in_one_epoch(&self) -> bool {
        self.votes.all_in_one_epoch()
    }

    /// How many nodes may have lost their counters, and have not rejoined since.
    pub(crate) fn nodes_with_lost_data(&self) -> usize {
        self.votes.states().iter().filter(|vote| vote.has_lost_data).count()
    }

    pub(crate) fn is_down(&self, host: Host) -> bool {
        self.down.contains(&host)
    }

    pub(crate) fn clock(&self, host: Host) -> &HostClock {
        &self.clocks[&host]
    }

    pub(crate) fn pause_switch(&self, host: Host) -> &PauseSwitch {
        &self.switches[&host]
    }

    pub(crate) fn workers(&self) -> impl Iterator<Item = Host> + use<> {
        (0..self.config.workers as u8).map(Host::Worker)
    }

    pub(crate) fn node_hosts(&self) -> impl Iterator<Item = Host> + use<> {
        (0..self.config.nodes as u8).map(Host::Node)
    }

    /// The last `REDFENCE_SIM_LAST` entries of the log, for the message of a failure.
    pub(crate) fn tail(&self) -> String {
        self.log.tail(env_number("REDFENCE_SIM_LAST").unwrap_or(40))
    }

    pub(crate) fn log_fault(&self, host: Host, text: impl Into<String>) {
        self.log.add(host, LogEvent::Fault(text.into()));
    }
}

/// The number in an environment variable, if that is set.
pub(crate) fn env_number<T: FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is no number")))
}

/// The host at the other end of a connection.
fn peer(stream: &TcpStream) -> Option<Host> {
    turmoil::reverse_lookup(stream.peer_addr().ok()?.ip()).and_then(|name| Host::from_name(&name))
}

/// Serves all connections in one task, so that a crash closes them in a deterministic order.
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
