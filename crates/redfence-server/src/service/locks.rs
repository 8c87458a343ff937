//! Acquiring and inspecting locks on behalf of a client.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use redfence::lock::error::{AcquireError, ConfigError, ExtendError};
use redfence::lock::report::{NodeError, NodeReport};
use redfence::lock::{Inspection, Label, LockGuard, LockRequest, LockState, Overview, PortableLease};
use redfence::proto::Ttl;
use redfence::proto::rwlock::parse_reader;
use redfence::proto::semaphore::parse_permit;
use tokio::sync::OwnedSemaphorePermit;

use super::Service;
use super::client::{Client, Forbidden, Right};
use super::leases::{Held, Renewal, Terms};

/// The longest description of a holder.
pub(crate) const MAX_NOTE_BYTES: usize = 4096;

/// The longest maximum hold that the library accepts.
const YEAR: Duration = Duration::from_hours(24 * 365);

/// A lock that a client may acquire and inspect.
pub(crate) struct Resource<'a> {
    pub(crate) service: &'a Service,
    pub(crate) client: &'a Client,
    pub(crate) name: &'a str,
    pub(crate) kind: Kind,
}

/// What is acquired under a name. Every lock that it uses begins with a name that was checked.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Kind {
    Lock,
    /// One permit of a semaphore of this size.
    Permit(u32),
    Read,
    Write,
    /// A term of an election. The holder's description is the published value.
    Leader,
    /// All of these locks. The resource's name is the first.
    All(BTreeSet<String>),
}

impl Kind {
    /// Whether the acquisition holds one lock while it waits for another.
    pub(crate) fn holds_while_waiting(&self) -> bool {
        matches!(self, Self::Read | Self::Write | Self::All(_))
    }

    /// The library has no portable read or write lease.
    pub(crate) fn is_portable(&self) -> bool {
        !matches!(self, Self::Read | Self::Write)
    }
}

/// Applies a client's terms to any of the library's request types. With heartbeats, the library's maximum hold
/// bounds only a lock that is held during the wait for another.
macro_rules! on_terms {
    ($request:expr, $terms:expr, $wait:expr) => {{
        let request = $request.ttl($terms.ttl).timeout($wait).label(&$terms.holder);
        match $terms.renewal {
            Renewal::Heartbeat => request.auto_extend(false).max_hold($terms.max_hold.min(YEAR)),
            Renewal::Automatic => request.auto_extend(true).max_hold($terms.max_hold),
        }
    }};
}

/// Why no lease was granted.
#[derive(Debug)]
pub(crate) enum NotAcquired {
    /// The server is at its limit of held and pending leases.
    Full,
    /// The server is shutting down.
    Stopping,
    /// The description of the holder exceeds [`MAX_NOTE_BYTES`].
    LongNote,
    Lock(AcquireError),
}

/// Each node's view of a lock.
type NodeViews = Vec<NodeReport<Result<Inspection, NodeError>>>;

impl Service {
    pub(crate) fn resource<'a>(
        &'a self,
        client: &'a Client,
        name: &'a str,
    ) -> Result<Resource<'a>, Forbidden> {
        client.may_use_lock(Right::Lock, name)?;
        Ok(Resource { service: self, client, name, kind: Kind::Lock })
    }

    /// The locks of the readers of `name`, whose own state is `seen`. The caller checks the client's rights.
    pub(crate) async fn readers(&self, name: &str, seen: &Overview) -> Vec<String> {
        // Clients inspect slots and permits in bulk.
        if seen.state == LockState::Unknown || parse_reader(name).or(parse_permit(name)).is_some() {
            return Vec::new();
        }
        // A name that is too long for a read-write lock has no readers.
        Box::pin(self.locks.readers(name)).await.map(|readers| readers.locks().to_vec()).unwrap_or_default()
    }

    /// Several locks, if the client may acquire each of them.
    pub(crate) fn resources<'a>(
        &'a self,
        client: &'a Client,
        names: &'a BTreeSet<String>,
    ) -> Result<Resource<'a>, Forbidden> {
        names.iter().try_for_each(|name| client.may_use_lock(Right::Lock, name))?;
        let name = names.first().map_or("", String::as_str);
        Ok(Resource { service: self, client, name, kind: Kind::All(names.clone()) })
    }
}

impl Resource<'_> {
    /// Acquires the lock within `wait` and registers the lease. Dropping the future ends the wait.
    pub(crate) async fn acquire(&self, terms: Terms, wait: Duration) -> Result<Arc<Held>, NotAcquired> {
        let mut place = self.places(&terms.holder)?;
        let locks = &self.service.locks;
        let mut barrier = None;
        let guard = match self.kind {
            Kind::Read => {
                let request = on_terms!(locks.read(self.name), terms, wait);
                let reader = self.unless_stopping(Box::pin(request.acquire())).await?;
                barrier = reader.barrier().cloned();
                reader.into_inner()
            }
            Kind::Write => {
                let request = on_terms!(locks.write(self.name), terms, wait);
                self.unless_stopping(Box::pin(request.acquire())).await?.into_inner()
            }
            _ => self.unless_stopping(Box::pin(self.request(&terms, wait)?.acquire())).await?,
        };
        let terms = self.granted(terms, &guard).await;
        let place = place.pop().ok_or(NotAcquired::Full)?;
        Ok(self.service.leases.keep(guard, barrier, self.client.clone(), terms, place))
    }

    /// Like [`acquire`](Self::acquire), with one lease for each lock.
    pub(crate) async fn acquire_each(
        &self,
        mut terms: Terms,
        wait: Duration,
    ) -> Result<Vec<Arc<Held>>, NotAcquired> {
        let Kind::All(names) = &self.kind else { return Ok(vec![self.acquire(terms, wait).await?]) };
        let places = self.places(&terms.holder)?;
        let request = on_terms!(self.service.locks.lock_all(names), terms, wait);
        let guards = self.unless_stopping(Box::pin(request.acquire())).await?.into_guards();
        if let Some(guard) = guards.first() {
            terms = self.granted(terms, guard).await;
        }
        let keep =
            |(guard, place)| self.service.leases.keep(guard, None, self.client.clone(), terms.clone(), place);
        Ok(guards.into_iter().zip(places).map(keep).collect())
    }

    /// Acquires leases that other servers can continue, each with its share of the limit.
    pub(crate) async fn acquire_portable(
        &self,
        terms: &Terms,
        wait: Duration,
    ) -> Result<Vec<(PortableLease, OwnedSemaphorePermit)>, NotAcquired> {
        let places = self.places(&terms.holder)?;
        let leases = match &self.kind {
            Kind::All(names) => {
                let request = on_terms!(self.service.locks.lock_all(names), terms, wait);
                self.unless_stopping(Box::pin(request.acquire_portable())).await?
            }
            _ => vec![self.unless_stopping(Box::pin(self.request(terms, wait)?.acquire_portable())).await?],
        };
        Ok(leases.into_iter().zip(places).collect())
    }

    fn request(&self, terms: &Terms, wait: Duration) -> Result<LockRequest, NotAcquired> {
        let locks = &self.service.locks;
        let request = match self.kind {
            Kind::Lock => Ok(locks.lock(self.name)),
            Kind::Permit(permits) => Ok(locks.semaphore(self.name, permits)),
            Kind::Leader => locks.election(self.name).request(&terms.holder),
            Kind::Read | Kind::Write | Kind::All(_) => {
                Err(ConfigError::Unsupported { what: "this kind of lease", backend: locks.backend_name() })
            }
        };
        Ok(on_terms!(request.map_err(|error| NotAcquired::Lock(error.into()))?, terms, wait))
    }

    /// The terms with the TTL that the back end granted.
    async fn granted(&self, mut terms: Terms, guard: &LockGuard) -> Terms {
        if self.service.locks.capabilities().fixed_ttl
            && let Some(granted) = fixed_ttl(guard).await
        {
            terms.ttl = terms.ttl.min(granted);
        }
        terms
    }

    /// One share of the limit for each lease.
    fn places(&self, holder: &str) -> Result<Vec<OwnedSemaphorePermit>, NotAcquired> {
        let (agent, note) = Label::split(holder);
        if note.len().max(agent.map_or(0, str::len)) > MAX_NOTE_BYTES {
            return Err(NotAcquired::LongNote);
        }
        let count = if let Kind::All(names) = &self.kind { names.len() } else { 1 };
        let place = |_| Arc::clone(&self.service.places).try_acquire_owned().map_err(|_| NotAcquired::Full);
        (0..count).map(place).collect()
    }

    async fn unless_stopping<T>(
        &self,
        acquiring: impl Future<Output = Result<T, AcquireError>>,
    ) -> Result<T, NotAcquired> {
        tokio::select! {
            biased;
            acquired = acquiring => acquired.map_err(NotAcquired::Lock),
            () = self.service.stop.cancelled() => Err(NotAcquired::Stopping),
        }
    }

    /// The state of the lock, overall and on each node.
    pub(crate) async fn inspect(&self) -> Result<(Overview, NodeViews), ConfigError> {
        let seen = self.service.locks.inspect(self.name).await?;
        Ok((Overview::of(&seen, self.service.locks.quorum()), seen.into_iter().collect()))
    }

    /// The holder's label. The nodes are asked unless this process holds the lock.
    pub(crate) async fn holder(&self) -> Option<String> {
        if matches!(self.kind, Kind::Permit(_)) {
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

/// The TTL that the service granted: ZooKeeper limits it to its longest session. An extension beyond it
/// is refused without a request.
async fn fixed_ttl(guard: &LockGuard) -> Option<Duration> {
    match guard.extend(Ttl::MAX.as_duration()).await {
        Err(ExtendError::Config(ConfigError::TtlFixed { granted, .. })) => Some(granted),
        _ => None,
    }
}
