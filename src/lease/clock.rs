//! The library's sources of time and randomness, which tests and simulations can replace.

use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;

use crate::proto::{Owner, Timestamp};

/// A monotonic clock that, where the platform allows, also counts the time for which the machine is
/// suspended.
///
/// Keys keep expiring while a client's machine is suspended. If the client's clock stopped meanwhile,
/// it would rely on a lease that has already passed to another client.
///
/// [`SystemClock`] uses `CLOCK_BOOTTIME` on Linux and Android, `CLOCK_MONOTONIC` on Apple systems, and the
/// performance counter on Windows; all count suspended time. Elsewhere it uses the platform's monotonic clock,
/// which **may not count suspended time**. While a host pauses a virtual machine, all of its clocks may stop. In these cases,
/// only the fencing token protects the resource.
pub trait Clock: Send + Sync + fmt::Debug {
    /// Returns the current time, which must never be earlier than a previous result.
    fn now(&self) -> Timestamp;

    /// Returns the wall-clock time in microseconds since the Unix epoch. It is used for timestamps, and
    /// as a lower bound for tokens when nodes are bootstrapped.
    fn unix_micros(&self) -> u64;

    /// Sleeps for about `span`, as measured by this clock. Callers read [`now`](Self::now) afterwards,
    /// so waking early or late is safe.
    ///
    /// The default uses Tokio's timer. Override it if the clock runs at a different rate, counts
    /// suspended time, or can be stopped.
    fn sleep(&self, span: Duration) -> SleepFuture {
        Box::pin(tokio::time::sleep(span))
    }
}

/// Waits until `deadline`, or for ever without one.
pub(crate) async fn until(clock: &dyn Clock, deadline: Option<Timestamp>) {
    match deadline {
        Some(at) => clock.sleep(at.since(clock.now())).await,
        None => std::future::pending().await,
    }
}

/// The future that [`Clock::sleep`] returns.
pub type SleepFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A source of owner values and jitter. The default is [`SystemEntropy`]; a simulation supplies a
/// seeded one.
pub trait Entropy: Send + Sync + fmt::Debug {
    /// Generates an owner value. Values must be unique even without their lowest ten bits, in which a
    /// semaphore records its size. They should be [marked](Owner::marked), which distinguishes
    /// redfence's keys from other data.
    fn owner(&self) -> Owner;

    /// Generates a random number in `0.0..1.0`.
    fn chance(&self) -> f64;
}

/// Tokio's clock, which is virtual in a paused runtime.
#[cfg(test)]
#[derive(Debug)]
pub(crate) struct RuntimeClock(tokio::time::Instant);

#[cfg(test)]
impl RuntimeClock {
    #[expect(clippy::disallowed_methods, reason = "virtual time")]
    pub(crate) fn start() -> Arc<Self> {
        Arc::new(Self(tokio::time::Instant::now()))
    }
}

#[cfg(test)]
impl Clock for RuntimeClock {
    fn now(&self) -> Timestamp {
        Timestamp::ORIGIN + self.0.elapsed()
    }

    fn unix_micros(&self) -> u64 {
        self.now().as_micros()
    }
}

/// The operating system's clock. See [`Clock`] for its behavior on each platform.
#[derive(Debug, Default)]
pub struct SystemClock {
    latest: AtomicU64,
    suspensions: Arc<Suspensions>,
}

impl Clock for SystemClock {
    fn now(&self) -> Timestamp {
        let read = read_micros();
        // Kernels and hypervisors have bugs: time that runs backwards would lengthen a lease.
        let before = self.latest.fetch_max(read, Ordering::AcqRel);
        Timestamp::from_micros(read.max(before))
    }

    #[expect(clippy::disallowed_methods, reason = "the one place that reads the wall clock")]
    fn unix_micros(&self) -> u64 {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
    }

    fn sleep(&self, span: Duration) -> SleepFuture {
        Box::pin(sleep(span, read_micros, Arc::clone(&self.suspensions)))
    }
}

/// How often the clock is checked for a suspension.
const CHECK_INTERVAL: Duration = Duration::from_millis(800);

/// A timer that is later than this indicates a suspension.
const TIMER_TOLERANCE: Duration = Duration::from_millis(10);

/// The runtime's timers stop while the machine is suspended, and this clock does not. One task detects that,
/// and wakes all long sleeps.
#[derive(Debug, Default)]
struct Suspensions {
    watched: AtomicBool,
    resumed: Notify,
}

/// Held by the detecting task. If that ends, as with its runtime, the sleepers wake and start another.
struct Detector(Arc<Suspensions>);

impl Drop for Detector {
    fn drop(&mut self) {
        self.0.watched.store(false, Ordering::Release);
        self.0.resumed.notify_waiters();
    }
}

impl Suspensions {
    fn watch(self: &Arc<Self>, read: impl Fn() -> u64 + Send + 'static) {
        if self.watched.swap(true, Ordering::AcqRel) {
            return;
        }
        let watch = Detector(Arc::clone(self));
        tokio::spawn(async move {
            // Run until the clock and all its sleeps are dropped.
            while Arc::strong_count(&watch.0) > 1 {
                let before = read();
                tokio::time::sleep(CHECK_INTERVAL).await;
                if Duration::from_micros(read().saturating_sub(before)) > CHECK_INTERVAL + TIMER_TOLERANCE {
                    watch.0.resumed.notify_waiters();
                }
            }
        });
    }
}

/// Sleeps by this clock. A suspension is noticed within a second after its end.
async fn sleep(
    span: Duration,
    read: impl Fn() -> u64 + Clone + Send + 'static,
    suspensions: Arc<Suspensions>,
) {
    let until = read().saturating_add(u64::try_from(span.as_micros()).unwrap_or(u64::MAX));
    loop {
        // Register before reading the clock, so that no suspension is missed.
        let suspended = suspensions.resumed.notified();
        let left = Duration::from_micros(until.saturating_sub(read()));
        if left <= CHECK_INTERVAL {
            return tokio::time::sleep(left).await;
        }
        suspensions.watch(read.clone());
        tokio::select! {
            biased;
            () = tokio::time::sleep(left) => return,
            () = suspended => {}
        }
    }
}

#[cfg(unix)]
fn read_micros() -> u64 {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    const CLOCK: rustix::time::ClockId = rustix::time::ClockId::Boottime;
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    const CLOCK: rustix::time::ClockId = rustix::time::ClockId::Monotonic;
    let time = rustix::time::clock_gettime(CLOCK);
    let seconds = u64::try_from(time.tv_sec);
    let nanos = u64::try_from(time.tv_nsec);
    seconds.unwrap_or(0).saturating_mul(1_000_000).saturating_add(nanos.unwrap_or(0) / 1_000)
}

#[cfg(not(unix))]
#[expect(clippy::disallowed_methods, reason = "the one place that reads a clock")]
fn read_micros() -> u64 {
    use std::sync::OnceLock;
    use std::time::Instant;
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    let now = Instant::now();
    u64::try_from(now.duration_since(*ORIGIN.get_or_init(|| now)).as_micros()).unwrap_or(u64::MAX)
}

/// Generates owner values with the operating system's random number generator.
#[derive(Debug)]
pub struct SystemEntropy {
    jitter: Mutex<fastrand::Rng>,
}

impl Default for SystemEntropy {
    #[expect(clippy::disallowed_methods, reason = "the one source of chance")]
    fn default() -> Self {
        Self { jitter: Mutex::new(fastrand::Rng::new()) }
    }
}

/// 122 random bits that no two calls share, on this machine or on any other.
#[expect(clippy::disallowed_methods, reason = "the one source of chance")]
pub(crate) fn random_bits() -> u128 {
    uuid::Uuid::new_v4().as_u128()
}

impl Entropy for SystemEntropy {
    fn owner(&self) -> Owner {
        Owner::from_bits(random_bits()).marked(crate::proto::redlock::Mode::Fenced)
    }

    fn chance(&self) -> f64 {
        self.jitter.lock().map_or(0.5, |mut rng| rng.f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn the_clock_never_runs_backwards_even_if_the_kernel_does() {
        let clock = SystemClock::default();
        let ahead = read_micros() + 5_000_000;
        clock.latest.store(ahead, Ordering::Release);
        assert_eq!(clock.now(), Timestamp::from_micros(ahead));
        assert!(clock.unix_micros() > 1_600_000_000_000_000);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_soon_after_the_machine_wakes_up() {
        let second = 1_000_000;
        #[expect(clippy::disallowed_methods, reason = "virtual time")]
        let started = tokio::time::Instant::now();
        let timer = move || u64::try_from(started.elapsed().as_micros()).unwrap();
        // Suspended for 20 seconds after the first two: the timers do not count these.
        let clock = move || timer() + if timer() >= 2 * second { 20 * second } else { 0 };
        let suspensions = Arc::<Suspensions>::default();
        sleep(Duration::from_secs(10), clock, Arc::clone(&suspensions)).await;
        let waited = started.elapsed();
        assert!((Duration::from_secs(2)..=Duration::from_secs(3)).contains(&waited), "{waited:?}");
        sleep(Duration::from_millis(3), clock, Arc::clone(&suspensions)).await;
        assert!(started.elapsed() <= waited + Duration::from_millis(5));
        // The detecting task ends after the clock is dropped.
        let gone = Arc::downgrade(&suspensions);
        drop(suspensions);
        tokio::time::sleep(2 * CHECK_INTERVAL).await;
        assert_eq!(gone.strong_count(), 0);
    }

    #[test]
    fn suspensions_are_still_detected_after_the_first_runtime_has_ended() {
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let suspensions = Arc::<Suspensions>::default();
        let wait = || sleep(CHECK_INTERVAL * 100, read_micros, Arc::clone(&suspensions));
        let first = runtime();
        first.block_on(async { tokio::time::timeout(Duration::from_millis(1), wait()).await.unwrap_err() });
        assert!(suspensions.watched.load(Ordering::Acquire));
        drop(first);
        assert!(!suspensions.watched.load(Ordering::Acquire));
        runtime().block_on(async {
            tokio::time::timeout(Duration::from_millis(1), wait()).await.unwrap_err();
            assert!(suspensions.watched.load(Ordering::Acquire));
        });
    }

    #[test]
    fn no_two_owner_values_are_equal() {
        // B48: two holders shared a caller-set owner value, so each could free the other.
        let entropy = SystemEntropy::default();
        let drawn: HashSet<_> = (0..10_000).map(|_| entropy.owner()).collect();
        assert_eq!(drawn.len(), 10_000);
        assert!((0..1_000).all(|_| (0.0..1.0).contains(&entropy.chance())));
    }
}
