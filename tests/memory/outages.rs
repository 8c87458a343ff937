//! Failovers, rotated credentials and lost data.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::FutureExt;
use redfence::credentials::CredentialsFile;
use redfence::memory::{
    Expiry, Put, Read, SqliteStore, Store, StoreError, StoreOptions, StoreUrl, new_operation,
};

use crate::case::{StoreResult, applied, read, set, value_at, write};
use crate::fixture::{Fixture, PREFIX, StoreKind};
use crate::support::{
    DEADLINE, LOCKED_USER, Options, PostgresServer, Proxy, RedisServer, Restart, Stopwatch, eventually, live,
};

/// Opens a store with a timeout far beyond `DEADLINE`, so that no test recovers merely by timing out.
async fn open_with(url: &str, options: StoreOptions) -> StoreResult<Arc<dyn Store>> {
    url.parse::<StoreUrl>()?.open_with(PREFIX, &options.timeout(10 * DEADLINE)).await
}

pub(crate) async fn open(url: &str) -> Arc<dyn Store> {
    retry(async || open_with(url, StoreOptions::default()).await).await.expect("the store opens")
}

/// Repeats a request until it succeeds or fails permanently.
pub(crate) async fn retry<T>(request: impl AsyncFn() -> StoreResult<T>) -> StoreResult<T> {
    let attempts = async {
        loop {
            match request().await {
                Err(error) if error.is_retryable() => tokio::time::sleep(Duration::from_millis(20)).await,
                result => return result,
            }
        }
    };
    tokio::time::timeout(DEADLINE, attempts).await.expect("the store recovers")
}

pub(crate) async fn assert_write_resumes(store: &dyn Store, version: u64) {
    let (change, stopwatch) = (set(b"x", version.into()), Stopwatch::start());
    assert_eq!(retry(async || store.write("k", change).await).await.expect("a reply"), applied(version));
    eprintln!("measured {}: version {version} after {:?}", store.name(), stopwatch.elapsed());
}

async fn findings(store: &dyn Store) -> Vec<&'static str> {
    store.check().await.expect("findings").iter().map(|finding| finding.code).collect()
}

async fn assert_read_only(store: &dyn Store, cause: &str) {
    let error = store.write("k", set(b"x", 99)).await.expect_err("read-only");
    assert!(
        matches!(error, StoreError::Unavailable { .. }) && error.with_causes().contains(cause),
        "{error:?}"
    );
    assert_eq!(error.with_causes().matches(cause).count(), 1, "{}", error.with_causes());
    assert!(store.ready().await.is_err());
}

fn assert_lost<T: std::fmt::Debug>(result: StoreResult<T>, expected: &str) {
    assert_matches!(&result, Err(StoreError::DataLoss { evidence, .. }) if evidence.contains(expected));
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn writes_follow_a_demoted_or_silent_primary(_: StoreKind) {
    let [one, two] = [(); 2].map(|()| Options::new().config("repl-diskless-sync-delay", "0").start());
    let shows = |server: &RedisServer, line| server.ask::<String>(&["INFO", "replication"]).contains(line);
    let fail_over = async |from: &RedisServer, to: &RedisServer| {
        eventually(DEADLINE, || shows(from, "state=online") && shows(to, "link_status:up")).await;
        from.ask::<()>(&["FAILOVER"]);
        eventually(DEADLINE, || shows(to, "role:master") && shows(from, "no-failover")).await;
    };
    two.ask::<()>(&["REPLICAOF", "127.0.0.1", &one.addr().port().to_string()]);
    let address = Proxy::to(one.addr());
    let store = open(&format!("redis://{}", address.addr())).await;
    assert_write_resumes(&*store, 1).await;
    eventually(DEADLINE, || shows(&one, "state=online")).await;
    assert!(findings(&*store).await.contains(&"store-replicas"));

    fail_over(&one, &two).await;
    assert_read_only(&*store, "read only replica").await;
    address.retarget(two.addr());
    assert_write_resumes(&*store, 2).await;

    fail_over(&two, &one).await;
    two.stop();
    address.retarget(one.addr());
    assert_write_resumes(&*store, 3).await;
    store.ready().await.expect("ready");
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn writes_follow_a_promotion(_: StoreKind) {
    let old = PostgresServer::start();
    let silent = Proxy::to(old.addr());
    let via_silent_proxy = open(&PostgresServer::url_at(silent.addr(), "postgres")).await;
    assert_write_resumes(&*via_silent_proxy, 1).await;
    let new = old.standby();
    assert!(findings(&*via_silent_proxy).await.contains(&"store-replicas"));
    let both = open(&format!("postgres://tester@{},{}/postgres", new.addr(), old.addr())).await;
    assert_write_resumes(&*both, 2).await;

    let frozen = Proxy::to(old.addr());
    let frozen_first = format!("postgres://tester@{},{}/postgres", frozen.addr(), new.addr());
    let via_frozen_proxy = open(&frozen_first).await;
    frozen.black_hole();

    let address = Proxy::to(new.addr());
    let on_standby = open(&PostgresServer::url_at(address.addr(), "postgres")).await;
    assert_read_only(&*on_standby, "read-only transaction").await;
    address.retarget(old.addr());
    assert_write_resumes(&*on_standby, 3).await;

    silent.abandon();
    let standbys = format!("postgres://tester@{0},{0}/postgres", new.addr());
    assert!(open_with(&standbys, StoreOptions::default()).await.is_err_and(|error| error.is_retryable()));
    eventually(DEADLINE, || new.sql("SELECT version FROM redfence_value") == "3").await;
    new.promote();
    silent.retarget(new.addr());
    assert_write_resumes(&*via_silent_proxy, 4).await;
    assert_write_resumes(&*via_frozen_proxy, 5).await;
    assert_write_resumes(&*open(&frozen_first).await, 6).await;
    old.stop();
    assert_write_resumes(&*both, 7).await;
}

#[live(multi_thread, on = [StoreKind::Redis, StoreKind::Postgres])]
async fn each_connection_asks_for_credentials(kind: StoreKind) {
    let redis = (kind == StoreKind::Redis).then(|| Options::new().start());
    let postgres = redis.is_none().then(PostgresServer::start);
    let file = tempfile::NamedTempFile::new().expect("a file");
    let rotate = |command: &str, password: &str| {
        std::fs::write(&file, format!("{LOCKED_USER}\n{password}\n")).expect("written");
        if let Some(redis) = &redis {
            redis.ask::<()>(&[
                "ACL",
                "SETUSER",
                LOCKED_USER,
                "reset",
                "on",
                "~*",
                "+@all",
                &format!(">{password}"),
            ]);
        } else if let Some(postgres) = &postgres {
            postgres.sql(&format!("{command} USER {LOCKED_USER} SUPERUSER PASSWORD '{password}'"));
        }
    };
    rotate("CREATE", "first");
    let server = redis.as_ref().map(RedisServer::addr).or(postgres.as_ref().map(PostgresServer::addr));
    let proxy = Proxy::to(server.expect("a server"));
    let url = format!(
        "{}://nobody:wrong@{}/{}",
        kind.name(),
        proxy.addr(),
        if redis.is_some() { "0" } else { "postgres" }
    );
    let provider = Arc::new(CredentialsFile::open(file.path()).expect("credentials"));
    let store =
        open_with(&url, StoreOptions::default().credentials(provider)).await.expect("the store opens");
    assert_write_resumes(&*store, 1).await;
    rotate("ALTER", "second");
    proxy.reset();
    assert_write_resumes(&*store, 2).await;
}

/// The first write gets `NOSCRIPT`, and the connection closes before the client can load the script.
#[live(multi_thread, on = [StoreKind::Redis])]
async fn a_reconnect_with_a_rotated_password_is_retryable(_: StoreKind) {
    let server = Options::new().user("app on >first ~* +@all").start();
    let (proxy, file) = (Proxy::to(server.addr()), tempfile::NamedTempFile::new().expect("a file"));
    std::fs::write(&file, "app\nfirst").expect("written");
    let provider = Arc::new(CredentialsFile::open(file.path()).expect("credentials"));
    let store = open_with(&proxy.url(), StoreOptions::default().credentials(provider))
        .await
        .expect("the store opens");
    proxy.hold_replies();
    let mut suspended = store.write("k", set(b"x", 1));
    assert!((&mut suspended).now_or_never().is_none());
    proxy.pass();
    store.ready().await.expect("a later reply on the same connection");

    std::fs::write(&file, "app\nsecond").expect("written");
    server.ask::<()>(&["ACL", "SETUSER", "app", "resetpass", ">second"]);
    proxy.reset();
    eventually(DEADLINE, || !server.ask::<String>(&["CLIENT", "LIST"]).contains("user=app")).await;
    // The write is applied if the client has noticed the disconnect by now. Its outcome is known either way.
    let result = suspended.await;
    assert!(result.as_ref().err().is_none_or(StoreError::is_retryable), "{result:?}");
    assert_write_resumes(&*store, 1 + u64::from(result.is_ok())).await;
    let denials: Vec<redis::Value> = server.ask(&["ACL", "LOG"]);
    assert_eq!(denials, [], "the old password is not tried again");

    server.ask::<()>(&["ACL", "SETUSER", "app", "resetpass", ">third"]);
    proxy.reset();
    let result = retry(async || store.ready().await).await;
    assert_matches!(result, Err(StoreError::Denied { .. }));
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn unsafe_settings_are_reported(_: StoreKind) {
    let server = Options::new().append_only(true).append_fsync("always").start();
    let store = open(&server.url()).await;
    assert_eq!(findings(&*store).await, [""; 0]);
    for (name, value, expected) in [
        ("no-appendfsync-on-rewrite", "yes", &["store-fsync"][..]),
        ("no-appendfsync-on-rewrite", "no", &[]),
        ("appendfsync", "everysec", &["store-fsync"]),
        ("appendonly", "no", &["store-no-aof"]),
        ("maxmemory-policy", "allkeys-lru", &["store-no-aof"]),
        ("maxmemory", "1gb", &["store-no-aof", "store-eviction"]),
    ] {
        server.ask::<()>(&["CONFIG", "SET", name, value]);
        assert_eq!(findings(&*store).await, expected);
    }
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn a_server_that_forgets_is_only_read_until_it_is_corrected(_: StoreKind) {
    let server = Options::new().append_fsync("everysec").start();
    let trusting = open(&format!("{}?trust_settings=yes", server.url())).await;
    let expired = Put::set("expired", b"x").expiry(Expiry::At(UNIX_EPOCH + Duration::from_secs(1)));
    trusting.commit(&[Put::set("k", b"old"), expired], new_operation()).await.expect("it is trusted");

    let store = open(&server.url()).await;
    let refused = store.write("k", set(b"new", 1)).await.expect_err("it could be lost");
    assert!(refused.with_causes().contains("appendfsync always") && refused.is_retryable(), "{refused:?}");
    store.ready().await.expect_err("it accepts no writes");
    assert_eq!(read(&*store, "k").await, value_at(b"old", 1));
    assert_matches!(read(&*store, "expired").await, Read::Missing { .. });
    assert_eq!(redfence::memory::dump::export(&*store, "", Vec::new(), drop).await.expect("a dump"), 1);

    server.ask::<()>(&["CONFIG", "SET", "appendfsync", "always"]);
    store.write("k", set(b"new", 2)).await.expect("it has recovered");
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn a_server_that_loads_its_append_only_file_is_not_taken_for_one_that_forgets(_: StoreKind) {
    // The delay is in microseconds for each command, so the server loads until the test removes it.
    let server = Arc::new(Options::new().config("key-load-delay", "100").start());
    server.ask::<()>(&["EVAL", "for _ = 1, 300000 do redis.call('INCR', 'filler') end", "0"]);
    let store = open(&server.url()).await;
    server.kill();
    let restarting = Arc::clone(&server);
    let restart = tokio::task::spawn_blocking(move || restarting.restart(Restart::KeepData));
    let persistence = || server.try_ask::<String>(&["INFO", "persistence"]).unwrap_or_default();
    eventually(DEADLINE, || persistence().contains("\nloading:1")).await;

    let error = store.write("k", set(b"x", 1)).await.expect_err("the server is loading");
    assert!(error.is_retryable(), "{error:?}");
    assert!(format!("{error:?}").contains("loading"), "{error:?}");

    server.ask::<()>(&["CONFIG", "SET", "key-load-delay", "0"]);
    restart.await.expect("the server starts");
    assert_write_resumes(&*store, 1).await;
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn lost_data_is_reported(_: StoreKind) {
    let server = Options::new().append_only(true).append_fsync("always").start();
    let store = open(&server.url()).await;
    assert_write_resumes(&*store, 1).await;
    let length = server.append_only_length();
    assert_write_resumes(&*store, 2).await;
    server.kill();
    server.cut_append_only(length);
    server.restart(Restart::KeepData);
    assert_lost(retry(async || store.read("k", None).await).await, "went back from 2 to 1");
    assert_eq!(read(&*store, "k").await, value_at(b"x", 1));
    assert_eq!(findings(&*open(&server.url()).await).await, ["store-lost-writes"]);

    server.ask::<()>(&["DEL", &format!("{PREFIX}value:k")]);
    for error in [store.read("k", None).await.err(), store.write("k", set(b"x", 3).expecting(0)).await.err()]
    {
        assert_matches!(&error, Some(StoreError::KeyLost { key, .. }) if key == "k");
    }
    let export = redfence::memory::dump::export(&*store, "", Vec::new(), drop).await;
    assert!(export.expect_err("incomplete").to_string().contains("\"k\" was evicted"));
    store.forget("k").await.expect("forgotten");
    assert_eq!(read(&*store, "k").await, Read::Missing { version: 0 });

    server.ask::<()>(&["FLUSHALL"]);
    assert_lost(store.ready().await, "is gone");
    assert_write_resumes(&*open(&server.url()).await, 1).await;
    assert_lost(store.write("k", set(b"x", 4)).await, "is gone");
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn a_cluster_is_refused_on_opening(_: StoreKind) {
    let server = Options::new().cluster().start();
    let error = open_with(&server.url(), StoreOptions::default()).await.expect_err("a cluster");
    assert!(error.with_causes().to_lowercase().contains("cluster"), "{error:?}");
}

#[live(multi_thread, on = [StoreKind::Redis])]
async fn a_missing_permission_leaves_no_partial_write(_: StoreKind) {
    let server = Options::new().user("app on >secret ~* +@all").start();
    let store = open(&server.url_as("app", "secret")).await;
    for command in ["-zadd", "-zrem", "-hdel", "-hset", "-hincrby"] {
        server.ask::<()>(&["ACL", "SETUSER", "app", "+@all", command]);
        let denied = store.write("k", set(b"x", 1)).await;
        assert_matches!(denied, Err(StoreError::Denied { .. }), "{command}: {denied:?}");
        assert!(!server.exists(&format!("{PREFIX}value:k")), "{command}");
    }
    server.ask::<()>(&["ACL", "SETUSER", "app", "+@all", "-time", "-info", "-config"]);
    assert_eq!(write(&*store, "k", set(b"x", 1)).await, applied(1));
    assert_eq!(findings(&*store).await, ["store-unverified"]);
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn a_deleted_file_is_reported(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    std::fs::remove_file(fixture.file()).expect("removed");
    assert_lost(store.write("k", set(b"x", 1)).await, "deleted");
    std::fs::write(fixture.file(), "").expect("written");
    assert_lost(store.ready().await, "replaced");
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn a_backup_gets_a_write_ahead_log(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (_original, copy) = (fixture.open().await, fixture.file().with_extension("copy"));
    let connect = |file| rusqlite::Connection::open(file).expect("a connection");
    connect(fixture.file()).execute("VACUUM INTO ?1", [copy.to_str()]).expect("a copy");
    let _store = SqliteStore::open(&copy).await.expect("the store opens");
    assert_eq!(
        connect(copy).pragma_query_value(None, "journal_mode", |row| row.get(0)),
        Ok("wal".to_owned())
    );
}
