//! The back ends, which grant the leases and tokens behind the public API in `crate::lock`.
//!
//! `redlock` counts the grants of independent Redis nodes. etcd, ZooKeeper and PostgreSQL each keep a queue
//! (`queue`). [`Backend`] is an enum and not a trait, because the set is closed, and only Redlock has nodes
//! that vote and rejoin. Each back end is built from the settings in `config`.
//!
//! An `async fn` is compiled again in every crate that awaits it. Calls outside the acquisition path
//! therefore return boxed futures, which are compiled once.
//!
//! **Nothing here imports from `lock` or `memory`**; `tests/repository/layers.rs` checks it.

pub(crate) mod config;
mod diagnosis;
#[cfg(feature = "etcd")]
mod etcd;
mod options;
mod portable;
#[cfg(feature = "postgres-no-provider")]
pub(crate) mod postgres;
#[cfg(any(feature = "etcd", feature = "postgres-no-provider", feature = "zookeeper"))]
mod queue;
mod recovery;
pub(crate) mod redlock;
pub(crate) mod url;
mod waiting;
mod write_check;
#[cfg(feature = "zookeeper")]
mod zookeeper;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

pub(crate) use self::config::{BackendConfig, Endpoint};
#[cfg(feature = "etcd")]
use self::etcd::Etcd;
pub(crate) use self::options::{AcquireOptions, LatestError, Wait};
#[cfg(feature = "postgres-no-provider")]
use self::postgres::Postgres;
#[cfg(any(feature = "etcd", feature = "postgres-no-provider", feature = "zookeeper"))]
use self::queue::Queue;
pub use self::redlock::JoinStep;
use self::redlock::{AwaitedReplies, Redlock};
pub(crate) use self::redlock::{JoinOptions, LeaseStatus, Precedence};
pub(crate) use self::waiting::{WaitFor, Waiting};
#[cfg(feature = "zookeeper")]
use self::zookeeper::ZooKeeper;
use crate::lease::clock::{Clock, Entropy};
use crate::lease::error::{AcquireError, ConfigError};
use crate::lease::report::{NodeAnswer, NodeError, NodeReport, Report};
use crate::lease::{Capabilities, Inspection, Label, LeaseHandle};
use crate::proto::memory::BackendId;
use crate::proto::primitives::semaphore::{Size, Survey};
use crate::proto::{Drift, NodeId, Owner, Quorum, Ttl};
pub(crate) use write_check::WriteCheck;

/// The locks that one node knows of.
type NodeLocks = Result<Vec<(String, Inspection)>, NodeError>;

/// The service that stores the locks.
pub(crate) enum Backend {
    Redlock(Redlock),
    #[cfg(feature = "etcd")]
    Etcd(Queue<Etcd>),
    #[cfg(feature = "postgres-no-provider")]
    Postgres(Queue<Postgres>),
    #[cfg(feature = "zookeeper")]
    ZooKeeper(Queue<ZooKeeper>),
}

impl std::fmt::Debug for Backend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple(self.name()).field(&self.addresses()).finish()
    }
}

/// Evaluates the first expression for Redlock, and the second for any service with a queue.
macro_rules! dispatch {
    ($backend:expr, $redlock:pat => $one:expr, $queue:pat => $other:expr) => {
        match $backend {
            Backend::Redlock($redlock) => $one,
            #[cfg(feature = "etcd")]
            Backend::Etcd($queue) => $other,
            #[cfg(feature = "postgres-no-provider")]
            Backend::Postgres($queue) => $other,
            #[cfg(feature = "zookeeper")]
            Backend::ZooKeeper($queue) => $other,
        }
    };
}

impl Backend {
    /// Builds the back end that the configuration names.
    pub(crate) fn new(
        mut config: BackendConfig,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, ConfigError> {
        if !config.has_nodes() {
            config.prefix.insert_str(0, &config.namespace);
        }
        match config.kind()? {
            config::Kind::Redis => Redlock::build(config, clock, entropy).map(Self::Redlock),
            #[cfg(feature = "etcd")]
            config::Kind::Etcd => etcd::queue(config, clock, entropy).map(Self::Etcd),
            #[cfg(feature = "postgres-no-provider")]
            config::Kind::Postgres => postgres::queue(config, clock, entropy).map(Self::Postgres),
            #[cfg(feature = "zookeeper")]
            config::Kind::ZooKeeper => zookeeper::queue(config, clock, entropy).map(Self::ZooKeeper),
            #[cfg(not(all(feature = "etcd", feature = "postgres-no-provider", feature = "zookeeper")))]
            other => Err(other.not_compiled()),
        }
    }

    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Redlock(_) => "redlock",
            #[cfg(feature = "etcd")]
            Self::Etcd(_) => "etcd",
            #[cfg(feature = "postgres-no-provider")]
            Self::Postgres(_) => "postgres",
            #[cfg(feature = "zookeeper")]
            Self::ZooKeeper(_) => "zookeeper",
        }
    }

    /// Identifies the counters behind the tokens, so that a store never compares those of two namespaces.
    pub(crate) fn default_id(&self) -> BackendId {
        match self.as_redlock().map_or("", |redlock| redlock.cluster.layout.namespace.chosen()) {
            "" => BackendId::new(self.name()),
            namespace => BackendId::new(format!("{}:{namespace}", self.name())),
        }
    }

    #[cfg_attr(
        not(any(feature = "etcd", feature = "postgres-no-provider", feature = "zookeeper")),
        allow(clippy::unnecessary_wraps, reason = "other features add other back ends")
    )]
    fn as_redlock(&self) -> Option<&Redlock> {
        dispatch!(self, redlock => Some(redlock), _ => None)
    }

    /// Redlock, or the error that says that `what` is not supported by this back end.
    fn redlock(&self, what: &'static str) -> Result<&Redlock, ConfigError> {
        self.as_redlock().ok_or(ConfigError::Unsupported { what, backend: self.name() })
    }

    pub(crate) fn capabilities(&self) -> Capabilities {
        dispatch!(self, redlock => redlock.capabilities(), queue => queue.settings.capabilities)
    }

    pub(crate) fn drift(&self) -> Drift {
        dispatch!(self, redlock => redlock.cluster.settings.drift, queue => queue.settings.drift)
    }

    /// The default time between automatic extensions.
    pub(crate) fn extend_interval(&self, ttl: Ttl) -> Duration {
        let third = ttl.as_duration().saturating_sub(self.drift().margin(ttl)) / 3;
        match self {
            #[cfg(feature = "zookeeper")]
            Self::ZooKeeper(_) => third.min(zookeeper::extend_interval(ttl)),
            _ => third,
        }
    }

    pub(crate) fn prefix(&self) -> &str {
        dispatch!(self, redlock => &redlock.cluster.settings.prefix, queue => &queue.settings.prefix)
    }

    pub(crate) fn qualified_name(&self, lock_name: &str) -> String {
        dispatch!(self, redlock => redlock.cluster.keys(lock_name).lock, queue => format!("{}{lock_name}", queue.settings.prefix))
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        self.shared_clock().as_ref()
    }

    pub(crate) fn shared_clock(&self) -> &Arc<dyn Clock> {
        dispatch!(self, redlock => &redlock.cluster.clock, queue => &queue.settings.clock)
    }

    pub(crate) fn entropy(&self) -> &dyn Entropy {
        dispatch!(self, redlock => &*redlock.cluster.entropy, queue => queue.settings.entropy.as_ref())
    }

    /// PostgreSQL, etcd and ZooKeeper each count as one node.
    pub(crate) fn quorum(&self) -> Quorum {
        dispatch!(self, redlock => redlock.cluster.quorum, _ => Quorum::of(1))
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        dispatch!(self,
            redlock => redlock.cluster.addresses(),
            queue => vec![queue.address()])
    }

    /// A report with one entry, which has all addresses and this answer.
    pub(crate) fn single_report(&self, answer: NodeAnswer) -> Report {
        Report::from_iter([NodeReport { node: NodeId::new(0), address: self.addresses().join(","), answer }])
    }

    /// Makes one attempt. `precedence` applies on Redis nodes, and `wait` on a service with a queue.
    pub(crate) async fn attempt(
        &self,
        options: &AcquireOptions,
        precedence: &Precedence,
        wait: Wait,
    ) -> Result<LeaseHandle, AcquireError> {
        let _ = wait;
        dispatch!(self, redlock => redlock.attempt(options, precedence, drop).await, _ => self.enqueue(options, wait).await)
    }

    #[cfg(any(feature = "etcd", feature = "postgres-no-provider", feature = "zookeeper"))]
    fn enqueue<'a>(
        &'a self,
        options: &'a AcquireOptions,
        wait: Wait,
    ) -> BoxFuture<'a, Result<LeaseHandle, AcquireError>> {
        dispatch!(self,
            redlock => Box::pin(redlock.attempt(options, &Precedence::Newcomer, drop)),
            queue => Box::pin(queue.attempt(options, wait)))
    }

    /// Does not wait for a holder.
    pub(crate) async fn try_once(&self, options: &AcquireOptions) -> Result<LeaseHandle, AcquireError> {
        dispatch!(self, redlock => redlock.try_once(options).await, _ => self.enqueue(options, Wait::No).await)
    }

    pub(crate) fn inspect<'a>(
        &'a self,
        lock_name: &'a str,
    ) -> BoxFuture<'a, Report<Result<Inspection, NodeError>>> {
        self.inspect_patiently(lock_name, Duration::ZERO)
    }

    /// Like [`inspect`](Self::inspect). Each reply of a queue's service may take `patience`.
    #[allow(unused_variables, reason = "without the feature of such a service")]
    fn inspect_patiently<'a>(
        &'a self,
        lock_name: &'a str,
        patience: Duration,
    ) -> BoxFuture<'a, Report<Result<Inspection, NodeError>>> {
        Box::pin(async move {
            dispatch!(self,
                redlock => redlock.cluster.inspect(lock_name, WriteCheck::None).await,
                queue => queue.inspect(lock_name, patience).await)
        })
    }

    /// Like [`inspect`](Self::inspect), but a node that would refuse a write counts as failed.
    fn inspect_for_writing<'a>(
        &'a self,
        lock_name: &'a str,
        check: WriteCheck,
    ) -> BoxFuture<'a, Report<Result<Inspection, NodeError>>> {
        Box::pin(async move {
            dispatch!(self,
                redlock => redlock.cluster.inspect(lock_name, check).await,
                queue => queue.inspect_for_writing(lock_name, check).await)
        })
    }

    /// Reads all locks of a semaphore at once.
    pub(crate) async fn survey_permits(&self, semaphore: &str, size: Size) -> Survey {
        dispatch!(self,
            redlock => redlock.cluster.survey_permits(semaphore, size).await,
            queue => queue.survey_permits(semaphore, size).await)
    }

    pub(crate) async fn possibly_held(&self, locks: Vec<String>) -> Vec<String> {
        let Some(redlock) = self.as_redlock() else { return locks };
        redlock.cluster.possibly_held(locks).await
    }

    /// The locks that each node knows of, and the number of nodes that may have left some out.
    pub(crate) fn list(&self, source: crate::lease::ListFrom) -> BoxFuture<'_, (Report<NodeLocks>, usize)> {
        Box::pin(async move {
            dispatch!(self, redlock => redlock.cluster.list(source).await, queue => (queue.list().await, 0))
        })
    }

    /// Only Redis nodes keep a server's list of its waiters.
    pub(crate) async fn post_waiters(&self, server: &str, text: &str, ttl: Duration) {
        if let Some(redlock) = self.as_redlock() {
            redlock.cluster.post_waiters(server, text, ttl).await;
        }
    }

    pub(crate) async fn posted_waiters(&self) -> BTreeMap<String, String> {
        match self.as_redlock() {
            Some(redlock) => redlock.cluster.posted_waiters().await,
            None => BTreeMap::new(),
        }
    }

    pub(crate) fn release_owner<'a>(&'a self, lock_name: &'a str, owner: Owner) -> BoxFuture<'a, Report> {
        Box::pin(async move {
            dispatch!(self,
                redlock => redlock.release_owner(lock_name, owner).await,
                queue => queue.evict(lock_name, owner).await)
        })
    }

    /// Breaks the leases of these owners, whose keys expire within `remaining`, and records the reason. Fails
    /// if too few Redis nodes confirm it.
    pub(crate) fn evict<'a>(
        &'a self,
        lock_name: &'a str,
        owners: &'a [String],
        remaining: Duration,
        reason: &'a str,
    ) -> BoxFuture<'a, Result<(), Report>> {
        Box::pin(async move {
            dispatch!(self,
            redlock => {
                let reason = Label::new(reason, redlock.cluster.clock.unix_micros());
                redlock.evict(lock_name, owners, remaining, &reason).await
            },
            queue => {
                for owner in owners.iter().filter_map(|owner| owner.parse().ok()) {
                    queue.evict(lock_name, owner).await;
                }
                Ok(())
            })
        })
    }

    pub(crate) fn extend_owner<'a>(
        &'a self,
        lock_name: &'a str,
        owner: Owner,
        ttl: Ttl,
    ) -> BoxFuture<'a, Result<Report, ConfigError>> {
        Box::pin(async move {
            dispatch!(self,
                redlock => Ok(redlock.renew(lock_name, owner, ttl, None, AwaitedReplies::All).await.1),
                queue => queue.prolong(lock_name, owner, ttl, self.name()).await)
        })
    }

    /// Waits for releases and other background work.
    pub(crate) fn drain(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            dispatch!(self, redlock => redlock.cluster.tasks.wait().await, queue => queue.drain().await)
        })
    }
}
