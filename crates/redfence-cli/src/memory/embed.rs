//! `redfence memory embed`: marks values, so that a server computes their embeddings.

use std::sync::Arc;

use redfence::memory::recipes::budget_names;
use redfence::memory::{EmbeddingSource, Entry, Put, Query, SharedMemory, SourceState, Store, new_operation};
use serde_json::json;

use super::print;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;

const PAGE_SIZE: usize = 500;

pub(super) async fn mark(
    global: &GlobalArgs,
    store: &Arc<dyn Store>,
    prefix: &str,
    again: bool,
) -> Result<(), Failure> {
    let capabilities = store.capabilities();
    if !capabilities.vector_search || !capabilities.computed_embeddings {
        let next = format!(
            "if an earlier release created the store, run redfence memory upgrade; otherwise use SQLite or PostgreSQL \
             with pgvector; {}",
            crate::remedy::MOVE_DATA
        );
        return Err(Failure::new(
            Exit::Configuration,
            format!("{} cannot hold computed embeddings", store.name()),
        )
        .next(next));
    }
    let budgets = budget_names(&SharedMemory::shared(Arc::clone(store))).await?;
    let is_due = |entry: &&Entry| match &entry.source {
        Some(source) => again && source.state == SourceState::Current,
        None => entry.embeddings.is_empty() && budgets.binary_search(&entry.key).is_err(),
    };
    let missing = EmbeddingSource::empty(SourceState::Outdated);
    let mut listing = Query::prefix(prefix).limit(PAGE_SIZE).with_embeddings();
    let mut marked = 0;
    loop {
        let page = store.search(&listing).await?;
        let due = page.entries.iter().filter(is_due);
        let puts: Vec<_> = due.map(|entry| Put::attach(entry, &[], &missing)).collect();
        if !puts.is_empty() {
            store.commit(&puts, new_operation()).await?;
        }
        marked += puts.len();
        if !page.more {
            let message =
                format!("values marked: {marked}; a server with --embeddings-url begins within a minute");
            return print::result(global, "embed", json!({ "marked": marked }), &message);
        }
        listing.after = page.entries.last().map(|entry| entry.key.clone());
    }
}
