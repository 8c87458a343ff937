//! The full demo: starts nodes, a store and agent processes, injects two faults, and counts the documents.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use redfence::DistributedLock;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::memory::BackendId;
use redfence::node::EmbeddedCluster;
use redfence_demo::Stopwatch;
use redfence_demo::agents::error::AgentsError;
use redfence_demo::agents::pace::Pace;
use redfence_demo::agents::report::{AgentReport, Report};
use redfence_demo::agents::store::DocumentStore;
use redfence_demo::agents::supervisor::{Event, Supervisor};
use tokio::process::Command;

use super::args::AgentsArgs;
use super::print;
use super::shutdown::Shutdown;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::note;
use crate::{nodes, output, telemetry};

/// Acquired before any agent starts, so that unusable nodes are reported once and not by every agent.
const TEST_LOCK_NAME: &str = "redfence-agents-trial";

/// Builds the command that starts an agent's process.
struct AgentLauncher<'a> {
    program: PathBuf,
    global: &'a GlobalArgs,
    args: &'a AgentsArgs,
    memory: PathBuf,
    service: &'a LockService,
}

struct LockService {
    locks: DistributedLock,
    /// The Redis URLs to pass to the agents; `None` on other back ends.
    urls: Option<String>,
    /// Keeps the embedded nodes running until the demo ends.
    embedded: Option<EmbeddedCluster>,
}

pub(super) async fn run(global: &GlobalArgs, args: AgentsArgs) -> Result<Exit, Failure> {
    telemetry::serve_metrics(global)?;
    let shutdown = Shutdown::listen();
    let corpus = args.corpus.corpus()?;
    let pace = Pace::new(args.pace.think.min, args.pace.think.max, args.pace.ttl);
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    let supervisor = Supervisor {
        agents: args.agents,
        documents: corpus.documents().len() as u64,
        kill: !args.no_kill,
        freeze: !args.no_freeze,
        ttl: args.pace.ttl,
        pace,
        clock: Arc::clone(&clock),
    };
    supervisor.check()?;
    let service = LockService::open(global, &args).await?;
    shutdown.run_until_cancelled(acquire_test_lock(&service.locks)).await?;
    let (memory, _folder) = store_file(args.memory.as_deref())?;
    let store = shutdown.run_until_cancelled(async { DocumentStore::open(&memory).await }).await?;
    if !shutdown.run_until_cancelled(store.fill(&corpus)).await? {
        return Err(AgentsError::AlreadyThere.into());
    }
    note!(
        "{} agents add {} documents to {}; locks: {}",
        supervisor.agents,
        supervisor.documents,
        memory.display(),
        service.name(),
    );
    let program = std::env::current_exe().map_err(|error| Failure::new(Exit::Internal, error))?;
    let launcher = AgentLauncher { program, global, args: &args, memory, service: &service };
    let stopwatch = Stopwatch::start(&clock);
    let (agents, event_log) = run_with_progress(&supervisor, &launcher, &shutdown).await?;
    let wall_ms = u64::try_from(stopwatch.elapsed().as_millis()).unwrap_or(u64::MAX);
    let report = Report::new(agents, shutdown.run_until_cancelled(store.check()).await?, wall_ms);
    match global.json {
        true => output::json(&report)?,
        false => print::report(&report, &event_log),
    }
    Ok(if report.documents.are_exact() { Exit::Ok } else { Exit::LostUpdates })
}

impl LockService {
    async fn open(global: &GlobalArgs, args: &AgentsArgs) -> Result<Self, Failure> {
        let ttl = args.pace.ttl;
        if global.backend.is_some() {
            let locks = nodes::client_with(global, |builder| builder.ttl(ttl).trust_settings())?;
            return Ok(Self { locks, urls: None, embedded: None });
        }
        let (urls, embedded) = nodes::urls_or_embedded(global).await?;
        if embedded.is_none() {
            let locks = nodes::client_with(global, |builder| builder.ttl(ttl).trust_settings())?;
            return Ok(Self { locks, urls: Some(urls.join(",")), embedded });
        }
        // Each run has a new cluster, whose tokens must not be compared with those of an earlier one.
        let backend = BackendId::new(format!("embedded-{:032x}", redfence::memory::new_operation().0));
        let builder = DistributedLock::builder()
            .nodes(urls.clone())
            .prefix(global.prefix.clone())
            .allow_weak_quorum(global.allow_weak_quorum)
            .ttl(ttl)
            .backend_id(backend);
        Ok(Self { locks: builder.build()?, urls: Some(urls.join(",")), embedded })
    }

    fn name(&self) -> String {
        let node_count = self.locks.addresses().len();
        match (&self.embedded, &self.urls) {
            (Some(_), _) => format!("{node_count} embedded nodes"),
            (None, Some(_)) => format!("{node_count} nodes"),
            (None, None) => self.locks.backend_name().to_owned(),
        }
    }
}

/// Acquires and releases once: this initialises fresh nodes and finds wrong configurations.
async fn acquire_test_lock(locks: &DistributedLock) -> Result<(), AgentsError> {
    let guard = locks.acquire_timeout(TEST_LOCK_NAME, Duration::from_secs(10)).await?;
    guard.release().await;
    locks.drain(Duration::from_secs(2)).await;
    Ok(())
}

/// Returns the user's file, or one in a temporary directory together with that directory's guard.
fn store_file(memory: Option<&Path>) -> Result<(PathBuf, Option<tempfile::TempDir>), Failure> {
    if let Some(file) = memory {
        return Ok((file.to_owned(), None));
    }
    let folder = tempfile::Builder::new().prefix("redfence-agents-").tempdir().map_err(|error| {
        Failure::new(Exit::Configuration, error).next("give a file of your own: --memory sqlite:PATH")
    })?;
    Ok((folder.path().join("memory.sqlite"), Some(folder)))
}

/// Runs the supervisor with a progress bar. Returns the agents' reports and a description of each event.
async fn run_with_progress(
    supervisor: &Supervisor,
    launcher: &AgentLauncher<'_>,
    shutdown: &Shutdown,
) -> Result<(Vec<AgentReport>, Vec<String>), Failure> {
    let bar = ProgressBar::with_draw_target(Some(supervisor.documents), ProgressDrawTarget::stderr());
    let style = ProgressStyle::with_template("  {bar:30} {pos}/{len} documents, {elapsed}");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar.enable_steady_tick(Duration::from_millis(200));
    let mut event_log = Vec::new();
    let on_event = |event: Event| {
        if let Event::Written(documents) = event {
            bar.set_position(documents);
        }
        if let Some(sentence) = print::describe_event(&event) {
            bar.println(format!("  {sentence}"));
            event_log.push(sentence);
        }
    };
    let agents = supervisor.run(|name| launcher.command(name), &shutdown.token, on_event).await;
    bar.finish_and_clear();
    let agents = agents.map_err(|error| shutdown.failure(error))?;
    Ok((agents, event_log))
}

impl AgentLauncher<'_> {
    /// The `redfence agents work` command for one agent.
    fn command(&self, name: &str) -> Command {
        let pace = &self.args.pace;
        let mut command = Command::new(&self.program);
        command
            .args(["agents", "work", "--supervised", "--name", name, "--memory"])
            .arg(sqlite_url(&self.memory))
            .arg(format!("--think={}us..{}us", pace.think.min.as_micros(), pace.think.max.as_micros()))
            .arg(format!("--ttl={}ms", pace.ttl.as_millis()))
            .arg(format!("--prefix={}", self.global.prefix))
            .arg(format!("--backend-id={}", self.service.locks.backend_id()));
        // URLs may hold passwords, and other users can see arguments.
        match (&self.service.urls, &self.global.backend) {
            (Some(urls), _) => command.env("REDFENCE_NODES", urls).env_remove("REDFENCE_BACKEND"),
            (None, Some(backend)) => command.env("REDFENCE_BACKEND", backend).env_remove("REDFENCE_NODES"),
            (None, None) => &mut command,
        };
        let GlobalArgs { node_credentials, node_ca, node_certificate, node_key, .. } = self.global;
        for (option, file) in [
            ("--node-credentials", node_credentials),
            ("--node-ca", node_ca),
            ("--node-certificate", node_certificate),
            ("--node-key", node_key),
        ] {
            let file = if self.service.embedded.is_some() { None } else { file.clone() };
            // An empty path overrides the configuration file.
            command.arg(option).arg(file.unwrap_or_default());
        }
        telemetry::configure_agent_metrics(self.global, &mut command, name);
        if self.global.no_upgrade_nodes {
            command.arg("--no-upgrade-nodes");
        }
        if self.global.allow_weak_quorum {
            command.arg("--allow-weak-quorum");
        }
        command
    }
}

/// The `--memory` argument for a path, which need not be UTF-8.
fn sqlite_url(path: &Path) -> std::ffi::OsString {
    let mut text = std::ffi::OsString::from("sqlite:");
    text.push(path);
    text
}
