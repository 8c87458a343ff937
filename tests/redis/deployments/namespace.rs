//! Namespaces on independent nodes (R20).

use std::assert_matches;

use redfence::lock::error::{AcquireError, ConfigError};
use redfence::memory::{InProcessStore, SharedMemory, StoreError, Strategy, UpdateError};

use crate::deployments::setup::{assert_confined, builder, namespace_user, use_every_feature};
use crate::deployments::support::{Cluster, DEADLINE, Options, Restart, eventually, live};

#[live(multi_thread)]
async fn a_namespace_holds_every_key_and_channel_also_through_a_rejoin() {
    let nodes = Cluster::with(3, &Options::new().user(&namespace_user()));
    let urls: Vec<_> = nodes.iter().map(|node| node.url_as("app", "secret")).collect();
    let client = builder(&urls.join(",")).namespace("app:");
    use_every_feature(client.clone(), &urls[0]).await;

    // Keys that this user may not read must not keep a lease from being copied.
    nodes.iter().for_each(assert_confined);
    // A rejoin by this client would put its own keys on the restarted node.
    let foreign = builder(&nodes.urls().join(",")).auto_join(false).build().expect("a lock");
    foreign.admin().join(|_| {}).await.expect("Redis nodes");
    let _foreign = foreign.acquire_timeout("foreign", DEADLINE).await.expect("free");
    let locks = client.build().expect("a lock");
    let _guard = locks.acquire_timeout("held", DEADLINE).await.expect("free");
    eventually(DEADLINE, || {
        nodes.iter().all(|node| node.exists("app:redfence:lock:held") && node.exists("foreign"))
    })
    .await;
    nodes[2].restart(Restart::Empty);
    let rejoined = async {
        while nodes[2].ask::<Option<u64>>(&["HGET", "app:redfence:node", "vote"]).is_none() {
            locks.admin().join(|_| {}).await.expect("Redis nodes");
        }
    };
    tokio::time::timeout(DEADLINE, rejoined).await.expect("the node rejoins");
    assert!(nodes[2].exists("app:redfence:lock:held"));
    assert_confined(&nodes[2]);
}

#[live(multi_thread)]
async fn no_lock_has_two_counters() {
    let nodes = Cluster::start(3);
    let client = builder(&nodes.urls().join(","));
    let prefixed = client.clone().prefix("app:").build().expect("a lock");
    let namespaced = client.clone().namespace("app:").build().expect("a lock");
    let _guards = (
        prefixed.acquire_timeout("x", DEADLINE).await.expect("free"),
        namespaced.acquire_timeout("x", DEADLINE).await.expect("another lock"),
    );
    for locks in [&prefixed, &namespaced] {
        assert_eq!(locks.list().await.locks.keys().collect::<Vec<_>>(), ["x"]);
    }
    let intruder = prefixed.try_acquire("redfence:lock:x").await;
    assert_matches!(intruder, Err(AcquireError::Config(ConfigError::NamespacedResource { .. })));
    assert_matches!(client.namespace("a*").build(), Err(ConfigError::Namespace { .. }));

    // A store refuses to compare tokens from two namespaces.
    let memory = SharedMemory::new(InProcessStore::default());
    let value =
        |locks| memory.clone().with_locks(locks).json::<u8>("a:redfence:lock:b").strategy(Strategy::Locked);
    value(prefixed).update(|_| 1).await.expect("written");
    let mixed = value(namespaced).update(|_| 2).await;
    assert_matches!(mixed, Err(UpdateError::Store(StoreError::OtherBackend { .. })));
}
