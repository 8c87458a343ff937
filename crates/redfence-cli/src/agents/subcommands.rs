//! `redfence agents fill`, `work` and `check`.

use std::sync::Arc;

use redfence::lock::clock::SystemEntropy;
use redfence::memory::BackendId;
use redfence_demo::agents::channel::ControlChannel;
use redfence_demo::agents::error::AgentsError;
use redfence_demo::agents::message::Tally;
use redfence_demo::agents::pace::Pace;
use redfence_demo::agents::report::{Documents, Hit};
use redfence_demo::agents::store::DocumentStore;
use redfence_demo::agents::worker::Worker;
use serde::Serialize;

use super::args::{CheckArgs, FillArgs, WorkArgs};
use super::print;
use super::shutdown::Shutdown;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::{nodes, output, telemetry};

#[derive(Debug, Serialize)]
struct FillReport {
    schema: &'static str,
    documents: usize,
    fresh: bool,
}

pub(super) async fn fill(global: &GlobalArgs, args: FillArgs) -> Result<Exit, Failure> {
    let corpus = args.corpus.corpus()?;
    let fresh = DocumentStore::open(&args.memory).await?.fill(&corpus).await?;
    let report = FillReport { schema: "redfence.agents.fill/1", documents: corpus.documents().len(), fresh };
    match global.json {
        true => output::json(&report)?,
        false if fresh => output::line(format_args!("{} tasks added", report.documents)),
        false => output::line(format_args!("{} tasks already existed", report.documents)),
    }
    Ok(Exit::Ok)
}

#[derive(Debug, Serialize)]
struct WorkReport {
    schema: &'static str,
    name: String,
    #[serde(flatten)]
    tally: Tally,
}

pub(super) async fn work(global: &GlobalArgs, args: WorkArgs) -> Result<Exit, Failure> {
    let shutdown = Shutdown::listen();
    match args.supervised {
        // A supervised agent keeps working if its metrics port is unavailable.
        true => drop(telemetry::serve_metrics_quietly(global)),
        false => telemetry::serve_metrics(global)?,
    }
    let channel = match args.supervised {
        true => ControlChannel::to_supervisor(shutdown.token.clone()),
        false => ControlChannel::unsupervised(),
    };
    let locks = nodes::client_with(global, |builder| {
        let builder = builder.ttl(args.pace.ttl).trust_settings();
        match args.backend_id {
            Some(id) => builder.backend_id(BackendId::new(id)),
            None => builder,
        }
    })?;
    let pace = Pace::new(args.pace.think.min, args.pace.think.max, args.pace.ttl);
    let store = shutdown.run_until_cancelled(open_existing(&args.memory)).await?;
    let entropy = Arc::new(SystemEntropy::default());
    let worker = Worker::new(args.name.as_str(), store, locks, pace, channel, entropy);
    let result = worker.run(&shutdown.token).await;
    match result {
        Ok(_) if args.supervised => return Ok(Exit::Ok),
        // The supervisor closed the channel, and reports the reason itself.
        Err(AgentsError::Stopped) if args.supervised => return Ok(Exit::Interrupted),
        _ => {}
    }
    let tally = result.map_err(|error| shutdown.failure(error))?;
    let result = WorkReport { schema: "redfence.agents.work/1", name: args.name, tally };
    match global.json {
        true => output::json(&result)?,
        false => output::line(format_args!(
            "{}: {} documents, {} conflicts, {} retries, {} refused",
            result.name, tally.documents, tally.conflicts, tally.retries, tally.fenced_rejections
        )),
    }
    Ok(Exit::Ok)
}

#[derive(Debug, Serialize)]
struct CheckReport {
    schema: &'static str,
    documents: Documents,
    open_tasks: u64,
    search: Vec<Hit>,
}

pub(super) async fn check(global: &GlobalArgs, args: CheckArgs) -> Result<Exit, Failure> {
    let found = open_existing(&args.memory).await?.check().await?;
    let exact = found.documents.are_exact() && found.open_tasks == 0;
    match global.json {
        true => output::json(&CheckReport {
            schema: "redfence.agents.check/1",
            documents: found.documents,
            open_tasks: found.open_tasks,
            search: found.search,
        })?,
        false => {
            output::line(print::documents(&found.documents));
            output::line(format_args!("open tasks: {}", found.open_tasks));
            output::line(print::search(&found.search));
        }
    }
    Ok(if exact { Exit::Ok } else { Exit::LostUpdates })
}

/// Opens a store that exists. Opening must not create the file.
async fn open_existing(path: &std::path::Path) -> Result<DocumentStore, AgentsError> {
    if !path.exists() {
        return Err(AgentsError::NotFilled);
    }
    let store = DocumentStore::open(path).await?;
    store.require_filled().await?;
    Ok(store)
}
