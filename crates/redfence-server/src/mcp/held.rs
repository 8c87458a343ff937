//! The locks of one session, and which caller is told about each.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use redfence::LostReason;
use redfence::lock::Label;
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use super::caller::Caller;
use super::hold::Hold;
use crate::service::leases::{Held, Leases};

/// How many losses wait for the next call of their agent. The oldest are dropped.
const MAX_UNTOLD: usize = 1_000;

/// One call of `lock_acquire`.
pub(super) struct Request {
    agent: String,
    resource: String,
    /// Another call under the same agent name wanted the lock meanwhile, so the name may stand for
    /// several agents.
    contested: AtomicBool,
}

/// The lease behind a `lock_id`. Dropping it releases the lock, so locks end with their session.
pub(super) struct Handle {
    leases: Arc<Leases>,
    pub(super) held: Arc<Held>,
    pub(super) hold: Arc<Hold>,
    request: Arc<Request>,
    /// A loss that the nodes have reported before the renewal noticed it.
    lost: Option<LostReason>,
    _timer: AbortOnDropHandle<()>,
}

impl Handle {
    pub(super) fn new(leases: Arc<Leases>, held: Arc<Held>, hold: Arc<Hold>, request: Arc<Request>) -> Self {
        let (all, one) = (Arc::clone(&leases), Arc::clone(&held));
        let _timer = hold.then(async move { all.abandon(&one) });
        Self { leases, held, hold, request, lost: None, _timer }
    }

    fn purpose(&self) -> &str {
        Label::split(&self.held.terms.holder).1
    }

    fn lost_reason(&self) -> Option<LostReason> {
        self.hold.lost_reason(&self.held.lease).or(self.lost)
    }

    /// Whether the caller may be told that this lock is its own.
    fn belongs_to(&self, id: &str, caller: &Caller) -> bool {
        caller.lock_id.as_deref() == Some(id)
            || (self.request.agent == caller.agent && !self.request.contested.load(Ordering::Relaxed))
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.leases.abandon(&self.held);
    }
}

/// Losses that their agents have not been told yet.
#[derive(Default)]
pub(super) struct Untold(VecDeque<(String, Value)>);

impl Untold {
    pub(super) fn add(&mut self, agent: &str, loss: Value) {
        if self.0.len() == MAX_UNTOLD {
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
    handles: BTreeMap<String, Handle>,
    pending: Vec<Weak<Request>>,
    lost: Untold,
}

impl HeldLocks {
    /// Registers a call for as long as the result lives.
    pub(super) fn request(&mut self, caller: &Caller, resource: &str) -> Arc<Request> {
        self.pending.retain(|request| request.strong_count() > 0);
        let granted = self.live().map(|(_, handle)| Arc::clone(&handle.request));
        let mut contested = false;
        for other in self.pending.iter().filter_map(Weak::upgrade).chain(granted) {
            if other.agent == caller.agent && other.resource == resource {
                other.contested.store(true, Ordering::Relaxed);
                contested = true;
            }
        }
        let (agent, resource) = (caller.agent.clone(), resource.to_owned());
        let request = Arc::new(Request { agent, resource, contested: contested.into() });
        self.pending.push(Arc::downgrade(&request));
        request
    }

    /// Keeps a lock, and returns its `lock_id`.
    pub(super) fn insert(&mut self, handle: Handle) -> String {
        self.pending.retain(|request| request.as_ptr() != Arc::as_ptr(&handle.request));
        // Short enough for a model to copy; not one that it has seen in an earlier session.
        let id = format!("lock-{:08x}", redfence::memory::new_operation().0 as u32);
        self.handles.insert(id.clone(), handle);
        id
    }

    /// The lock with this ID, unless it is lost.
    pub(super) fn get(&self, id: &str) -> Option<&Handle> {
        self.handles.get(id).filter(|handle| handle.lost_reason().is_none())
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Handle> {
        self.handles.remove(id).filter(|handle| handle.lost_reason().is_none())
    }

    pub(super) fn lose(&mut self, id: &str, reason: LostReason) {
        if let Some(handle) = self.handles.get_mut(id) {
            handle.lost = Some(reason);
        }
    }

    /// The `lock_id` under which this session holds the resource.
    pub(super) fn id_of(&self, resource: &str) -> Option<String> {
        self.live().find(|(_, handle)| handle.request.resource == resource).map(|(id, _)| id.clone())
    }

    /// Whether the caller may be told that it holds the resource, or `None` if this session does not hold it.
    pub(super) fn is_own(&self, caller: &Caller, resource: &str) -> Option<bool> {
        let (id, handle) = self.live().find(|(_, handle)| handle.request.resource == resource)?;
        Some(handle.belongs_to(id, caller))
    }

    /// The `lock_id` that an identical earlier call received, if that lock is still held.
    pub(super) fn identical(&self, caller: &Caller, resource: &str, purpose: &str) -> Option<String> {
        let (id, handle) = self.live().find(|(_, handle)| handle.request.resource == resource)?;
        let same = handle.request.agent == caller.agent && handle.purpose() == purpose;
        (same && !purpose.trim().is_empty()).then(|| id.clone())
    }

    /// The caller's locks. Those that were lost are listed once more, with the reason.
    pub(super) fn list(&mut self, caller: &Caller) -> Value {
        let mut listed = Vec::new();
        self.handles.retain(|id, handle| {
            let Request { agent, resource, .. } = &*handle.request;
            if let Some(reason) = handle.lost_reason() {
                let loss = json!({ "lock_id": id, "resource": resource, "lost": reason.to_string() });
                self.lost.add(agent, loss);
                return false;
            }
            if handle.belongs_to(id, caller) {
                let purpose = handle.purpose();
                listed.push(json!({ "lock_id": id, "resource": resource, "purpose": purpose }));
            }
            true
        });
        listed.extend(self.lost.take(&caller.agent));
        listed.into()
    }

    fn live(&self) -> impl Iterator<Item = (&String, &Handle)> {
        self.handles.iter().filter(|(_, handle)| handle.lost_reason().is_none())
    }
}
