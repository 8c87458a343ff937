//! Shares the result of a scan among all viewers.

use std::sync::Arc;

use redfence::Timestamp;
use redfence::lock::clock::{Clock, SystemClock};
use tokio::sync::Mutex;

/// A result is used for this many times the duration of its scan, so scans run for at most a fifth of the time.
const REUSE: u32 = 4;

pub(super) struct Cache<T> {
    clock: SystemClock,
    latest: Mutex<Option<(Timestamp, Arc<T>)>>,
}

impl<T> Cache<T> {
    pub(super) fn new() -> Self {
        Self { clock: SystemClock::default(), latest: Mutex::default() }
    }

    pub(super) async fn get(&self, scan: impl Future<Output = Result<T, String>>) -> Result<Arc<T>, String> {
        let mut latest = self.latest.lock().await;
        let begun = self.clock.now();
        if let Some((_, value)) = latest.as_ref().filter(|(until, _)| begun < *until) {
            return Ok(Arc::clone(value));
        }
        let (value, now) = (Arc::new(scan.await?), self.clock.now());
        *latest = Some((now + now.since(begun) * REUSE, Arc::clone(&value)));
        Ok(value)
    }
}
