//! Grants a term on etcd or PostgreSQL only after its value is stored.
//!
//! There, the value of a portable term is written once, into the lock's own entry, and lasts as long as that
//! entry. If that write failed, the term would have no value for its whole length.

use std::time::Duration;

use redfence::lock::PortableLease;
use tokio::sync::OwnedSemaphorePermit;

use crate::service::Service;
use crate::service::leases::Terms;
use crate::service::locks::{NotAcquired, Resource};

/// The longest wait for the value to appear.
const PATIENCE: Duration = Duration::from_secs(3);
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(250);

type Granted = Vec<(PortableLease, OwnedSemaphorePermit)>;

/// A term that no client knows. Dropping it releases the lock in the background.
struct Pending(Granted);

impl Drop for Pending {
    fn drop(&mut self) {
        if let (Some((term, _)), Ok(runtime)) = (self.0.pop(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async move { term.release().await });
        }
    }
}

/// Campaigns within `wait`, and again after each term whose value was not stored.
pub(super) async fn campaign(
    election: &Resource<'_>,
    terms: &Terms,
    wait: Duration,
) -> Result<Granted, NotAcquired> {
    let service = election.service;
    let (begun, mut left) = (service.clock.now(), wait);
    loop {
        let mut pending = Pending(election.acquire_portable(terms, left).await?);
        // PostgreSQL commits the value asynchronously. The extension's commit makes it durable.
        if let Some((term, _)) = pending.0.first()
            && is_visible(service, term).await
            && term.extend(terms.ttl).await.is_ok()
        {
            return Ok(std::mem::take(&mut pending.0));
        }
        left = wait.saturating_sub(service.clock.now().since(begun));
        if left.is_zero() {
            return Err(NotAcquired::Unpublished);
        }
    }
}

/// Waits until observers see the term.
async fn is_visible(service: &Service, term: &PortableLease) -> bool {
    let (clock, election) = (&service.clock, service.locks.election(term.resource()));
    let (end, mut pause) = (clock.now() + PATIENCE.min(term.remaining() / 2), FIRST_PAUSE);
    loop {
        let is_last = clock.now() >= end;
        match election.leader().await {
            Ok(Some(leader)) => return Some(leader.token) == term.token(),
            _ if is_last => return false,
            _ => clock.sleep(pause).await,
        }
        pause = MAX_PAUSE.min(pause * 2);
    }
}
