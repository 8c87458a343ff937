//! One check of whether locks and the store are available, for readiness probes and metrics.
//!
//! ```no_run
//! # async fn example(locks: redfence::DistributedLock) {
//! let health = redfence::health::HealthCheck::new(locks);
//! if let Err(reason) = health.check().await.locks {
//!     eprintln!("not ready: {reason}");
//! }
//! # }
//! ```

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, join};

use crate::lock::report::NodeError;
use crate::lock::{DistributedLock, Inspection};
#[cfg(feature = "memory")]
use crate::memory::Store;
#[cfg(feature = "memory")]
use crate::memory::dump::unfinished_imports;
use crate::shared_future::Shared;
use crate::sync::Mutex;

/// How long a scrape waits for a check; Prometheus allows a scrape 10 s by default.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// A store or a disk that takes longer is unavailable. Lock requests have limits of their own.
#[cfg(feature = "memory")]
const TIMEOUT: Duration = Duration::from_secs(20);

/// Checks a lock service, and optionally a store. It takes no lock and changes no value.
///
/// With the feature `metrics`, each check sets the availability gauges. The start and the end of an outage are
/// logged. Concurrent callers, also of clones, share one check.
#[derive(Clone)]
pub struct HealthCheck {
    locks: DistributedLock,
    #[cfg(feature = "memory")]
    store: Option<std::sync::Weak<dyn Store>>,
    latest: Arc<Mutex<Option<Shared<BoxFuture<'static, Health>>>>>,
}

/// The result of a [`HealthCheck`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Health {
    /// Whether locks can be acquired, or why not.
    pub locks: Result<(), String>,
    /// The number of lock nodes that responded without an error.
    pub nodes: usize,
    /// Whether the store, if there is one, accepts writes, or why not.
    pub store: Result<(), String>,
    /// The number of imports into the store that are running or were interrupted.
    pub unfinished_imports: usize,
    /// Whether this client's role may only read the store. That does not affect [`is_ready`](Self::is_ready).
    pub store_is_read_only: bool,
    /// The address of each lock node, and why it grants no locks, if it does not.
    pub node_problems: Vec<(String, Option<String>)>,
}

impl Health {
    const fn of(locks: Result<(), String>) -> Self {
        Self {
            locks,
            nodes: 0,
            store: Ok(()),
            unfinished_imports: 0,
            store_is_read_only: false,
            node_problems: Vec::new(),
        }
    }

    /// Whether both the locks and the store are available.
    pub const fn is_ready(&self) -> bool {
        self.locks.is_ok() && self.store.is_ok()
    }

    fn log_changes(&self, before: &Self) {
        if self.unfinished_imports > before.unfinished_imports {
            tracing::warn!("an import into the store is still running or was interrupted");
        }
        for (part, now, before) in
            [("lock service", &self.locks, &before.locks), ("store", &self.store, &before.store)]
        {
            match (before, now) {
                (Ok(()), Err(reason)) => tracing::warn!(%reason, "the {part} is unavailable"),
                (Err(_), Ok(())) => tracing::warn!("the {part} is available again"),
                _ => {}
            }
        }
    }
}

impl HealthCheck {
    /// A check of this client's lock service. It is [`readiness`](crate::lock::Admin::readiness), and also fails if
    /// the client's user may not write. On ZooKeeper, it detects neither a read-only ACL nor a full quota.
    pub fn new(locks: DistributedLock) -> Self {
        Self {
            locks,
            #[cfg(feature = "memory")]
            store: None,
            latest: Arc::default(),
        }
    }

    /// Also checks this store. The check does not keep it open.
    #[cfg(feature = "memory")]
    #[must_use]
    pub fn with_store(self, store: &Arc<dyn Store>) -> Self {
        Self { store: Some(Arc::downgrade(store)), latest: Arc::default(), ..self }
    }

    /// Runs a check, or waits for the one in progress. It continues if this future is dropped.
    pub async fn check(&self) -> Health {
        self.start().await
    }

    /// Updates the gauges before a scrape. It waits for at most 2 s; a slower check sets them later.
    pub async fn refresh_metrics(&self) {
        let _ = tokio::time::timeout(REFRESH_TIMEOUT, self.start()).await;
    }

    fn start(&self) -> Shared<BoxFuture<'static, Health>> {
        let mut latest = self.latest.lock();
        let before = match latest.as_ref().map(|check| (check, check.clone().now_or_never())) {
            Some((running, None)) => return running.clone(),
            Some((_, Some(health))) => health,
            None => Health::of(Ok(())),
        };
        let this = self.clone();
        let task = tokio::spawn(async move {
            let (locks, store) = join(this.check_locks(), this.check_store()).await;
            let Health { locks, nodes, node_problems, .. } = locks;
            let health = Health { locks, nodes, node_problems, ..store };
            health.log_changes(&before);
            health
        });
        let check = task.map(|ended| ended.unwrap_or_else(|error| Health::of(Err(error.to_string()))));
        latest.insert(Shared::new(check.boxed())).clone()
    }

    /// Fills in only the fields about the locks.
    async fn check_locks(&self) -> Health {
        let report = self.locks.admin().own_readiness().await;
        let result = if report.is_ready() {
            Ok(())
        } else {
            let errors = report
                .iter()
                .filter_map(|node| Some(format!("{}: {}", node.address, node.answer.as_ref().err()?)));
            Err(errors.chain(report.advice()).collect::<Vec<_>>().join("; "))
        };
        metered!(locks_checked(self.locks.backend_name(), result.is_ok()));
        let node_problems =
            report.iter().map(|node| (node.address.clone(), problem_of(&node.answer))).collect();
        Health { nodes: report.count(Result::is_ok), node_problems, ..Health::of(result) }
    }

    /// Fills in only the fields about the store.
    async fn check_store(&self) -> Health {
        let unchecked = Health::of(Ok(()));
        #[cfg(feature = "memory")]
        if let Some(store) = &self.store {
            let Some(store) = store.upgrade() else {
                return Health { store: Err("the store is closed".to_owned()), ..unchecked };
            };
            let mut imports = None;
            let mut store_is_read_only = false;
            let checking = async {
                store.ready().await.map_err(|error| error.with_causes())?;
                imports = unfinished_imports(&*store).await.ok().map(|imports| imports.len());
                store_is_read_only = store.is_read_only().await.unwrap_or(false);
                Ok(())
            };
            let result = in_time(checking).await;
            metered!(store_checked(result.is_ok(), imports));
            let unfinished_imports = imports.unwrap_or(0);
            return Health { store: result, unfinished_imports, store_is_read_only, ..unchecked };
        }
        unchecked
    }
}

fn problem_of(answer: &Result<Inspection, NodeError>) -> Option<String> {
    let node = match answer {
        Ok(node) => node,
        Err(error) => return Some(error.to_string()),
    };
    let reason = match (node.record.epoch, node.record.high) {
        (Some(_), _) => "it is in quarantine",
        (None, Some(_)) => "it has no vote",
        (None, None) => "it has no vote, because it is new or has lost its data",
    };
    node.rejoin_in.map(|_| reason.to_owned())
}

#[cfg(feature = "memory")]
async fn in_time(check: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    tokio::time::timeout(TIMEOUT, check).await.map_err(|_| format!("timed out after {TIMEOUT:?}"))?
}

impl fmt::Debug for HealthCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HealthCheck").field("locks", &self.locks).finish_non_exhaustive()
    }
}
