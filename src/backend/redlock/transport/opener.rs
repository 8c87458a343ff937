//! Turns a node's streams into connections, and says when one must be replaced.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use redis::{PushInfo, PushKind};

use super::connection::Connection;
use super::dialer::Dialer;
use super::pump::Pump;
use crate::lease::clock::Clock;
use crate::lease::report::NodeError;
use crate::net::connect::{Dial, Open};
use crate::net::topology::{Replicas, with_tls_hint};
use crate::proto::NodeId;
use crate::sync::Mutex;

/// The minimum age at which a superseded connection is replaced. It limits the rate of reconnects.
const REPLICA_RECONNECT: Duration = Duration::from_secs(1);

/// Replaces `REPLICA_RECONNECT` on nodes where failovers are expected.
const FAILOVER_RECONNECT: Duration = Duration::from_millis(100);

/// Bounds on waiting for one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// How long a request waits for a connection.
    pub(crate) connect: Duration,
    /// How long a reply may take before the connection is considered dead, and replaced.
    pub(crate) stall: Duration,
    /// The shorter limit for the first reply on an idle connection, which may have died unnoticed.
    pub(crate) idle_reply: Duration,
}

/// Learns what happens on the connections of a link.
pub(crate) trait Observer: Send + Sync {
    /// A connection is open. It works only while its pump is run.
    fn opened(&self, node: NodeId, generation: u64, pump: Pump);

    /// The node has published a message.
    fn pushed(&self, node: NodeId, push: &PushInfo);

    /// A connection has ended, and its subscriptions with it.
    fn closed(&self, node: NodeId);
}

pub(super) struct Opener {
    pub(super) id: NodeId,
    /// Without credentials.
    pub(super) address: String,
    pub(super) dialer: Dialer,
    pub(super) limits: Limits,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) observer: Arc<dyn Observer>,
    /// When a step of setting up the connection last completed, in microseconds.
    pub(super) advanced: AtomicU64,
}

/// Dropping it ends the connection, once its requests are answered.
pub(super) struct Established {
    pub(super) connection: Connection,
    /// `None` once the observer has taken it.
    pump: Mutex<Option<Pump>>,
    observer: (NodeId, Arc<dyn Observer>),
}

impl Drop for Established {
    fn drop(&mut self) {
        if self.pump.lock().is_none() && !self.connection.has_ended() {
            self.connection.end();
            self.observer.1.closed(self.observer.0);
        }
    }
}

impl Opener {
    pub(super) fn advance(&self) {
        self.advanced.store(self.clock.now().as_micros(), Ordering::Relaxed);
    }
}

impl Dial for Opener {
    type Connection = Established;
    type Error = NodeError;

    fn dial(&self) -> BoxFuture<'_, Result<Established, NodeError>> {
        Box::pin(async move {
            let Dialer { target, group, .. } = &self.dialer;
            // Record progress before and after finding the primary, so that callers keep waiting. Discovery
            // can outlast the node timeout, and its error is more useful than a timeout.
            let discovering = || group.iter().for_each(|_| self.advance());
            discovering();
            let server = self.dialer.locate().await?;
            discovering();
            let (stream, peer, round_trip) = self.dialer.dial(&server.address).await?;
            let id = self.id;
            let observer = Arc::clone(&self.observer);
            let clock = Arc::clone(&self.clock);
            let on_push = move |push: PushInfo| match push.kind {
                PushKind::Disconnection => observer.closed(id),
                _ => observer.pushed(id, &push),
            };
            let replicas =
                Replicas::new(target, group.clone(), server, self.limits.idle_reply, Arc::clone(&clock));
            let connection = Connection::new(clock, peer, replicas);
            connection.note_round_trip(round_trip);
            let pump = Mutex::new(Some(Pump::new(connection.clone(), stream, self.limits.stall, on_push)));
            Ok(Established { connection, pump, observer: (id, Arc::clone(&self.observer)) })
        })
    }

    fn is_usable(&self, open: &Open<Established>) -> bool {
        let Established { connection, .. } = &**open;
        let age = if connection.replicas().is_some() { FAILOVER_RECONNECT } else { REPLICA_RECONNECT };
        !connection.has_ended() && (!connection.is_superseded() || self.clock.now().since(open.since) < age)
    }

    fn timed_out(&self, message: String) -> NodeError {
        NodeError::Unreachable(with_tls_hint(message))
    }

    fn opened(&self, open: &Open<Established>) {
        self.advance();
        if let Some(pump) = open.pump.lock().take() {
            self.observer.opened(self.id, open.generation, pump);
        }
    }

    fn failed(&self, error: &NodeError, previous: Option<&NodeError>) {
        if error.is_permanent() && previous.is_none_or(|previous| previous.kind() != error.kind()) {
            tracing::warn!(node = %self.address, %error, "cannot connect");
        } else {
            tracing::debug!(node = %self.address, %error, "cannot connect");
        }
    }
}
