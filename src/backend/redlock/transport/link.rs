//! Opens the connection to one node on demand, and reconnects after a failure.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::connection::Connection;
use super::dialer::Dialer;
use super::opener::{Established, Limits, Observer, Opener};
use super::pump::Pump;
use crate::lease::Server;
use crate::lease::clock::Clock;
use crate::lease::report::NodeError;
use crate::net::connect::{Failure, Open, Slot, repeat_once};
use crate::net::redis_error::Fault;
use crate::net::topology::{Target, with_tls_hint};
use crate::proto::wait::retry::Backoff;
use crate::proto::{NodeId, Timestamp};

/// Pauses between attempts to connect to a node that is away.
const RECONNECT: Backoff = Backoff { initial: Duration::from_millis(20), max: Duration::from_secs(1) };

/// The pause after a node has rejected the credentials or the TLS handshake. Requests wait it out.
const AFTER_REJECTION: Duration = Duration::from_millis(100);

/// The current connection to one node, and the means to replace it.
pub(crate) struct Link {
    slot: Arc<Slot<Opener>>,
    /// How long a request waits for a connection.
    connect_timeout: Duration,
    pub(crate) has_slow_steps: bool,
}

impl Link {
    pub(crate) fn new(
        id: NodeId,
        dialer: Dialer,
        limits: Limits,
        clock: Arc<dyn Clock>,
        observer: Arc<dyn Observer>,
    ) -> Self {
        let discovery = dialer.group.as_ref().map_or(Duration::ZERO, |_| dialer.access.discovery_timeout);
        let connect_timeout = limits.connect + discovery;
        let has_slow_steps = dialer.has_slow_steps();
        let address = dialer.target.address();
        let network = Arc::clone(&dialer.access.network);
        let opener = Opener { id, address, dialer, limits, clock, observer, advanced: 0.into() };
        Self { slot: Slot::new(opener, network, connect_timeout), connect_timeout, has_slow_steps }
    }

    fn opener(&self) -> &Opener {
        &self.slot.dialer
    }

    pub(crate) fn dialer(&self) -> &Dialer {
        &self.opener().dialer
    }

    /// The server at the other end of this connection.
    pub(crate) fn server(&self, connection: &Connection) -> Server {
        let Target { topology, wait, .. } = self.dialer().target;
        let address = connection
            .replicas()
            .map_or(self.opener().address.clone(), |replicas| replicas.primary().to_string());
        Server { topology, address, wait, incarnation: connection.info_access().incarnation() }
    }

    /// The generation of the open connection, if there is one.
    pub(crate) fn current(&self) -> Option<u64> {
        self.slot.current().map(|open| open.generation)
    }

    /// Notes that a step of setting up the connection has completed.
    pub(crate) fn advance(&self) {
        self.opener().advance();
    }

    /// Whether a setup step has completed since `then`. If so, a timeout means that the node is distant, not
    /// that it is down.
    pub(crate) fn advanced_since(&self, then: Timestamp) -> bool {
        self.opener().advanced.load(Ordering::Relaxed) > then.as_micros()
    }

    /// Whether a name lookup, TLS or a credentials provider is delaying the connection.
    pub(crate) fn is_setting_up(&self) -> bool {
        self.slot.network.setup.pauses_timeouts() && self.current().is_none()
    }

    /// An error that names the setup step which is delaying the connection, once it has taken a while.
    pub(crate) fn delay(&self) -> Option<NodeError> {
        let step = self.slot.network.setup.slow_step()?;
        if self.current().is_some() {
            return None;
        }
        Some(NodeError::Unreachable(with_tls_hint(step)))
    }

    /// Connects, and waits for name lookups, TLS and credentials. Returns whether there is a connection.
    pub(crate) async fn connect(&self) -> bool {
        let is_pausing = self.slot.failure().is_some_and(|failure| !self.pause(&failure).is_zero());
        (!is_pausing || self.is_setting_up()) && self.slot.connect(self.connect_timeout).await.is_ok()
    }

    /// Runs `work` with the connection and its generation, which changes with every reconnect.
    pub(crate) async fn with_connection<T, E: Into<Fault>, F: Future<Output = Result<T, E>>>(
        &self,
        work: impl FnOnce(Connection, u64) -> F,
    ) -> Result<T, Fault> {
        self.with_patience(None, work).await
    }

    /// Like [`with_connection`](Self::with_connection). With a `patience`, each reply may take that long, and so may each
    /// round trip of connecting.
    pub(crate) async fn with_patience<T, E: Into<Fault>, F: Future<Output = Result<T, E>>>(
        &self,
        patience: Option<Duration>,
        work: impl FnOnce(Connection, u64) -> F,
    ) -> Result<T, Fault> {
        if let (Some(patience), Some(group)) = (patience, &self.dialer().group) {
            group.expect_slow_replies(patience);
        }
        let parts = |open: Arc<Open<Established>>| match patience {
            Some(limit) => (open.connection.with_patience(limit), open.generation),
            None => (open.connection.clone(), open.generation),
        };
        let (connection, generation) = match self.slot.current().map(parts) {
            Some(parts) => parts,
            None => parts(Box::pin(self.open_within(patience)).await?),
        };
        let fault = match work(connection.clone(), generation).await.map_err(Into::into) {
            Ok(value) => return Ok(value),
            // Report the connection's own error, because a failed replica check does not say why it ended.
            Err(Fault::Node(NodeError::NoAnswer(_))) if connection.has_ended() => connection.reason().into(),
            Err(fault) => fault,
        };
        if fault.is_broken() {
            self.close(generation, &fault.to_string());
        }
        Err(fault)
    }

    /// Does some work on a separate connection to the server that the address leads to now. `None` if it takes too long
    /// or cannot connect.
    pub(crate) async fn with_new_connection<T, F: Future<Output = T>>(
        &self,
        work: impl FnOnce(Connection) -> F,
    ) -> Option<T> {
        let Opener { dialer, clock, limits, .. } = self.opener();
        let setup = &self.slot.network.setup;
        let working = async {
            let (stream, peer, _) = dialer.dial(&dialer.locate().await.ok()?.address).await.ok()?;
            let connection = Connection::new(Arc::clone(clock), peer, None);
            Some(Pump::new(connection.clone(), stream, limits.stall, drop).drive(work(connection)).await)
        };
        setup.timeout(self.connect_timeout + limits.stall, working).await.ok()?
    }

    /// Like [`with_patience`](Self::with_patience), for work that may be done twice. It is repeated if the connection
    /// was idle or there is a `patience`, and the connection turns out to be dead.
    pub(crate) async fn repeatable<T, E: Into<Fault>, F: Future<Output = Result<T, E>>>(
        &self,
        patience: Option<Duration>,
        work: impl Fn(Connection, u64) -> F,
    ) -> Result<T, Fault> {
        let send = |_| Box::pin(self.with_patience(patience, &work));
        self.resending(self.is_idle(), patience, send).await.0
    }

    /// Sends a request. After an idle period, or if it is patient, repeats it on a new connection once the current one
    /// seems dead, and takes the first reply. The argument of `send` is true for the repetition. Also returns whether the
    /// request was repeated.
    pub(crate) async fn resending<T, F: Future<Output = Result<T, Fault>>>(
        &self,
        is_idle: bool,
        patience: Option<Duration>,
        send: impl Fn(bool) -> F,
    ) -> (Result<T, Fault>, bool) {
        let is_patient = patience.is_some();
        if !is_idle && !is_patient {
            return (send(false).await, false);
        }
        let reused = self.slot.current().map(|open| (open.connection.clone(), open.generation));
        let second = async {
            reused.iter().for_each(|(_, generation)| self.close(*generation, "unresponsive"));
            send(true).await
        };
        let Limits { idle_reply, stall, .. } = self.opener().limits;
        // `WAIT` can block a healthy connection.
        let may_block = self.dialer().target.fails_over();
        let limit = match patience {
            _ if is_idle => idle_reply,
            // A short lease could expire before a busy connection counts as stalled.
            Some(patience) if !may_block => patience.clamp(idle_reply, stall),
            _ => stall,
        };
        let clock = &self.opener().clock;
        let started = clock.now();
        let silence = async {
            let Some((connection, _)) = &reused else { return pending().await };
            let limit = connection.silence_limit(limit);
            if is_patient && !may_block {
                return connection.silent_for(limit).await;
            }
            // On a busy connection, a reply to an earlier request does not show that it is still alive.
            let answered = if is_idle { connection.activity().latest() } else { started };
            tokio::time::sleep(limit).await;
            if connection.activity().latest() <= answered {
                return;
            }
            if !is_patient {
                return pending().await;
            }
            connection.silent_for(connection.silence_limit(stall)).await;
        };
        let is_dead = |fault: &Fault| fault.is_broken() || (is_patient && fault.is_timeout());
        repeat_once(send(false), silence, is_dead, second).await
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.slot.current().is_some_and(|open| open.connection.activity().is_idle(self.opener().clock.now()))
    }

    /// With a `patience`, waits for an attempt that has outlasted its timeout, and repeats one that was reset.
    async fn open_within(&self, patience: Option<Duration>) -> Result<Arc<Open<Established>>, NodeError> {
        let Some(patience) = patience else { return self.open().await };
        let clock = &self.opener().clock;
        let started = clock.now();
        // One round trip opens the stream, and one logs in.
        let limit = patience * 2;
        self.slot.overlap_attempts(started + limit);
        let mut opened = self.open().await;
        let left = (started + limit).since(clock.now());
        if opened.is_err() && !left.is_zero() && self.slot.failure().is_some_and(|failure| failure.is_timeout)
        {
            opened = self.slot.connect(left).await;
        }
        let is_new_and_transient = |failure: Failure<NodeError>| {
            failure.at >= started && !failure.is_timeout && !failure.error.is_permanent()
        };
        if opened.is_err() && self.slot.failure().is_some_and(is_new_and_transient) {
            opened = self.slot.connect(limit.max(self.connect_timeout)).await;
        }
        opened
    }

    async fn open(&self) -> Result<Arc<Open<Established>>, NodeError> {
        let is_older = self.slot.is_connecting();
        if let Some(failure) = self.slot.failure().filter(|failure| !self.pause(failure).is_zero()) {
            // A permanent error ends the caller's retries, so it must come from a connection attempt that is
            // newer than the request. A slow attempt is exempt, or its error would never be seen.
            if !failure.error.is_permanent() || failure.is_slow {
                return Err(failure.error);
            }
            tokio::time::sleep(self.pause(&failure)).await;
        }
        match self.slot.attempt().await {
            Err(failure) if is_older && failure.error.is_permanent() && !failure.is_slow => {
                tokio::time::sleep(self.pause(&failure)).await;
                self.slot.attempt().await
            }
            outcome => outcome,
        }
        .map_err(|failure| failure.error)
    }

    /// What is left of the pause after a failure.
    fn pause(&self, failure: &Failure<NodeError>) -> Duration {
        let pause = match (failure.error.is_permanent(), failure.is_slow) {
            (true, true) => RECONNECT.max,
            (true, false) => AFTER_REJECTION.min(self.opener().limits.idle_reply / 2),
            (false, _) => RECONNECT.delay(failure.consecutive - 1, 1.0),
        };
        (failure.at + pause).since(self.opener().clock.now())
    }

    /// Gives this connection up, unless there is a newer one.
    pub(crate) fn close(&self, generation: u64, reason: &str) {
        if self.slot.close(generation) {
            tracing::debug!(node = %self.opener().address, reason, "connection closed");
        }
    }
}
