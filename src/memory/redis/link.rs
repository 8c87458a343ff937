//! The connection to the server.
//!
//! The client's connection manager reconnects after a disconnect. It is replaced when that is not
//! enough: after a timeout, a demotion or a failed reconnect, and to ask for credentials again.

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use redis::aio::{ConnectionManager, ConnectionManagerConfig};
use redis::{
    Client, ConnectionAddr, ErrorKind, ProtocolVersion, PushInfo, PushKind, RedisError, ScriptInvocation,
};

use super::answer::Answer;
use super::durability::Settings;
use crate::backend::address::redis_url;
use crate::backend::failover::{self, Primary};
use crate::memory::fault::Verdict;
use crate::memory::health::log_warnings;
use crate::memory::{Finding, StoreError, StoreOptions};

const TIMEOUT: Duration = Duration::from_secs(5);

/// How long the manager's own reconnect may take before a new manager is tried.
const RECONNECT_TIMEOUT: Duration = Duration::from_millis(250);

/// What a request does if it arrives, so what it means that no answer came.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    None,
    Change,
}

pub(super) struct Link {
    client: Client,
    /// Without credentials.
    store: String,
    options: StoreOptions,
    timeout: Duration,
    primary: Primary,
    session: tokio::sync::Mutex<Option<Arc<Session>>>,
    /// The warnings that were logged last.
    warned: Mutex<Vec<Finding>>,
}

/// A manager that is known to be connected, so that a failure to connect is never taken for a lost
/// reply.
pub(super) struct Session {
    manager: ConnectionManager,
    pub(super) settings: Settings,
    primary_id: Option<String>,
    disconnected: Arc<AtomicBool>,
    retired: AtomicBool,
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({})", self.store)
    }
}

impl Link {
    pub(super) fn new(url: &str, options: &StoreOptions) -> Result<Self, StoreError> {
        let client = client(url).map_err(|problem| StoreError::Address { problem })?;
        Ok(Self {
            store: format!("redis at {}", client.get_connection_info().addr()),
            client,
            options: options.clone(),
            timeout: options.timeout.unwrap_or(TIMEOUT),
            primary: Primary::default(),
            session: tokio::sync::Mutex::default(),
            warned: Mutex::default(),
        })
    }

    pub(super) fn store(&self) -> &str {
        &self.store
    }

    pub(super) async fn invoke(
        &self,
        effect: Effect,
        extra: Duration,
        call: &ScriptInvocation<'_>,
    ) -> Result<Answer, StoreError> {
        let ask = |mut connection| async move { call.invoke_async(&mut connection).await };
        Answer::parse(self.ask(effect, extra, ask).await?).ok_or_else(|| self.strange(effect))
    }

    /// Sends what `work` sends, and waits `extra` longer than usual for the reply.
    pub(super) async fn ask<T, F>(
        &self,
        effect: Effect,
        extra: Duration,
        work: impl FnOnce(ConnectionManager) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, RedisError>>,
    {
        let (session, limit) = (self.session().await?, self.timeout.saturating_add(extra));
        let give_up = async {
            self.primary.give_up(session.primary_id.as_deref(), limit, &|| Box::pin(self.dial())).await
        };
        tokio::select! {
            biased;
            answer = work(session.manager.clone()) => answer.map_err(|error| self.failed(&session, effect, error)),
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
            // The manager reconnected with the session's credentials. The next session asks for new ones.
            (Some("WRONGPASS"), _) if self.options.credentials.is_some() => {
                Verdict::Later.told(&self.store, error)
            }
            (Some("CROSSSLOT"), _) => {
                Verdict::Never.told(&self.store, format!("Redis Cluster is not supported as a store: {text}"))
            }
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
            let session = match slot.take().filter(|session| !session.retired.load(Ordering::Acquire)) {
                Some(session) if !session.disconnected.swap(false, Ordering::AcqRel) => session,
                previous => Arc::new(Box::pin(self.connect(previous)).await?),
            };
            Ok(Arc::clone(slot.insert(session)))
        };
        tokio::time::timeout(self.timeout, opening).await.map_err(|_| {
            // A server without TLS waits for the end of what it takes for a command.
            let tls = matches!(self.client.get_connection_info().addr(), ConnectionAddr::TcpTls { .. });
            let hint = if tls { "; does this port speak TLS?" } else { "" };
            Verdict::Later.told(&self.store, format!("no connection within {:?}{hint}", self.timeout))
        })?
    }

    async fn connect(&self, previous: Option<Arc<Session>>) -> Result<Session, StoreError> {
        if let Some(previous) = previous.filter(|_| self.options.credentials.is_none()) {
            let resuming = self.inspect(previous.manager.clone(), Arc::clone(&previous.disconnected));
            if let Ok(Ok(session)) = tokio::time::timeout(RECONNECT_TIMEOUT, resuming).await {
                return Ok(session);
            }
        }
        failover::connect(&|| Box::pin(self.dial())).await
    }

    async fn dial(&self) -> Result<Session, StoreError> {
        let mut info = self.client.get_connection_info().clone();
        if let Some(credentials) = self.options.login(&self.store, &info.addr().to_string()).await? {
            let settings = credentials.apply(info.redis_settings().clone());
            info = info.set_redis_settings(settings);
        }
        let disconnected = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&disconnected);
        let hear = move |push: PushInfo| {
            flag.fetch_or(push.kind == PushKind::Disconnection, Ordering::AcqRel);
            Ok::<(), std::convert::Infallible>(())
        };
        // The connection timeout only ends a background reconnect; callers give up earlier.
        let config = ConnectionManagerConfig::new()
            .set_number_of_retries(0)
            .set_connection_timeout(Some(self.timeout.saturating_add(TIMEOUT)))
            .set_response_timeout(None)
            .set_push_sender(hear);
        let opening = async {
            let manager = ConnectionManager::new_with_config(Client::open(info)?, config).await?;
            self.inspect(manager, disconnected).await
        };
        opening.await.map_err(|error| {
            // What does not speak Redis will not learn it.
            let unsaid = if error.kind() == ErrorKind::Parse { Verdict::Never } else { Verdict::Later };
            verdict(&error).unwrap_or(unsaid).told(&self.store, error)
        })
    }

    async fn inspect(
        &self,
        manager: ConnectionManager,
        disconnected: Arc<AtomicBool>,
    ) -> Result<Session, RedisError> {
        let settings = Settings::read(manager.clone()).await?;
        let (findings, primary_id) = (settings.findings(), settings.primary_id());
        if let Some(id) = &primary_id {
            self.primary.observe(id);
        }
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        if *warned != findings {
            log_warnings(&self.store, &findings);
            *warned = findings;
        }
        // A replica serves one request, since the address may move to the primary at any time.
        Ok(Session { manager, retired: settings.is_replica().into(), settings, primary_id, disconnected })
    }

    fn no_answer(&self, effect: Effect, source: impl Into<Box<dyn Error + Send + Sync>>) -> StoreError {
        match effect {
            Effect::None => Verdict::Later.told(&self.store, source),
            Effect::Change => StoreError::Unknown { store: self.store.clone(), source: source.into() },
        }
    }
}

fn client(url: &str) -> Result<Client, String> {
    let info = redis_url(url)?;
    // RESP3: the end of a connection is told.
    let settings = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3);
    #[cfg(feature = "tls")]
    if matches!(info.addr(), ConnectionAddr::TcpTls { .. }) {
        // Without a default, a program that links two providers would panic at its first such
        // connection.
        let _ = rustls::crypto::ring::default_provider().install_default();
    }
    Client::open(info.set_redis_settings(settings)).map_err(|error| error.to_string())
}

/// What the server meant when it said no; `None` if the error is not the server's. Either way
/// nothing was done: our scripts fail before they write.
fn verdict(error: &RedisError) -> Option<Verdict> {
    // Of a pipeline or a transaction, the first command that failed says why.
    let said = error.clone().into_server_errors();
    if let Some((_, first)) = said.as_ref().and_then(|errors| errors.first()) {
        return Some(said_by_server(first.code(), first.details().unwrap_or_default()));
    }
    match error.kind() {
        ErrorKind::Server(_) | ErrorKind::Extension => {
            Some(said_by_server(error.code().unwrap_or_default(), &error.to_string()))
        }
        ErrorKind::AuthenticationFailed => Some(Verdict::Denied),
        ErrorKind::InvalidClientConfig | ErrorKind::RESP3NotSupported => Some(Verdict::Never),
        _ => Verdict::of_connection(error),
    }
}

fn said_by_server(code: &str, text: &str) -> Verdict {
    match code {
        "NOAUTH" | "WRONGPASS" | "NOPERM" | "DENIED" => Verdict::Denied,
        // It starts; it has no room; another script runs; its disk fails; it lacks replicas, its
        // master, or a part of its cluster; the script was forgotten just now.
        "LOADING" | "OOM" | "BUSY" | "MISCONF" | "NOREPLICAS" | "MASTERDOWN" | "CLUSTERDOWN" | "TRYAGAIN"
        | "NOSCRIPT" => Verdict::Later,
        // A failover is under way.
        "READONLY" | "UNBLOCKED" => Verdict::Later,
        "ERR" if text.contains("max number of clients") => Verdict::Later,
        "ERR" if text.contains("can't run this command") || text.contains("no permissions") => {
            Verdict::Denied
        }
        // Before version 7 a command that fails in a script is told as "ERR .. @user_script: 1: -OOM ..".
        "ERR" => {
            let mut words = text.split([' ', ':']).filter_map(|word| word.strip_prefix('-'));
            let code =
                words.find(|word| word.len() > 2 && word.bytes().all(|byte| byte.is_ascii_uppercase()));
            code.filter(|code| *code != "ERR").map_or(Verdict::Never, |code| said_by_server(code, text))
        }
        _ => Verdict::Never,
    }
}

#[cfg(test)]
mod tests {
    use redis::{Value, parse_redis_value};

    use super::*;

    fn server(line: &str) -> RedisError {
        match parse_redis_value(format!("-{line}\r\n").as_bytes()) {
            Ok(Value::ServerError(error)) => error.into(),
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn every_code_of_the_server_has_its_meaning() {
        use Verdict::{Denied, Later, Never};
        let table = [
            (Later, "LOADING Redis is loading the dataset in memory"),
            (Later, "OOM command not allowed when used memory > 'maxmemory'."),
            (Later, "BUSY Redis is busy running a script."),
            (
                Later,
                "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist",
            ),
            (Later, "NOREPLICAS Not enough good replicas to write."),
            (Later, "MASTERDOWN Link with MASTER is down"),
            (Later, "CLUSTERDOWN The cluster is down"),
            (Later, "TRYAGAIN Multiple keys request during rehashing of slot"),
            (Later, "NOSCRIPT No matching script."),
            (Later, "ERR max number of clients reached"),
            (
                Later,
                "ERR Error running script (call to f_1): @user_script:1: @user_script: 1: -OOM command not allowed",
            ),
            (Denied, "NOAUTH Authentication required."),
            (Denied, "WRONGPASS invalid username-password pair or user is disabled."),
            (Denied, "NOPERM this user has no permissions to run the 'hset' command"),
            (Denied, "DENIED Redis is running in protected mode"),
            (Denied, "ERR The user executing the script can't run this command or subcommand script: f_1"),
            (Denied, "ERR ACL failure in script: User app has no permissions to run the 'hset' command"),
            (
                Denied,
                "ERR Error running script: -NOPERM this user has no permissions to access one of the keys",
            ),
            (Later, "READONLY You can't write against a read only replica."),
            // A shard does not get other keys, a key keeps its type.
            (Never, "MOVED 3999 127.0.0.1:6381"),
            (Never, "ASK 3999 127.0.0.1:6381"),
            (Never, "CROSSSLOT Keys in request don't hash to the same slot"),
            (Never, "WRONGTYPE Operation against a key holding the wrong kind of value"),
            (Never, "EXECABORT Transaction discarded because of previous errors."),
            (Never, "NOPROTO unsupported protocol version"),
            (Never, "ERR unknown command 'EVALSHA'"),
            (Never, "ERR -1 is out of range"),
            (Never, "UNHEARDOF of"),
        ];
        for (meaning, line) in table {
            assert_eq!(verdict(&server(line)), Some(meaning), "{line}");
        }
    }

    #[test]
    fn what_nobody_said_is_told_from_what_the_server_said() {
        let torn = RedisError::from(std::io::Error::from(std::io::ErrorKind::ConnectionReset));
        let strange = RedisError::from((ErrorKind::Parse, "?"));
        assert_eq!((verdict(&torn), verdict(&strange)), (None, None));
        let closed = RedisError::from(std::io::Error::from(std::io::ErrorKind::PermissionDenied));
        assert_eq!(verdict(&closed), Some(Verdict::Denied));
        let password = RedisError::from((ErrorKind::AuthenticationFailed, "no"));
        assert_eq!(verdict(&password), Some(Verdict::Denied));
    }

    #[test]
    #[cfg(feature = "tls")]
    fn a_certificate_that_is_not_trusted_is_no_broken_connection() {
        let unknown = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
        let shaken = std::io::Error::new(std::io::ErrorKind::InvalidData, unknown);
        assert_eq!(verdict(&RedisError::from(shaken)), Some(Verdict::Tls));
    }
}
