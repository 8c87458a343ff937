//! The optional HNSW index of the embeddings: its definition, and whether it exists.
//!
//! The column has no dimension, so the index is on a cast and covers only the rows of one dimension.
//! It therefore needs no new schema, and no write can fail because of it.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::columns::get;
use super::fault::{Effect, told};
use super::link::Link;
use crate::lease::clock::{Clock, SystemClock};
use crate::memory::error::invalid;
use crate::memory::fault::Verdict;
use crate::memory::search::index::VectorIndex;
use crate::memory::{Finding, StoreError};
use crate::proto::Timestamp;

const NAME: &str = "redfence_embedding_hnsw";

/// The name of a replacement, until the index that it replaces has been dropped.
const SPARE: &str = "redfence_embedding_hnsw_new";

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

/// Caches whether the index exists.
#[derive(Debug, Default)]
pub(super) struct Lookup {
    clock: SystemClock,
    latest: Mutex<Option<(Timestamp, Option<Hnsw>)>>,
}

impl Lookup {
    pub(super) async fn get(&self, link: &Link) -> Result<Option<Hnsw>, StoreError> {
        let known = *self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, index)) = known.filter(|(at, _)| self.clock.now().since(*at) < REFRESH) {
            return Ok(index);
        }
        let index = find(link).await?.into_iter().find(|found| found.is_valid).map(|found| found.index);
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = Some((self.clock.now(), index));
        Ok(index)
    }

    pub(super) fn clear(&self) {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

/// An index in the catalog.
struct Found {
    name: &'static str,
    index: Hnsw,
    /// Its storage parameters.
    options: Vec<String>,
    is_valid: bool,
    /// The server process that is building it.
    builder: Option<i32>,
}

/// Returns the index and its replacement, in this order, if they exist.
async fn find(link: &Link) -> Result<Vec<Found>, StoreError> {
    let statement = format!(
        "SELECT relname = '{SPARE}' AS spare, indisvalid, atttypmod, reloptions,
           current_setting('hnsw.ef_search', true) AS candidates,
           (SELECT min(pid) FROM pg_stat_progress_create_index
            WHERE index_relid = indexrelid AND datname = current_database()) AS builder
         FROM pg_index JOIN pg_class c ON c.oid = indexrelid JOIN pg_attribute ON attrelid = indexrelid
         WHERE indrelid = 'redfence_embedding'::regclass AND relname IN ('{NAME}', '{SPARE}') ORDER BY spare"
    );
    let rows = link.query(&statement, &[]).await?;
    let found = rows.iter().filter_map(|row| {
        let dimension = usize::try_from(get::<i32>(row, "atttypmod")?).ok()?;
        // The setting is undefined until the session has loaded pgvector.
        let candidates = get::<&str>(row, "candidates").and_then(|text| text.parse().ok()).unwrap_or(40);
        Some(Found {
            name: if get::<bool>(row, "spare")? { SPARE } else { NAME },
            index: Hnsw { dimension, candidates },
            options: get(row, "reloptions").unwrap_or_default(),
            is_valid: get(row, "indisvalid")?,
            builder: get(row, "builder"),
        })
    });
    Ok(found.collect())
}

/// Reports a build that is running, and what an interrupted one has left behind.
pub(super) async fn findings(link: &Link) -> Result<Vec<Finding>, StoreError> {
    let findings = find(link).await?.into_iter().filter_map(|Found { name, is_valid, builder, .. }| {
        let problem = match (builder, is_valid) {
            (Some(pid), _) => return Some(Finding::info("store-vector-build", building(pid))),
            (None, false) => "is invalid, because its build failed or was interrupted",
            (None, true) if name == SPARE => {
                "was built, but its replacement of the earlier one was interrupted"
            }
            (None, true) => return None,
        };
        Some(Finding::info("store-vector-index", format!("the vector index {name} {problem}")))
    });
    Ok(findings.collect())
}

fn building(pid: i32) -> String {
    format!("the server is building a vector index; SELECT pg_cancel_backend({pid}) stops that")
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

/// Builds, replaces or drops the index. A working one is dropped only once its replacement is valid.
/// `schema` is that of pgvector.
pub(super) async fn set(link: &Link, schema: &str, wanted: Option<VectorIndex>) -> Result<(), StoreError> {
    let statement = "SELECT dimension, relnamespace::regnamespace::text AS home
        FROM redfence_store, pg_class c WHERE c.oid = 'redfence_embedding'::regclass";
    let row = link.query(statement, &[]).await?.pop().ok_or_else(|| link.strange(Effect::None))?;
    let home: &str = get(&row, "home").ok_or_else(|| link.strange(Effect::None))?;
    let found = find(link).await?;
    if let Some(pid) = found.iter().find_map(|found| found.builder) {
        return Err(Verdict::Later.told(link.store(), building(pid)));
    }
    let dropping = |name: &str| format!("DROP INDEX CONCURRENTLY IF EXISTS {home}.{name}");
    // The index that remains, and the statement that builds it unless it exists.
    let (mut kept, mut creation) = (None, None);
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
        let valid = || found.iter().filter(|found| found.is_valid);
        let same = valid().find(|found| found.index.dimension == dimension && found.options == options);
        let free = if valid().next().is_some_and(|working| working.name == NAME) { SPARE } else { NAME };
        kept = Some(same.map_or(free, |same| same.name));
        let kind = if dimension > MAX_SINGLE { "halfvec" } else { "vector" };
        creation = same.is_none().then(|| {
            format!(
                "CREATE INDEX CONCURRENTLY {free} ON {home}.redfence_embedding
                 USING hnsw ({} {schema}.{kind}_cosine_ops) WITH ({}) WHERE {}",
                indexed(schema, "embedding", dimension),
                options.join(", "),
                covered(schema, dimension)
            )
        });
    }
    // These statements cannot run in a transaction, and a build can take hours.
    let session = link.dedicated().await?;
    let client = &session.client;
    let run = |statement: String| async move {
        client.batch_execute(&statement).await.map_err(|error| told(link.store(), Effect::Change, error))
    };
    if let (Some(name), Some(creation)) = (kept, creation) {
        run(dropping(name)).await?;
        if let Err(error) = run(creation).await {
            // A failed build leaves an invalid index. If it cannot be dropped now, `findings` reports it.
            let _ = run(dropping(name)).await;
            return Err(error);
        }
    }
    for other in &found {
        if Some(other.name) != kept {
            run(dropping(other.name)).await?;
        }
    }
    if kept == Some(SPARE) {
        run(format!("ALTER INDEX {home}.{SPARE} RENAME TO {NAME}")).await?;
    }
    Ok(())
}
