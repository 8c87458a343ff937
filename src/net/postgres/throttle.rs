//! Lets a client open one connection at a time, with a pause after each attempt.
//!
//! A login occupies one of the server's `max_connections` from its start, so clients that overlap their
//! attempts can fill a server that is slow after a restart. Logins overlap only while the server answers
//! requests, and does so slowly: each extension then occupies a connection for long, and leases would expire before the
//! pool has grown.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::ConnectError;
use crate::net::connect::{Network, RoundTrip};
use crate::net::fault::{ErrorClass, with_causes};
use crate::proto::Timestamp;
use crate::sync::Mutex;

/// The pause after a failure is a quarter of the outage so far, within these bounds. A short outage therefore
/// costs a holder little more of its TTL than the outage itself.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// After a success the pause is as long as the login took, up to this. Meanwhile the new connection may
/// become free, and make another one unnecessary.
const MAX_PAUSE_AFTER_SUCCESS: Duration = Duration::from_millis(250);

/// A silent attempt is replaced after this time, since the address may have moved. Each replacement has twice
/// as long.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// What counts as a slow reply, and the time between logins that overlap.
const SLOW_REPLY: Duration = Duration::from_millis(300);

/// The round trips of opening a connection with TLS and a password.
const LOGIN_ROUND_TRIPS: u32 = 7;

pub(super) struct ConnectThrottle {
    /// Of any connection to this database.
    pub(super) round_trip: RoundTrip,
    network: Arc<Network>,
    /// Held during an attempt. The second mutex is for the background thread, which must not wait for a
    /// runtime that is blocked.
    locks: [tokio::sync::Mutex<()>; 2],
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    has_connected: bool,
    /// The number of all failed attempts.
    failures: u64,
    /// `None` unless the latest attempt failed.
    outage: Option<Outage>,
    not_before: Option<Timestamp>,
}

struct Outage {
    since: Timestamp,
    class: ErrorClass,
    cause: String,
}

/// The right to open a connection.
pub(super) struct ConnectPermit<'a> {
    throttle: &'a ConnectThrottle,
    guard: tokio::sync::MutexGuard<'a, ()>,
}

impl ConnectThrottle {
    pub(super) fn new(network: Arc<Network>) -> Self {
        Self {
            round_trip: RoundTrip::default(),
            network,
            locks: Default::default(),
            history: Mutex::default(),
        }
    }

    /// Waits for earlier attempts and for the pause. If one of them fails, its error is returned.
    pub(super) async fn permit(&self) -> Result<ConnectPermit<'_>, ConnectError> {
        let failures = self.history().failures;
        let guard = self.locks[usize::from(self.network.executor.is_background())].lock().await;
        let not_before = {
            let history = self.history();
            // Return only the error of an attempt that failed while this caller was waiting.
            if history.failures != failures
                && let Some(outage) = &history.outage
            {
                return Err(ConnectError { class: outage.class, source: outage.cause.clone().into() });
            }
            history.not_before
        };
        let now = self.network.clock.now();
        if let Some(at) = not_before.filter(|at| *at > now) {
            sleep(at.since(now)).await;
        }
        Ok(ConnectPermit { throttle: self, guard })
    }

    /// Why the latest attempt failed, if it did.
    pub(super) fn failure(&self) -> Option<String> {
        self.history().outage.as_ref().map(|outage| outage.cause.clone())
    }

    fn answers_slowly(&self) -> bool {
        self.round_trip.allowance() > SLOW_REPLY && self.history().outage.is_none()
    }

    async fn repeat_silent_attempts<F: Future>(&self, dial: impl Fn() -> F) -> F::Output {
        let mut limit = FIRST_ATTEMPT_TIMEOUT;
        loop {
            let mut dialing = std::pin::pin!(dial());
            if let Ok(result) = self.network.setup.timeout(limit, &mut dialing).await {
                return result;
            }
            // A reply may have shown only meanwhile that the server is slow.
            let extra = (self.round_trip.allowance() * LOGIN_ROUND_TRIPS).saturating_sub(limit);
            if let Ok(result) = timeout(extra, dialing).await {
                return result;
            }
            limit *= 2;
        }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }
}

impl ConnectPermit<'_> {
    /// Connects, and records the outcome. The caller bounds the wait. `server` is for the log.
    pub(super) async fn open<T, F>(self, server: &str, dial: impl Fn() -> F) -> Result<T, ConnectError>
    where
        F: Future<Output = Result<T, ConnectError>>,
    {
        let Self { throttle, guard } = self;
        let started = throttle.network.clock.now();
        let mut guard = Some(guard);
        let mut attempts = std::pin::pin!(throttle.repeat_silent_attempts(dial));
        let result = loop {
            match timeout(SLOW_REPLY, &mut attempts).await {
                Ok(result) => break result,
                Err(_) if throttle.answers_slowly() => drop(guard.take()),
                Err(_) => {}
            }
        };
        let now = throttle.network.clock.now();
        let mut history = throttle.history();
        let earlier = history.outage.take();
        let pause = match &result {
            Ok(_) => {
                history.has_connected = true;
                now.since(started).min(MAX_PAUSE_AFTER_SUCCESS)
            }
            Err(error) => {
                let cause = with_causes(&*error.source);
                // A client that has never connected reports the error to its caller.
                if history.has_connected && earlier.is_none() {
                    tracing::warn!(server, cause, "cannot connect to PostgreSQL");
                }
                let since = earlier.map_or(now, |outage| outage.since);
                history.failures += 1;
                history.outage = Some(Outage { since, class: error.class, cause });
                (now.since(since) / 4).clamp(MIN_PAUSE, MAX_PAUSE)
            }
        };
        history.not_before = Some(now + pause);
        result
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::lease::clock::SystemClock;

    fn throttle() -> ConnectThrottle {
        ConnectThrottle::new(Network::new(
            FIRST_ATTEMPT_TIMEOUT,
            Arc::default(),
            Arc::<SystemClock>::default(),
        ))
    }

    #[tokio::test(start_paused = true)]
    async fn callers_that_waited_share_a_failure() {
        let (throttle, attempts) = (throttle(), AtomicU32::new(0));
        let dial = || async {
            attempts.fetch_add(1, Ordering::Relaxed);
            sleep(FIRST_ATTEMPT_TIMEOUT / 2).await;
            Err::<(), _>(ConnectError::permanent("refused"))
        };
        let caller = || async { throttle.permit().await?.open("server", dial).await };
        for round in 1..=2 {
            for result in futures_util::future::join_all([caller(), caller(), caller()]).await {
                let error = result.unwrap_err();
                assert_eq!(
                    (error.class, error.source.to_string().as_str()),
                    (ErrorClass::Permanent, "refused")
                );
            }
            assert_eq!(attempts.load(Ordering::Relaxed), round);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn logins_overlap_and_continue_while_replies_are_slow() {
        let throttle = throttle();
        throttle.round_trip.note(FIRST_ATTEMPT_TIMEOUT / 2);
        let attempts = AtomicU32::new(0);
        let dial = || async {
            attempts.fetch_add(1, Ordering::Relaxed);
            sleep(FIRST_ATTEMPT_TIMEOUT * 2).await;
            Ok::<_, ConnectError>(attempts.load(Ordering::Relaxed))
        };
        let caller = || async { throttle.permit().await.unwrap().open("server", dial).await.unwrap() };
        assert_eq!(tokio::join!(caller(), caller()), (2, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_attempt_is_replaced_by_one_with_a_longer_timeout() {
        let (throttle, attempts) = (throttle(), AtomicU32::new(0));
        let dial = || async {
            let attempt = attempts.fetch_add(1, Ordering::Relaxed) + 1;
            sleep(FIRST_ATTEMPT_TIMEOUT * 3).await;
            Ok::<_, ConnectError>(attempt)
        };
        assert_eq!(throttle.permit().await.unwrap().open("server", dial).await.unwrap(), 3);
    }
}
