//! `redfence serve`: locks and shared memory over HTTP, for programs in any language.
//!
//! Start with [`Server`].
//!
//! Internally, the modules form these layers. None imports from a layer above its own.
//!
//! | Layer | Modules | Responsibility |
//! |---|---|---|
//! | Server | this module | Builds the state, runs, and shuts down |
//! | Routes | `api`, `middleware`, `admission` | The handlers, and the decision whether a request may run |
//! | State | `state` | What all handlers share |
//! | Leases | `parked`, `release`, `lease`, `portable`, `observers`, `min_hold` | Waits and leases that outlast a request |
//! | Security | `reload`, `access`, `tokens`, `tls` | Bearer tokens, allowed hosts, the certificate |
//! | Transport | `listen`, `observe`, `capacity`, `buffers`, `connections` | Sockets, telemetry, limits |
//! | Formats | `problem`, `blob`, `claim`, `error`, `address` | Errors, IDs and encodings |
//!
//! # Details of the HTTP interface
//!
//! The manual shows the normal use, and the OpenAPI document describes each field. These rules cover the
//! rarer cases.
//!
//! - **Waits.** A lock that a waiting batch, reader or writer already holds is not extended between its
//!   requests. If the server crashes, such a lock expires after its TTL.
//! - **Maximum hold.** A lock expires within about 250 ms plus 2% of its TTL after that hold ends. On etcd
//!   and PostgreSQL, and after a wait for further locks, it can take one TTL.
//! - **Releases.** A lease that is released on another server stays in the granting server's metrics for up
//!   to a minute. At `--max-leases`, acquisitions look for such leases, and a release that awaits the nodes
//!   is not repeated.
//! - **Reads.** `HEAD` counts as a read. A page of a listing or a search ends at 4 MiB of values.
//! - **`Redfence-Read-Version`** waits for no reservation or priority, and cannot be combined with `If-Match`
//!   or `If-None-Match`. For an idempotency key, another version is a new attempt. `/results` refuses the
//!   header, and takes a `read_version` for each result. A value that has expired since the read leaves no
//!   embeddings or expiry to keep.
//! - **Guarded writes** wait for no reservation or priority, and need no right to read. For an idempotency key,
//!   other guards or another `Redfence-Guard-Version` are a new attempt. Under a claim that has read the key, the
//!   write states that version instead, and its guards are checked once. If the nodes cannot say whether a guard
//!   is held, as on ZooKeeper, its known validity decides.
//! - **Reservations.** A conditional write without a lease waits up to 5 s for one, and then gets `conflict`.
//!   A reservation ends when its holder writes or releases the lock, or when its server shuts down. An
//!   expiry, or a release through another server, ends it about 1 s later.
//! - **Priorities** last at most `--max-hold`. A write with `Redfence-Turn` that has waited 5 s for another
//!   update's priority gets `contended`. That is no refusal: resend it to go on waiting. A task's results
//!   wait for a priority only if they have an idempotency key.
//! - **Claims** have no event stream and no maximum hold. Their IDs work on every server of the store, for
//!   every client that may write the queue. Each read or search under a claim costs a write in the store, whose
//!   records are deleted with the claim, or within 10 minutes if it is taken over or cancelled. A search
//!   succeeds even if the claim has ended.
//! - **The idempotency key of a write** is scoped to its memory key, or to a transaction's set of keys.
//! - **Transactions** need the right `write` for every key in `expected`.

mod access;
mod address;
mod admission;
mod api;
mod blob;
mod buffers;
mod capacity;
mod claim;
mod connections;
mod error;
mod headers;
mod lease;
mod listen;
mod middleware;
mod min_hold;
mod observe;
mod observers;
mod parked;
mod peer;
mod portable;
mod problem;
mod release;
mod reload;
mod state;
mod tls;
mod tokens;
mod turn;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusHandle;
use redfence::DistributedLock;
use redfence::health::HealthCheck;
use redfence::lock::clock::Clock;
use redfence::memory::Store;
use tokio_rustls::TlsAcceptor;

pub use address::Address;
pub use error::StartError;
pub use listen::BindOptions;
#[doc(hidden)]
pub use min_hold::DeferringNode;
pub use observe::JoinTrace;
#[doc(hidden)]
pub use observe::REQUEST_DURATION;
pub use reload::Reloader;

use crate::service::Service;
use access::Access;
use capacity::Capacity;
use connections::Connections;
use listen::Listener;
use state::{Limits, ServerState};

/// How long running requests, and then releases, may take at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How often histogram samples are aggregated.
const METRICS_UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// A maximum hold that is unlimited in practice.
const UNLIMITED_HOLD: Duration = Duration::from_hours(24 * 365 * 100);

/// The settings of a [`Server`]. The default limits are those of `redfence serve`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// Maximum number of held and pending leases.
    pub max_leases: usize,
    /// Maximum TTL that a client may request.
    pub max_ttl: Duration,
    /// Maximum total time that a client may hold a lock.
    pub max_hold: Duration,
    /// Whether leaders are exempt from `max_hold`. Any client that may acquire a lock can then hold it for
    /// as long as it likes. Default: false.
    pub unlimited_terms: bool,
    /// Maximum size of a request body, in bytes.
    pub max_body: usize,
    /// Maximum number of open connections, at least 8. Half may wait for locks or events, and a quarter is
    /// kept for heartbeats, releases and probes. Keep it below the process's limit on open files.
    pub max_connections: usize,
    /// Maximum total size of the request and response bodies in memory, in bytes.
    pub max_buffered: usize,
    /// Maximum number of sessions at `/mcp`.
    pub max_sessions: usize,
    /// How long the [history](redfence::memory::recipes::History) keeps what a write has erased. Zero keeps nothing.
    pub history: Duration,
    /// Links the span of a request to the caller's trace.
    pub join_trace: Option<JoinTrace>,
    /// Names accepted in the `Host` header, besides IP addresses and `localhost`.
    pub hosts: Vec<String>,
    /// Optional tools to offer at `/mcp`.
    #[cfg(feature = "mcp")]
    pub tools: Vec<crate::mcp::Tools>,
    /// The recorder to render at `/metrics`. Without one, that route returns 404.
    pub metrics: Option<PrometheusHandle>,
    /// Embeds search queries, and the values that are written without an embedding.
    pub embedder: Option<crate::Embedder>,
    /// Whether the overview includes the store, its queues and its budgets. Default: true.
    pub store_in_overview: bool,
    /// The check behind `/readyz` and the availability metrics. By default, it checks the server's lock
    /// service and store.
    pub health: Option<HealthCheck>,
    /// Whether the store's reads and commits can occupy the calling thread. Default: true.
    #[doc(hidden)]
    pub store_may_block: bool,
    /// The lock's only node, if it defers syncs.
    #[doc(hidden)]
    pub deferring_node: Option<Arc<dyn DeferringNode>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            max_leases: 20_000,
            max_ttl: Duration::from_mins(5),
            max_hold: Duration::from_hours(24),
            unlimited_terms: false,
            max_body: 16 << 20,
            max_connections: 10_000,
            max_buffered: 64 << 20,
            max_sessions: 500,
            history: redfence::memory::recipes::History::DEFAULT_PERIOD,
            join_trace: None,
            hosts: Vec::new(),
            #[cfg(feature = "mcp")]
            tools: Vec::new(),
            metrics: None,
            embedder: None,
            store_in_overview: true,
            health: None,
            store_may_block: true,
            deferring_node: None,
        }
    }
}

/// An HTTP server that is bound to its address.
pub struct Server {
    access: Access,
    tls: Option<TlsAcceptor>,
    listener: Listener,
    restricts_users: bool,
    reloader: Reloader,
}

impl Server {
    /// Binds `address`. `tokens` is the JSON file of bearer tokens; `tls` is the pair of PEM files with
    /// the certificate chain and its key. An address that other machines can reach requires both. Without tokens,
    /// a port admits only root and this process's user.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn bind(
        address: &Address,
        tokens: Option<&Path>,
        tls: Option<(&Path, &Path)>,
    ) -> Result<Self, StartError> {
        Self::bind_with(address, tokens, tls, BindOptions::default()).await
    }

    /// Like [`bind`](Self::bind), with options.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn bind_with(
        address: &Address,
        tokens: Option<&Path>,
        tls: Option<(&Path, &Path)>,
        options: BindOptions,
    ) -> Result<Self, StartError> {
        let reloader = Reloader::load(tokens, tls)?;
        let access = reloader.access();
        let tls = reloader.acceptor();
        let listener = Listener::open(address, options.socket_mode).await?;
        let is_protected = (tls.is_some() || options.behind_tls_proxy) && access.requires_tokens();
        if !is_protected && (options.behind_tls_proxy || !listener.is_local()) {
            return Err(StartError::Unprotected(address.clone()));
        }
        let restricts_users = !access.requires_tokens() && !options.allow_local_users;
        if restricts_users && !listener.can_restrict_users() {
            return Err(StartError::UnknownUsers(address.clone()));
        }
        Ok(Self { access, tls, listener, restricts_users, reloader })
    }

    /// A handle that reloads the tokens and the certificate while the server runs.
    pub fn reloader(&self) -> Reloader {
        self.reloader.clone()
    }

    /// The URL for clients, or `unix:PATH` for a Unix socket.
    pub fn url(&self) -> String {
        self.listener.url(self.tls.is_some())
    }

    /// Serves requests until `shutdown` completes. Locks that are still held then are not released:
    /// their clients may continue them on another server.
    pub async fn run(
        self,
        locks: DistributedLock,
        store: Arc<dyn Store>,
        clock: Arc<dyn Clock>,
        options: Options,
        shutdown: impl Future<Output = ()>,
    ) {
        let health = options.health.unwrap_or_else(|| HealthCheck::new(locks.clone()).with_store(&store));
        let service = Service::new(locks, store, clock, options.max_leases);
        let service = Arc::new(service.with_embedder(options.embedder).with_history(options.history));
        let stop = service.stop.clone();
        // The background tasks must also end if this future is dropped.
        let _stop_on_drop = stop.clone().drop_guard();
        observe::describe();
        crate::service::write_count::describe();
        let max_connections = options.max_connections.clamp(8, tokio::sync::Semaphore::MAX_PERMITS);
        let connections = Connections::new(max_connections, Arc::clone(&service.clock));
        let client_leases = lease::ClientLeases::new(Arc::clone(&service));
        let server = Arc::new(ServerState {
            client_leases: client_leases.clone(),
            releases: release::Releases::new(client_leases.clone(), options.max_ttl),
            observers: observers::ElectionObservers::default(),
            overview: crate::overview::Collector::new(
                service.locks.clone(),
                options.store_in_overview.then(|| Arc::clone(service.memory.store())),
                health.clone(),
            )
            .of_server(&service),
            health,
            parked: parked::ParkedAcquisitions::new(client_leases),
            service: Arc::clone(&service),
            capacity: Capacity::new(max_connections, options.max_buffered),
            #[cfg(feature = "mcp")]
            max_sessions: options.max_sessions,
            #[cfg(feature = "mcp")]
            max_retained: options.max_buffered,
            telemetry: observe::Telemetry {
                clock: Arc::clone(&service.clock),
                join_trace: options.join_trace,
            },
            limits: Limits {
                ttl: options.max_ttl,
                hold: options.max_hold,
                term: if options.unlimited_terms { UNLIMITED_HOLD } else { options.max_hold },
                body: options.max_body,
            },
            store_may_block: options.store_may_block,
            deferring_node: options.deferring_node,
            access: self.access,
            metrics: options.metrics,
            hosts: options.hosts.into(),
            #[cfg(feature = "mcp")]
            tools: options.tools,
        });
        tokio::spawn(stop.clone().run_until_cancelled_owned(run_metrics_upkeep(Arc::clone(&server))));
        let serving = tokio::spawn(self.listener.serve(
            api::app(&server),
            self.tls,
            connections,
            self.restricts_users,
            stop.clone(),
        ));
        shutdown.await;
        stop.cancel();
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, serving).await;
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, server.releases.await_begun(|_| true)).await;
        server.leases.leave_to_expire().await;
        server.locks.drain(DRAIN_TIMEOUT).await;
        drop(server);
        service.close().await;
    }
}

/// Aggregates histogram samples, which would otherwise accumulate while `/metrics` is not scraped.
async fn run_metrics_upkeep(server: Arc<ServerState>) {
    let Some(metrics) = &server.metrics else { return };
    loop {
        tokio::time::sleep(METRICS_UPKEEP_INTERVAL).await;
        metrics.run_upkeep();
    }
}
