//! Releases that were asked for and have not reached a node yet.
//!
//! Dropping a guard asks for a release in the background. The next attempt on that lock normally follows it
//! on the same connections. It can overtake the release, for example if a node lacks the script, and is then
//! repeated.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;

use crate::sync::Mutex;

/// The longest wait for a pending release, so that unresponsive nodes do not block an acquisition.
const MAX_WAIT: Duration = Duration::from_millis(20);

/// The pending releases of one lock client, by lock name.
#[derive(Debug, Default)]
pub(crate) struct PendingReleases {
    by_name: Mutex<HashMap<String, usize>>,
    /// The total. It is usually zero, which saves locking the map.
    all: AtomicUsize,
    answered: Notify,
}

/// One release, which is pending until this is dropped.
#[derive(Debug)]
pub(crate) struct PendingRelease {
    releases: Arc<PendingReleases>,
    lock_name: String,
}

impl PendingReleases {
    fn by_name(&self) -> MutexGuard<'_, HashMap<String, usize>> {
        self.by_name.lock()
    }

    /// Records that a guard of this lock was dropped.
    pub(crate) fn begin(self: &Arc<Self>, lock_name: &str) -> PendingRelease {
        *self.by_name().entry(lock_name.to_owned()).or_default() += 1;
        self.all.fetch_add(1, Ordering::Release);
        PendingRelease { releases: Arc::clone(self), lock_name: lock_name.to_owned() }
    }

    pub(crate) fn is_pending(&self, lock_name: &str) -> bool {
        self.all.load(Ordering::Acquire) > 0 && self.by_name().contains_key(lock_name)
    }

    /// Waits briefly until no release of this lock is pending.
    pub(crate) async fn wait_until_answered(&self, lock_name: &str) {
        let all = async {
            loop {
                let answered = self.answered.notified();
                tokio::pin!(answered);
                answered.as_mut().enable();
                if !self.is_pending(lock_name) {
                    return;
                }
                answered.await;
            }
        };
        let _ = tokio::time::timeout(MAX_WAIT, all).await;
    }
}

impl Drop for PendingRelease {
    fn drop(&mut self) {
        let mut by_name = self.releases.by_name();
        if let Some(count) = by_name.get_mut(&self.lock_name) {
            *count -= 1;
            if *count == 0 {
                by_name.remove(&self.lock_name);
            }
        }
        drop(by_name);
        self.releases.all.fetch_sub(1, Ordering::Release);
        self.releases.answered.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_acquisition_waits_for_the_releases_of_its_resource_and_not_for_long() {
        let releases = Arc::<PendingReleases>::default();
        #[expect(clippy::disallowed_methods, reason = "virtual time")]
        let started = tokio::time::Instant::now();
        let (one, other) = (releases.begin("a"), releases.begin("a"));
        releases.wait_until_answered("b").await;
        assert_eq!(started.elapsed(), Duration::ZERO);
        let waits = Arc::clone(&releases);
        let waiting = tokio::spawn(async move { waits.wait_until_answered("a").await });
        drop(one);
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        drop(other);
        waiting.await.unwrap();
        assert_eq!(started.elapsed(), Duration::ZERO);
        let _silent = releases.begin("a");
        releases.wait_until_answered("a").await;
        assert_eq!(started.elapsed(), MAX_WAIT);
    }
}
