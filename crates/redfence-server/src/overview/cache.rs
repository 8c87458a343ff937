//! Shares the result of a scan among all viewers.

use std::sync::Arc;
use std::time::Duration;

use redfence::Timestamp;
use redfence::lock::clock::{Clock, SystemClock};
use tokio::sync::{Mutex, watch};

/// A result is reused for this multiple of its scan's duration, so that scans run for at most a fifth of the
/// time.
const REUSE_FACTOR: u32 = 4;

/// How long a request waits for a scan if there is an earlier result.
const MAX_WAIT: Duration = Duration::from_millis(300);

type ScanResult<T> = Result<Arc<T>, String>;

pub(super) struct Cache<T> {
    clock: Arc<SystemClock>,
    /// When the next scan is due. It is locked while one runs.
    due: Arc<Mutex<Timestamp>>,
    latest: watch::Sender<Option<ScanResult<T>>>,
}

impl<T: Send + Sync + 'static> Cache<T> {
    pub(super) fn new() -> Self {
        Self {
            clock: Arc::default(),
            due: Arc::new(Mutex::new(Timestamp::ORIGIN)),
            latest: watch::Sender::default(),
        }
    }

    pub(super) async fn get(
        &self,
        scan: impl Future<Output = Result<T, String>> + Send + 'static,
    ) -> ScanResult<T> {
        let clock = Arc::clone(&self.clock);
        let latest = self.latest.clone();
        let started = self.clock.now();
        if let Some(mut due) = Arc::clone(&self.due).try_lock_owned().ok().filter(|due| **due <= started) {
            let scanning = tokio::spawn(async move {
                let result = scan.await.map(Arc::new);
                let now = clock.now();
                *due = now + now.since(started) * if result.is_ok() { REUSE_FACTOR } else { 1 };
                latest.send_replace(Some(result));
            });
            let _ = tokio::time::timeout(MAX_WAIT, scanning).await;
        }
        let result =
            self.latest.subscribe().wait_for(Option::is_some).await.ok().and_then(|latest| latest.clone());
        result.expect("this cache has a sender")
    }
}
