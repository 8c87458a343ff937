//! The optional HNSW index of the embeddings: its definition, and whether it exists.
//!
//! The column has no dimension, so the index is on a cast and covers only the rows of one dimension.
//! It therefore needs no new schema, and no write can fail because of it.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::columns::get;
use super::fault::{Effect, told};
use super::link::Link;
use crate::memory::StoreError;
use crate::memory::search::index::VectorIndex;
use crate::memory::store::invalid;

const NAME: &str = "redfence_embedding_hnsw";

/// pgvector's limits for an index in single and in half precision.
const MAX_SINGLE: usize = 2000;
const MAX_HALF: usize = 4000;

/// How long a client takes to notice that another one has built or dropped the index.
const REFRESH: Duration = Duration::from_secs(10);

/// A usable index.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hnsw {
    pub(super) dimension: usize,
    /// The server's `hnsw.ef_search`: the number of candidates that a scan returns.
    pub(super) candidates: usize,
}

/// The latest result of looking for the index.
#[derive(Debug, Default)]
pub(super) struct Lookup(Mutex<Option<(Instant, Option<Hnsw>)>>);

impl Lookup {
    pub(super) async fn get(&self, link: &Link) -> Result<Option<Hnsw>, StoreError> {
        let known = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, index)) = known.filter(|(at, _)| at.elapsed() < REFRESH) {
            return Ok(index);
        }
        let index = find(link).await?.map(|(index, _)| index);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((Instant::now(), index));
        Ok(index)
    }

    pub(super) fn clear(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

/// The index and its storage parameters.
async fn find(link: &Link) -> Result<Option<(Hnsw, Vec<String>)>, StoreError> {
    let statement = format!(
        "SELECT atttypmod, reloptions, current_setting('hnsw.ef_search', true) AS candidates
         FROM pg_index JOIN pg_class c ON c.oid = indexrelid JOIN pg_attribute ON attrelid = indexrelid
         WHERE indrelid = 'redfence_embedding'::regclass AND relname = '{NAME}' AND indisvalid"
    );
    Ok(link.query(&statement, &[]).await?.first().and_then(|row| {
        let dimension = usize::try_from(get::<i32>(row, "atttypmod")?).ok()?;
        // The setting is undefined until the session has loaded pgvector.
        let candidates = get::<&str>(row, "candidates").and_then(|text| text.parse().ok()).unwrap_or(40);
        Some((Hnsw { dimension, candidates }, get(row, "reloptions").unwrap_or_default()))
    }))
}

/// A vector in the form that the index holds. `schema` is that of pgvector.
pub(super) fn indexed(schema: &str, vector: &str, dimension: usize) -> String {
    match dimension {
        ..=MAX_SINGLE => format!("({vector}::{schema}.vector({dimension}))"),
        // A large component would overflow half precision. Scaling does not change the cosine.
        _ => format!("({schema}.l2_normalize({vector})::{schema}.halfvec({dimension}))"),
    }
}

/// The predicate of the index.
pub(super) fn covered(schema: &str, dimension: usize) -> String {
    format!("{schema}.vector_dims(embedding) = {dimension}")
}

/// Builds, replaces or drops the index. `schema` is that of pgvector.
pub(super) async fn set(link: &Link, schema: &str, wanted: Option<VectorIndex>) -> Result<(), StoreError> {
    let statement = "SELECT dimension, relnamespace::regnamespace::text AS home
        FROM redfence_store, pg_class c WHERE c.oid = 'redfence_embedding'::regclass";
    let row = link.query(statement, &[]).await?.pop().ok_or_else(|| link.strange(Effect::None))?;
    let home: &str = get(&row, "home").ok_or_else(|| link.strange(Effect::None))?;
    // An interrupted build leaves an invalid index behind.
    let mut statements = vec![format!("DROP INDEX CONCURRENTLY IF EXISTS {home}.{NAME}")];
    if let Some(VectorIndex { m, ef_construction }) = wanted {
        if !(2..=100).contains(&m) || !(2 * m..=1000).contains(&ef_construction) {
            return Err(invalid(
                "a vector index needs m from 2 to 100, and ef_construction from 2 * m to 1000",
            ));
        }
        let dimension = get::<i32>(&row, "dimension")
            .ok_or_else(|| invalid("a vector index needs the dimension: store an embedding first"))?
            as usize;
        if dimension > MAX_HALF {
            return Err(invalid(format!(
                "the embeddings have {dimension} dimensions, and a vector index can have at most {MAX_HALF}"
            )));
        }
        let options = [format!("m={m}"), format!("ef_construction={ef_construction}")];
        if find(link).await?.is_some_and(|(index, built)| index.dimension == dimension && built == options) {
            return Ok(());
        }
        let kind = if dimension > MAX_SINGLE { "halfvec" } else { "vector" };
        statements.push(format!(
            "CREATE INDEX CONCURRENTLY {NAME} ON {home}.redfence_embedding
             USING hnsw ({} {schema}.{kind}_cosine_ops) WITH ({}) WHERE {}",
            indexed(schema, "embedding", dimension),
            options.join(", "),
            covered(schema, dimension)
        ));
    }
    // These statements cannot run in a transaction, and a build can take hours.
    let session = link.dedicated().await?;
    for statement in statements {
        let done = session.client.batch_execute(&statement).await;
        done.map_err(|error| told(link.store(), Effect::Change, error))?;
    }
    Ok(())
}
