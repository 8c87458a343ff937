//! Several stores in one database, also behind a pooler.

use std::assert_matches;

use redfence::memory::{Change, PostgresStore, Read, Store, StoreError, conformance};

use crate::postgres::database::{NAME, acquire, locks, release, url};
use crate::postgres::support::{DEADLINE, PgBouncer, PostgresServer, live, require_pgbouncer};

async fn open_error(url: &str) -> String {
    let error = PostgresStore::open_within(url, DEADLINE).await.expect_err(url);
    assert_matches!(error, StoreError::Refused { .. } | StoreError::Denied { .. });
    error.with_causes()
}

#[live(multi_thread, needs = require_pgbouncer)]
async fn a_store_is_in_its_schema_or_is_refused() {
    let server = PostgresServer::start();
    server.sql(
        r#"CREATE SCHEMA production; CREATE SCHEMA "Sta""ging"; CREATE SCHEMA empty; CREATE ROLE app LOGIN"#,
    );
    let default_pooler = PgBouncer::start(server.addr(), "transaction", 1);
    let lenient_pooler =
        PgBouncer::start_with(server.addr(), "transaction", 1, "ignore_startup_parameters=options");
    let [direct, default_url, pooled] =
        [server.addr(), default_pooler.addr(), lenient_pooler.addr()].map(url);
    let open = async |url: String| PostgresStore::open_within(&url, DEADLINE).await.expect(&url);

    for (url, cause) in [
        (format!("{pooled}?options=-csearch_path%3Dproduction"), "did not reach the server"),
        (format!("{pooled}?options=-c%20role%3Dapp"), "did not reach the server"),
        (format!("{default_url}?options=-csearch_path%3Dproduction"), "schema=NAME"),
        (format!("{pooled}?schema=absent"), "the schema absent does not exist"),
        (format!("{direct}?options=-csearch_path%3Dabsent"), "(absent) does not exist"),
        (format!("{direct}?schema=production&user=app"), "app lacks the USAGE privilege"),
    ] {
        let message = open_error(&url).await;
        assert!(message.contains(cause), "{url}: {message}");
    }

    let production = open(format!("{pooled}?schema=production")).await;
    let staging = open(format!("{pooled}?schema=Sta%22ging")).await;
    production.write("k", Change::set(b"real")).await.expect("written");
    staging.write("k", Change::set(b"test")).await.expect("written");
    let by_options = open(format!("{direct}?options=-csearch_path%3Dproduction")).await;
    for store in [&production, &by_options] {
        let read = store.read("k", None).await.expect("an answer");
        assert_eq!(read, Read::Value { value: b"real".to_vec(), version: 1 });
    }
    let stores = "SELECT string_agg(schemaname, ' ' ORDER BY schemaname) FROM pg_tables WHERE tablename = 'redfence_store'";
    assert_eq!(server.sql(stores), r#"Sta"ging production"#);
    conformance::run(&open(format!("{default_url}?schema=empty")).await).await.expect("it conforms");

    // Dropping these options changes nothing. The pooler's one server connection has kept no search path.
    let public = open(format!("{pooled}?options=-csearch_path%3Dpublic")).await;
    assert_eq!(public.read("k", None).await.expect("an answer"), Read::Missing { version: 0 });

    // Locks belong to the database.
    let guard = acquire(&locks(&format!("{pooled}?options=-csearch_path%3Dproduction"))).await;
    locks(&format!("{direct}?schema=other")).try_acquire(NAME).await.expect_err("it is held");
    release(guard).await;
}
