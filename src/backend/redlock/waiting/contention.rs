//! What this client has learned from waiting: which locks are busy, and whether it can use wait lists.

use std::collections::HashSet;
use std::time::Duration;

use crate::proto::Timestamp;
use crate::proto::acquisition::Wakeup;
use crate::sync::Mutex;

/// Forgetting a busy lock costs one refused attempt.
const MAX_BUSY: usize = 1024;

/// How long to do without lists after a denial, before checking whether the ACL has changed.
const RECHECK: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Contention(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    busy: HashSet<String>,
    denied: Option<Timestamp>,
}

impl Contention {
    /// How a new waiter is woken, and whether the last acquisition of this lock waited behind others.
    pub(crate) fn outlook(&self, resource: &str, now: Timestamp) -> (Wakeup, bool) {
        let state = self.0.lock();
        let is_denied = state.denied.is_some_and(|at| now.since(at) < RECHECK);
        (if is_denied { Wakeup::Release } else { Wakeup::Turn }, state.busy.contains(resource))
    }

    pub(crate) fn set_busy(&self, resource: &str, busy: bool) {
        let mut state = self.0.lock();
        if !busy {
            state.busy.remove(resource);
        } else if !state.busy.contains(resource) {
            if state.busy.len() >= MAX_BUSY {
                state.busy.clear();
            }
            state.busy.insert(resource.to_owned());
        }
    }

    pub(crate) fn deny(&self, now: Timestamp) {
        let mut state = self.0.lock();
        state.busy.clear();
        if state.denied.replace(now).is_none() {
            tracing::warn!(
                "waiters are not served in order, because the nodes deny the wait list; allow \
                 +zadd +zrem +zrange +zrank +subscribe +publish ~redfence:* &redfence:* in their ACL"
            );
        }
    }
}
