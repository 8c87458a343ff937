//! Waits for a value by reading it again, with a growing pause.

use std::time::Duration;

use super::SharedMemory;
use crate::memory::{Read, StoreError};
use crate::proto::Timestamp;

const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_secs(1);

impl SharedMemory {
    /// Waits until the key has a value, and returns it.
    ///
    /// It reads the value again after pauses that grow from 10 ms to 1 s. To limit the wait, use
    /// [`tokio::time::timeout`].
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn wait(&self, key: impl AsRef<str>) -> Result<Vec<u8>, StoreError> {
        let key = key.as_ref();
        let begun = self.clock.now();
        loop {
            if let Some(value) = self.get(key).await? {
                return Ok(value);
            }
            self.pause_in_wait(begun).await;
        }
    }

    /// Like [`wait`](Self::wait), until the key has another version than `after`. Returns its value and version.
    /// It can skip versions.
    ///
    /// # Errors
    /// [`StoreError`].
    pub async fn changed(
        &self,
        key: impl AsRef<str>,
        after: u64,
    ) -> Result<(Option<Vec<u8>>, u64), StoreError> {
        let key = key.as_ref();
        let begun = self.clock.now();
        loop {
            // Not only a larger version counts: that of a key which was forgotten begins again.
            match self.store.read(key, None).await? {
                Read::Value { value, version } if version != after => return Ok((Some(value), version)),
                Read::Missing { version } if version != after => return Ok((None, version)),
                _ => self.pause_in_wait(begun).await,
            }
        }
    }

    /// Pauses for a tenth of the time already waited, so that a wait ends at most that much too late.
    pub(in crate::memory) async fn pause_in_wait(&self, begun: Timestamp) {
        let waited = self.clock.now().since(begun);
        self.clock.sleep((waited / 10).clamp(MIN_PAUSE, MAX_PAUSE)).await;
    }
}
