//! Acquires several locks at once (`R23`), by running the [`Chain`] state machine.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all, select_all};

use super::held::{HeldLocks, lost};
use super::request::{Deadline, Request};
use crate::lease::DriverLease;
use crate::lease::error::{AcquireError, ConfigError, ExtendError};
use crate::lock::{DistributedLock, Lease, LockGuard, LostReason, PortableLease, ReleaseReport, RunError};
use crate::proto::FencingToken;
use crate::proto::memory::Fence;
use crate::proto::primitives::several::{Chain, Step, ended, is_long_wait, order};

/// The maximum number of locks to try at once, which limits the work that one refusal wastes.
const MAX_CONCURRENT_ATTEMPTS: usize = 256;

/// The type parameter of a [`LockAllRequest`], which holds the locks' names.
#[derive(Clone, Debug)]
pub struct All(Vec<String>);

/// What [`DistributedLock::lock_all`] returns.
pub type LockAllRequest = Request<All>;

impl DistributedLock {
    /// Prepares the acquisition of all these locks, or none. Each is an ordinary lock with its own token.
    ///
    /// Free locks are acquired together, in one round trip. Otherwise the call waits for one lock at a time
    /// in the order of their names, so callers that give the names in different orders do not deadlock. A
    /// repeated name counts once.
    ///
    /// At most 256 locks are tried together, up to the first for which another task of the process waits.
    /// After waiting more than 250 ms for a lock, the call extends all of them, which reveals a break. If a
    /// lock is lost after the grant, the others stay held until the guard is dropped.
    ///
    /// ```no_run
    /// # async fn example(locks: redfence::DistributedLock) -> Result<(), redfence::AcquireError> {
    /// let guard = locks.lock_all(["accounts/7", "accounts/3"]).await?;
    /// println!("{:?} and {:?}", guard.fence("accounts/7"), guard.fence("accounts/3"));
    /// guard.release().await;
    /// # Ok(()) }
    /// ```
    pub fn lock_all(&self, names: impl IntoIterator<Item = impl AsRef<str>>) -> LockAllRequest {
        Request::new(self, All(order(names.into_iter().map(|name| name.as_ref().to_owned()).collect())))
    }
}

impl Request<All> {
    /// Waits for all locks. Earlier ones are held and extended during the wait for later ones.
    ///
    /// Cancel-safe: dropping the future releases every lock.
    ///
    /// # Errors
    /// As [`DistributedLock::acquire`], for the lock that was not acquired, or
    /// [`AcquireError::LostWhileWaiting`] for an earlier one. No lock is held after an error.
    pub async fn acquire(self) -> Result<MultiGuard, AcquireError> {
        let All(names) = &self.kind;
        let settings = &self.settings;
        let mut chain = Chain::new(names.len()).ok_or(ConfigError::NoResources)?;
        names.iter().try_for_each(|name| settings.locks.checked(name).map(drop))?;
        let deadline = settings.deadline();
        let mut held = HeldLocks::default();
        let mut refusal = Box::pin(self.try_all(chain, &mut held, deadline)).await;
        let mut has_waited = is_long_wait(deadline.elapsed());
        chain.advance(held.valid());
        let error = loop {
            match chain.step() {
                Step::Acquire(position) => {
                    let begun = deadline.elapsed();
                    let refusal = match refusal.take() {
                        Some(error) if deadline.is_over() => break error,
                        refusal => refusal,
                    };
                    let request = deadline.limit(settings.lock(&names[position]));
                    match held.renew_during(Box::pin(request.acquire())).await {
                        Some(Ok(guard)) => held.push(guard, settings),
                        // If the deadline interrupted this attempt, the earlier refusal is the more useful
                        // error.
                        Some(Err(error)) if error.is_cut_short() => break refusal.unwrap_or(error),
                        Some(Err(error)) => break error,
                        None => {}
                    }
                    has_waited |= position > 0 && is_long_wait(deadline.elapsed().saturating_sub(begun));
                }
                // The result is not needed, because `held.valid()` below reveals a loss.
                Step::Refresh if has_waited => {
                    settings.locks.await_extension(deadline.left(), held.extend(settings.ttl)).await;
                }
                Step::Refresh => _ = settings.locks.await_extension(deadline.left(), held.refresh()).await,
                Step::Grant => return Ok(MultiGuard::new(held.into_guards())),
                Step::Fail(position) => break lost(&names[position], held.get(position)),
            }
            chain.advance(held.valid());
        };
        held.release().await;
        Err(error)
    }

    /// Tries the locks concurrently, up to the first that another task is waiting for. Adds the locks before
    /// the first failure to `held`, releases the rest, and returns the error of that failure.
    async fn try_all(
        &self,
        chain: Chain,
        held: &mut HeldLocks,
        deadline: Deadline<'_>,
    ) -> Option<AcquireError> {
        let All(names) = &self.kind;
        let settings = &self.settings;
        let count = names
            .iter()
            .take(MAX_CONCURRENT_ATTEMPTS)
            .take_while(|name| !settings.locks.has_waiters(name))
            .count();
        // `try_acquire` takes the locks one at a time instead. Otherwise two such calls could each get some
        // of the locks, and both fail.
        if count < 2 || !deadline.waits() {
            return None;
        }
        let attempt = |name: &String| deadline.limit(settings.lock(name)).max_attempts(1).into_future();
        let mut tried = join_all(names[..count].iter().map(attempt)).await;
        let kept = chain.tried(tried.iter().map(|result| result.as_ref().is_ok_and(|guard| guard.is_held())));
        tried.drain(..kept).flatten().for_each(|guard| held.push(guard, settings));
        let refusal = tried.first().and_then(|result| result.as_ref().err().cloned());
        held.renew_during(join_all(tried.into_iter().flatten().map(LockGuard::release))).await;
        refusal
    }

    /// Tries each lock once, in the order of their names, and does not wait for another holder.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    pub async fn try_acquire(self) -> Result<MultiGuard, AcquireError> {
        self.timeout(Duration::ZERO).acquire().await
    }

    /// Like [`acquire`](Self::acquire), for leases that other processes can continue. They are in the
    /// order of their names, and are no longer extended automatically.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire), and [`ConfigError::Unsupported`] on ZooKeeper.
    pub async fn acquire_portable(self) -> Result<Vec<PortableLease>, AcquireError> {
        let settings = self.settings.clone();
        let portable = settings.locks.portable_converter(settings.ttl, settings.label.as_deref())?;
        let guards = self.auto_extend(false).acquire().await?.into_guards();
        Ok(guards.into_iter().map(portable).collect())
    }

    /// Runs work under all locks, and stops it if one is lost; see [`DistributedLock::run`].
    ///
    /// # Errors
    /// As [`DistributedLock::run`].
    pub async fn run<T, F>(self, work: impl FnOnce(LeaseSet) -> F) -> Result<T, RunError>
    where
        F: Future<Output = T>,
    {
        let guard = self.for_work().acquire().await?;
        let outcome = tokio::select! {
            biased;
            lost = guard.lost() => Err(lost),
            // Work that blocks its thread can outlast a lease within a single poll.
            done = work(guard.set.clone()) => guard.lost_reason().map_or(Ok(done), Err),
        };
        let done = outcome.map_err(|(lease, reason)| RunError::Lost {
            resource: lease.resource().to_owned(),
            reason,
            report: lease.refusals().unwrap_or_default(),
        })?;
        guard.release().await;
        Ok(done)
    }
}

impl IntoFuture for Request<All> {
    type Output = Result<MultiGuard, AcquireError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}

/// A read-only, cloneable view of several held locks. It is lost when any of them is.
#[derive(Clone, Debug)]
pub struct LeaseSet {
    /// Never empty.
    leases: Arc<[Lease]>,
}

impl LeaseSet {
    /// The leases, in the order of their names.
    pub fn leases(&self) -> &[Lease] {
        &self.leases
    }

    /// The lease of this lock, if it is in the set.
    pub fn get(&self, name: impl AsRef<str>) -> Option<&Lease> {
        self.leases
            .binary_search_by(|lease| lease.resource().cmp(name.as_ref()))
            .ok()
            .map(|at| &self.leases[at])
    }

    /// The [token](Lease::token) of this lock. `None` for another name, and in classic mode.
    pub fn token(&self, name: impl AsRef<str>) -> Option<FencingToken> {
        self.get(name.as_ref())?.token()
    }

    /// The [fence](Lease::fence) of this lock. `None` for another name, and in classic mode.
    pub fn fence(&self, name: impl AsRef<str>) -> Option<Fence> {
        self.get(name.as_ref())?.fence()
    }

    /// Whether all leases are still valid.
    pub fn is_held(&self) -> bool {
        self.lost_reason().is_none()
    }

    /// The time until the first lease ends.
    pub fn remaining(&self) -> Duration {
        self.leases.iter().map(Lease::remaining).min().unwrap_or_default()
    }

    /// A lease that is lost and the reason, or `None` while all are held.
    pub fn lost_reason(&self) -> Option<(&Lease, LostReason)> {
        let lease = &self.leases[ended(self.leases.iter().map(Lease::is_held))?];
        Some((lease, lease.lost_reason()?))
    }

    /// Waits until a lease is lost; see [`Lease::lost`].
    pub async fn lost(&self) -> (&Lease, LostReason) {
        loop {
            if let Some(lost) = self.lost_reason() {
                return lost;
            }
            select_all(self.leases.iter().map(|lease| Box::pin(lease.lost()))).await;
        }
    }

    /// One lease that follows the set, for code that supervises a single lock or needs a
    /// [cancellation token](Lease::cancellation_token). It has the first lock's name and owner value,
    /// the earliest deadline, and no token.
    ///
    /// A task updates it, so it reports an extension or a release slightly later than the set does.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn as_lease(&self) -> Lease {
        let set = self.clone();
        let combined = self.leases[0].follower(self.earliest().valid_until());
        let attended = DriverLease::new(combined.clone());
        tokio::spawn(async move {
            let following = async {
                while attended.is_held() {
                    set.earliest().extended(attended.valid_until()).await;
                    attended.prolong(set.earliest().valid_until());
                }
            };
            let (lease, reason) = tokio::select! {
                biased;
                lost = set.lost() => lost,
                () = following => return,
            };
            lease.refusals().into_iter().for_each(|report| attended.refused(report));
            attended.lose(reason);
        });
        if let Some((_, reason)) = self.lost_reason() {
            combined.lose(reason);
        }
        combined
    }

    fn earliest(&self) -> &Lease {
        self.leases.iter().min_by_key(|lease| lease.valid_until()).unwrap_or(&self.leases[0])
    }
}

/// Several held locks. It dereferences to their [`LeaseSet`]. Dropping it releases them in the background, as
/// for a [`LockGuard`].
#[derive(Debug)]
#[must_use = "dropping the guard releases the locks"]
pub struct MultiGuard {
    set: LeaseSet,
    guards: Vec<LockGuard>,
}

impl MultiGuard {
    fn new(guards: Vec<LockGuard>) -> Self {
        Self { set: LeaseSet { leases: guards.iter().map(|guard| guard.lease().clone()).collect() }, guards }
    }

    /// Extends all locks to `ttl` from now, and returns the shortest remaining validity.
    ///
    /// # Errors
    /// As [`LockGuard::extend`]. If a lock is already lost, no other is extended.
    pub async fn extend(&self, ttl: Duration) -> Result<Duration, ExtendError> {
        let held = || self.lost_reason().map_or(Ok(()), |(_, reason)| Err(ExtendError::Lost(reason)));
        held()?;
        let extended = join_all(self.guards.iter().map(|guard| guard.extend(ttl))).await;
        held()?;
        extended.into_iter().try_for_each(|one| one.map(drop))?;
        Ok(self.remaining())
    }

    /// Releases all locks, and reports on each in the order of their names. Cancel-safe.
    pub async fn release(self) -> Vec<ReleaseReport> {
        join_all(self.guards.into_iter().map(LockGuard::release)).await
    }

    /// Leaves all locks held until their TTLs end; see [`LockGuard::keep`].
    pub fn keep(self) -> LeaseSet {
        self.guards.into_iter().for_each(|guard| drop(guard.keep()));
        self.set
    }

    /// The separate guards, in the order of their names.
    pub fn into_guards(self) -> Vec<LockGuard> {
        self.guards
    }
}

impl Deref for MultiGuard {
    type Target = LeaseSet;

    fn deref(&self) -> &LeaseSet {
        &self.set
    }
}
