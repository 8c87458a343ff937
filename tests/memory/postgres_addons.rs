//! PostgreSQL with pgvector, and behind PgBouncer.

use std::assert_matches;
use std::time::Duration;

use redfence::memory::{Put, Query, StoreError, conformance, new_operation};

use crate::case::{fence, set};
use crate::outages::{assert_write_resumes, open};
use crate::support::{
    DEADLINE, PgBouncer, PostgresServer, Proxy, Stopwatch, eventually, live, require_pgbouncer,
    require_pgvector,
};

#[live(multi_thread, name = "postgres::pgvector", needs = require_pgvector)]
async fn pgvector() {
    let server = PostgresServer::start_with_pgvector();
    // This role may not create the extension, and its search path will not include it.
    server.sql("CREATE USER app; CREATE SCHEMA app AUTHORIZATION app; ALTER USER app SET search_path = app");
    let limited = format!("postgres://app@{}/postgres", server.addr());
    let (store, query) = (open(&limited).await, Query::prefix("").near(vec![1.0, 0.0]));
    store.commit(&[Put::set("k", b"").embeddings(&[vec![2.0, 0.0]])], new_operation()).await.expect("stored");
    let refused = store.search(&query).await;
    assert_matches!(&refused, Err(StoreError::Unsupported { what, .. }) if what.contains("CREATE EXTENSION"));

    let owner = open(&PostgresServer::url_at(server.addr(), "postgres")).await;
    assert_eq!(conformance::run(&*owner).await.expect("it conforms").skipped, [""; 0]);

    let reopened = open(&limited).await;
    store.commit(&[Put::set("l", b"").embeddings(&[vec![0.0, 1.0]])], new_operation()).await.expect("stored");
    let found = reopened.search(&query).await.expect("a page").entries;
    assert_eq!(found.iter().map(|entry| entry.score).collect::<Vec<_>>(), [Some(1.0), Some(0.0)]);
}

#[live(multi_thread, name = "postgres::pgbouncer", needs = require_pgbouncer)]
async fn pgbouncer() {
    let server = PostgresServer::start();
    for (mode, connections) in [("transaction", 1), ("session", 20)] {
        let proxy = Proxy::to(server.addr());
        let bouncer = PgBouncer::start(proxy.addr(), mode, connections);
        let url = PostgresServer::url_at(bouncer.addr(), "postgres");
        let store = open(&url).await;
        store.forget("k").await.expect("a reply");
        assert_write_resumes(&*store, 1).await;

        // A slow request starts a failover probe, whose end can make the pooler drop its server
        // connection. It could not open another one while replies are held.
        loop {
            let stopwatch = Stopwatch::start();
            store.ready().await.expect("ready");
            if stopwatch.elapsed() < Duration::from_millis(500) {
                break;
            }
        }
        proxy.hold_replies();
        let (lost, ()) = tokio::join!(biased; store.write("k", set(b"x", 2)), async {
            let version = "SELECT version FROM redfence_value WHERE key = 'k'";
            eventually(DEADLINE, || server.sql(version) == "2").await;
            proxy.reset();
            proxy.pass();
        });
        assert_matches!(lost, Err(StoreError::Unknown { .. }), "{mode}: {lost:?}");
        assert_write_resumes(&*store, 2).await;

        let (fence, query) = (fence(1), Query::prefix("").text("x"));
        let (_, page, ()) =
            tokio::try_join!(store.read("k", Some(&fence)), store.search(&query), store.touch(&["k"]))
                .expect(mode);
        assert_eq!(page.entries.len(), 1);
        let (other, connection) =
            tokio_postgres::connect(&url, tokio_postgres::NoTls).await.expect("a connection");
        tokio::spawn(connection);
        let state = "SELECT name FROM pg_settings WHERE source = 'session' AND setting <> reset_val AND name <> 'application_name'
                     UNION ALL SELECT name FROM pg_prepared_statements";
        let leaked: Vec<String> =
            other.query_typed(state, &[]).await.expect("rows").iter().map(|row| row.get(0)).collect();
        assert_eq!(leaked, [""; 0], "{mode}");
    }
}
