//! Export and import, in a format that is the same for all stores.
//!
//! A dump has one JSON object per line:
//!
//! | Field | Meaning |
//! |---|---|
//! | `key` | required |
//! | `value`, `text` or `base64` | the value as JSON, as a string, or as encoded bytes; the first one present counts |
//! | `embeddings` or `embedding` | a list of vectors, or one vector |
//! | `embedding_source` | if a server has computed them: their `state`, `model` and `digest` |
//! | `version` | a lower bound for the version after the import |
//! | `ttl_ms`, `expires_at_ms` | the lifetime, and the deadline since the Unix epoch |
//! | `created_at_us`, `updated_at_us` | timestamps since the Unix epoch |
//!
//! An export starts with the line `{"redfence_dump":"begin"}` and ends with
//! `{"redfence_dump":"end","records":N}`, so that an import detects missing lines. Input with neither
//! marker is not checked. Dumps can be concatenated.
//!
//! [`Import`] reads a dump of any size. [`import`] always uses one transaction.
//!
//! Recorded tokens, operation IDs, removed keys, histories and the priorities of updates are not exported. SQLite and
//! PostgreSQL are exported from one snapshot. The export of another store fails if that changes meanwhile.

mod changes;
mod error;
mod importer;
mod reader;
mod record;
mod unfinished;

use std::io::{self, BufRead, Write};

use super::removed_keys::is_note;
use crate::memory::store::snapshot::StoreSnapshot;
use crate::memory::updates::priority::is_priority;
use crate::memory::{EmbeddingSource, Entry, Page, Query, RESERVED, Store, StoreError};
use changes::Exported;
pub use error::DumpError;
pub use importer::Import;
use record::{Marker, write_line, write_record};
pub use unfinished::{UnfinishedImport, unfinished_imports};

/// Writes the entries under `prefix` and returns their number. The empty prefix includes
/// [reserved](RESERVED) keys. `progress` receives the running total.
///
/// If the store has no snapshots, this reads the entries a second time, and fails if one was written or removed.
///
/// # Errors
/// [`DumpError::Changed`], [`DumpError::Io`], [`DumpError::Store`] or [`DumpError::Unfinished`]; the output is then
/// incomplete.
pub async fn export(
    store: &dyn Store,
    prefix: &str,
    out: impl Write + Send,
    progress: impl FnMut(u64) + Send,
) -> Result<u64, DumpError> {
    write_dump(store, prefix, out, progress, Some(Exported::default())).await
}

/// Like [`export`], but accepts changes. Without a snapshot, the dump can then have one half of a change of several keys.
///
/// # Errors
/// As [`export`], except for [`DumpError::Changed`].
pub async fn export_allowing_changes(
    store: &dyn Store,
    prefix: &str,
    out: impl Write + Send,
    progress: impl FnMut(u64) + Send,
) -> Result<u64, DumpError> {
    write_dump(store, prefix, out, progress, None).await
}

async fn write_dump(
    store: &dyn Store,
    prefix: &str,
    out: impl Write + Send,
    mut progress: impl FnMut(u64) + Send,
    mut exported: Option<Exported>,
) -> Result<u64, DumpError> {
    let mut out = io::BufWriter::new(out);
    let mut count = 0;
    write_line(&mut out, &Marker::Begin)?;
    out.flush()?;
    let source: Box<dyn StoreSnapshot + '_> = match store.snapshot().await? {
        Some(snapshot) => {
            exported = None;
            snapshot
        }
        None => Box::new(Unfrozen(store)),
    };
    let source = &*source;
    check_finished(store, source).await?;
    for_each_page(source, Query::prefix(prefix).with_embeddings(), |entries| {
        for entry in entries {
            write_record(&mut out, entry)?;
            if let Some(exported) = &mut exported {
                exported.add(entry);
            }
            count += 1;
        }
        progress(count);
        Ok(())
    })
    .await?;
    check_finished(store, source).await?;
    if let Some(mut exported) = exported {
        let compare = |entries: &[Entry]| entries.iter().try_for_each(|entry| exported.compare(entry));
        for_each_page(source, Query::prefix(prefix), compare).await?;
        exported.finish()?;
    }
    write_line(&mut out, &Marker::End { records: count })?;
    out.flush()?;
    Ok(count)
}

/// Stands in for the snapshot of a store that has none.
struct Unfrozen<'a>(&'a dyn Store);

#[async_trait::async_trait]
impl StoreSnapshot for Unfrozen<'_> {
    async fn list(&self, query: &Query) -> Result<Page, StoreError> {
        self.0.search(query).await
    }
}

/// Visits the entries of `query` that belong in a dump. Fails at the marker of an import.
async fn for_each_page(
    source: &dyn StoreSnapshot,
    query: Query,
    mut visit: impl FnMut(&[Entry]) -> Result<(), DumpError> + Send,
) -> Result<(), DumpError> {
    let model_key = EmbeddingSource::model_key();
    let prefixes = if query.prefix.is_empty() { vec!["", RESERVED] } else { vec![query.prefix.as_str()] };
    for prefix in prefixes {
        let mut query = Query { prefix: prefix.to_owned(), complete: true, ..query.clone() }.limit(1000);
        loop {
            let mut page = source.list(&query).await?;
            query.after = page.entries.last().map(|last| last.key.clone());
            page.entries.retain(|Entry { key, .. }| {
                !is_priority(key)
                    && !is_note(key)
                    && !crate::memory::recipes::is_history(key)
                    && *key != model_key
            });
            if let Some(import) = page.entries.iter().find_map(|entry| UnfinishedImport::from_key(&entry.key))
            {
                return Err(DumpError::Unfinished(import));
            }
            visit(&page.entries)?;
            if !page.more || query.after.is_none() {
                break;
            }
        }
    }
    Ok(())
}

async fn check_finished(store: &dyn Store, source: &dyn StoreSnapshot) -> Result<(), DumpError> {
    // A store without transactions cannot import in batches.
    if !store.capabilities().transactions {
        return Ok(());
    }
    for_each_page(source, Query::prefix(unfinished::prefix()), |_| Ok(())).await
}

/// Imports JSON lines or one JSON array in a single [`commit`](Store::commit), and returns the
/// number of records. Existing values with the same keys are replaced; unknown fields are ignored.
///
/// The whole input is held in memory, and a Redis server is blocked until all of it is written. Use
/// [`Import`] for large dumps. `progress` receives the number of records validated so far.
///
/// # Errors
/// [`DumpError`].
pub async fn import(
    store: &dyn Store,
    mut input: impl BufRead + Send,
    progress: impl FnMut(u64) + Send,
) -> Result<u64, DumpError> {
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes)?;
    Import::check(io::Cursor::new(bytes), progress)?.atomically().write(store, drop).await
}
