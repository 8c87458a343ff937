//! The builder of a lock client. It rejects invalid settings without connecting.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::check::{Defaults, HOUR, MaxHold, checked_ttl, in_range};
use super::handle::{DistributedLock, Inner};
use crate::backend::{Backend, BackendConfig, Endpoint, url};
use crate::credentials::CredentialsProvider;
use crate::lease::clock::{Clock, Entropy, SystemClock, SystemEntropy};
use crate::lease::error::ConfigError;
use crate::lease::one_line;
use crate::lease::recorder::Recorder;
use crate::net::connector::Connector;
use crate::proto::memory::BackendId;
use crate::proto::redlock::Mode;
use crate::proto::rejoin::{DEFAULT_CAP, Start};
use crate::proto::wait::retry::Backoff;
use crate::proto::{Drift, Ttl};

/// The TTL of a lease unless [`LockBuilder::ttl`] or the request sets another.
pub const DEFAULT_TTL: Duration = Duration::from_secs(10);

/// Builds a [`DistributedLock`]; see [`DistributedLock::builder`].
#[derive(Clone, Debug)]
#[must_use]
pub struct LockBuilder {
    backend: BackendConfig,
    bad_url: Option<ConfigError>,
    backend_id: Option<BackendId>,
    defaults: Defaults,
    max_rejoin_wait: Duration,
    label: Option<Arc<str>>,
    clock: Option<Arc<dyn Clock>>,
    entropy: Option<Arc<dyn Entropy>>,
}

impl Default for LockBuilder {
    fn default() -> Self {
        Self {
            backend: BackendConfig::default(),
            bad_url: None,
            backend_id: None,
            defaults: Defaults {
                ttl: DEFAULT_TTL,
                backoff: Backoff { initial: Duration::from_millis(4), max: Duration::from_millis(250) },
                max_hold: MaxHold::Default,
                extend_interval: None,
            },
            max_rejoin_wait: DEFAULT_CAP.as_duration(),
            label: None,
            clock: None,
            entropy: None,
        }
    }
}

impl LockBuilder {
    /// The back end, as one string from a configuration. It replaces any back end that was set before.
    ///
    /// | URL | Same as |
    /// |---|---|
    /// | Redis URLs, separated by commas or spaces | [`nodes`](Self::nodes) |
    /// | `postgres://..`, `postgresql://..` | [`postgres`](Self::postgres) |
    /// | `etcd://host:port,host:port`, or `etcds://..` for TLS | [`etcd`](Self::etcd) |
    /// | `zookeeper://host:port,host:port[/chroot]` | [`zookeeper`](Self::zookeeper) |
    ///
    /// Percent-encode commas and spaces in a password. [`build`](Self::build) reports an invalid URL.
    ///
    /// ```
    /// let locks = redfence::DistributedLock::builder().url("redis://a,redis://b,redis://c").build()?;
    /// # Ok::<(), redfence::ConfigError>(())
    /// ```
    pub fn url(mut self, url: impl AsRef<str>) -> Self {
        self.bad_url = url::apply(url.as_ref(), &mut self.backend).err();
        self
    }

    /// The Redis nodes, as URLs: `redis://[user:password@]host:port[/db]`, `rediss://..` for TLS,
    /// `unix:///path`, `redis+sentinel://host:port,host:port/name` or `redis+cluster://host:port,host:port`.
    ///
    /// A Sentinel group or a cluster is one node; see `docs/deployments.md`. No node may be a replica of
    /// another. Give every client the same list, in any order: majorities of different lists may not overlap.
    pub fn nodes<I>(mut self, urls: I) -> Self
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        self.backend.nodes = urls.into_iter().map(|url| Endpoint(url.into())).collect();
        self.backend.node_infos.clear();
        self
    }

    /// Like [`nodes`](Self::nodes), from the settings of the `redis` crate, such as those that
    /// [`redis::Client::get_connection_info`] returns. Each is a single server.
    ///
    /// The address, database and credentials are used. The lock always speaks RESP3, and chooses its own TCP
    /// settings. Certificates in the settings are an error; pass them to [`tls_authority`](Self::tls_authority)
    /// and [`tls_identity`](Self::tls_identity).
    pub fn node_infos(mut self, infos: impl IntoIterator<Item = redis::ConnectionInfo>) -> Self {
        self.backend.node_infos = infos.into_iter().map(Endpoint).collect();
        self.backend.nodes.clear();
        self
    }

    /// Locks on etcd instead of Redis nodes: the members, as `http://[user:password@]host:port` or
    /// `https://..`. Needs the cargo feature `etcd`.
    ///
    /// etcd serves waiters in order. The token is etcd's own create revision. A TTL is rounded up
    /// to whole seconds, and etcd grants at least about one and a half election timeouts. See
    /// `docs/backends.md`.
    pub fn etcd<I>(mut self, members: I) -> Self
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        self.backend.etcd = members.into_iter().map(|url| Endpoint(url.into())).collect();
        self
    }

    /// Locks on ZooKeeper instead of Redis nodes: a connect string,
    /// `host:port[,host:port..][/chroot]`. Needs the cargo feature `zookeeper`.
    ///
    /// ZooKeeper serves waiters in order. The token is the `czxid` of the lock's znode. The TTL is
    /// the timeout of a session, which the servers round into 2 to 20 of their ticks; a third of it
    /// does not count as validity. The client keeps its session alive by itself, so the guard
    /// releases a lock whose lease has ended. TLS is not supported. See `docs/backends.md`.
    pub fn zookeeper(mut self, connect: impl Into<String>) -> Self {
        self.backend.zookeeper = Some(Endpoint(connect.into()));
        self
    }

    /// Locks in a PostgreSQL database instead of Redis nodes:
    /// `postgres://user:password@host:port[,host:port..]/database`. Needs the cargo feature `postgres`.
    ///
    /// The URL is read as that of a `PostgresStore`, including its TLS parameters and `pool_size`. Of
    /// several hosts, the primary is used. Waiters are served in order, and leases expire by the
    /// server's clock. The first acquisition creates the schema `redfence_lock`. Promoting an
    /// asynchronous standby can lose locks. See `docs/operations/postgres.md`.
    pub fn postgres(mut self, url: impl Into<String>) -> Self {
        self.backend.postgres = Some(Endpoint(url.into()));
        self
    }

    /// Names the service that issues the tokens, so that a store never compares tokens of two services; see
    /// [`BackendId`]. Set it if one store may meet two clusters of the same kind. Default: `redlock`, `etcd`,
    /// `zookeeper` or `postgres`; in a Redis namespace, `redlock:NAMESPACE`.
    pub fn backend_id(mut self, id: BackendId) -> Self {
        self.backend_id = Some(id);
        self
    }

    /// Describes this client to operators, for example by its host, process and purpose. The text is one
    /// line, truncated to 200 bytes. Default: no label.
    ///
    /// It is written after each acquisition, and shown by [`inspect`](DistributedLock::inspect),
    /// [`list`](DistributedLock::list) and `redfence status`. On Redis it adds one background request to each
    /// acquisition and extension.
    ///
    /// ```
    /// # use redfence::DistributedLock;
    /// let nodes = ["redis://a", "redis://b", "redis://c"];
    /// let label = format!("import, pid {}", std::process::id());
    /// let locks = DistributedLock::builder().nodes(nodes).label(&label).build()?;
    /// # Ok::<(), redfence::lock::error::ConfigError>(())
    /// ```
    pub fn label(mut self, text: impl AsRef<str>) -> Self {
        self.label = Some(one_line(text.as_ref()).into());
        self
    }

    /// The certificate authorities to trust at `rediss://` nodes and at etcd's `https://` members,
    /// in PEM. Default: those that the system trusts.
    pub fn tls_authority(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.backend.tls.authority = Some(pem.into());
        self.backend.tls.authority_file = None;
        self
    }

    /// Like [`tls_authority`](Self::tls_authority), from a file that is read again for each new
    /// connection. If it becomes invalid, a warning is logged and its last valid contents are used.
    pub fn tls_authority_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.backend.tls.authority_file = Some(path.into());
        self
    }

    /// The client certificate, chain and key in PEM, for nodes or members that ask for one
    /// (`tls-auth-clients`).
    pub fn tls_identity(mut self, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.backend.tls.identity = Some((certificate.into(), key.into()));
        self.backend.tls.identity_files = None;
        self
    }

    /// Like [`tls_identity`](Self::tls_identity), from files that are read again for each new connection.
    /// While they are invalid or do not match, a warning is logged and the last valid pair is used.
    pub fn tls_identity_files(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.backend.tls.identity_files = Some((certificate.into(), key.into()));
        self
    }

    /// Asks `provider` for the user and password of each new connection to a Redis node, an etcd
    /// member or PostgreSQL: see [`crate::credentials`]. Default: the credentials in the URLs.
    pub fn credentials(mut self, provider: Arc<dyn CredentialsProvider>) -> Self {
        self.backend.credentials = Some(provider);
        self
    }

    /// [`Mode::Fenced`], or [`Mode::Classic`] for plain Redlock without tokens. Default: fenced.
    pub fn mode(mut self, mode: Mode) -> Self {
        self.backend.mode = mode;
        self
    }

    /// The TTL of the lock keys, a whole number of milliseconds. Default: 10 s.
    ///
    /// If a holder crashes, the lock stays taken for up to this long. Extend the lock for longer work.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.defaults.ttl = ttl;
        self
    }

    /// The allowance for clock drift, which is subtracted from each lease. Default: 16% of the TTL plus 2 ms,
    /// which assumes that the rate of each clock is accurate to 8.3%.
    pub fn drift(mut self, drift: Drift) -> Self {
        self.backend.drift = drift;
        self
    }

    /// The longest wait for the nodes' replies to one attempt, extension or release: 1 ms to 1 h. Default:
    /// 500 ms.
    ///
    /// A round ends as soon as a quorum has replied, so this applies only when too few nodes respond. A node
    /// that is unresponsive for twice as long, and for at least a second, is reconnected. See
    /// [`extend_interval`](Self::extend_interval) for the effect on automatic extension.
    pub fn node_timeout(mut self, node_timeout: Duration) -> Self {
        self.backend.node_timeout = node_timeout;
        self
    }

    /// A prefix for every lock key. Default: none. The key is then the lock name, so this client and other
    /// Redlock clients of the same nodes exclude each other.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.backend.prefix = prefix.into();
        self
    }

    /// The beginning of every Redis key and channel, so that an ACL such as `~app:* &app:*` is enough.
    /// Default: none.
    ///
    /// A namespace has its own locks and token counters, which are unrelated to those of other namespaces and
    /// of an equal [`prefix`](Self::prefix). On other back ends it is put before the prefix.
    pub fn namespace(mut self, namespace: impl Into<String>) -> Self {
        self.backend.namespace = namespace.into();
        self
    }

    /// The pauses between attempts. They double from `initial` to `max`, less a jitter of up to half. Each is
    /// 1 ms to 24 h; default: 4 ms and 250 ms. A release, or the end of the holder's TTL, ends a pause early.
    /// On Redis, the first waiter polls every `max`, and the others less often.
    pub fn backoff(mut self, initial: Duration, max: Duration) -> Self {
        self.defaults.backoff = Backoff { initial, max };
        self
    }

    /// Limits the total time for which a lock is extended automatically; at least 1 ms. By default, a guard
    /// has no limit. `run` and updates, which stop their work, have 1 h, or the TTL if that is longer.
    pub fn max_hold(mut self, max_hold: Duration) -> Self {
        self.defaults.max_hold = MaxHold::Given(max_hold);
        self
    }

    /// With automatic extension: the time from one extension to the next. Default: a third of the
    /// validity, and on ZooKeeper a twelfth of the TTL, up to 3 s.
    ///
    /// An extension waits for each reply for a tenth of the TTL, up to 3 s. It replaces an unresponsive connection
    /// after `node_timeout / 2` at the earliest, and `max(2 * node_timeout, 1 s)` at the latest, unless the node is known
    /// to be slower. A failed one is repeated within `interval / 4`. With the default interval, a lease on independent
    /// Redis nodes survives a dead connection if its TTL is at least five node timeouts.
    pub fn extend_interval(mut self, interval: Duration) -> Self {
        self.defaults.extend_interval = Some(interval);
        self
    }

    /// Whether this client rejoins nodes that do not vote because they are new, have restarted or have lost
    /// their data. Default: true.
    ///
    /// A rejoin runs in the background and takes a few round trips. Any number of clients may run one at
    /// once. If no client does, run `redfence join`: a lease cannot be extended while no quorum votes.
    pub fn auto_join(mut self, on: bool) -> Self {
        self.backend.auto_join = on;
        self
    }

    /// Whether this client converts nodes that an older release has used. Clients older than 0.4.0 cannot use
    /// them afterwards.
    ///
    /// By default, the first write or rejoin converts them. With `false`, such a node is an error.
    pub fn upgrade_nodes(mut self, on: bool) -> Self {
        self.backend.upgrade_nodes = on;
        self
    }

    /// For the demos: as `trust_settings=yes` in the URL of every Redis node.
    #[doc(hidden)]
    pub fn trust_settings(mut self) -> Self {
        self.backend.trusts_settings = true;
        self
    }

    /// The longest quarantine after a majority of the nodes has restarted: 100 ms to 24 h. Default: 30 s.
    ///
    /// New locks are refused for this long or for the longest TTL granted, whichever is less. That protects
    /// leases which all their nodes have lost. Other leases are copied, and can be extended at once.
    pub fn max_rejoin_wait(mut self, wait: Duration) -> Self {
        self.max_rejoin_wait = wait;
        self
    }

    /// Whether this client bootstraps the nodes again when some have kept their token counters, but fewer
    /// than a quorum. Default: false, which leaves the decision to an operator and `redfence init`.
    ///
    /// Tokens then start above the surviving counters and above the time in microseconds, so they keep
    /// growing only if the clocks are right. Different node lists look like such a loss: with `true`, two
    /// lists that overlap in a minority can each have a holder.
    pub fn restart_after_total_loss(mut self, allow: bool) -> Self {
        self.backend.start = if allow { Start::Always } else { Start::UnlessLost };
        self
    }

    /// Allows one node, or an even number of nodes. Default: false.
    ///
    /// A single Sentinel group or cluster does not need it. One node tolerates no failure. An even number
    /// tolerates no more failures than one node fewer.
    pub fn allow_weak_quorum(mut self, allow: bool) -> Self {
        self.backend.allow_weak_quorum = allow;
        self
    }

    /// Overrides the clock, for example in a simulation.
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = Some(clock);
        self
    }

    /// Overrides the source of owner values and jitter, for example in a simulation.
    pub fn entropy(mut self, entropy: Arc<dyn Entropy>) -> Self {
        self.entropy = Some(entropy);
        self
    }

    /// Overrides how connections to nodes are opened, for simulations, tunnels and in-process nodes.
    pub fn connector(mut self, connector: Arc<dyn Connector>) -> Self {
        self.backend.connector = Some(connector);
        self
    }

    /// Activates deliberately wrong variants of the protocol, for this repository's tests.
    #[cfg(feature = "mutants")]
    #[doc(hidden)]
    pub fn mutants(mut self, mutants: crate::proto::mutant::Mutants) -> Self {
        self.backend.mutants = mutants;
        self
    }

    /// Records every input and output of the state machine for later replay. Default: off.
    #[doc(hidden)]
    pub fn recorder(mut self, recorder: Arc<dyn Recorder>) -> Self {
        self.backend.recorder = Some(recorder);
        self
    }

    /// Builds the lock client. It connects when it is first used.
    ///
    /// # Errors
    /// A [`ConfigError`] if a setting is invalid.
    pub fn build(mut self) -> Result<DistributedLock, ConfigError> {
        self.bad_url.take().map_or(Ok(()), Err)?;
        in_range("the node timeout", self.backend.node_timeout, HOUR)?;
        let given = self.max_rejoin_wait;
        let min = Duration::from_millis(100);
        let max = HOUR * 24;
        self.backend.cap = match Ttl::from_millis(given.as_millis() as u64) {
            Some(cap) if (min..=max).contains(&given) => cap,
            _ => return Err(ConfigError::OutOfRange { what: "the maximum rejoin wait", given, min, max }),
        };
        checked_ttl(self.defaults.ttl, self.backend.drift)?;
        self.defaults.check()?;
        let clock = self.clock.unwrap_or_else(|| Arc::new(SystemClock::default()));
        let entropy = self.entropy.unwrap_or_else(|| Arc::new(SystemEntropy::default()));
        let mode = self.backend.mode;
        let node_timeout = self.backend.node_timeout;
        let backend = Backend::new(self.backend, clock, entropy)?;
        let id = self.backend_id.unwrap_or_else(|| backend.default_id());
        let defaults = self.defaults;
        let label = self.label;
        let local_queues = Default::default();
        Ok(DistributedLock {
            inner: Arc::new(Inner { backend, defaults, id, label, local_queues, mode, node_timeout }),
        })
    }
}
