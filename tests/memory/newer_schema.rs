//! A store written by a newer version is refused and left untouched.

use std::assert_matches;

use redfence::memory::{StoreError, StoreOptions, StoreUrl};
use redfence_testing::live;

use crate::case::{applied, set, write};
use crate::fixture::{Fixture, PREFIX, STORE_TIMEOUT, StoreKind};

async fn fixture_with_value(kind: StoreKind) -> Fixture {
    let fixture = Fixture::start(kind).await;
    assert_eq!(write(&*fixture.open().await, "k", set(b"x", 1)).await, applied(1));
    fixture
}

async fn assert_refused(url: &str) {
    let refused = url
        .parse::<StoreUrl>()
        .expect("a URL")
        .open_with(PREFIX, &StoreOptions::default().timeout(STORE_TIMEOUT))
        .await;
    assert_matches!(refused, Err(StoreError::Schema { found: 99, .. }));
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn a_newer_file_is_left_untouched(kind: StoreKind) {
    let fixture = fixture_with_value(kind).await;
    let open = |file| rusqlite::Connection::open(file).expect("a connection");
    for mode in ["DELETE", "WAL"] {
        let file = fixture.file().with_extension(mode);
        open(fixture.file()).execute("VACUUM INTO ?1", [file.to_str()]).expect("a copy");
        let upgrade = format!("PRAGMA journal_mode = {mode}; PRAGMA user_version = 99");
        open(file.clone()).execute_batch(&upgrade).expect("done");
        let before = std::fs::read(&file).expect("the file");
        assert_refused(&format!("sqlite:{}", file.display())).await;
        assert!(std::fs::read(&file).expect("the file") == before, "changed in mode {mode}");
    }
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn newer_keys_are_left_untouched(kind: StoreKind) {
    let fixture = fixture_with_value(kind).await;
    let url = format!("redis://{}", fixture.addr());
    let client = redis::Client::open(url.as_str()).expect("a URL");
    let mut admin = client.get_connection().expect("a connection");
    redis::Cmd::hset(format!("{PREFIX}store"), "schema", 99).exec(&mut admin).expect("done");
    let mut dump = || {
        let info: redis::InfoDict = redis::cmd("INFO").query(&mut admin).expect("a reply");
        info.get::<u64>("rdb_changes_since_last_save").expect("the number of changes")
    };
    let before = dump();
    assert_refused(&url).await;
    assert_eq!(dump(), before);
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn newer_tables_are_left_untouched(kind: StoreKind) {
    // xmin changes whenever a row is rewritten, even with the same content.
    const ROWS: &str = "SELECT array_agg(line ORDER BY line) FROM (
        SELECT concat(xmin, t) AS line FROM redfence_store t
        UNION ALL SELECT concat(xmin, t) FROM redfence_value t
        UNION ALL SELECT concat(xmin, t) FROM redfence_operation t
        UNION ALL SELECT concat(xmin, relname) FROM pg_class WHERE relname LIKE 'redfence%'
        UNION ALL SELECT concat(xmin, proname) FROM pg_proc WHERE proname LIKE 'redfence%') lines";
    let fixture = fixture_with_value(kind).await;
    let location = fixture.location(kind);
    let (_, url) = location.split_once(' ').expect("a kind and a URL");
    let (admin, connection) =
        tokio_postgres::connect(url, tokio_postgres::NoTls).await.expect("a connection");
    tokio::spawn(connection);
    admin.batch_execute("UPDATE redfence_store SET schema_version = 99").await.expect("done");
    let dump = || async { admin.query_one(ROWS, &[]).await.expect("a row").get::<_, Vec<String>>(0) };
    let before = dump().await;
    assert_refused(url).await;
    assert_eq!(dump().await, before);
}
