//! The true simulated time, and a clock for each host that can drift, jump and stop.
//!
//! turmoil gives all hosts the same exact time, so each host's clock is modelled here as a piecewise linear
//! function of that time.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use redfence::lock::clock::{Clock, SleepFuture};
use redfence_proto::Timestamp;

use super::Host;
use super::livelock::LivelockDetector;
use super::pause::PauseSwitch;

/// When all simulations begin: 2020-01-01, in microseconds since 1970.
pub(crate) const EPOCH_MICROS: u64 = 1_577_836_800_000_000;

/// A sleep recomputes its end at this interval, in case the clock has jumped or changed its rate.
const SLEEP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The production clock sleeps in slices of this many microseconds, because its timers stop while the machine
/// is suspended.
const SLEEP_SLICE_MICROS: u64 = 800_000;

/// The simulated time in microseconds since the start of the run, unaffected by clock faults.
#[derive(Clone, Default)]
pub(crate) struct TrueTime {
    /// The time at the end of the last simulation step.
    between_steps: Arc<AtomicU64>,
}

impl TrueTime {
    /// The current time. It can be read on a host or between two steps.
    pub(crate) fn now(&self) -> u64 {
        // While a runtime shuts down there is no current one, and turmoil would return real time.
        let in_runtime = tokio::runtime::Handle::try_current().is_ok();
        let host = in_runtime.then(turmoil::sim_elapsed).flatten();
        host.map_or_else(|| self.between_steps.load(Ordering::Relaxed), micros)
    }

    pub(super) fn set(&self, elapsed: Duration) {
        self.between_steps.store(micros(elapsed), Ordering::Relaxed);
    }
}

pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// A linear segment of a clock. At true time `from` it shows `reading`, and it gains `ppm` parts per million.
#[derive(Clone, Copy)]
struct Segment {
    from: u64,
    reading: i64,
    ppm: i64,
}

impl Segment {
    fn at(self, time: u64) -> i64 {
        let duration = i128::from(time.saturating_sub(self.from));
        let advance = duration * i128::from(1_000_000 + self.ppm) / 1_000_000;
        self.reading + i64::try_from(advance).unwrap_or(i64::MAX / 2)
    }

    /// The first true time at which the segment reaches `reading`, if it ever does.
    fn true_time_of(self, reading: i64) -> Option<u64> {
        let missing = i128::from(reading - self.reading);
        if missing <= 0 {
            return Some(self.from);
        }
        let rate = i128::from(1_000_000 + self.ppm);
        let duration = (rate > 0).then(|| (missing * 1_000_000 + rate - 1) / rate)?;
        u64::try_from(duration).ok().map(|duration| self.from + duration)
    }
}

/// One host's clock, in microseconds since the start of the run.
#[derive(Clone)]
pub(crate) struct HostClock {
    time: TrueTime,
    segments: Arc<Mutex<Vec<Segment>>>,
}

impl HostClock {
    pub(crate) fn new(time: &TrueTime, ppm: i64) -> Self {
        let segments = vec![Segment { from: 0, reading: 0, ppm }];
        Self { time: time.clone(), segments: Arc::new(Mutex::new(segments)) }
    }

    fn segments(&self) -> MutexGuard<'_, Vec<Segment>> {
        self.segments.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn now(&self) -> u64 {
        self.at(self.time.now())
    }

    /// The clock's reading at a past or future true time.
    pub(crate) fn at(&self, time: u64) -> u64 {
        let segments = self.segments();
        let segment = segments.iter().rev().find(|segment| segment.from <= time).or(segments.first());
        segment.map_or(0, |segment| u64::try_from(segment.at(time)).unwrap_or(0))
    }

    /// The first true time at which the clock reaches `reading`, or `u64::MAX` if it never does.
    pub(crate) fn true_time_of(&self, reading: u64) -> u64 {
        let reading = i64::try_from(reading).unwrap_or(i64::MAX);
        let segments = self.segments();
        for (index, segment) in segments.iter().enumerate() {
            let end = segments.get(index + 1).map_or(u64::MAX, |next| next.from);
            if let Some(time) = segment.true_time_of(reading).filter(|&time| time < end) {
                return time;
            }
        }
        u64::MAX
    }

    /// Sets the drift from now on, in parts per million. A positive value makes the clock fast.
    pub(crate) fn set_rate(&self, ppm: i64) {
        self.start_segment(|segment| segment.ppm = ppm);
    }

    /// Steps the clock forward or back.
    pub(crate) fn jump(&self, by_micros: i64) {
        self.start_segment(|segment| segment.reading += by_micros);
    }

    /// Stops the clock until this true time, like a clock that does not count a suspension.
    pub(crate) fn stop_until(&self, end: u64) {
        let mut before = 0;
        self.start_segment(|segment| {
            before = segment.ppm;
            segment.ppm = -1_000_000;
        });
        let mut segments = self.segments();
        if let Some(last) = segments.last().copied() {
            segments.push(Segment { from: end.max(last.from), reading: last.reading, ppm: before });
        }
    }

    /// Starts a new segment now, and discards those scheduled for later.
    fn start_segment(&self, change: impl FnOnce(&mut Segment)) {
        let now = self.time.now();
        let mut segments = self.segments();
        // A stopped clock continues at the rate with which it was going to resume.
        let planned = segments.last().map_or(0, |segment| segment.ppm);
        let current = segments.iter().rev().find(|segment| segment.from <= now).copied();
        segments.retain(|segment| segment.from <= now);
        let reading = current.map_or(0, |segment| segment.at(now));
        let mut next = Segment { from: now, reading, ppm: planned };
        change(&mut next);
        segments.push(next);
    }
}

impl fmt::Debug for HostClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HostClock")
    }
}

/// A worker's monotonic view of its host's clock. Sleeps do not return while the process is paused.
#[derive(Debug)]
pub(crate) struct WorkerClock {
    pub(crate) clock: HostClock,
    pub(crate) switch: PauseSwitch,
    host: Host,
    livelock_detector: LivelockDetector,
    latest: AtomicU64,
}

impl WorkerClock {
    pub(crate) fn new(
        host: Host,
        clock: HostClock,
        switch: PauseSwitch,
        livelock_detector: LivelockDetector,
    ) -> Self {
        Self { clock, switch, host, livelock_detector, latest: AtomicU64::new(0) }
    }
}

impl Clock for WorkerClock {
    fn now(&self) -> Timestamp {
        // A request that fails before it is sent leaves no log entry, but it reads the clock.
        self.livelock_detector.record_event(self.host, self.clock.time.now());
        let read = self.clock.now();
        let before = self.latest.fetch_max(read, Ordering::Relaxed);
        // The process may be paused right after any clock read.
        self.switch.may_pause(super::pause::PausePoint::ClockRead);
        Timestamp::from_micros(read.max(before))
    }

    fn unix_micros(&self) -> u64 {
        EPOCH_MICROS + self.clock.now()
    }

    fn sleep(&self, duration: Duration) -> SleepFuture {
        let (clock, switch) = (self.clock.clone(), self.switch.clone());
        let (started_at, wake_at) = (clock.time.now(), clock.now().saturating_add(micros(duration)));
        Box::pin(async move {
            loop {
                let remaining = clock.true_time_of(wake_at).saturating_sub(clock.time.now());
                if remaining == 0 {
                    break;
                }
                tokio::time::sleep(Duration::from_micros(remaining).min(SLEEP_POLL_INTERVAL)).await;
            }
            switch.wait_until_resumed().await;
            if let Some(remaining) = switch.remaining_at_suspension(started_at, clock.true_time_of(wake_at)) {
                tokio::time::sleep(Duration::from_micros(remaining.min(SLEEP_SLICE_MICROS))).await;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_read_and_inverted_through_drift_jumps_and_stops() {
        let time = TrueTime::default();
        let clock = HostClock::new(&time, 100_000);
        assert_eq!((clock.at(1_000), clock.true_time_of(1_100)), (1_100, 1_000));
        time.set(Duration::from_micros(1_000));
        clock.jump(500);
        assert_eq!((clock.now(), clock.at(2_000)), (1_600, 2_700));
        // A reading that a jump skips is reached at the time of the jump.
        assert_eq!(
            (clock.true_time_of(1_100), clock.true_time_of(1_300), clock.true_time_of(2_700)),
            (1_000, 1_000, 2_000)
        );
        clock.stop_until(3_000);
        assert_eq!((clock.at(2_999), clock.at(4_000), clock.true_time_of(2_700)), (1_600, 2_700, 4_000));
        clock.set_rate(0);
        assert_eq!(clock.at(4_000), 4_600, "a new rate ends a stop");
    }
}
