//! Wakes the waiters and holders of one lock handle, by notifications and by polling.
//!
//! A wake-up is only a hint: the contender then reads its entry. All contenders share one polling task
//! and one listening task, which start on first use and end with the handle.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::link::{Link, WaitLimits};
use super::listener::Listener;
use super::request::{Argument, Encoded, EntryId, call};
use crate::lease::clock::Clock;
use crate::lease::report::NodeError;
use crate::net::connect::Executor;
use crate::proto::Ttl;
use crate::proto::connection::patience::reply_limit;
use crate::sync::Mutex;

/// Without notifications, the pause between polls grows from the first to the second of these.
const MIN_PAUSE: Duration = Duration::from_millis(2);
const PAUSE_WITHOUT_NOTIFICATIONS: Duration = Duration::from_millis(50);

/// The pause between polls while notifications work. Polling is still needed, because an expiry sends no
/// notification.
const PAUSE_WITH_NOTIFICATIONS: Duration = Duration::from_millis(500);

/// How often all entries are polled. The polls in between cover the first waiter of each queue.
const FULL_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of entries in one query.
const BATCH_SIZE: usize = 1000;

/// The pause before the listener reconnects doubles from the first to the second of these.
const RECONNECT_BACKOFF: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));

/// What a contender waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Interest {
    /// Its entry is first, or gone.
    FirstInQueue,
    /// Its entry is gone.
    Loss,
}

#[derive(Debug)]
pub(super) struct Watches {
    registry: Arc<WatchRegistry>,
    poller: Task,
    listener: Task,
}

/// A spawned task, and whether it runs on the background thread.
type Task = Mutex<Option<(AbortOnDropHandle<()>, bool)>>;

#[derive(Debug)]
struct WatchRegistry {
    link: Arc<Link>,
    clock: Arc<dyn Clock>,
    watchers: Mutex<BTreeMap<EntryId, Arc<Watcher>>>,
    /// Asks the poller to poll soon.
    poll_soon: Notify,
    /// Tells the listener that there is a waiter.
    waiter_added: Notify,
    listening: AtomicBool,
}

#[derive(Debug)]
struct Watcher {
    queue: Encoded,
    interest: Interest,
    wake: Notify,
}

/// A registration, which ends on drop.
pub(super) struct Watch<'a> {
    registry: &'a WatchRegistry,
    entry: EntryId,
    watcher: Arc<Watcher>,
}

impl Watches {
    pub(super) fn new(link: Arc<Link>, clock: Arc<dyn Clock>) -> Self {
        let (watchers, poll_soon, waiter_added, listening) = Default::default();
        let registry = Arc::new(WatchRegistry { link, clock, watchers, poll_soon, waiter_added, listening });
        Self { registry, poller: Task::default(), listener: Task::default() }
    }

    pub(super) fn watch(&self, entry: EntryId, queue: &Encoded, interest: Interest) -> Watch<'_> {
        let registry = &self.registry;
        let watcher = Arc::new(Watcher { queue: queue.clone(), interest, wake: Notify::new() });
        let was_idle = {
            let mut watchers = registry.watchers();
            watchers.insert(entry, Arc::clone(&watcher));
            watchers.len() == 1
        };
        if was_idle || (interest == Interest::FirstInQueue && !registry.listening.load(Ordering::Acquire)) {
            registry.poll_soon.notify_one();
        }
        let executor = &registry.link.connector().network.executor;
        keep_running(executor, &self.poller, || Arc::clone(registry).poll());
        if interest == Interest::FirstInQueue {
            registry.waiter_added.notify_one();
            keep_running(executor, &self.listener, || Arc::clone(registry).listen());
        }
        Watch { registry, entry, watcher }
    }
}

/// Starts the task, or starts it again if its runtime has ended or is no longer the only one.
fn keep_running<F: Future<Output = ()> + Send + 'static>(
    executor: &Executor,
    task: &Task,
    start: impl FnOnce() -> F,
) {
    let mut task = task.lock();
    let is_shared = executor.is_shared();
    if task.as_ref().is_none_or(|(task, was_shared)| task.is_finished() || *was_shared != is_shared) {
        *task = Some((AbortOnDropHandle::new(executor.spawn(start())), is_shared));
    }
}

impl Watch<'_> {
    /// Returns at once if a wake-up came since the last call.
    pub(super) async fn woken(&self) {
        self.watcher.wake.notified().await;
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        self.registry.watchers().remove(&self.entry);
    }
}

impl WatchRegistry {
    fn watchers(&self) -> MutexGuard<'_, BTreeMap<EntryId, Arc<Watcher>>> {
        self.watchers.lock()
    }

    fn wake(&self, entry: EntryId) {
        if let Some(watcher) = self.watchers().get(&entry) {
            watcher.wake.notify_one();
        }
    }

    async fn poll(self: Arc<Self>) {
        let mut pause = MIN_PAUSE;
        let mut next_full_poll = self.clock.now() + FULL_POLL_INTERVAL;
        loop {
            while self.watchers().is_empty() {
                self.poll_soon.notified().await;
                pause = MIN_PAUSE;
                next_full_poll = self.clock.now() + FULL_POLL_INTERVAL;
            }
            let is_polling = !self.listening.load(Ordering::Acquire) && !self.first_waiters().is_empty();
            if timeout(if is_polling { pause } else { PAUSE_WITH_NOTIFICATIONS }, self.poll_soon.notified())
                .await
                .is_ok()
            {
                pause = MIN_PAUSE;
                sleep(pause).await;
            }
            // The pause grows slowly, because each waiter's delay lengthens the wait of all behind it.
            pause = (pause * 17 / 16).min(PAUSE_WITHOUT_NOTIFICATIONS);
            let is_full = self.clock.now() >= next_full_poll;
            let entries = if is_full { self.all() } else { self.first_waiters() };
            if let Err(error) = self.wake_those_due(&entries).await {
                tracing::debug!(%error, "cannot poll PostgreSQL");
                // Wake the waiters, so that their own requests report the failure to their callers.
                self.first_waiters().into_iter().for_each(|(entry, _)| self.wake(entry));
                pause = PAUSE_WITHOUT_NOTIFICATIONS;
            }
            if is_full {
                next_full_poll = self.clock.now() + FULL_POLL_INTERVAL;
            }
        }
    }

    fn all(&self) -> Vec<(EntryId, Interest)> {
        self.watchers().iter().map(|(entry, watcher)| (*entry, watcher.interest)).collect()
    }

    /// The waiter with the smallest token in each queue. No other can be next.
    fn first_waiters(&self) -> Vec<(EntryId, Interest)> {
        let watchers = self.watchers();
        let mut queues = BTreeSet::new();
        let waiters = watchers.iter().filter(|(_, watcher)| watcher.interest == Interest::FirstInQueue);
        let first = waiters.filter(|&(_, watcher)| queues.insert(&watcher.queue));
        first.map(|(entry, watcher)| (*entry, watcher.interest)).collect()
    }

    async fn wake_those_due(&self, entries: &[(EntryId, Interest)]) -> Result<(), NodeError> {
        for batch in entries.chunks(BATCH_SIZE) {
            let slots = batch.iter().map(|(entry, _)| entry.slot).collect();
            let tokens = batch.iter().map(|(entry, _)| entry.token).collect();
            let waiting =
                batch.iter().map(|(_, interest)| u64::from(*interest == Interest::FirstInQueue)).collect();
            let query = call("poll", &[slots, tokens, waiting].map(Argument::Numbers));
            // Giving a request up closes the idle connections, which holders need while the server is slow.
            let has_holder = batch.iter().any(|(_, interest)| *interest == Interest::Loss);
            let patience = if has_holder { reply_limit(Ttl::MAX) } else { Duration::ZERO };
            let limits = WaitLimits { patience, ..self.link.renewal_limits() };
            for row in self.link.query(limits, &query).await? {
                self.wake(EntryId { slot: row.get(0)?, token: row.get(1)? });
            }
        }
        Ok(())
    }

    async fn listen(self: Arc<Self>) {
        let mut pause = RECONNECT_BACKOFF.0;
        loop {
            self.set_listening(false);
            while self.first_waiters().is_empty() {
                self.waiter_added.notified().await;
            }
            match Listener::open(&self.link).await {
                Ok(Some(mut listener)) => {
                    self.set_listening(true);
                    while let Some(entry) = listener.next().await {
                        self.wake(entry);
                    }
                    self.set_listening(false);
                    pause = RECONNECT_BACKOFF.0;
                }
                Ok(None) => {
                    tracing::debug!("polling, because a pooler delivers no notifications");
                    return std::future::pending().await;
                }
                Err(error) => tracing::debug!(%error, "polling until notifications arrive again"),
            }
            sleep(pause).await;
            pause = (pause * 2).min(RECONNECT_BACKOFF.1);
        }
    }

    /// Polls soon after listening starts or stops, because a notification may have been missed.
    fn set_listening(&self, listening: bool) {
        if self.listening.swap(listening, Ordering::AcqRel) != listening {
            self.poll_soon.notify_one();
        }
    }
}
