//! Retrying the removal of a waiter's entry after a node has failed to reply.
//!
//! If the node came back with the entry, it would reserve the lock for the departed waiter for a whole turn.

use core::time::Duration;

use crate::Timestamp;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// One waiter's entry at one node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
#[deprecated(since = "0.8.0", note = "misses a request that arrives late; use `EntryRequests`")]
pub struct EntryRemoval {
    is_listed: bool,
    has_failed: bool,
    /// When the list expires unless another waiter polls it.
    expiry: Option<Timestamp>,
}

impl EntryRemoval {
    /// The node has listed the entry.
    pub const fn entered(&mut self) {
        self.is_listed = true;
    }

    /// A request to remove the entry has ended, with or without a reply.
    pub const fn left(&mut self, has_reply: bool) {
        self.has_failed = !has_reply;
    }

    /// Returns the pause before the removal is retried, or `None` if no retry is needed. Call it once the
    /// wait has ended.
    pub fn retry(&mut self, now: Timestamp, list_ttl: Duration) -> Option<Duration> {
        let expiry = *self.expiry.get_or_insert(now + list_ttl);
        (self.is_listed && self.has_failed && now < expiry).then_some(RETRY_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_entry_is_removed_again_until_the_node_replies_or_the_list_expires() {
        let (mut removal, start, ttl) = (EntryRemoval::default(), Timestamp::ORIGIN, RETRY_INTERVAL * 8);
        removal.left(false);
        assert_eq!(removal.retry(start, ttl), None);
        removal.entered();
        assert_eq!([start, start + ttl].map(|now| removal.retry(now, ttl)), [Some(RETRY_INTERVAL), None]);
        removal.left(true);
        assert_eq!(removal.retry(start, ttl), None);
    }
}
