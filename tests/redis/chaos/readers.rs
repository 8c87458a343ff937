//! The readers of a worker process. Each reads the counter's value and version in two requests. A write
//! changes both, so they differ if it came in between.

use std::time::Duration;

use futures_util::future::join_all;
use redfence::DistributedLock;
use redfence::lock::clock::{Clock, SystemClock};

use crate::store::Store;
use crate::worker::{Job, LOCK_NAME, WORKERS};
use crate::workload::Workload;

/// The number of readers over all processes.
const READERS: usize = 10;

/// Runs this process's readers, and never returns.
pub(crate) async fn read(job: &Job, locks: Option<&DistributedLock>) {
    let locks = locks.filter(|_| job.workload == Workload::ReadWrite);
    join_all((job.worker..READERS).step_by(WORKERS).map(|reader| async move {
        let (mut store, mut rng) = (Store::new(&job.store), fastrand::Rng::with_seed(reader as u64));
        loop {
            read_once(&mut store, locks).await;
            tokio::time::sleep(Duration::from_millis(rng.u64(..1_500))).await;
        }
    }))
    .await;
}

async fn read_once(store: &mut Store, locks: Option<&DistributedLock>) {
    let guard = match locks {
        None => None,
        Some(locks) => match locks.read(LOCK_NAME).timeout(Duration::from_secs(5)).await {
            Ok(guard) => Some(guard),
            Err(error) => return assert!(error.is_retryable(), "{error}"),
        },
    };
    let clock = SystemClock::default();
    let from = clock.now().as_micros();
    // Pass the barrier that rejects earlier writers. If this read is fenced, a later reader has already done
    // so.
    let _ = store.read(guard.as_ref().and_then(|guard| Some(guard.barrier()?.token))).await;
    let value = store.read(None).await.expect("no token to refuse").value;
    tokio::time::sleep(Duration::from_millis(10)).await;
    let mut version = store.read(None).await.expect("no token to refuse").version;
    // The control does not depend on luck: it stays between its requests until a write has come.
    while guard.is_none() && version == value {
        tokio::time::sleep(Duration::from_millis(10)).await;
        version = store.read(None).await.expect("no token to refuse").version;
    }
    let until = clock.now().as_micros();
    if guard.as_ref().is_none_or(|guard| guard.is_held()) {
        println!("read {from} {until} {value} {version} .");
    }
}
