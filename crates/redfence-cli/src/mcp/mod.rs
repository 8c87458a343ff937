//! `redfence mcp`: starts [`redfence_server::mcp`].

mod args;

use std::path::Path;
use std::sync::Arc;

use futures_util::FutureExt;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::error::ConfigError;
use redfence::memory::{Store, StoreOptions, StoreUrl};
use redfence_server::mcp::{Project, StdioOptions, Terms, serve_stdio_for};

pub(crate) use args::McpArgs;
#[cfg(feature = "serve")]
pub(crate) use args::Tools;

use crate::absent_store::AbsentStore;
use crate::deferred_store::DeferredStore;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::note;
use crate::telemetry::probes::{self, State};
use crate::{nodes, signals, telemetry};

pub(crate) async fn run(global: &GlobalArgs, args: McpArgs) -> Result<Exit, Failure> {
    let has_file_tools = !args.allow_path.is_empty();
    if has_file_tools && cfg!(not(unix)) {
        return Err(Failure::needs_unix("--allow-path"));
    }
    let mut project = project(&args)?;
    probes::set(State::NotReady);
    telemetry::serve_metrics(global)?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    if global.nodes.is_none() && global.backend.is_none() && args.embedded.is_none() {
        let next =
            "pass --shared NAME for the agents of this machine, or --nodes URL,URL,.. or set REDFENCE_NODES";
        return Err(Failure::from(ConfigError::NoNodes).next(next));
    }
    let (locks, is_embedded) = nodes::client_or_embedded(global, args.embedded, &clock).await?;
    nodes::refuse_unsupported(global, &locks).await?;
    let default = is_embedded.then_some(StoreUrl::InProcess);
    let store = match crate::store::of_server(global, args.store, &locks, default)? {
        Some((url, options)) => {
            let store = open_store(global, &url, &options, is_embedded).await?;
            if let StoreUrl::Sqlite(database) = &url {
                project = project.map(|project| project.with_sqlite_store(database));
            }
            store
        }
        None => Arc::new(AbsentStore::new(global)),
    };
    let health = redfence::health::HealthCheck::new(locks.clone()).with_store(&store);
    probes::start(health, State::Running);
    let terms = Terms { ttl: args.ttl, max_hold: args.max_hold };
    let mut tools: Vec<_> = args.tools.into_iter().map(Into::into).collect();
    tools.extend(has_file_tools.then_some(redfence_server::mcp::Tools::Files));
    let embedder = args.embeddings.shared_embedder(global, &*store).await?;
    let options = StdioOptions { project, lock_refusal: global.lock_refusal, history: args.history.period };
    match serve_stdio_for(options, locks, store, terms, &tools, embedder, signals::stop().map(drop)).await {
        Ok(()) => Ok(Exit::Ok),
        Err(error) => {
            let next = "start it from a client of the Model Context Protocol: see redfence mcp --help";
            Err(Failure::new(Exit::Usage, error as Box<dyn std::error::Error>).next(next))
        }
    }
}

async fn open_store(
    global: &GlobalArgs,
    url: &StoreUrl,
    options: &StoreOptions,
    has_private_locks: bool,
) -> Result<Arc<dyn Store>, Failure> {
    let redis_prefix = crate::store::redis_prefix(global, crate::store::REDIS_PREFIX)?;
    let store = DeferredStore::new(global.store_server.clone(), url.clone(), redis_prefix, options.clone());
    let opened = store.open().await;
    opened
        .map_err(|error| Failure::new(Exit::Configuration, error).next(crate::store::advice(global, url)))?;
    store.report_imports().await;
    if *url == StoreUrl::InProcess {
        note!("the shared memory is in this process only and is lost on exit; --store persists it");
    } else if has_private_locks {
        note!(
            "warning: the memory is shared, but the locks are private to this process, so two agents can hold one \
             lock; use --shared NAME or --nodes instead of embedded nodes"
        );
    }
    Ok(store.for_clients())
}

fn project(args: &McpArgs) -> Result<Option<Project>, Failure> {
    let Some(directory) = &args.project else { return Ok(None) };
    for path in &args.allow_path {
        if let Some(cause) = why_unreachable(directory, path) {
            note!("warning: --allow-path {path:?} reaches no file: {cause}");
        }
    }
    let project =
        args.allow_path.iter().try_fold(Project::new(directory), |project, path| project.allow_path(path));
    project.map(Some).map_err(|error| {
        Failure::new(Exit::Usage, error).next("give --allow-path a file or directory inside --project")
    })
}

/// `None` also for a missing file that the tools can create.
fn why_unreachable(project: &Path, allowed: &str) -> Option<&'static str> {
    let path = project.join(allowed);
    if path.exists() {
        return None;
    }
    if allowed.contains(['*', '?', '[', '{']) {
        return Some("it is taken as one name, and not as a pattern; name each file, or their directory");
    }
    if allowed.contains(',') {
        return Some("it is taken as one name, and not as a list; repeat --allow-path for each path");
    }
    if allowed.starts_with("~/") {
        return Some("~ is not expanded; give a path inside --project");
    }
    if allowed.ends_with('/') || path.parent().is_some_and(|directory| !directory.is_dir()) {
        return Some("the directory does not exist, and the tools create none");
    }
    None
}
