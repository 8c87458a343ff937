//! Backoff with jitter. The host supplies the random numbers.

use core::time::Duration;

/// Delays between attempts: they double from `initial` to `max`, and each is drawn from its upper
/// half.
///
/// The random part (`R13`) keeps contenders from splitting the vote over and over (Redis page,
/// "retry on failure").
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Backoff {
    /// Upper bound of the first delay.
    pub initial: Duration,
    /// Upper bound of every delay.
    pub max: Duration,
}

impl Backoff {
    /// The delay after attempt number `attempt`, counted from 0. `jitter` is a random number in 0..1.
    pub fn delay(self, attempt: u32, jitter: f64) -> Duration {
        let doublings = attempt.min(20);
        let upper_bound = self.initial.saturating_mul(1 << doublings).min(self.max);
        let half = upper_bound / 2;
        // `max` and `min`, not `clamp`: they turn a NaN into a number.
        #[allow(clippy::manual_clamp)]
        half.saturating_add(half.mul_f64(jitter.max(0.0).min(1.0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_bound_and_keep_half_of_it() {
        let backoff = Backoff { initial: Duration::from_millis(10), max: Duration::from_millis(35) };
        let bounds: Vec<_> = (0..4).map(|n| backoff.delay(n, 1.0).as_millis()).collect();
        assert_eq!(bounds, [10, 20, 35, 35]);
        assert_eq!(backoff.delay(1, 0.0), Duration::from_millis(10));
        let forever = Backoff { initial: Duration::MAX, max: Duration::MAX };
        for jitter in [f64::NAN, f64::NEG_INFINITY, -0.0, 0.5, 1.0, f64::INFINITY] {
            assert!(forever.delay(3, jitter) >= Duration::MAX / 2, "chance {jitter}");
        }
        assert_eq!(backoff.delay(u32::MAX, 7.0), Duration::from_millis(35));
    }
}
