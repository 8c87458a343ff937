//! redfence and another client on the same nodes never hold a lock at the same time.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use redfence::lock::ReleaseOutcome;
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::{DistributedLock, LockGuard};

use crate::interop::TTL;
use crate::interop::clients::Client;
use crate::interop::support::{Cluster, SHORT_DEADLINE, Stopwatch, eventually, live};

type TestResult = Result<(), Box<dyn std::error::Error>>;

fn redfence_client(nodes: &Cluster) -> Result<DistributedLock, ConfigError> {
    // A long node timeout, so that a busy machine does not fail the test.
    DistributedLock::builder().nodes(nodes.urls()).ttl(TTL).node_timeout(SHORT_DEADLINE).build()
}

/// Acquires the lock, and waits for its key on every node. The acquisition returns at a quorum.
async fn acquire_on_all_nodes(locks: &DistributedLock, nodes: &Cluster) -> Result<LockGuard, AcquireError> {
    let guard = locks.try_acquire("resource").await?;
    let owner = guard.owner().to_string();
    eventually(SHORT_DEADLINE, || nodes.count_with("resource", &owner) == nodes.len()).await;
    Ok(guard)
}

#[live(multi_thread, on = Client::ALL)]
async fn excludes_redfence(client: Client) -> TestResult {
    let nodes = Cluster::start(3);
    let locks = redfence_client(&nodes)?;
    let held = client.try_acquire(&nodes, "resource", TTL).expect("a free lock");
    let refused = locks.try_acquire("resource").await;
    assert_matches!(refused, Err(AcquireError::Contended { .. }));
    let refused = locks.acquire_timeout("resource", Duration::from_millis(1_500)).await;
    assert_matches!(refused, Err(AcquireError::Contended { .. }));

    assert!(locks.drain(SHORT_DEADLINE).await);
    assert_eq!(nodes.count_with("resource", &held.value), 3, "our attempts touched its keys");
    held.release();
    assert!(!nodes.exists_anywhere("resource"));
    Ok(())
}

#[live(multi_thread, on = Client::ALL)]
async fn is_excluded_by_redfence(client: Client) -> TestResult {
    let nodes = Cluster::start(3);
    let locks = redfence_client(&nodes)?;
    let guard = acquire_on_all_nodes(&locks, &nodes).await?;
    assert!(client.try_acquire(&nodes, "resource", TTL).is_none(), "a second holder");
    let owner = guard.owner().to_string();
    assert_eq!(nodes.count_with("resource", &owner), 3, "its attempt touched our keys");
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
    assert!(locks.drain(SHORT_DEADLINE).await);
    assert!(client.try_acquire(&nodes, "resource", TTL).is_some());
    Ok(())
}

#[live(multi_thread, on = Client::ALL)]
async fn cannot_release_a_redfence_lock(client: Client) -> TestResult {
    let nodes = Cluster::start(3);
    let locks = redfence_client(&nodes)?;
    let guard = acquire_on_all_nodes(&locks, &nodes).await?;
    let reply = client.release(&nodes, "resource", "somebody else");
    // redlock-py ignores the nodes' replies to a release.
    let expected = if client == Client::RedlockPy { "released" } else { "refused" };
    assert_eq!(reply["event"], expected, "{reply}");
    assert_eq!(nodes.count_with("resource", &guard.owner().to_string()), 3);
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
    Ok(())
}

/// The other client neither publishes its releases nor raises the token counter. Waiting and token order must
/// work regardless.
#[live(multi_thread, on = Client::ALL)]
async fn alternates_with_redfence(client: Client) -> TestResult {
    let nodes = Cluster::start(3);
    let locks = redfence_client(&nodes)?;
    let first = locks.try_acquire("resource").await?;
    let token = first.token();
    first.release().await;
    assert!(locks.drain(SHORT_DEADLINE).await);

    let held = client.try_acquire(&nodes, "resource", TTL).expect("a free lock");
    let waiting = tokio::spawn({
        let locks = locks.clone();
        async move { locks.acquire_timeout("resource", SHORT_DEADLINE).await }
    });
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(!waiting.is_finished(), "two holders");
    held.release();
    let second = waiting.await??;
    assert!(second.token() > token, "{:?} after {token:?}", second.token());
    second.release().await;
    assert!(locks.drain(SHORT_DEADLINE).await);

    // The keys of a crashed client block the lock until their TTL expires.
    let (ttl, stopwatch) = (Duration::from_secs(2), Stopwatch::start());
    drop(client.try_acquire(&nodes, "resource", ttl).expect("a free lock"));
    let third = locks.acquire_timeout("resource", SHORT_DEADLINE).await?;
    let waited = stopwatch.elapsed();
    assert!(
        waited >= ttl - Duration::from_millis(100),
        "acquired after {waited:?}, before the keys could end"
    );
    third.release().await;
    Ok(())
}

/// All clients compete for one lock. Each holds it three times, and no two holds overlap.
#[live(multi_thread, name = "interop::all::never_two_holders", needs = Client::require_all)]
async fn never_two_holders() -> TestResult {
    const ROUNDS: usize = 3;
    let nodes = Arc::new(Cluster::start(3));
    let locks = redfence_client(&nodes)?;
    let holders = Arc::new(AtomicUsize::new(0));

    let others = [Client::RedlockPy, Client::NodeRedlock4, Client::NodeRedlock5].map(|client| {
        let (nodes, holders) = (Arc::clone(&nodes), Arc::clone(&holders));
        tokio::task::spawn_blocking(move || {
            let mut done = 0;
            while done < ROUNDS {
                if let Some(held) = client.try_acquire(&nodes, "resource", TTL) {
                    critical_section(&holders);
                    held.release();
                    done += 1;
                }
            }
        })
    });
    for _ in 0..ROUNDS {
        let guard = locks.acquire_timeout("resource", TTL).await?;
        critical_section(&holders);
        guard.release().await;
    }
    for other in others {
        other.await?;
    }
    Ok(())
}

fn critical_section(holders: &AtomicUsize) {
    assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0, "two holders");
    std::thread::sleep(Duration::from_millis(20));
    holders.fetch_sub(1, Ordering::SeqCst);
}
