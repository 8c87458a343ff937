//! Locks that are places in a queue which a service keeps: what etcd, ZooKeeper and PostgreSQL
//! have in common.
//!
//! `Service` and `Contender` are what such a service can do; `driver` runs the state machine of one
//! acquisition ([`Campaign`](crate::proto::queue::Campaign)) over them; `endpoint` reads addresses,
//! `names` makes resources into paths. Nothing here knows which service it is. In tests `simulation`
//! runs all of that in virtual time, over a reference of such a service.
//!
//! The service decides who is first, and its own history gives the token, so there is no quorum to
//! count. What is the same as for Redlock, because no lease can do without it: the holder goes by
//! its own clock alone, from *before* the last request that the service has confirmed (`R3`), and
//! needs the token all the same (`R9`).

mod driver;
#[cfg(any(feature = "etcd", feature = "zookeeper"))]
pub(crate) mod endpoint;
#[cfg_attr(
    not(any(feature = "etcd", feature = "zookeeper")),
    allow(dead_code, reason = "PostgreSQL keeps labels in a column")
)]
pub(crate) mod names;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt, try_join_all};
use tokio_util::task::TaskTracker;

use self::driver::{Driver, Failed, Params, Running};
use super::{AcquireOptions, Wait};
use crate::backend::write_check::WriteCheck;
use crate::lease::LeaseHandle;
use crate::lease::clock::{Clock, Entropy};
use crate::lease::error::{AcquireError, ConfigError};
use crate::lease::recorder::Recorder;
use crate::lease::report::{NodeAnswer, NodeError, NodeReport, Report};
use crate::lease::{Capabilities, Inspection, Label};
use crate::proto::mutant::Mutants;
use crate::proto::queue::{AcquireFailure, Config, Enqueued, Liveness, WaitMode};
use crate::proto::retry::Backoff;
use crate::proto::semaphore::{Sighting, Size, Survey, permit_name, queue_name};
use crate::proto::{Drift, NodeId, Owner, Quorum, Timestamp, Ttl};

/// Pauses between tries of something that the service did not do. Short: a release that met silence
/// comes through within a second once the client has reconnected.
const RETRY: Backoff = Backoff { initial: Duration::from_millis(50), max: Duration::from_millis(500) };

/// How often a place is left at least, before one with a lease is left to its TTL; and so often more
/// that the TTL is over by then.
const LEAVE_ROUNDS: u32 = 12;

/// A watch costs a request, and most holds are short: they end before anybody could need it.
const WATCH_AFTER: Duration = Duration::from_millis(100);

/// What went wrong with a place.
#[derive(Debug)]
pub(crate) enum QueueError {
    /// It is provably gone: its lease or its session has ended, or somebody removed it.
    Gone,
    /// The service could not, or did not answer; what each endpoint said.
    Failed(Report),
}

/// What became of a renewal from outside.
#[derive(Debug)]
#[cfg_attr(
    not(all(any(feature = "etcd", feature = "postgres-no-provider"), feature = "zookeeper")),
    expect(dead_code, reason = "etcd and PostgreSQL let others do it, and ZooKeeper does not")
)]
pub(crate) enum ExtendOutcome {
    Done,
    /// This owner is not first, or not there.
    NotFirst,
    /// The place lives by the TTL of its grant, which is shorter.
    Shorter {
        granted: Duration,
    },
    /// Only the holder itself can do this.
    Impossible,
    Failed(NodeError),
}

/// A service that keeps queues.
pub(crate) trait Service: fmt::Debug + Send + Sync + 'static {
    /// One acquisition's place in one queue.
    type Contender: Contender;

    /// A contender that has not lined up yet; nothing is asked. `queue` is an encoded name.
    fn contender(&self, queue: &str, owner: Owner, ttl: Ttl) -> Self::Contender;

    /// The addresses given, without credentials.
    fn endpoints(&self) -> Vec<String>;

    /// Waits for at most `limit` for the name lookups, TLS and credentials that a first request needs, so that they
    /// count neither towards its timeout nor towards a lease's validity.
    fn connect(
        &self,
        _ttl: Option<Ttl>,
        _limit: Duration,
    ) -> impl Future<Output = Result<(), Report>> + Send {
        async { Ok(()) }
    }

    /// The queues that somebody stands in, by their encoded names, with who is first.
    fn list(&self) -> impl Future<Output = Result<Vec<(String, Inspection)>, NodeError>> + Send;

    /// Who is first in a queue.
    fn inspect(&self, queue: &str) -> impl Future<Output = Result<Inspection, NodeError>> + Send;

    /// Fails if the service answers reads but would refuse a new entry. Changes nothing.
    fn check_writable(&self, _queue: &str) -> impl Future<Output = Result<(), NodeError>> + Send {
        async { Ok(()) }
    }

    /// Removes an owner's place. Whether it was there.
    fn evict(&self, queue: &str, owner: Owner) -> impl Future<Output = Result<bool, NodeError>> + Send;

    /// Renews an owner's place at the head of a queue, if it may be expected to live for `ttl`
    /// then.
    fn prolong(&self, queue: &str, owner: Owner, ttl: Duration)
    -> impl Future<Output = ExtendOutcome> + Send;
}

/// One acquisition's place in a queue. Every call ends by itself within the timeout that the
/// service was made with, or within `limit` if that is shorter, except [`turn`](Self::turn) and
/// [`gone`](Self::gone).
pub(crate) trait Contender: Send + Sync + 'static {
    /// The name of the service.
    const SERVICE: &'static str;

    /// What keeps the place alive.
    const LIVENESS: Liveness;

    /// Lines up; `None` if it was [`WaitMode::OnlyIfFree`] and somebody is there.
    fn enter(
        &self,
        mode: WaitMode,
        limit: Duration,
    ) -> impl Future<Output = Result<Option<Enqueued>, QueueError>> + Send;

    /// Returns when nobody is before it any more. Dropping the future is harmless.
    fn turn(&self) -> impl Future<Output = Result<(), QueueError>> + Send;

    /// Writes at the place who holds it, for people. If it fails, nothing else does.
    fn sign(&self, label: &Label) -> impl Future<Output = ()> + Send;

    /// A sign of life that the service has confirmed.
    fn renew(&self, limit: Duration) -> impl Future<Output = Result<(), QueueError>> + Send;

    /// Returns when the place is provably gone, else never.
    fn gone(&self) -> impl Future<Output = ()> + Send;

    /// Gives the place up, whether or not it was ever taken. True if it was there. May be repeated.
    fn leave(&self) -> impl Future<Output = Result<bool, QueueError>> + Send;

    /// Clears up after the place was left: what is in nobody's way, and ends by itself if this
    /// fails.
    fn tidy(&self) -> impl Future<Output = ()> + Send;
}

/// What all acquisitions share.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) drift: Drift,
    pub(crate) prefix: String,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) capabilities: Capabilities,
    pub(crate) recorder: Option<Arc<dyn Recorder>>,
    /// None, as shipped.
    pub(crate) mutants: Mutants,
}

/// The lock on one service.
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

    /// Lines up, and waits for its turn for at most `wait`, if it may wait at all.
    pub(crate) async fn attempt(
        &self,
        options: &AcquireOptions,
        wait: Wait,
    ) -> Result<LeaseHandle, AcquireError> {
        let clock = Arc::clone(&self.settings.clock);
        let start = clock.now();
        let limit = match wait {
            Wait::AtMost(span) => span,
            Wait::No | Wait::ForEver => {
                options.deadline.map_or(Duration::MAX, |deadline| deadline.since(start))
            }
        };
        if let Err(report) = self.service.connect(Some(options.ttl), limit).await {
            let failed = Failed { reason: AcquireFailure::Unavailable, report };
            return Err(self.error(options, failed, clock.now().since(start)));
        }
        let owner = options.owner(self.settings.entropy.as_ref());
        let contender = self.service.contender(&self.queue(&options.resource), owner, options.ttl);
        let params = Params {
            resource: options.resource.clone(),
            owner,
            config: self.config(options, wait, start),
            clock: Arc::clone(&clock),
            recorder: self.settings.recorder.clone(),
            label: options.label.clone(),
        };
        let (driver, running) = Driver::start(contender, params);
        self.tasks.spawn(driver.run());
        let Running { commands, mut verdict, mut news } = running;
        let verdict = loop {
            tokio::select! {
                biased;
                verdict = &mut verdict => break verdict,
                Some(failed) = news.recv() => {
                    options.latest_error.set(self.error(options, failed, clock.now().since(start)));
                }
            }
        };
        match verdict {
            Ok(Ok(lease)) => Ok(LeaseHandle { lease, commands: Box::new(commands), releases: None }),
            Ok(Err(failed)) => Err(self.error(options, failed, clock.now().since(start))),
            Err(_) => Err(AcquireError::Shutdown),
        }
    }

    fn config(&self, options: &AcquireOptions, wait: Wait, start: Timestamp) -> Config {
        let rounds = options.ttl.as_duration().as_millis() / RETRY.max.as_millis();
        Config {
            wait: if wait == Wait::No { WaitMode::OnlyIfFree } else { WaitMode::Queue },
            until: match wait {
                Wait::AtMost(span) => Some(start + span),
                Wait::No | Wait::ForEver => None,
            },
            extend: options.extend,
            liveness: S::Contender::LIVENESS,
            drift: self.settings.drift,
            retry: RETRY,
            leave_rounds: LEAVE_ROUNDS.saturating_add(u32::try_from(rounds).unwrap_or(u32::MAX)),
            watch_after: WATCH_AFTER,
            mutants: self.settings.mutants,
        }
    }

    /// Waits until nothing is left to clear up.
    pub(crate) async fn drain(&self) {
        self.tasks.wait().await;
    }

    pub(crate) async fn inspect(&self, resource: &str) -> Report<Result<Inspection, NodeError>> {
        let answer = self.connected(self.service.inspect(&self.queue(resource))).await;
        Report::from_iter([NodeReport { node: NodeId::new(0), address: self.address(), answer }])
    }

    pub(crate) async fn inspect_for_writing(
        &self,
        resource: &str,
        check: WriteCheck,
    ) -> Report<Result<Inspection, NodeError>> {
        let mut seen = self.inspect(resource).await;
        if seen.is_ready()
            && let Err(error) = self.service.check_writable(&self.queue(resource)).await
            && (check == WriteCheck::User || !matches!(error, NodeError::Denied(_)))
        {
            seen.set(NodeId::new(0), Err(error));
        }
        seen
    }

    pub(crate) async fn survey_permits(&self, semaphore: &str, size: Size) -> Survey {
        let locks = (0..size.get()).map(|index| permit_name(semaphore, index)).chain([queue_name(semaphore)]);
        let read = |lock: String| async move {
            let holder = self.service.inspect(&self.queue(&lock)).await?.holder;
            let taken = |holder: String| Sighting::Taken(holder.parse().ok().and_then(Size::recorded));
            Ok::<_, NodeError>(holder.map_or(Sighting::Free, taken))
        };
        let mut survey = Survey::new(size, Quorum::of(1));
        if let Ok(sightings) = self.connected(try_join_all(locks.map(read))).await {
            survey.note(sightings);
        }
        survey
    }

    /// The locks that are held, with what is known of them.
    pub(crate) async fn list(&self) -> Report<Result<Vec<(String, Inspection)>, NodeError>> {
        let prefix = &self.settings.prefix;
        let ours = |(queue, seen): (String, Inspection)| {
            let name = names::decoded(&queue)?;
            Some((name.strip_prefix(prefix.as_str())?.to_owned(), seen))
        };
        let answer =
            self.connected(self.service.list()).await.map(|all| all.into_iter().filter_map(ours).collect());
        Report::from_iter([NodeReport { node: NodeId::new(0), address: self.address(), answer }])
    }

    pub(crate) async fn evict(&self, resource: &str, owner: Owner) -> Report {
        let done = self.connected(self.service.evict(&self.queue(resource), owner)).await;
        self.said(match done {
            Ok(true) => NodeAnswer::Released,
            Ok(false) => NodeAnswer::NotMine,
            Err(error) => NodeAnswer::Failed(error),
        })
    }

    pub(crate) async fn prolong(
        &self,
        resource: &str,
        owner: Owner,
        ttl: Ttl,
        backend: &'static str,
    ) -> Result<Report, ConfigError> {
        let asked = ttl.as_duration();
        let outcome = self.connected(self.service.prolong(&self.queue(resource), owner, asked).map(Ok)).await;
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
        Ok(self.said(answer))
    }

    /// The service as one address: it votes within itself.
    pub(crate) fn address(&self) -> String {
        self.service.endpoints().join(",")
    }

    async fn connected<T>(
        &self,
        request: impl Future<Output = Result<T, NodeError>>,
    ) -> Result<T, NodeError> {
        self.service.connect(None, Duration::MAX).await.map_err(first_error)?;
        request.await
    }

    fn queue(&self, resource: &str) -> String {
        names::encoded(&format!("{}{resource}", self.settings.prefix))
    }

    fn said(&self, answer: NodeAnswer) -> Report {
        Report::from_iter([NodeReport { node: NodeId::new(0), address: self.address(), answer }])
    }

    fn error(&self, options: &AcquireOptions, failed: Failed, waited: Duration) -> AcquireError {
        let resource = options.resource.clone();
        let quorum = Quorum::of(self.service.endpoints().len());
        let (needed, nodes, attempts) = (quorum.needed(), quorum.nodes(), 1);
        let Failed { reason, report } = failed;
        match reason {
            AcquireFailure::Contended => {
                let report = self.said(NodeAnswer::Taken { remaining: None });
                AcquireError::Contended { resource, waited, attempts, report }
            }
            AcquireFailure::PlaceLost => AcquireError::PlaceLost { resource, waited },
            AcquireFailure::Unavailable if is_lasting(&report) => {
                AcquireError::Unusable { resource, needed, nodes, report }
            }
            AcquireFailure::Unavailable => {
                AcquireError::NoQuorum { resource, needed, nodes, waited, attempts, report }
            }
            AcquireFailure::ValidityExhausted { granted, margin } => AcquireError::ValidityExhausted {
                resource,
                ttl: granted,
                elapsed: waited,
                drift: margin,
                report: self.said(NodeAnswer::Silent),
            },
            AcquireFailure::GivenUp => AcquireError::Shutdown,
        }
    }
}

/// One member that refuses for good speaks for all: they share one state. But an encrypted connection
/// is between this client and each of them.
fn is_lasting(report: &Report) -> bool {
    let is_tls = |answer: &NodeAnswer| matches!(answer, NodeAnswer::Failed(NodeError::Tls(_)));
    let refuses = |answer: &NodeAnswer| matches!(answer, NodeAnswer::Failed(error) if error.is_permanent());
    report.count(|answer| refuses(answer) && !is_tls(answer)) > 0
        || (!report.is_empty() && report.count(is_tls) == report.len())
}

pub(crate) fn first_error(report: Report) -> NodeError {
    let said = report.into_iter().find_map(|said| match said.answer {
        NodeAnswer::Failed(error) => Some(error),
        _ => None,
    });
    said.unwrap_or_else(|| NodeError::NoAnswer("no member has answered".to_owned()))
}
