//! A `lock_id` that works in any session, and the use of a lock that another session has acquired.
//!
//! On Redis it is a [signed lease ID](crate::service::lease_id), followed by a dot and that of the file's own lock if
//! there is one. The other back ends cannot extend a lease beyond its TTL, so there a lock needs its session.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redfence::lock::PortableLease;
use redfence::{ExtendError, Lease, ReleaseOutcome};
use serde_json::{Value, json};

use super::result::Refusal;
use crate::service::Service;
use crate::service::client::{Client, Right};
use crate::service::lease_id::{LeaseId, LeasePayload, is_secret};
use crate::service::leases::ttl_for;

pub(super) fn outlasts_sessions(service: &Service) -> bool {
    !service.locks.capabilities().fixed_ttl
}

/// The ID of these leases, which can be extended for `total_hold`.
pub(super) fn new_lock_id(
    service: &Service,
    client: &Client,
    leases: &[Lease],
    ttl: Duration,
    total_hold: Duration,
) -> String {
    if !outlasts_sessions(service) {
        // It is random, so that it differs from those of earlier sessions.
        return format!("lock-{:08x}", redfence::memory::new_operation().0 as u32);
    }
    let hold_until = service.wall_clock().saturating_add(total_hold);
    let sign = |lease: &Lease| {
        let payload = LeasePayload {
            lock_name: lease.resource().to_owned(),
            token: lease.fencing_token(),
            ttl,
            hold_until,
        };
        payload.sign(lease.owner(), &client.name).encode()
    };
    leases.iter().map(sign).collect::<Vec<_>>().join(".")
}

/// A lock that one call uses, and that its session does not hold. Dropping it releases nothing.
pub(super) struct BorrowedLock {
    id: String,
    leases: Vec<PortableLease>,
    /// The end of all extensions, since 1970.
    hold_until: Duration,
    has_ended: AtomicBool,
}

impl BorrowedLock {
    /// Asks the nodes for the leases of this ID. `None` if it is forged or has ended.
    pub(super) async fn resume(
        service: &Service,
        client: &Client,
        id: &str,
    ) -> Result<Option<Arc<Self>>, Refusal> {
        let mut leases = Vec::new();
        let mut end = Duration::MAX;
        for part in id.splitn(2, '.') {
            let Some(signed) = LeaseId::parse(part).filter(|_| outlasts_sessions(service)) else {
                return Ok(None);
            };
            let LeasePayload { lock_name, token, ttl, hold_until } = &signed.payload;
            client.require_for_lock(Right::Lock, lock_name)?;
            let is_ours = |owner| is_secret(owner) && signed.is_signed_by(owner, &client.name);
            match service.locks.resume(lock_name, *ttl, Some(*token), is_ours).await {
                Ok(lease) => leases.push(lease),
                Err(ExtendError::NoQuorum { .. }) => return Err(no_answer()),
                Err(_) => return Ok(None),
            }
            end = end.min(*hold_until);
        }
        let has_ended = AtomicBool::new(end <= service.wall_clock());
        Ok(Some(Arc::new(Self { id: id.to_owned(), leases, hold_until: end, has_ended })))
    }

    pub(super) fn resource(&self) -> &str {
        self.leases[0].resource()
    }

    /// `None` once one of them has ended.
    pub(super) fn leases(&self) -> Option<Vec<Lease>> {
        if self.leases.iter().any(|lease| lease.remaining().is_zero()) {
            self.mark_ended();
        }
        if self.has_ended.load(Ordering::Relaxed) {
            return None;
        }
        Some(self.leases.iter().map(PortableLease::to_lease).collect())
    }

    pub(super) fn mark_ended(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }

    /// Its entry in `locks_held`, while it is held.
    pub(super) fn listed(&self) -> Option<Value> {
        self.leases().map(|_| json!({ "lock_id": self.id, "resource": self.resource() }))
    }

    /// Extends it for a whole `hold`, since no session renews it. Returns the time left, or `None` if it is lost.
    pub(super) async fn extend(
        &self,
        service: &Service,
        hold: Duration,
    ) -> Result<Option<Duration>, Refusal> {
        let left = hold.min(self.hold_until.saturating_sub(service.wall_clock()));
        for lease in &self.leases {
            // The label would otherwise expire with the earlier hold.
            if let Ok(nodes) = service.locks.inspect(lease.resource()).await
                && let Some(label) = redfence::lock::Overview::of(&nodes, service.locks.quorum()).label
            {
                lease.relabel(&label.text);
            }
            match lease.extend(ttl_for(left)).await {
                Ok(()) => {}
                Err(ExtendError::NoQuorum { .. }) => return Err(no_answer()),
                Err(_) => self.mark_ended(),
            }
        }
        Ok(self.leases().map(|_| left))
    }

    /// The file's lock comes first, so that the next agent does not wait for it. The outcome is the less certain one.
    pub(super) async fn release(&self) -> ReleaseOutcome {
        self.mark_ended();
        let mut outcome = ReleaseOutcome::Released;
        for lease in self.leases.iter().rev() {
            let released = lease.release().await.outcome;
            if outcome == ReleaseOutcome::Released {
                outcome = released;
            }
        }
        outcome
    }
}

fn no_answer() -> Refusal {
    let hint = "The lock service does not answer, so your lock could not be checked. Try again later.";
    Refusal::new("unavailable", hint).retry_after(5)
}
