//! Acquiring and inspecting locks on behalf of a client.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use redfence::lock::error::{AcquireError, ConfigError, ExtendError};
use redfence::lock::report::{NodeError, NodeReport};
use redfence::lock::{Inspection, Label, LockGuard, LockRequest, LockState, Overview, PortableLease};
use redfence_proto::Ttl;
use redfence_proto::primitives::rwlock::parse_reader;
use redfence_proto::primitives::semaphore::{parse_permit, queue_name};
use tokio::sync::OwnedSemaphorePermit;

use super::Service;
use super::client::{Client, Forbidden, Right};
use super::leases::{LeaseOptions, LocalLease, Renewal};

/// The longest description of a holder.
pub(crate) const MAX_LABEL_BYTES: usize = 4096;

/// The longest maximum hold that the library accepts.
const MAX_LIBRARY_HOLD: Duration = Duration::from_hours(24 * 365);

/// A lock that a client may acquire and inspect.
pub(crate) struct LockTarget<'a> {
    pub(crate) service: &'a Service,
    pub(crate) client: &'a Client,
    pub(crate) name: &'a str,
    pub(crate) kind: LeaseKind,
}

/// The kind of lease. The name of every underlying lock begins with a requested name, so the client's right
/// for the requested names covers them all.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum LeaseKind {
    Lock,
    /// One permit of a semaphore of this size.
    Permit(u32),
    Read,
    Write,
    /// A term of an election. The holder's description is the published value.
    Leader,
    /// All of these locks. The target's name is the first.
    All(BTreeSet<String>),
}

impl LeaseKind {
    /// Whether the acquisition holds one lock while it waits for another.
    pub(crate) fn holds_while_waiting(&self) -> bool {
        matches!(self, Self::Read | Self::Write | Self::All(_))
    }

    /// The library has no portable read or write lease.
    pub(crate) fn is_portable(&self) -> bool {
        !matches!(self, Self::Read | Self::Write)
    }
}

/// Applies a client's options to any of the library's request types. With heartbeats, the library's maximum
/// hold bounds only a lock that is held during the wait for another.
macro_rules! with_options {
    ($request:expr, $options:expr, $wait:expr) => {{
        let request = $request.ttl($options.ttl).timeout($wait).label(&$options.holder);
        match $options.renewal {
            Renewal::Heartbeat => {
                request.auto_extend(false).max_hold($options.max_hold.min(MAX_LIBRARY_HOLD))
            }
            Renewal::Automatic => request.max_hold($options.max_hold),
        }
    }};
}

/// Why no lease was granted.
#[derive(Debug)]
pub(crate) enum NotAcquired {
    /// The server is at its limit of held and pending leases.
    TooManyLeases,
    /// The server is shutting down.
    Stopping,
    /// The description of the holder exceeds [`MAX_LABEL_BYTES`].
    LabelTooLong,
    Lock(AcquireError),
}

/// Each node's view of a lock.
type NodeViews = Vec<NodeReport<Result<Inspection, NodeError>>>;

impl Service {
    pub(crate) fn lock_target<'a>(
        &'a self,
        client: &'a Client,
        name: &'a str,
    ) -> Result<LockTarget<'a>, Forbidden> {
        client.require_for_lock(Right::Lock, name)?;
        Ok(LockTarget { service: self, client, name, kind: LeaseKind::Lock })
    }

    /// The locks of the readers of `name`, whose own state is `overview`. The caller checks the client's
    /// rights.
    pub(crate) async fn readers(&self, name: &str, overview: &Overview) -> Vec<String> {
        // Do not look for readers of a reader's lock or of a permit, because clients inspect those in bulk.
        if overview.state == LockState::Unknown || parse_reader(name).or(parse_permit(name)).is_some() {
            return Vec::new();
        }
        // A name that is too long for a read-write lock has no readers.
        Box::pin(self.locks.readers(name)).await.map(|readers| readers.locks().to_vec()).unwrap_or_default()
    }

    /// Several locks, if the client may acquire each of them.
    pub(crate) fn batch_target<'a>(
        &'a self,
        client: &'a Client,
        names: &'a BTreeSet<String>,
    ) -> Result<LockTarget<'a>, Forbidden> {
        names.iter().try_for_each(|name| client.require_for_lock(Right::Lock, name))?;
        let name = names.first().map_or("", String::as_str);
        Ok(LockTarget { service: self, client, name, kind: LeaseKind::All(names.clone()) })
    }
}

impl LockTarget<'_> {
    /// Acquires the lock within `wait` and registers the lease. Dropping the future ends the wait.
    pub(crate) async fn acquire(
        &self,
        options: LeaseOptions,
        wait: Duration,
    ) -> Result<Arc<LocalLease>, NotAcquired> {
        let mut permit = self.take_permits(&options.holder)?;
        let locks = &self.service.locks;
        let mut barrier = None;
        let guard = match self.kind {
            LeaseKind::Read => {
                let request = with_options!(locks.read(self.name), options, wait);
                let reader = self.wait_for(&options, Box::pin(request.acquire())).await?;
                barrier = reader.barrier().cloned();
                reader.into_inner()
            }
            LeaseKind::Write => {
                let request = with_options!(locks.write(self.name), options, wait);
                self.wait_for(&options, Box::pin(request.acquire())).await?.into_inner()
            }
            _ => self.wait_for(&options, Box::pin(self.request(&options, wait)?.acquire())).await?,
        };
        let options = self.with_granted_ttl(options, &guard).await;
        let permit = permit.pop().ok_or(NotAcquired::TooManyLeases)?;
        Ok(self.service.leases.keep(guard, barrier, self.client.clone(), options, permit))
    }

    /// Like [`acquire`](Self::acquire), with one lease for each lock.
    pub(crate) async fn acquire_each(
        &self,
        mut options: LeaseOptions,
        wait: Duration,
    ) -> Result<Vec<Arc<LocalLease>>, NotAcquired> {
        let LeaseKind::All(names) = &self.kind else { return Ok(vec![self.acquire(options, wait).await?]) };
        let permits = self.take_permits(&options.holder)?;
        let request = with_options!(self.service.locks.lock_all(names), options, wait);
        let guards = self.wait_for(&options, Box::pin(request.acquire())).await?.into_guards();
        if let Some(guard) = guards.first() {
            options = self.with_granted_ttl(options, guard).await;
        }
        let keep = |(guard, permit)| {
            self.service.leases.keep(guard, None, self.client.clone(), options.clone(), permit)
        };
        Ok(guards.into_iter().zip(permits).map(keep).collect())
    }

    /// Acquires leases that other servers can continue, each with its share of the limit.
    pub(crate) async fn acquire_portable(
        &self,
        options: &LeaseOptions,
        wait: Duration,
    ) -> Result<Vec<(PortableLease, OwnedSemaphorePermit)>, NotAcquired> {
        let permits = self.take_permits(&options.holder)?;
        let leases = match &self.kind {
            LeaseKind::All(names) => {
                let request = with_options!(self.service.locks.lock_all(names), options, wait);
                self.wait_for(options, Box::pin(request.acquire_portable())).await?
            }
            _ => {
                vec![self.wait_for(options, Box::pin(self.request(options, wait)?.acquire_portable())).await?]
            }
        };
        Ok(leases.into_iter().zip(permits).collect())
    }

    fn request(&self, options: &LeaseOptions, wait: Duration) -> Result<LockRequest, NotAcquired> {
        let locks = &self.service.locks;
        let request = match self.kind {
            LeaseKind::Lock => Ok(locks.lock(self.name)),
            LeaseKind::Permit(permits) => Ok(locks.semaphore(self.name, permits)),
            LeaseKind::Leader => locks.election(self.name).request(&options.holder),
            LeaseKind::Read | LeaseKind::Write | LeaseKind::All(_) => {
                Err(ConfigError::Unsupported { what: "this kind of lease", backend: locks.backend_name() })
            }
        };
        Ok(with_options!(request.map_err(|error| NotAcquired::Lock(error.into()))?, options, wait))
    }

    /// The options with the TTL that the back end granted.
    async fn with_granted_ttl(&self, mut options: LeaseOptions, guard: &LockGuard) -> LeaseOptions {
        if self.service.locks.capabilities().fixed_ttl
            && let Some(granted) = fixed_ttl(guard).await
        {
            options.ttl = options.ttl.min(granted);
        }
        options
    }

    /// Checks the length of the label, and takes one `--max-leases` permit for each lease.
    fn take_permits(&self, holder: &str) -> Result<Vec<OwnedSemaphorePermit>, NotAcquired> {
        let (agent, purpose) = Label::split(holder);
        if purpose.len().max(agent.map_or(0, str::len)) > MAX_LABEL_BYTES {
            return Err(NotAcquired::LabelTooLong);
        }
        let count = if let LeaseKind::All(names) = &self.kind { names.len() } else { 1 };
        let permit = |_| self.service.lease_permit().ok_or(NotAcquired::TooManyLeases);
        (0..count).map(permit).collect()
    }

    /// The locks in whose wait lists this request can be.
    fn awaited_locks(&self) -> Vec<String> {
        match &self.kind {
            LeaseKind::All(names) => names.iter().cloned().collect(),
            LeaseKind::Permit(_) => vec![queue_name(self.name)],
            _ => vec![self.name.to_owned()],
        }
    }

    /// Shows the request to operators while it waits. A shutdown ends the wait.
    async fn wait_for<T>(
        &self,
        options: &LeaseOptions,
        acquiring: impl Future<Output = Result<T, AcquireError>>,
    ) -> Result<T, NotAcquired> {
        let may_hold = self.kind.holds_while_waiting() || matches!(self.kind, LeaseKind::Permit(_));
        let acquiring =
            self.service.waiters.list_during(|| self.awaited_locks(), &options.holder, may_hold, acquiring);
        tokio::select! {
            biased;
            acquired = acquiring => acquired.map_err(NotAcquired::Lock),
            () = self.service.stop.cancelled() => Err(NotAcquired::Stopping),
        }
    }

    /// The state of the lock, overall and on each node.
    pub(crate) async fn inspect(&self) -> Result<(Overview, NodeViews), ConfigError> {
        let nodes = self.service.locks.inspect(self.name).await?;
        let mut overview = Overview::of(&nodes, self.service.locks.quorum());
        self.service.heirs.name_holder(&mut overview);
        Ok((overview, nodes.into_iter().collect()))
    }

    /// The holder's label. The nodes are asked unless this process holds the lock.
    pub(crate) async fn holder(&self) -> Option<String> {
        if matches!(self.kind, LeaseKind::Permit(_)) {
            return None;
        }
        if let Some(holder) = self.service.leases.holder(self.name) {
            return Some(holder);
        }
        let (overview, _) = self.inspect().await.ok()?;
        overview.label.map(|label| label.text)
    }
}

/// The fields `agent` and `holder` of a response.
pub(crate) fn agent_and_holder(label: Option<&str>) -> (Option<String>, Option<String>) {
    let (agent, holder) = label.map(Label::split).unzip();
    (agent.flatten().map(str::to_owned), holder.map(str::to_owned))
}

/// Finds the TTL that the back end granted, which ZooKeeper limits to its longest session timeout. It asks
/// for the longest possible extension: the library refuses that without a request, and its error has the
/// granted TTL.
async fn fixed_ttl(guard: &LockGuard) -> Option<Duration> {
    match guard.extend(Ttl::MAX.as_duration()).await {
        Err(ExtendError::Config(ConfigError::TtlFixed { granted, .. })) => Some(granted),
        _ => None,
    }
}
