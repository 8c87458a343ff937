//! One node, and what its latest handshake has said (`R10`).

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use redis::{FromRedisValue, Pipeline, RedisError};
use tokio::sync::Mutex;

use super::common::Common;
use super::traffic::Traffic;
use crate::backend::redlock::transport::{Connection, Dialer, Link};
use crate::backend::redlock::wire::handshake::{self, Greeting};
use crate::lease::report::NodeError;
use crate::proto::{NodeId, Timestamp};

/// How long a greeting is good for. A server that became a replica and a master again has other data
/// in the same process, and keeps its connections: only a greeting sees it.
const GREET_AGAIN: Duration = Duration::from_secs(5);

pub(crate) struct Node {
    me: Weak<Self>,
    pub(crate) id: NodeId,
    /// Without credentials.
    pub(crate) address: String,
    pub(crate) link: Link,
    pub(crate) common: Arc<Common>,
    greetings: Greetings,
    /// Held while the leases of older clients are converted.
    pub(crate) converting: Mutex<()>,
    pub(super) traffic: Traffic,
    #[cfg(feature = "metrics")]
    skew: super::skew::Skew,
}

/// What is known from the last greeting.
#[derive(Default)]
struct Greetings {
    /// On this connection.
    generation: AtomicU64,
    /// False: greet the node first.
    done: AtomicBool,
    /// The longest TTL that the node is known to have granted, in milliseconds.
    remembered: AtomicU64,
    /// In microseconds.
    at: AtomicU64,
    /// The node's epoch; 0 if it had none.
    epoch: AtomicU64,
    /// Why the node cannot be asked for locks.
    objection: std::sync::Mutex<Option<NodeError>>,
    objects: AtomicBool,
    /// The log has told that restarts of the node cannot be seen.
    unseen: AtomicBool,
    /// Its scripts could not see its incarnation.
    blind: AtomicBool,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({}, {})", self.id, self.address)
    }
}

impl Node {
    pub(crate) fn new(id: NodeId, dialer: Dialer, common: &Arc<Common>) -> Arc<Self> {
        let address = dialer.target.address();
        Arc::new_cyclic(|me| Self {
            me: Weak::clone(me),
            converting: Mutex::default(),
            id,
            address,
            link: Link::new(id, dialer, common.limits, Arc::clone(&common.clock), common.clone()),
            common: Arc::clone(common),
            greetings: Greetings::default(),
            traffic: Traffic::default(),
            #[cfg(feature = "metrics")]
            skew: super::skew::Skew::default(),
        })
    }

    /// The longest TTL that this node has reported, even if it has lost its data since.
    pub(crate) fn remembered(&self) -> u64 {
        self.greetings.remembered.load(Ordering::Relaxed)
    }

    pub(super) fn remember(&self, ttl: u64) {
        self.greetings.remembered.fetch_max(ttl, Ordering::Relaxed);
    }

    /// The epoch at the latest handshake, or 0.
    pub(super) fn epoch(&self) -> u64 {
        self.greetings.epoch.load(Ordering::Acquire)
    }

    /// The connection of the latest handshake.
    pub(super) fn generation(&self) -> u64 {
        self.greetings.generation.load(Ordering::Acquire)
    }

    /// The next request is preceded by a handshake.
    pub(super) fn doubt(&self) {
        self.greetings.done.store(false, Ordering::Release);
    }

    /// Whether [`greet_if_due`](Self::greet_if_due) would do nothing, and the node can be used.
    pub(super) fn is_greeted(&self, generation: u64, now: Timestamp) -> bool {
        let Greetings { done, at, objects, .. } = &self.greetings;
        self.common.greets.is_none()
            || self.generation() == generation
                && done.load(Ordering::Acquire)
                && now.since(Timestamp::from_micros(at.load(Ordering::Relaxed))) < GREET_AGAIN
                && !objects.load(Ordering::Acquire)
    }

    /// Asks what has nothing to do with a vote.
    pub(crate) async fn query<T: FromRedisValue>(&self, questions: &Pipeline) -> Result<T, NodeError> {
        let asking =
            |mut connection: Connection, _| async move { questions.query_async(&mut connection).await };
        Ok(self.link.with_connection(asking).await?)
    }

    /// A node is greeted first on every connection. Later it is greeted now and then, and nobody waits for it.
    pub(super) async fn greet_if_due(
        &self,
        connection: &Connection,
        generation: u64,
        now: Timestamp,
    ) -> Result<Result<(), NodeError>, RedisError> {
        if self.common.greets.is_none() {
            return Ok(Ok(()));
        }
        let greetings = &self.greetings;
        let is_new = greetings.generation.swap(generation, Ordering::AcqRel) != generation;
        // Requests may queue behind a handshake only if it is a single script.
        if is_new && greetings.blind.load(Ordering::Relaxed) {
            greetings.done.store(false, Ordering::Release);
        }
        let done = !is_new && greetings.done.load(Ordering::Acquire);
        let at = Timestamp::from_micros(greetings.at.load(Ordering::Relaxed));
        let old = now.since(at) >= GREET_AGAIN;
        #[cfg(feature = "metrics")]
        if is_new || old {
            self.skew.measure(self.id, connection, &self.common.clock);
        }
        // Whoever waits to hear that a mistake was corrected hears it on this connection, too.
        let corrected = old && greetings.objects.load(Ordering::Acquire);
        if !done || corrected {
            if let Err(error) = Box::pin(self.greet(&mut connection.clone())).await? {
                return Ok(Err(error));
            }
            self.link.advance();
        } else if old && let Some(node) = self.me.upgrade() {
            // Queued before the question, on the same connection.
            let connection = connection.clone();
            greetings.at.store(now.as_micros(), Ordering::Relaxed);
            tokio::spawn(node.greet_in_passing(connection));
            tokio::task::yield_now().await;
        }
        Ok(Ok(()))
    }

    pub(crate) fn objection(&self) -> Option<NodeError> {
        if !self.greetings.objects.load(Ordering::Acquire) {
            return None;
        }
        self.greetings.objection.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }

    /// A node that fails this handshake is greeted again before the next question.
    async fn greet_in_passing(self: Arc<Self>, mut connection: Connection) {
        if !matches!(self.greet(&mut connection).await, Ok(Ok(_))) {
            self.doubt();
        }
    }

    /// Performs the handshake, and notes what the node is.
    pub(crate) async fn greet(
        &self,
        connection: &mut Connection,
    ) -> Result<Result<Greeting, NodeError>, RedisError> {
        let greeting = handshake::greet(connection, &self.common.layout, &self.address).await?;
        if let Ok(greeting) = &greeting {
            self.observe(greeting);
            let greetings = &self.greetings;
            greetings.at.store(self.common.clock.now().as_micros(), Ordering::Relaxed);
            greetings.epoch.store(greeting.probe.record.epoch.unwrap_or(0), Ordering::Release);
            greetings.blind.store(connection.sight().is_blind(), Ordering::Relaxed);
            greetings.done.store(true, Ordering::Release);
            if greeting.scan.is_some()
                && self.converting.try_lock().is_ok()
                && let Some(node) = self.me.upgrade()
            {
                self.common.tasks.spawn(node.convert_in_background());
            }
        }
        Ok(greeting)
    }

    /// Notes what the node is, and whether it can be used.
    pub(crate) fn observe(&self, Greeting { probe, life, .. }: &Greeting) {
        let record = probe.record;
        let Some(ours) = self.common.greets else { return };
        let greetings = &self.greetings;
        let theirs = record.terms.map_or(ours, |terms| usize::from(terms.nodes));
        if life.is_none() && !greetings.unseen.swap(true, Ordering::Relaxed) {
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
        let elsewhere =
            life.as_ref().and_then(|life| self.common.seen_elsewhere(self.id, &self.address, life));
        let objection = match elsewhere {
            Some(other) => Some(NodeError::SameServer(Some(other))),
            None => (theirs != ours).then_some(NodeError::OtherSize { theirs, ours }),
        };
        greetings.objects.store(objection.is_some(), Ordering::Release);
        let mut known = greetings.objection.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if let Some(objection) = objection.as_ref().filter(|objection| known.as_ref() != Some(*objection)) {
            tracing::error!(node = %self.address, %objection, "this node cannot be used");
        }
        if let (None, Some(terms), Some(high)) = (&objection, record.terms, record.high) {
            greetings.remembered.store(terms.longest, Ordering::Relaxed);
            self.common.highest.fetch_max(high, Ordering::Relaxed);
        }
        *known = objection;
    }
}
