//! A read without a token finds a value expired, while another transaction is changing it, or without the right to
//! record the expiry. A direct connection to the database moves the deadline, and plays the other transaction.

use std::assert_matches;
use std::pin::pin;
use std::time::Duration;

use redfence::memory::{Expiry, Put, Read, Store, StoreError, Written, new_operation};

use crate::case::{read, set, value_at, write};
use crate::database::Database;
use crate::fixture::{Fixture, StoreKind};
use crate::outages::open;
use crate::support::{DEADLINE, PostgresServer, eventually_async, live};

const DATABASES: [StoreKind; 2] = [StoreKind::Sqlite, StoreKind::Postgres];

#[live(multi_thread, on = DATABASES)]
async fn a_read_waits_for_a_commit_that_spans_the_deadline(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let database = Database::connect(&fixture, kind).await;
    let write = "version = 2, expires = NULL, ttl = NULL";
    let touch = "expires = 7000000000000000";
    for (key, change, end, expected) in [
        ("written", write, "COMMIT", value_at(b"x", 2)),
        ("touched", touch, "COMMIT", value_at(b"x", 1)),
        ("abandoned", write, "ROLLBACK", Read::Missing { version: 2 }),
    ] {
        write_expired(&*store, &database, key).await;
        database.execute("BEGIN").await;
        database.update(key, change).await;
        tokio::join!(biased; async { assert_eq!(read(&*store, key).await, expected, "{key}") }, async {
            database.wait_for_the_snapshot(&*store).await;
            database.execute(end).await;
        });
    }
}

#[live(multi_thread, on = DATABASES)]
async fn a_read_only_user_finds_an_expired_value_missing(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let owner = fixture.open().await;
    let database = Database::connect(&fixture, kind).await;
    write_expired(&*owner, &database, "k").await;
    let reader = open(&database.read_only_url(&fixture).await).await;
    assert!(reader.write("other", set(b"x", 1)).await.is_err(), "the reader can write");

    // A commit in progress could still extend version 1 or create version 2, so the reader must report neither.
    assert_eq!(read(&*reader, "k").await, Read::Missing { version: 0 });
    assert_eq!(write(&*owner, "k", set(b"y", 2).expecting(0)).await, Written::Missing { version: 2 });
    assert_eq!(read(&*reader, "k").await, Read::Missing { version: 2 });
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn a_standby_finds_an_expired_value_missing(_: StoreKind) {
    let primary = PostgresServer::start();
    let writer = open(&PostgresServer::url_at(primary.addr(), "postgres")).await;
    let put = Put::set("k", b"x").expiry(Expiry::After(Duration::from_secs(1)));
    writer.commit(&[put], new_operation()).await.expect("a reply");
    let standby = primary.standby();
    let reader = open(&PostgresServer::url_at(standby.addr(), "postgres")).await;
    eventually_async(DEADLINE, || async { read(&*reader, "k").await == Read::Missing { version: 0 } }).await;
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn a_read_fails_while_it_cannot_record_an_expiry(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let database = Database::connect(&fixture, kind).await;
    write_expired(&*store, &database, "k").await;
    let fill_disk = "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
        CREATE TRIGGER fail BEFORE UPDATE ON redfence_value EXECUTE FUNCTION fail()";
    database.execute(fill_disk).await;
    let failure = store.read("k", None).await;
    assert_matches!(failure, Err(StoreError::Unavailable { .. }));
    database.execute("DROP FUNCTION fail CASCADE").await;
    assert_eq!(read(&*store, "k").await, Read::Missing { version: 2 });
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn a_write_of_another_key_spares_a_value_that_is_being_renewed(kind: StoreKind) {
    assert_eq!(renew_beside_another_write(&Fixture::start(kind).await).await, value_at(b"x", 2));
}

/// Writes another key while a renewal that spans the deadline is committing, and returns the renewed key.
pub(crate) async fn renew_beside_another_write(fixture: &Fixture) -> Read<Vec<u8>> {
    let store = fixture.open().await;
    let database = Database::connect(fixture, StoreKind::Postgres).await;
    write_expired(&*store, &database, "k").await;
    database.execute("BEGIN").await;
    database.update("k", "version = 2, expires = NULL, ttl = NULL").await;
    let mut other = pin!(write(&*store, "other", set(b"y", 1)));
    let is_blocked = tokio::select! {
        _ = &mut other => false,
        () = database.wait_for_the_snapshot(&*store) => true,
    };
    database.execute("COMMIT").await;
    if is_blocked {
        other.await;
    }
    read(&*store, "k").await
}

/// Stores version 1 with a deadline that has passed, and that no request has noticed.
async fn write_expired(store: &dyn Store, database: &Database, key: &str) {
    let put = Put::set(key, b"x").expiry(Expiry::After(Duration::from_secs(3600)));
    store.commit(&[put], new_operation()).await.expect("a reply");
    database.update(key, "expires = 1").await;
}
