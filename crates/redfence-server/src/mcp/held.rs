//! The locks of one session, and the agents that they belong to.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use redfence::lock::{Label, Overview};
use redfence::{DistributedLock, Lease, LostReason};
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use super::caller::Caller;
use super::hold::HoldDeadline;
use crate::service::leases::{LocalLease, LocalLeases};
use crate::service::reads::LockReads;

/// How many losses wait for the next call of their agent. The oldest are dropped.
const MAX_UNREPORTED_LOSSES: usize = 1_000;

/// How many IDs of lost locks a session remembers. The nodes are asked about older ones.
const MAX_ENDED: usize = 1_000;

/// How many locks one session can hold. Every result lists them.
pub(super) const MAX_LOCKS: usize = 100;

/// One call of `lock_acquire`.
pub(super) struct AcquireCall {
    agent: String,
    lock_name: String,
    /// Another call under the same agent name wanted the lock meanwhile, so the name may stand for
    /// several agents.
    contested: AtomicBool,
}

/// A lease that is released when this is dropped, so that locks end with their session or a cancelled call.
pub(super) struct SessionLease {
    leases: Arc<LocalLeases>,
    held: Arc<LocalLease>,
    /// False once it is left to [`end_hold`].
    releases_on_drop: bool,
}

impl SessionLease {
    pub(super) fn new(leases: &Arc<LocalLeases>, held: Arc<LocalLease>) -> Self {
        Self { leases: Arc::clone(leases), held, releases_on_drop: true }
    }
}

impl Deref for SessionLease {
    type Target = LocalLease;

    fn deref(&self) -> &LocalLease {
        &self.held
    }
}

impl Drop for SessionLease {
    fn drop(&mut self) {
        if self.releases_on_drop {
            self.leases.abandon(&self.held);
        }
    }
}

/// Releases a lock at the end of its hold. If another session has extended it, and so promised a longer one, it is
/// left to expire instead. The first lease is the lock's own.
async fn end_hold(locks: DistributedLock, leases: Arc<LocalLeases>, all: Vec<Arc<LocalLease>>) {
    let nodes = locks.inspect(all[0].lease.resource()).await.unwrap_or_default();
    if Overview::of(&nodes, locks.quorum()).remaining.is_some_and(|left| left > all[0].options.ttl) {
        leases.forget(&all);
    } else {
        all.iter().for_each(|held| leases.abandon(held));
    }
}

/// What is behind a `lock_id`.
pub(super) struct LockHandle {
    pub(super) held: SessionLease,
    /// The lock that programs take to update the file of this name.
    pub(super) file_lock: Option<SessionLease>,
    pub(super) hold: Arc<HoldDeadline>,
    request: Arc<AcquireCall>,
    reads: LockReads,
    /// A loss that the nodes have reported before the renewal noticed it.
    lost: Option<LostReason>,
    /// Runs [`end_hold`].
    timer: Option<AbortOnDropHandle<()>>,
    /// Each releases one of the two locks when the other has ended.
    links: Vec<AbortOnDropHandle<()>>,
}

impl Drop for LockHandle {
    /// After the hold, only [`end_hold`] may release the lock. It may still be asking the nodes.
    fn drop(&mut self) {
        if let Some(timer) = self.timer.take()
            && self.hold.is_over()
        {
            timer.detach();
            for lease in std::iter::once(&mut self.held).chain(&mut self.file_lock) {
                lease.releases_on_drop = false;
            }
        }
    }
}

impl LockHandle {
    pub(super) fn new(
        held: SessionLease,
        file_lock: Option<SessionLease>,
        hold: Arc<HoldDeadline>,
        request: Arc<AcquireCall>,
        locks: DistributedLock,
    ) -> Self {
        let release = |lease: &SessionLease| {
            let leases = Arc::clone(&lease.leases);
            let held = Arc::clone(&lease.held);
            async move { leases.abandon(&held) }
        };
        let all = std::iter::once(&held).chain(&file_lock).map(|lease| Arc::clone(&lease.held)).collect();
        let timer = Some(hold.on_expiry(end_hold(locks, Arc::clone(&held.leases), all)));
        let mut links = Vec::new();
        // The two locks end together, even while the model makes no call.
        for (first, second) in file_lock.iter().flat_map(|file_lock| [(&held, file_lock), (file_lock, &held)])
        {
            let first = first.lease.clone();
            let release_second = release(second);
            links.push(AbortOnDropHandle::new(tokio::spawn(async move {
                first.lost().await;
                release_second.await;
            })));
        }
        Self { held, file_lock, hold, request, reads: LockReads::default(), lost: None, timer, links }
    }

    pub(super) fn leases(&self) -> Vec<Lease> {
        self.all().map(|held| held.lease.clone()).collect()
    }

    /// Lets the leases last to the end of the hold, without this session.
    pub(super) async fn leave(&self, timeout: Duration) {
        let hold = self.hold.remaining();
        join_all(self.all().map(|lease| lease.leases.leave_for(lease, hold, timeout))).await;
    }

    fn all(&self) -> impl Iterator<Item = &SessionLease> {
        std::iter::once(&self.held).chain(&self.file_lock)
    }

    fn purpose(&self) -> &str {
        Label::split(&self.held.options.holder).1
    }

    /// Of two reasons, a release is only the consequence of the other.
    fn lost_reason(&self) -> Option<LostReason> {
        let reasons = self.all().filter_map(|held| self.hold.lost_reason(&held.lease));
        reasons.min_by_key(|reason| *reason == LostReason::Released).or(self.lost)
    }

    /// Whether results may list this lock as the caller's own.
    fn belongs_to(&self, id: &str, caller: &Caller) -> bool {
        caller.lock_id.as_deref() == Some(id)
            || (self.request.agent == caller.agent && !self.request.contested.load(Ordering::Relaxed))
    }
}

/// Lost locks or claims that have not yet been reported to their agents.
#[derive(Default)]
pub(super) struct UnreportedLosses(VecDeque<(String, Value)>);

impl UnreportedLosses {
    pub(super) fn add(&mut self, agent: &str, loss: Value) {
        if self.0.len() == MAX_UNREPORTED_LOSSES {
            self.0.pop_front();
        }
        self.0.push_back((agent.to_owned(), loss));
    }

    pub(super) fn take(&mut self, agent: &str) -> Vec<Value> {
        let (own, others) = std::mem::take(&mut self.0).into_iter().partition(|(name, _)| name == agent);
        self.0 = others;
        own.into_iter().map(|(_, loss)| loss).collect()
    }
}

#[derive(Default)]
pub(super) struct HeldLocks {
    handles: BTreeMap<String, LockHandle>,
    pending: Vec<Weak<AcquireCall>>,
    lost: UnreportedLosses,
    /// The IDs of locks that were lost before the end of their hold, and so cannot continue in another session.
    ended: VecDeque<String>,
}

impl HeldLocks {
    /// Registers a `lock_acquire` call as pending, until it is granted or the returned value is dropped.
    pub(super) fn request(&mut self, caller: &Caller, lock_name: &str) -> Arc<AcquireCall> {
        self.pending.retain(|request| request.strong_count() > 0);
        let granted = self.still_held().map(|(_, handle)| Arc::clone(&handle.request));
        let mut contested = false;
        for other in self.pending.iter().filter_map(Weak::upgrade).chain(granted) {
            if other.agent == caller.agent && other.lock_name == lock_name {
                other.contested.store(true, Ordering::Relaxed);
                contested = true;
            }
        }
        let agent = caller.agent.clone();
        let lock_name = lock_name.to_owned();
        let request = Arc::new(AcquireCall { agent, lock_name, contested: contested.into() });
        self.pending.push(Arc::downgrade(&request));
        request
    }

    pub(super) fn is_full(&self) -> bool {
        self.still_held().count() >= MAX_LOCKS
    }

    /// Keeps a lock under this `lock_id`. Releases it instead, and returns false, if the session [is full](Self::is_full).
    pub(super) fn insert(&mut self, id: &str, handle: LockHandle) -> bool {
        if self.is_full() {
            return false;
        }
        self.pending.retain(|request| request.as_ptr() != Arc::as_ptr(&handle.request));
        self.handles.insert(id.to_owned(), handle);
        true
    }

    /// Whether this session can tell without the nodes if the lock with this ID is held.
    pub(super) fn knows(&self, id: &str) -> bool {
        self.handles.contains_key(id) || self.ended.iter().any(|ended| ended == id)
    }

    /// Takes out all locks that are not lost.
    pub(super) fn remove_held(&mut self) -> Vec<LockHandle> {
        let ids: Vec<_> = self.handles.keys().cloned().collect();
        ids.iter().filter_map(|id| self.remove(id)).collect()
    }

    /// The lock with this ID, unless it is lost.
    pub(super) fn get(&self, id: &str) -> Option<&LockHandle> {
        self.handles.get(id).filter(|handle| handle.lost_reason().is_none())
    }

    /// Takes out a lock that the caller will release.
    pub(super) fn remove(&mut self, id: &str) -> Option<LockHandle> {
        let mut handle = self.handles.remove(id).filter(|handle| handle.lost_reason().is_none())?;
        handle.timer = None;
        // Otherwise the release of one lock would abandon the other.
        handle.links.clear();
        Some(handle)
    }

    /// The reads of the lock that a call names, if any.
    pub(super) fn reads(&self, id: Option<&str>) -> Option<LockReads> {
        self.handles.get(id?).map(|handle| handle.reads.clone())
    }

    pub(super) fn mark_lost(&mut self, id: &str, reason: LostReason) {
        if let Some(handle) = self.handles.get_mut(id) {
            handle.lost = Some(reason);
        }
    }

    /// The `lock_id` under which this session holds the named lock.
    pub(super) fn id_of(&self, lock_name: &str) -> Option<String> {
        self.still_held().find(|(_, handle)| handle.request.lock_name == lock_name).map(|(id, _)| id.clone())
    }

    /// Whether results may list the named lock as the caller's own. `None` if this session does not hold it.
    pub(super) fn is_own(&self, caller: &Caller, lock_name: &str) -> Option<bool> {
        let (id, handle) = self.still_held().find(|(_, handle)| handle.request.lock_name == lock_name)?;
        Some(handle.belongs_to(id, caller))
    }

    /// The `lock_id` that an identical earlier call received, if that lock is still held.
    pub(super) fn identical(&self, caller: &Caller, lock_name: &str, purpose: &str) -> Option<String> {
        let (id, handle) = self.still_held().find(|(_, handle)| handle.request.lock_name == lock_name)?;
        let same = handle.request.agent == caller.agent && handle.purpose() == purpose;
        (same && !purpose.trim().is_empty()).then(|| id.clone())
    }

    /// The caller's locks. Those that were lost are listed once more, with the reason.
    pub(super) fn list(&mut self, caller: &Caller) -> Vec<Value> {
        let mut listed = Vec::new();
        self.handles.retain(|id, handle| {
            let AcquireCall { agent, lock_name, .. } = &*handle.request;
            if let Some(reason) = handle.lost_reason() {
                let loss = json!({ "lock_id": id, "resource": lock_name, "lost": reason.to_string() });
                self.lost.add(agent, loss);
                if reason != LostReason::MaxHold {
                    self.ended.push_front(id.clone());
                    self.ended.truncate(MAX_ENDED);
                }
                return false;
            }
            if handle.belongs_to(id, caller) {
                let purpose = handle.purpose();
                listed.push(json!({ "lock_id": id, "resource": lock_name, "purpose": purpose }));
            }
            true
        });
        listed.extend(self.lost.take(&caller.agent));
        listed
    }

    fn still_held(&self) -> impl Iterator<Item = (&String, &LockHandle)> {
        self.handles.iter().filter(|(_, handle)| handle.lost_reason().is_none())
    }
}
