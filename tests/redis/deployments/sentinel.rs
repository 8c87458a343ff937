//! A primary under Sentinel (R19).

use std::assert_matches;
use std::time::Duration;

use redfence::lock::error::AcquireError;
use redfence::memory::{Change, Read, RedisStore, Store, StoreError};

use crate::deployments::counter;
use crate::deployments::setup::{
    assert_confined, blocking, builder, namespace_user, permanent_error, permanent_store_error,
    use_every_feature,
};
use crate::deployments::support::{
    DEADLINE, Options, RedisServer, SentinelGroup, eventually_async, live, wait_until,
};

#[live(multi_thread)]
#[ignore = "long"]
async fn the_counter_ends_at_3000_through_a_planned_failover_and_a_crash() {
    let group = SentinelGroup::start(2, 3);
    let planned = || {
        let primary = group.fail_over();
        wait_until(DEADLINE, || primary.replicas() >= 1);
    };
    counter::ends_at_3000(&group.url(), &[&planned, &|| _ = group.crash()]).await;
}

#[live(multi_thread)]
async fn a_replaced_primary_that_accepts_writes_grants_and_stores_nothing() {
    let group = SentinelGroup::start(1, 1);
    let [holder, bystander] = [(); 2].map(|()| builder(&group.url()).build().expect("a lock"));
    let store = RedisStore::open(&group.url(), "memory:").await.expect("a store");
    let guard = holder.acquire_timeout("held", DEADLINE).await.expect("free");
    let before = bystander.acquire_timeout("free", DEADLINE).await.expect("free");
    let token = before.token();
    before.release().await;
    // A release does not wait for the replica. This write does, so the release is replicated too.
    store.write("k", Change::set(b"before")).await.expect("written");

    // Keep Sentinel from demoting the old primary, which it would do within seconds.
    let old = group.primary();
    old.ask::<()>(&["ACL", "SETUSER", "default", "-slaveof", "-replicaof"]);
    let new = blocking(|| group.fail_over());
    assert!(old.is_primary());

    // Both clients and the store are still connected to the old primary.
    let after = bystander.acquire_timeout("free", DEADLINE).await.expect("free");
    assert!(new.exists("free") && after.token() > token);
    let longer_ttl = Duration::from_secs(3000);
    eventually_async(DEADLINE, || guard.extend(longer_ttl)).await;
    assert!(new.pttl("held") > 2_000_000, "the extension counted only at the new primary");
    assert_matches!(bystander.try_acquire("held").await, Err(AcquireError::Contended { .. }));

    let change = Change::set(b"after");
    while let Err(error) = store.write("k", change).await {
        assert!(matches!(error, StoreError::Unknown { .. }) || error.is_retryable(), "{error:?}");
    }
    let direct = RedisStore::open(&new.url(), "memory:").await.expect("a store");
    assert_eq!(
        direct.read("k", None).await.expect("read"),
        Read::Value { value: b"after".to_vec(), version: 2 }
    );
}

#[live(multi_thread)]
async fn a_busy_client_leaves_a_primary_that_was_cut_off_from_its_replica_and_replaced() {
    let group = SentinelGroup::start(1, 1);
    let (old, locks) = (group.primary(), builder(&group.url()).build().expect("a lock"));
    locks.acquire_timeout("first", DEADLINE).await.expect("free").release().await;
    old.ask::<()>(&["ACL", "SETUSER", "default", "-psync", "-sync", "-slaveof", "-replicaof"]);
    old.ask::<()>(&["CLIENT", "KILL", "TYPE", "replica"]);
    locks.acquire_timeout("x", DEADLINE).await.expect("the Sentinel confirms it").release().await;

    let new = blocking(|| group.fail_over());
    let moved = async {
        loop {
            let guard = locks.acquire_timeout("x", DEADLINE).await.expect("free");
            if new.exists("x") {
                return;
            }
            guard.release().await;
        }
    };
    tokio::time::timeout(DEADLINE, moved).await.expect("a grant at the new primary");
    assert!(old.is_primary());
}

#[live(multi_thread)]
async fn a_silent_replica_is_ignored_unless_the_url_sets_wait() {
    let group = SentinelGroup::start(1, 1);
    let (lenient, strict) = (group.url(), format!("{}?wait=1", group.url()));
    let connect = |url| builder(url).node_timeout(Duration::from_secs(1)).build().expect("a lock");
    let (lenient_locks, strict_locks) = (connect(&lenient), connect(&strict));
    let open = async |url| RedisStore::open(url, "memory:").await.expect("a store");
    let (lenient_store, strict_store) = (open(&lenient).await, open(&strict).await);
    strict_locks.acquire_timeout("x", DEADLINE).await.expect("free").release().await;

    group.servers[1].stop();
    let error =
        strict_locks.lock("y").timeout(Duration::from_secs(2)).acquire().await.expect_err("no replica");
    assert!(error.is_retryable(), "{error}");
    let error = strict_store.write("k", Change::set(b"")).await.expect_err("no replica");
    assert!(
        matches!(error, StoreError::Unknown { .. }) && error.with_causes().contains("0 of 1 replicas"),
        "{error:?}"
    );
    lenient_locks.acquire_timeout("x", DEADLINE).await.expect("free").release().await;
    lenient_store.write("k", Change::set(b"")).await.expect("written");

    let wait_calls = group.primary().calls("wait");
    group.servers[1].cont();
    let waited_for_again = async {
        while group.primary().calls("wait") == wait_calls {
            lenient_store.write("k", Change::set(b"")).await.expect("written");
        }
    };
    tokio::time::timeout(DEADLINE, waited_for_again).await.expect("the replica counts again");

    // Without the Sentinels, a missing replica cannot be told from a promoted one.
    group.sentinels[0].kill();
    group.servers[1].kill();
    assert!(lenient_store.write("k", Change::set(b"")).await.is_err());
}

#[live(multi_thread)]
async fn a_confined_user_finds_the_primary_through_the_sentinels_that_answer() {
    let group = SentinelGroup::with(1, 3, &Options::new().user(&namespace_user()), |sentinel| sentinel);
    for sentinel in &group.sentinels {
        sentinel.ask::<()>(&["ACL", "SETUSER", "finder", "on", ">other", "+sentinel|master"]);
    }
    let primary = group.primary();
    group.sentinels[0].stop();
    let url = format!(
        "redis+sentinel://app:secret@{}?sentinel_username=finder&sentinel_password=other",
        group.address()
    );
    use_every_feature(builder(&url).namespace("app:"), &url).await;
    assert_confined(primary);
}

/// Also checks that the client sends the primary's password to a Sentinel that requires one.
#[live(multi_thread)]
async fn sentinels_and_primary_are_reached_over_tls() {
    let primary = Options::new().tls().password("secret").start();
    let address = primary.tls_url().trim_start_matches("rediss://").parse().expect("an address");
    let authority = primary.certificates().authority.display().to_string();
    let sentinel = Options::new().sentinel("main", address, 1).config("sentinel auth-pass main", "secret");
    let sentinel = sentinel.tls().password("secret").start();
    sentinel.kill();
    sentinel.append_config(&format!("tls-replication yes\ntls-ca-cert-file {authority}"));
    sentinel.restart(crate::deployments::support::Restart::KeepData);

    let url = sentinel.tls_url().replace("rediss://", "rediss+sentinel://:secret@") + "/main";
    let read = |server: &RedisServer| std::fs::read(&server.certificates().authority).expect("a certificate");
    let locks =
        builder(&url).tls_authority([read(&primary), read(&sentinel)].concat()).build().expect("a lock");
    let _guard = locks.acquire_timeout("x", DEADLINE).await.expect("free");
    assert!(primary.exists("x"));
    assert!(permanent_error(builder(&url).tls_authority(read(&primary))).await.contains("TLS failed"));
}

#[live(multi_thread)]
async fn a_primary_or_sentinel_with_two_addresses_counts_as_one_server() {
    // Sentinel tries only the first address of `localhost`, which is `::1` on many systems.
    let options = Options::new().config("bind", "127.0.0.1 -::1");
    let group = SentinelGroup::with(0, 3, &options, |sentinel| sentinel);
    let (by_hostname, port) = (&group.sentinels[2], group.primary().addr().port().to_string());
    for setting in ["resolve-hostnames", "announce-hostnames"] {
        by_hostname.ask::<()>(&["SENTINEL", "CONFIG", "SET", setting, "yes"]);
    }
    by_hostname.ask::<()>(&["SENTINEL", "REMOVE", "main"]);
    by_hostname.ask::<()>(&["SENTINEL", "MONITOR", "main", "localhost", &port, "2"]);
    let primary_info =
        || by_hostname.ask::<std::collections::HashMap<String, String>>(&["SENTINEL", "MASTER", "main"]);
    blocking(|| wait_until(DEADLINE, || !primary_info()["runid"].is_empty()));
    assert_eq!(primary_info()["ip"], "localhost");

    // With two Sentinels in the URL, a majority needs both spellings of the primary's address.
    let (first, second) = (group.sentinels[0].addr(), group.sentinels[1].addr());
    for url in [group.url(), format!("redis+sentinel://{first},{}/main", by_hostname.addr())] {
        let locks = builder(&url).build().expect("a lock");
        locks.acquire_timeout("x", DEADLINE).await.expect("free").release().await;
        let store = RedisStore::open(&url, "memory:").await.expect("a store");
        store.write("k", Change::set(b"")).await.expect("written");
    }

    group.sentinels[1].kill();
    let duplicate_url = format!("redis+sentinel://{first},localhost:{},{second}/main", first.port());
    let error =
        builder(&duplicate_url).build().expect("a lock").try_acquire("y").await.expect_err("one of two");
    assert!(error.to_string().contains("no majority of the Sentinels"), "{error}");
}

#[live(multi_thread)]
async fn configuration_errors_name_their_cause() {
    let group = SentinelGroup::with(0, 1, &Options::new(), |sentinel| sentinel);
    let (sentinel, primary) = (group.sentinels[0].addr(), group.servers[0].addr());
    for (url, expected) in [
        (format!("redis+sentinel://{sentinel}/other"), "monitors no primary named \"other\""),
        (format!("redis+sentinel://{primary}/main"), "is not a Sentinel"),
        (format!("redis://{sentinel}"), "write redis+sentinel://"),
        (format!("redis+cluster://{primary}"), "is not in cluster mode"),
        (format!("redis+sentinel://nobody:hunter2@{sentinel}/main"), "authentication failed"),
        (
            format!("redis+sentinel://{sentinel}/main?sentinel_username=a&sentinel_password=hunter2"),
            "the Sentinel",
        ),
    ] {
        for error in [permanent_error(builder(&url)).await, permanent_store_error(&url).await] {
            assert!(error.contains(expected) && !error.contains("hunter2"), "{url}: {error}");
        }
    }
}
