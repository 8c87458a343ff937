//! The limit on open connections.
//!
//! A new connection may carry a heartbeat, so it cannot be refused unread. At the limit it replaces the
//! connection that has been idle for longest. [`Capacity`](super::capacity::Capacity) ensures that long
//! requests never occupy all connections.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use redfence::Timestamp;
use redfence::lock::clock::Clock;
use redfence::sync::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// The name of the gauge.
pub(super) const OPEN_CONNECTIONS: &str = "http_server_open_connections";

/// The time that a connection gets to send its request before it can be replaced.
const GRACE_PERIOD: Duration = Duration::from_millis(100);

/// The tokens that close idle connections, ordered by the start of the idle period and the connection's ID.
type IdleConnections = BTreeMap<(Timestamp, u64), CancellationToken>;

pub(super) struct Connections {
    clock: Arc<dyn Clock>,
    slots: Arc<Semaphore>,
    idle: Mutex<IdleConnections>,
    opened: AtomicU64,
}

pub(super) struct Connection {
    connections: Arc<Connections>,
    id: u64,
    idle_since: AtomicU64,
    /// Whether it is that of a local user whom the server does not admit.
    pub(super) is_stranger: bool,
    /// Cancelled to close the connection at once.
    pub(super) close: CancellationToken,
    _slot: OwnedSemaphorePermit,
}

/// Keeps a connection from being replaced.
pub(super) struct BusyGuard(pub(super) Arc<Connection>);

impl Connections {
    pub(super) fn new(limit: usize, clock: Arc<dyn Clock>) -> Arc<Self> {
        let slots = Arc::new(Semaphore::new(limit));
        Arc::new(Self { clock, slots, idle: Mutex::default(), opened: AtomicU64::new(0) })
    }

    /// Makes room for one more connection.
    pub(super) async fn admit(self: &Arc<Self>, is_stranger: bool) -> Arc<Connection> {
        let slot = loop {
            if self.slots.available_permits() == 0 {
                self.close_oldest();
            }
            if let Ok(Ok(slot)) =
                tokio::time::timeout(GRACE_PERIOD / 10, Arc::clone(&self.slots).acquire_owned()).await
            {
                break slot;
            }
        };
        metrics::gauge!(OPEN_CONNECTIONS).increment(1);
        let connection = Arc::new(Connection {
            connections: Arc::clone(self),
            id: self.opened.fetch_add(1, Ordering::Relaxed),
            idle_since: AtomicU64::new(0),
            is_stranger,
            close: CancellationToken::new(),
            _slot: slot,
        });
        connection.enter_idle();
        connection
    }

    fn close_oldest(&self) {
        if let Some(oldest) = self.idle().first_entry()
            && self.clock.now().since(oldest.key().0) >= GRACE_PERIOD
        {
            oldest.remove().cancel();
        }
    }

    fn idle(&self) -> MutexGuard<'_, IdleConnections> {
        self.idle.lock()
    }
}

impl Connection {
    pub(super) fn busy(self: &Arc<Self>) -> BusyGuard {
        self.leave_idle();
        BusyGuard(Arc::clone(self))
    }

    fn enter_idle(&self) {
        let now = self.connections.clock.now();
        self.idle_since.store(now.as_micros(), Ordering::Relaxed);
        self.connections.idle().insert((now, self.id), self.close.clone());
    }

    fn leave_idle(&self) {
        let since = Timestamp::from_micros(self.idle_since.load(Ordering::Relaxed));
        self.connections.idle().remove(&(since, self.id));
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.leave_idle();
        metrics::gauge!(OPEN_CONNECTIONS).decrement(1);
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        self.0.enter_idle();
    }
}
