//! One node, and what its latest handshake has said (`R10`).

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, OnceLock, Weak};

use redis::{FromRedisValue, ToRedisArgs, Value};

use super::common::Common;
use super::conversion::Trigger;
use super::health::Health;
use crate::backend::redlock::transport::{Connection, Dialer, Fault, Link, Observer};
use crate::backend::redlock::wire::handshake::{self, Greeting};
use crate::lease::report::NodeError;
use crate::proto::handshake::{Due, Handshakes};
use crate::proto::patience::Traffic;
use crate::proto::rejoin::{KnownEpoch, LongestTtl};
use crate::proto::servers::Identity;
use crate::proto::{NodeId, Timestamp};
use crate::sync::Mutex;

pub(crate) struct Node {
    pub(crate) id: NodeId,
    /// Without credentials.
    pub(crate) address: String,
    pub(crate) link: Link,
    pub(crate) common: Arc<Common>,
    /// All nodes of the cluster, including this one.
    pub(super) peers: OnceLock<Vec<Weak<Self>>>,
    greetings: Mutex<Greetings>,
    /// Held while the leases of older clients are converted.
    pub(super) converting: tokio::sync::Mutex<()>,
    pub(super) traffic: Mutex<Traffic>,
    pub(super) health: Mutex<Health>,
    /// When `health` was last refreshed after a loss. Held during the refresh.
    pub(super) refreshed: tokio::sync::Mutex<Timestamp>,
}

/// What is known from the latest handshake.
#[derive(Default)]
pub(super) struct Greetings {
    pub(super) handshakes: Handshakes,
    pub(super) remembered: LongestTtl,
    epoch: KnownEpoch,
    /// Why the node cannot be asked for locks.
    objection: Option<NodeError>,
    /// The warning that this node's restarts cannot be detected has been logged.
    unseen: bool,
    /// The node has denied `TIME`. It is not sent again, because Redis logs every denial.
    #[cfg(feature = "metrics")]
    pub(super) hides_time: bool,
}

impl Node {
    pub(crate) fn new(
        id: NodeId,
        dialer: Dialer,
        common: &Arc<Common>,
        observer: Arc<dyn Observer>,
    ) -> Arc<Self> {
        let (peers, greetings, converting, traffic, health, refreshed) = Default::default();
        let (address, common) = (dialer.target.address(), Arc::clone(common));
        let link = Link::new(id, dialer, common.limits, Arc::clone(&common.clock), observer);
        Arc::new(Self { id, address, link, common, peers, greetings, converting, traffic, health, refreshed })
    }

    pub(super) fn greetings(&self) -> MutexGuard<'_, Greetings> {
        self.greetings.lock()
    }

    pub(crate) fn epoch(&self) -> KnownEpoch {
        self.greetings().epoch
    }

    pub(super) fn objection(&self) -> Option<NodeError> {
        self.greetings().objection.clone()
    }

    /// Whether [`greet_if_due`](Self::greet_if_due) would do nothing, and the node can be used.
    pub(super) fn is_greeted(&self, on: u64, now: Timestamp) -> bool {
        let Greetings { handshakes, objection, .. } = &*self.greetings();
        !self.common.layout.is_fenced || handshakes.is_current(on, now) && objection.is_none()
    }

    /// Sends a command that has nothing to do with a vote, and that may be done twice.
    pub(crate) async fn query<T: FromRedisValue>(&self, words: impl ToRedisArgs) -> Result<T, NodeError> {
        let words = &words.to_redis_args();
        Ok(self.link.repeatable(|connection, _| async move { connection.query(words).await }).await?)
    }

    /// Reads these keys. One that cannot be read has an error as its value.
    pub(crate) async fn get(&self, keys: &[String]) -> Result<Vec<Value>, NodeError> {
        Ok(self
            .link
            .repeatable(|connection, _| async move { connection.ask_each("GET", keys).await })
            .await?)
    }

    /// Performs the handshake before the first request on each connection, and periodically in the background
    /// after that.
    pub(super) async fn greet_if_due(
        self: &Arc<Self>,
        connection: &Connection,
        generation: u64,
        now: Timestamp,
        trigger: Trigger,
    ) -> Result<(), Fault> {
        if !self.common.layout.is_fenced {
            self.audit_if_due(connection, None);
            return Ok(());
        }
        #[cfg(feature = "metrics")]
        if self.greetings().handshakes.is_stale(generation, now) {
            self.measure_skew(connection);
        }
        let unusable = self.objection().is_some();
        let due = self.greetings().handshakes.request(generation, now, unusable);
        match due {
            Due::No => {}
            Due::First => {
                Box::pin(self.handshake(connection, trigger)).await?;
                self.link.advance();
            }
            Due::InPassing => {
                let (node, connection) = (Arc::clone(self), connection.clone());
                tokio::spawn(async move {
                    if node.greet(&connection).await.is_err() {
                        node.greetings().handshakes.invalidate();
                    }
                });
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Performs the handshake that precedes a write, and records its result.
    pub(super) async fn greet(self: &Arc<Self>, connection: &Connection) -> Result<Greeting, Fault> {
        self.handshake(connection, Trigger::Write).await
    }

    async fn handshake(
        self: &Arc<Self>,
        connection: &Connection,
        trigger: Trigger,
    ) -> Result<Greeting, Fault> {
        let greeting = self.converting_handshake(connection, trigger).await?;
        self.observe(connection, &greeting)?;
        self.audit_if_due(connection, Some(&greeting));
        let (now, blind) = (self.common.clock.now(), connection.sight().is_blind());
        let mut known = self.greetings();
        known.handshakes.complete(now, blind);
        known.epoch.note(greeting.probe.record.epoch, now);
        drop(known);
        if greeting.scan.is_some() && self.converting.try_lock().is_ok() {
            self.common.tasks.spawn(Arc::clone(self).convert_in_background());
        }
        Ok(greeting)
    }

    /// Records the server's identity from a handshake, and whether the node can be used.
    pub(super) fn observe(
        self: &Arc<Self>,
        connection: &Connection,
        Greeting { probe, life, .. }: &Greeting,
    ) -> Result<(), NodeError> {
        if !self.common.layout.is_fenced {
            return Ok(());
        }
        let identity = self.common.identities.identify((self.id, &self.link), connection, life.clone())?;
        let (record, ours) = (probe.record, self.common.quorum.nodes());
        let theirs = record.terms.map_or(ours, |terms| usize::from(terms.nodes));
        if life.is_none() && !std::mem::replace(&mut self.greetings().unseen, true) {
            let bound = match self.common.layout.is_bounded_by_clock() {
                true => "; its tokens are kept above its clock, if scripts may call TIME",
                false => "",
            };
            tracing::warn!(
                node = %self.address,
                "restarts of this node cannot be seen: INFO is denied, so it votes even after losing \
                 data{bound}"
            );
        }
        let objection = match identity.counts() {
            true => (theirs != ours).then_some(NodeError::OtherSize { theirs, ours }),
            false => Some(self.common.identities.error(identity)),
        };
        if objection.is_some() {
            connection.supersede();
        }
        self.check_moves(connection);
        let before = std::mem::replace(&mut self.greetings().objection, objection.clone());
        if let Some(objection) = objection.as_ref().filter(|_| before != objection) {
            tracing::error!(node = %self.address, %objection, "this node cannot be used");
        }
        if let (None, Some(terms), Some(high)) = (&objection, record.terms, record.high) {
            self.greetings().remembered.reported(terms.longest, self.common.settings.mutants);
            self.common.highest.fetch_max(high, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Whether replies on this connection are known to count. Classic mode has no handshakes.
    pub(super) fn counts(&self, connection: &Connection) -> bool {
        !self.common.layout.is_fenced || connection.counts()
    }

    /// Fails unless replies on this connection count. If it has had no handshake, performs one that writes
    /// nothing.
    pub(crate) async fn check_server(self: &Arc<Self>, connection: &Connection) -> Result<(), Fault> {
        if !self.counts(connection) && connection.identity() == Identity::Unknown {
            self.observe(connection, &Box::pin(handshake::peek(connection, &self.common.layout)).await?)?;
        }
        match self.counts(connection) {
            true => Ok(()),
            false => Err(self.common.identities.error(connection.identity()).into()),
        }
    }
}
