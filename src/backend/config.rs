//! The builder's settings for the back end, before they are parsed.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::credentials::CredentialsProvider;
use crate::lease::error::ConfigError;
use crate::lease::recorder::Recorder;
use crate::net::connector::Connector;
use crate::net::tls_settings::Tls;
use crate::proto::mutant::Mutants;
use crate::proto::redlock::Mode;
use crate::proto::rejoin::{DEFAULT_CAP, Start};
use crate::proto::{Drift, Ttl};

/// The default of [`LockBuilder::node_timeout`](crate::LockBuilder::node_timeout).
pub const DEFAULT_NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// The settings that a back end is made from.
#[derive(Clone, Debug)]
pub(crate) struct BackendConfig {
    pub(crate) nodes: Vec<Endpoint>,
    /// The alternative to `nodes`.
    pub(crate) node_infos: Vec<Endpoint<redis::ConnectionInfo>>,
    pub(crate) etcd: Vec<Endpoint>,
    pub(crate) zookeeper: Option<Endpoint>,
    pub(crate) postgres: Option<Endpoint>,
    pub(crate) mode: Mode,
    pub(crate) drift: Drift,
    pub(crate) node_timeout: Duration,
    pub(crate) prefix: String,
    pub(crate) namespace: String,
    pub(crate) auto_join: bool,
    /// What a join does where no quorum of nodes votes.
    pub(crate) start: Start,
    /// The longest quarantine, as set by `LockBuilder::max_rejoin_wait`.
    pub(crate) cap: Ttl,
    pub(crate) upgrade_nodes: bool,
    /// As `trust_settings=yes` in the URL of every Redis node.
    pub(crate) trusts_settings: bool,
    pub(crate) allow_weak_quorum: bool,
    pub(crate) connector: Option<Arc<dyn Connector>>,
    pub(crate) recorder: Option<Arc<dyn Recorder>>,
    pub(crate) credentials: Option<Arc<dyn CredentialsProvider>>,
    pub(crate) tls: Tls,
    /// Empty except in this repository's tests.
    pub(crate) mutants: Mutants,
}

impl Default for BackendConfig {
    fn default() -> Self {
        Self {
            nodes: Vec::new(),
            node_infos: Vec::new(),
            etcd: Vec::new(),
            zookeeper: None,
            postgres: None,
            mode: Mode::Fenced,
            drift: Drift::default(),
            node_timeout: DEFAULT_NODE_TIMEOUT,
            prefix: String::new(),
            namespace: String::new(),
            auto_join: true,
            start: Start::UnlessLost,
            cap: DEFAULT_CAP,
            upgrade_nodes: true,
            trusts_settings: false,
            allow_weak_quorum: false,
            connector: None,
            recorder: None,
            credentials: None,
            tls: Tls::default(),
            mutants: Mutants::NONE,
        }
    }
}

impl BackendConfig {
    pub(super) fn has_nodes(&self) -> bool {
        !self.nodes.is_empty() || !self.node_infos.is_empty()
    }

    /// Fails unless exactly one kind of back end is configured.
    pub(super) fn kind(&self) -> Result<Kind, ConfigError> {
        let given = [
            (self.has_nodes(), Kind::Redis),
            (!self.etcd.is_empty(), Kind::Etcd),
            (self.zookeeper.is_some(), Kind::ZooKeeper),
            (self.postgres.is_some(), Kind::Postgres),
        ];
        let mut given = given.into_iter().filter_map(|(given, kind)| given.then_some(kind));
        match (given.next(), given.next()) {
            (None, _) => Err(ConfigError::NoNodes),
            (Some(kind), None) => Ok(kind),
            (Some(first), Some(second)) => {
                Err(ConfigError::SeveralBackends { first: first.name(), second: second.name() })
            }
        }
    }

    /// Settings for Redis nodes alone are rejected by other back ends, not dropped silently.
    #[cfg(any(feature = "etcd", feature = "postgres-no-provider", feature = "zookeeper"))]
    pub(super) fn reject_redis_settings(
        &self,
        backend: &'static str,
        supports_tls: bool,
    ) -> Result<(), ConfigError> {
        let foreign = [
            (self.mode == Mode::Classic, "classic mode"),
            (self.connector.is_some(), "a connector"),
            (!supports_tls && self.tls.is_given(), "a TLS certificate"),
            (self.zookeeper.is_some() && self.credentials.is_some(), "authentication"),
        ];
        match foreign.into_iter().find(|(given, _)| *given) {
            Some((_, what)) => Err(ConfigError::Unsupported { what, backend }),
            None => Ok(()),
        }
    }
}

/// Which kind of back end was given.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Redis,
    Etcd,
    ZooKeeper,
    Postgres,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Redis => "Redis nodes",
            Self::Etcd => "etcd",
            Self::ZooKeeper => "ZooKeeper",
            Self::Postgres => "PostgreSQL",
        }
    }

    /// The error of a build that lacks this back end.
    #[cfg(not(all(feature = "etcd", feature = "postgres-no-provider", feature = "zookeeper")))]
    pub(super) fn not_compiled(self) -> ConfigError {
        let (backend, needs) = match self {
            Self::Redis => ("redis", ""),
            Self::Etcd => (
                "etcd",
                " (and protoc with the well-known .proto files; Debian: protobuf-compiler libprotobuf-dev)",
            ),
            Self::ZooKeeper => ("zookeeper", ""),
            Self::Postgres => ("postgres", ""),
        };
        ConfigError::NotCompiled { backend, needs }
    }
}

/// An address. `Debug` hides it, because it may contain a password.
#[derive(Clone)]
pub(crate) struct Endpoint<T = String>(pub(crate) T);

impl<T> fmt::Debug for Endpoint<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}
