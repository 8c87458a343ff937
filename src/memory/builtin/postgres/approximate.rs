//! Vector search through the HNSW index.
//!
//! The index returns a number of candidates, and the query's conditions then discard some of them. If too
//! few remain, the search is repeated with more candidates, and finally left to the exact search. So a page
//! without `more` is always complete.

use std::collections::BTreeSet;

use tokio_postgres::types::Type;

use super::columns::{self, get};
use super::fault::SideEffect;
use super::hnsw::{self, Hnsw};
use super::search::{SearchStatement, sql_count};
use super::transport::Transport;
use crate::memory::store::search::Pager;
use crate::memory::{Entry, Page, Query, Read, StoreError};

/// The largest value of `hnsw.ef_search`.
const MAX_CANDIDATES: usize = 1000;

/// Returns `None` if the index cannot fill the page. `schema` is that of pgvector.
pub(super) async fn search(
    transport: &Transport,
    schema: &str,
    index: Hnsw,
    query: &Query,
    near: &[f32],
) -> Result<Option<Page>, StoreError> {
    // Look for one result beyond the page, to learn whether more follow.
    let needed = query.offset.saturating_add(query.limit).saturating_add(1);
    if near.len() != index.dimension || near.iter().all(|number| *number == 0.0) {
        return Ok(None);
    }
    let mut candidates = needed.max(index.candidates);
    // The rows that can fill the page if every value has one embedding.
    let mut rows = needed;
    while candidates <= MAX_CANDIDATES {
        let mut sql = SearchStatement::for_query(transport, query);
        let conditions =
            format!("{} {}", sql.conditions(query.matcher()?), sql.ranked_source(transport, query));
        let statement = statement(&mut sql, schema, index, query, near, &conditions, [candidates, rows]);
        let found = transport.query(&statement, &sql.params()).await?;
        let mut pager = Pager::new(query);
        let mut keys = BTreeSet::new();
        let mut omitted = false;
        for row in &found {
            let key: &str = get(row, "key").ok_or_else(|| transport.unexpected_reply(SideEffect::None))?;
            if !keys.insert(key) || keys.len() <= query.offset {
                continue;
            }
            match transport.key_encoding.decode(key).and_then(|key| columns::read(row, &key)) {
                Some(Read::Value { value, .. }) => {
                    _ = pager.push(Entry { score: get(row, "score"), ..value })
                }
                Some(_) => omitted = true,
                None => return Err(transport.unexpected_reply(SideEffect::None)),
            }
            if omitted || pager.page.more {
                break;
            }
        }
        if pager.page.more || omitted {
            // Sort by the exact score and then by key, because the index may compare in half precision and
            // does not break ties.
            let score = |entry: &Entry| entry.score.unwrap_or_default();
            pager.page.entries.sort_by(|a, b| score(b).total_cmp(&score(a)).then_with(|| a.key.cmp(&b.key)));
            let filled = pager.page.more || !pager.page.entries.is_empty();
            return Ok(filled.then_some(Page { more: true, ..pager.page }));
        }
        if keys.is_empty() {
            break;
        }
        if found.len() < rows || rows == candidates {
            // Estimate from the fraction that matched how many candidates would fill the page, and ask for
            // twice as many.
            candidates = 2 * candidates * needed / keys.len();
        }
        rows = if found.len() > keys.len() { candidates } else { needed };
    }
    Ok(None)
}

/// Up to `rows` of the nearest `candidates` embeddings that meet the conditions, nearest first. A value
/// occurs once for each of its embeddings. Rows beyond the byte limit come without their content.
fn statement(
    sql: &mut SearchStatement,
    schema: &str,
    index: Hnsw,
    query: &Query,
    near: &[f32],
    conditions: &str,
    [candidates, rows]: [usize; 2],
) -> String {
    let near = format!("{}::{schema}.vector", sql.bind(near.to_vec(), Type::FLOAT4_ARRAY));
    let mut target = hnsw::index_expression(schema, &near, index.dimension);
    if candidates > index.candidates {
        // Raise `hnsw.ef_search` in a subquery, which PostgreSQL evaluates before the index scan starts. The
        // setting ends with the transaction.
        target = format!("(SELECT {target} FROM set_config('hnsw.ef_search', '{candidates}', true))");
    }
    let column = hnsw::index_expression(schema, "embedding", index.dimension);
    let index_predicate = hnsw::index_predicate(schema, index.dimension);
    let byte_budget = sql_count(query.max_bytes);
    let embeddings = if query.embeddings { "redfence_embeddings(key)" } else { "NULL::real[]" };
    let floats = if query.embeddings { "+ 4 * floats" } else { "" };
    // `OFFSET 0` makes the join one lookup per candidate, which keeps their order and stops at the limit. The
    // test for `NaN` excludes zero vectors: the index omits them, but a sequential scan of a small table does
    // not.
    format!(
        "SELECT key, version, created, updated, expires, ttl, 1 - distance AS score,
           CASE WHEN before <= {byte_budget} THEN value END AS value, CASE WHEN before <= {byte_budget} THEN {embeddings} END AS embeddings
         FROM (
           SELECT *, coalesce(sum(length(value) {floats}) OVER (ROWS UNBOUNDED PRECEDING EXCLUDE CURRENT ROW), 0) AS before
           FROM (SELECT key, embedding OPERATOR({schema}.<=>) {near} AS distance FROM redfence_embedding
                 WHERE {index_predicate} ORDER BY {column} OPERATOR({schema}.<=>) {target} LIMIT {candidates}) e,
             LATERAL (SELECT value, version, created, updated, expires, ttl, floats FROM redfence_value v
                      WHERE v.key = e.key AND (expires > redfence_micros(now())) IS NOT FALSE {conditions} OFFSET 0) v
           WHERE key >= $1 AND key < $2 AND distance <> 'NaN' LIMIT {rows}
         ) hits"
    )
}
