//! `redfence memory`: reads, writes, copies and repairs a store without a server or lock nodes.

mod args;
mod embed;
mod files;
mod history;
mod maintenance;
mod print;
mod queues;
mod run_reads;
mod values;

use std::sync::Arc;

use redfence::memory::{BackendId, Query, Read, Store, StoreError, StoreOptions, StoreUrl};
use redfence_proto::memory::read_version::Rank;
use serde_json::json;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::{GlobalArgs, StoreServer};
#[cfg(unix)]
use crate::run::enclosing_folders;
use crate::{output, store};
pub(crate) use args::MemoryArgs;
use args::{Action, SearchArgs};
use run_reads::RunReads;

const PAGE_SIZE: usize = 1000;

/// How long a shared server may take for a request, which can be the purge of a large store.
const SERVER_TIMEOUT: std::time::Duration = std::time::Duration::from_mins(5);

pub(crate) async fn run(global: &GlobalArgs, args: MemoryArgs) -> Result<Exit, Failure> {
    let MemoryArgs { store: url, redis_prefix, timeout, prefix, action } = args;
    if !prefix.is_empty()
        && !matches!(
            action,
            Action::List { .. }
                | Action::Search(_)
                | Action::Export { .. }
                | Action::Embed { .. }
                | Action::ForgetRemoved { .. }
        )
    {
        return Err(Failure::new(
            Exit::Usage,
            "--prefix applies only to list, search, export, embed and forget-removed",
        ));
    }
    if let Action::ForgetRemoved { removed_for } = action {
        maintenance::check_forget_removed(&prefix, removed_for)?;
    }
    if let Some(refusal) = &global.store_refusal {
        return Err(Failure::new(Exit::Configuration, refusal.clone()));
    }
    let redis_prefix = store::redis_prefix(global, &redis_prefix)?;
    let (url, mut options) = match url.or_else(|| global.store_url.clone()) {
        Some(url) => {
            (store::parse_durable_url(&url)?, store::options(global, &store::parse_durable_url(&url)?)?)
        }
        None => store::of_backend(global)?.ok_or_else(store::not_durable)?,
    };
    if let Some(timeout) = timeout {
        options = options.timeout(timeout);
    }
    if let (StoreUrl::Sqlite(database), Action::Export { file, .. }) = (&url, &action) {
        files::check_distinct(database, file)?;
    }
    // The socket of a shared server has no snapshots.
    let needs_snapshot = matches!(action, Action::Export { .. }) && !matches!(url, StoreUrl::Redis(_));
    let server = if needs_snapshot { None } else { global.store_server.clone() };
    let server = server.map(|server| StoreServer { timeout: timeout.unwrap_or(SERVER_TIMEOUT), ..server });
    let opened = output::with_wait_notice(
        "opening the store",
        open(server.as_ref(), &url, &redis_prefix, &options, &action),
    )
    .await?;
    let store = &*opened;
    let reads = RunReads::new(enclosing_folders(), &url, &redis_prefix);
    match action {
        Action::Get { key } => values::get(global, store, &reads, &key).await,
        Action::Put(args) => values::put(global, store, &reads, args).await,
        Action::List { after, limit } => {
            list(global, store, &prefix, after, limit.unwrap_or(usize::MAX)).await
        }
        Action::Search(args) => search(global, store, &reads, prefix, args).await,
        Action::History { key, erase: false } => history::list(global, &opened, &key).await,
        Action::History { key, erase: true } => history::erase(global, &opened, &key).await,
        Action::Restore(args) => history::restore(global, &opened, args).await,
        Action::Export { file, allow_changes } => {
            files::export(global, files::Export { store, prefix: &prefix, allow_changes }, &file).await
        }
        Action::Import { file, atomic: false } => files::import(global, &opened, &file).await,
        Action::Import { file, atomic: true } => files::import_atomically(global, &opened, &file).await,
        Action::AbandonImport => files::abandon_import(global, store).await,
        Action::Embed { again } => embed::mark(global, &opened, &prefix, again).await,
        Action::TaskStatus { queue, task } => queues::status(global, &opened, &queue, &task).await,
        Action::CancelTask { queue, task } => queues::cancel(global, &opened, &queue, &task).await,
        Action::Purge => maintenance::purge(global, store).await,
        Action::ForgetRemoved { removed_for } => {
            maintenance::forget_removed(global, store, &prefix, removed_for).await
        }
        Action::VectorIndex(args) => maintenance::vector_index(global, store, args).await,
        Action::Upgrade => maintenance::report_upgrade(global, store).await,
        Action::MigrateQueue { queue, task_prefix } => {
            queues::migrate(global, &opened, &queue, &task_prefix).await
        }
        Action::RepairQueues => {
            let lost = queues::repair(&opened).await?;
            print::result(
                global,
                "repair-queues",
                json!({ "lost": lost }),
                &format!("lost tasks: {}", lost.len()),
            )
        }
        Action::Forget { key } => {
            if let Ok(Read::Missing { version: 0 }) = store.read(&key, None).await {
                output::note!("warning: {key:?} has never had a value");
            }
            store.forget(&key).await?;
            history::of(&opened, &key).erase().await?;
            reads.forget(&key);
            print::result(global, "forget", json!({ "key": key }), &format!("forgot {key:?}"))
        }
        Action::ChangeBackend { from, to } => change_backend(global, store, &from, &to).await,
        Action::ResetTokens => {
            store.reset_tokens().await?;
            print::result(global, "reset-tokens", json!({}), "the store has forgotten its fencing tokens")
        }
    }?;
    Ok(Exit::Ok)
}

/// Opens the store. Only `upgrade` changes the schema of an existing one.
async fn open(
    server: Option<&StoreServer>,
    url: &StoreUrl,
    prefix: &str,
    options: &StoreOptions,
    action: &Action,
) -> Result<Arc<dyn Store>, Failure> {
    if server.is_some() {
        return Ok(store::open(server, url, prefix, options).await?);
    }
    if matches!(action, Action::Upgrade) {
        return Ok(url.open_with(prefix, &options.clone().require_upgrade()).await?);
    }
    let (store, missing) = match url.open_with(prefix, &options.clone().existing_only()).await {
        Err(StoreError::NotCreated { store }) => (store, true),
        Err(StoreError::NotMigrated { store }) => (store, false),
        opened => return Ok(opened?),
    };
    let (problem, next) = match (action, missing) {
        (Action::Put(_) | Action::Import { .. }, true) => {
            return Ok(url.open_with(prefix, options).await?);
        }
        (_, true) => ("the store does not exist", "check --store; put and import create a store"),
        (_, false) => (
            "the store was written by an earlier release",
            "stop that release, back up the database with its own tools, then run redfence memory upgrade",
        ),
    };
    Err(Failure::new(Exit::Configuration, format!("{store}: {problem}")).next(next))
}

#[cfg(not(unix))]
fn enclosing_folders() -> Vec<Option<std::path::PathBuf>> {
    Vec::new()
}

async fn list(
    global: &GlobalArgs,
    store: &dyn Store,
    prefix: &str,
    mut after: Option<String>,
    mut limit: usize,
) -> Result<(), Failure> {
    let mut keys = Vec::new();
    while limit > 0 {
        let page = store.keys(prefix, after.as_deref(), limit.min(PAGE_SIZE)).await?;
        let Some(last) = page.last() else { break };
        after = Some(last.clone());
        limit -= page.len();
        match global.json {
            true => keys.extend(page),
            false => output::line(page.iter().map(|key| output::escaped(key)).collect::<Vec<_>>().join("\n")),
        }
    }
    if global.json { print::document("list", json!({ "keys": keys })) } else { Ok(()) }
}

async fn search(
    global: &GlobalArgs,
    store: &dyn Store,
    reads: &RunReads,
    prefix: String,
    args: SearchArgs,
) -> Result<(), Failure> {
    let mut query =
        Query::prefix(prefix).filter(args.filter.unwrap_or_default()).offset(args.offset).limit(args.limit);
    query.text = (!args.words.is_empty()).then(|| args.words.join(" "));
    query.near = args.vector;
    query.exact = args.exact;
    let page = store.search(&query).await?;
    for entry in &page.entries {
        reads.note_read(&entry.key, entry.version, Rank::Hit)?;
    }
    if global.json {
        let items: Vec<_> = page.entries.iter().map(print::record).collect();
        return print::document("search", json!({ "items": items, "more": page.more }));
    }
    page.entries.iter().for_each(print::hit);
    if page.more {
        output::note!("more results follow: use --offset {}", args.offset + page.entries.len());
    }
    Ok(())
}

async fn change_backend(global: &GlobalArgs, store: &dyn Store, from: &str, to: &str) -> Result<(), Failure> {
    if from == to {
        let next = "for a rebuilt lock service, stop the old holders, and run redfence memory reset-tokens, or on Redis nodes redfence init --floor";
        return Err(Failure::new(Exit::Usage, "the two back ends are the same").next(next));
    }
    store.change_backend(&BackendId::new(from), &BackendId::new(to)).await.map_err(|error| match error {
        StoreError::OtherBackend { stored, .. } => {
            Failure::new(Exit::Configuration, format!("the store accepts tokens from {stored}, not {from}"))
        }
        error => error.into(),
    })?;
    print::result(
        global,
        "change-backend",
        json!({ "backend": to }),
        &format!("the store accepts tokens from {to}"),
    )
}
