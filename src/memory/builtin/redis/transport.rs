//! Sends the store's requests to Redis, and converts their failures to [`StoreError`].

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{ConnectionAddr, ErrorKind, RedisError, ScriptInvocation};

use super::durability::{RefusedSettings, ServerSettings};
use super::errors::classify;
use super::reply::ScriptReply;
use super::session::{self, Dialer, SETTINGS_INTERVAL};
use crate::lease::Topology;
use crate::lease::clock::{Clock, SystemClock};
use crate::lease::report::NodeError;
use crate::memory::builtin::timeouts::{reconnect_after, with_connect_timeout};
use crate::memory::store::fault::ErrorClass;
use crate::memory::{Finding, StoreError, StoreOptions};
use crate::net::connect::{Dial, Network, Open, Slot};
use crate::net::redis_error::Fault;
#[cfg(feature = "tls-no-provider")]
use crate::net::tls::Client;
use crate::net::topology::{Access, Target};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between attempts while Sentinel or Cluster has no primary.
const FAILOVER_PAUSE: Duration = Duration::from_millis(100);

/// Whether a request can change the store. If it can, a missing reply leaves its outcome unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SideEffect {
    None,
    /// A migration, a purge, or the refresh of a TTL by a read. No caller relies on it.
    Upkeep,
    /// A change that the caller will rely on.
    Change,
}

pub(super) struct Transport {
    slot: Arc<Slot<Dialer>>,
    pub(super) timeout: Duration,
    /// Whether the application has set the timeout.
    has_explicit_timeout: bool,
    clock: Arc<dyn Clock>,
}

type Session = Open<session::Session>;

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Transport({})", self.store())
    }
}

impl Transport {
    /// Every key begins with `prefix`.
    pub(super) fn new(mut target: Target, prefix: &str, options: &StoreOptions) -> Result<Self, StoreError> {
        target.trusts_settings |= options.trusts_settings;
        let invalid = |problem| StoreError::Address { problem };
        if options.tls.is_given() && matches!(target.first().addr(), ConnectionAddr::Tcp(..)) {
            return Err(invalid("TLS certificates are given, so the URL must begin with rediss".to_owned()));
        }
        #[cfg(feature = "tls-no-provider")]
        let tls =
            target.encrypts().and_then(|encrypts| encrypts.then(|| Client::new(&options.tls)).transpose());
        let timeout = options.timeout.unwrap_or(DEFAULT_TIMEOUT);
        let clock: Arc<dyn Clock> = Arc::<SystemClock>::default();
        let network = Network::new(timeout, Arc::default(), Arc::clone(&clock));
        let access = Access {
            network: Arc::clone(&network),
            credentials: options.credentials.clone(),
            #[cfg(feature = "tls-no-provider")]
            tls: tls.map_err(invalid)?,
            discovery_timeout: timeout / 3,
            confirmation_timeout: timeout / 3,
            // Disabled, because Redis does not read its sockets during a long script, and this timeout could
            // then close the connection.
            tcp_user_timeout: None,
        };
        let slot = Slot::new(Dialer::new(target, prefix, access), network, reconnect_after(timeout));
        Ok(Self { slot, timeout, has_explicit_timeout: options.timeout.is_some(), clock })
    }

    pub(super) fn store(&self) -> &str {
        &self.slot.dialer.store
    }

    /// Runs a script. Also returns the session that carried it, for `confirm_replication`. Under Sentinel and
    /// Cluster, a call that had no effect is repeated until the timeout, to outlast a short failover.
    pub(super) async fn invoke(
        &self,
        effect: SideEffect,
        extra_timeout: Duration,
        call: &ScriptInvocation<'_>,
    ) -> Result<(ScriptReply, Arc<Session>), StoreError> {
        let deadline = self.slot.dialer.group.as_ref().map(|_| self.clock.now() + self.timeout);
        loop {
            match self.invoke_once(effect, extra_timeout, call).await {
                Err(StoreError::Unavailable { source, .. })
                    if !source.is::<RefusedSettings>()
                        && deadline.is_some_and(|deadline| self.clock.now() < deadline) =>
                {
                    self.clock.sleep(FAILOVER_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    async fn invoke_once(
        &self,
        effect: SideEffect,
        extra_timeout: Duration,
        call: &ScriptInvocation<'_>,
    ) -> Result<(ScriptReply, Arc<Session>), StoreError> {
        let script = &redis::Cmd::invoke_script(call);
        let mut is_loaded = false;
        loop {
            let session = self.session().await?;
            if effect == SideEffect::Change {
                self.require_durability(&session).await?;
            }
            let run = move |mut connection: MultiplexedConnection| async move {
                match script.query_async(&mut connection).await {
                    Err(error) if !is_loaded && error.code() == Some("NOSCRIPT") => Ok(None),
                    reply => reply.map(Some),
                }
            };
            let sent = self.clock.now();
            if let Some(reply) = self.request_on(&session, effect, extra_timeout, run).await? {
                self.slot.latest_round_trip.note_at_most(self.clock.now().since(sent));
                return Ok((
                    ScriptReply::parse(reply).ok_or_else(|| self.unexpected_reply(effect))?,
                    session,
                ));
            }
            // The script has not run, so a failure to load it leaves no doubt about the outcome.
            let load =
                |mut connection: MultiplexedConnection| async move { call.load_async(&mut connection).await };
            self.request(SideEffect::None, Duration::ZERO, load).await?;
            is_loaded = true;
        }
    }

    /// Fails if the server may forget a write (`R33`).
    pub(super) async fn require_durability(
        &self,
        session: &Open<session::Session>,
    ) -> Result<(), StoreError> {
        if self.clock.now() < *session.durable_until.lock() {
            return Ok(());
        }
        Box::pin(self.check_settings_again(session)).await
    }

    async fn check_settings_again(&self, session: &Session) -> Result<(), StoreError> {
        let known = session.settings.lock().clone();
        if known.can_be_read() && !self.slot.dialer.target.trusts_settings {
            let read = |connection| known.read_again(connection);
            let settings = self.request_on(session, SideEffect::None, Duration::ZERO, read).await?;
            let faults: Vec<_> = settings.faults().into_iter().map(|fault| fault.message).collect();
            *session.settings.lock() = settings;
            if !faults.is_empty() {
                // An operator can correct them at any time, so workers wait as in an outage.
                return Err(
                    ErrorClass::Transient.into_store_error(self.store(), RefusedSettings(faults.join("; ")))
                );
            }
        }
        *session.durable_until.lock() = self.clock.now() + SETTINGS_INTERVAL;
        Ok(())
    }

    /// Succeeds if the last reply would survive a failover (`R19`). `unconfirmed` is the key of the store's
    /// record if that reply showed writes that no replica is known to have.
    pub(super) async fn confirm_replication(
        &self,
        session: &Arc<Session>,
        effect: SideEffect,
        unconfirmed: Option<&str>,
    ) -> Result<(), StoreError> {
        if session.replicas.is_none() {
            return Ok(());
        }
        let checked = Arc::clone(session);
        let unconfirmed = unconfirmed.map(str::to_owned);
        let check = move |mut connection: MultiplexedConnection| async move {
            let Some(replicas) = &checked.replicas else { return Ok(Ok(())) };
            if !replicas.waits() || (effect == SideEffect::None && unconfirmed.is_none()) {
                return Ok(replicas.check_still_primary(&mut connection).await);
            }
            if let (SideEffect::None, Some(record)) = (effect, unconfirmed) {
                // Make a write that changes nothing, because `WAIT` covers only the writes up to this
                // connection's latest one. Ignore the error that a read-only user gets.
                let _ =
                    redis::cmd("HINCRBY").arg(record).arg("writes").arg(0).exec_async(&mut connection).await;
            }
            Ok(replicas.acknowledge(&mut connection).await)
        };
        let check = |connection| self.slot.network.executor.run(Box::pin(check(connection)));
        match self.request_on(session, effect, Duration::ZERO, check).await? {
            Ok(()) if session.disconnected.load(Ordering::Acquire) => {
                Err(self.no_reply_error(effect, "the connection ended before the replicas had answered"))
            }
            Ok(()) => Ok(()),
            Err(error) => {
                self.slot.close(session.generation);
                Err(if effect == SideEffect::None {
                    self.convert_node_error(error)
                } else {
                    self.no_reply_error(effect, error)
                })
            }
        }
    }

    /// Runs `work` on the current connection, with `extra_timeout` added to the timeout.
    pub(super) async fn request<T, F>(
        &self,
        effect: SideEffect,
        extra_timeout: Duration,
        work: impl FnOnce(MultiplexedConnection) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, RedisError>>,
    {
        self.request_on(&*self.session().await?, effect, extra_timeout, work).await
    }

    async fn request_on<T, F>(
        &self,
        session: &Session,
        effect: SideEffect,
        extra_timeout: Duration,
        work: impl FnOnce(MultiplexedConnection) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, RedisError>>,
    {
        let limit = self.timeout.saturating_add(extra_timeout);
        let give_up = async {
            let dialer = &self.slot.dialer;
            dialer.primary.give_up(session.primary_id.as_deref(), limit, &|| dialer.dial()).await
        };
        tokio::select! {
            biased;
            reply = work(session.server.connection.clone()) => {
                session.activity.note(self.clock.now());
                reply.map_err(|error| self.handle_error(session, effect, error))
            }
            why = give_up => {
                self.slot.close(session.generation);
                Err(self.no_reply_error(effect, why))
            }
        }
    }

    fn handle_error(&self, session: &Session, effect: SideEffect, error: RedisError) -> StoreError {
        let code = error.code();
        let text = error.to_string();
        if matches!(code, None | Some("NOAUTH" | "WRONGPASS" | "MASTERDOWN" | "MOVED"))
            || text.contains("read only")
        {
            self.slot.close(session.generation);
        }
        match (code, classify(&error)) {
            (Some("MOVED" | "ASK"), _) if self.slot.dialer.target.topology == Topology::Cluster => {
                ErrorClass::Transient.into_store_error(
                    self.store(),
                    format!("a failover or a slot migration is under way: {text}"),
                )
            }
            (Some("CROSSSLOT" | "MOVED" | "ASK"), _) => ErrorClass::Permanent.into_store_error(
                self.store(),
                format!(
                    "the server is in a Redis Cluster; write redis+cluster://HOST:PORT{}: {text}",
                    crate::lease::report::advice::for_shard(&text)
                ),
            ),
            (Some("ERR"), _) if session.settings.lock().is_sentinel() => ErrorClass::Permanent
                .into_store_error(
                    self.store(),
                    "the server is a Sentinel; write redis+sentinel://HOST:PORT/NAME",
                ),
            // A script that fails unexpectedly may already have written.
            (Some("ERR"), Some(ErrorClass::Permanent))
                if effect != SideEffect::None && text.contains("script") && !text.contains("WRONGTYPE") =>
            {
                self.no_reply_error(effect, error)
            }
            (Some(_), Some(class)) => class.into_store_error(self.store(), error),
            _ => self.no_reply_error(effect, error),
        }
    }

    /// The error for a reply that does not have the script's format.
    pub(super) fn unexpected_reply(&self, effect: SideEffect) -> StoreError {
        self.no_reply_error(effect, "unexpected reply to a script")
    }

    /// A connection that has answered recently. An idle one is tested first, because a write that is lost on
    /// it would have an unknown outcome.
    pub(super) async fn session(&self) -> Result<Arc<Session>, StoreError> {
        match self.slot.current().filter(|session| !session.activity.is_idle(self.clock.now())) {
            Some(session) => Ok(session),
            None => Box::pin(self.tested_session()).await,
        }
    }

    async fn tested_session(&self) -> Result<Arc<Session>, StoreError> {
        let test = |session: Arc<Session>| async move {
            if session.activity.is_idle(self.clock.now()) {
                // No ACL can deny this command, and any reply will do.
                session.server.connection.clone().send_packed_command(redis::cmd("HELLO").arg(3)).await?;
            }
            Ok(session)
        };
        let tested = self.slot.current().map(|session| session.generation);
        let testing = self.slot.request(reconnect_after(self.timeout), |_| true, test);
        let session =
            with_connect_timeout(&self.slot.network, self.timeout, self.has_explicit_timeout, testing).await;
        // After a slow reply, the slot can allow more time than a short timeout does, and would keep a dead connection.
        if let (Err(_), Some(generation)) = (&session, tested) {
            self.slot.close(generation);
        }
        session.unwrap_or_else(|_| Err(self.slot.timed_out(self.timeout))).map_err(|fault| match fault {
            Fault::Node(error) => self.convert_node_error(error),
            Fault::Redis(error) => {
                // A reply that is not RESP comes from another kind of server, so retrying cannot help.
                let fallback = if error.kind() == ErrorKind::Parse {
                    ErrorClass::Permanent
                } else {
                    ErrorClass::Transient
                };
                classify(&error).unwrap_or(fallback).into_store_error(self.store(), error)
            }
        })
    }

    /// Converts a failure to find or to reach the primary.
    fn convert_node_error(&self, error: NodeError) -> StoreError {
        let class = match error {
            NodeError::Authentication(_) | NodeError::Denied(_) => ErrorClass::Denied,
            // Pass only the cause, because `StoreError::Tls` adds its own advice.
            NodeError::Tls(cause) => return ErrorClass::Tls.into_store_error(self.store(), cause),
            _ if error.is_permanent() => ErrorClass::Permanent,
            _ => ErrorClass::Transient,
        };
        class.into_store_error(self.store(), error)
    }

    pub(super) fn findings(&self, settings: &ServerSettings) -> Vec<Finding> {
        self.slot.dialer.findings(settings)
    }

    fn no_reply_error(
        &self,
        effect: SideEffect,
        source: impl Into<Box<dyn Error + Send + Sync>>,
    ) -> StoreError {
        match effect {
            SideEffect::None => ErrorClass::Transient.into_store_error(self.store(), source),
            SideEffect::Upkeep | SideEffect::Change => {
                StoreError::Unknown { store: self.store().to_owned(), source: source.into() }
            }
        }
    }
}
