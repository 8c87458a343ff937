//! One task serves many leases, and none of them depends on another or on another runtime.

use std::sync::{Arc, OnceLock};

use redfence::lock::recorder::{Recorder, Step};
use redfence::lock::{LostReason, ReleaseOutcome};
use redfence_proto::Owner;
use tokio::runtime::Builder;

use crate::live::setup::{LONG, NAME, SOON, bootstrap, builder, diskless, locks, warm};
use crate::live::support::{Live, live_tests};

pub(crate) fn tests() -> Vec<Live> {
    live_tests![
        sync:
            a_lease_outlives_the_runtime_that_opened_the_connections;
        current_thread:
            a_recorder_that_panics_ends_only_its_own_lease
    ]
}

fn a_lease_outlives_the_runtime_that_opened_the_connections() {
    let nodes = diskless(3);
    let runtime = || Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let (first, second, locks) = (runtime(), runtime(), locks(&nodes));
    first.block_on(warm(&locks));
    let orphan = first.block_on(locks.acquire_timeout("other", SOON)).expect("free");
    let guard = second.block_on(locks.acquire_timeout(NAME, SOON)).expect("free");
    drop(first);
    assert_eq!((orphan.lost_reason(), guard.lost_reason()), (Some(LostReason::Unattended), None));
    second.block_on(async {
        guard.extend(LONG * 2).await.expect("still held");
        assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
    });
}

/// Panics at every step of one owner.
#[derive(Debug, Default)]
struct Faulty(OnceLock<Owner>);

impl Recorder for Faulty {
    fn record(&self, owner: Owner, _: Step<'_>) {
        assert!(self.0.get() != Some(&owner), "on purpose: the recorder panics");
    }
}

async fn a_recorder_that_panics_ends_only_its_own_lease() {
    let (nodes, recorder) = (diskless(3), Arc::<Faulty>::default());
    bootstrap(&nodes).await;
    let locks = builder(nodes.urls()).recorder(recorder.clone()).build().expect("a lock");
    let victim = locks.try_acquire("other").await.expect("free");
    let guard = locks.try_acquire(NAME).await.expect("free");
    recorder.0.set(victim.owner()).expect("unset");
    assert!(victim.extend(LONG).await.is_err());
    assert_eq!(victim.lost_reason(), Some(LostReason::Unattended));
    guard.extend(LONG * 2).await.expect("still held");
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
}
