//! The optional HNSW index of the embeddings: its definition, and whether it exists.
//!
//! The column has no dimension, so the index is on a cast and covers only the rows of one dimension.
//! It therefore needs no new schema, and no write can fail because of it.

use std::time::Duration;

use super::columns::get;
use super::fault::{SideEffect, convert_error};
use super::transport::Transport;
use crate::lease::clock::{Clock, SystemClock};
use crate::memory::store::error::invalid;
use crate::memory::store::fault::ErrorClass;
use crate::memory::store::search::index::VectorIndex;
use crate::memory::{Finding, StoreError};
use crate::proto::Timestamp;
use crate::sync::Mutex;

const INDEX_NAME: &str = "redfence_embedding_hnsw";

/// The name of a replacement, until the index that it replaces has been dropped.
const REPLACEMENT_NAME: &str = "redfence_embedding_hnsw_new";

/// pgvector's limits for an index in single and in half precision.
const MAX_VECTOR_DIMENSION: usize = 2000;
const MAX_HALFVEC_DIMENSION: usize = 4000;

/// How long a client takes to notice that another one has built or dropped the index.
const CACHE_TTL: Duration = Duration::from_secs(10);

/// A usable index.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hnsw {
    pub(super) dimension: usize,
    /// The server's `hnsw.ef_search`: the number of candidates that a scan returns.
    pub(super) candidates: usize,
}

/// Caches whether the index exists.
#[derive(Debug, Default)]
pub(super) struct IndexCache {
    clock: SystemClock,
    latest: Mutex<Option<(Timestamp, Option<Hnsw>)>>,
}

impl IndexCache {
    pub(super) async fn get(&self, transport: &Transport) -> Result<Option<Hnsw>, StoreError> {
        let known = *self.latest.lock();
        if let Some((_, index)) = known.filter(|(at, _)| self.clock.now().since(*at) < CACHE_TTL) {
            return Ok(index);
        }
        let index = find(transport).await?.into_iter().find(|found| found.is_valid).map(|found| found.index);
        *self.latest.lock() = Some((self.clock.now(), index));
        Ok(index)
    }

    pub(super) fn clear(&self) {
        *self.latest.lock() = None;
    }
}

/// An index in the catalog.
struct CatalogIndex {
    name: &'static str,
    index: Hnsw,
    /// Its storage parameters.
    options: Vec<String>,
    is_valid: bool,
    /// The server process that is building it.
    builder_pid: Option<i32>,
}

/// Returns the index and its replacement, in this order, if they exist.
async fn find(transport: &Transport) -> Result<Vec<CatalogIndex>, StoreError> {
    let statement = format!(
        "SELECT relname = '{REPLACEMENT_NAME}' AS spare, indisvalid, atttypmod, reloptions,
           current_setting('hnsw.ef_search', true) AS candidates,
           (SELECT min(pid) FROM pg_stat_progress_create_index
            WHERE index_relid = indexrelid AND datname = current_database()) AS builder
         FROM pg_index JOIN pg_class c ON c.oid = indexrelid JOIN pg_attribute ON attrelid = indexrelid
         WHERE indrelid = 'redfence_embedding'::regclass AND relname IN ('{INDEX_NAME}', '{REPLACEMENT_NAME}') ORDER BY spare"
    );
    let rows = transport.query(&statement, &[]).await?;
    let found = rows.iter().filter_map(|row| {
        let dimension = usize::try_from(get::<i32>(row, "atttypmod")?).ok()?;
        // The setting is undefined until the session has loaded pgvector.
        let candidates = get::<&str>(row, "candidates").and_then(|text| text.parse().ok()).unwrap_or(40);
        Some(CatalogIndex {
            name: if get::<bool>(row, "spare")? { REPLACEMENT_NAME } else { INDEX_NAME },
            index: Hnsw { dimension, candidates },
            options: get(row, "reloptions").unwrap_or_default(),
            is_valid: get(row, "indisvalid")?,
            builder_pid: get(row, "builder"),
        })
    });
    Ok(found.collect())
}

/// Reports a build that is running, and what an interrupted one has left behind.
pub(super) async fn findings(transport: &Transport) -> Result<Vec<Finding>, StoreError> {
    let findings = find(transport).await?.into_iter().filter_map(
        |CatalogIndex { name, is_valid, builder_pid, .. }| {
            let problem = match (builder_pid, is_valid) {
                (Some(pid), _) => {
                    return Some(Finding::info("store-vector-build", build_in_progress_message(pid)));
                }
                (None, false) => "is invalid, because its build failed or was interrupted",
                (None, true) if name == REPLACEMENT_NAME => {
                    "was built, but its replacement of the earlier one was interrupted"
                }
                (None, true) => return None,
            };
            Some(Finding::info("store-vector-index", format!("the vector index {name} {problem}")))
        },
    );
    Ok(findings.collect())
}

fn build_in_progress_message(pid: i32) -> String {
    format!("the server is building a vector index; SELECT pg_cancel_backend({pid}) stops that")
}

/// A vector in the form that the index holds. `schema` is that of pgvector.
pub(super) fn index_expression(schema: &str, vector: &str, dimension: usize) -> String {
    match dimension {
        ..=MAX_VECTOR_DIMENSION => format!("({vector}::{schema}.vector({dimension}))"),
        // Normalize first, because a large component would overflow half precision. Scaling does not change
        // the cosine.
        _ => format!("({schema}.l2_normalize({vector})::{schema}.halfvec({dimension}))"),
    }
}

/// The predicate of the index.
pub(super) fn index_predicate(schema: &str, dimension: usize) -> String {
    format!("{schema}.vector_dims(embedding) = {dimension}")
}

/// Builds, replaces or drops the index. A working one is dropped only once its replacement is valid.
/// `schema` is that of pgvector.
pub(super) async fn set(
    transport: &Transport,
    schema: &str,
    settings: Option<VectorIndex>,
) -> Result<(), StoreError> {
    let statement = "SELECT dimension, relnamespace::regnamespace::text AS home
        FROM redfence_store, pg_class c WHERE c.oid = 'redfence_embedding'::regclass";
    let row = transport
        .query(statement, &[])
        .await?
        .pop()
        .ok_or_else(|| transport.unexpected_reply(SideEffect::None))?;
    let store_schema: &str = get(&row, "home").ok_or_else(|| transport.unexpected_reply(SideEffect::None))?;
    let found = find(transport).await?;
    if let Some(pid) = found.iter().find_map(|found| found.builder_pid) {
        return Err(ErrorClass::Transient.into_store_error(transport.store(), build_in_progress_message(pid)));
    }
    let drop_statement = |name: &str| format!("DROP INDEX CONCURRENTLY IF EXISTS {store_schema}.{name}");
    // The index that remains, and the statement that builds it unless it exists.
    let mut kept = None;
    let mut creation = None;
    if let Some(VectorIndex { m, ef_construction }) = settings {
        if !(2..=100).contains(&m) || !(2 * m..=1000).contains(&ef_construction) {
            return Err(invalid(
                "a vector index needs m from 2 to 100, and ef_construction from 2 * m to 1000",
            ));
        }
        let dimension = get::<i32>(&row, "dimension")
            .ok_or_else(|| invalid("a vector index needs the dimension: store an embedding first"))?
            as usize;
        if dimension > MAX_HALFVEC_DIMENSION {
            return Err(invalid(format!(
                "the embeddings have {dimension} dimensions, and a vector index can have at most \
                 {MAX_HALFVEC_DIMENSION}"
            )));
        }
        let options = [format!("m={m}"), format!("ef_construction={ef_construction}")];
        let valid = || found.iter().filter(|found| found.is_valid);
        let same = valid().find(|found| found.index.dimension == dimension && found.options == options);
        let free = if valid().next().is_some_and(|working| working.name == INDEX_NAME) {
            REPLACEMENT_NAME
        } else {
            INDEX_NAME
        };
        kept = Some(same.map_or(free, |same| same.name));
        let kind = if dimension > MAX_VECTOR_DIMENSION { "halfvec" } else { "vector" };
        creation = same.is_none().then(|| {
            format!(
                "CREATE INDEX CONCURRENTLY {free} ON {store_schema}.redfence_embedding
                 USING hnsw ({} {schema}.{kind}_cosine_ops) WITH ({}) WHERE {}",
                index_expression(schema, "embedding", dimension),
                options.join(", "),
                index_predicate(schema, dimension)
            )
        });
    }
    // Use a dedicated connection, because `CONCURRENTLY` cannot run in a transaction, and a build can take
    // hours.
    let session = transport.dedicated_session().await?;
    let client = &session.client;
    let run = |statement: String| async move {
        client
            .batch_execute(&statement)
            .await
            .map_err(|error| convert_error(transport.store(), SideEffect::Change, error))
    };
    if let (Some(name), Some(creation)) = (kept, creation) {
        run(drop_statement(name)).await?;
        if let Err(error) = run(creation).await {
            // A failed build leaves an invalid index. If it cannot be dropped now, `findings` reports it.
            let _ = run(drop_statement(name)).await;
            return Err(error);
        }
    }
    for other in &found {
        if Some(other.name) != kept {
            run(drop_statement(other.name)).await?;
        }
    }
    if kept == Some(REPLACEMENT_NAME) {
        run(format!("ALTER INDEX {store_schema}.{REPLACEMENT_NAME} RENAME TO {INDEX_NAME}")).await?;
    }
    Ok(())
}
