//! The connection to the server.
//!
//! It is replaced at the next call after a disconnect, a timeout or a demotion. Each new connection asks for
//! the current credentials and certificates.

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, ConnectionAddr, ErrorKind, ProtocolVersion, PushInfo, PushKind, RedisError,
    ScriptInvocation,
};

use super::answer::Answer;
use super::durability::Settings;
use super::errors::verdict;
use crate::backend::failover::{self, Primary};
#[cfg(feature = "tls-no-provider")]
use crate::backend::tls::Client;
use crate::backend::topology::{Access, Connected, Group, Replicas, Server, Target};
use crate::lease::Topology;
use crate::lease::clock::{Clock, SystemClock};
use crate::lease::report::NodeError;
use crate::memory::fault::Verdict;
use crate::memory::health::log_warnings;
use crate::memory::{Finding, StoreError, StoreOptions};
use crate::proto::replication::Wait;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between calls while a group has no primary.
const FAILOVER_PAUSE: Duration = Duration::from_millis(100);

/// What a request does if it arrives, so what it means that no answer came.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    None,
    Change,
}

pub(super) struct Link {
    target: Target,
    access: Access,
    group: Option<Arc<Group>>,
    /// Without credentials.
    store: String,
    options: StoreOptions,
    pub(super) timeout: Duration,
    clock: Arc<dyn Clock>,
    primary: Primary,
    session: tokio::sync::Mutex<Option<Arc<Session>>>,
    /// The warnings that were logged last.
    warned: Mutex<Vec<Finding>>,
}

/// One connection, and what is known of its server.
pub(super) struct Session {
    server: Connected,
    pub(super) settings: Settings,
    primary_id: Option<String>,
    disconnected: Arc<AtomicBool>,
    retired: AtomicBool,
    /// Only where failovers are expected.
    replicas: Option<Replicas>,
}

impl Session {
    fn is_usable(&self) -> bool {
        !self.retired.load(Ordering::Acquire) && !self.disconnected.load(Ordering::Acquire)
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({})", self.store)
    }
}

impl Link {
    /// Every key begins with `prefix`.
    pub(super) fn new(target: Target, prefix: &str, options: &StoreOptions) -> Result<Self, StoreError> {
        let invalid = |problem| StoreError::Address { problem };
        if options.tls.is_given() && matches!(target.first().addr(), ConnectionAddr::Tcp(..)) {
            return Err(invalid("TLS certificates are given, so the URL must begin with rediss".to_owned()));
        }
        #[cfg(feature = "tls-no-provider")]
        let tls =
            target.encrypts().and_then(|encrypts| encrypts.then(|| Client::new(&options.tls)).transpose());
        let timeout = options.timeout.unwrap_or(TIMEOUT);
        let access = Access {
            credentials: options.credentials.clone(),
            #[cfg(feature = "tls-no-provider")]
            tls: tls.map_err(invalid)?,
            patience: timeout / 3,
            confirmation: timeout / 3,
            // A server that runs a long script reads nothing.
            tcp_user_timeout: None,
        };
        Ok(Self {
            store: format!("redis at {}", target.address()),
            group: Group::new(&target, prefix, access.clone()),
            access,
            target,
            options: options.clone(),
            timeout,
            clock: Arc::<SystemClock>::default(),
            primary: Primary::default(),
            session: tokio::sync::Mutex::default(),
            warned: Mutex::default(),
        })
    }

    pub(super) fn store(&self) -> &str {
        &self.store
    }

    /// Also returns the session that carried the call, for [`replicated`](Self::replicated). Under Sentinel and
    /// Cluster, a call that has done nothing is repeated until the timeout, to outlast a short failover.
    pub(super) async fn invoke(
        &self,
        effect: Effect,
        extra: Duration,
        call: &ScriptInvocation<'_>,
    ) -> Result<(Answer, Arc<Session>), StoreError> {
        let deadline = self.group.as_ref().map(|_| self.clock.now() + self.timeout);
        loop {
            match self.invoke_once(effect, extra, call).await {
                Err(StoreError::Unavailable { .. })
                    if deadline.is_some_and(|deadline| self.clock.now() < deadline) =>
                {
                    self.clock.sleep(FAILOVER_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    async fn invoke_once(
        &self,
        effect: Effect,
        extra: Duration,
        call: &ScriptInvocation<'_>,
    ) -> Result<(Answer, Arc<Session>), StoreError> {
        let (script, mut is_loaded) = (&redis::Cmd::invoke_script(call), false);
        loop {
            let session = self.session().await?;
            let run = move |mut connection: MultiplexedConnection| async move {
                match script.query_async(&mut connection).await {
                    Err(error) if !is_loaded && error.code() == Some("NOSCRIPT") => Ok(None),
                    reply => reply.map(Some),
                }
            };
            if let Some(reply) = self.ask_on(&session, effect, extra, run).await? {
                return Ok((Answer::parse(reply).ok_or_else(|| self.strange(effect))?, session));
            }
            // The script has not run, so a failure to load it leaves no doubt about the outcome.
            let load =
                |mut connection: MultiplexedConnection| async move { call.load_async(&mut connection).await };
            self.ask(Effect::None, Duration::ZERO, load).await?;
            is_loaded = true;
        }
    }

    /// Succeeds if a reply can be relied on through a failover (`R19`). `unconfirmed`: the store's record, if
    /// the reply shows writes of other clients that no replica is known to have.
    pub(super) async fn replicated(
        &self,
        session: &Session,
        effect: Effect,
        unconfirmed: Option<&str>,
    ) -> Result<(), StoreError> {
        let Some(replicas) = &session.replicas else { return Ok(()) };
        let check = |mut connection: MultiplexedConnection| async move {
            if !replicas.waits() || (effect == Effect::None && unconfirmed.is_none()) {
                return Ok(replicas.follow(&mut connection).await);
            }
            if let (Effect::None, Some(record)) = (effect, unconfirmed) {
                // WAIT covers only what precedes this connection's last write. A read-only user cannot have that.
                let _ =
                    redis::cmd("HINCRBY").arg(record).arg("writes").arg(0).exec_async(&mut connection).await;
            }
            Ok(replicas.acknowledge(&mut connection).await)
        };
        match self.ask_on(session, effect, Duration::ZERO, check).await? {
            Ok(()) if session.disconnected.load(Ordering::Acquire) => {
                Err(self.no_answer(effect, "the connection ended before the replicas had answered"))
            }
            Ok(()) => Ok(()),
            Err(error) => {
                session.retired.store(true, Ordering::Release);
                Err(if effect == Effect::None { self.refusal(error) } else { self.no_answer(effect, error) })
            }
        }
    }

    /// Sends what `work` sends, and waits `extra` longer than usual for the reply.
    pub(super) async fn ask<T, F>(
        &self,
        effect: Effect,
        extra: Duration,
        work: impl FnOnce(MultiplexedConnection) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, RedisError>>,
    {
        self.ask_on(&*self.session().await?, effect, extra, work).await
    }

    async fn ask_on<T, F>(
        &self,
        session: &Session,
        effect: Effect,
        extra: Duration,
        work: impl FnOnce(MultiplexedConnection) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, RedisError>>,
    {
        let limit = self.timeout.saturating_add(extra);
        let give_up = async {
            self.primary.give_up(session.primary_id.as_deref(), limit, &|| Box::pin(self.dial())).await
        };
        tokio::select! {
            biased;
            answer = work(session.server.connection.clone()) => answer.map_err(|error| self.failed(session, effect, error)),
            why = give_up => {
                session.retired.store(true, Ordering::Release);
                Err(self.no_answer(effect, why))
            }
        }
    }

    fn failed(&self, session: &Session, effect: Effect, error: RedisError) -> StoreError {
        let (code, text) = (error.code(), error.to_string());
        if matches!(code, None | Some("NOAUTH" | "WRONGPASS" | "MASTERDOWN" | "MOVED"))
            || text.contains("read only")
        {
            session.retired.store(true, Ordering::Release);
        }
        match (code, verdict(&error)) {
            (Some("MOVED" | "ASK"), _) if self.target.topology == Topology::Cluster => Verdict::Later
                .told(&self.store, format!("a failover or a slot migration is under way: {text}")),
            (Some("CROSSSLOT" | "MOVED" | "ASK"), _) => Verdict::Never.told(
                &self.store,
                format!("the server is in a Redis Cluster; write redis+cluster://HOST:PORT: {text}"),
            ),
            (Some("ERR"), _) if session.settings.is_sentinel() => Verdict::Never
                .told(&self.store, "the server is a Sentinel; write redis+sentinel://HOST:PORT/NAME"),
            // A script that fails unexpectedly may already have written.
            (Some("ERR"), Some(Verdict::Never))
                if effect == Effect::Change && text.contains("script") && !text.contains("WRONGTYPE") =>
            {
                self.no_answer(effect, error)
            }
            (Some(_), Some(verdict)) => verdict.told(&self.store, error),
            _ => self.no_answer(effect, error),
        }
    }

    /// A server that answers like this is not a Redis server.
    pub(super) fn strange(&self, effect: Effect) -> StoreError {
        self.no_answer(effect, "unexpected reply to a script")
    }

    /// The timeout includes the wait for other callers that are connecting.
    pub(super) async fn session(&self) -> Result<Arc<Session>, StoreError> {
        let opening = async {
            let mut slot = self.session.lock().await;
            let session = match slot.take().filter(|session| session.is_usable()) {
                Some(session) => session,
                None => Arc::new(Box::pin(failover::connect(&|| Box::pin(self.dial()))).await?),
            };
            Ok(Arc::clone(slot.insert(session)))
        };
        tokio::time::timeout(self.timeout, opening).await.map_err(|_| {
            // A server without TLS waits for the end of what it takes for a command.
            let tls = matches!(self.target.first().addr(), ConnectionAddr::TcpTls { .. });
            let hint = if tls { "; does this port speak TLS?" } else { "" };
            Verdict::Later.told(&self.store, format!("no connection within {:?}{hint}", self.timeout))
        })?
    }

    async fn dial(&self) -> Result<Session, StoreError> {
        let server = match &self.group {
            Some(group) => group.locate().await.map_err(|error| self.refusal(error))?,
            None => Server::at(self.target.first().addr().clone()),
        };
        let (address, group, clock) = (server.address.clone(), self.group.clone(), Arc::clone(&self.clock));
        let replicas = Replicas::new(&self.target, group, server, self.timeout / 3, clock);
        // RESP3: the end of a connection is told.
        let mut login = self.target.first().redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
        if let Some(credentials) = self.options.login(&self.store, &address.to_string()).await? {
            login = credentials.apply(login);
        }
        let disconnected = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&disconnected);
        let hear = move |push: PushInfo| {
            flag.fetch_or(push.kind == PushKind::Disconnection, Ordering::AcqRel);
            Ok::<(), std::convert::Infallible>(())
        };
        let config = AsyncConnectionConfig::new().set_push_sender(hear);
        let opening = async {
            let server = self.access.connect(&self.target, &address, &login, config).await?;
            self.inspect(server, disconnected).await
        };
        let session = opening.await.map_err(|error| {
            // What does not speak Redis will not learn it.
            let unsaid = if error.kind() == ErrorKind::Parse { Verdict::Never } else { Verdict::Later };
            verdict(&error).unwrap_or(unsaid).told(&self.store, error)
        })?;
        // The replicas are counted before the first write, while a failure still means that nothing was done.
        if let Some(replicas) = &replicas {
            replicas
                .follow(&mut session.server.connection.clone())
                .await
                .map_err(|error| self.refusal(error))?;
        }
        Ok(Session { replicas, ..session })
    }

    /// A failure to find or to keep a primary.
    fn refusal(&self, error: NodeError) -> StoreError {
        let verdict = match error {
            NodeError::Authentication(_) | NodeError::Denied(_) => Verdict::Denied,
            // The store's error has its own advice.
            NodeError::Tls(cause) => return Verdict::Tls.told(&self.store, cause),
            _ if error.is_permanent() => Verdict::Never,
            _ => Verdict::Later,
        };
        verdict.told(&self.store, error)
    }

    pub(super) fn findings(&self, settings: &Settings) -> Vec<Finding> {
        settings.findings(self.target.wait != Wait::Replicas(0))
    }

    async fn inspect(&self, server: Connected, disconnected: Arc<AtomicBool>) -> Result<Session, RedisError> {
        let settings = Settings::read(server.connection.clone()).await?;
        let (findings, primary_id) = (self.findings(&settings), settings.primary_id());
        if let Some(id) = &primary_id {
            self.primary.observe(id);
        }
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        if *warned != findings {
            log_warnings(&self.store, &findings);
            *warned = findings;
        }
        // A replica serves one request, since the address may move to the primary at any time.
        let retired = settings.is_replica().into();
        Ok(Session { server, retired, settings, primary_id, disconnected, replicas: None })
    }

    fn no_answer(&self, effect: Effect, source: impl Into<Box<dyn Error + Send + Sync>>) -> StoreError {
        match effect {
            Effect::None => Verdict::Later.told(&self.store, source),
            Effect::Change => StoreError::Unknown { store: self.store.clone(), source: source.into() },
        }
    }
}
