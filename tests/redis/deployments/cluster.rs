//! A Redis Cluster as one node.

use std::assert_matches;
use std::time::Duration;

use redfence::lock::error::{AcquireError, ConfigError};
use redfence::memory::{Change, RedisStore, Store};
use tokio::runtime::Handle;

use crate::deployments::counter;
use crate::deployments::setup::{
    assert_confined, blocking, builder, namespace_user, permanent_error, permanent_store_error,
    use_every_feature,
};
use crate::deployments::support::{Cluster, DEADLINE, Options, RedisCluster, eventually_async, live};

#[live(multi_thread)]
#[ignore = "long"]
async fn the_counter_ends_at_3000_through_a_manual_failover_and_a_crash() {
    let cluster = RedisCluster::start(&Options::new());
    counter::ends_at_3000(&cluster.url(), &[&|| cluster.fail_over(), &|| cluster.crash()]).await;
}

#[live(multi_thread)]
#[ignore = "long"]
async fn the_counter_ends_at_3000_through_slot_migrations() {
    let cluster = RedisCluster::start(&Options::new());
    let migrate = |key| cluster.migrate(key, || ());
    counter::ends_at_3000(&cluster.url(), &[&|| migrate("{redfence}"), &|| migrate("{store}")]).await;
    assert_eq!(cluster.servers[0].keys("*"), [""; 0]);
}

#[live(multi_thread)]
async fn a_half_moved_slot_grants_and_stores_nothing_and_keeps_its_lease() {
    let cluster = RedisCluster::start(&Options::new());
    let [holder, rival] =
        [(); 2].map(|()| builder(&cluster.url()).namespace("{app}:").build().expect("a lock"));
    let guard = holder.acquire_timeout("x", DEADLINE).await.expect("free");
    let store = RedisStore::open_within(&cluster.url(), "{app}:memory:", Duration::from_millis(600)).await;
    let store = store.expect("a store");
    store.write("k", Change::set(b"before")).await.expect("written");

    let attempts = async || {
        let error = rival.try_acquire("x").await.expect_err("held");
        assert!(error.is_retryable(), "{error}");
        let error = store.write("k", Change::set(b"during")).await.expect_err("the slot is moving");
        assert!(error.is_retryable(), "{error:?}");
    };
    blocking(|| cluster.migrate("{app}", || Handle::current().block_on(attempts())));

    assert!(rival.acquire_timeout("other", DEADLINE).await.expect("free").token() > guard.token());
    assert_matches!(rival.try_acquire("x").await, Err(AcquireError::Contended { .. }));
    let longer_ttl = Duration::from_secs(3000);
    eventually_async(DEADLINE, || guard.extend(longer_ttl)).await;
    let store = RedisStore::open(&cluster.url(), "{app}:memory:").await.expect("a store");
    let value = redfence::memory::Read::Value { value: b"before".to_vec(), version: 1 };
    assert_eq!(store.read("k", None).await.expect("read"), value);
}

#[live(multi_thread)]
async fn a_confined_user_can_use_a_cluster_alone_or_in_a_quorum() {
    let cluster = RedisCluster::start(&Options::new().user(&namespace_user()));
    let url = format!("redis+cluster://app:secret@{}", cluster.address());
    use_every_feature(builder(&url).namespace("app:"), &url).await;
    cluster.servers.iter().for_each(assert_confined);

    let others = Cluster::start(2);
    let list = format!("{},{}", cluster.url(), others.urls().join(","));
    let locks = builder(&list).build().expect("three nodes");
    locks.acquire_timeout("x", DEADLINE).await.expect("free").release().await;
    others[0].kill();
    let _guard = locks.acquire_timeout("x", DEADLINE).await.expect("the cluster votes");

    let shard = cluster.servers[0].url();
    assert!(permanent_error(builder(&shard)).await.contains("write redis+cluster://"));
    assert!(permanent_store_error(&shard).await.contains("write redis+cluster://"));
    let workaround = builder(&cluster.url()).prefix("{redfence:node}").build();
    assert_matches!(workaround, Err(ConfigError::Namespace { .. }));
}
