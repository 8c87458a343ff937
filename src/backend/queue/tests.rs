//! Tests the driver against a scripted service, in virtual time.

#![allow(clippy::disallowed_methods, reason = "virtual time of a paused runtime")]

use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::backend::{AcquireOptions, LatestError};
use crate::lease::Label;
use crate::lease::clock::{SleepFuture, SystemEntropy};
use crate::lease::error::ExtendError;
use crate::lease::recorder::{QueueStep, Step};
use crate::lock::LockGuard;
use crate::lock::{LostReason, ReleaseOutcome};
use crate::proto::FencingToken;
use crate::proto::queue::{Enqueued, Liveness};
use crate::proto::session::AutoExtend;
use redfence_testing::CampaignReplay;

const TTL: Duration = Duration::from_secs(10);

/// How long the scripted service takes to add an entry, and to time out.
const ENTERING: Duration = Duration::from_millis(100);
const NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// How often a sleeping timer reads the clock, as the timers of `SystemClock` do.
const SLICE: Duration = Duration::from_millis(800);

/// Asserts that `expected` has passed since `since`, to the millisecond that timers round up to.
#[track_caller]
fn assert_took(since: Instant, expected: Duration) {
    let took = since.elapsed();
    assert!((expected..=expected + Duration::from_millis(1)).contains(&took), "{took:?}, not {expected:?}");
}

/// Tokio's paused clock, with simulated suspends.
#[derive(Clone, Debug)]
struct Virtual {
    origin: Instant,
    /// Seconds for which the machine was suspended. Timers do not count them.
    suspended: Arc<AtomicU64>,
}

impl Clock for Virtual {
    fn now(&self) -> Timestamp {
        let suspended = Duration::from_secs(self.suspended.load(Ordering::Relaxed));
        Timestamp::ORIGIN + self.origin.elapsed() + suspended
    }

    fn sleep(&self, span: Duration) -> SleepFuture {
        let (clock, until) = (self.clone(), self.now() + span);
        Box::pin(async move {
            while clock.now() < until {
                sleep(until.since(clock.now()).min(SLICE)).await;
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
struct Scripted(Arc<Script>);

impl Scripted {
    /// Succeeds, or times out if the service is silent.
    async fn answer(&self, limit: Duration) -> Result<(), QueueError> {
        if !*self.0.silent.lock().unwrap() {
            return Ok(());
        }
        sleep(limit.min(NODE_TIMEOUT)).await;
        Err(QueueError::Failed(Report::default()))
    }
}

impl Service for Scripted {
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

    async fn inspect(&self, _: &str) -> Result<Inspection, NodeError> {
        unreachable!("not asked")
    }

    async fn evict(&self, _: &str, _: Owner) -> Result<bool, NodeError> {
        unreachable!("not asked")
    }

    async fn prolong(&self, _: &str, _: Owner, _: Duration) -> ExtendOutcome {
        unreachable!("not asked")
    }
}

impl Contender for Scripted {
    const SERVICE: &'static str = "scripted";
    const LIVENESS: Liveness = Liveness::Lease;

    async fn sign(&self, _: &Label) {}

    async fn enter(&self, _: WaitMode, limit: Duration) -> Result<Option<Enqueued>, QueueError> {
        self.0.entered.fetch_add(1, Ordering::Relaxed);
        self.answer(limit).await?;
        sleep(ENTERING).await;
        Ok(Some(Enqueued { token: FencingToken::from_wire(7), granted: TTL, first: !self.0.queued }))
    }

    async fn turn(&self) -> Result<(), QueueError> {
        tokio::select! {
            biased;
            () = self.0.gone.notified() => Err(QueueError::Gone),
            () = self.0.first.notified() => Ok(()),
        }
    }

    async fn renew(&self, limit: Duration) -> Result<(), QueueError> {
        self.answer(limit).await?;
        self.0.renewed.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    async fn gone(&self) {
        self.0.gone.notified().await;
    }

    async fn leave(&self) -> Result<bool, QueueError> {
        self.answer(Duration::MAX).await?;
        self.0.left.fetch_add(1, Ordering::Relaxed);
        Ok(true)
    }

    async fn tidy(&self) {}
}

/// Replays each state machine's inputs as they are recorded.
#[derive(Debug, Default)]
struct Again(CampaignReplay);

impl Recorder for Again {
    fn record(&self, _: Owner, step: Step<'_>) {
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

struct Stage {
    script: Arc<Script>,
    clock: Virtual,
    again: Arc<Again>,
    locks: Arc<Queue<Scripted>>,
}

impl Stage {
    fn new(queued: bool) -> Self {
        let script = Arc::new(Script { queued, ..Script::default() });
        let again = Arc::new(Again::default());
        let recorder: Arc<dyn Recorder> = Arc::clone(&again) as _;
        let clock = Virtual { origin: Instant::now(), suspended: Arc::default() };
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
        let locks = Arc::new(Queue::new(Scripted(Arc::clone(&script)), settings));
        Self { script, clock, again, locks }
    }

    async fn acquire(&self, extend: bool, wait: Wait) -> Result<LockGuard, AcquireError> {
        let auto = AutoExtend { interval: TTL / 3, max_hold: TTL * 10 };
        let ttl = Ttl::from_duration(TTL).unwrap();
        let options = AcquireOptions {
            max_attempts: None,
            backoff: super::RETRY,
            size: None,
            initial_ttl: None,
            resource: "a".to_owned(),
            ttl,
            extend: extend.then_some(auto),
            deadline: None,
            latest_error: LatestError::default(),
            label: None,
            role: None,
        };
        self.locks.attempt(&options, wait).await.map(LockGuard::new)
    }

    fn silence(&self, on: bool) {
        *self.script.silent.lock().unwrap() = on;
    }

    fn left(&self) -> u32 {
        self.script.left.load(Ordering::Relaxed)
    }

    async fn drained(&self) {
        timeout(TTL * 20, self.locks.drain()).await.expect("something goes on for ever");
    }
}

/// Every test ends by checking that a replay of the recorded inputs gave the same outputs.
impl Drop for Stage {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let (campaigns, inputs) = self.again.0.conclude();
            assert!(campaigns > 0 && inputs > 0, "nothing was recorded");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_that_falls_silent_costs_the_lock_at_its_own_deadline() {
    let stage = Stage::new(false);
    let guard = stage.acquire(true, Wait::No).await.unwrap();
    sleep(TTL * 2).await;
    assert!(guard.is_held(), "it is renewed");
    stage.silence(true);
    let (since, left) = (Instant::now(), guard.remaining());
    assert_eq!(guard.lost().await, LostReason::Expired);
    assert!(left < TTL, "{left:?}");
    assert_took(since, left);
    // An expired lease stays lost when the service returns.
    stage.silence(false);
    sleep(TTL).await;
    assert!(!guard.is_held());
    drop(guard);
    stage.drained().await;
    assert_eq!(stage.left(), 1);
}

#[tokio::test(start_paused = true)]
async fn validity_counts_from_before_a_renewal_was_sent() {
    let stage = Stage::new(false);
    let guard = stage.acquire(false, Wait::No).await.unwrap();
    assert!(guard.remaining() < TTL - Duration::from_millis(100), "entering took 100ms");
    sleep(TTL / 2).await;
    let left = guard.extend(TTL).await.unwrap();
    assert!(left > TTL * 9 / 10 && left < TTL, "{left:?}");
    let longer = guard.extend(TTL * 2).await.unwrap_err();
    assert!(matches!(longer, ExtendError::Config(ConfigError::TtlFixed { .. })), "{longer}");
    stage.silence(true);
    let silent = guard.extend(TTL).await.unwrap_err();
    assert!(matches!(silent, ExtendError::NoQuorum { remaining, .. } if remaining > TTL / 2), "{silent}");
    assert!(guard.is_held(), "what was promised before still holds");
}

#[tokio::test(start_paused = true)]
async fn without_extension_the_place_is_given_up_when_its_ttl_is_over() {
    let stage = Stage::new(false);
    let guard = stage.acquire(false, Wait::No).await.unwrap();
    assert_eq!(guard.lost().await, LostReason::Expired);
    assert_eq!(stage.left(), 0, "the TTL is longer than validity");
    sleep(Duration::from_secs(1)).await;
    assert_eq!((stage.left(), stage.script.renewed.load(Ordering::Relaxed)), (1, 0));
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_goes_while_it_enters_leaves_nothing() {
    let stage = Stage::new(false);
    let acquiring = stage.acquire(true, Wait::ForEver);
    assert!(timeout(Duration::from_millis(50), acquiring).await.is_err());
    stage.drained().await;
    assert_eq!((stage.script.entered.load(Ordering::Relaxed), stage.left()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_waiter_renews_and_its_time_in_the_queue_is_not_the_holders() {
    let stage = Stage::new(true);
    let waiting = async { stage.acquire(false, Wait::ForEver).await.unwrap() };
    let turn = async {
        sleep(TTL * 3).await;
        stage.script.first.notify_one();
    };
    let (guard, ()) = tokio::join!(waiting, turn);
    assert!(stage.script.renewed.load(Ordering::Relaxed) >= 8);
    assert!(guard.remaining() > TTL / 2, "{:?}", guard.remaining());
}

#[tokio::test(start_paused = true)]
async fn b84_a_waiter_whose_place_is_gone_is_told_and_not_served() {
    let stage = Stage::new(true);
    let gone = async {
        sleep(Duration::from_secs(1)).await;
        stage.script.gone.notify_one();
        // The entry is gone, so this must not grant the lock.
        stage.script.first.notify_one();
    };
    let (acquired, ()) = tokio::join!(stage.acquire(false, Wait::ForEver), gone);
    assert!(matches!(acquired, Err(AcquireError::PlaceLost { .. })), "{acquired:?}");
}

#[tokio::test(start_paused = true)]
async fn a_turn_that_cannot_be_confirmed_is_not_taken() {
    // B82: the entry becomes first, but no keep-alive has been confirmed for a whole TTL.
    let stage = Stage::new(true);
    let turn = async {
        sleep(Duration::from_secs(1)).await;
        stage.silence(true);
        sleep(TTL).await;
        stage.script.first.notify_one();
    };
    let (acquired, ()) = tokio::join!(stage.acquire(false, Wait::ForEver), turn);
    assert!(matches!(acquired, Err(AcquireError::NoQuorum { .. })), "{acquired:?}");
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_is_over_says_whether_the_lock_was_held_or_the_service_away() {
    let stage = Stage::new(true);
    let since = Instant::now();
    let held = stage.acquire(false, Wait::AtMost(TTL)).await.unwrap_err();
    assert_took(since, TTL);
    assert!(matches!(held, AcquireError::Contended { .. }), "{held}");
    let silence = async {
        sleep(Duration::from_secs(1)).await;
        stage.silence(true);
    };
    let (away, ()) = tokio::join!(stage.acquire(false, Wait::AtMost(TTL)), silence);
    assert!(matches!(away, Err(AcquireError::NoQuorum { .. })), "{away:?}");
}

#[tokio::test(start_paused = true)]
async fn b90_a_release_is_repeated_until_the_service_has_confirmed_it() {
    let stage = Stage::new(false);
    let guard = stage.acquire(false, Wait::No).await.unwrap();
    stage.silence(true);
    let since = Instant::now();
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Unknown);
    assert_took(since, NODE_TIMEOUT);
    sleep(TTL * 3).await;
    assert_eq!(stage.left(), 0);
    stage.silence(false);
    let since = Instant::now();
    stage.drained().await;
    assert!(since.elapsed() <= Duration::from_secs(1), "{:?}", since.elapsed());
    assert_eq!(stage.left(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_confirmation_that_does_not_come_costs_no_more_than_the_wait() {
    let stage = Stage::new(true);
    // The entry becomes first just before its first keep-alive is due, so the grant needs an extra one.
    let turn = async {
        sleep(TTL * 3 / 10).await;
        stage.silence(true);
        stage.script.first.notify_one();
    };
    let wait = TTL * 3 / 10 + Duration::from_millis(50);
    let since = Instant::now();
    let (acquired, ()) = tokio::join!(stage.acquire(false, Wait::AtMost(wait)), turn);
    assert!(matches!(acquired, Err(AcquireError::NoQuorum { .. })), "{acquired:?}");
    assert!(since.elapsed() <= wait + Duration::from_millis(2), "{:?}", since.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_place_that_is_gone_is_a_loss_at_once() {
    let stage = Stage::new(false);
    let guard = stage.acquire(true, Wait::No).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    stage.script.gone.notify_one();
    let since = Instant::now();
    assert_eq!(guard.lost().await, LostReason::QuorumGone);
    assert!(since.elapsed() < Duration::from_millis(10));
}

#[tokio::test(start_paused = true)]
async fn an_attempt_at_a_silent_service_ends_with_the_node_timeout_or_the_wait() {
    let stage = Stage::new(false);
    stage.silence(true);
    let short = NODE_TIMEOUT / 5;
    for (wait, expected) in [(Wait::No, NODE_TIMEOUT), (Wait::AtMost(short), short)] {
        let since = Instant::now();
        let error = stage.acquire(false, wait).await.unwrap_err();
        assert!(matches!(error, AcquireError::NoQuorum { .. }), "{error}");
        assert_took(since, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn automatic_extension_ends_at_the_longest_hold() {
    let stage = Stage::new(false);
    let since = Instant::now();
    let guard = stage.acquire(true, Wait::No).await.unwrap();
    assert_eq!(guard.lost().await, LostReason::MaxHold);
    assert_took(since, ENTERING + TTL * 10);
}

#[tokio::test(start_paused = true)]
async fn after_a_suspend_a_hold_and_a_wait_end_at_the_next_reading_of_the_clock() {
    for (queued, extend) in [(false, false), (false, true), (true, false)] {
        let stage = Stage::new(queued);
        let end = async {
            if let Ok(guard) = stage.acquire(extend, Wait::AtMost(TTL)).await {
                assert_eq!(guard.lost().await, LostReason::Expired);
            }
            Instant::now()
        };
        let suspend = async {
            sleep(TTL / 10).await;
            stage.clock.suspended.store(TTL.as_secs() * 2, Ordering::Relaxed);
            Instant::now()
        };
        let (ended, resumed) = tokio::join!(end, suspend);
        assert!((resumed..=resumed + SLICE).contains(&ended), "{:?}", ended - resumed);
    }
}
