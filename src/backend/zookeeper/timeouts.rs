//! Maps TTLs to session timeouts.
//!
//! Each session is a connection, and a server accepts 60 from one address by default. TTLs are therefore
//! rounded up to a few classes. A session then outlives the TTL of its locks, which delays only the
//! expiry of a dead process's locks.

use std::time::Duration;

use crate::proto::Ttl;

/// The classes from 10 ms to 100 ms, which repeat for each power of ten. Neighbors differ by at most half.
const BASE_CLASSES_MS: [u64; 7] = [10, 15, 20, 30, 40, 60, 80];

/// The longest timeout that the protocol can express.
const MAX_SESSION_TIMEOUT: Duration = Duration::from_millis(i32::MAX as u64);

/// The session timeout to request for a TTL.
pub(super) fn class(ttl: Duration) -> Duration {
    let classes = (0..8).flat_map(|power| BASE_CLASSES_MS.map(|step| step * 10_u64.pow(power)));
    classes.map(Duration::from_millis).find(|class| *class >= ttl).unwrap_or(MAX_SESSION_TIMEOUT)
}

/// How long a member may be silent before the session moves to another. `None` if the client's default,
/// two fifths of the session timeout, is shorter.
///
/// A holder has over a fifth of its TTL to renew, and the client may try the silent member a second time.
/// The upper bound allows for a server that grants far less than `class`.
pub(super) fn connection(class: Duration, node_timeout: Duration) -> Option<Duration> {
    let timeout = (class / 10).clamp(Duration::from_secs(1), Duration::from_secs(3)).max(node_timeout);
    (timeout < class * 2 / 5).then_some(timeout)
}

/// The default time between automatic extensions.
///
/// A lease is valid for only half of its TTL. What is left after this interval must cover an election, or a dead
/// connection and the three round trips that the client then needs. By default, a server grants at most 40 s.
pub(crate) fn extend_interval(ttl: Ttl) -> Duration {
    (ttl.as_duration() / 12).clamp(Duration::from_millis(1), Duration::from_secs(3))
}

/// The timeout of a session. The server moves the requested one into its configured range.
#[derive(Clone, Copy, Debug)]
pub(super) struct Negotiated {
    pub(super) requested: Duration,
    pub(super) agreed: Duration,
}

impl Negotiated {
    /// Whether a new session of this class would get the same timeout.
    pub(super) fn serves(self, class: Duration) -> bool {
        let Self { requested, agreed } = self;
        class == requested
            || (requested > agreed && class >= agreed)
            || (requested < agreed && class <= agreed)
    }

    /// The TTL granted to a lock of this session. It never exceeds the session's timeout.
    pub(super) fn granted(self, ttl: Duration) -> Duration {
        let is_raised_to_minimum = self.requested < self.agreed;
        if is_raised_to_minimum { self.agreed } else { ttl.min(self.agreed) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// The reply of a server with the default limits.
    fn negotiate(ttl: Duration) -> Negotiated {
        Negotiated { requested: class(ttl), agreed: class(ttl).clamp(ms(4_000), ms(40_000)) }
    }

    #[test]
    fn a_lock_is_extended_early() {
        let interval = |millis| extend_interval(Ttl::from_duration(ms(millis)).unwrap());
        assert_eq!(interval(12_000), ms(1_000));
        assert_eq!(interval(600_000), ms(3_000));
    }

    #[test]
    fn a_class_covers_its_ttl_and_exceeds_it_by_at_most_half() {
        for ttl in (10..200_000).step_by(7).map(ms) {
            assert!(ttl <= class(ttl) && class(ttl) <= ttl * 3 / 2, "{ttl:?}: {:?}", class(ttl));
        }
        assert!(class(Ttl::MAX.as_duration()) >= Ttl::MAX.as_duration());
        let classes: BTreeSet<_> = (4_000..=40_000).map(|ttl| class(ms(ttl)).as_secs()).collect();
        assert_eq!(Vec::from_iter(classes), [4, 6, 8, 10, 15, 20, 30, 40]);
    }

    #[test]
    fn a_shared_session_has_the_timeout_of_a_new_one_and_grants_no_more() {
        let ttls = [500, 3_000, 3_500, 4_000, 4_001, 10_000, 30_001, 40_000, 40_001, 300_000].map(ms);
        for (open, ttl) in ttls.iter().flat_map(|first| ttls.map(|ttl| (negotiate(*first), ttl))) {
            if open.serves(class(ttl)) {
                assert_eq!(open.agreed, negotiate(ttl).agreed, "{open:?}, {ttl:?}");
                assert!(
                    (ttl.min(open.agreed)..=open.agreed).contains(&open.granted(ttl)),
                    "{open:?}, {ttl:?}"
                );
            }
        }
        assert!(negotiate(ms(300_000)).serves(class(ms(50_000))));
        assert!(negotiate(ms(500)).serves(class(ms(3_000))));
        assert_eq!(negotiate(ms(4_001)).granted(ms(4_001)), ms(4_001));
    }
}
