//! Approximate search on pgvector's HNSW index.

use std::assert_matches;

use redfence::memory::{Filter, Put, Query, Store, StoreError, VectorIndex, conformance, new_operation};
use serde_json::json;

use crate::outages::open;
use crate::support::{DEADLINE, PostgresServer, eventually, live, require_pgvector};

fn vector(seed: u64, dimension: usize) -> Vec<f32> {
    let mut random = fastrand::Rng::with_seed(seed);
    (0..dimension).map(|_| (random.f32() - 0.5) * 1e6).collect()
}

/// Each value has `width` similar embeddings.
async fn fill(store: &dyn Store, prefix: &str, count: u64, width: usize, dimension: usize) {
    let item = |n| {
        (format!("{prefix}{n:03}"), json!({"topic": n % 5}).to_string(), vec![vector(n, dimension); width])
    };
    let items: Vec<_> = (0..count).map(item).collect();
    let puts: Vec<_> = items
        .iter()
        .map(|(key, value, vectors)| Put::set(key, value.as_bytes()).embeddings(vectors))
        .collect();
    store.commit(&puts, new_operation()).await.expect("stored");
}

async fn clear(store: &dyn Store) {
    let keys = store.keys("", None, usize::MAX).await.expect("keys");
    store
        .commit(&keys.iter().map(|key| Put::forget(key)).collect::<Vec<_>>(), new_operation())
        .await
        .expect("cleared");
}

/// The index is small enough to find the true neighbours.
async fn assert_as_exact(store: &dyn Store, query: Query) {
    let exact = store.search(&query.clone().exact()).await.expect("a page");
    assert_eq!(store.search(&query).await.expect("a page"), exact, "{query:?}");
}

/// Waits until the statistics show a scan of the index, which a session reports when it ends.
async fn assert_index_used(server: &PostgresServer, url: &str, query: Query) {
    assert_as_exact(&*open(url).await, query).await;
    let scans =
        "SELECT idx_scan > 0 FROM pg_stat_user_indexes WHERE indexrelname = 'redfence_embedding_hnsw'";
    eventually(DEADLINE, || server.sql(scans) == "t").await;
}

/// Starts and ends with an index that has the default settings.
async fn rebuilds_keep_the_working_index(server: &PostgresServer, store: &dyn Store) {
    let indexes = || {
        server.sql(
            "SELECT string_agg(relname || reloptions::text, ' ' ORDER BY relname) FROM pg_class WHERE relname ~ 'hnsw'",
        )
    };
    let reported = async || {
        let findings = store.check().await.expect("findings");
        let ours = findings.into_iter().filter(|finding| finding.code == "store-vector-index");
        ours.map(|finding| finding.message).collect::<String>()
    };
    let (working, other) = (indexes(), Some(VectorIndex::default().m(8)));
    server.sql(
        "CREATE FUNCTION fail() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no room'; END $$;
         CREATE EVENT TRIGGER fail ON ddl_command_end WHEN TAG IN ('CREATE INDEX') EXECUTE FUNCTION fail()",
    );
    store.set_vector_index(other).await.expect_err("the build fails");
    assert_eq!((indexes(), reported().await), (working.clone(), String::new()));
    server.sql("DROP EVENT TRIGGER fail");
    store.set_vector_index(other).await.expect("replaced");
    assert_eq!(indexes(), "redfence_embedding_hnsw{m=8,ef_construction=64}");

    // Simulate a rebuild that was interrupted just before its final rename.
    server.sql("ALTER INDEX app.redfence_embedding_hnsw RENAME TO redfence_embedding_hnsw_new");
    assert!(reported().await.contains("interrupted"));
    store.set_vector_index(Some(VectorIndex::default())).await.expect("replaced");
    assert_eq!(indexes(), working);

    server.sql(
        "UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'app.redfence_embedding_hnsw'::regclass",
    );
    assert!(reported().await.contains("is invalid"));
    store.set_vector_index(Some(VectorIndex::default())).await.expect("repaired");
    assert_eq!((indexes(), reported().await), (working, String::new()));
}

#[live(multi_thread, name = "postgres::vector_index", needs = require_pgvector)]
async fn vector_index() {
    let server = PostgresServer::start_with_pgvector();
    // A scan of a table this small would be cheaper than the index.
    server.sql("CREATE USER app SUPERUSER; CREATE SCHEMA app; ALTER USER app SET search_path = app; ALTER USER app SET enable_sort = off; ALTER USER app SET jit = off");
    let url = format!("postgres://app@{}/postgres", server.addr());
    let (store, index) = (&*open(&url).await, Some(VectorIndex::default()));
    assert_matches!(store.set_vector_index(index).await, Err(StoreError::Invalid { .. }), "no dimension yet");
    fill(store, "a/", 300, 1, 4).await;
    store
        .commit(
            &[Put::set("a/plain", b""), Put::set("a/zero", b"").embeddings(&[vec![0.0; 4]])],
            new_operation(),
        )
        .await
        .expect("stored");
    let invalid = store.set_vector_index(Some(VectorIndex::default().m(64))).await;
    assert_matches!(invalid, Err(StoreError::Invalid { .. }));
    store.set_vector_index(index).await.expect("built");
    let identity = || server.sql("SELECT to_regclass('app.redfence_embedding_hnsw')::oid");
    let built = identity();
    store.set_vector_index(index).await.expect("kept");
    assert_eq!(identity(), built);

    rebuilds_keep_the_working_index(&server, store).await;

    let near = |prefix| Query::prefix(prefix).near(vector(1000, 4)).limit(10);
    assert_index_used(&server, &url, near("")).await;
    // The index omits zero vectors, so a result with one must come from the exact search.
    let wide = Query::prefix("").near(vector(1000, 4)).limit(200);
    let has_zero = async |query: &Query| {
        store.search(query).await.expect("a page").entries.iter().any(|entry| entry.key == "a/zero")
    };
    assert_eq!((has_zero(&wide).await, has_zero(&wide.clone().exact()).await), (false, true));

    let topic = Filter::parse(&json!({"topic": 3})).expect("a filter");
    for query in [
        near("").limit(0),
        near("").limit(60).offset(7).with_embeddings(),
        near("").filter(topic),
        near("a/01"),
        near("none/"),
        near("").max_bytes(40),
        near("").max_bytes(1),
        near("").limit(2000).including_unembedded(),
        near("").near(vec![0.0; 4]),
    ] {
        assert_as_exact(store, query).await;
    }
    let other = store.search(&near("").near(vec![1.0])).await;
    assert_matches!(other, Err(StoreError::Dimension { stored: 4, given: 1 }));
    clear(store).await;
    fill(store, "wide/", 60, 3, 4).await;
    assert_as_exact(store, near("")).await;

    // Another dimension can be written and searched while the old index exists.
    clear(store).await;
    assert_eq!(conformance::run(store).await.expect("it conforms").skipped, [""; 0]);
    clear(store).await;
    fill(store, "long/", 30, 1, 3072).await;
    store.set_vector_index(index).await.expect("built in half precision");
    assert_index_used(&server, &url, near("").near(vector(7, 3072)).limit(3)).await;
    store.set_vector_index(None).await.expect("dropped");
    assert_eq!(identity(), "");
}
