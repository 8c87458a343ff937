//! Three clients increment a counter 1000 times each. The counter is in the deployment that fails over.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redfence::DistributedLock;
use redfence::memory::{Idempotency, RedisStore, SharedMemory, Strategy, UpdateError};
use redfence_testing::{DEADLINE, eventually};
use tokio::sync::Semaphore;

use crate::deployments::setup::blocking;

/// Each fault begins while the clients work, and each client has increments left when the last one ends.
pub(crate) async fn ends_at_3000(url: &str, faults: &[&dyn Fn()]) {
    let (done, faults_done) = (Arc::new(AtomicU64::new(0)), Arc::new(Semaphore::new(0)));
    let mut clients = Vec::new();
    for client in 0..3 {
        let (memory, done, faults_done) = (open(url).await, Arc::clone(&done), Arc::clone(&faults_done));
        clients.push(tokio::spawn(async move {
            for step in 0..1000 {
                if step == 900 {
                    faults_done.acquire().await.expect("open").forget();
                }
                increment(&memory, Idempotency::new(format!("{client}/{step}"), "increment")).await;
                done.fetch_add(1, Ordering::Relaxed);
            }
        }));
    }
    for fault in faults {
        let fault_at = (done.load(Ordering::Relaxed) + 300).min(2700);
        eventually(DEADLINE * 4, || {
            done.load(Ordering::Relaxed) >= fault_at || clients.iter().any(|c| c.is_finished())
        })
        .await;
        blocking(fault);
    }
    faults_done.add_permits(3);
    for client in clients {
        client.await.expect("every increment succeeds");
    }
    let memory = open(url).await;
    assert_eq!(memory.json::<u64>("counter").get().await.expect("readable"), Some(3000));
    let findings = memory.store().check().await.expect("checked");
    assert!(findings.iter().all(|finding| finding.code != "store-lost-writes"), "{findings:?}");
}

async fn open(url: &str) -> SharedMemory {
    let builder = DistributedLock::builder().nodes([url]).ttl(Duration::from_secs(2));
    let store = RedisStore::open(url, "memory:").await.expect("a store");
    SharedMemory::new(store).with_locks(builder.build().expect("a lock"))
}

async fn increment(memory: &SharedMemory, key: Idempotency) {
    let work = |old: Option<Vec<u8>>| async move {
        let old: u64 = old.map_or(0, |old| serde_json::from_slice(&old).expect("a number"));
        Ok::<_, !>((old + 1).to_string().into_bytes())
    };
    loop {
        match memory.update_once("counter", Strategy::Locked, key, work).await {
            Ok(_) => return,
            Err(error) if error.is_retryable() || matches!(error, UpdateError::Unknown { .. }) => {}
            Err(error) => panic!("{error:?}"),
        }
    }
}
