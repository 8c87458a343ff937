//! PostgreSQL's URLs, TLS, schemas, permissions and row locks.

use std::assert_matches;

use redfence::memory::{Change, PostgresStore, Priority, Put, Query, Read, Store, StoreError, new_operation};

use crate::case::{
    applied, assert_concurrent_opens_succeed, assert_permanent_error, error_chain, fence_of, passwords, read,
    set, write,
};
use crate::fixture::{Fixture, STORE_TIMEOUT, StoreKind};
use crate::outages::retry;
use crate::support::{DEADLINE, LOCKED_USER, PostgresServer, eventually_async, live};

/// A direct connection to the store's database.
async fn admin_client(fixture: &Fixture) -> tokio_postgres::Client {
    let url = url(fixture);
    let (client, connection) =
        tokio_postgres::connect(&url, tokio_postgres::NoTls).await.expect("a connection");
    tokio::spawn(connection);
    client
}

fn url(fixture: &Fixture) -> String {
    let location = fixture.location(StoreKind::Postgres);
    location.split_once(' ').expect("a kind and a URL").1.to_owned()
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn concurrent_opens_of_a_new_database_succeed(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let url = url(&fixture);
    assert_concurrent_opens_succeed(|| {
        let url = url.clone();
        async move { PostgresStore::open_within(&url, STORE_TIMEOUT).await }
    })
    .await;
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn a_newer_schema_is_refused(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    drop(fixture.open().await);
    admin_client(&fixture)
        .await
        .batch_execute("UPDATE redfence_store SET schema_version = 3")
        .await
        .expect("done");
    let refused = PostgresStore::open_within(&url(&fixture), STORE_TIMEOUT).await;
    assert_matches!(refused, Err(StoreError::Schema { found: 3, known: 2, .. }));
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn requiring_tls_fails_on_a_server_without_it(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let url = url(&fixture);
    for mode in ["require", "verify-ca", "verify-full"] {
        let refused = PostgresStore::open_within(&format!("{url}?sslmode={mode}"), STORE_TIMEOUT).await;
        assert_permanent_error(&refused, "TLS");
    }
    // A connection to the local machine may be unencrypted.
    for mode in ["", "?sslmode=disable", "?sslmode=prefer"] {
        let opened = PostgresStore::open_within(&format!("{url}{mode}"), STORE_TIMEOUT).await;
        assert!(opened.is_ok(), "{opened:?}");
    }
    let invalid_mode = PostgresStore::open(&format!("{url}?sslmode=perhaps")).await;
    let names_parameter =
        matches!(&invalid_mode, Err(StoreError::Address { problem }) if problem.contains("sslmode"));
    assert!(names_parameter, "{invalid_mode:?}");
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn tls_requires_a_trusted_certificate(_: StoreKind) {
    let server = PostgresServer::start_with_tls();
    let url = PostgresServer::url_at(server.addr(), "postgres");
    let authority = server.authority().display();
    let encrypted = "SELECT ssl FROM pg_stat_ssl WHERE pid <> pg_backend_pid() AND ssl";
    let count = async || {
        let (client, connection) =
            tokio_postgres::connect(&url, tokio_postgres::NoTls).await.expect("a connection");
        tokio::spawn(connection);
        // Connections that were closed take a moment to leave the view.
        eventually_async(DEADLINE, || async {
            let count = client.query(encrypted, &[]).await.expect("rows").len();
            if count <= 1 { Ok(count) } else { Err(count) }
        })
        .await
    };
    assert_permanent_error(
        &PostgresStore::open_within(&format!("{url}?sslmode=require"), STORE_TIMEOUT).await,
        "TLS",
    );
    for mode in ["require", "verify-ca", "verify-full"] {
        let trusting = format!("{url}?sslmode={mode}&sslrootcert={authority}");
        let store = PostgresStore::open_within(&trusting, STORE_TIMEOUT).await.expect("the store opens");
        assert_eq!(write(&store, mode, set(b"x", 1)).await, applied(1));
        assert_eq!(count().await, 1, "{mode}");
        drop(store);
    }
    // `sslrootcert` alone enables TLS.
    let store = PostgresStore::open_within(&format!("{url}?sslrootcert={authority}"), STORE_TIMEOUT).await;
    assert_eq!((store.is_ok(), count().await), (true, 1));
    let missing_file = PostgresStore::open(&format!("{url}?sslrootcert=/nowhere/at/all.pem")).await;
    assert_matches!(&missing_file, Err(StoreError::Address { problem }) if problem.contains("sslrootcert"));

    server.sql("CREATE USER localhost SUPERUSER");
    let url = format!("postgres://localhost@{}/postgres?sslrootcert={authority}", server.addr());
    assert_permanent_error(&PostgresStore::open_within(&url, STORE_TIMEOUT).await, "access denied");
    let folder = server.authority().parent().expect("a folder").display();
    let url = format!("{url}&sslcert={folder}/certificate.pem&sslkey={folder}/key.pem");
    PostgresStore::open_within(&url, STORE_TIMEOUT).await.expect("the client certificate is accepted");
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn invalid_postgres_urls_are_refused(kind: StoreKind) {
    drop(Fixture::start(kind).await);
    for url in ["nonsense", "postgres://tester:secret@localhost/x?nonsense=1", "redis://localhost"] {
        let refused = PostgresStore::open(url).await;
        assert_matches!(refused, Err(StoreError::Address { .. }), "{url}: {refused:?}");
        assert!(!format!("{refused:?}").contains("secret"), "{refused:?}");
    }
}

/// An admin client holds a row lock for longer than the store's timeout.
#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn a_write_to_a_locked_row_times_out_without_effect(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let with_long_timeout = fixture.open().await;
    assert_eq!(write(&*with_long_timeout, "k", set(b"x", 1)).await, applied(1));
    let timeout = std::time::Duration::from_secs(2);
    let store = retry(async || fixture.open_at(fixture.addr(), timeout).await).await.expect("it opens");
    let (admin, other) = (admin_client(&fixture).await, admin_client(&fixture).await);
    admin.batch_execute("BEGIN; SELECT FROM redfence_value FOR UPDATE").await.expect("done");
    // The server gives up first, unless a stall delays its reply beyond the client's timeout.
    let refused = retry(async || {
        let error = store.write("k", set(b"y", 2)).await.expect_err("the row is locked");
        wait_for_lock_waiters(&other, 0).await;
        if error.with_causes().contains("lock timeout") { Ok(error) } else { Err(error) }
    })
    .await;
    assert_matches!(refused, Ok(StoreError::Unavailable { .. }));
    admin.batch_execute("COMMIT").await.expect("done");
    assert_eq!(read(&*with_long_timeout, "k").await, crate::case::value_at(b"x", 1));
    let written = retry(async || store.write("k", set(b"y", 2).expecting(1)).await).await;
    assert_eq!(written.expect("a reply"), applied(2));
}

/// How many of this database's sessions wait for a lock.
async fn count_lock_waiters(admin: &tokio_postgres::Client) -> i64 {
    let sessions = "SELECT count(*) FROM pg_stat_activity
                    WHERE wait_event_type = 'Lock' AND datname = current_database()";
    admin.query_one(sessions, &[]).await.expect("a count").get(0)
}

async fn wait_for_lock_waiters(admin: &tokio_postgres::Client, sessions: i64) {
    eventually_async(DEADLINE, || async {
        let count = count_lock_waiters(admin).await;
        if count == sessions { Ok(()) } else { Err(format!("{count} wait, not {sessions}")) }
    })
    .await;
}

/// A connection keeps its buffers at their largest size.
#[live(on = StoreKind::POSTGRES)]
async fn a_connection_is_replaced_after_a_large_write_or_reply(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let admin = admin_client(&fixture).await;
    let last_login = async || -> String {
        store.read("small", None).await.expect("a read");
        let query = "SELECT max(backend_start)::text FROM pg_stat_activity
                     WHERE datname = current_database() AND backend_type = 'client backend'";
        admin.query_one(query, &[]).await.expect("a time").get(0)
    };
    let first = last_login().await;
    assert_eq!(write(&*store, "small", set(b"x", 1)).await, applied(1));
    assert_eq!(last_login().await, first);

    assert_eq!(write(&*store, "large", set(&vec![b'x'; 3 << 20], 2)).await, applied(1));
    let second = last_login().await;
    assert_ne!(second, first);

    store.read("large", None).await.expect("a read");
    assert_ne!(last_login().await, second);
}

/// A writer has passed the check of the old back end and waits for its row. It must not write after the move.
#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn a_back_end_change_waits_for_writes_in_progress(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (writer, mover) = (fixture.open().await, fixture.open().await);
    let (admin, other) = (admin_client(&fixture).await, admin_client(&fixture).await);
    let (old, new) = (fence_of("old", 5), fence_of("new", 1));
    assert_eq!(write(&*writer, "k", set(b"x", 1)).await, applied(1));
    assert_eq!(write(&*writer, "other", set(b"x", 1).under(&old)).await, applied(1));
    admin.batch_execute("BEGIN; SELECT FROM redfence_value WHERE key = 'k' FOR UPDATE").await.expect("done");
    let writes = tokio::spawn(async move { write(&*writer, "k", set(b"y", 2).under(&old)).await });
    wait_for_lock_waiters(&other, 1).await;
    let from = fence_of("old", 0).backend;
    let moves = tokio::spawn(async move { mover.change_backend(&from, &new.backend).await });
    wait_for_lock_waiters(&other, 2).await;
    admin.batch_execute("COMMIT").await.expect("done");
    assert_eq!(writes.await.expect("it ends"), applied(2));
    moves.await.expect("it ends").expect("it is moved");
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn the_second_of_two_racing_back_ends_waits_and_is_refused(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let (admin, other) = (admin_client(&fixture).await, admin_client(&fixture).await);
    admin.batch_execute("BEGIN; UPDATE redfence_store SET backend = 'a'").await.expect("done");
    let reads = tokio::spawn(async move { store.read("k", Some(&fence_of("b", 1))).await });
    wait_for_lock_waiters(&other, 1).await;
    admin.batch_execute("COMMIT").await.expect("done");
    let refused = reads.await.expect("it ends");
    assert_matches!(&refused, Err(StoreError::OtherBackend { stored, .. }) if stored.as_str() == "a");
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn stores_fit_into_one_database_by_their_search_path(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    admin_client(&fixture).await.batch_execute("CREATE SCHEMA one; CREATE SCHEMA two").await.expect("done");
    let url = |name| format!("{}?options=-csearch_path%3D{name}", url(&fixture));
    let one = PostgresStore::open_within(&url("one"), STORE_TIMEOUT).await.expect("the store opens");
    let two = PostgresStore::open_within(&url("two"), STORE_TIMEOUT).await.expect("the store opens");
    assert_eq!(write(&one, "k", set(b"x", 1)).await, applied(1));
    assert_eq!(read(&two, "k").await, Read::Missing { version: 0 });
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn permanent_server_errors_are_reported_as_refused(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    admin_client(&fixture)
        .await
        .batch_execute("ALTER TABLE redfence_value RENAME TO away")
        .await
        .expect("done");
    let refused = store.write("k", set(b"x", 1)).await;
    assert_matches!(refused, Err(StoreError::Refused { .. }));
    admin_client(&fixture)
        .await
        .batch_execute("ALTER TABLE away RENAME TO redfence_value")
        .await
        .expect("done");
    assert_eq!(write(&*store, "k", set(b"x", 1)).await, applied(1));
    let missing_database = format!("{}_", url(&fixture));
    let refused = PostgresStore::open_within(&missing_database, STORE_TIMEOUT).await;
    assert_matches!(refused, Err(StoreError::Refused { .. }));
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn bad_credentials_and_missing_permissions_are_denied(_: StoreKind) {
    let server = PostgresServer::start();
    let owner_url = PostgresServer::url_at(server.addr(), "postgres");
    let owner = PostgresStore::open_within(&owner_url, STORE_TIMEOUT).await.expect("the store opens");
    assert_eq!(write(&owner, "k", set(b"x", 1)).await, applied(1));
    let (client, connection) =
        tokio_postgres::connect(&owner_url, tokio_postgres::NoTls).await.expect("a connection");
    tokio::spawn(connection);
    client.batch_execute(&format!("CREATE USER {LOCKED_USER} PASSWORD 'right'")).await.expect("done");
    let open = async |credentials: &str| {
        let url = format!("postgres://{credentials}@{}/postgres", server.addr());
        PostgresStore::open_within(&url, STORE_TIMEOUT).await
    };
    for credentials in [format!("{LOCKED_USER}:wrong"), LOCKED_USER.to_owned(), "nobody".to_owned()] {
        assert_permanent_error(&open(&credentials).await, "access denied");
    }
    // The user has no privileges on the store's tables.
    assert_permanent_error(&open(&format!("{LOCKED_USER}:right")).await, "access denied");
    client
        .batch_execute(&format!(
            "GRANT SELECT ON redfence_store, redfence_value TO {LOCKED_USER};
             GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO {LOCKED_USER}"
        ))
        .await
        .expect("done");
    let reader = open(&format!("{LOCKED_USER}:right")).await.expect("it may look");
    assert_eq!(read(&reader, "k").await, crate::case::value_at(b"x", 1));
    assert_permanent_error(&reader.write("k", set(b"y", 2)).await, "access denied");
}

/// The passwords contain unescaped special characters. No server listens at the address.
#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn no_piece_of_a_password_is_shown(kind: StoreKind) {
    drop(Fixture::start(kind).await);
    let runtime = tokio::runtime::Handle::current();
    let opening = tokio::task::spawn_blocking(move || {
        proptest::proptest!(|((password, pieces) in passwords())| {
            let url = format!("postgres://user:{password}@127.0.0.1:1/notes");
            let error = runtime.block_on(PostgresStore::open(&url)).expect_err("nobody is there");
            let output = error_chain(&error).to_lowercase();
            assert!(!pieces.iter().any(|piece| output.contains(piece)), "{url}: {output}");
            let advised = !password.contains(['@', '/', '?', '#']) || output.contains("%40 for @");
            assert!(advised, "{url}: {output}");
        });
    });
    opening.await.expect("nothing is shown");
}

/// Also with a default isolation level under which the waiting writers would fail.
#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn a_blocked_key_does_not_stall_others(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let url = format!("{}?pool_size=3&options=-cdefault_transaction_isolation%3Dserializable", url(&fixture));
    let store = PostgresStore::open_within(&url, 10 * STORE_TIMEOUT).await.expect("the store opens");
    assert_eq!(write(&store, "slow", set(b"x", 0)).await, applied(1));
    let (admin, other) = (admin_client(&fixture).await, admin_client(&fixture).await);
    admin.batch_execute("BEGIN; SELECT FROM redfence_value FOR UPDATE").await.expect("done");
    let mut writers = tokio::task::JoinSet::new();
    for operation_id in 1..=20 {
        let store = store.clone();
        writers.spawn(async move { write(&store, "slow", set(b"x", operation_id)).await });
    }
    wait_for_lock_waiters(&other, 2).await;
    assert_eq!(write(&store, "fast", set(b"x", 1)).await, applied(1));
    admin.batch_execute("COMMIT").await.expect("done");
    assert!(writers.join_all().await.contains(&applied(21)));
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn a_refused_commit_leaves_no_row(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    write(&*fixture.open().await, "k", set(b"x", 1).expecting(1)).await;
    assert!(
        admin_client(&fixture).await.query("SELECT FROM redfence_value", &[]).await.expect("rows").is_empty()
    );
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn a_page_reads_only_its_own_rows_despite_stale_statistics(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (store, admin) = (fixture.open().await, admin_client(&fixture).await);
    let fill = "ALTER TABLE redfence_value SET (autovacuum_enabled = off);
        INSERT INTO redfence_value (key, value) SELECT 'k/' || n, 'x' FROM generate_series(1, 5000) n";
    admin.batch_execute(fill).await.expect("done");
    assert_eq!(store.keys("k/", None, 100).await.expect("keys").len(), 100);
    assert_eq!(store.search(&Query::prefix("k/").limit(100)).await.expect("a page").entries.len(), 100);
    // A session reports its counters when it ends, if not before.
    drop(store);
    let rows_read =
        "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 'redfence_value'";
    let rows = eventually_async(DEADLINE, || async {
        let rows: i64 = admin.query_one(rows_read, &[]).await.expect("a count").get(0);
        (rows >= 200).then_some(rows)
    })
    .await;
    assert!(rows < 400, "two pages of 100 read {rows} rows");
}

/// The server is dedicated, because another test's transaction would keep the deleted rows visible.
#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn a_write_does_not_reread_the_rows_that_earlier_writes_deleted(kind: StoreKind) {
    const KEPT_OPERATIONS: u64 = 1024;
    const TRIMMING_WRITES: u64 = 300;
    let fixture = Fixture::start_dedicated(kind).await;
    let store = fixture.open().await;
    let admin = admin_client(&fixture).await;
    let no_vacuum = "ALTER TABLE redfence_operation SET (autovacuum_enabled = off);
        ALTER TABLE redfence_mark SET (autovacuum_enabled = off)";
    admin.batch_execute(no_vacuum).await.expect("done");
    for order in 1..=KEPT_OPERATIONS + TRIMMING_WRITES {
        if order == KEPT_OPERATIONS {
            // The planner prefers a bitmap scan once it knows that one key has all the rows.
            admin.batch_execute("ANALYZE redfence_operation").await.expect("done");
        }
        let holder = fence_of("redlock", order).for_lock(&format!("orders/{order}"));
        let written = store.write("total", Change::set(b"x").under(&holder)).await.expect("a reply");
        assert_eq!(written, applied(order));
    }
    // A session reports its counters when it ends, if not before.
    drop(store);
    let counters = "SELECT idx_scan, idx_tup_read FROM pg_stat_user_indexes WHERE indexrelname = $1";
    let mut reads = Vec::new();
    for index in ["redfence_operation_pkey", "redfence_mark_current"] {
        let (scans, entries) = eventually_async(DEADLINE, || async {
            let row = admin.query_one(counters, &[&index]).await.expect("counters");
            let scans: i64 = row.get(0);
            (scans.cast_unsigned() >= TRIMMING_WRITES).then(|| (scans, row.get::<_, i64>(1)))
        })
        .await;
        reads.push((index, scans, entries));
    }
    assert!(reads.iter().all(|(_, scans, entries)| *entries < 4 * scans), "scans and entries: {reads:?}");
}

/// The server is dedicated, so that its sessions have run nothing else.
#[cfg(target_os = "linux")]
#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn the_longest_list_of_a_filter_takes_less_than_400_mib(kind: StoreKind) {
    let fixture = Fixture::start_dedicated(kind).await;
    let store = fixture.open().await;
    write(&*store, "orders/1", set(br#"{"id": 7}"#, 1)).await;
    let filter = serde_json::json!({"id": {"$in": Vec::from_iter(0..1_000_000)}});
    let query = Query::prefix("orders/").filter(redfence::memory::Filter::parse(&filter).expect("a filter"));
    assert_eq!(store.search(&query).await.expect("a page").entries.len(), 1);

    let peak = r"SELECT max(substring(pg_read_file('/proc/' || pid || '/status', 0, 9999) FROM 'VmHWM:\s*(\d+)')::int)
        FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()";
    let kib: i32 = admin_client(&fixture).await.query_one(peak, &[]).await.expect("a session").get(0);
    assert!(kib < 400 << 10, "a session has taken {} MiB", kib >> 10);
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn libpq_parameters_work_or_are_named(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let open = async |query: &str| {
        PostgresStore::open_within(&format!("{}?{query}", url(&fixture)), STORE_TIMEOUT).await
    };
    open("keepalives_count=3&pool_size=1&gssencmode=disable").await.expect("the store opens");
    for name in ["sslcrl", "sslcert", "pool_size", "pgbouncer"] {
        assert_permanent_error(&open(&format!("{name}=0")).await, name);
    }
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn a_latin1_database_migrates_and_conforms(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let create = "CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0";
    admin_client(&fixture).await.batch_execute(create).await.expect("done");
    let url = PostgresServer::url_at(fixture.addr(), "latin");
    let (old, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.expect("a connection");
    tokio::spawn(connection);
    old.batch_execute(include_str!("../../src/memory/builtin/postgres/schema_1.sql")).await.expect("done");
    let fill = "SELECT redfence_write('café', NULL, NULL, NULL, 'o', 'x'); CREATE SCHEMA fresh";
    old.batch_execute(fill).await.expect("done");

    let store = PostgresStore::open_within(&url, STORE_TIMEOUT).await.expect("the store opens");
    assert_eq!(read(&store, "café").await, crate::case::value_at(b"x", 1));
    for key in ["caf京", "cafz"] {
        assert_eq!(write(&store, key, set(r#"{"京": 1}"#.as_bytes(), 1)).await, applied(1));
    }
    assert_eq!(store.keys("", None, 9).await.expect("keys"), ["cafz", "café", "caf京"]);
    let fresh =
        PostgresStore::open_within(&format!("{url}?options=-csearch_path%3Dfresh"), STORE_TIMEOUT).await;
    redfence::memory::conformance::run(&fresh.expect("the store opens")).await.expect("it conforms");
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn the_check_for_a_priority_creates_no_row(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let priority = Priority::of(&*store, "k").expect("the store has transactions");
    for _ in 0..3 {
        store.commit(&[priority.check(), Put::set("k", b"x")], new_operation()).await.expect("no fault");
    }
    let last_id = "SELECT id FROM pg_sequence_last_value(pg_get_serial_sequence('redfence_value', 'id')) id";
    let row = admin_client(&fixture).await.query_one(last_id, &[]).await.expect("a row");
    assert_eq!(row.get::<_, i64>(0), 1);
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn the_error_of_emptied_or_dropped_tables_has_a_statement_that_repairs_them(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let admin = admin_client(&fixture).await;
    for verb in ["TRUNCATE", "DROP TABLE"] {
        let running = fixture.open().await;
        assert_eq!(write(&*running, "k", set(b"x", 1)).await, applied(1));
        let reset = format!("{verb} redfence_store, redfence_value, redfence_operation, redfence_embedding");
        admin.batch_execute(&reset).await.expect("done");
        let errors = [
            running.write("k", set(b"y", 2)).await.map(drop),
            running.ready().await,
            PostgresStore::open_within(&url(&fixture), STORE_TIMEOUT).await.map(drop),
            running.read("k", None).await.map(drop),
            running.keys("", None, 10).await.map(drop),
            running.count("").await.map(drop),
            running.search(&redfence::memory::Query::prefix("")).await.map(drop),
        ];
        let errors = errors.map(|result| result.expect_err("a damaged store"));
        for error in &errors {
            assert!(!error.is_retryable() && error_chain(error).contains("dropped or emptied"), "{error:?}");
        }
        let message = error_chain(&errors[2]);
        admin.batch_execute(message.split('`').nth(1).expect("a statement")).await.expect("it is valid");
    }
    let repaired = fixture.open().await;
    assert_eq!(write(&*repaired, "k", set(b"x", 1)).await, applied(1));

    admin.batch_execute("ALTER TABLE redfence_value ALTER version TYPE integer").await.expect("done");
    repaired.read("k", None).await.expect_err("a version that cannot be decoded is no missing key");
    admin.batch_execute("ALTER TABLE redfence_value ALTER version TYPE bigint").await.expect("done");

    admin.batch_execute("ALTER TABLE redfence_operation RENAME TO other").await.expect("done");
    let error = repaired.ready().await.expect_err("a table is missing");
    assert!(error_chain(&error).contains("dropped or emptied"), "{error:?}");
    admin.batch_execute("ALTER TABLE other RENAME TO redfence_operation").await.expect("done");

    admin.batch_execute("ALTER SCHEMA public RENAME TO moved").await.expect("done");
    let error = repaired.ready().await.expect_err("no schema");
    assert!(!error_chain(&error).contains("DROP"), "the store is whole: {error:?}");
}

#[live(multi_thread, on = [StoreKind::Postgres])]
async fn a_new_store_ignores_default_privileges(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let database = crate::database::Database::connect(&fixture, kind).await;
    database
        .execute(
            "CREATE ROLE anon;
             ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO anon;
             ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO anon;
             ALTER DEFAULT PRIVILEGES GRANT ALL ON FUNCTIONS TO anon;
             CREATE TABLE redfence_of_the_user ()",
        )
        .await;
    fixture.open().await.purge_history().await.expect("it adds its function");
    database
        .execute(
            "DO $$ BEGIN
               ASSERT to_regclass('redfence_value') IS NOT NULL;
               ASSERT ARRAY(SELECT relname::text FROM pg_class WHERE relname LIKE 'redfence%' AND relkind IN ('r', 'S')
                 AND has_table_privilege('anon', oid, 'SELECT, UPDATE')) = '{redfence_of_the_user}';
               ASSERT NOT EXISTS (SELECT FROM pg_proc WHERE proname LIKE 'redfence%'
                 AND has_function_privilege('anon', oid, 'EXECUTE'));
             END $$",
        )
        .await;
}
