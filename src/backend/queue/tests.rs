//! Tests the driver against a scripted service, in virtual time.

#![allow(clippy::disallowed_methods, reason = "virtual time of a paused runtime")]

use std::assert_matches;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::backend::{AcquireOptions, LatestError};
use crate::lease::Label;
use crate::lease::clock::{SleepFuture, SystemEntropy};
use crate::lease::error::ExtendError;
use crate::lease::recorder::{QueueStep, SessionStep};
use crate::lock::{LockGuard, LostReason, ReleaseOutcome};
use crate::proto::FencingToken;
use crate::proto::queue::{Enqueued, Liveness};
use crate::proto::redlock::AutoExtend;
use redfence_testing::QueuedAcquisitionReplay;

const TTL: Duration = Duration::from_secs(10);

/// How long the scripted service takes to add an entry, and to time out.
const ENTER_LATENCY: Duration = Duration::from_millis(100);
const NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// How often a sleeping timer reads the clock, as the timers of `SystemClock` do.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(800);

/// More sleeps of no length than this show a loop that never waits. Virtual time would stand still, and the test hang.
const MAX_EMPTY_SLEEPS: u32 = 10_000;

/// Asserts that `expected` has passed since `since`, to the millisecond that timers round up to.
#[track_caller]
fn assert_took(since: Instant, expected: Duration) {
    let took = since.elapsed();
    assert!((expected..=expected + Duration::from_millis(1)).contains(&took), "{took:?}, not {expected:?}");
}

/// Tokio's paused clock, with simulated suspends.
#[derive(Clone, Debug)]
struct VirtualClock {
    origin: Instant,
    /// Seconds for which the machine was suspended. Timers do not count them.
    suspended: Arc<AtomicU64>,
    empty_sleeps: Arc<AtomicU32>,
}

impl Clock for VirtualClock {
    fn now(&self) -> Timestamp {
        let suspended = Duration::from_secs(self.suspended.load(Ordering::Relaxed));
        Timestamp::ORIGIN + self.origin.elapsed() + suspended
    }

    fn sleep(&self, span: Duration) -> SleepFuture {
        if span.is_zero() {
            let earlier = self.empty_sleeps.fetch_add(1, Ordering::Relaxed);
            assert!(earlier < MAX_EMPTY_SLEEPS, "a task spins at {:?}, instead of waiting", self.now());
        }
        let (clock, until) = (self.clone(), self.now() + span);
        Box::pin(async move {
            while clock.now() < until {
                sleep(until.since(clock.now()).min(CLOCK_CHECK_INTERVAL)).await;
            }
        })
    }

    fn unix_micros(&self) -> u64 {
        self.now().as_micros()
    }
}

/// Controls the service's behavior, and counts its requests.
#[derive(Debug, Default)]
struct Script {
    /// A new entry waits until `first` is notified.
    queued: bool,
    first: Notify,
    gone: Notify,
    /// Requests get no answer.
    silent: Mutex<bool>,
    entered: AtomicU32,
    renewed: AtomicU32,
    left: AtomicU32,
}

#[derive(Clone, Debug)]
struct ScriptedService(Arc<Script>);

impl ScriptedService {
    /// Succeeds, or times out if the service is silent.
    async fn reply(&self, limit: Duration) -> Result<(), QueueError> {
        if !*self.0.silent.lock().unwrap() {
            return Ok(());
        }
        sleep(limit.min(NODE_TIMEOUT)).await;
        Err(QueueError::Failed(Report::default()))
    }
}

impl Service for ScriptedService {
    type Contender = Self;

    async fn list(&self) -> Result<Vec<(String, Inspection)>, NodeError> {
        Ok(Vec::new())
    }

    fn contender(&self, _: &str, _: Owner, _: Ttl) -> Self {
        self.clone()
    }

    fn endpoints(&self) -> Vec<String> {
        vec!["scripted".to_owned()]
    }

    async fn inspect(&self, _: &str, _: Duration) -> Result<Inspection, NodeError> {
        unreachable!("not asked")
    }

    async fn evict(&self, _: &str, _: Owner) -> Result<bool, NodeError> {
        unreachable!("not asked")
    }

    async fn prolong(&self, _: &str, _: Owner, _: Ttl) -> ExtendOutcome {
        unreachable!("not asked")
    }
}

impl Contender for ScriptedService {
    const SERVICE: &'static str = "scripted";
    const LIVENESS: Liveness = Liveness::Lease;

    async fn write_label(&self, _: &Label) {}

    async fn enter(&self, _: WaitMode, limit: Duration) -> Result<Option<Enqueued>, QueueError> {
        self.0.entered.fetch_add(1, Ordering::Relaxed);
        self.reply(limit).await?;
        sleep(ENTER_LATENCY).await;
        Ok(Some(Enqueued { token: FencingToken::from_wire(7), granted: TTL, first: !self.0.queued }))
    }

    async fn wait_until_first(&self) -> Result<(), QueueError> {
        tokio::select! {
            biased;
            () = self.0.gone.notified() => Err(QueueError::Gone),
            () = self.0.first.notified() => Ok(()),
        }
    }

    async fn renew(&self, limit: Duration) -> Result<(), QueueError> {
        self.reply(limit).await?;
        self.0.renewed.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    async fn wait_until_gone(&self) {
        self.0.gone.notified().await;
    }

    async fn leave(&self) -> Result<bool, QueueError> {
        self.reply(Duration::MAX).await?;
        self.0.left.fetch_add(1, Ordering::Relaxed);
        Ok(true)
    }

    async fn clean_up(&self) {}
}

/// Replays each state machine's inputs as they are recorded.
#[derive(Debug, Default)]
struct ReplayRecorder(QueuedAcquisitionReplay);

impl Recorder for ReplayRecorder {
    fn record_session(&self, _: Owner, step: SessionStep<'_>) {
        panic!("no session of Redis nodes: {step:?}");
    }

    fn record_queue(&self, owner: Owner, step: QueueStep<'_>) {
        match step {
            QueueStep::Start { config, now, .. } => self.0.start(owner, config, now),
            QueueStep::Input { now, input } => self.0.input(owner, now, input),
            QueueStep::Outputs(outputs) => self.0.outputs(owner, outputs),
        }
    }
}

struct Fixture {
    script: Arc<Script>,
    clock: VirtualClock,
    replay: Arc<ReplayRecorder>,
    locks: Arc<Queue<ScriptedService>>,
}

impl Fixture {
    fn new(queued: bool) -> Self {
        let script = Arc::new(Script { queued, ..Script::default() });
        let replay = Arc::new(ReplayRecorder::default());
        let recorder: Arc<dyn Recorder> = Arc::clone(&replay) as _;
        let clock =
            VirtualClock { origin: Instant::now(), suspended: Arc::default(), empty_sleeps: Arc::default() };
        let settings = Settings {
            recorder: Some(recorder),
            mutants: Mutants::NONE,
            drift: Drift::default(),
            prefix: String::new(),
            clock: Arc::new(clock.clone()),
            entropy: Arc::new(SystemEntropy::default()),
            capabilities: Capabilities {
                fair: true,
                native_token: true,
                fixed_ttl: false,
                extend_by_owner: false,
                min_ttl: Duration::from_millis(1),
            },
        };
        let locks = Arc::new(Queue::new(ScriptedService(Arc::clone(&script)), settings));
        Self { script, clock, replay, locks }
    }

    async fn acquire(&self, extend: bool, wait: Wait) -> Result<LockGuard, AcquireError> {
        let auto = AutoExtend { interval: TTL / 3, max_hold: TTL * 10 };
        let ttl = Ttl::from_duration(TTL).unwrap();
        let options = AcquireOptions {
            max_attempts: None,
            backoff: super::RETRY_BACKOFF,
            size: None,
            initial_ttl: None,
            lock_name: "a".to_owned(),
            ttl,
            extend: extend.then_some(auto),
            deadline: None,
            latest_error: LatestError::default(),
            label: None,
            labels_attempts: false,
            role: None,
        };
        self.locks.attempt(&options, wait).await.map(LockGuard::new)
    }

    fn silence(&self, on: bool) {
        *self.script.silent.lock().unwrap() = on;
    }

    fn removals(&self) -> u32 {
        self.script.left.load(Ordering::Relaxed)
    }

    async fn drained(&self) {
        timeout(TTL * 20, self.locks.drain()).await.expect("something goes on for ever");
    }
}

/// Every test ends by checking that a replay of the recorded inputs gave the same outputs.
impl Drop for Fixture {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let (acquisitions, inputs) = self.replay.0.conclude();
            assert!(acquisitions > 0 && inputs > 0, "nothing was recorded");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_on_a_silent_service_expires_at_its_local_deadline() {
    let fixture = Fixture::new(false);
    let guard = fixture.acquire(true, Wait::No).await.unwrap();
    sleep(TTL * 2).await;
    assert!(guard.is_held(), "it is renewed");
    fixture.silence(true);
    let (since, left) = (Instant::now(), guard.remaining());
    assert_eq!(guard.lost().await, LostReason::Expired);
    assert!(left < TTL, "{left:?}");
    assert_took(since, left);
    // An expired lease stays lost when the service returns.
    fixture.silence(false);
    sleep(TTL).await;
    assert!(!guard.is_held());
    drop(guard);
    fixture.drained().await;
    assert_eq!(fixture.removals(), 1);
}

#[tokio::test(start_paused = true)]
async fn validity_counts_from_before_a_renewal_was_sent() {
    let fixture = Fixture::new(false);
    let guard = fixture.acquire(false, Wait::No).await.unwrap();
    assert!(guard.remaining() < TTL * 84 / 100 - Duration::from_millis(100), "entering took 100ms");
    sleep(TTL / 2).await;
    let left = guard.extend(TTL).await.unwrap();
    assert!(left > TTL * 8 / 10 && left < TTL * 84 / 100, "{left:?}");
    let longer = guard.extend(TTL * 2).await.unwrap_err();
    assert_matches!(longer, ExtendError::Config(ConfigError::TtlFixed { .. }));
    fixture.silence(true);
    let silent = guard.extend(TTL).await.unwrap_err();
    assert_matches!(silent, ExtendError::NoQuorum { remaining, .. } if remaining > TTL / 2);
    assert!(guard.is_held(), "what was promised before still holds");
}

#[tokio::test(start_paused = true)]
async fn without_extension_the_entry_is_removed_when_its_ttl_ends() {
    let fixture = Fixture::new(false);
    let guard = fixture.acquire(false, Wait::No).await.unwrap();
    assert_eq!(guard.lost().await, LostReason::Expired);
    assert_eq!(fixture.removals(), 0, "the TTL is longer than validity");
    sleep(TTL / 5).await;
    assert_eq!((fixture.removals(), fixture.script.renewed.load(Ordering::Relaxed)), (1, 0));
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
}

#[tokio::test(start_paused = true)]
async fn a_caller_cancelled_while_enqueuing_leaves_no_entry() {
    let fixture = Fixture::new(false);
    let acquiring = fixture.acquire(true, Wait::Forever);
    assert!(timeout(Duration::from_millis(50), acquiring).await.is_err());
    fixture.drained().await;
    assert_eq!((fixture.script.entered.load(Ordering::Relaxed), fixture.removals()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_waiter_renews_so_that_waiting_does_not_use_up_its_validity() {
    let fixture = Fixture::new(true);
    let waiting = async { fixture.acquire(false, Wait::Forever).await.unwrap() };
    let become_first = async {
        sleep(TTL * 3).await;
        fixture.script.first.notify_one();
    };
    let (guard, ()) = tokio::join!(waiting, become_first);
    assert!(fixture.script.renewed.load(Ordering::Relaxed) >= 8);
    assert!(guard.remaining() > TTL / 2, "{:?}", guard.remaining());
}

#[tokio::test(start_paused = true)]
async fn b84_a_waiter_whose_entry_is_gone_gets_an_error_and_no_lock() {
    let fixture = Fixture::new(true);
    let gone = async {
        sleep(Duration::from_secs(1)).await;
        fixture.script.gone.notify_one();
        // The entry is gone, so this must not grant the lock.
        fixture.script.first.notify_one();
    };
    let (acquired, ()) = tokio::join!(fixture.acquire(false, Wait::Forever), gone);
    assert_matches!(acquired, Err(AcquireError::PlaceLost { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_first_entry_without_a_confirmed_keep_alive_gets_no_lock() {
    // B82: the entry becomes first, but no keep-alive has been confirmed for a whole TTL.
    let fixture = Fixture::new(true);
    let become_first = async {
        sleep(Duration::from_secs(1)).await;
        fixture.silence(true);
        sleep(TTL).await;
        fixture.script.first.notify_one();
    };
    let (acquired, ()) = tokio::join!(fixture.acquire(false, Wait::Forever), become_first);
    assert_matches!(acquired, Err(AcquireError::NoQuorum { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_timeout_distinguishes_contention_from_an_outage() {
    let fixture = Fixture::new(true);
    let since = Instant::now();
    let held = fixture.acquire(false, Wait::AtMost(TTL)).await.unwrap_err();
    assert_took(since, TTL);
    assert_matches!(held, AcquireError::Contended { .. });
    let silence = async {
        sleep(Duration::from_secs(1)).await;
        fixture.silence(true);
    };
    let (outage, ()) = tokio::join!(fixture.acquire(false, Wait::AtMost(TTL)), silence);
    assert_matches!(outage, Err(AcquireError::NoQuorum { .. }));
}

#[tokio::test(start_paused = true)]
async fn b90_a_release_is_repeated_until_the_service_has_confirmed_it() {
    let fixture = Fixture::new(false);
    let guard = fixture.acquire(false, Wait::No).await.unwrap();
    fixture.silence(true);
    let since = Instant::now();
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Unknown);
    assert_took(since, NODE_TIMEOUT);
    sleep(TTL * 3).await;
    assert_eq!(fixture.removals(), 0);
    fixture.silence(false);
    let since = Instant::now();
    fixture.drained().await;
    assert!(since.elapsed() <= Duration::from_secs(1), "{:?}", since.elapsed());
    assert_eq!(fixture.removals(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_keep_alive_does_not_outlast_the_callers_timeout() {
    let fixture = Fixture::new(true);
    // The entry becomes first just before its first keep-alive is due, so the grant needs an extra one.
    let become_first = async {
        sleep(TTL * 27 / 100).await;
        fixture.silence(true);
        fixture.script.first.notify_one();
    };
    let wait = TTL * 27 / 100 + Duration::from_millis(50);
    let since = Instant::now();
    let (acquired, ()) = tokio::join!(fixture.acquire(false, Wait::AtMost(wait)), become_first);
    assert_matches!(acquired, Err(AcquireError::NoQuorum { .. }));
    assert!(since.elapsed() <= wait + Duration::from_millis(2), "{:?}", since.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_deleted_entry_loses_the_lock_at_once() {
    let fixture = Fixture::new(false);
    let guard = fixture.acquire(true, Wait::No).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    fixture.script.gone.notify_one();
    let since = Instant::now();
    assert_eq!(guard.lost().await, LostReason::QuorumGone);
    assert!(since.elapsed() < Duration::from_millis(10));
}

#[tokio::test(start_paused = true)]
async fn an_attempt_at_a_silent_service_ends_with_the_node_timeout_or_the_wait() {
    let fixture = Fixture::new(false);
    fixture.silence(true);
    let short = NODE_TIMEOUT / 5;
    for (wait, expected) in [(Wait::No, NODE_TIMEOUT), (Wait::AtMost(short), short)] {
        let since = Instant::now();
        let error = fixture.acquire(false, wait).await.unwrap_err();
        assert_matches!(error, AcquireError::NoQuorum { .. });
        assert_took(since, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn automatic_extension_ends_at_max_hold() {
    let fixture = Fixture::new(false);
    let since = Instant::now();
    let guard = fixture.acquire(true, Wait::No).await.unwrap();
    assert_eq!(guard.lost().await, LostReason::MaxHold);
    assert_took(since, ENTER_LATENCY + TTL * 10);
}

#[tokio::test(start_paused = true)]
async fn after_a_suspend_a_hold_and_a_wait_end_at_the_next_reading_of_the_clock() {
    for (queued, extend) in [(false, false), (false, true), (true, false)] {
        let fixture = Fixture::new(queued);
        let end = async {
            if let Ok(guard) = fixture.acquire(extend, Wait::AtMost(TTL)).await {
                assert_eq!(guard.lost().await, LostReason::Expired);
            }
            Instant::now()
        };
        let suspend = async {
            sleep(TTL / 10).await;
            fixture.clock.suspended.store(TTL.as_secs() * 2, Ordering::Relaxed);
            Instant::now()
        };
        let (ended, resumed) = tokio::join!(end, suspend);
        assert!((resumed..=resumed + CLOCK_CHECK_INTERVAL).contains(&ended), "{:?}", ended - resumed);
    }
}
