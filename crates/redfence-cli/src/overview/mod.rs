//! `redfence overview`: shows locks, leaders, task queues, budgets and health.

mod page;
mod print;

use std::sync::Arc;

use clap::Args;
use redfence::health::HealthCheck;
use redfence::memory::{Store, StoreError, StoreOptions, StoreUrl};
use redfence_server::overview::{Collector, DEFAULT_LIMIT, Overview, Selection};
use serde::Serialize;

use crate::deferred_store::DeferredStore;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::note;
use crate::{nodes, output, parse, store};

#[derive(Debug, Args)]
pub(crate) struct OverviewArgs {
    /// Serve a live page on 127.0.0.1 until Ctrl-C, and open it in a browser. Its URL contains a secret token.
    #[arg(long, conflicts_with_all = ["filter", "limit"])]
    open: bool,
    /// With --open, only print the URL.
    #[arg(long, requires = "open")]
    no_browser: bool,
    /// With --open, the port [default: a free one].
    #[arg(long, requires = "open")]
    port: Option<u16>,
    /// Only names, lock holders and waiters that contain this text.
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    /// The most items of each kind.
    #[arg(long, default_value_t = DEFAULT_LIMIT, value_name = "N")]
    limit: usize,
    /// The store of the queues and budgets. With --shared or a PostgreSQL --backend, the default is their store.
    #[arg(long, value_parser = parse::store, env = "REDFENCE_STORE", hide_env_values = true, value_name = "URL")]
    store: Option<StoreUrl>,
}

#[derive(Serialize)]
struct Report<'a> {
    schema: &'static str,
    #[serde(flatten)]
    overview: &'a Overview,
}

pub(crate) async fn run(global: &GlobalArgs, args: OverviewArgs) -> Result<Exit, Failure> {
    let locks = nodes::client_with(global, |builder| builder.auto_join(false))?;
    let (url, options) = store::of_server(global, args.store, &locks, None)?
        .unwrap_or((StoreUrl::InProcess, StoreOptions::default()));
    let store = open_store(global, &url, options, args.open).await?;
    let health = store.iter().fold(HealthCheck::new(locks.clone()), HealthCheck::with_store);
    if args.open {
        return page::serve(global, locks, store, health, args.port.unwrap_or(0), !args.no_browser).await;
    }
    let mut selection = Selection::default();
    selection.filter = args.filter.unwrap_or_default();
    selection.limit = args.limit;
    let collector = Collector::new(locks, store, health);
    let overview = output::with_wait_notice("collecting the overview", collector.collect(&selection)).await;
    match global.json {
        true => output::json(&Report { schema: "redfence.overview/1", overview: &overview })?,
        false => print::overview(&overview),
    }
    match overview.errors.is_empty() {
        true => Ok(Exit::Ok),
        false => Err(Failure::new(Exit::NoQuorum, format!("cannot show {}", overview.errors.join("; ")))),
    }
}

/// A live page waits for a store that does not exist yet.
async fn open_store(
    global: &GlobalArgs,
    url: &StoreUrl,
    options: StoreOptions,
    is_live: bool,
) -> Result<Option<Arc<dyn Store>>, Failure> {
    if *url == StoreUrl::InProcess {
        note!("to see queues and budgets, pass --store or --shared");
        return Ok(None);
    }
    let prefix = store::redis_prefix(global, store::REDIS_PREFIX)?;
    let store = DeferredStore::new(global.store_server.clone(), url.clone(), prefix, options.existing_only());
    match store.open().await {
        Err(error @ StoreError::NotCreated { .. }) if !is_live => {
            note!("warning: {error}");
            return Ok(None);
        }
        // The overview reports the error, and still shows the locks.
        Err(error) if error.is_retryable() || matches!(error, StoreError::NotCreated { .. }) => {
            drop(tokio::spawn(Arc::clone(&store).retry_until_open()))
        }
        opened => opened?,
    }
    Ok(Some(store))
}
