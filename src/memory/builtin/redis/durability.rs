//! Server settings under which acknowledged writes can be lost.

use std::collections::HashMap;
use std::fmt;

use redis::aio::MultiplexedConnection;
use redis::{Cmd, ErrorKind, FromRedisValue, InfoDict, RedisResult, ServerErrorKind};

use crate::lease::risk::ENABLE_APPEND_ONLY;
use crate::memory::Finding;
use crate::proto::connection::settings::Memory;

/// Why a server gets no writes until an operator has corrected it.
#[derive(Debug)]
pub(super) struct RefusedSettings(pub(super) String);

impl fmt::Display for RefusedSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for RefusedSettings {}

/// The results of `INFO` and `CONFIG GET`. Managed services and ACLs may deny either.
#[derive(Clone)]
pub(super) struct ServerSettings {
    info: Option<InfoDict>,
    config: HashMap<String, String>,
    evicts_values: bool,
}

impl ServerSettings {
    pub(super) async fn read(connection: MultiplexedConnection) -> RedisResult<Self> {
        Self::read_with(connection, true).await
    }

    /// Reads again what [`can_be_read`](Self::can_be_read). Redis logs every denial.
    pub(super) async fn read_again(self, connection: MultiplexedConnection) -> RedisResult<Self> {
        let mut read = Self::read_with(connection, !self.config.is_empty()).await?;
        // An error that passes must not hide a fault that is known.
        if read.config.is_empty() {
            read.config = self.config;
        }
        if read.info.is_none() {
            read.info = self.info;
            read.evicts_values = self.evicts_values;
        }
        Ok(read)
    }

    async fn read_with(connection: MultiplexedConnection, asks_config: bool) -> RedisResult<Self> {
        let config = async {
            if !asks_config {
                return Ok(None);
            }
            if_permitted(redis::cmd("CONFIG").arg("GET").arg("*appendfsync*"), &mut connection.clone()).await
        };
        // Both share a round trip, so that a slow server can be reconnected to within the store's timeout.
        let (info, config): (Option<String>, _) = futures_util::future::try_join(
            if_permitted(&redis::cmd("INFO"), &mut connection.clone()),
            config,
        )
        .await?;
        let evicts_values = info.as_deref().and_then(Memory::in_info).is_some_and(Memory::evicts_values);
        let settings = Self {
            info: info.as_deref().map(InfoDict::new),
            config: config.unwrap_or_default(),
            evicts_values,
        };
        // While Redis loads its append-only file, it reports that it has none. It refuses every script until then.
        if settings.differs("loading", "0") {
            let loading = ErrorKind::Server(ServerErrorKind::BusyLoading);
            return Err((loading, "Redis is loading the dataset in memory").into());
        }
        Ok(settings)
    }

    /// Whether another read could find a reason to refuse writes.
    pub(super) fn can_be_read(&self) -> bool {
        (self.info.is_some() || !self.config.is_empty()) && !self.is_embedded()
    }

    fn field(&self, name: &str) -> Option<String> {
        self.info.as_ref()?.get(name)
    }

    fn setting_differs(&self, name: &str, safe: &str) -> bool {
        self.config.get(name).is_some_and(|value| value != safe)
    }

    fn differs(&self, name: &str, safe: &str) -> bool {
        self.field(name).is_some_and(|value| value != safe)
    }

    pub(super) fn is_replica(&self) -> bool {
        self.differs("role", "master")
    }

    pub(super) fn is_sentinel(&self) -> bool {
        self.field("sentinel_masters").is_some()
    }

    pub(super) fn is_embedded(&self) -> bool {
        self.field("redfence_version").is_some()
    }

    /// Identifies the server process if it is a primary.
    pub(super) fn primary_id(&self) -> Option<String> {
        if self.is_replica() { None } else { self.field("run_id") }
    }

    /// The settings under which the server forgets writes, and for which the store refuses them (`R33`).
    pub(super) fn faults(&self) -> Vec<Finding> {
        let mut faults = Vec::new();
        if self.is_embedded() {
            return faults;
        }
        let mut add = |code, problem: &str, remedy: &str| {
            let message = format!(
                "{problem}; {remedy}. To accept the risk instead, add trust_settings=yes to the store's URL"
            );
            faults.push(Finding::warning(code, message));
        };
        if self.differs("aof_enabled", "1") {
            add("store-no-aof", "a restart would lose writes, because appendonly is no", ENABLE_APPEND_ONLY);
        } else if self.setting_differs("appendfsync", "always")
            || self.setting_differs("no-appendfsync-on-rewrite", "no")
        {
            add(
                "store-fsync",
                "a power failure would lose the latest writes, so writes are refused",
                "on the running server, run CONFIG SET appendfsync always, CONFIG SET no-appendfsync-on-rewrite no \
                 and CONFIG REWRITE, or instead of the last, add both settings to the container's command",
            );
        }
        if self.evicts_values {
            add(
                "store-eviction",
                "the server could evict values, so writes are refused",
                "on the running server, run CONFIG SET maxmemory-policy noeviction and CONFIG REWRITE, or instead of the \
                 last, add the setting to the container's command",
            );
        }
        faults
    }

    /// The risks that refuse no write. With `waits_for_replicas`, writes are acknowledged only once replicas have them.
    pub(super) fn warnings(&self, waits_for_replicas: bool, trusts_settings: bool) -> Vec<Finding> {
        let mut warnings = Vec::new();
        if self.is_replica() || (!waits_for_replicas && self.differs("connected_slaves", "0")) {
            warnings.push(Finding::warning(
                "store-replicas",
                "replication is asynchronous, so promoting a replica can lose acknowledged writes; switch only with \
                 the FAILOVER command, add ?wait=1 to the URL, or export the data into a PostgreSQL store",
            ));
        }
        let shows_eviction =
            self.field("maxmemory_policy").is_some() || self.field("maxmemory").as_deref() == Some("0");
        let is_verified = shows_eviction && self.config.contains_key("appendfsync");
        if !is_verified && !trusts_settings && !self.is_embedded() {
            let message = format!(
                "cannot verify durability without INFO and CONFIG GET; the store needs an append-only file, \
                 appendfsync always and maxmemory-policy noeviction, which trust_settings=yes in its URL confirms. If \
                 that file is off, {ENABLE_APPEND_ONLY}"
            );
            warnings.push(Finding::warning("store-unverified", message));
        }
        warnings
    }
}

async fn if_permitted<T: FromRedisValue>(
    command: &Cmd,
    connection: &mut MultiplexedConnection,
) -> RedisResult<Option<T>> {
    match command.query_async(connection).await {
        Err(error) if matches!(error.code(), Some("NOPERM" | "ERR")) => Ok(None),
        reply => reply.map(Some),
    }
}
