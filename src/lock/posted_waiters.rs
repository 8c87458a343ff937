//! A server has one entry in a lock's wait list, whatever number of its clients wait. It lists them all here, for
//! operators. Only Redis nodes keep these lists, and no lock decision depends on them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::handle::DistributedLock;

impl DistributedLock {
    /// Stores a server's list for `ttl`. An empty one removes it.
    #[doc(hidden)]
    pub async fn post_waiters(&self, server: &str, text: &str, ttl: Duration) {
        self.inner.backend.post_waiters(server, text, ttl).await;
    }

    /// The lists of all servers, by their names.
    #[doc(hidden)]
    pub async fn posted_waiters(&self) -> BTreeMap<String, String> {
        self.inner.backend.posted_waiters().await
    }
}
