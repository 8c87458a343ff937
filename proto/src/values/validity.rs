//! TTLs, the drift allowance, and the validity of a lease.

use core::fmt;
use core::time::Duration;

use super::time::Timestamp;

/// Time to live of a lock key at a node, in whole milliseconds, at least 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ttl(u64);

impl Ttl {
    /// The shortest TTL: one millisecond.
    pub const MIN: Self = Self(1);

    /// The longest TTL: about 24 days. Long work takes a short TTL and extends it.
    pub const MAX: Self = Self(i32::MAX as u64);

    /// A TTL of `millis` milliseconds; `None` for zero and for more than [`Ttl::MAX`].
    pub const fn from_millis(millis: u64) -> Option<Self> {
        if millis == 0 || millis > Self::MAX.0 { None } else { Some(Self(millis)) }
    }

    /// A TTL of `span`, if it is a whole number of milliseconds within the bounds of
    /// [`Ttl::from_millis`].
    pub fn from_duration(span: Duration) -> Option<Self> {
        if !span.subsec_nanos().is_multiple_of(1_000_000) {
            return None;
        }
        Self::from_millis(u64::try_from(span.as_millis()).ok()?)
    }

    /// The TTL in milliseconds.
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// The TTL as a duration.
    pub const fn as_duration(self) -> Duration {
        Duration::from_millis(self.0)
    }
}

impl fmt::Display for Ttl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms", self.0)
    }
}

/// The allowance for clock drift: a share of the TTL plus a constant.
///
/// The default is 16% of the TTL plus 2 ms, since Redis expires keys with a granularity of about a millisecond. It
/// covers a node's and a client's error together (`R4` in `proto/safety.md`): chrony changes a clock's rate by up to
/// a twelfth, so a slow client can measure 11/13 of what a fast node does. Tokens do not depend on it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Drift {
    /// Relative clock error in parts per million of the TTL.
    pub rate_ppm: u32,
    /// The constant part of the allowance.
    pub fixed: Duration,
}

impl Drift {
    /// No allowance: for models only.
    pub const NONE: Self = Self { rate_ppm: 0, fixed: Duration::ZERO };

    /// The margin to take off a TTL, rounded up to a microsecond.
    pub const fn margin(self, ttl: Ttl) -> Duration {
        // A TTL has 31 bits, so the product fits.
        let share = (ttl.as_millis() * self.rate_ppm as u64).div_ceil(1_000);
        Duration::from_micros(share).saturating_add(self.fixed)
    }

    /// The part of a TTL that is left at a node with an accurate clock, when this much validity is. It omits the
    /// constant part of the allowance.
    pub fn ttl_left(self, validity: Duration) -> Duration {
        let valid_ppm = 1_000_000u32.saturating_sub(self.rate_ppm).max(1);
        validity.saturating_mul(1_000_000) / valid_ppm
    }

    /// The shortest TTL that leaves validity, in whole milliseconds.
    pub fn min_ttl(self) -> Duration {
        let valid_share = 1.0 - f64::from(self.rate_ppm).min(999_999.0) / 1e6;
        // The margin of this TTL is as long as the TTL itself.
        let break_even_millis = self.fixed.as_secs_f64() * 1e3 / valid_share;
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        Duration::from_millis(break_even_millis.ceil() as u64 + 1)
    }
}

impl Default for Drift {
    fn default() -> Self {
        Self { rate_ppm: 160_000, fixed: Duration::from_millis(2) }
    }
}

/// The end of a lease's validity: `start + TTL - drift`.
///
/// `start` is when this attempt (or this extension) *began*, before any node was asked; so what is
/// left at `now` is TTL - elapsed - drift, the Redis page's `MIN_VALIDITY` (`R3`). A margin above
/// the TTL leaves `start` itself: no validity.
pub fn valid_until(start: Timestamp, ttl: Ttl, drift: Drift) -> Timestamp {
    start + ttl.as_duration().saturating_sub(drift.margin(ttl))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_margin_covers_a_fast_node_beside_a_slow_client() {
        let ttl = Ttl::from_millis(13_000).unwrap();
        let until = valid_until(Timestamp::from_millis(5), ttl, Drift::default());
        assert_eq!(until, Timestamp::from_millis(10_923));
        // The key expires after 12 s, of which the client has measured 11.
        assert!(until < Timestamp::from_millis(5 + 11_000));
    }

    #[test]
    fn validity_tells_how_much_of_a_ttl_is_left() {
        assert_eq!(Drift::default().ttl_left(Duration::from_millis(8_400)), Duration::from_secs(10));
        assert_eq!(Drift::NONE.ttl_left(Duration::from_secs(3)), Duration::from_secs(3));
    }

    #[test]
    fn tiny_ttls_leave_nothing_and_never_underflow() {
        // B18: a tiny TTL underflowed an unsigned number and panicked.
        for millis in [1, 2, 3] {
            let start = Timestamp::from_millis(7);
            let ttl = Ttl::from_millis(millis).unwrap();
            let left = valid_until(start, ttl, Drift::default()).since(start);
            assert!(left < ttl.as_duration(), "{left:?} of {ttl}");
        }
        assert_eq!(Ttl::from_millis(0), None);
        assert_eq!(Ttl::from_millis(u64::MAX), None);
    }

    #[test]
    fn the_shortest_ttl_leaves_validity_and_a_shorter_one_does_not() {
        let micros = Duration::from_micros;
        for (rate_ppm, fixed) in [(10_000, micros(2_000)), (0, micros(1)), (250_000, micros(30_500))] {
            let drift = Drift { rate_ppm, fixed };
            let min = Ttl::from_duration(drift.min_ttl()).unwrap();
            assert!(drift.margin(min) < min.as_duration(), "{drift:?}: {min}");
            let shorter = Ttl::from_millis(min.as_millis() - 2);
            assert!(shorter.is_none_or(|ttl| drift.margin(ttl) >= ttl.as_duration()), "{drift:?}: {min}");
        }
        assert_eq!(Drift::NONE.min_ttl(), Duration::from_millis(1));
    }

    #[test]
    fn a_ttl_is_whole_milliseconds_or_refused() {
        // B21: fractional timeouts were silently truncated.
        assert_eq!(Ttl::from_duration(Duration::from_millis(1_500)), Ttl::from_millis(1_500));
        assert_eq!(Ttl::from_duration(Duration::from_micros(1_500)), None);
        assert_eq!(Ttl::from_duration(Duration::from_micros(999)), None);
        assert_eq!(Ttl::from_duration(Duration::MAX), None);
    }
}
