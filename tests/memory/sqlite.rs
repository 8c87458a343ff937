//! An SQLite file that is shared with other processes, other programs and other releases.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{Either, join_all, select};
use redfence::memory::{Read, SqliteStore, Store, StoreError, StoreOptions, StoreUrl};
use redfence_testing::live;
use rusqlite::Connection;

use crate::case::{
    applied, assert_concurrent_opens_succeed, assert_permanent_error, read, set, value_at, write,
};
use crate::child::Child;
use crate::fixture::{Fixture, PREFIX, STORE_TIMEOUT, StoreKind};

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn three_processes_lose_no_increment(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let children = [(); 3].map(|()| Child::start("count 200", kind, &fixture));
    children.into_iter().for_each(Child::assert_success);
    assert_eq!(read(&fixture.sqlite().await, "sum").await, value_at(b"600", 600));
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn concurrent_opens_of_a_new_file_succeed(kind: StoreKind) {
    // Each new file is another chance to read the schema while another connection creates it.
    for _ in 0..20 {
        let fixture = Fixture::start(kind).await;
        assert_concurrent_opens_succeed(|| SqliteStore::open(fixture.file())).await;
    }
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn a_newer_schema_is_refused(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    drop(fixture.sqlite().await);
    let admin = Connection::open(fixture.file()).expect("a connection");
    admin.pragma_update(None, "user_version", 3).expect("done");
    let refused = SqliteStore::open(fixture.file()).await;
    assert_matches!(refused, Err(StoreError::Schema { found: 3, known: 2, .. }));
}

/// Opening succeeds while another connection holds the write lock, and leaves the file unchanged.
#[live(multi_thread, on = StoreKind::SQLITE)]
async fn opening_writes_nothing(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    assert_eq!(write(&fixture.sqlite().await, "k", set(b"x", 1)).await, applied(1));
    let admin = Connection::open(fixture.file()).expect("a connection");
    let changes = |admin: &Connection| {
        admin.pragma_query_value(None, "data_version", |row| row.get::<_, i64>(0)).expect("a number")
    };
    let before = changes(&admin);
    admin.execute_batch("BEGIN IMMEDIATE").expect("done");
    let opened = tokio::time::timeout(STORE_TIMEOUT, SqliteStore::open(fixture.file())).await;
    let store = opened.expect("at once").expect("the store opens");
    assert_eq!(read(&store, "k").await, value_at(b"x", 1));
    admin.execute_batch("ROLLBACK").expect("done");
    assert_eq!(changes(&admin), before, "nobody else has written");
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn a_closed_store_is_one_file(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    assert_eq!(write(&fixture.sqlite().await, "k", set(b"x", 1)).await, applied(1));
    assert!(!fixture.file().with_extension("sqlite-wal").exists());
    let copy = fixture.file().with_extension("copy");
    std::fs::copy(fixture.file(), &copy).expect("a copy");
    assert_eq!(read(&SqliteStore::open(copy).await.expect("the store opens"), "k").await, value_at(b"x", 1));
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn the_file_of_another_program_is_refused(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let foreign = Connection::open(fixture.file()).expect("a connection");
    foreign.execute_batch("CREATE TABLE theirs (x)").expect("done");
    let refused = SqliteStore::open(fixture.file()).await;
    assert_matches!(refused, Err(StoreError::Refused { .. }));
    let tables = "SELECT count(*) FROM sqlite_schema";
    let tables: i64 = foreign.query_row(tables, [], |row| row.get(0)).expect("a number");
    assert_eq!(tables, 1, "it is left alone");
    drop(foreign);
    std::fs::write(fixture.file(), "no database at all, but a text that is long enough").expect("written");
    let refused = SqliteStore::open(fixture.file()).await;
    assert_matches!(refused, Err(StoreError::Refused { .. }));
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn a_writer_elsewhere_blocks_neither_readers_nor_the_runtime(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (store, reader) = (fixture.sqlite().await, fixture.sqlite().await);
    assert_eq!(write(&store, "k", set(b"x", 1)).await, applied(1));
    let admin = Connection::open(fixture.file()).expect("a connection");
    admin.execute_batch("BEGIN IMMEDIATE").expect("done");
    let is_done = Arc::new(AtomicBool::new(false));
    let (waiting, done_flag) = (store.clone(), Arc::clone(&is_done));
    // The writer shares this test's thread, so the reads below run only if its wait does not block.
    let local_set = tokio::task::LocalSet::new();
    let writer = local_set.spawn_local(async move {
        let result = write(&waiting, "k", set(b"y", 2)).await;
        done_flag.store(true, Ordering::Relaxed);
        result
    });
    local_set
        .run_until(async {
            for _ in 0..20 {
                assert_eq!(read(&reader, "k").await, value_at(b"x", 1));
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            assert!(!is_done.load(Ordering::Relaxed), "somebody else is writing");
            admin.execute_batch("COMMIT").expect("done");
            assert_eq!(writer.await.expect("it ends"), applied(2));
        })
        .await;
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn queued_writes_share_one_wait_and_delay_no_read(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let url: StoreUrl = format!("sqlite:{}", fixture.file().display()).parse().expect("a URL");
    let open = async |timeout| {
        url.open_with(PREFIX, &StoreOptions::default().timeout(timeout)).await.expect("the store opens")
    };
    let (with_long_timeout, with_short_timeout) =
        (open(STORE_TIMEOUT).await, open(Duration::from_secs(1)).await);
    assert_eq!(write(&*with_long_timeout, "k", set(b"x", 1)).await, applied(1));
    let admin = Connection::open(fixture.file()).expect("a connection");
    admin.execute_batch("BEGIN IMMEDIATE").expect("done");

    // If each write waited for a full second in turn, together they would outlast the long timeout.
    let writes = (0..STORE_TIMEOUT.as_secs() * 2).map(|_| with_short_timeout.write("k", set(b"z", 3)));
    let others = Box::pin(async {
        assert_eq!(read(&*with_long_timeout, "k").await, value_at(b"x", 1));
        assert_eq!(with_long_timeout.keys("k", None, 9).await.expect("a list"), ["k"]);
        join_all(writes).await
    });
    let Either::Right((refused, waiting)) = select(with_long_timeout.write("k", set(b"y", 2)), others).await
    else {
        panic!("the write gave up first");
    };
    assert!(
        refused.iter().all(|result| matches!(result, Err(StoreError::Unavailable { .. }))),
        "{refused:?}"
    );
    admin.execute_batch("COMMIT").expect("done");
    assert_eq!(waiting.await.expect("the file is free"), applied(2));
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn a_path_that_cannot_be_created_is_refused(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let missing_folder = fixture.file().join("deeper").join("memory.sqlite");
    assert_permanent_error(&SqliteStore::open(missing_folder).await, "refused");
    let folder = fixture.file().parent().expect("a folder").to_owned();
    assert_permanent_error(&SqliteStore::open(folder).await, "refused");
    // In-memory stores are independent, unless one is a clone of the other.
    let (one, two) = (SqliteStore::open_in_memory().await, SqliteStore::open_in_memory().await);
    let (one, two) = (one.expect("a store"), two.expect("a store"));
    assert_eq!(write(&one, "k", set(b"x", 1)).await, applied(1));
    assert_eq!(read(&one.clone(), "k").await, value_at(b"x", 1));
    assert_eq!(two.read("k", None).await.expect("a reply"), Read::Missing { version: 0 });
}

/// SQLite accepts each of these paths, but none of them names a file that all handles would share.
#[live(multi_thread, on = StoreKind::SQLITE)]
async fn in_memory_paths_are_refused(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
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
        assert_matches!(&refused, Err(StoreError::Address { problem }) if problem.contains("open_in_memory"),
            "{path:?}: {refused:?}");
    }
    let url = format!("file:{}?mode=rwc", fixture.file().display());
    let store = SqliteStore::open(url).await.expect("a file by its URL is a file");
    assert_eq!(write(&store, "k", set(b"x", 1)).await, applied(1));
    assert_eq!(read(&fixture.sqlite().await, "k").await, value_at(b"x", 1));
}

#[live(multi_thread, on = [StoreKind::Sqlite])]
async fn a_new_file_is_private_and_an_existing_one_keeps_its_mode(_: StoreKind) {
    use std::os::unix::fs::PermissionsExt;
    let folder = tempfile::tempdir().expect("a folder");
    let mode = |name: &str| folder.path().join(name).metadata().expect(name).permissions().mode() & 0o777;
    std::fs::write(folder.path().join("prepared"), "").expect("a file");
    std::fs::set_permissions(folder.path().join("prepared"), PermissionsExt::from_mode(0o660))
        .expect("a mode");
    for (scheme, name, expected) in [("", "new", 0o600), ("file:", "uri", 0o600), ("", "prepared", 0o660)] {
        let url: StoreUrl =
            format!("sqlite:{scheme}{}", folder.path().join(name).display()).parse().expect("a URL");
        let _store = url.open(PREFIX).await.expect("a store");
        assert_eq!([mode(name), mode(&format!("{name}-wal"))], [expected; 2], "{name}");
    }
}
