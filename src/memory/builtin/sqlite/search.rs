//! Listings and searches.
//!
//! Candidates come from a covering index, in the order of the results. Their values and embeddings
//! are examined in row id order, which reads each page of the file once.

use rusqlite::{Row, Statement, params};

use super::fault::JobError;
use super::rows::{SqliteTables, unsigned};
use super::vectors::{Vectors, encode_embedding};
use crate::memory::builtin::tables::{Tables, check_dimension};
use crate::memory::store::entry::now;
use crate::memory::store::key_range::KeyRange;
use crate::memory::store::search::{Matcher, Pager};
use crate::memory::{Entry, Page, Query, Read};

/// The entries in the key range `?1..?2` that have a value at time `?3`.
const LIVE_ROWS: &str = "entry e INDEXED BY entry_live
    WHERE key >= ?1 AND key < ?2 AND value IS NOT NULL AND (expires IS NULL OR expires > ?3)";

pub(super) const UNEMBEDDED: &str = "AND NOT EXISTS (SELECT 1 FROM vector v WHERE v.id = e.id * 256)";

/// Whether the entry `e` has embeddings that a server with the model `?5` must compute.
const OUTDATED: &str = "EXISTS (SELECT 1 FROM embedding_source WHERE entry = e.id
    AND (source ->> 'state' = 'outdated' OR (source ->> 'state' = 'current' AND source ->> 'model' <> ?5)))";

/// Selects the rows `v` of one table of embeddings that can be compared with the vector `?4` of the model `?5`.
fn rankable(has_sources: bool) -> Vec<String> {
    if !has_sources {
        // SQLite refuses to bind a parameter that the statement lacks.
        return vec!["vector v WHERE length(embedding) = length(?4) AND ?5 IS ?5".to_owned()];
    }
    let select = |table| {
        format!(
            "{table} v WHERE length(embedding) = length(?4) AND (?5 IS NULL OR NOT EXISTS (
               SELECT 1 FROM embedding_source WHERE entry = v.id / 256
               AND (source ->> 'state' <> 'current' OR source ->> 'model' NOT IN (?5, ''))))"
        )
    };
    ["vector", "other_vector"].map(select).into()
}

struct Candidate {
    id: i64,
    /// Its position by key or time.
    rank: usize,
    matches: bool,
    score: Option<f64>,
}

pub(super) fn keys(rows: &SqliteTables<'_>, range: &KeyRange, limit: usize) -> Result<Vec<String>, JobError> {
    let sql = format!("SELECT key FROM {LIVE_ROWS} ORDER BY key LIMIT ?4");
    rows.all(&sql, params![range.from, range.to, now(), sql_count(limit)], |row| row.get(0))
}

pub(super) fn count(rows: &SqliteTables<'_>, range: &KeyRange, condition: &str) -> Result<u64, JobError> {
    let sql = format!("SELECT count(*) FROM {LIVE_ROWS} {condition}");
    Ok(rows.first(&sql, params![range.from, range.to, now()], |row| unsigned(row, 0))?.unwrap_or(0))
}

pub(super) fn count_unranked(rows: &SqliteTables<'_>, query: &Query) -> Result<u64, JobError> {
    let mut sql = format!("SELECT count(*) FROM {LIVE_ROWS}");
    for embeddings in rankable(Vectors(rows.0).has_sources()?) {
        sql += &format!(" AND NOT EXISTS (SELECT 1 FROM {embeddings} AND v.id = e.id * 256)");
    }
    let range = KeyRange::new(&query.prefix, None, None);
    let near = encode_embedding(query.near.as_deref().unwrap_or_default());
    let count =
        rows.first(&sql, params![range.from, range.to, now(), near, query.model], |row| unsigned(row, 0))?;
    Ok(count.unwrap_or(0))
}

pub(super) fn search(rows: &SqliteTables<'_>, query: &Query) -> Result<Page, JobError> {
    let matcher = query.matcher()?;
    let now = now();
    let needed = query.offset.saturating_add(query.limit).saturating_add(1);
    let mut hits =
        candidates(rows, query, &matcher, now, if query.near.is_some() { usize::MAX } else { needed })?;
    if let Some(near) = &query.near {
        score(rows, &mut hits, near, query.model.as_deref())?;
        if query.model.is_none() && hits.iter().all(|hit| hit.score.is_none()) {
            check_dimension(rows, near.len())?;
        }
        hits.retain(|hit| hit.score.is_some() || query.unembedded);
    }
    let order = |a: &Candidate, b: &Candidate| {
        b.score.unwrap_or(f64::MIN).total_cmp(&a.score.unwrap_or(f64::MIN)).then(a.rank.cmp(&b.rank))
    };
    if hits.len() > needed {
        hits.select_nth_unstable_by(needed, order);
        hits.truncate(needed);
    }
    hits.sort_unstable_by(order);
    let mut pager = Pager::new(query);
    for hit in hits.iter().skip(query.offset) {
        if let Some(key) =
            rows.first("SELECT key FROM entry WHERE id = ?1", &[&hit.id], |row| row.get::<_, String>(0))?
            && let Read::Value { value, .. } = rows.read_entry(&key, query.embeddings)?
            && !pager.push(Entry { score: hit.score, ..value })
        {
            break;
        }
    }
    Ok(pager.page)
}

/// At least the first `needed` matching entries, found in growing batches.
fn candidates(
    rows: &SqliteTables<'_>,
    query: &Query,
    matcher: &Matcher,
    now: i64,
    needed: usize,
) -> Result<Vec<Candidate>, JobError> {
    let order = if query.newest_first && query.near.is_none() { "updated DESC, key" } else { "key" };
    let range = query.range();
    let limit = if matcher.is_empty() { sql_count(needed) } else { -1 };
    let condition = match query.outdated_for.is_some() && Vectors(rows.0).has_sources()? {
        true => OUTDATED,
        false => "?5 IS NULL",
    };
    let mut index = rows
        .0
        .prepare_cached(&format!("SELECT id FROM {LIVE_ROWS} AND {condition} ORDER BY {order} LIMIT ?4"))?;
    let parameters = params![range.from, range.to, now, limit, query.outdated_for];
    let mut ids = index.query_map(parameters, |row| row.get(0))?.enumerate();
    let mut hits = Vec::new();
    let mut size = needed;
    loop {
        let mut batch = Vec::new();
        for (rank, id) in ids.by_ref().take(size) {
            batch.push(Candidate { id: id?, rank, matches: true, score: None });
        }
        if !matcher.is_empty() {
            let mut values =
                rows.0.prepare_cached("SELECT id, key, value FROM entry WHERE id BETWEEN ?1 AND ?2")?;
            for_each_row(&mut values, &mut batch, &|candidate, row| {
                candidate.matches = matcher.matches(row.get_ref(1)?.as_str()?, row.get_ref(2)?.as_bytes()?);
                Ok(())
            })?;
        }
        let exhausted = batch.len() < size;
        hits.extend(batch.into_iter().filter(|candidate| candidate.matches));
        if exhausted || hits.len() >= needed {
            return Ok(hits);
        }
        size = size.saturating_mul(32);
    }
}

fn score(
    rows: &SqliteTables<'_>,
    candidates: &mut [Candidate],
    near: &[f32],
    model: Option<&str>,
) -> Result<(), JobError> {
    for embeddings in rankable(Vectors(rows.0).has_sources()?) {
        // The distance of a zero vector is NaN, which SQLite turns into null.
        let mut scores = rows.0.prepare_cached(&format!(
            "SELECT id / 256, 1.0 - coalesce(vec_distance_cosine(embedding, ?4), 1.0)
             FROM {embeddings} AND id BETWEEN ?1 * 256 AND ?2 * 256 + 255"
        ))?;
        scores.raw_bind_parameter(4, encode_embedding(near))?;
        scores.raw_bind_parameter(5, model)?;
        for_each_row(&mut scores, candidates, &|candidate, row| {
            candidate.score = Some(row.get::<_, f64>(1)?.clamp(candidate.score.unwrap_or(-1.0), 1.0));
            Ok(())
        })?;
    }
    Ok(())
}

/// Runs `statement` for each run `?1..=?2` of consecutive ids. Its first column is the id.
fn for_each_row(
    statement: &mut Statement<'_>,
    candidates: &mut [Candidate],
    examine: &dyn Fn(&mut Candidate, &Row<'_>) -> rusqlite::Result<()>,
) -> Result<(), JobError> {
    candidates.sort_unstable_by_key(|candidate| candidate.id);
    for run in candidates.chunk_by_mut(|a, b| a.id + 1 == b.id) {
        let first = run[0].id;
        statement.raw_bind_parameter(1, first)?;
        statement.raw_bind_parameter(2, run[run.len() - 1].id)?;
        let mut rows = statement.raw_query();
        while let Some(row) = rows.next()? {
            examine(&mut run[(row.get::<_, i64>(0)? - first) as usize], row)?;
        }
    }
    Ok(())
}

fn sql_count(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
