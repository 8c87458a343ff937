//! A store in an SQLite file, for the processes of one machine.
//!
//! The file has a write-ahead log. Every access that may write runs in a `BEGIN IMMEDIATE` transaction, which
//! waits for other writers for at most the timeout, counted from the call. Concurrent writes share a transaction.
//! Acknowledged writes are on disk.
//! SQLite's locks do not work on network file systems.

mod embedding;
mod extension;
mod fault;
mod files;
mod group;
mod listing;
mod new_file;
mod removed;
mod rows;
mod schema;
mod search;
mod thread;
mod vectors;

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use rusqlite::params;

use super::batch::ValidatedCommit;
use super::snapshot::{self, Snapshot};
use super::tables::{self, Tables};
use crate::memory::store::adapters;
use crate::memory::store::entry::now;
use crate::memory::store::fault::ErrorClass;
use crate::memory::store::key_range::KeyRange;
use crate::memory::store::removed_scan::RemovedKeys;
use crate::memory::store::snapshot::StoreSnapshot;
use crate::memory::{
    BackendId, Capabilities, Change, Committed, Entry, Fence, Fetch, Operation, Page, Put, Query, Read,
    Store, StoreError, StoreOptions, Written, checked_embedding, checked_key,
};
pub use embedding::{MAX_NEIGHBOURS, Neighbour};
use listing::SqliteSnapshot;
use rows::SqliteTables;
use thread::ConnectionThread;

/// A store in an SQLite file, with vector search. Clones share their connections. Any number of
/// processes on one machine may open the file, but not over a network file system.
///
/// Dropping the last clone blocks until the file is closed, for at most 15 seconds. This checkpoints
/// the write-ahead log, unless another connection has the file open.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), redfence::memory::StoreError> {
/// use redfence::memory::{Change, SqliteStore};
///
/// let notes = SqliteStore::open_in_memory().await?;
/// notes.write_document("north", Change::set(b"cold"), Some(&[0.0, 1.0])).await?;
/// notes.write_document("east", Change::set(b"early"), Some(&[1.0, 0.0])).await?;
/// let near = notes.nearest(&[0.1, 0.9], 1).await?;
/// assert_eq!((near[0].key.as_str(), near[0].value.as_slice()), ("north", &b"cold"[..]));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct SqliteStore {
    writer: ConnectionThread,
    /// A second connection, so that reads do not queue behind a write that waits for another process.
    reader: ConnectionThread,
    /// A third connection, so that long searches do not delay reads and writes.
    searcher: ConnectionThread,
    /// `None` in memory.
    path: Option<PathBuf>,
}

impl SqliteStore {
    /// Opens or creates the file. An older schema is migrated.
    ///
    /// # Errors
    /// [`StoreError::Schema`] if a newer release wrote the file, [`StoreError::Refused`] if it is not a
    /// redfence store and cannot become one, [`StoreError::Denied`] for a missing permission, and
    /// [`StoreError::Unavailable`] if other connections keep it busy. SQLite's in-memory names, such as
    /// `:memory:`, give [`StoreError::Address`]; use [`open_in_memory`](Self::open_in_memory) instead.
    pub async fn open(path: impl Into<PathBuf>) -> Result<Self, StoreError> {
        Self::open_with(path.into(), &StoreOptions::default()).await
    }

    pub(in crate::memory) async fn open_with(
        path: PathBuf,
        options: &StoreOptions,
    ) -> Result<Self, StoreError> {
        let start = || connect(path.clone(), options.clone());
        Ok(Self {
            writer: start().await?,
            reader: start().await?,
            searcher: start().await?,
            path: Some(path),
        })
    }

    /// Creates a store in memory, whose data is lost when its last clone is dropped.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn open_in_memory() -> Result<Self, StoreError> {
        let name = Arc::<str>::from("sqlite:memory");
        let store = Arc::clone(&name);
        let writer = ConnectionThread::start(name, None, move || schema::open_in_memory(&store)).await?;
        Ok(Self { reader: writer.clone(), searcher: writer.clone(), writer, path: None })
    }

    /// Writes a value and its embedding atomically. The previous embedding is always removed, also if
    /// `embedding` is `None` or the change is a removal.
    ///
    /// All embeddings in a store must have the same dimension. To change the embedding model, remove
    /// all old embeddings or use a new file.
    ///
    /// # Errors
    /// As [`write`](Store::write). After [`StoreError::Dimension`] or [`StoreError::Embedding`],
    /// nothing was written.
    pub async fn write_document(
        &self,
        key: &str,
        change: Change<'_>,
        embedding: Option<&[f32]>,
    ) -> Result<Written<Vec<u8>>, StoreError> {
        let embedding = embedding.map(checked_embedding).transpose()?.map(<[f32]>::to_vec);
        adapters::write(self, Put::of(key, change).embeddings(embedding.as_slice()), change.operation).await
    }

    /// Returns the values whose embeddings are nearest to `to`, nearest first: at most `limit`, and at
    /// most [`MAX_NEIGHBOURS`]. The search is exact.
    ///
    /// # Errors
    /// [`StoreError::Dimension`] or [`StoreError::Embedding`] for a bad vector; any error of a read.
    pub async fn nearest(&self, to: &[f32], limit: usize) -> Result<Vec<Neighbour>, StoreError> {
        let to = checked_embedding(to)?.to_vec();
        // One transaction, so that no other process changes the dimension between its check and the search.
        self.searcher
            .run(move |connection| embedding::nearest(&SqliteTables(&*connection.transaction()?), &to, limit))
            .await
    }
}

async fn connect(path: PathBuf, options: StoreOptions) -> Result<ConnectionThread, StoreError> {
    let name = Arc::<str>::from(format!("sqlite:{}", path.display()));
    ConnectionThread::start(Arc::clone(&name), options.timeout, move || schema::open(&path, &name, &options))
        .await
}

#[async_trait]
impl Store for SqliteStore {
    fn name(&self) -> &str {
        self.writer.store()
    }

    fn request_timeout(&self) -> std::time::Duration {
        self.writer.timeout
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { transactions: true, vector_search: true, computed_embeddings: true }
    }

    async fn read(&self, key: &str, fence: Option<&Fence>) -> Result<Read<Vec<u8>>, StoreError> {
        adapters::read(self, key, fence).await
    }

    async fn write(&self, key: &str, change: Change<'_>) -> Result<Written<Vec<u8>>, StoreError> {
        adapters::write(self, Put::of(key, change), change.operation).await
    }

    async fn forget(&self, key: &str) -> Result<(), StoreError> {
        adapters::forget(self, key).await
    }

    async fn fetch(&self, key: &str, options: Fetch<'_>) -> Result<Read<Entry>, StoreError> {
        let key = checked_key(key)?.to_owned();
        let Fetch { fence, embeddings, reserve, renew } = options;
        let Some(fence) = fence.cloned() else {
            let take = || {
                let key = key.clone();
                self.reader.run(move |connection| {
                    let read = SqliteTables(&*connection.transaction()?).read_entry(&key, embeddings)?;
                    Ok(Snapshot { read, now: now() })
                })
            };
            return snapshot::read(self, &key, take, |_| false).await;
        };
        let read = self.writer.transaction(move |transaction| {
            tables::fetch(
                &mut SqliteTables(transaction),
                &key,
                Fetch { fence: Some(&fence), embeddings, reserve, renew },
                now(),
            )
        });
        read.await
    }

    async fn commit(&self, puts: &[Put<'_>], operation_id: Operation) -> Result<Committed, StoreError> {
        let batch = ValidatedCommit::new(puts, operation_id)?;
        self.writer
            .transaction(move |transaction| {
                tables::commit(&mut SqliteTables(transaction), batch.clone(), now())
            })
            .await
    }

    async fn keys(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        let range = KeyRange::new(prefix, after, None);
        self.reader.run(move |connection| search::keys(&SqliteTables(connection), &range, limit)).await
    }

    async fn count_unembedded(&self, prefix: &str) -> Result<u64, StoreError> {
        let range = KeyRange::new(prefix, None, None);
        self.searcher
            .run(move |connection| search::count(&SqliteTables(connection), &range, search::UNEMBEDDED))
            .await
    }

    async fn count_unranked(&self, query: &Query) -> Result<u64, StoreError> {
        let query = query.clone();
        self.searcher.run(move |connection| search::count_unranked(&SqliteTables(connection), &query)).await
    }

    async fn count(&self, prefix: &str) -> Result<u64, StoreError> {
        let range = KeyRange::new(prefix, None, None);
        self.searcher.run(move |connection| search::count(&SqliteTables(connection), &range, "")).await
    }

    async fn search(&self, query: &Query) -> Result<Page, StoreError> {
        let thread = if query.is_listing() { &self.reader } else { &self.searcher };
        let query = query.clone();
        thread.run(move |connection| search::search(&SqliteTables(&*connection.transaction()?), &query)).await
    }

    async fn snapshot(&self) -> Result<Option<Box<dyn StoreSnapshot>>, StoreError> {
        let Some(path) = &self.path else { return Ok(None) };
        // This fails if the file was replaced, in which case the path leads to another store.
        self.reader.run(|_| Ok(())).await?;
        let options = StoreOptions::default().existing_only().timeout(self.request_timeout());
        Ok(Some(Box::new(SqliteSnapshot::begin(connect(path.clone(), options).await?).await?)))
    }

    async fn touch(&self, keys: &[&str]) -> Result<(), StoreError> {
        let keys =
            keys.iter().map(|key| checked_key(key).map(str::to_owned)).collect::<Result<Vec<_>, _>>()?;
        let sql = "UPDATE entry SET expires = ?2 + ttl WHERE key = ?1 AND ttl IS NOT NULL AND expires > ?2";
        let touched = self.writer.transaction(move |transaction| {
            keys.iter().try_for_each(|key| SqliteTables(transaction).execute(sql, params![key, now()]))
        });
        touched.await
    }

    async fn purge_history(&self) -> Result<u64, StoreError> {
        rows::purge_history(&self.writer).await
    }

    async fn purge_expired(&self, limit: usize) -> Result<usize, StoreError> {
        self.writer
            .transaction(move |transaction| tables::purge(&mut SqliteTables(transaction), now(), limit))
            .await
    }

    async fn ready(&self) -> Result<(), StoreError> {
        if self.reader.run(|connection| Ok(connection.is_readonly("main")?)).await? {
            return Err(ErrorClass::Denied.into_store_error(self.name(), "the file is read-only"));
        }
        let space = self.reader.run(|connection| {
            let file = connection.path().filter(|path| !path.is_empty());
            Ok(file.map_or(Ok(()), |file| crate::disk::require_space(file.as_ref())))
        });
        space.await?.map_err(|error| ErrorClass::Transient.into_store_error(self.name(), error))?;
        self.backend().await.map(drop)
    }

    async fn scan_removed(&self, prefix: &str, cursor: Option<&str>) -> Result<RemovedKeys, StoreError> {
        let range = KeyRange::new(prefix, cursor, None);
        self.reader.run(move |connection| removed::scan(connection, &range)).await
    }

    async fn count_removed(&self) -> Result<Option<u64>, StoreError> {
        self.reader.run(|connection| removed::count(connection).map(Some)).await
    }

    async fn is_expiry(&self, key: &str, version: u64) -> Result<bool, StoreError> {
        let sql =
            "SELECT 1 FROM entry WHERE key = ?1 AND version = ?2 AND value IS NULL AND updated IS NOT NULL";
        let params = (checked_key(key)?.to_owned(), version.cast_signed());
        self.reader.run(move |connection| Ok(connection.prepare(sql)?.exists(params)?)).await
    }

    async fn backend(&self) -> Result<Option<BackendId>, StoreError> {
        self.reader.run(|connection| SqliteTables(connection).backend()).await
    }

    async fn change_backend(&self, from: &BackendId, to: &BackendId) -> Result<(), StoreError> {
        let from = from.clone();
        let to = to.clone();
        let changed = self.writer.transaction(move |transaction| {
            if tables::change_backend(&mut SqliteTables(transaction), &from, &to)? {
                transaction.execute("DELETE FROM lock_mark", [])?;
            }
            Ok(())
        });
        changed.await
    }
}
