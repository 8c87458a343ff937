//! A store in PostgreSQL, implemented by stored functions.
//!
//! A client that stalled between the statements of a transaction would keep its row locks and block other
//! writers. Each write or fenced read is therefore one function call, which locks the rows of its keys
//! (`SELECT .. FOR UPDATE`), checks the conditions and writes.
//!
//! The first client creates the tables and functions (`redfence_..`) in the first schema of the search path,
//! so one database can hold several stores: `?schema=notes`. No session state is used, so PgBouncer works in
//! session and in transaction mode.

mod approximate;
mod columns;
mod commit;
pub(in crate::memory) mod creation;
mod damage;
mod definitions;
mod document;
mod encoding;
mod fault;
mod functions;
mod history;
mod hnsw;
mod listing;
mod privileges;
mod removed;
mod schema;
mod search;
mod sources;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::batch::ValidatedCommit;
use super::snapshot::{self, Snapshot};
use crate::memory::store::adapters;
use crate::memory::store::entry::micros;
use crate::memory::store::error::unsupported;
use crate::memory::store::fault::ErrorClass;
use crate::memory::store::health::log_warnings;
use crate::memory::store::key_range::KeyRange;
use crate::memory::store::removed_scan::RemovedKeys;
use crate::memory::store::search::index::VectorIndex;
use crate::memory::store::snapshot::StoreSnapshot;
use crate::memory::{
    BackendId, Capabilities, Change, Committed, Entry, Fence, Fetch, Finding, Operation, Page, Put, Query,
    Read, Store, StoreError, StoreOptions, Written, checked_key,
};
use crate::proto::FencingToken;
use columns::get;
use damage::STORE_ROW;
use encoding::KeyEncoding;
use fault::SideEffect;
use search::{LIVE_ROWS, sql_count};
use transport::{Params, Transport};

const FETCH: &str = "SELECT * FROM redfence_fetch($1, $2, $3, $4::numeric, $5, $6, $7)";

/// Like [`FETCH`], but records no version. It returns no row if another lock's holder has written
/// the key since this token last used it. Each `WITH` query reads from the previous one, so that PostgreSQL
/// takes its locks in the same order as in `redfence_fetch`.
const RENEW: &str =
    "WITH begun AS MATERIALIZED (SELECT redfence_begin($1), set_config('redfence.renewal', 'on', true)),
    store AS MATERIALIZED (SELECT redfence_backend($3) AS backend FROM begun),
    renewed AS MATERIALIZED (SELECT $2 AS key FROM store s WHERE (
        SELECT encode($5, 'hex') = ANY (v.stale) AND (v.marks ->> encode($5, 'hex'))::numeric = $4::numeric
        FROM redfence_value v WHERE v.key = $2 AND s.backend = $3 FOR UPDATE) IS NOT TRUE)
    SELECT f.* FROM renewed r, LATERAL redfence_fetch($1, r.key, $3, $4::numeric, $5, $6, $7) f";

/// `redfence_commit` deletes a row with version 0 and no recorded tokens. A change of back end clears the
/// tokens, so this sets `marks` to an empty object to keep the rows that hold only a reservation.
const KEEP_RESERVED: &str = "UPDATE redfence_value SET marks = '{}' WHERE id IN (
    SELECT id FROM redfence_value WHERE version = 0 AND marks IS NULL AND reserved > redfence_micros(now())
    FOR UPDATE SKIP LOCKED)";

/// A store in one PostgreSQL database. Clones share a connection pool.
///
/// Vector search needs pgvector, which is enabled on opening if it is installed and the role has the
/// privilege. Without it, embeddings are still stored.
#[derive(Clone, Debug)]
pub struct PostgresStore {
    transport: Arc<Transport>,
    /// The schema of pgvector, or why it cannot be used.
    pgvector_schema: Result<String, String>,
    index: Arc<hnsw::IndexCache>,
}

impl PostgresStore {
    /// Connects to the database at `url` (`postgres://user:password@host/database`), and creates the
    /// store's tables and functions if necessary. Percent-encode special characters in the password:
    /// `%40` for `@`.
    ///
    /// libpq's `key=value` form, its `PG*` variables and `~/.pgpass` work too. A connection to another
    /// machine uses TLS and verifies the certificate, against `sslrootcert=FILE` or the system's
    /// authorities. `sslmode=verify-ca` skips the host name, `no-verify` only encrypts, and `disable` is
    /// plain text. `schema=NAME` selects one of several stores in a database. See `docs/operations/postgres.md`.
    ///
    /// `pool_size=N` limits the pool (default 10). Of several hosts, the primary is used.
    ///
    /// # Errors
    /// [`StoreError::Address`] for a malformed URL, [`StoreError::Unavailable`] if the server is
    /// unreachable, [`StoreError::Tls`] if it has no TLS or an untrusted certificate,
    /// [`StoreError::Denied`] for a wrong password or a missing permission, [`StoreError::Schema`] if a
    /// newer release wrote the data, and [`StoreError::Refused`] for any other server error.
    pub async fn open(url: &str) -> Result<Self, StoreError> {
        Self::open_with(url, &StoreOptions::default()).await
    }

    /// Like [`open`](Self::open), but overrides the timeout of ten seconds. A request whose reply takes
    /// longer fails with [`Unknown`](StoreError::Unknown).
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub async fn open_within(url: &str, node_timeout: Duration) -> Result<Self, StoreError> {
        Self::open_with(url, &StoreOptions::default().timeout(node_timeout)).await
    }

    pub(in crate::memory) fn open_with<'a>(
        url: &'a str,
        options: &'a StoreOptions,
    ) -> BoxFuture<'a, Result<Self, StoreError>> {
        Box::pin(async move {
            let mut transport = Transport::new(url, options)?;
            schema::prepare(&transport, options).await?;
            let keys = transport
                .query(KeyEncoding::QUERY, &[])
                .await?
                .first()
                .and_then(|row| KeyEncoding::of(row).ok());
            transport.key_encoding = keys.ok_or_else(|| transport.unexpected_reply(SideEffect::None))?;
            if !options.existing_only {
                super::upgrade::report_removed_keys(
                    transport.store(),
                    options,
                    removed::record(&transport).await,
                )?;
                if let Some(error) = options.tolerate(functions::upgrade(&transport).await)? {
                    let error = error.with_causes();
                    tracing::warn!(
                        store = transport.store(),
                        error,
                        "the store's functions were not upgraded"
                    );
                }
                if let Some(error) = options.tolerate(history::enable(&transport).await)? {
                    tracing::warn!(
                        store = transport.store(),
                        error = error.with_causes(),
                        "old operations do not expire; run redfence memory upgrade as the owner of the tables"
                    );
                }
            }
            transport.has_sources = functions::has_sources(&transport).await?;
            let pgvector_schema = schema::enable_vectors(&transport, options).await?;
            let store = Self { pgvector_schema, transport: Arc::new(transport), index: Arc::default() };
            log_warnings(store.name(), &store.findings().await?);
            Ok(store)
        })
    }

    /// Runs a statement that returns one row.
    async fn row(
        &self,
        effect: SideEffect,
        keys: &[&str],
        statement: &str,
        params: Params<'_>,
    ) -> Result<Row, StoreError> {
        let mut rows = self.transport.run(effect, keys, Duration::ZERO, statement, params).await?;
        rows.pop().ok_or_else(|| self.transport.unexpected_reply(effect))
    }

    async fn fetch_under(
        &self,
        key: &str,
        fence: &Fence,
        options: Fetch<'_>,
    ) -> Result<Read<Entry>, StoreError> {
        functions::check_fencing(&self.transport).await?;
        let params: Params<'_> = &[
            (&self.transport.lock_timeout_ms, Type::TEXT),
            (&self.transport.key_encoding.encode(key), Type::TEXT),
            (&fence.backend.as_str(), Type::TEXT),
            // A token does not fit into a bigint.
            (&fence.token.get().to_string(), Type::TEXT),
            (&fence.lock().unwrap_or_default().as_bytes(), Type::BYTEA),
            (&options.reserve.map(micros), Type::INT8),
            (&options.embeddings, Type::BOOL),
        ];
        let statement = if options.is_renewal() { RENEW } else { FETCH };
        let row = match self
            .transport
            .run(SideEffect::Change, &[key], Duration::ZERO, statement, params)
            .await?
            .pop()
        {
            Some(row) => row,
            None if options.is_renewal() => return self.fetch(key, Fetch { fence: None, ..options }).await,
            None => return Err(self.transport.unexpected_reply(SideEffect::Change)),
        };
        let read = match (get::<&str>(&row, "answer"), get::<&str>(&row, "said")) {
            (Some("other"), Some(stored)) => {
                return Err(StoreError::OtherBackend {
                    stored: BackendId::new(stored),
                    shown: fence.backend.clone(),
                });
            }
            (Some("fenced"), Some(seen)) => {
                metered!(fenced(self.name()));
                seen.parse().ok().map(|seen| Read::Fenced { seen: FencingToken::from_wire(seen) })
            }
            _ => columns::read(&row, key),
        };
        read.ok_or_else(|| self.transport.unexpected_reply(SideEffect::Change))
    }

    async fn take_snapshot(&self, key: &str, embeddings: bool) -> Result<Snapshot, StoreError> {
        let statement = &format!(
            "SELECT version, value, created, updated, expires, ttl, redfence_micros(now()) AS moment,
               CASE WHEN $2 AND floats > 0 THEN redfence_embeddings(key) END AS embeddings,
               CASE WHEN $2 THEN {} END AS source
             FROM {STORE_ROW} LEFT JOIN redfence_value ON key = $1",
            sources::column(&self.transport)
        );
        let params: Params<'_> =
            &[(&self.transport.key_encoding.encode(key), Type::TEXT), (&embeddings, Type::BOOL)];
        let row = &self.transport.store_row_with(statement, params).await?;
        if matches!(row.try_get::<_, Option<i64>>("version"), Ok(None)) {
            return Ok(Snapshot { read: Read::Missing { version: 0 }, now: 0 });
        }
        let snapshot =
            columns::read(row, key).zip(get(row, "moment")).map(|(read, now)| Snapshot { read, now });
        snapshot.ok_or_else(|| self.transport.unexpected_reply(SideEffect::None))
    }

    async fn findings(&self) -> Result<Vec<Finding>, StoreError> {
        let statement = "SELECT NOT current_setting('fsync')::bool AS unsynced,
            EXISTS (SELECT FROM pg_stat_replication) AND (current_setting('synchronous_standby_names') = ''
              OR current_setting('synchronous_commit') = 'local') AS asynchronous";
        let row = self.row(SideEffect::None, &[], statement, &[]).await?;
        let mut findings = Vec::new();
        if get(&row, "unsynced") == Some(true) {
            findings.push(Finding::warning(
                "store-fsync",
                "a power failure can lose or corrupt data; set fsync = on, unless the provider's storage replaces it",
            ));
        }
        if get(&row, "asynchronous") == Some(true) {
            let message = "replication is asynchronous, so promoting a standby can lose acknowledged writes; \
                           set synchronous_standby_names and synchronous_commit = on, or never promote it";
            findings.push(Finding::warning("store-replicas", message));
        }
        findings.extend(functions::finding(&self.transport).await?);
        findings.extend(privileges::findings(&self.transport).await);
        findings
            .extend(self.pgvector_schema.as_ref().err().map(|why| Finding::info("store-no-vectors", why)));
        Ok(findings)
    }

    async fn count_where(&self, prefix: &str, condition: &str) -> Result<u64, StoreError> {
        let KeyRange { from, to } = self.transport.key_encoding.range(KeyRange::new(prefix, None, None));
        let statement =
            format!("SELECT (SELECT count(*) FROM {LIVE_ROWS} {condition}) AS count FROM {STORE_ROW}");
        let row =
            self.transport.store_row_with(&statement, &[(&from, Type::TEXT), (&to, Type::TEXT)]).await?;
        get(&row, "count")
            .map(i64::cast_unsigned)
            .ok_or_else(|| self.transport.unexpected_reply(SideEffect::None))
    }
}

#[async_trait]
impl Store for PostgresStore {
    fn name(&self) -> &str {
        self.transport.store()
    }

    fn request_timeout(&self) -> std::time::Duration {
        self.transport.timeout
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities {
            transactions: true,
            vector_search: self.pgvector_schema.is_ok(),
            computed_embeddings: self.transport.has_sources,
        }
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
        let key = checked_key(key)?;
        match options.fence {
            Some(fence) => self.fetch_under(key, fence, options).await,
            None => {
                let take = || self.take_snapshot(key, options.embeddings);
                snapshot::read(self, key, take, fault::is_read_only).await
            }
        }
    }

    async fn commit(&self, puts: &[Put<'_>], operation_id: Operation) -> Result<Committed, StoreError> {
        let batch = ValidatedCommit::new(puts, operation_id)?;
        if puts.iter().any(|put| put.fence.is_some()) {
            functions::check_fencing(&self.transport).await?;
        }
        let committed = commit::commit(&self.transport, &batch).await?;
        if matches!(committed, Committed::Fenced { .. }) {
            metered!(fenced(self.name()));
        }
        Ok(committed)
    }

    async fn keys(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<String>, StoreError> {
        let KeyRange { from, to } = self.transport.key_encoding.range(KeyRange::new(prefix, after, None));
        let statement = format!(
            "SELECT ARRAY(SELECT key FROM {LIVE_ROWS} ORDER BY key LIMIT {}) AS keys FROM {STORE_ROW}",
            search::opaque_limit(sql_count(limit))
        );
        let row =
            self.transport.store_row_with(&statement, &[(&from, Type::TEXT), (&to, Type::TEXT)]).await?;
        let decode = |key| self.transport.key_encoding.decode(key);
        get::<Vec<&str>>(&row, "keys")
            .and_then(|keys| keys.into_iter().map(decode).collect())
            .ok_or_else(|| self.transport.unexpected_reply(SideEffect::None))
    }

    async fn count(&self, prefix: &str) -> Result<u64, StoreError> {
        self.count_where(prefix, "").await
    }

    async fn count_unembedded(&self, prefix: &str) -> Result<u64, StoreError> {
        self.count_where(prefix, "AND floats = 0").await
    }

    async fn count_unranked(&self, query: &Query) -> Result<u64, StoreError> {
        search::count_unranked(&self.transport, query).await
    }

    async fn search(&self, query: &Query) -> Result<Page, StoreError> {
        if let (Some(near), false, Ok(schema)) = (&query.near, query.exact, &self.pgvector_schema)
            && let Some(index) = self.index.get(&self.transport).await?
            && let Some(page) = approximate::search(&self.transport, schema, index, query, near).await?
        {
            return Ok(page);
        }
        search::search(&self.transport, &self.pgvector_schema, query).await
    }

    async fn snapshot(&self) -> Result<Option<Box<dyn StoreSnapshot>>, StoreError> {
        Ok(Some(Box::new(listing::PostgresSnapshot::begin(Arc::clone(&self.transport)).await?)))
    }

    async fn set_vector_index(&self, index: Option<VectorIndex>) -> Result<(), StoreError> {
        let schema = self.pgvector_schema.as_ref().map_err(|why| unsupported(self.name(), why))?;
        let result = hnsw::set(&self.transport, schema, index).await;
        self.index.clear();
        result
    }

    async fn touch(&self, keys: &[&str]) -> Result<(), StoreError> {
        keys.iter().try_for_each(|key| checked_key(key).map(drop))?;
        let stored: Vec<_> = keys.iter().map(|key| self.transport.key_encoding.encode(key)).collect();
        let params: Params<'_> =
            &[(&self.transport.lock_timeout_ms, Type::TEXT), (&stored, Type::TEXT_ARRAY)];
        self.row(SideEffect::Change, keys, "SELECT redfence_touch($1, $2)", params).await.map(drop)
    }

    async fn purge_expired(&self, limit: usize) -> Result<usize, StoreError> {
        const CHUNK_SIZE: usize = 500;
        let statement = "SELECT redfence_purge($2) AS purged FROM redfence_begin($1)";
        let mut total = 0;
        loop {
            let chunk_limit = sql_count(CHUNK_SIZE.min(limit - total));
            let params: Params<'_> =
                &[(&self.transport.lock_timeout_ms, Type::TEXT), (&chunk_limit, Type::INT8)];
            let row = self.row(SideEffect::Change, &[], statement, params).await?;
            let purged = get::<i64>(&row, "purged").unwrap_or(0) as usize;
            total += purged;
            if purged < CHUNK_SIZE {
                return Ok(total);
            }
        }
    }

    async fn purge_history(&self) -> Result<u64, StoreError> {
        // A server calls this periodically, which repeats an upgrade that a long transaction had blocked.
        if let Err(error) = functions::upgrade(&self.transport).await {
            tracing::debug!(
                store = self.name(),
                error = error.with_causes(),
                "the functions were not upgraded"
            );
        }
        history::purge(&self.transport).await
    }

    async fn ready(&self) -> Result<(), StoreError> {
        let statement = "SELECT current_setting('transaction_read_only')::bool AS read_only,
            current_setting('synchronous_standby_names') <> ''
                AND current_setting('synchronous_commit') NOT IN ('off', 'local') AS synchronous,
            -- The cast fails if a table is missing.
            '{redfence_value,redfence_operation,redfence_embedding}'::regclass[]::text AS tables FROM redfence_store";
        let settings = self.transport.store_row(statement).await?;
        if get(&settings, "read_only") == Some(false) {
            let standbys = "SELECT EXISTS (SELECT FROM pg_stat_get_wal_senders()) AS connected";
            if get(&settings, "synchronous") == Some(true)
                && let Ok(standbys) = self.row(SideEffect::None, &[], standbys, &[]).await
                && get(&standbys, "connected") == Some(false)
            {
                return Err(ErrorClass::Transient.into_store_error(
                    self.name(),
                    "commits wait for a synchronous standby, and none is connected",
                ));
            }
            return Ok(());
        }
        self.transport.close_idle();
        Err(ErrorClass::Transient.into_store_error(self.name(), "the server is a standby or read-only"))
    }

    async fn is_read_only(&self) -> Result<bool, StoreError> {
        let statement = "SELECT NOT bool_and(has_table_privilege('redfence_value', privilege)) AS read_only
            FROM unnest(ARRAY['INSERT', 'UPDATE']) privilege";
        Ok(get(&self.row(SideEffect::None, &[], statement, &[]).await?, "read_only") == Some(true))
    }

    async fn check(&self) -> Result<Vec<Finding>, StoreError> {
        self.ready().await?;
        let mut findings = self.findings().await?;
        if self.pgvector_schema.is_ok() {
            findings.extend(hnsw::findings(&self.transport).await?);
        }
        Ok(findings)
    }

    async fn scan_removed(&self, prefix: &str, cursor: Option<&str>) -> Result<RemovedKeys, StoreError> {
        removed::scan(&self.transport, KeyRange::new(prefix, cursor, None)).await
    }

    async fn count_removed(&self) -> Result<Option<u64>, StoreError> {
        removed::count(&self.transport).await.map(Some)
    }

    async fn is_expiry(&self, key: &str, version: u64) -> Result<bool, StoreError> {
        let statement = "SELECT 1 FROM redfence_value WHERE key = $1 AND version = $2 AND value IS NULL AND updated IS NOT NULL";
        let key = self.transport.key_encoding.encode(checked_key(key)?);
        let params: Params<'_> = &[(&key, Type::TEXT), (&version.cast_signed(), Type::INT8)];
        Ok(!self.transport.query(statement, params).await?.is_empty())
    }

    async fn backend(&self) -> Result<Option<BackendId>, StoreError> {
        let row = self.transport.store_row("SELECT backend FROM redfence_store").await?;
        Ok(get::<&str>(&row, "backend").map(BackendId::new))
    }

    async fn change_backend(&self, from: &BackendId, to: &BackendId) -> Result<(), StoreError> {
        let params: Params<'_> = &[
            (&self.transport.lock_timeout_ms, Type::TEXT),
            (&from.as_str(), Type::TEXT),
            (&to.as_str(), Type::TEXT),
        ];
        let statement = "SELECT redfence_change_backend($1, $2, $3) AS stored";
        match get::<&str>(&self.row(SideEffect::Change, &[], statement, params).await?, "stored") {
            None => self
                .transport
                .run(SideEffect::Change, &[], Duration::ZERO, KEEP_RESERVED, &[])
                .await
                .map(drop),
            Some(stored) => {
                Err(StoreError::OtherBackend { stored: BackendId::new(stored), shown: from.clone() })
            }
        }
    }
}
