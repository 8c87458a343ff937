//! The primitives that take more than one lock, on a Redis Cluster.

use std::assert_matches;

use redfence::lock::error::AcquireError;

use crate::deployments::setup::builder;
use crate::deployments::support::{DEADLINE, Options, RedisCluster, live};

#[live(multi_thread)]
async fn names_of_different_hash_slots_are_locked_together() {
    let cluster = RedisCluster::start(&Options::new());
    let [holder, rival] = [(); 2].map(|()| builder(&cluster.url()).build().expect("a lock"));
    let names = ["{a}", "{b}", "c"];
    let guard = holder.lock_all(names).timeout(DEADLINE).await.expect("free");
    let reader = rival.read("doc").timeout(DEADLINE).await.expect("free");
    for name in names {
        assert_eq!(guard.fence(name).expect("a token").lock(), Some(name));
        assert_matches!(rival.try_acquire(name).await, Err(AcquireError::Contended { .. }));
    }
    assert_matches!(holder.write("doc").try_acquire().await, Err(AcquireError::Contended { .. }));
    drop(reader);
    holder.write("doc").timeout(DEADLINE).await.expect("no reader").release().await;
}
