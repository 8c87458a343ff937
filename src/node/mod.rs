//! The embedded node: one Redis node inside this process.
//!
//! It serves the Redis protocol (RESP2 and RESP3) on any byte stream, to this library and to other
//! Redlock clients. With a log, it is the durable lock service of a shared server and of `serve --data-dir`.
//! Without one, it suits tests, simulations and trials.
//!
//! The lock's frequent scripts run natively, through
//! [`redfence_proto::node::apply`], the specification that the model checker
//! uses. Other scripts run in an embedded Lua interpreter. The conformance tests compare the node's
//! replies with those of a real Redis.
//!
//! The node keeps one database of strings, hashes and sorted sets in memory, and evicts nothing. It
//! starts empty, unless it is given an existing [append-only file](NodeOptions::aof).
//!
//! ```
//! use redfence::node::EmbeddedNode;
//! use redis::AsyncCommands;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let node = EmbeddedNode::default().listen("127.0.0.1:0").await?;
//! // Any Redis client will do.
//! let mut client = redis::Client::open(node.url())?.get_multiplexed_async_connection().await?;
//! let () = client.set("greeting", "hello").await?;
//! let greeting: String = client.get("greeting").await?;
//! assert_eq!(greeting, "hello");
//! node.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! # Commands
//!
//! The node implements only the commands below. The table says what needs each: the lock, its Lua
//! scripts, the store ([`RedisStore`](crate::memory::RedisStore)), other clients (redlock-py and
//! node-redlock), the node's append-only log, or the tests.
#![doc = include_str!("commands.md")]

mod aof;
mod bus;
mod clock;
mod cluster;
mod commands;
mod deferral;
mod dispatch;
mod glob;
mod keyspace;
mod listen;
mod lock_scripts;
mod log_file;
mod lua;
mod reply;
mod request;
mod serve;
mod session;
mod sorted_set;
mod state;
mod wait_list;

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

pub use cluster::EmbeddedCluster;
pub use listen::NodeHandle;

use crate::proto::node::durability::Requester;
use crate::sync::Mutex;
use aof::Log;
use bus::Message;
use clock::Clock;
use deferral::Deferral;
use keyspace::Keyspace;
use reply::Reply;
use session::Session;
use state::{IdGenerator, Identity, State};

use crate::proto::mutant::Mutants;

/// The settings of an [`EmbeddedNode`].
#[derive(Clone, Default)]
pub struct NodeOptions {
    clock: Option<Arc<Clock>>,
    password: Option<String>,
    aof: Option<PathBuf>,
    defers_syncs: bool,
    seed: Option<u64>,
    mutants: Mutants,
    interprets_all_scripts: bool,
}

impl NodeOptions {
    /// Returns the defaults: no password, no persistence, and the system's time.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the clock by which keys expire, in milliseconds since the Unix epoch. It may drift or jump,
    /// as in a simulation. The default starts at the wall-clock time and advances with the monotonic
    /// clock.
    #[must_use]
    pub fn clock(mut self, clock: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        self.clock = Some(Arc::new(clock));
        self
    }

    /// Requires clients to authenticate with this password, as the user `default`.
    #[must_use]
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.password = Some(password.into());
        self
    }

    /// Persists the data in this file, in Redis's append-only format. Every change is synced before its
    /// reply, as with `appendfsync always`, and the file is compacted as it grows.
    ///
    /// The node loads an existing file when it starts. An incomplete last record is truncated with a
    /// warning, as are zeros at the end, which a power cut can leave in place of unsynced data.
    #[must_use]
    pub fn aof(mut self, path: impl Into<PathBuf>) -> Self {
        self.aof = Some(path.into());
        self
    }

    /// For a shared server whose power cut ends every holder: syncs only what must outlast one.
    #[doc(hidden)]
    #[must_use]
    pub fn defer_syncs(mut self, defers: bool) -> Self {
        self.defers_syncs = defers;
        self
    }

    /// Seeds the generated run IDs and replication IDs, so that a simulation is reproducible. Give each
    /// node a different seed.
    #[must_use]
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Executes the lock's scripts as Lua, instead of by their specification, for this repository's tests.
    #[doc(hidden)]
    #[must_use]
    pub fn interpret_all_scripts(mut self, interprets: bool) -> Self {
        self.interprets_all_scripts = interprets;
        self
    }

    /// Activates deliberately wrong variants of the protocol, for this repository's tests.
    #[cfg(feature = "mutants")]
    #[doc(hidden)]
    #[must_use]
    pub fn mutants(mut self, mutants: Mutants) -> Self {
        self.mutants = mutants;
        self
    }
}

impl fmt::Debug for NodeOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeOptions")
            .field("own_clock", &self.clock.is_some())
            .field("password", &self.password.is_some())
            .field("aof", &self.aof)
            .field("seed", &self.seed)
            .finish()
    }
}

/// The data of an embedded node at one moment.
#[derive(Clone, Debug)]
pub struct Snapshot(Keyspace);

/// One Redis node inside this process. Clones refer to the same node.
#[derive(Clone)]
pub struct EmbeddedNode {
    state: Arc<Mutex<State>>,
    clock: Arc<Clock>,
    log: Option<Arc<Log>>,
    next_client: Arc<AtomicU64>,
    /// Who is at the other end of the connections that this clone serves.
    requester: Requester,
    /// Cancelled when the log has failed, so that the node acknowledges no write that it cannot persist.
    stop: CancellationToken,
}

impl fmt::Debug for EmbeddedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EmbeddedNode").field("log", &self.log).finish_non_exhaustive()
    }
}

impl Default for EmbeddedNode {
    /// An empty node in memory.
    fn default() -> Self {
        Self::in_memory(&NodeOptions::default())
    }
}

impl EmbeddedNode {
    /// Creates a node. Fails only if the append-only file cannot be opened, is in use, or is damaged
    /// before its last record.
    pub fn new(options: &NodeOptions) -> io::Result<Self> {
        let mut node = Self::in_memory(options);
        if let Some(path) = &options.aof {
            let mut log = Log::open(path, |words| node.redo(words))?;
            node.state().keyspace.record_effects();
            if options.defers_syncs {
                log.defer_syncs();
                let deferral = Deferral::begin(&log, &mut node.state().keyspace)?;
                node.state().deferral = Some(deferral);
            }
            node.state().identity.durable = true;
            node.state().log_path = Some(path.canonicalize()?);
            node.log = Some(Arc::new(log));
        }
        Ok(node)
    }

    fn in_memory(options: &NodeOptions) -> Self {
        let clock = options.clock.clone().unwrap_or_else(|| Arc::new(clock::steady_clock()));
        let password = options.password.clone();
        let mut ids = options.seed.map_or_else(IdGenerator::random, IdGenerator::from_seed);
        let run_id = ids.next();
        let replid = ids.next();
        let identity = Identity { run_id, replid, ids, password, durable: false };
        let mut state = State::new(identity);
        state.keyspace.mutants = options.mutants;
        state.interprets_all_scripts = options.interprets_all_scripts;
        Self {
            state: Arc::new(Mutex::new(state)),
            clock,
            log: None,
            next_client: Arc::new(AtomicU64::new(1)),
            requester: Requester::Other,
            stop: CancellationToken::new(),
        }
    }

    /// Returns the error once a write to the append-only file has failed. The node then serves no more
    /// requests. When all its clones have been dropped, a new node can load the file, with every acknowledged
    /// change.
    pub async fn failed(&self) -> io::Error {
        self.stop.cancelled().await;
        let failure = self.log.as_ref().and_then(|log| log.check().err());
        failure.unwrap_or_else(|| io::Error::other("the log could not be synced"))
    }

    /// The same node, for the connections of the server that contains it. Only their syncs are
    /// [deferred](NodeOptions::defer_syncs).
    #[doc(hidden)]
    #[must_use]
    pub fn for_server(self) -> Self {
        Self { requester: Requester::Server, ..self }
    }

    /// Returns when the grants whose syncs were deferred are on the disk. Their releases will be synced too.
    #[doc(hidden)]
    pub async fn sync_grants(&self) -> io::Result<()> {
        if let Some(log) = &self.log
            && let Some(deferral) = &mut self.state().deferral
        {
            deferral.require_grants(log);
        }
        self.sync_log().await
    }

    /// Copies the node's data, for a later [`restart_from`](Self::restart_from).
    pub fn snapshot(&self) -> Snapshot {
        let mut state = self.state();
        state.keyspace.begin(self.now());
        Snapshot(state.keyspace.clone())
    }

    /// Simulates a restart that keeps all data. The node closes its connections, forgets its loaded
    /// scripts, and gets a new run ID.
    pub fn restart(&self) -> io::Result<()> {
        self.restart_with(|_| {})
    }

    /// Like [`restart`](Self::restart), but reverts to the snapshot, as when Redis loads an old dump.
    pub fn restart_from(&self, snapshot: &Snapshot) -> io::Result<()> {
        self.restart_with(|keyspace| keyspace.restore(&snapshot.0))
    }

    /// Like [`restart`](Self::restart), but deletes all data.
    pub fn wipe(&self) -> io::Result<()> {
        self.restart_with(Keyspace::clear)
    }

    fn restart_with(&self, change: impl FnOnce(&mut Keyspace)) -> io::Result<()> {
        let mut state = self.state();
        state.keyspace.begin(self.now());
        change(&mut state.keyspace);
        state.scripts.clear();
        state.identity.new_incarnation();
        for connection in state.clients.values() {
            connection.cancel();
        }
        self.log(&mut state)?;
        self.log.as_ref().map_or(Ok(()), |log| log.sync())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn now(&self) -> u64 {
        (self.clock)()
    }

    /// Registers a new connection.
    fn open_session(&self, messages: mpsc::Sender<Message>, kill: CancellationToken) -> Session {
        let id = self.next_client.fetch_add(1, Ordering::Relaxed);
        let mut state = self.state();
        state.clients.insert(id, kill.clone());
        Session::new(id, state.identity.password.is_none(), messages, kill)
    }

    /// Writes the latest changes to the log, if there is one.
    fn log(&self, state: &mut State) -> io::Result<()> {
        let effects = state.keyspace.take_effects();
        let Some(log) = self.log.as_ref().filter(|_| !effects.is_empty()) else {
            return Ok(());
        };
        let appended = match &mut state.deferral {
            Some(deferral) => deferral.append(log, effects, &state.keyspace, self.requester),
            None => log.append(effects),
        };
        appended.inspect_err(|error| self.stop_after_log_error(error))
    }

    /// Rewrites the log, if there is one and it has grown enough.
    fn compact(&self, state: &State) {
        let Some(log) = &self.log else { return };
        log.compact(|| match &state.deferral {
            Some(deferral) => deferral.stored(state.keyspace.contents(), &state.keyspace, self.requester),
            None => state.keyspace.contents(),
        });
    }

    /// Returns when every change so far that needs a sync is on the disk, if there is a log.
    async fn sync_log(&self) -> io::Result<()> {
        let Some(log) = self.log.as_ref().filter(|log| !log.is_synced()) else {
            return Ok(());
        };
        let log = Arc::clone(log);
        let synced = tokio::task::spawn_blocking(move || log.sync()).await;
        synced.map_err(io::Error::other).flatten().inspect_err(|error| self.stop_after_log_error(error))
    }

    fn stop_after_log_error(&self, error: &io::Error) {
        tracing::error!(%error, "node: stopping because the log cannot be written");
        self.stop.cancel();
    }

    /// Replays a command from the log. The time is zero, so that no key expires before the whole log is read.
    fn redo(&self, words: &[bytes::Bytes]) -> Result<(), String> {
        let (sender, _) = mpsc::channel(1);
        let mut session = Session::new(0, true, sender, CancellationToken::new());
        let mut state = self.state();
        state.keyspace.begin(0);
        match commands::dispatch(&mut state, &mut session, words) {
            Reply::Error(fault) => Err(fault.0.into_owned()),
            _ => Ok(()),
        }
    }
}
