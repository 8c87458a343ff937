//! The connection to one node: opened when it is needed, opened again by itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redis::{PushInfo, PushKind, RedisError};
use tokio::sync::Mutex;

use super::connection::Connection;
use super::dialer::Dialer;
use super::pump::Pump;
use crate::backend::redis_error::explain;
use crate::backend::topology::{Replicas, Target};
use crate::lease::Server;
use crate::lease::clock::Clock;
use crate::lease::report::NodeError;
use crate::proto::retry::Backoff;
use crate::proto::{NodeId, Timestamp};

/// Pauses between attempts to connect to a node that is away.
const RECONNECT: Backoff = Backoff { initial: Duration::from_millis(20), max: Duration::from_secs(1) };

/// The pause after a node has rejected the credentials or the TLS handshake. Requests wait it out.
const AFTER_REJECTION: Duration = Duration::from_millis(100);

/// The minimum age at which a connection to a replica is replaced. It limits the rate of reconnects.
const REPLICA_RECONNECT: Duration = Duration::from_secs(1);

/// The same where failovers are expected.
const FAILOVER_RECONNECT: Duration = Duration::from_millis(100);

/// Bounds on waiting for one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// For a connection and its handshake.
    pub(crate) connect: Duration,
    /// For one answer: after this the connection is taken for dead, and a new one is opened.
    pub(crate) stall: Duration,
    /// For the first answer after a pause: a connection may have died while nobody used it.
    pub(crate) suspicion: Duration,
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

/// The way to one node.
pub(crate) struct Link {
    id: NodeId,
    /// Without credentials.
    address: String,
    pub(crate) dialer: Dialer,
    limits: Limits,
    clock: Arc<dyn Clock>,
    observer: Arc<dyn Observer>,
    /// Held while connecting: whoever comes meanwhile waits for the same connection.
    state: Mutex<State>,
    /// When a step of setting up the connection last completed, in microseconds.
    advanced: AtomicU64,
    /// Counts connection attempts, so that an old failure cannot close a newer connection. It changes only
    /// while `state` is held.
    generation: AtomicU64,
}

#[derive(Default)]
struct State {
    open: Option<Open>,
    failure: Option<Failure>,
}

/// The latest connection attempt has failed.
struct Failure {
    /// Told to those who ask during the pause: why there is no connection, as it was.
    error: NodeError,
    generation: u64,
    in_a_row: u32,
    not_before: Timestamp,
}

/// The connection that is asked, and when it was opened.
struct Open(Connection, Timestamp);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// Why a request has no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    /// An error of the server or of the connection.
    #[error(transparent)]
    Redis(#[from] RedisError),
    /// There is no connection, or the node cannot be used.
    #[error(transparent)]
    Node(#[from] NodeError),
}

impl Fault {
    /// Whether the connection broke under the request. One that timed out has ended by itself.
    pub(crate) fn is_broken(&self) -> bool {
        let Self::Redis(error) = self else { return false };
        !error.is_timeout() && (error.is_unrecoverable_error() || error.is_connection_dropped())
    }
}

impl From<Fault> for NodeError {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Redis(error) => explain(&error, true),
            Fault::Node(error) => error,
        }
    }
}

impl Link {
    pub(crate) fn new(
        id: NodeId,
        dialer: Dialer,
        limits: Limits,
        clock: Arc<dyn Clock>,
        observer: Arc<dyn Observer>,
    ) -> Self {
        let (state, advanced, generation) = Default::default();
        Self {
            id,
            address: dialer.target.address(),
            dialer,
            limits,
            clock,
            observer,
            state,
            advanced,
            generation,
        }
    }

    /// The server at the other end of this connection.
    pub(crate) fn server(&self, connection: &Connection) -> Server {
        let Target { topology, wait, .. } = self.dialer.target;
        let address =
            connection.replicas().map_or(self.address.clone(), |replicas| replicas.primary().to_string());
        Server { topology, address, wait, incarnation: connection.sight().incarnation() }
    }

    /// The number of the open connection, if there is one.
    pub(crate) fn current(&self) -> Option<u64> {
        let state = self.state.try_lock().ok()?;
        state.open.as_ref().filter(|open| !open.0.has_ended()).map(|_| self.generation())
    }

    fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Notes that a step of setting up the connection has completed.
    pub(crate) fn advance(&self) {
        self.advanced.store(self.clock.now().as_micros(), Ordering::Relaxed);
    }

    /// Whether one has since then: if so, a timeout means that the node is distant, not that it is down.
    pub(crate) fn advanced_since(&self, then: Timestamp) -> bool {
        self.advanced.load(Ordering::Relaxed) > then.as_micros()
    }

    /// Does some work on the connection, in the order of the calls. `work` receives its number, which
    /// is new when the connection is.
    pub(crate) async fn with_connection<T, E: Into<Fault>, F: Future<Output = Result<T, E>>>(
        &self,
        work: impl FnOnce(Connection, u64) -> F,
    ) -> Result<T, Fault> {
        // No await between taking the connection and queueing on it: the order of requests is that
        // of the lock.
        let (connection, generation) = self.connection().await?;
        let fault: Fault = match work(connection, generation).await {
            Ok(value) => return Ok(value),
            Err(error) => error.into(),
        };
        if fault.is_broken() {
            Box::pin(self.close(generation, &fault.to_string())).await;
        }
        Err(fault)
    }

    async fn connection(&self) -> Result<(Connection, u64), NodeError> {
        let arrived = self.generation();
        let mut state = self.state.lock().await;
        // Found without losing a request on it.
        drop(state.open.take_if(|open| open.0.has_ended()));
        // After a failover, the address may lead to the new primary.
        let demoted = |Open(connection, since): &mut Open| {
            let age = if connection.replicas().is_some() { FAILOVER_RECONNECT } else { REPLICA_RECONNECT };
            connection.is_superseded() && self.clock.now().since(*since) >= age
        };
        if state.open.take_if(demoted).is_some() {
            tracing::info!(node = %self.address, "reconnecting, because the server is a read-only replica or was replaced");
            self.observer.closed(self.id);
        }
        if let Some(open) = &state.open {
            return Ok((open.0.clone(), self.generation()));
        }
        Box::pin(self.open(&mut state, arrived)).await
    }

    /// `arrived`: the latest attempt that had started when the request was made.
    async fn open(&self, state: &mut State, arrived: u64) -> Result<(Connection, u64), NodeError> {
        if let Some(failure) = state.failure.as_ref().filter(|failure| self.clock.now() < failure.not_before)
        {
            // A permanent error ends the caller's retries, so it must not be older than the request.
            if !failure.error.is_permanent() || failure.generation > arrived {
                return Err(failure.error.clone());
            }
            tokio::time::sleep(failure.not_before.since(self.clock.now())).await;
        }
        let generation = self.generation.fetch_add(1, Ordering::Relaxed) + 1;
        match self.connect().await {
            Ok(pump) => {
                let connection = pump.connection().clone();
                *state = State { open: Some(Open(connection.clone(), self.clock.now())), failure: None };
                self.advance();
                self.observer.opened(self.id, generation, pump);
                Ok((connection, generation))
            }
            Err(error) => {
                let before = state.failure.take();
                if error.is_permanent()
                    && before.as_ref().is_none_or(|before| before.error.kind() != error.kind())
                {
                    tracing::warn!(node = %self.address, %error, "cannot connect");
                } else {
                    tracing::debug!(node = %self.address, %error, "cannot connect");
                }
                let in_a_row = before.map_or(1, |before| before.in_a_row.saturating_add(1));
                let pause = match error.is_permanent() {
                    true => AFTER_REJECTION.min(self.limits.suspicion / 2),
                    false => RECONNECT.delay(in_a_row - 1, 1.0),
                };
                let not_before = self.clock.now() + pause;
                state.failure = Some(Failure { error: error.clone(), generation, in_a_row, not_before });
                Err(error)
            }
        }
    }

    async fn connect(&self) -> Result<Pump, NodeError> {
        let limit = self.limits.connect;
        // Discovery may take longer than a node timeout, and its error says more than a timeout does.
        let discovering = || self.dialer.group.iter().for_each(|_| self.advance());
        discovering();
        let server = self.dialer.locate().await?;
        discovering();
        let late = |_| {
            NodeError::Unreachable(format!("no connection within {limit:?}{}", self.dialer.timeout_hint()))
        };
        let stream = tokio::time::timeout(limit, self.dialer.dial(&server.address)).await.map_err(late)??;
        let (id, observer, clock) = (self.id, Arc::clone(&self.observer), Arc::clone(&self.clock));
        let hear = move |push: PushInfo| match push.kind {
            PushKind::Disconnection => observer.closed(id),
            _ => observer.pushed(id, &push),
        };
        let Dialer { target, group, .. } = &self.dialer;
        let replicas =
            Replicas::new(target, group.clone(), server, self.limits.suspicion, Arc::clone(&clock));
        Ok(Pump::new(Connection::new(clock, replicas), stream, self.limits.stall, hear))
    }

    /// Gives this connection up, unless there is a newer one.
    pub(crate) async fn close(&self, generation: u64, reason: &str) {
        let mut state = self.state.lock().await;
        if self.generation() == generation && state.open.is_some() {
            tracing::debug!(node = %self.address, reason, "connection closed");
            state.open = None;
            self.observer.closed(self.id);
        }
    }
}
