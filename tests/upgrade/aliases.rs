//! Code that uses the names of 0.1.0 compiles, and each name has the effect of its replacement.

#![expect(deprecated, reason = "the old names are under test")]

use std::convert::Infallible;
use std::time::Duration;

use redfence::lock::clock::{SleepFuture, Sleeping};
use redfence::lock::{Acquire, ConnectFuture, Connecting, Readmitted, Released, record, recorder};
use redfence::memory::{
    Change, MAX_NEIGHBOURS, MOST_NEIGHBOURS, PostgresStore, RedisStore, SharedMemory, StoreError, Strategy,
    UpdateError,
};
use redfence::simulate::EmbeddedCluster;
use redfence::{AcquireError, DistributedLock, ReleaseOutcome};
use redfence_testing::{live, require_nothing};

use crate::upgrade::Result;

const TEN_MINUTES: Duration = Duration::from_secs(600);
const SECOND: Duration = Duration::from_secs(1);

// The old paths name the current types.
const _: fn(Sleeping) -> SleepFuture = |same| same;
const _: fn(Connecting<'_>) -> ConnectFuture<'_> = |same| same;
const _: fn(record::Step<'_>) -> recorder::Step<'_> = |same| same;
const _: fn(redfence::proto::Owner) -> redfence::Owner = |same| same;
const _: fn(redfence::invariants::Violation) -> redfence_proto::invariants::Violation = |same| same;

#[live(needs = require_nothing)]
async fn locks() -> Result {
    let old = DistributedLock::builder().patience(SECOND).extend_every(TEN_MINUTES).auto_init(false);
    let new = DistributedLock::builder().node_timeout(SECOND).extend_interval(TEN_MINUTES).auto_join(false);
    assert_eq!(format!("{old:?}"), format!("{new:?}"));

    let cluster = EmbeddedCluster::start(3).await?;
    let locks = DistributedLock::builder().nodes(cluster.urls()).patience(SECOND * 5).build()?;
    let request: Acquire = locks.on("a").ttl(TEN_MINUTES);
    let guard = request.acquire().await?;
    for limited in [locks.on("a").wait(Duration::ZERO), locks.on("a").attempts(1)] {
        let refused = limited.acquire().await;
        assert!(matches!(refused, Err(AcquireError::Contended { .. })), "{refused:?}");
    }
    let Released { outcome, .. } = guard.release().await;
    assert_eq!(outcome, ReleaseOutcome::Released);
    Ok(())
}

#[live(needs = require_nothing)]
async fn readmit() -> Result {
    let cluster = EmbeddedCluster::start(3).await?;
    let builder = DistributedLock::builder().nodes(cluster.urls()).auto_init(false);
    let builder = builder.ttl(SECOND).patience(SECOND * 5);
    // Wiping a node closes its connections, so each call uses a new client.
    let readmit = async || builder.clone().build().expect("valid settings").readmit().await;
    let started = readmit().await;
    assert!(matches!(started, Readmitted::Done { admitted, .. } if admitted.len() == 3), "{started:?}");
    assert_eq!(readmit().await, Readmitted::NotNeeded);
    cluster.wipe(0)?;
    let joined = readmit().await;
    assert!(matches!(joined, Readmitted::Done { admitted, .. } if admitted.len() == 1), "{joined:?}");
    cluster.wipe(0)?;
    cluster.wipe(1)?;
    let lost = readmit().await;
    assert!(matches!(lost, Readmitted::TooFew { intact } if intact.len() == 1), "{lost:?}");
    Ok(())
}

#[live(needs = require_nothing)]
async fn memory() -> Result {
    assert_eq!(MOST_NEIGHBOURS, MAX_NEIGHBOURS);
    let malformed = PostgresStore::open_patiently("not a URL", TEN_MINUTES).await;
    assert!(matches!(malformed, Err(StoreError::Address { .. })), "{malformed:?}");

    let cluster = EmbeddedCluster::start(1).await?;
    let memory =
        SharedMemory::new(RedisStore::open_patiently(&cluster.urls()[0], "app:", TEN_MINUTES).await?)
            .tries(2);
    let always_overtaken = |_| async {
        memory.store().write("a", Change::set(b"rival")).await.expect("a write");
        Ok::<_, Infallible>(Vec::new())
    };
    let updated = memory.update("a", Strategy::Optimistic, always_overtaken).await;
    assert!(matches!(updated, Err(UpdateError::Conflicts { attempts: 2 })), "{updated:?}");
    assert_eq!(
        format!("{:?}", memory.clone().wait(TEN_MINUTES)),
        format!("{:?}", memory.lock_timeout(TEN_MINUTES))
    );
    Ok(())
}
