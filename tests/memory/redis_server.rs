//! The Redis store with foreign keys, server errors, ACLs and a flushed script cache.

use std::assert_matches;

use redfence::DistributedLock;
use redfence::memory::recipes::TaskQueue;
use redfence::memory::{
    Change, Idempotency, KeyedWrite, Put, Read, RedisStore, SharedMemory, Store, StoreError, new_operation,
};

use crate::case::{
    applied, assert_permanent_error, error_chain, fence, passwords, read, set, value_at, write,
};
use crate::fixture::{Fixture, PREFIX, STORE_TIMEOUT, StoreKind};
use crate::support::{Options, live};

async fn admin_command(fixture: &Fixture, arguments: &[&str]) -> redis::Value {
    let client = redis::Client::open(format!("redis://{}", fixture.addr())).expect("a URL");
    let config = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(Some(STORE_TIMEOUT))
        .set_response_timeout(Some(STORE_TIMEOUT));
    let mut connection =
        client.get_multiplexed_async_connection_with_config(&config).await.expect("a connection");
    redis::cmd(arguments[0]).arg(&arguments[1..]).query_async(&mut connection).await.expect("a reply")
}

#[live(multi_thread, on = StoreKind::REDIS)]
async fn a_prefix_keeps_stores_apart(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let url = format!("redis://{}", fixture.addr());
    let other = RedisStore::open_within(&url, "other:", STORE_TIMEOUT).await.expect("the store opens");
    assert_eq!(write(&*store, "k", set(b"x", 1).under(&fence(9))).await, applied(1));
    assert_eq!(other.backend().await.expect("a reply"), None);
    assert_eq!(write(&other, "k", set(b"y", 1).under(&fence(1))).await, applied(1));
    assert_eq!((read(&*store, "k").await, read(&other, "k").await), (value_at(b"x", 1), value_at(b"y", 1)));
    assert_eq!(other.keys("", None, 9).await.expect("keys"), ["k"]);
}

#[live(multi_thread, on = StoreKind::REDIS)]
async fn a_key_of_another_type_is_refused_and_left_alone(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let foreign_key = format!("{PREFIX}value:k");
    admin_command(&fixture, &["SET", &foreign_key, "theirs"]).await;
    for result in [
        store.write("k", set(b"x", 1).under(&fence(3))).await.map(|_| ()),
        store.read("k", Some(&fence(3))).await.map(|_| ()),
        store.read("k", None).await.map(|_| ()),
    ] {
        assert_matches!(result, Err(StoreError::Refused { .. }));
    }
    assert_eq!(
        admin_command(&fixture, &["GET", &foreign_key]).await,
        redis::Value::BulkString(b"theirs".to_vec())
    );
    assert_eq!(store.backend().await.expect("a reply"), None, "nothing was done");
    // An index of the wrong type is also detected before anything is written.
    let index = format!("{PREFIX}keys");
    admin_command(&fixture, &["SET", &index, "theirs"]).await;
    let result = store.write("other", set(b"x", 1).under(&fence(3))).await;
    assert_matches!(result, Err(StoreError::Refused { .. }));
    assert_eq!(admin_command(&fixture, &["GET", &index]).await, redis::Value::BulkString(b"theirs".to_vec()));
    admin_command(&fixture, &["DEL", &index]).await;
    // Opening rebuilds the index.
    drop(fixture.open().await);
    assert_eq!(read(&*store, "other").await, Read::Missing { version: 0 });
    assert_eq!(store.backend().await.expect("a reply"), None, "nothing was done");
    assert_eq!(write(&*store, "other", set(b"x", 1).expecting(0)).await, applied(1));
}

#[live(multi_thread, on = StoreKind::REDIS)]
async fn flushed_scripts_are_reloaded(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    for version in 1..=3 {
        admin_command(&fixture, &["SCRIPT", "FLUSH"]).await;
        assert_eq!(write(&*store, "k", set(b"x", version.into())).await, applied(version));
    }
}

#[live(multi_thread, on = StoreKind::REDIS)]
async fn a_newer_redis_schema_is_refused(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    drop(fixture.open().await);
    admin_command(&fixture, &["HSET", &format!("{PREFIX}store"), "schema", "3"]).await;
    let refused = fixture.open_at(fixture.addr(), STORE_TIMEOUT).await;
    assert_matches!(refused, Err(StoreError::Schema { found: 3, known: 2, .. }));
}

#[live(multi_thread, on = StoreKind::REDIS)]
async fn invalid_redis_urls_are_refused(kind: StoreKind) {
    drop(Fixture::start(kind).await);
    for url in ["", "localhost:6379", "http://localhost", "redis://:secret@"] {
        let refused = RedisStore::open(url, PREFIX).await;
        assert_matches!(refused, Err(StoreError::Address { .. }), "{url}: {refused:?}");
        assert!(!format!("{refused:?}").contains("secret"), "{refused:?}");
    }
}

/// The passwords contain unescaped special characters. No server listens at the address.
#[live(multi_thread, on = StoreKind::REDIS)]
async fn no_piece_of_a_password_is_shown(kind: StoreKind) {
    drop(Fixture::start(kind).await);
    let runtime = tokio::runtime::Handle::current();
    let opening = tokio::task::spawn_blocking(move || {
        proptest::proptest!(|((password, pieces) in passwords())| {
            for url in [format!("redis://:{password}@127.0.0.1:1"), format!("redis://user:{password}@127.0.0.1:1/0")] {
                let error = runtime.block_on(RedisStore::open(&url, PREFIX)).expect_err("nobody is there");
                // The lock client accepts the same URLs, and the CLI splits a list of them at commas.
                let locks = DistributedLock::builder().nodes(url.split(',')).allow_weak_quorum(true);
                let (shown, built) = (format!("{locks:?}"), locks.build());
                let build_error = built.map_or_else(|error| error_chain(&error), |_| String::new());
                let output = error_chain(&error) + &shown + &build_error;
                let output = output.to_lowercase();
                assert!(!pieces.iter().any(|piece| output.contains(piece)), "{url}: {output}");
            }
        });
    });
    opening.await.expect("nothing is shown");
}

/// Both opening and writing fail with a retryable error, because memory can become free again.
#[live(multi_thread, on = [StoreKind::Redis])]
async fn out_of_memory_errors_are_retryable(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    admin_command(&fixture, &["CONFIG", "SET", "maxmemory", "1"]).await;
    let opened = fixture.open_at(fixture.addr(), STORE_TIMEOUT).await.map(|_| ());
    let other = RedisStore::open_within(&format!("redis://{}", fixture.addr()), "other:", STORE_TIMEOUT)
        .await
        .map(|_| ());
    let written = store.write("k", set(b"x", 1).under(&fence(1))).await.map(|_| ());
    let forgotten = store.forget("k").await;
    for result in [opened, other, written] {
        assert!(result.as_ref().is_err_and(StoreError::is_retryable), "{result:?}");
        assert!(!format!("{result:?}").contains("Unknown"), "nothing was done: {result:?}");
    }
    forgotten.expect("to forget needs no memory");
    admin_command(&fixture, &["CONFIG", "SET", "maxmemory", "0"]).await;
    assert_eq!(write(&*store, "k", set(b"x", 1).under(&fence(1))).await, applied(1));
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn a_full_server_accepts_removals(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let queue = TaskQueue::new(SharedMemory::shared(store.clone()), "q");
    queue.add("task", b"").await.expect("added");
    queue
        .complete(&queue.claim("w", STORE_TIMEOUT).await.expect("a reply").expect("a task"))
        .await
        .expect("completed");
    for key in ["plain", "keyed", "kept"] {
        write(&*store, key, set(b"x", 1)).await;
    }
    let brief =
        Put::set("brief", b"x").expiry(redfence::memory::Expiry::After(std::time::Duration::from_millis(1)));
    store.commit(&[brief], new_operation()).await.expect("a reply");
    admin_command(&fixture, &["CONFIG", "SET", "maxmemory", "1"]).await;
    let expired = redfence::memory::Read::Missing { version: 2 };
    crate::support::eventually_async(STORE_TIMEOUT, || async {
        store.read("brief", None).await.expect("a reply") == expired
    })
    .await;

    let (removal, name) = (Change::remove(), Idempotency::new("n", "r"));
    assert_eq!(name.recall(&*store, "keyed").await.expect("a reply"), None);
    for _ in 0..2 {
        assert_eq!(write(&*store, "plain", removal.under(&fence(1))).await, applied(2));
        let keyed = name.commit(&*store, Put::remove("keyed")).await;
        assert_eq!(keyed.expect("a reply"), KeyedWrite::Applied { version: 2 });
        assert_eq!(queue.idempotent("p").purge(std::time::Duration::ZERO).await.expect("a reply").purged, 1);
    }
    for growing in [&[Put::remove("absent")][..], &[Put::remove("kept"), Put::set("new", b"x")]] {
        let result = store.commit(growing, new_operation()).await;
        assert_matches!(result, Err(StoreError::Unavailable { .. }));
    }
    assert_eq!(store.keys("", None, 9).await.expect("keys"), ["kept"]);
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn an_update_runs_few_commands(_: StoreKind) {
    let server = Options::new().start();
    let store = RedisStore::open_within(&server.url(), PREFIX, STORE_TIMEOUT).await.expect("the store opens");
    // Returns the number of commands that scripts have run since the previous call.
    let commands = || {
        let stats: String = server.ask(&["INFO", "commandstats"]);
        server.ask::<()>(&["CONFIG", "RESETSTAT"]);
        let outside = ["client", "config", "evalsha", "hello", "info", "script"];
        let rows = stats.lines().filter_map(|line| line.strip_prefix("cmdstat_")?.split_once(":calls="));
        rows.filter(|(name, _)| !outside.iter().any(|other| name.starts_with(other)))
            .filter_map(|(_, row)| row.split(',').next()?.parse::<u32>().ok())
            .sum::<u32>()
    };
    write(&store, "k", set(b"x", 1)).await;
    commands();

    assert_eq!(read(&store, "k").await, value_at(b"x", 1));
    assert_eq!(commands(), 4);
    let put = Put::set("k", b"y").keeping();
    store.commit(&[put.expecting(1)], new_operation()).await.expect("a reply");
    assert_eq!(commands(), 16);
    let keyed = Idempotency::new("n", "r").commit(&store, put.expecting(2)).await;
    assert_eq!(keyed.expect("a reply"), KeyedWrite::Applied { version: 3 });
    assert_eq!(commands(), 24);
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn a_denied_command_leaves_no_part_of_a_commit(_: StoreKind) {
    let server = Options::new().user("app on >secret ~* +@all").start();
    let (url, fence) = (server.url_as("app", "secret"), fence(1));
    for command in
        "del hdel hexists hget hincrby hmget hset hsetnx time zadd zlexcount zrangebylex zrem".split(' ')
    {
        let store = RedisStore::open_within(&url, format!("{command}:"), STORE_TIMEOUT)
            .await
            .expect("the store opens");
        for key in ["forgotten", "removed"] {
            write(&store, key, set(b"x", 1)).await;
        }
        let puts = [Put::set("new", b"y").under(&fence), Put::remove("removed"), Put::forget("forgotten")];
        server.ask::<()>(&["ACL", "SETUSER", "app", &format!("-{command}")]);
        let committed = store.commit(&puts, new_operation()).await;
        server.ask::<()>(&["ACL", "SETUSER", "app", "+@all"]);

        let missing = |version| Read::Missing { version };
        let expected = match committed {
            Ok(_) => [value_at(b"y", 1), missing(2), missing(0)],
            Err(_) => [missing(0), value_at(b"x", 1), value_at(b"x", 1)],
        };
        for (put, expected) in puts.iter().zip(expected) {
            assert_eq!(read(&store, put.key).await, expected, "{} without {command}", put.key);
        }
    }
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn bad_credentials_and_missing_permissions_are_denied(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    drop(fixture.open().await);
    admin_command(
        &fixture,
        &[
            "ACL",
            "SETUSER",
            "reader",
            "on",
            ">right",
            "~*",
            "+@read",
            "+@connection",
            "+eval",
            "+evalsha",
            "+script|load",
            "+@transaction",
        ],
    )
    .await;
    let open = async |credentials: &str| {
        let url = format!("redis://{credentials}{}", fixture.addr());
        RedisStore::open_within(&url, PREFIX, STORE_TIMEOUT).await
    };
    assert_permanent_error(&open("reader:wrong@").await, "access denied");
    assert_permanent_error(&open("nobody:wrong@").await, "access denied");
    assert_permanent_error(&open("reader:right@").await, "access denied");
    admin_command(&fixture, &["ACL", "SETUSER", "reader", "+hsetnx"]).await;
    let reader = open("reader:right@").await.expect("it may do what opening takes");
    assert_permanent_error(&reader.write("k", set(b"x", 1).under(&fence(1))).await, "access denied");
    assert_permanent_error(&reader.forget("k").await, "access denied");
    admin_command(&fixture, &["CONFIG", "SET", "requirepass", "right"]).await;
    assert_permanent_error(&open("").await, "access denied");
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn an_untrusted_certificate_is_a_tls_error(_: StoreKind) {
    let server = Options::new().tls().start();
    assert_permanent_error(&RedisStore::open_within(&server.tls_url(), PREFIX, STORE_TIMEOUT).await, "TLS");
    // A plain-text port never replies to the TLS handshake.
    let url = format!("rediss://{}", server.addr());
    let silent = RedisStore::open_within(&url, PREFIX, std::time::Duration::from_millis(300)).await;
    assert!(error_chain(&silent.expect_err("no TLS")).contains("speak TLS?"));
}
