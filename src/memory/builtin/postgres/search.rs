//! Listings and searches as SQL. All text from the caller is passed in parameters.

use serde_json::Value;
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};

use super::columns::{self, escaped_json, get};
use super::damage::STORE_ROW;
use super::encoding::escaped;
use super::fault::SideEffect;
use super::sources;
use super::transport::Transport;
use crate::memory::store::error::unsupported;
use crate::memory::store::search::Matcher;
use crate::memory::store::search::filter::Predicate;
use crate::memory::{Entry, Page, Query, Read, StoreError, is_reserved};

/// The rows in the key range `$1..$2` that have a value now.
pub(super) const LIVE_ROWS: &str = "redfence_value v WHERE v.key >= $1 AND v.key < $2 AND value IS NOT NULL
    AND (expires > (SELECT redfence_micros(now()))) IS NOT FALSE";

const COLUMNS: &str = "key, value, version, created, updated, expires, ttl, floats";

pub(super) async fn search(
    transport: &Transport,
    pgvector_schema: &Result<String, String>,
    query: &Query,
) -> Result<Page, StoreError> {
    let (statement, sql) = statement(transport, pgvector_schema, query)?;
    let page = page_of(transport, transport.query(&statement, &sql.params()).await?).await?;
    if let (Some(near), None) = (&query.near, &query.model)
        && page.entries.first().is_none_or(|entry| entry.score.is_none())
    {
        check_dimension(transport, near.len()).await?;
    }
    Ok(page)
}

/// The text of a search, and its parameters.
pub(super) fn statement(
    transport: &Transport,
    pgvector_schema: &Result<String, String>,
    query: &Query,
) -> Result<(String, SearchStatement), StoreError> {
    let mut sql = SearchStatement::for_query(transport, query);
    let conditions = sql.conditions(query.matcher()?);
    let columns = format!("{COLUMNS}, {} AS source", sources::column(transport));
    let limit = sql_count(query.limit) + 1;
    let offset = sql_count(query.offset);
    let (order, hits) = if query.near.is_some() {
        let schema = pgvector_schema.as_ref().map_err(|why| unsupported(transport.store(), why))?;
        let ranked = sql.ranked(transport, schema, query, &conditions, offset + limit);
        // OFFSET 0 makes the join one index lookup per result, even without table statistics.
        let hits = format!(
            "SELECT v.*, distance FROM ({ranked} ORDER BY distance, key LIMIT {limit} OFFSET {offset}) r,
             LATERAL (SELECT {columns} FROM redfence_value WHERE key = r.key OFFSET 0) v"
        );
        ("distance, key", hits)
    } else {
        let order = if query.newest_first { "updated DESC NULLS LAST, key" } else { "key" };
        let limit = if query.is_listing() { opaque_limit(limit) } else { limit.to_string() };
        // Repeat the predicate of the partial index on `updated`, so that the planner can use that index. The
        // predicate excludes reserved keys.
        let indexed =
            if query.newest_first && !is_reserved(&query.prefix) { "AND words IS NOT NULL" } else { "" };
        let outdated = match &query.outdated_for {
            Some(model) if transport.has_sources => {
                sources::outdated_for(&sql.bind(model.clone(), Type::TEXT))
            }
            Some(_) => "AND false".to_owned(),
            None => String::new(),
        };
        let hits = format!(
            "SELECT {columns}, NULL::float8 AS distance FROM {LIVE_ROWS} {conditions} {indexed} {outdated}
             ORDER BY {order} LIMIT {limit} OFFSET {offset}"
        );
        (order, hits)
    };
    // Rows beyond the page's limits come without their content.
    let byte_budget = sql_count(query.max_bytes);
    let embeddings = query.embeddings;
    let statement = format!(
        "SELECT key, version, created, updated, expires, ttl, 1 - distance AS score,
           CASE WHEN fits THEN value END AS value, CASE WHEN {embeddings} THEN source END AS source,
           CASE WHEN {embeddings} AND fits AND floats > 0 THEN redfence_embeddings(key) END AS embeddings
         FROM (SELECT *, count(*) OVER page < {limit} AND (count(*) OVER page = 1 OR
                 sum(octet_length(key) + length(value) + 4 * floats * {embeddings}::int) OVER page <= {byte_budget}) AS fits
               FROM ({hits}) hits WINDOW page AS (ORDER BY {order} ROWS UNBOUNDED PRECEDING)) sized
         ORDER BY {order}"
    );
    Ok((statement, sql))
}

pub(super) async fn page_of(transport: &Transport, rows: Vec<Row>) -> Result<Page, StoreError> {
    let mut page = Page::default();
    for row in rows {
        match get(&row, "key").and_then(|key| columns::read(&row, &transport.key_encoding.decode(key)?)) {
            Some(Read::Value { value, .. }) => {
                page.entries.push(Entry { score: get(&row, "score"), ..value })
            }
            Some(_) => page.more = true,
            None => return Err(transport.unexpected_reply(SideEffect::None)),
        }
    }
    if page.entries.is_empty() {
        // Fails if the store was emptied.
        transport.store_row("SELECT FROM redfence_store").await?;
    }
    Ok(page)
}

async fn check_dimension(transport: &Transport, given: usize) -> Result<(), StoreError> {
    let statement = format!(
        "SELECT dimension FROM redfence_store WHERE CASE WHEN dimension <> {given} THEN
           EXISTS (SELECT FROM redfence_embedding JOIN redfence_value USING (key) WHERE {} IS NULL) END",
        sources::column(transport)
    );
    match transport.query(&statement, &[]).await?.first().and_then(|row| get::<i32>(row, "dimension")) {
        Some(stored) => Err(StoreError::Dimension { stored: stored as usize, given }),
        None => Ok(()),
    }
}

pub(super) async fn count_unranked(transport: &Transport, query: &Query) -> Result<u64, StoreError> {
    let mut sql = SearchStatement::for_query(transport, &Query::prefix(&query.prefix));
    let ranked = sql.ranked_source(transport, query);
    let unranked = sources::unranked(transport, query.near.as_ref().map_or(0, Vec::len), &ranked);
    let statement = format!("SELECT (SELECT count(*) FROM {LIVE_ROWS} {unranked}) AS count FROM {STORE_ROW}");
    let row = transport.store_row_with(&statement, &sql.params()).await?;
    let count = get(&row, "count");
    count.map(i64::cast_unsigned).ok_or_else(|| transport.unexpected_reply(SideEffect::None))
}

/// Hides a limit from the planner, which then prefers the ordered index scan. Otherwise, with outdated
/// statistics, it expects the limit to cover most of the range and sorts all of it.
pub(super) fn opaque_limit(limit: i64) -> String {
    format!("(SELECT {limit})")
}

/// A count that is small enough for further arithmetic in a `bigint`.
pub(super) fn sql_count(count: usize) -> i64 {
    (count as u64).min(1 << 48).cast_signed()
}

pub(super) struct SearchStatement {
    params: Vec<(Box<dyn ToSql + Send + Sync>, Type)>,
}

impl SearchStatement {
    /// Binds the query's key range, as [`LIVE_ROWS`] expects it.
    pub(super) fn for_query(transport: &Transport, query: &Query) -> Self {
        let range = transport.key_encoding.range(query.range());
        Self { params: vec![(Box::new(range.from), Type::TEXT), (Box::new(range.to), Type::TEXT)] }
    }

    pub(super) fn params(&self) -> Vec<(&(dyn ToSql + Sync), Type)> {
        self.params.iter().map(|(value, kind)| (&**value as &(dyn ToSql + Sync), kind.clone())).collect()
    }

    pub(super) fn bind(&mut self, value: impl ToSql + Send + Sync + 'static, kind: Type) -> String {
        self.params.push((Box::new(value), kind));
        format!("${}", self.params.len())
    }

    /// A condition that a row's embeddings have the query's model, if it names one.
    pub(super) fn ranked_source(&mut self, transport: &Transport, query: &Query) -> String {
        match &query.model {
            Some(model) if transport.has_sources => sources::ranked_by(&self.bind(model.clone(), Type::TEXT)),
            _ => String::new(),
        }
    }

    /// Returns a query for keys and distances that includes the `needed` nearest keys. It yields no distances if
    /// the dimension is wrong.
    ///
    /// No value has more than `widest` embeddings, so only the nearest `needed * widest` are grouped by key.
    fn ranked(
        &mut self,
        transport: &Transport,
        schema: &str,
        query: &Query,
        conditions: &str,
        needed: i64,
    ) -> String {
        let near = query.near.clone().expect("a vector query");
        let dimension = near.len();
        let near = self.bind(near, Type::FLOAT4_ARRAY);
        let distance = |embedding: &str| {
            format!("coalesce(nullif({embedding} OPERATOR({schema}.<=>) {near}::{schema}.vector, 'NaN'), 1)")
        };
        let source = self.ranked_source(transport, query);
        let eligible = match conditions.is_empty() && source.is_empty() {
            true => "NOT EXISTS (SELECT FROM redfence_value v WHERE v.key = e.key AND expires <= redfence_micros(now()))".to_owned(),
            false => format!("e.key IN (SELECT key FROM {LIVE_ROWS} {conditions} {source})"),
        };
        let mut ranked = format!(
            "SELECT key, min(distance) AS distance FROM (
               SELECT key, {} AS distance
               FROM redfence_embedding e
               WHERE key >= $1 AND key < $2 AND (SELECT dimension FROM redfence_store) = {dimension} AND {eligible}
               ORDER BY distance, key LIMIT {needed} * (SELECT widest::bigint FROM redfence_store)
             ) best GROUP BY key",
            distance("embedding")
        );
        if transport.has_sources {
            let piece = format!("(other_floats[n + 1 : n + {dimension}])::{schema}.vector");
            ranked += &format!(
                " UNION ALL SELECT key,
                    (SELECT min({}) FROM generate_series(0, cardinality(other_floats) - 1, {dimension}) n)
                  FROM {LIVE_ROWS} {conditions} {source} AND other_dimension = {dimension}
                    AND (SELECT has_other_floats AND dimension IS DISTINCT FROM {dimension} FROM redfence_store)",
                distance(&piece)
            );
        }
        if query.unembedded {
            let unranked = sources::unranked(transport, dimension, &source);
            ranked = format!(
                "WITH scored AS ({ranked}) SELECT * FROM scored UNION ALL
                 (SELECT key, NULL FROM {LIVE_ROWS} {conditions} {unranked}
                  AND (SELECT count(*) FROM scored) < {needed} ORDER BY key LIMIT {needed})"
            );
        }
        ranked
    }

    pub(super) fn conditions(&mut self, matcher: Matcher) -> String {
        let mut sql = String::from(if matcher.filter.is_empty() { "" } else { "AND document IS NOT NULL" });
        for (path, predicate) in matcher.filter.conditions {
            let path: Vec<_> = path.into_iter().map(|name| self.bind(escaped(name), Type::TEXT)).collect();
            sql += &format!(
                " AND {}",
                self.predicate(&format!("(document -> {})", path.join(" -> ")), predicate)
            );
        }
        for word in matcher.words {
            let pattern = format!("%{}%", word.replace('\\', r"\\").replace('%', r"\%").replace('_', r"\_"));
            sql += &format!(" AND words LIKE {}", self.bind(pattern.into_bytes(), Type::BYTEA));
        }
        sql
    }

    /// Operands are in subqueries so that each is parsed once.
    fn predicate(&mut self, field: &str, predicate: Predicate) -> String {
        match predicate {
            Predicate::OneOf { values, negated } => {
                let values: Vec<_> =
                    values.into_iter().map(|value| escaped_json(value).to_string()).collect();
                let test = if negated { "IS FALSE" } else { "IS TRUE" };
                let values = self.bind(values, Type::TEXT_ARRAY);
                // `= ANY` would scan the array for each row. This form is a hashed subplan: `IS` keeps the planner
                // from making a join of it, and the inner subquery hides a size that it would refuse to hash.
                // Each element is cast by itself: a cast of the array keeps 2 kB of parser state for every element.
                format!("(coalesce({field}, 'null') IN (SELECT unnest((SELECT {values}))::jsonb)) {test}")
            }
            Predicate::Compare { bound, ordering, inclusive } => {
                let operator =
                    [if ordering.is_gt() { ">" } else { "<" }, if inclusive { "=" } else { "" }].concat();
                if let Value::String(bound) = bound {
                    let bound = self.bind(escaped(bound), Type::TEXT);
                    format!(
                        r#"({field} #>> '{{}}') COLLATE "C" {operator} {bound} AND jsonb_typeof({field}) = 'string'"#
                    )
                } else {
                    let bound = self.bind(bound.to_string(), Type::TEXT);
                    format!("{field} {operator} (SELECT {bound}::jsonb) AND jsonb_typeof({field}) = 'number'")
                }
            }
        }
    }
}
