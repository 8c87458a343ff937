//! The expiry of operation IDs. The tests move the stored times back instead of waiting.

use redfence::memory::{Change, Committed, Operation, Put, REMEMBERED_FOR, Read, Store};
use redfence_testing::live;

use crate::case::{applied, conflict, fence, fenced, read, set, value_at, write};
use crate::fixture::{Fixture, PREFIX, StoreKind};

const HOUR: u64 = REMEMBERED_FOR.as_secs();

fn lua<T: redis::FromRedisValue>(fixture: &Fixture, script: &str) -> T {
    let mut connection = redis::Client::open(format!("redis://{}", fixture.addr()))
        .and_then(|client| client.get_connection())
        .expect("a connection");
    let script = format!("local histories, values = '{PREFIX}store:histories', '{PREFIX}value:' {script}");
    redis::cmd("EVAL").arg(script).arg(0).query(&mut connection).expect("a reply")
}

async fn sql(fixture: &Fixture, kind: StoreKind, statement: &str) {
    if kind == StoreKind::Sqlite {
        return rusqlite::Connection::open(fixture.file())
            .expect("a file")
            .execute_batch(statement)
            .expect(statement);
    }
    let (client, connection) =
        tokio_postgres::connect(&fixture.url(kind), tokio_postgres::NoTls).await.expect("a connection");
    tokio::spawn(connection);
    client.batch_execute(statement).await.expect(statement);
}

async fn advance_time(fixture: &Fixture, kind: StoreKind, seconds: u64) {
    let statement = match kind {
        StoreKind::Sqlite => format!("UPDATE applied SET recorded = recorded - {seconds} * 1000000"),
        StoreKind::Postgres => {
            format!("UPDATE redfence_operation SET recorded = recorded - interval '{seconds} s'")
        }
        _ => {
            let script = format!(
                "local function earlier(text)
                   return string.format('%016.0f', string.sub(text, 1, 16) - {seconds} * 1000000) .. string.sub(text, 17)
                 end
                 for _, member in ipairs(redis.call('ZRANGEBYLEX', histories, '-', '+')) do
                   redis.call('ZREM', histories, member)
                   redis.call('ZADD', histories, 0, earlier(member))
                   local name = values .. string.sub(member, 17)
                   local aging = redis.call('HGET', name, 'aging')
                   if aging and string.sub(aging, 1, 16) == string.sub(member, 1, 16) then
                     redis.call('HSET', name, 'aging', earlier(aging))
                   end
                 end"
            );
            return lua(fixture, &script);
        }
    };
    sql(fixture, kind, &statement).await;
}

/// Lets an hour pass twice, which is the longest that Redis keeps an operation.
async fn purge_all(fixture: &Fixture, kind: StoreKind, store: &dyn Store) -> u64 {
    let mut purged = 0;
    for _ in 0..2 {
        advance_time(fixture, kind, HOUR).await;
        purged += store.purge_history().await.expect("purged");
    }
    purged
}

async fn remembers(store: &dyn Store, key: &str, operation_id: u128) -> bool {
    let checked = store.commit(&[Put::check(key)], Operation(operation_id)).await.expect("a reply");
    matches!(checked, Committed::Applied { replayed: true, .. })
}

#[live(multi_thread, on = StoreKind::PERSISTENT)]
async fn old_operations_expire_and_all_else_remains(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = &*fixture.open().await;
    write(store, "idle", set(b"x", 1).under(&fence(5))).await;
    write(store, "removed", set(b"x", 2)).await;
    write(store, "removed", Change::remove().by(Operation(3))).await;
    write(store, "busy", set(b"x", 4)).await;
    advance_time(&fixture, kind, HOUR - 300).await;
    assert_eq!(store.purge_history().await.expect("purged"), 0);
    write(store, "busy", set(b"y", 5)).await;
    advance_time(&fixture, kind, 300).await;
    let first = store.purge_history().await.expect("purged");
    assert_eq!((remembers(store, "busy", 4).await, remembers(store, "busy", 5).await), (false, true));
    assert_eq!(first + purge_all(&fixture, kind, store).await, 5);

    for (key, operation_id) in [("idle", 1), ("removed", 2), ("removed", 3), ("busy", 5)] {
        assert!(!remembers(store, key, operation_id).await, "{key} {operation_id}");
    }
    assert_eq!(
        (read(store, "idle").await, read(store, "removed").await),
        (value_at(b"x", 1), Read::Missing { version: 2 })
    );
    assert_eq!(write(store, "idle", set(b"x", 1).expecting(0)).await, conflict(b"x", 1));
    assert_eq!(write(store, "idle", set(b"y", 6).under(&fence(4))).await, fenced(5));
    for _ in 0..2 {
        assert_eq!(write(store, "idle", set(b"y", 7)).await, applied(2));
    }
    assert_eq!(purge_all(&fixture, kind, store).await, 1);
}

#[live(multi_thread, on = StoreKind::PERSISTENT)]
async fn a_write_to_another_key_drops_old_operations(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = &*fixture.open().await;
    write(store, "idle", set(b"x", 1)).await;
    advance_time(&fixture, kind, HOUR).await;
    write(store, "other", set(b"x", 2)).await;
    assert_eq!(store.purge_history().await.expect("purged"), 0);
    assert!(!remembers(store, "idle", 1).await);
}

/// Operation IDs without a timestamp are kept for the full time from when they are found. The ID that flags a
/// key as removed before the upgrade from schema 1 never expires.
#[live(multi_thread, on = StoreKind::PERSISTENT)]
async fn operations_of_earlier_releases_expire(kind: StoreKind) {
    let upgrade_id = u128::from_be_bytes(*b"redfence:upgrade");
    let fixture = Fixture::start(kind).await;
    write(&*fixture.open().await, "k", set(b"x", 1)).await;
    match kind {
        StoreKind::Sqlite => {
            let undo = "DROP INDEX applied_age; ALTER TABLE applied DROP COLUMN recorded;
                INSERT INTO applied (entry, version, operation)
                SELECT id, 9223372036854775807, CAST('redfence:upgrade' AS BLOB) FROM entry";
            sql(&fixture, kind, undo).await;
        }
        StoreKind::Postgres => {
            let undo = "ALTER TABLE redfence_operation DROP recorded; DROP FUNCTION redfence_purge_history;
                INSERT INTO redfence_operation SELECT id, 9223372036854775807, 'redfence:upgrade' FROM redfence_value";
            sql(&fixture, kind, undo).await;
        }
        _ => {
            let undo = "redis.call('DEL', histories) redis.call('HDEL', values .. 'k', 'aging')";
            lua::<()>(
                &fixture,
                &format!("{undo} redis.call('HSET', values .. 'k', 'o:{upgrade_id:032x}', '0')"),
            );
        }
    }
    let store = &*fixture.open().await;
    assert_eq!(store.purge_history().await.expect("purged"), 0);
    assert!(remembers(store, "k", 1).await);
    assert_eq!(purge_all(&fixture, kind, store).await, 1);
    assert_eq!((remembers(store, "k", 1).await, remembers(store, "k", upgrade_id).await), (false, true));
}

#[live(multi_thread, on = StoreKind::REDIS)]
async fn a_key_forgotten_by_0_3_0_keeps_its_new_operations(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = &*fixture.open().await;
    write(store, "k", set(b"x", 1)).await;
    advance_time(&fixture, kind, HOUR - 300).await;
    lua::<()>(&fixture, &format!("redis.call('DEL', values .. 'k') redis.call('ZREM', '{PREFIX}keys', 'k')"));
    write(store, "k", set(b"x", 2)).await;
    advance_time(&fixture, kind, 300).await;
    assert!(remembers(store, "k", 2).await);
    store.forget("k").await.expect("forgotten");
    assert_eq!(lua::<u64>(&fixture, "return redis.call('EXISTS', histories)"), 0);
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn a_removed_key_shrinks(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = &*fixture.open().await;
    for operation_id in 0..1100 {
        store
            .commit(&[Put::set("k", b"0123456789").receipt(&[0; 24])], Operation(operation_id))
            .await
            .expect("stored");
    }
    write(store, "k", Change::remove()).await;
    let bytes = || lua::<u64>(&fixture, "return redis.call('MEMORY', 'USAGE', values .. 'k', 'SAMPLES', 0)");
    let before = bytes();
    assert_eq!(purge_all(&fixture, kind, store).await, 1024);
    assert_eq!(lua::<Vec<String>>(&fixture, "return redis.call('HKEYS', values .. 'k')"), ["version"]);
    assert!(before > 100_000 && bytes() < 10_000, "{before} bytes, then {}", bytes());
}
