//! How often `run` extends its lock.

use std::time::Duration;

use crate::nodes::Service;

/// A ZooKeeper server grants at most 40 s by default, whatever the TTL.
const MAX_INTERVAL: Duration = Duration::from_secs(3);

/// The extension interval, or `None` for the library's default. On ZooKeeper, a lease is valid for only two
/// thirds of the TTL. The default would extend it only a ninth of the TTL before the command's grace period,
/// and a leader election can take longer.
pub(super) fn interval(backend: Option<&str>, ttl: Duration) -> Option<Duration> {
    matches!(Service::parse(backend?), Ok(Service::ZooKeeper(_)))
        .then(|| (ttl / 12).clamp(Duration::from_millis(1), MAX_INTERVAL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lock_on_zookeeper_is_extended_early() {
        let seconds =
            |backend, ttl| interval(backend, Duration::from_secs(ttl)).map(|length| length.as_secs());
        assert_eq!([12, 600].map(|ttl| seconds(Some("zookeeper://a"), ttl)), [Some(1), Some(3)]);
        assert_eq!([None, Some("etcd://a:1")].map(|backend| seconds(backend, 12)), [None, None]);
    }
}
