//! One connection that callers share.
//!
//! If callers connected by themselves, a connection that takes longer than their timeout would never open. It
//! is therefore opened by a task that no caller can cancel. An attempt that exceeds the attempt timeout fails
//! for the waiting callers, but continues. Meanwhile callers start short attempts beside it, because its
//! packets may have been lost for good.

use std::ops::Deref;
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::activity::Activity;
use super::network::Network;
use super::retry::repeat_once;
use super::round_trip::RoundTrip;
use super::setup::Step;
use crate::proto::Timestamp;
use crate::sync::Mutex;

/// Opens connections of one kind.
pub(crate) trait Dial: Send + Sync + 'static {
    type Connection: Send + Sync;
    type Error: Clone + Send + Sync;

    fn dial(&self) -> BoxFuture<'_, Result<Self::Connection, Self::Error>>;

    /// Whether new requests may use the connection.
    fn is_usable(&self, open: &Open<Self::Connection>) -> bool;

    /// The error for an attempt that has not finished.
    fn timed_out(&self, message: String) -> Self::Error;

    /// Called before any caller receives the connection.
    fn opened(&self, _open: &Open<Self::Connection>) {}

    fn failed(&self, _error: &Self::Error, _previous: Option<&Self::Error>) {}
}

pub(crate) struct Open<T> {
    connection: T,
    /// Greater than the generation of every earlier connection of the slot.
    pub(crate) generation: u64,
    pub(crate) since: Timestamp,
    pub(crate) activity: Activity,
}

impl<T> Deref for Open<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.connection
    }
}

/// Why the latest attempt has produced no connection.
#[derive(Clone)]
pub(crate) struct Failure<E> {
    pub(crate) error: E,
    pub(crate) at: Timestamp,
    pub(crate) consecutive: u32,
    /// The attempt exceeded the attempt timeout.
    pub(crate) is_slow: bool,
    /// The attempt was still unfinished.
    pub(crate) is_timeout: bool,
}

/// The most attempts that continue after the attempt timeout.
const MAX_OVERLAPPING: usize = 16;

type Opened<D> = Arc<Open<<D as Dial>::Connection>>;
type Outcome<D> = Result<Opened<D>, Failure<<D as Dial>::Error>>;

pub(crate) struct Slot<D: Dial> {
    pub(crate) dialer: Arc<D>,
    pub(crate) network: Arc<Network>,
    attempt_timeout: Duration,
    /// The shortest time that a request has taken. A distant server must not be taken for a silent one.
    round_trip: Mutex<Option<Duration>>,
    pub(crate) latest_round_trip: RoundTrip,
    state: Mutex<State<D>>,
    /// Signals a change of `state`. It wakes callers in the order of waiting, which keeps simulations
    /// deterministic.
    changed: Notify,
}

struct State<D: Dial> {
    latest: Option<Outcome<D>>,
    /// How many outcomes have been published in `latest`.
    outcomes: u64,
    /// The attempt that callers wait for, and those that continue after the attempt timeout.
    awaited: Option<Attempt>,
    slow: Vec<Attempt>,
    /// Until then, several attempts may continue. Otherwise only one does.
    overlap_until: Option<Timestamp>,
    attempts: u64,
    /// Whether the connection and the attempts are on the background thread.
    is_shared: bool,
}

struct Attempt {
    id: u64,
    _cancel_on_drop: oneshot::Receiver<()>,
}

impl<D: Dial> Slot<D> {
    pub(crate) fn new(dialer: D, network: Arc<Network>, attempt_timeout: Duration) -> Arc<Self> {
        let state = State {
            latest: None,
            outcomes: 0,
            awaited: None,
            slow: Vec::new(),
            overlap_until: None,
            attempts: 0,
            is_shared: false,
        };
        let dialer = Arc::new(dialer);
        let state = Mutex::new(state);
        Arc::new(Self {
            dialer,
            network,
            attempt_timeout,
            round_trip: Mutex::default(),
            latest_round_trip: RoundTrip::default(),
            state,
            changed: Notify::new(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State<D>> {
        let is_shared = self.network.executor.is_shared();
        let mut state = self.state.lock();
        if is_shared && !std::mem::replace(&mut state.is_shared, true) {
            state.latest = None;
            state.awaited = None;
            state.slow = Vec::new();
            self.changed.notify_waiters();
        }
        state
    }

    /// The connection, if one is open and usable.
    pub(crate) fn current(&self) -> Option<Opened<D>> {
        self.state().latest.as_ref()?.as_ref().ok().filter(|open| self.dialer.is_usable(open)).cloned()
    }

    pub(crate) fn failure(&self) -> Option<Failure<D::Error>> {
        self.state().latest.as_ref()?.as_ref().err().cloned()
    }

    pub(crate) fn is_connecting(&self) -> bool {
        self.state().awaited.is_some()
    }

    /// Drops the connection of this generation, unless it has been replaced. Returns whether it was dropped.
    pub(crate) fn close(&self, generation: u64) -> bool {
        let has_generation =
            |latest: &mut Outcome<D>| latest.as_ref().is_ok_and(|open| open.generation == generation);
        self.state.lock().latest.take_if(has_generation).is_some()
    }

    /// Returns the open connection, or the outcome of one attempt. Takes at most the attempt timeout.
    pub(crate) async fn attempt(self: &Arc<Self>) -> Outcome<D> {
        let outcomes_before = self.state().outcomes;
        loop {
            let changed = self.changed.notified();
            let task = {
                let mut state = self.state();
                match &state.latest {
                    // Callers that waited for a new connection get it even if it is already unusable for
                    // others.
                    Some(outcome) if state.outcomes != outcomes_before => return outcome.clone(),
                    Some(Ok(open)) if self.dialer.is_usable(open) => return Ok(Arc::clone(open)),
                    Some(Ok(_)) => state.latest = None,
                    _ => {}
                }
                state.awaited.is_none().then(|| self.start(&mut state))
            };
            if let Some(task) = task {
                self.network.executor.spawn(task);
                // A runtime that is shutting down drops the task at once.
                tokio::task::coop::consume_budget().await;
            }
            changed.await;
        }
    }

    /// Lets several attempts continue until then. If the server is slow and the first attempt has died without
    /// notice, no other could finish within the attempt timeout.
    #[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "for the Redis nodes of a lock"))]
    pub(crate) fn overlap_attempts(&self, until: Timestamp) {
        let mut state = self.state();
        state.overlap_until = state.overlap_until.max(Some(until));
    }

    /// Waits up to `limit` for a connection or an error. Steps with their own time limit do not count.
    pub(crate) fn connect(self: &Arc<Self>, limit: Duration) -> BoxFuture<'_, Result<Opened<D>, D::Error>> {
        let attempts = async {
            loop {
                match self.attempt().await {
                    Err(failure) if failure.is_timeout => {}
                    outcome => return outcome.map_err(|failure| failure.error),
                }
            }
        };
        Box::pin(async move {
            self.network.setup.timeout(limit, attempts).await.map_err(|_| self.timed_out(limit))?
        })
    }

    /// Sends a request, and repeats it on a new connection if a reused one `is_broken`, or has been idle and
    /// does not reply within `silence_timeout`. The caller bounds the wait.
    pub(crate) async fn request<T, F: Future<Output = Result<T, D::Error>>>(
        self: &Arc<Self>,
        silence_timeout: Duration,
        is_broken: impl Fn(&D::Error) -> bool,
        request: impl Fn(Opened<D>) -> F,
    ) -> Result<T, D::Error> {
        let clock = &self.network.clock;
        let request = &request;
        let send = |open: Opened<D>, note: fn(&RoundTrip, Duration)| async move {
            let sent = clock.now();
            let reply = request(Arc::clone(&open)).await?;
            open.activity.note(clock.now());
            note(&self.latest_round_trip, clock.now().since(sent));
            let mut fastest = self.round_trip.lock();
            *fastest = Some(clock.now().since(sent).min(fastest.unwrap_or(Duration::MAX)));
            Ok(reply)
        };
        let on_new_connection =
            Box::pin(async { send(self.connect(self.limit()).await?, RoundTrip::note_at_least).await });
        let Some(open) = self.current() else { return on_new_connection.await };
        let fastest = self.round_trip.lock().unwrap_or_default();
        let silence_timeout = silence_timeout.max(fastest * 2).max(self.latest_round_trip.allowance());
        let second = async {
            self.close(open.generation);
            on_new_connection.await
        };
        let silence = async {
            tokio::time::sleep(silence_timeout).await;
            if !open.activity.is_idle(clock.now()) {
                std::future::pending().await
            }
        };
        let first = Box::pin(send(Arc::clone(&open), RoundTrip::note));
        repeat_once(first, silence, is_broken, second).await.0
    }

    /// The error for a caller that has waited for `limit`.
    pub(crate) fn timed_out(&self, limit: Duration) -> D::Error {
        self.dialer.timed_out(self.network.setup.explain(format!("no connection within {limit:?}")))
    }

    fn limit(&self) -> Duration {
        self.attempt_timeout.max(self.network.setup.limit)
    }

    fn start(self: &Arc<Self>, state: &mut State<D>) -> BoxFuture<'static, ()> {
        state.attempts += 1;
        let id = state.attempts;
        let (mut cancellation, _cancel_on_drop) = oneshot::channel();
        state.awaited = Some(Attempt { id, _cancel_on_drop });
        // While a call to the credentials provider is unfinished, start further ones only at growing
        // intervals, because a provider may charge for each call.
        let is_due = matches!(&state.latest, Some(Err(Failure { consecutive: 2 | 4 | 8 | 16, .. })));
        let should_dial =
            state.slow.is_empty() || is_due || !self.network.setup.is_running(Step::Credentials);
        let task = AttemptHandle { slot: Arc::downgrade(self), id };
        let dialer = Arc::clone(&self.dialer);
        let network = Arc::clone(&self.network);
        let attempt_timeout = self.attempt_timeout;
        let limit = self.limit();
        let attempt = async move {
            let mut dialing = if should_dial { dialer.dial() } else { Box::pin(std::future::pending()) };
            let result = timeout(attempt_timeout, &mut dialing).await.ok();
            if task.report(result, should_dial)
                && let Ok(result) = network.setup.timeout(limit, dialing).await
            {
                task.report(Some(result), false);
            }
        };
        Box::pin(async move {
            tokio::select! {
                biased;
                () = cancellation.closed() => {}
                () = attempt => {}
            }
        })
    }
}

/// An attempt's link to its slot, which it does not keep alive.
struct AttemptHandle<D: Dial> {
    slot: Weak<Slot<D>>,
    id: u64,
}

impl<D: Dial> AttemptHandle<D> {
    /// Removes the attempt from the slot, and tells whether it was a slow one.
    fn unregister(&self, state: &mut State<D>) -> Option<(Attempt, bool)> {
        let is_own = |attempt: &mut Attempt| attempt.id == self.id;
        let awaited = state.awaited.take_if(is_own).zip(Some(false));
        awaited.or_else(|| state.slow.extract_if(.., is_own).next().zip(Some(true)))
    }

    /// Publishes a result, or a timeout for `None`. Returns whether the attempt continues.
    fn report(&self, result: Option<Result<D::Connection, D::Error>>, may_continue: bool) -> bool {
        let Some(slot) = self.slot.upgrade() else { return false };
        let now = slot.network.clock.now();
        let is_timeout = result.is_none();
        let mut state = slot.state();
        let Some((attempt, was_slow)) = self.unregister(&mut state) else { return false };
        state.outcomes += 1;
        let previous = state.latest.take().and_then(Result::err);
        state.latest = Some(match result.unwrap_or_else(|| Err(slot.timed_out(slot.attempt_timeout))) {
            Ok(connection) => {
                let open =
                    Open { connection, generation: state.outcomes, since: now, activity: Activity::new(now) };
                slot.dialer.opened(&open);
                state.awaited = None;
                state.slow = Vec::new();
                state.overlap_until = None;
                Ok(Arc::new(open))
            }
            Err(error) => {
                slot.dialer.failed(&error, previous.as_ref().map(|previous| &previous.error));
                let consecutive = previous.map_or(1, |previous| previous.consecutive.saturating_add(1));
                Err(Failure { error, at: now, consecutive, is_slow: was_slow || is_timeout, is_timeout })
            }
        });
        let may_overlap = state.overlap_until.is_some_and(|until| now < until);
        let max_slow = if may_overlap { MAX_OVERLAPPING } else { 1 };
        let continues = may_continue && is_timeout && state.slow.len() < max_slow;
        if continues {
            state.slow.push(attempt);
        }
        slot.changed.notify_waiters();
        continues
    }
}

/// Wakes the waiting callers if the attempt's task ends early, with its runtime or by a panic in a
/// credentials provider or a connector.
impl<D: Dial> Drop for AttemptHandle<D> {
    fn drop(&mut self) {
        let Some(slot) = self.slot.upgrade() else { return };
        if std::thread::panicking() {
            self.report(
                Some(Err(slot.dialer.timed_out("a panic ended the attempt to connect".to_owned()))),
                false,
            );
        } else if self.unregister(&mut slot.state.lock()).is_some() {
            slot.changed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests;
