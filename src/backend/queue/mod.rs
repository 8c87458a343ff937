//! Locks as entries in a queue that a service keeps: the code that etcd, ZooKeeper and PostgreSQL share.
//!
//! The service orders the entries and supplies the token, so there is no quorum to count. But a holder that
//! is cut off cannot learn that its entry has expired. As on Redis, it therefore counts validity on its own
//! clock, from *before* the last request that the service confirmed (`R3`), and still needs the token (`R9`).
//!
//! Each back end implements the traits in `service`. `driver` runs the state machine of one acquisition
//! ([`QueuedAcquisition`](crate::proto::queue::QueuedAcquisition)) over them. `endpoint` parses addresses,
//! and `names` encodes lock names. `simulation` tests the driver in virtual time, against a specification of
//! such a service.

mod driver;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
pub(crate) mod endpoint;
#[cfg_attr(
    not(any(feature = "etcd", feature = "zookeeper")),
    allow(dead_code, reason = "PostgreSQL keeps labels in a column")
)]
pub(crate) mod names;
mod service;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt, try_join_all};
use tokio_util::task::TaskTracker;

use self::driver::{AcquisitionHandle, AcquisitionParams, Driver, Failed};
use self::service::is_permanent_failure;
pub(crate) use self::service::{Contender, ExtendOutcome, QueueError, Service, first_error};
use super::{AcquireOptions, Wait};
use crate::backend::write_check::WriteCheck;
use crate::lease::clock::{Clock, Entropy};
use crate::lease::error::{AcquireError, ConfigError};
use crate::lease::recorder::Recorder;
use crate::lease::report::{NodeAnswer, NodeError, NodeReport, Report};
use crate::lease::{Capabilities, Inspection, LeaseHandle};
use crate::proto::mutant::Mutants;
use crate::proto::primitives::semaphore::{Sighting, Size, Survey, permit_name, queue_name};
use crate::proto::queue::{AcquireFailure, Config, WaitMode};
use crate::proto::wait::retry::Backoff;
use crate::proto::{Drift, NodeId, Owner, Quorum, Timestamp, Ttl};

/// The backoff for failed requests. It is short, so that an unanswered release succeeds within a second of
/// reconnecting.
const RETRY_BACKOFF: Backoff =
    Backoff { initial: Duration::from_millis(50), max: Duration::from_millis(500) };

/// The attempts to remove an entry that has its own lease, in addition to those that fit into its TTL. After
/// that, the entry is left to expire.
const LEAVE_ROUNDS: u32 = 12;

/// How long a lock is held before its entry is watched. A watch costs a request, and most holds end sooner.
const WATCH_AFTER: Duration = Duration::from_millis(100);

/// The settings that all acquisitions share.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) drift: Drift,
    pub(crate) prefix: String,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) capabilities: Capabilities,
    pub(crate) recorder: Option<Arc<dyn Recorder>>,
    /// Deliberate protocol defects for tests. Empty in a release.
    pub(crate) mutants: Mutants,
}

/// A lock back end on one queue service.
#[derive(Debug)]
pub(crate) struct Queue<S> {
    pub(crate) settings: Settings,
    pub(crate) service: S,
    tasks: TaskTracker,
}

impl<S: Service> Queue<S> {
    pub(crate) fn new(service: S, settings: Settings) -> Self {
        let tasks = TaskTracker::new();
        tasks.close();
        Self { settings, service, tasks }
    }

    /// Joins the queue, and waits for the lock as long as `wait` allows.
    pub(crate) async fn attempt(
        &self,
        options: &AcquireOptions,
        wait: Wait,
    ) -> Result<LeaseHandle, AcquireError> {
        let clock = Arc::clone(&self.settings.clock);
        let start = clock.now();
        let limit = match wait {
            Wait::AtMost(span) => span,
            Wait::No | Wait::Forever => {
                options.deadline.map_or(Duration::MAX, |deadline| deadline.since(start))
            }
        };
        if let Err(report) = self.service.connect(Some(options.ttl), limit).await {
            let failed = Failed { reason: AcquireFailure::Unavailable, report };
            return Err(self.error(options, failed, clock.now().since(start)));
        }
        let owner = options.owner(self.settings.entropy.as_ref());
        let contender = self.service.contender(&self.queue(&options.lock_name), owner, options.ttl);
        let params = AcquisitionParams {
            lock_name: options.lock_name.clone(),
            owner,
            config: self.config(options, wait, start),
            clock: Arc::clone(&clock),
            recorder: self.settings.recorder.clone(),
            label: options.label.clone(),
        };
        let (driver, running) = Driver::start(contender, params);
        self.tasks.spawn(driver.run());
        let AcquisitionHandle { commands, mut result, mut progress } = running;
        let result = loop {
            tokio::select! {
                biased;
                result = &mut result => break result,
                Some(failed) = progress.recv() => {
                    options.latest_error.set(self.error(options, failed, clock.now().since(start)));
                }
            }
        };
        match result {
            Ok(Ok(lease)) => Ok(LeaseHandle { lease, commands: Box::new(commands), releases: None }),
            Ok(Err(failed)) => Err(self.error(options, failed, clock.now().since(start))),
            Err(_) => Err(AcquireError::Shutdown),
        }
    }

    fn config(&self, options: &AcquireOptions, wait: Wait, start: Timestamp) -> Config {
        let rounds = options.ttl.as_duration().as_millis() / RETRY_BACKOFF.max.as_millis();
        Config {
            wait: if wait == Wait::No { WaitMode::OnlyIfFree } else { WaitMode::Queue },
            until: match wait {
                Wait::AtMost(span) => Some(start + span),
                Wait::No | Wait::Forever => None,
            },
            extend: options.extend,
            liveness: S::Contender::LIVENESS,
            drift: self.settings.drift,
            retry: RETRY_BACKOFF,
            leave_rounds: LEAVE_ROUNDS.saturating_add(u32::try_from(rounds).unwrap_or(u32::MAX)),
            watch_after: WATCH_AFTER,
            mutants: self.settings.mutants,
        }
    }

    /// Waits until all acquisitions have finished their cleanup.
    pub(crate) async fn drain(&self) {
        self.tasks.wait().await;
    }

    pub(crate) async fn inspect(
        &self,
        lock_name: &str,
        patience: Duration,
    ) -> Report<Result<Inspection, NodeError>> {
        let answer = self.after_connecting(self.service.inspect(&self.queue(lock_name), patience)).await;
        Report::from_iter([NodeReport { node: NodeId::new(0), address: self.address(), answer }])
    }

    pub(crate) async fn inspect_for_writing(
        &self,
        lock_name: &str,
        check: WriteCheck,
    ) -> Report<Result<Inspection, NodeError>> {
        let mut inspection = self.inspect(lock_name, Duration::ZERO).await;
        if inspection.is_ready()
            && let Err(error) = self.service.check_writable(&self.queue(lock_name)).await
            && (check == WriteCheck::User || !matches!(error, NodeError::Denied(_)))
        {
            inspection.set(NodeId::new(0), Err(error));
        }
        inspection
    }

    pub(crate) async fn survey_permits(&self, semaphore: &str, size: Size) -> Survey {
        let locks = (0..size.get()).map(|index| permit_name(semaphore, index)).chain([queue_name(semaphore)]);
        let read = |lock: String| async move {
            let holder = self.service.inspect(&self.queue(&lock), Duration::ZERO).await?.holder;
            let taken = |holder: String| Sighting::Taken(holder.parse().ok().and_then(Size::recorded));
            Ok::<_, NodeError>(holder.map_or(Sighting::Free, taken))
        };
        let mut survey = Survey::new(size, Quorum::of(1));
        if let Ok(sightings) = self.after_connecting(try_join_all(locks.map(read))).await {
            survey.note(sightings);
        }
        survey
    }

    /// Lists the held locks under this client's prefix.
    pub(crate) async fn list(&self) -> Report<Result<Vec<(String, Inspection)>, NodeError>> {
        let prefix = &self.settings.prefix;
        let under_prefix = |(queue, inspection): (String, Inspection)| {
            let name = names::decoded(&queue)?;
            Some((name.strip_prefix(prefix.as_str())?.to_owned(), inspection))
        };
        let answer = self
            .after_connecting(self.service.list())
            .await
            .map(|all| all.into_iter().filter_map(under_prefix).collect());
        Report::from_iter([NodeReport { node: NodeId::new(0), address: self.address(), answer }])
    }

    pub(crate) async fn evict(&self, lock_name: &str, owner: Owner) -> Report {
        let done = self.after_connecting(self.service.evict(&self.queue(lock_name), owner)).await;
        self.single_report(match done {
            Ok(true) => NodeAnswer::Released,
            Ok(false) => NodeAnswer::NotMine,
            Err(error) => NodeAnswer::Failed(error),
        })
    }

    pub(crate) async fn prolong(
        &self,
        lock_name: &str,
        owner: Owner,
        ttl: Ttl,
        backend: &'static str,
    ) -> Result<Report, ConfigError> {
        let asked = ttl.as_duration();
        let outcome =
            self.after_connecting(self.service.prolong(&self.queue(lock_name), owner, ttl).map(Ok)).await;
        let answer = match outcome.unwrap_or_else(ExtendOutcome::Failed) {
            ExtendOutcome::Done => NodeAnswer::Extended,
            ExtendOutcome::NotFirst => NodeAnswer::NotMine,
            ExtendOutcome::Failed(error) => NodeAnswer::Failed(error),
            ExtendOutcome::Shorter { granted } => return Err(ConfigError::TtlFixed { asked, granted }),
            ExtendOutcome::Impossible => {
                let what = "extending a lock from outside its holder";
                return Err(ConfigError::Unsupported { what, backend });
            }
        };
        Ok(self.single_report(answer))
    }

    /// All endpoints as one address. The service reaches agreement internally, so reports show it as one
    /// node.
    pub(crate) fn address(&self) -> String {
        self.service.endpoints().join(",")
    }

    async fn after_connecting<T>(
        &self,
        request: impl Future<Output = Result<T, NodeError>>,
    ) -> Result<T, NodeError> {
        self.service.connect(None, Duration::MAX).await.map_err(first_error)?;
        request.await
    }

    fn queue(&self, lock_name: &str) -> String {
        names::encoded(&format!("{}{lock_name}", self.settings.prefix))
    }

    fn single_report(&self, answer: NodeAnswer) -> Report {
        Report::from_iter([NodeReport { node: NodeId::new(0), address: self.address(), answer }])
    }

    fn error(&self, options: &AcquireOptions, failed: Failed, waited: Duration) -> AcquireError {
        let lock_name = options.lock_name.clone();
        let quorum = Quorum::of(self.service.endpoints().len());
        let needed = quorum.needed();
        let nodes = quorum.nodes();
        let attempts = 1;
        let Failed { reason, report } = failed;
        match reason {
            AcquireFailure::Contended => {
                let report = self.single_report(NodeAnswer::Taken { remaining: None });
                AcquireError::Contended { resource: lock_name, waited, attempts, report }
            }
            AcquireFailure::PlaceLost => AcquireError::PlaceLost { resource: lock_name, waited },
            AcquireFailure::Unavailable if is_permanent_failure(&report) => {
                AcquireError::Unusable { resource: lock_name, needed, nodes, report }
            }
            AcquireFailure::Unavailable => {
                AcquireError::NoQuorum { resource: lock_name, needed, nodes, waited, attempts, report }
            }
            AcquireFailure::ValidityExhausted { granted, margin } => AcquireError::ValidityExhausted {
                resource: lock_name,
                ttl: granted,
                elapsed: waited,
                drift: margin,
                report: self.single_report(NodeAnswer::Silent),
            },
            AcquireFailure::GivenUp => AcquireError::Shutdown,
        }
    }
}
