//! Opens the store's connections, each with the current credentials and certificates.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use redis::{AsyncConnectionConfig, ProtocolVersion, PushInfo, PushKind};

use super::durability::ServerSettings;
use crate::lease::report::NodeError;
use crate::memory::Finding;
use crate::memory::store::health::log_warnings;
use crate::net::connect::{Dial, Open};
use crate::net::failover::Primary;
use crate::net::redis_error::Fault;
use crate::net::topology::{Access, Connected, Group, Replicas, Server, Target, with_tls_hint};
use crate::proto::Timestamp;
use crate::proto::connection::replication::Wait;
use crate::sync::Mutex;

/// How often a connection that writes reads the server's settings again.
pub(super) const SETTINGS_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Dialer {
    pub(super) target: Target,
    access: Access,
    pub(super) group: Option<Arc<Group>>,
    /// The store's name, without credentials.
    pub(super) store: String,
    pub(super) primary: Primary,
    /// The warnings that were logged last.
    logged_findings: Mutex<Vec<Finding>>,
}

/// One connection, and what is known of its server.
pub(super) struct Session {
    pub(super) server: Connected,
    pub(super) settings: Mutex<ServerSettings>,
    /// Until when writes need not look at the settings.
    pub(super) durable_until: Mutex<Timestamp>,
    pub(super) primary_id: Option<String>,
    pub(super) disconnected: Arc<AtomicBool>,
    is_replica: bool,
    /// Tracks the server's replicas. `None` unless the deployment can fail over.
    pub(super) replicas: Option<Replicas>,
}

impl Dialer {
    pub(super) fn new(target: Target, prefix: &str, access: Access) -> Self {
        let store = format!("redis at {}", target.address());
        let group = Group::new(&target, prefix, access.clone());
        Self { target, access, group, store, primary: Primary::default(), logged_findings: Mutex::default() }
    }

    pub(super) fn findings(&self, settings: &ServerSettings) -> Vec<Finding> {
        let faults = if self.target.trusts_settings { Vec::new() } else { settings.faults() };
        [faults, self.warnings(settings)].concat()
    }

    fn warnings(&self, settings: &ServerSettings) -> Vec<Finding> {
        settings.warnings(self.target.wait != Wait::Replicas(0), self.target.trusts_settings)
    }

    fn warn(&self, settings: &ServerSettings) {
        let findings = self.warnings(settings);
        let mut logged_findings = self.logged_findings.lock();
        if *logged_findings != findings {
            log_warnings(&self.store, &findings);
            *logged_findings = findings;
        }
    }
}

impl Dial for Dialer {
    type Connection = Session;
    type Error = Fault;

    fn dial(&self) -> BoxFuture<'_, Result<Session, Fault>> {
        Box::pin(async move {
            let Self { target, access, group, .. } = self;
            let primary = match group {
                Some(group) => group.locate().await?,
                None => Server::at(target.first().addr().clone()),
            };
            // With RESP3, the client library reports a disconnection as a push message.
            let login = access.login(target, &primary.address).await?.set_protocol(ProtocolVersion::RESP3);
            let disconnected = Arc::new(AtomicBool::new(false));
            let flag = Arc::clone(&disconnected);
            let on_push = move |push: PushInfo| {
                flag.fetch_or(push.kind == PushKind::Disconnection, Ordering::AcqRel);
                Ok::<(), !>(())
            };
            let config = AsyncConnectionConfig::new().set_push_sender(on_push);
            let server = access.connect(target, &primary.address, &login, config).await?;
            let settings = ServerSettings::read(server.connection.clone()).await?;
            let primary_id = settings.primary_id().inspect(|id| self.primary.observe(id));
            self.warn(&settings);
            let clock = Arc::clone(&access.network.clock);
            let replicas = Replicas::new(target, group.clone(), primary, access.confirmation_timeout, clock);
            // The replicas are counted before the first write, while a failure still means that nothing was
            // done.
            if let Some(replicas) = &replicas {
                replicas.check_still_primary(&mut server.connection.clone()).await?;
            }
            let is_durable = settings.faults().is_empty();
            let durable_until =
                if is_durable { access.network.clock.now() + SETTINGS_INTERVAL } else { Timestamp::ORIGIN };
            Ok(Session {
                server,
                is_replica: settings.is_replica(),
                settings: Mutex::new(settings),
                durable_until: Mutex::new(durable_until),
                primary_id,
                disconnected,
                replicas,
            })
        })
    }

    /// A connection to a replica is not reused, since the address may point to the primary at any time.
    fn is_usable(&self, session: &Open<Session>) -> bool {
        !session.is_replica && !session.disconnected.load(Ordering::Acquire) && session.server.is_usable()
    }

    fn timed_out(&self, message: String) -> Fault {
        NodeError::Unreachable(with_tls_hint(message)).into()
    }
}
