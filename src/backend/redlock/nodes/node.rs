//! One node, and what its latest handshake has said (`R10`).

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};

use redis::{FromRedisValue, ToRedisArgs, Value};

use super::context::ClientContext;
use super::health::Health;
use crate::backend::redlock::transport::{Connection, Dialer, Fault, InfoAccess, Link, Observer};
use crate::backend::redlock::wire::handshake::{self, HandshakeReply};
use crate::lease::report::NodeError;
use crate::lease::risk;
use crate::proto::connection::handshake::{Due, Handshakes};
use crate::proto::connection::patience::Traffic;
use crate::proto::connection::servers::Identity;
use crate::proto::rejoin::{KnownEpoch, LongestTtl};
use crate::proto::{NodeId, Timestamp};
use crate::sync::Mutex;

pub(crate) struct Node {
    pub(crate) id: NodeId,
    /// Without credentials.
    pub(crate) address: String,
    pub(crate) link: Link,
    /// Whether the user accepts the server's settings, whatever they are.
    trusts_settings: bool,
    pub(crate) context: Arc<ClientContext>,
    handshake_state: Mutex<HandshakeState>,
    /// Held while the leases of older clients are converted.
    pub(super) converting: tokio::sync::Mutex<()>,
    pub(super) traffic: Mutex<Traffic>,
    pub(super) health: Mutex<Health>,
    /// When `health` was last refreshed after a loss. Held during the refresh.
    pub(super) refreshed: tokio::sync::Mutex<Timestamp>,
}

/// What is known from the latest handshake.
#[derive(Default)]
pub(super) struct HandshakeState {
    pub(super) handshakes: Handshakes,
    pub(super) remembered: LongestTtl,
    epoch: KnownEpoch,
    /// Why the node cannot be asked for locks.
    unusable_reason: Option<NodeError>,
    /// See [`HandshakeReply::eviction`].
    eviction: Option<String>,
    /// The warning that this node denies `INFO` has been logged.
    has_warned_of_hidden_info: bool,
    /// The node has denied `TIME`. It is not sent again, because Redis logs every denial.
    #[cfg(feature = "metrics")]
    pub(super) hides_time: bool,
}

impl Node {
    pub(crate) fn new(
        id: NodeId,
        dialer: Dialer,
        context: &Arc<ClientContext>,
        observer: Arc<dyn Observer>,
    ) -> Arc<Self> {
        let (handshake_state, converting, traffic, health, refreshed) = Default::default();
        let address = dialer.target.address();
        let context = Arc::clone(context);
        let trusts_settings = dialer.target.trusts_settings || context.settings.trusts_settings;
        let link = Link::new(id, dialer, context.limits, Arc::clone(&context.clock), observer);
        Arc::new(Self {
            id,
            address,
            link,
            trusts_settings,
            context,
            handshake_state,
            converting,
            traffic,
            health,
            refreshed,
        })
    }

    pub(super) fn handshake_state(&self) -> MutexGuard<'_, HandshakeState> {
        self.handshake_state.lock()
    }

    pub(crate) fn epoch(&self) -> KnownEpoch {
        self.handshake_state().epoch
    }

    pub(super) fn unusable_reason(&self) -> Option<NodeError> {
        self.handshake_state().unusable_reason.clone()
    }

    /// Why the node may grant nothing, although it can still extend and release (`R33`).
    pub(super) fn grant_refusal(&self) -> Option<NodeError> {
        self.handshake_state().eviction.clone().map(NodeError::Evicts)
    }

    /// Whether [`handshake_if_due`](Self::handshake_if_due) would do nothing, and the node can be used for anything.
    pub(super) fn has_current_handshake(&self, on: u64, now: Timestamp) -> bool {
        let HandshakeState { handshakes, unusable_reason, eviction, .. } = &*self.handshake_state();
        !self.needs_handshakes()
            || handshakes.is_current(on, now) && unusable_reason.is_none() && eviction.is_none()
    }

    /// In classic mode, a handshake only reads the server's settings.
    fn needs_handshakes(&self) -> bool {
        self.context.layout.is_fenced || !self.trusts_settings
    }

    /// Sends a command that has nothing to do with a vote, and that may be done twice.
    pub(crate) async fn query<T: FromRedisValue>(&self, arguments: impl ToRedisArgs) -> Result<T, NodeError> {
        let arguments = &arguments.to_redis_args();
        Ok(self
            .link
            .repeatable(None, |connection, _| async move { connection.query(arguments).await })
            .await?)
    }

    /// The channel of roll calls. All databases of a server share their channels, so it has the number of this one.
    pub(crate) fn holders_channel(&self) -> String {
        let database = self.link.dialer().target.first().redis_settings().db();
        self.context.layout.own(format_args!("{}{database}", super::notifications::HOLDERS))
    }

    /// Sends a message on that channel, and counts its receivers. They include monitors of a pattern.
    pub(crate) async fn call_roll(&self) -> Result<u64, NodeError> {
        self.query(("PUBLISH", self.holders_channel(), "")).await
    }

    /// Counts the clients that have subscribed to that channel by name.
    pub(crate) async fn count_holders(&self) -> Result<u64, NodeError> {
        let (_, count): (String, u64) = self.query(("PUBSUB", "NUMSUB", self.holders_channel())).await?;
        Ok(count)
    }

    /// Reads these keys. One that cannot be read has an error as its value.
    pub(crate) async fn get(&self, keys: &[String]) -> Result<Vec<Value>, NodeError> {
        Ok(self
            .link
            .repeatable(None, |connection, _| async move { connection.execute_each("GET", keys).await })
            .await?)
    }

    /// Performs the handshake before the first request on each connection, and periodically in the background
    /// after that.
    pub(super) async fn handshake_if_due(
        self: &Arc<Self>,
        connection: &Connection,
        generation: u64,
        now: Timestamp,
        is_acquisition: bool,
    ) -> Result<(), Fault> {
        if !self.needs_handshakes() {
            self.audit_if_due(connection, None);
            return Ok(());
        }
        #[cfg(feature = "metrics")]
        if self.context.layout.is_fenced && self.handshake_state().handshakes.is_stale(generation, now) {
            self.measure_skew(connection);
        }
        let unusable = self.unusable_reason().is_some() || is_acquisition && self.grant_refusal().is_some();
        let due = self.handshake_state().handshakes.request(generation, now, unusable);
        match due {
            Due::No => {}
            Due::First => {
                Box::pin(self.handshake_of_mode(connection)).await?;
                self.link.advance();
            }
            Due::InPassing => {
                let node = Arc::clone(self);
                let connection = connection.clone();
                tokio::spawn(async move {
                    if node.handshake_of_mode(&connection).await.is_err() {
                        node.handshake_state().handshakes.invalidate();
                    }
                });
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn handshake_of_mode(self: &Arc<Self>, connection: &Connection) -> Result<(), Fault> {
        if self.context.layout.is_fenced {
            return self.handshake(connection).await.map(drop);
        }
        self.note_eviction(handshake::read_eviction(connection).await?.as_deref());
        let is_hidden = *connection.info_access() == InfoAccess::Hidden;
        if is_hidden && !std::mem::replace(&mut self.handshake_state().has_warned_of_hidden_info, true) {
            tracing::warn!(target: risk::TARGET, node = %self.address, "evictions cannot be ruled out: INFO is denied");
        }
        self.handshake_state().handshakes.complete(self.context.clock.now(), true);
        self.audit_if_due(connection, None);
        Ok(())
    }

    fn note_eviction(&self, policy: Option<&str>) {
        if self.trusts_settings {
            return;
        }
        let before = std::mem::replace(&mut self.handshake_state().eviction, policy.map(str::to_owned));
        if let (None, Some(objection)) = (before, self.grant_refusal()) {
            tracing::error!(target: risk::TARGET, node = %self.address, "{objection}");
        }
    }

    /// Performs the handshake that precedes a write, and records its result.
    pub(super) async fn handshake(
        self: &Arc<Self>,
        connection: &Connection,
    ) -> Result<HandshakeReply, Fault> {
        let context = &self.context;
        let handshake =
            handshake::perform(connection, &context.layout, context.upgrade_nodes, &self.address).await?;
        self.observe(connection, &handshake)?;
        self.audit_if_due(connection, Some(&handshake));
        let now = self.context.clock.now();
        let info_denied = connection.info_access().is_denied_to_scripts();
        let mut known = self.handshake_state();
        known.handshakes.complete(now, info_denied);
        known.epoch.note(handshake.probe.record.epoch, now);
        drop(known);
        if handshake.scan.is_some() && self.converting.try_lock().is_ok() {
            self.context.tasks.spawn(Arc::clone(self).convert_in_background());
        }
        Ok(handshake)
    }

    /// Records the server's identity from a handshake, and whether the node can be used.
    pub(super) fn observe(
        self: &Arc<Self>,
        connection: &Connection,
        HandshakeReply { probe, incarnation, eviction, .. }: &HandshakeReply,
    ) -> Result<(), NodeError> {
        self.note_eviction(eviction.as_deref());
        if !self.context.layout.is_fenced {
            return Ok(());
        }
        let identity =
            self.context.identities.identify((self.id, &self.link), connection, incarnation.clone())?;
        let record = probe.record;
        let ours = self.context.quorum.nodes();
        let theirs = record.terms.map_or(ours, |terms| usize::from(terms.nodes));
        if incarnation.is_none()
            && !std::mem::replace(&mut self.handshake_state().has_warned_of_hidden_info, true)
        {
            let bound = match self.context.layout.is_bounded_by_clock() {
                true => "; its tokens are kept above its clock, if scripts may call TIME",
                false => "",
            };
            tracing::warn!(
                target: risk::TARGET,
                node = %self.address,
                "restarts of this node cannot be seen: INFO is denied, so it votes even after losing \
                 data, and evictions cannot be ruled out{bound}"
            );
        }
        let unusable_reason = match identity.counts() {
            true => (theirs != ours).then_some(NodeError::OtherSize { theirs, ours }),
            false => Some(self.context.identities.error(identity)),
        };
        if unusable_reason.is_some() {
            connection.supersede();
        }
        self.check_moves(connection);
        let before = std::mem::replace(&mut self.handshake_state().unusable_reason, unusable_reason.clone());
        if before != unusable_reason
            && let Some(unusable_reason) = &unusable_reason
        {
            tracing::error!(node = %self.address, objection = %unusable_reason, "this node cannot be used");
        }
        if let (None, Some(terms), Some(high)) = (&unusable_reason, record.terms, record.high) {
            self.handshake_state().remembered.reported(terms.longest, self.context.settings.mutants);
            self.context.counter_bound.fetch_max(high, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Whether replies on this connection are known to count. In classic mode, all do.
    pub(super) fn counts(&self, connection: &Connection) -> bool {
        !self.context.layout.is_fenced || connection.counts()
    }

    /// Fails unless replies on this connection count. If it has had no handshake, performs one that writes
    /// nothing.
    pub(crate) async fn check_server(self: &Arc<Self>, connection: &Connection) -> Result<(), Fault> {
        if !self.counts(connection) && connection.identity() == Identity::Unknown {
            self.observe(connection, &Box::pin(handshake::peek(connection, &self.context.layout)).await?)?;
        }
        match self.counts(connection) {
            true => Ok(()),
            false => Err(self.context.identities.error(connection.identity()).into()),
        }
    }
}
