//! PostgreSQL's URLs, TLS, schemas, permissions and row locks.

use redfence::memory::{PostgresStore, Query, Read, Store, StoreError};

use crate::case::{
    Case, applied, cases, eight_open_at_once, fence_of, in_full, passwords, read, refused_for_good, set,
    write,
};
use crate::outages::retry;
use crate::subject::{Kind, LONG, Subject};
use crate::support::{LOCKED_USER, PostgresServer, Stopwatch};

pub(crate) fn cases() -> Vec<Case> {
    cases![Kind::POSTGRES =>
        many_who_open_a_new_database_at_once_all_succeed,
        a_newer_schema_is_refused,
        tls_is_had_or_told_to_be_missing,
        a_server_is_believed_only_with_a_certificate,
        what_is_no_postgres_url_is_refused,
        a_row_that_others_hold_is_unavailable_and_nothing_is_done,
        a_move_waits_for_the_writers_that_were_admitted_before,
        the_second_of_two_first_back_ends_waits_and_is_refused,
        stores_fit_into_one_database_by_their_search_path,
        a_server_that_says_no_is_believed,
        who_may_not_is_told_so,
        a_blocked_key_does_not_stall_others,
        a_refused_commit_leaves_no_row,
        a_page_reads_only_its_own_rows_despite_stale_statistics,
        a_latin1_database_migrates_and_conforms,
        libpq_parameters_work_or_are_named,
        no_piece_of_a_password_is_shown,
    ]
}

/// A direct connection to the store's database.
async fn raw(subject: &Subject) -> tokio_postgres::Client {
    let url = url(subject);
    let (client, connection) =
        tokio_postgres::connect(&url, tokio_postgres::NoTls).await.expect("a connection");
    tokio::spawn(connection);
    client
}

fn url(subject: &Subject) -> String {
    let place = subject.place(Kind::Postgres);
    place.split_once(' ').expect("a kind and a URL").1.to_owned()
}

async fn many_who_open_a_new_database_at_once_all_succeed(kind: Kind) {
    let subject = Subject::start(kind).await;
    let url = url(&subject);
    eight_open_at_once(|| {
        let url = url.clone();
        async move { PostgresStore::open_within(&url, LONG).await }
    })
    .await;
}

async fn a_newer_schema_is_refused(kind: Kind) {
    let subject = Subject::start(kind).await;
    drop(subject.open().await);
    raw(&subject).await.batch_execute("UPDATE redfence_store SET schema_version = 3").await.expect("done");
    let refused = PostgresStore::open_within(&url(&subject), LONG).await;
    assert!(matches!(refused, Err(StoreError::Schema { found: 3, known: 2, .. })), "{refused:?}");
}

async fn tls_is_had_or_told_to_be_missing(kind: Kind) {
    let subject = Subject::start(kind).await;
    let url = url(&subject);
    for mode in ["require", "verify-ca", "verify-full"] {
        let refused = PostgresStore::open_within(&format!("{url}?sslmode={mode}"), LONG).await;
        refused_for_good(&refused, "TLS");
    }
    // A connection to the local machine may be unencrypted.
    for mode in ["", "?sslmode=disable", "?sslmode=prefer"] {
        let opened = PostgresStore::open_within(&format!("{url}{mode}"), LONG).await;
        assert!(opened.is_ok(), "{opened:?}");
    }
    let unclear = PostgresStore::open(&format!("{url}?sslmode=perhaps")).await;
    let told = matches!(&unclear, Err(StoreError::Address { problem }) if problem.contains("sslmode"));
    assert!(told, "{unclear:?}");
}

async fn a_server_is_believed_only_with_a_certificate(_: Kind) {
    let server = PostgresServer::start_with_tls();
    let url = PostgresServer::url_at(server.addr(), "postgres");
    let authority = server.authority().display();
    let encrypted = "SELECT ssl FROM pg_stat_ssl WHERE pid <> pg_backend_pid() AND ssl";
    let count = async || {
        let (client, connection) =
            tokio_postgres::connect(&url, tokio_postgres::NoTls).await.expect("a connection");
        tokio::spawn(connection);
        // Connections that were closed take a moment to leave the view.
        let watch = Stopwatch::start();
        loop {
            let count = client.query(encrypted, &[]).await.expect("rows").len();
            if count <= 1 || watch.elapsed() > LONG {
                return count;
            }
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    refused_for_good(&PostgresStore::open_within(&format!("{url}?sslmode=require"), LONG).await, "TLS");
    for mode in ["require", "verify-ca", "verify-full"] {
        let trusting = format!("{url}?sslmode={mode}&sslrootcert={authority}");
        let store = PostgresStore::open_within(&trusting, LONG).await.expect("the store opens");
        assert_eq!(write(&store, mode, set(b"x", 1)).await, applied(1));
        assert_eq!(count().await, 1, "{mode}");
        drop(store);
    }
    // `sslrootcert` alone enables TLS.
    let store = PostgresStore::open_within(&format!("{url}?sslrootcert={authority}"), LONG).await;
    assert_eq!((store.is_ok(), count().await), (true, 1));
    let nothing = PostgresStore::open(&format!("{url}?sslrootcert=/nowhere/at/all.pem")).await;
    assert!(matches!(&nothing, Err(StoreError::Address { problem }) if problem.contains("sslrootcert")));

    server.sql("CREATE USER localhost SUPERUSER");
    let url = format!("postgres://localhost@{}/postgres?sslrootcert={authority}", server.addr());
    refused_for_good(&PostgresStore::open_within(&url, LONG).await, "access denied");
    let folder = server.authority().parent().expect("a folder").display();
    let url = format!("{url}&sslcert={folder}/certificate.pem&sslkey={folder}/key.pem");
    PostgresStore::open_within(&url, LONG).await.expect("the client certificate is accepted");
}

async fn what_is_no_postgres_url_is_refused(kind: Kind) {
    drop(Subject::start(kind).await);
    for url in ["nonsense", "postgres://tester:secret@localhost/x?nonsense=1", "redis://localhost"] {
        let refused = PostgresStore::open(url).await;
        assert!(matches!(refused, Err(StoreError::Address { .. })), "{url}: {refused:?}");
        assert!(!format!("{refused:?}").contains("secret"), "{refused:?}");
    }
}

/// An admin client holds a row lock for longer than the store's timeout.
async fn a_row_that_others_hold_is_unavailable_and_nothing_is_done(kind: Kind) {
    let subject = Subject::start(kind).await;
    let patient = subject.open().await;
    assert_eq!(write(&*patient, "k", set(b"x", 1)).await, applied(1));
    let timeout = std::time::Duration::from_secs(2);
    let store = retry(async || subject.open_at(subject.addr(), timeout).await).await.expect("it opens");
    let (person, other) = (raw(&subject).await, raw(&subject).await);
    person.batch_execute("BEGIN; SELECT FROM redfence_value FOR UPDATE").await.expect("done");
    // The server gives up first, unless a stall delays its reply beyond the client's timeout.
    let refused = retry(async || {
        let error = store.write("k", set(b"y", 2)).await.expect_err("the row is locked");
        until_waiting(&other, 0).await;
        if error.with_causes().contains("lock timeout") { Ok(error) } else { Err(error) }
    })
    .await;
    assert!(matches!(refused, Ok(StoreError::Unavailable { .. })), "{refused:?}");
    person.batch_execute("COMMIT").await.expect("done");
    assert_eq!(read(&*patient, "k").await, crate::case::at(b"x", 1));
    let written = retry(async || store.write("k", set(b"y", 2).expecting(1)).await).await;
    assert_eq!(written.expect("an answer"), applied(2));
}

/// How many of this database's sessions wait for a lock.
async fn waiting(person: &tokio_postgres::Client) -> i64 {
    let sessions = "SELECT count(*) FROM pg_stat_activity
                    WHERE wait_event_type = 'Lock' AND datname = current_database()";
    person.query_one(sessions, &[]).await.expect("a count").get(0)
}

async fn until_waiting(person: &tokio_postgres::Client, sessions: i64) {
    let watch = Stopwatch::start();
    while waiting(person).await != sessions {
        assert!(watch.elapsed() < LONG, "{} wait, not {sessions}", waiting(person).await);
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

/// A writer has passed the check of the old back end and waits for its row. It must not write after the move.
async fn a_move_waits_for_the_writers_that_were_admitted_before(kind: Kind) {
    let subject = Subject::start(kind).await;
    let (writer, mover) = (subject.open().await, subject.open().await);
    let (person, other) = (raw(&subject).await, raw(&subject).await);
    let (old, new) = (fence_of("old", 5), fence_of("new", 1));
    assert_eq!(write(&*writer, "k", set(b"x", 1)).await, applied(1));
    assert_eq!(write(&*writer, "other", set(b"x", 1).under(&old)).await, applied(1));
    person.batch_execute("BEGIN; SELECT FROM redfence_value WHERE key = 'k' FOR UPDATE").await.expect("done");
    let writes = tokio::spawn(async move { write(&*writer, "k", set(b"y", 2).under(&old)).await });
    until_waiting(&other, 1).await;
    let from = fence_of("old", 0).backend;
    let moves = tokio::spawn(async move { mover.change_backend(&from, &new.backend).await });
    until_waiting(&other, 2).await;
    person.batch_execute("COMMIT").await.expect("done");
    assert_eq!(writes.await.expect("it ends"), applied(2));
    moves.await.expect("it ends").expect("it is moved");
}

async fn the_second_of_two_first_back_ends_waits_and_is_refused(kind: Kind) {
    let subject = Subject::start(kind).await;
    let store = subject.open().await;
    let (person, other) = (raw(&subject).await, raw(&subject).await);
    person.batch_execute("BEGIN; UPDATE redfence_store SET backend = 'a'").await.expect("done");
    let reads = tokio::spawn(async move { store.read("k", Some(&fence_of("b", 1))).await });
    until_waiting(&other, 1).await;
    person.batch_execute("COMMIT").await.expect("done");
    let refused = reads.await.expect("it ends");
    assert!(
        matches!(&refused, Err(StoreError::OtherBackend { stored, .. }) if stored.as_str() == "a"),
        "{refused:?}"
    );
}

async fn stores_fit_into_one_database_by_their_search_path(kind: Kind) {
    let subject = Subject::start(kind).await;
    raw(&subject).await.batch_execute("CREATE SCHEMA one; CREATE SCHEMA two").await.expect("done");
    let url = |name| format!("{}?options=-csearch_path%3D{name}", url(&subject));
    let one = PostgresStore::open_within(&url("one"), LONG).await.expect("the store opens");
    let two = PostgresStore::open_within(&url("two"), LONG).await.expect("the store opens");
    assert_eq!(write(&one, "k", set(b"x", 1)).await, applied(1));
    assert_eq!(read(&two, "k").await, Read::Missing { version: 0 });
}

async fn a_server_that_says_no_is_believed(kind: Kind) {
    let subject = Subject::start(kind).await;
    let store = subject.open().await;
    raw(&subject).await.batch_execute("ALTER TABLE redfence_value RENAME TO away").await.expect("done");
    let refused = store.write("k", set(b"x", 1)).await;
    assert!(matches!(refused, Err(StoreError::Refused { .. })), "{refused:?}");
    raw(&subject).await.batch_execute("ALTER TABLE away RENAME TO redfence_value").await.expect("done");
    assert_eq!(write(&*store, "k", set(b"x", 1)).await, applied(1));
    let nowhere = format!("{}_", url(&subject));
    let refused = PostgresStore::open_within(&nowhere, LONG).await;
    assert!(matches!(refused, Err(StoreError::Refused { .. })), "{refused:?}");
}

async fn who_may_not_is_told_so(_: Kind) {
    let server = PostgresServer::start();
    let mine = PostgresServer::url_at(server.addr(), "postgres");
    let owner = PostgresStore::open_within(&mine, LONG).await.expect("the store opens");
    assert_eq!(write(&owner, "k", set(b"x", 1)).await, applied(1));
    let (client, connection) =
        tokio_postgres::connect(&mine, tokio_postgres::NoTls).await.expect("a connection");
    tokio::spawn(connection);
    client.batch_execute(&format!("CREATE USER {LOCKED_USER} PASSWORD 'right'")).await.expect("done");
    let open = async |credentials: &str| {
        let url = format!("postgres://{credentials}@{}/postgres", server.addr());
        PostgresStore::open_within(&url, LONG).await
    };
    for credentials in [format!("{LOCKED_USER}:wrong"), LOCKED_USER.to_owned(), "nobody".to_owned()] {
        refused_for_good(&open(&credentials).await, "access denied");
    }
    // The user has no privileges on the store's tables.
    refused_for_good(&open(&format!("{LOCKED_USER}:right")).await, "access denied");
    client
        .batch_execute(&format!("GRANT SELECT ON redfence_store, redfence_value TO {LOCKED_USER}"))
        .await
        .expect("done");
    let reader = open(&format!("{LOCKED_USER}:right")).await.expect("it may look");
    assert_eq!(read(&reader, "k").await, crate::case::at(b"x", 1));
    refused_for_good(&reader.write("k", set(b"y", 2)).await, "access denied");
}

/// The passwords contain unescaped special characters. No server listens at the address.
async fn no_piece_of_a_password_is_shown(kind: Kind) {
    drop(Subject::start(kind).await);
    let runtime = tokio::runtime::Handle::current();
    let opening = tokio::task::spawn_blocking(move || {
        proptest::proptest!(|((password, pieces) in passwords())| {
            let url = format!("postgres://user:{password}@127.0.0.1:1/notes");
            let error = runtime.block_on(PostgresStore::open(&url)).expect_err("nobody is there");
            let told = in_full(&error).to_lowercase();
            assert!(!pieces.iter().any(|piece| told.contains(piece)), "{url}: {told}");
            let advised = !password.contains(['@', '/', '?', '#']) || told.contains("%40 for @");
            assert!(advised, "{url}: {told}");
        });
    });
    opening.await.expect("nothing is shown");
}

/// Also with a default isolation level under which the waiting writers would fail.
async fn a_blocked_key_does_not_stall_others(kind: Kind) {
    let subject = Subject::start(kind).await;
    let url = format!("{}?pool_size=3&options=-cdefault_transaction_isolation%3Dserializable", url(&subject));
    let store = PostgresStore::open_within(&url, 10 * LONG).await.expect("the store opens");
    assert_eq!(write(&store, "slow", set(b"x", 0)).await, applied(1));
    let (person, other) = (raw(&subject).await, raw(&subject).await);
    person.batch_execute("BEGIN; SELECT FROM redfence_value FOR UPDATE").await.expect("done");
    let mut writers = tokio::task::JoinSet::new();
    for operation in 1..=20 {
        let store = store.clone();
        writers.spawn(async move { write(&store, "slow", set(b"x", operation)).await });
    }
    until_waiting(&other, 2).await;
    assert_eq!(write(&store, "fast", set(b"x", 1)).await, applied(1));
    person.batch_execute("COMMIT").await.expect("done");
    assert!(writers.join_all().await.contains(&applied(21)));
}

async fn a_refused_commit_leaves_no_row(kind: Kind) {
    let subject = Subject::start(kind).await;
    write(&*subject.open().await, "k", set(b"x", 1).expecting(1)).await;
    assert!(raw(&subject).await.query("SELECT FROM redfence_value", &[]).await.expect("rows").is_empty());
}

async fn a_page_reads_only_its_own_rows_despite_stale_statistics(kind: Kind) {
    let subject = Subject::start(kind).await;
    let (store, person) = (subject.open().await, raw(&subject).await);
    let fill = "ALTER TABLE redfence_value SET (autovacuum_enabled = off);
        INSERT INTO redfence_value (key, value) SELECT 'k/' || n, 'x' FROM generate_series(1, 5000) n";
    person.batch_execute(fill).await.expect("done");
    assert_eq!(store.keys("k/", None, 100).await.expect("keys").len(), 100);
    assert_eq!(store.search(&Query::prefix("k/").limit(100)).await.expect("a page").entries.len(), 100);
    // A session reports its counters when it ends, if not before.
    drop(store);
    let rows_read =
        "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 'redfence_value'";
    let watch = Stopwatch::start();
    loop {
        match person.query_one(rows_read, &[]).await.expect("a count").get::<_, i64>(0) {
            ..200 => assert!(watch.elapsed() < LONG, "no statistics"),
            rows => break assert!(rows < 400, "two pages of 100 read {rows} rows"),
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

async fn libpq_parameters_work_or_are_named(kind: Kind) {
    let subject = Subject::start(kind).await;
    let open =
        async |query: &str| PostgresStore::open_within(&format!("{}?{query}", url(&subject)), LONG).await;
    open("keepalives_count=3&pool_size=1&gssencmode=disable").await.expect("the store opens");
    for name in ["sslcrl", "sslcert", "pool_size", "pgbouncer"] {
        refused_for_good(&open(&format!("{name}=0")).await, name);
    }
}

async fn a_latin1_database_migrates_and_conforms(kind: Kind) {
    let subject = Subject::start(kind).await;
    let create = "CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0";
    raw(&subject).await.batch_execute(create).await.expect("done");
    let url = PostgresServer::url_at(subject.addr(), "latin");
    let (old, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.expect("a connection");
    tokio::spawn(connection);
    old.batch_execute(include_str!("../../src/memory/postgres/schema_1.sql")).await.expect("done");
    let fill = "SELECT redfence_write('café', NULL, NULL, NULL, 'o', 'x'); CREATE SCHEMA fresh";
    old.batch_execute(fill).await.expect("done");

    let store = PostgresStore::open_within(&url, LONG).await.expect("the store opens");
    assert_eq!(read(&store, "café").await, crate::case::at(b"x", 1));
    for key in ["caf京", "cafz"] {
        assert_eq!(write(&store, key, set(r#"{"京": 1}"#.as_bytes(), 1)).await, applied(1));
    }
    assert_eq!(store.keys("", None, 9).await.expect("keys"), ["cafz", "café", "caf京"]);
    let fresh = PostgresStore::open_within(&format!("{url}?options=-csearch_path%3Dfresh"), LONG).await;
    redfence::memory::conformance::run(&fresh.expect("the store opens")).await.expect("it conforms");
}
