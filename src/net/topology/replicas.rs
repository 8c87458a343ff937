//! Waits for the replicas of a primary, on one connection (`R19`).
//!
//! Redis replicates asynchronously, so a failover can lose a write that only the primary has. [`Replication`]
//! decides when a write is safe. After any failure the connection must be replaced: every later call fails in
//! the same way.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use redis::aio::ConnectionLike;
use redis::{ConnectionAddr, RedisError, Role};
use tokio::sync::Mutex;

use super::{Group, Server, Target};
use crate::lease::Topology;
use crate::lease::clock::Clock;
use crate::lease::report::NodeError;
use crate::net::redis_error::explain;
use crate::proto::Timestamp;
use crate::proto::connection::replication::{Replication, Verdict, Wait};

/// How often a connection that is in use counts the replicas.
const OBSERVE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Replicas {
    group: Option<Arc<Group>>,
    primary: Server,
    wait: Wait,
    /// How long `WAIT` blocks the connection.
    timeout: Duration,
    clock: Arc<dyn Clock>,
    /// When the replicas were last counted, in microseconds; `u64::MAX` before the first time.
    observed_at: AtomicU64,
    /// The number of `WAIT` commands that have been started.
    waits_started: AtomicU64,
    state: Mutex<State>,
    failure: OnceLock<NodeError>,
}

struct State {
    replication: Replication,
    /// The sequence number of the latest completed `WAIT`.
    last_completed_wait: u64,
}

impl fmt::Debug for Replicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Replicas({}, wait={})", self.primary.address, self.wait)
    }
}

impl Replicas {
    /// `None` for a single server that is not expected to fail over.
    pub(crate) fn new(
        target: &Target,
        group: Option<Arc<Group>>,
        primary: Server,
        timeout: Duration,
        clock: Arc<dyn Clock>,
    ) -> Option<Self> {
        target.fails_over().then(|| Self {
            group,
            primary,
            wait: target.wait,
            timeout,
            clock,
            observed_at: AtomicU64::new(u64::MAX),
            waits_started: AtomicU64::new(0),
            state: Mutex::new(State { replication: Replication::new(target.wait), last_completed_wait: 0 }),
            failure: OnceLock::new(),
        })
    }

    pub(crate) fn has_group(&self) -> bool {
        self.group.is_some()
    }

    pub(crate) fn primary(&self) -> &ConnectionAddr {
        &self.primary.address
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.get().is_some()
    }

    /// Whether any write is ever waited for.
    #[cfg(feature = "memory")]
    pub(crate) fn waits(&self) -> bool {
        self.wait != Wait::Replicas(0)
    }

    /// Fails if the server has been replaced. It asks at most once a second.
    pub(crate) async fn check_still_primary(
        &self,
        connection: &mut impl ConnectionLike,
    ) -> Result<(), NodeError> {
        let called_at = self.clock.now();
        if self.needs_observation(called_at) {
            let mut state = self.state.lock().await;
            self.observe_if_needed(&mut state, connection, called_at).await;
        }
        self.outcome()
    }

    /// Succeeds once the writes that this connection has completed are sufficiently replicated. Concurrent
    /// callers share one `WAIT`.
    pub(crate) async fn acknowledge(&self, connection: &mut impl ConnectionLike) -> Result<(), NodeError> {
        let called_at = self.clock.now();
        let started_before = self.waits_started.load(Ordering::Acquire);
        let mut state = self.state.lock().await;
        self.observe_if_needed(&mut state, connection, called_at).await;
        if state.last_completed_wait <= started_before && !self.has_failed() {
            let sequence = self.waits_started.fetch_add(1, Ordering::AcqRel) + 1;
            self.record_failure(self.wait(&mut state.replication, connection).await);
            state.last_completed_wait = sequence;
        }
        self.outcome()
    }

    /// The age of an observation counts until the call, so that the callers who have waited for a slow one share it.
    fn needs_observation(&self, called_at: Timestamp) -> bool {
        let observed_at = self.observed_at.load(Ordering::Acquire);
        let is_recent = observed_at != u64::MAX
            && called_at.since(Timestamp::from_micros(observed_at)) < OBSERVE_INTERVAL;
        self.group.is_some() && !is_recent
    }

    async fn observe_if_needed(
        &self,
        state: &mut State,
        connection: &mut impl ConnectionLike,
        called_at: Timestamp,
    ) {
        if !self.has_failed() && self.needs_observation(called_at) {
            self.record_failure(self.observe(&mut state.replication, connection).await);
        }
    }

    fn record_failure(&self, result: Result<(), NodeError>) {
        if let Err(error) = result {
            tracing::info!(primary = %self.primary.address, %error, "leaving this primary");
            let _ = self.failure.set(error);
        }
    }

    fn outcome(&self) -> Result<(), NodeError> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    async fn observe(
        &self,
        replication: &mut Replication,
        connection: &mut impl ConnectionLike,
    ) -> Result<(), NodeError> {
        let now = self.clock.now();
        let offsets = match self.offsets(connection).await {
            // A service that hides its replicas can still be used without waiting for them.
            Err(error) if error.is_permanent() && self.wait != Wait::All => Vec::new(),
            offsets => offsets?,
        };
        // A cluster's primary stops by itself when it is cut off or replaced. One under Sentinel does not.
        let needs_watching =
            self.group.as_ref().is_some_and(|group| group.target.topology == Topology::Sentinel);
        if replication.observe(&offsets) == Verdict::Confirm || needs_watching {
            self.confirm().await?;
            replication.confirmed(&offsets, None);
        }
        self.observed_at.store(now.as_micros(), Ordering::Release);
        Ok(())
    }

    async fn wait(
        &self,
        replication: &mut Replication,
        connection: &mut impl ConnectionLike,
    ) -> Result<(), NodeError> {
        let required = replication.required();
        let timeout = self.timeout;
        if required == 0 {
            return Ok(());
        }
        let mut wait = redis::cmd("WAIT");
        wait.arg(required).arg(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX).max(1));
        let acknowledged = wait.query_async(connection).await.map_err(|error| refusal("WAIT", &error))?;
        let shortfall =
            || format!("{acknowledged} of {required} replicas acknowledged a write within {timeout:?}");
        match replication.judge(acknowledged) {
            Verdict::Proceed => {}
            Verdict::Refuse => return Err(NodeError::Other(shortfall())),
            Verdict::Confirm => {
                let offsets = self.offsets(connection).await?;
                self.confirm().await?;
                replication.confirmed(&offsets, Some(acknowledged));
                tracing::warn!(
                    primary = %self.primary.address,
                    "{}; continuing without the others",
                    shortfall()
                );
            }
        }
        Ok(())
    }

    async fn offsets(&self, connection: &mut impl ConnectionLike) -> Result<Vec<u64>, NodeError> {
        match redis::cmd("ROLE").query_async(connection).await.map_err(|error| refusal("ROLE", &error))? {
            Role::Primary { replicas, .. } => Ok(replicas
                .iter()
                .map(|replica| u64::try_from(replica.replication_offset).unwrap_or(0))
                .collect()),
            _ => Err(NodeError::Unreachable(format!("{} is no longer the primary", self.primary.address))),
        }
    }

    async fn confirm(&self) -> Result<(), NodeError> {
        match &self.group {
            Some(group) => group.confirm(&self.primary, self.wait == Wait::All).await,
            None => Err(NodeError::Unreachable(format!(
                "nothing can confirm the primary {}",
                self.primary.address
            ))),
        }
    }
}

fn refusal(command: &str, error: &RedisError) -> NodeError {
    match explain(error, true) {
        NodeError::Unsupported(_) => NodeError::Unsupported(format!(
            "it has no {command} command, which waiting for replicas needs; ?wait=0 in the URL turns that off{}",
            if command == "ROLE" { ", and ?wait=N, for N replicas, needs no ROLE" } else { "" }
        )),
        NodeError::Replica(text) => NodeError::Other(text),
        other => other,
    }
}
