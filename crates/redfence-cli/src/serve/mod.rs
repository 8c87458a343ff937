//! `redfence serve`: starts [`redfence_server::serve`].

mod args;
mod data_dir;
mod durable_node;
mod systemd;

use std::sync::Arc;

use redfence::health::HealthCheck;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::memory::{Store, StoreUrl};
use redfence_server::serve::{Address, BindOptions, Options, Server, StartError};
use serde::Serialize;
use tokio::io::AsyncReadExt;

pub(crate) use args::ServeArgs;

use crate::absent_store::AbsentStore;
use crate::deferred_store::DeferredStore;
use crate::embeddings::EmbeddingsArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::note;
use crate::telemetry::probes::{self, State};
use crate::{nodes, output, signals, telemetry};
use durable_node::DurableNode;

#[derive(Debug, Serialize)]
struct ServeReport {
    schema: &'static str,
    url: String,
}

pub(crate) async fn run(global: &GlobalArgs, args: ServeArgs) -> Result<Exit, Failure> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    #[cfg(unix)]
    let mut shared = match &args.shared_server {
        Some(directory) => Some(crate::shared::server::SharedServer::new(
            directory,
            args.shared_guard.as_deref(),
            args.store.as_ref(),
        )?),
        None => None,
    };
    #[cfg(unix)]
    let is_started_by_client = args.stop_with_stdin || shared.is_some();
    #[cfg(not(unix))]
    let is_started_by_client = args.stop_with_stdin;
    let server = bind(&args).await?;
    probes::set(State::NotReady);
    #[cfg(unix)]
    reload_on_hangup(server.reloader())?;
    let metrics = match global.metrics {
        Some(_) => telemetry::serve_metrics(global).map(|()| None)?,
        None => Some(telemetry::record_metrics(global)?),
    };
    let manager = systemd::ServiceManager::of(&args);
    let defers_syncs = data_dir::defers_syncs(&args);
    let (locks, durable, is_embedded) = match &args.data_dir {
        Some(folder) => {
            let (locks, node) = data_dir::open(global, folder, defers_syncs, &clock).await?;
            (locks, Some(node), false)
        }
        None => {
            let (locks, is_embedded) = nodes::client_or_embedded(global, args.embedded, &clock).await?;
            (locks, None, is_embedded)
        }
    };
    let default_store = match &args.data_dir {
        Some(folder) => Some(data_dir::store(folder)),
        None => is_embedded.then_some(StoreUrl::InProcess),
    };
    let redis_prefix = crate::store::redis_prefix(global, crate::store::REDIS_PREFIX)?;
    let store = crate::store::of_server(global, args.store.clone(), &locks, default_store)?
        .map(|(url, options)| DeferredStore::new(global.store_server.clone(), url, redis_prefix, options));
    let served: Arc<dyn Store> = match &store {
        Some(store) => Arc::<DeferredStore>::clone(store),
        None => Arc::new(AbsentStore::new(global)),
    };
    // Commands and the health check use `served` itself, so that they can finish and report an import.
    let for_clients: Arc<dyn Store> = match &store {
        Some(store) => store.for_clients(),
        None => Arc::clone(&served),
    };
    let is_in_process = store.as_ref().is_some_and(|store| *store.url() == StoreUrl::InProcess);
    if is_in_process {
        note!("the shared memory is in this process only and is lost on exit; --store persists it");
    }
    let mut options = Options::default();
    // The other stores work on a thread of their own, or in another process.
    options.store_may_block = is_in_process;
    if defers_syncs && let Some(node) = &durable {
        options.deferring_node = Some(Arc::<DurableNode>::clone(node));
    }
    options.store_in_overview = store.is_some();
    options.max_leases = args.max_leases;
    options.max_ttl = args.max_ttl;
    options.max_hold = args.max_hold.unwrap_or(options.max_hold);
    // An operator who restricts clients may rely on the maximum hold, even on its default.
    options.unlimited_terms = args.unlimited_terms || (args.max_hold.is_none() && args.tokens.is_none());
    options.max_body = args.max_body;
    options.max_connections = fit_connections_to_file_limit(args.max_connections.into()) as usize;
    options.max_buffered = args.max_buffered;
    options.max_sessions = args.max_sessions;
    options.history = args.history.period;
    #[cfg(feature = "otel")]
    options.join_trace.replace(telemetry::join_trace);
    options.hosts = args.allow_host;
    options.metrics = metrics;
    let health = HealthCheck::new(locks.clone()).with_store(&served);
    options.health = Some(health.clone());
    probes::start(health, State::Running);
    options.embedder = args.embeddings.shared_embedder(global, &*served).await?;
    #[cfg(unix)]
    let store_service = Arc::new(crate::remote_store::StoreService::new(Arc::downgrade(&served)));
    #[cfg(unix)]
    if shared.is_some() {
        options.embedder = Some(redfence_server::Embedder::delegating(store_service.clone()));
    }
    #[cfg(feature = "mcp")]
    options.tools.extend(args.tools.into_iter().map(redfence_server::mcp::Tools::from));
    let stopped = signals::stop();
    let report = ServeReport { schema: "redfence.serve/1", url: server.url() };
    // The server handles heartbeats during these checks: an unreachable store can take longer than a TTL to
    // time out.
    let startup_locks = locks.clone();
    // A Python client repeats the warnings that its server has logged by then.
    let checks_nodes_first = !is_embedded && args.data_dir.is_none() && is_started_by_client;
    let serving = async {
        let opening = async {
            let Some(store) = &store else { return Ok(()) };
            // Embedded nodes start empty, so there is no lease to continue through an outage.
            open_store(global, store, &args.embeddings, !is_embedded).await
        };
        let (supported, opened) = tokio::join!(nodes::refuse_unsupported(global, &startup_locks), opening);
        supported?;
        opened?;
        if checks_nodes_first {
            startup_locks.drain(global.node_timeout).await;
        }
        #[cfg(unix)]
        if let Some(shared) = &mut shared {
            let node = durable.map(|node| node as Arc<dyn redfence::lock::Connector>);
            return shared.serve(global, node, store_service).await.map(|()| Exit::Ok);
        }
        match global.json {
            true => output::json(&report)?,
            false => output::line(&report.url),
        }
        manager.ready();
        match args.stop_with_stdin {
            true => stdin_ended().await,
            false => std::future::pending().await,
        }
        Ok(Exit::Ok)
    };
    let mut outcome = Ok(Exit::Ok);
    let shutdown = async {
        tokio::select! {
            _ = stopped => {}
            ended = serving => outcome = ended,
        }
        probes::set(State::NotReady);
        manager.stopping();
    };
    server.run(locks, for_clients, clock, options, shutdown).await;
    outcome
}

async fn open_store(
    global: &GlobalArgs,
    store: &Arc<DeferredStore>,
    embeddings: &EmbeddingsArgs,
    outlasts_outage: bool,
) -> Result<(), Failure> {
    match store.open().await {
        // Only now is it known whether PostgreSQL has pgvector.
        Ok(()) => {
            embeddings.embedder(&**store)?;
            store.report_imports().await;
        }
        Err(error) if error.is_retryable() && outlasts_outage => {
            note!("serving only locks until the store is available: {}", error.with_causes());
            tokio::spawn(Arc::clone(store).retry_until_open());
        }
        Err(error) => {
            let failure = Failure::new(Exit::Configuration, error.with_causes());
            return Err(failure.next(crate::store::advice(global, store.url())));
        }
    }
    Ok(())
}

async fn bind(args: &ServeArgs) -> Result<Server, Failure> {
    if args.socket_mode.is_some() && matches!(args.listen, Address::Tcp(_)) {
        return Err(Failure::new(Exit::Usage, "--socket-mode needs --listen unix:PATH"));
    }
    let mut options = BindOptions::default();
    options.socket_mode = args.socket_mode.unwrap_or(options.socket_mode);
    options.behind_tls_proxy = args.behind_tls_proxy;
    options.allow_local_users = args.allow_local_users;
    let tls = args.tls_certificate.as_deref().zip(args.tls_key.as_deref());
    Ok(Server::bind_with(&args.listen, args.tokens.as_deref(), tls, options).await?)
}

#[cfg(unix)]
fn reload_on_hangup(reloader: redfence_server::serve::Reloader) -> Result<(), Failure> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut hangups = signal(SignalKind::hangup()).map_err(|error| Failure::new(Exit::Internal, error))?;
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            match tokio::task::block_in_place(|| reloader.reload()) {
                Ok(()) => note!("reloaded tokens and certificates"),
                Err(error) => note!("reload failed, keeping the previous tokens and certificates: {error}"),
            }
        }
    });
    Ok(())
}

/// Raises the soft limit on open files as far as needed and allowed.
#[cfg(unix)]
fn fit_connections_to_file_limit(wanted: u64) -> u64 {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    /// File descriptors that are kept for nodes, stores and credentials.
    const RESERVED_FILES: u64 = 128;
    let limit = getrlimit(Resource::Nofile);
    let needed = wanted + RESERVED_FILES;
    let Some(current) = limit.current.filter(|current| *current < needed) else { return wanted };
    let raised = limit.maximum.map_or(needed, |maximum| maximum.min(needed));
    let files =
        setrlimit(Resource::Nofile, Rlimit { current: Some(raised), ..limit }).map_or(current, |()| raised);
    let fit = wanted.min(files - RESERVED_FILES.min(files / 2));
    if fit < wanted {
        note!("the limit of {files} open files lowers --max-connections to {fit}");
    }
    fit
}

#[cfg(not(unix))]
fn fit_connections_to_file_limit(wanted: u64) -> u64 {
    wanted
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        let next = match error {
            StartError::Tokens { .. } => "see redfence serve --help for the file format",
            StartError::Tls { .. } => "give the certificate chain and its private key, both in PEM",
            StartError::Listen { .. } => "use another --listen; port 0 chooses a free one",
            StartError::Unprotected(_) => {
                "give --tokens and --tls-certificate, or listen on 127.0.0.1 or on a Unix socket; \
                 behind a service mesh, --behind-tls-proxy replaces the certificate"
            }
            StartError::UnknownUsers(_) => {
                "give --tokens, listen on a Unix socket, or admit every user of this machine with --allow-local-users"
            }
            _ => "see redfence serve --help",
        };
        Self::new(Exit::Configuration, error).next(next)
    }
}

/// Returns at the end of stdin, which means that the program that started this server has exited.
async fn stdin_ended() {
    let mut bytes = [0; 256];
    while tokio::io::stdin().read(&mut bytes).await.is_ok_and(|read| read > 0) {}
}
