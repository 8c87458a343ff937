//! An SQLite file that is shared with other processes, other programs and other releases.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use redfence::memory::{Read, SqliteStore, Store, StoreError, StoreOptions, StoreUrl};
use rusqlite::Connection;

use crate::case::{Case, applied, at, cases, eight_open_at_once, read, refused_for_good, set, write};
use crate::child::Child;
use crate::subject::{Kind, LONG, PREFIX, Subject};

pub(crate) fn cases() -> Vec<Case> {
    cases![Kind::SQLITE =>
        three_processes_add_six_hundred_times,
        many_who_open_a_new_file_at_once_all_succeed,
        a_newer_schema_is_refused,
        opening_writes_nothing,
        a_closed_store_is_one_file,
        the_file_of_another_program_is_refused,
        a_writer_elsewhere_blocks_neither_readers_nor_the_runtime,
        queued_writes_share_one_wait_and_delay_no_read,
        a_file_that_cannot_be_is_an_error,
        what_is_no_file_is_refused,
    ]
}

async fn three_processes_add_six_hundred_times(kind: Kind) {
    let subject = Subject::start(kind).await;
    let children = [(); 3].map(|()| Child::start("count 200", kind, &subject));
    children.into_iter().for_each(Child::succeeds);
    assert_eq!(read(&subject.sqlite().await, "sum").await, at(b"600", 600));
}

async fn many_who_open_a_new_file_at_once_all_succeed(kind: Kind) {
    // Each new file is another chance to read the schema while another connection creates it.
    for _ in 0..20 {
        let subject = Subject::start(kind).await;
        eight_open_at_once(|| SqliteStore::open(subject.file())).await;
    }
}

async fn a_newer_schema_is_refused(kind: Kind) {
    let subject = Subject::start(kind).await;
    drop(subject.sqlite().await);
    let person = Connection::open(subject.file()).expect("a connection");
    person.pragma_update(None, "user_version", 3).expect("done");
    let refused = SqliteStore::open(subject.file()).await;
    assert!(matches!(refused, Err(StoreError::Schema { found: 3, known: 2, .. })), "{refused:?}");
}

/// Opening succeeds while another connection holds the write lock, and leaves the file unchanged.
async fn opening_writes_nothing(kind: Kind) {
    let subject = Subject::start(kind).await;
    assert_eq!(write(&subject.sqlite().await, "k", set(b"x", 1)).await, applied(1));
    let person = Connection::open(subject.file()).expect("a connection");
    let changes = |person: &Connection| {
        person.pragma_query_value(None, "data_version", |row| row.get::<_, i64>(0)).expect("a number")
    };
    let before = changes(&person);
    person.execute_batch("BEGIN IMMEDIATE").expect("done");
    let opened = tokio::time::timeout(LONG, SqliteStore::open(subject.file())).await;
    let store = opened.expect("at once").expect("the store opens");
    assert_eq!(read(&store, "k").await, at(b"x", 1));
    person.execute_batch("ROLLBACK").expect("done");
    assert_eq!(changes(&person), before, "nobody else has written");
}

async fn a_closed_store_is_one_file(kind: Kind) {
    let subject = Subject::start(kind).await;
    assert_eq!(write(&subject.sqlite().await, "k", set(b"x", 1)).await, applied(1));
    assert!(!subject.file().with_extension("sqlite-wal").exists());
    let copy = subject.file().with_extension("copy");
    std::fs::copy(subject.file(), &copy).expect("a copy");
    assert_eq!(read(&SqliteStore::open(copy).await.expect("the store opens"), "k").await, at(b"x", 1));
}

async fn the_file_of_another_program_is_refused(kind: Kind) {
    let subject = Subject::start(kind).await;
    let theirs = Connection::open(subject.file()).expect("a connection");
    theirs.execute_batch("CREATE TABLE theirs (x)").expect("done");
    let refused = SqliteStore::open(subject.file()).await;
    assert!(matches!(refused, Err(StoreError::Refused { .. })), "{refused:?}");
    let tables = "SELECT count(*) FROM sqlite_schema";
    let tables: i64 = theirs.query_row(tables, [], |row| row.get(0)).expect("a number");
    assert_eq!(tables, 1, "it is left alone");
    drop(theirs);
    std::fs::write(subject.file(), "no database at all, but a text that is long enough").expect("written");
    let refused = SqliteStore::open(subject.file()).await;
    assert!(matches!(refused, Err(StoreError::Refused { .. })), "{refused:?}");
}

async fn a_writer_elsewhere_blocks_neither_readers_nor_the_runtime(kind: Kind) {
    let subject = Subject::start(kind).await;
    let (store, reader) = (subject.sqlite().await, subject.sqlite().await);
    assert_eq!(write(&store, "k", set(b"x", 1)).await, applied(1));
    let person = Connection::open(subject.file()).expect("a connection");
    person.execute_batch("BEGIN IMMEDIATE").expect("done");
    let is_done = Arc::new(AtomicBool::new(false));
    let (waiting, told) = (store.clone(), Arc::clone(&is_done));
    // The writer shares this test's thread, so the reads below run only if its wait does not block.
    let waits = tokio::task::LocalSet::new();
    let writer = waits.spawn_local(async move {
        let answer = write(&waiting, "k", set(b"y", 2)).await;
        told.store(true, Ordering::Relaxed);
        answer
    });
    waits
        .run_until(async {
            for _ in 0..20 {
                assert_eq!(read(&reader, "k").await, at(b"x", 1));
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            assert!(!is_done.load(Ordering::Relaxed), "somebody else is writing");
            person.execute_batch("COMMIT").expect("done");
            assert_eq!(writer.await.expect("it ends"), applied(2));
        })
        .await;
}

async fn queued_writes_share_one_wait_and_delay_no_read(kind: Kind) {
    let subject = Subject::start(kind).await;
    let url: StoreUrl = format!("sqlite:{}", subject.file().display()).parse().expect("a URL");
    let open = async |timeout| {
        url.open_with(PREFIX, &StoreOptions::default().timeout(timeout)).await.expect("the store opens")
    };
    let (patient, impatient) = (open(LONG).await, open(Duration::from_secs(1)).await);
    assert_eq!(write(&*patient, "k", set(b"x", 1)).await, applied(1));
    let person = Connection::open(subject.file()).expect("a connection");
    person.execute_batch("BEGIN IMMEDIATE").expect("done");

    // If each write waited for a full second in turn, together they would outlast the long timeout.
    let writes = (0..LONG.as_secs() * 2).map(|_| impatient.write("k", set(b"z", 3)));
    let others = Box::pin(async {
        assert_eq!(read(&*patient, "k").await, at(b"x", 1));
        assert_eq!(patient.keys("k", None, 9).await.expect("a list"), ["k"]);
        join_all(writes).await
    });
    let Either::Right((refused, waiting)) = select(patient.write("k", set(b"y", 2)), others).await else {
        panic!("the write gave up first");
    };
    assert!(
        refused.iter().all(|answer| matches!(answer, Err(StoreError::Unavailable { .. }))),
        "{refused:?}"
    );
    person.execute_batch("COMMIT").expect("done");
    assert_eq!(waiting.await.expect("the file is free"), applied(2));
}

async fn a_file_that_cannot_be_is_an_error(kind: Kind) {
    let subject = Subject::start(kind).await;
    let nowhere = subject.file().join("deeper").join("memory.sqlite");
    refused_for_good(&SqliteStore::open(nowhere).await, "refused");
    let folder = subject.file().parent().expect("a folder").to_owned();
    refused_for_good(&SqliteStore::open(folder).await, "refused");
    // In-memory stores are independent, unless one is a clone of the other.
    let (one, two) = (SqliteStore::open_in_memory().await, SqliteStore::open_in_memory().await);
    let (one, two) = (one.expect("a store"), two.expect("a store"));
    assert_eq!(write(&one, "k", set(b"x", 1)).await, applied(1));
    assert_eq!(read(&one.clone(), "k").await, at(b"x", 1));
    assert_eq!(two.read("k", None).await.expect("an answer"), Read::Missing { version: 0 });
}

/// SQLite accepts each of these paths, but none of them names a file that all handles would share.
async fn what_is_no_file_is_refused(kind: Kind) {
    let subject = Subject::start(kind).await;
    let memory = [
        "",
        ":memory:",
        "file::memory:",
        "file::memory:?cache=shared",
        "file:x?mode=memory&cache=shared",
        "file:",
    ];
    for path in memory.iter().copied().chain(["file:/x?vfs=memdb"]) {
        let refused = SqliteStore::open(path).await;
        assert!(
            matches!(&refused, Err(StoreError::Address { problem }) if problem.contains("open_in_memory")),
            "{path:?}: {refused:?}"
        );
    }
    let url = format!("file:{}?mode=rwc", subject.file().display());
    let store = SqliteStore::open(url).await.expect("a file by its URL is a file");
    assert_eq!(write(&store, "k", set(b"x", 1)).await, applied(1));
    assert_eq!(read(&subject.sqlite().await, "k").await, at(b"x", 1));
}
