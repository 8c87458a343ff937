//! Vector searches through a store with an HNSW index, beside the same query on an indexed plain table.
//!
//! Few dimensions and a sparse index keep the two builds short. Recall is the share of the ten true
//! neighbours that a search returns.

use redfence::memory::{PostgresStore, Query, Store, VectorIndex};
use tokio_postgres::types::Type;

use super::search::{Result, copy, vector_of};
use crate::support::{PostgresServer, Stopwatch, require_pgvector};

const DIMENSION: usize = 32;
const HNSW_M: u16 = 8;
const EF_CONSTRUCTION: u16 = 32;
const QUERIES: u64 = 100;

const DIRECT_QUERY: &str =
    "SELECT key, document::text FROM embedded ORDER BY embedding <=> $1::vector LIMIT 10";

pub(crate) fn report(rounds: usize, items: u64) {
    if let Err(reason) = require_pgvector() {
        return println!("{reason}");
    }
    println!(
        "\n{items} embeddings of {DIMENSION} dimensions; m = {HNSW_M}, ef_construction = {EF_CONSTRUCTION}\n"
    );
    println!("| ef_search | store, ms | direct, ms | ratio | store's recall | direct recall | exact, ms |");
    println!("|---|---|---|---|---|---|---|");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(measure(rounds.max(1), items)).expect("PostgreSQL");
}

async fn measure(rounds: usize, items: u64) -> Result {
    let server = super::bulk::with_default_sizes(PostgresServer::start_with_pgvector());
    let url = PostgresServer::url_at(server.addr(), "postgres");
    // pgvector builds much faster while the graph fits in memory.
    server.sql("ALTER DATABASE postgres SET maintenance_work_mem = '256MB'");
    let store = PostgresStore::open(&url).await?;
    let (direct, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    copy(&direct, 0, items, DIMENSION).await?;
    store.set_vector_index(Some(VectorIndex::default().m(HNSW_M).ef_construction(EF_CONSTRUCTION))).await?;
    let plain = format!(
        "CREATE UNLOGGED TABLE embedded AS
           SELECT key, document, embedding::vector({DIMENSION}) FROM redfence_value JOIN redfence_embedding USING (key);
         CREATE INDEX ON embedded USING hnsw (embedding vector_cosine_ops) WITH (m = {HNSW_M}, ef_construction = {EF_CONSTRUCTION})"
    );
    direct.batch_execute(&plain).await?;
    direct.batch_execute("VACUUM ANALYZE").await?;

    let (mut queries, mut exact) = (Vec::new(), Vec::new());
    for number in 0..QUERIES {
        let near = vector_of(u64::MAX - number, DIMENSION);
        let query = Query::prefix("notes/").near(near.clone()).limit(10);
        let stopwatch = Stopwatch::start();
        let exact_keys = keys(&store, &query.clone().exact()).await?;
        exact.push(stopwatch.elapsed().as_secs_f64());
        queries.push((near, query, exact_keys));
    }
    let exact = median_ms(exact);
    for candidates in [40, 200] {
        let setting = format!("SET hnsw.ef_search = {candidates}");
        direct.batch_execute(&format!("{setting}; ALTER DATABASE postgres {setting}")).await?;
        let store = PostgresStore::open(&url).await?;
        let (mut times, mut hits) = ([Vec::new(), Vec::new()], [0, 0]);
        for (near, query, exact_keys) in queries.iter().cycle().take(rounds * queries.len()) {
            let stopwatch = Stopwatch::start();
            let ours = keys(&store, query).await?;
            times[0].push(stopwatch.elapsed().as_secs_f64());
            let stopwatch = Stopwatch::start();
            let rows = direct.query_typed(DIRECT_QUERY, &[(near, Type::FLOAT4_ARRAY)]).await?;
            let theirs: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
            times[1].push(stopwatch.elapsed().as_secs_f64());
            for (hits, found) in hits.iter_mut().zip([ours, theirs]) {
                *hits += found.iter().filter(|key| exact_keys.contains(key)).count();
            }
        }
        let [ours, theirs] = times.map(median_ms);
        let [recall, direct_recall] = hits.map(|hits| hits as f64 / (10 * rounds * queries.len()) as f64);
        let ratio = ours / theirs;
        println!(
            "| {candidates} | {ours:.2} | {theirs:.2} | {ratio:.2} | {recall:.2} | {direct_recall:.2} | {exact:.1} |"
        );
    }
    Ok(())
}

async fn keys(store: &dyn Store, query: &Query) -> Result<Vec<String>> {
    Ok(store.search(query).await?.entries.into_iter().map(|entry| entry.key).collect())
}

fn median_ms(mut seconds: Vec<f64>) -> f64 {
    seconds.sort_by(f64::total_cmp);
    seconds[seconds.len() / 2] * 1e3
}
