//! The lease of an HTTP client, on any back end.

use std::sync::Arc;
use std::time::Duration;

use redfence::memory::Fence;
use redfence::{ExtendError, LostReason, Owner, ReleaseOutcome};

use super::portable::{FoundLease, PortableHandle, QueuedUpdate, Registry};
use super::problem::Problem;
use crate::service::Service;
use crate::service::client::{Client, Right};
use crate::service::lease_id::LeaseId;
use crate::service::leases::{LeaseOptions, LocalLease, Origin, capped_ttl};
use crate::service::locks::{LockTarget, NotAcquired};

#[derive(Clone)]
pub(crate) enum ClientLease {
    /// Any server can extend or release it.
    Portable(Arc<PortableHandle>),
    /// It depends on this process: a read or write lock, or any lock on ZooKeeper.
    Local(Arc<Service>, Arc<LocalLease>),
}

/// Whether a lookup must show that no other server has released the lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lookup {
    Verified,
    /// For a write that carries the lease's token. If it states its versions too, a recent confirmation is enough.
    ForWrite {
        states_versions: bool,
    },
    /// For a caller that is about to contact the nodes anyway.
    Unverified,
    /// Likewise, for a release. If a node has the lease but no quorum confirms it, the lookup fails and releases it.
    ForRelease,
}

/// Grants and finds the leases of HTTP clients, both portable and local ones.
#[derive(Clone)]
pub(super) struct ClientLeases {
    pub(super) service: Arc<Service>,
    portable: Arc<Registry>,
}

impl ClientLeases {
    pub(super) fn new(service: Arc<Service>) -> Self {
        Self { portable: Registry::new(Arc::clone(&service)), service }
    }

    /// Acquires one lease for each lock. Portable leases without a token are released and left out.
    pub(super) async fn acquire(
        &self,
        target: &LockTarget<'_>,
        options: LeaseOptions,
        wait: Duration,
    ) -> Result<Vec<ClientLease>, NotAcquired> {
        self.portable.sweep_if_full().await;
        if !self.service.locks.capabilities().extend_by_owner || !target.kind.is_portable() {
            let local = |held| ClientLease::Local(Arc::clone(&self.service), held);
            return Ok(target.acquire_each(options, wait).await?.into_iter().map(local).collect());
        }
        let initial = LeaseOptions { ttl: capped_ttl(options.ttl, options.max_hold), ..options.clone() };
        let mut leases = Vec::new();
        for granted in target.acquire_portable(&initial, wait).await? {
            if granted.0.token().is_none() {
                granted.0.release().await;
            }
            leases.extend(self.portable.grant(granted, target.client, &options).map(ClientLease::Portable));
        }
        Ok(leases)
    }

    /// The client's lease with this id.
    pub(super) async fn find(
        &self,
        id: &str,
        client: &Client,
        lookup: Lookup,
    ) -> Result<ClientLease, Problem> {
        let allowed = |lock_name: &str| client.require(Right::Lock, lock_name).is_ok();
        if let Some(held) = self.service.leases.find(id, client).filter(|held| allowed(held.lease.resource()))
        {
            return match held.lost_reason() {
                None => Ok(ClientLease::Local(Arc::clone(&self.service), held)),
                Some(reason) => Err(ExtendError::Lost(reason).into()),
            };
        }
        match self.service.leases.origin(id) {
            Some(Origin::OtherServer) => return Err(Problem::other_server()),
            // Do not report the lease as lost: at shutdown, the server forgets its leases without ending
            // them.
            Some(Origin::ThisServer) if self.service.stop.is_cancelled() => return Err(Problem::stopping()),
            _ => {}
        }
        let id = LeaseId::parse(id).filter(|id| allowed(&id.payload.lock_name));
        let id = id.ok_or(ExtendError::Lost(LostReason::Released))?;
        let portable = match (self.portable.find(id, client, lookup == Lookup::ForRelease).await?, lookup) {
            (
                FoundLease::Registered(portable) | FoundLease::Resumed(portable),
                Lookup::Unverified | Lookup::ForRelease,
            ) => portable,
            (FoundLease::Registered(portable), Lookup::Verified) => {
                portable.verify().await?;
                portable
            }
            (FoundLease::Registered(portable), Lookup::ForWrite { states_versions }) => {
                // Updates that share a token are told apart only by their versions.
                if !states_versions && portable.update.get().is_some() {
                    return Err(Problem::invalid("a write under an inheritable lease needs If-Match"));
                }
                portable.verify_for_write(states_versions).await?;
                portable
            }
            (FoundLease::Resumed(portable), Lookup::Verified | Lookup::ForWrite { .. }) => {
                portable.check()?;
                portable
            }
        };
        Ok(ClientLease::Portable(portable))
    }

    /// The client's portable lease with this ID, if this server has granted it and has not seen it end.
    pub(super) fn granted_here(&self, id: &str, client: &Client) -> Option<Arc<PortableHandle>> {
        let id = LeaseId::parse(id)?;
        client.require(Right::Lock, &id.payload.lock_name).ok()?;
        self.portable.granted(&id, client)
    }

    /// Fails unless the client's lease is still held. It also asks the nodes about a local lease, for a write
    /// without the token that would expose a broken lock. If they cannot say, the known validity decides.
    pub(super) async fn confirm(&self, id: &str, client: &Client) -> Result<(), Problem> {
        if let ClientLease::Local(service, held) = self.find(id, client, Lookup::Verified).await?
            && service.locks.is_known_lost(&held.lease).await
        {
            return Err(Problem::lost(LostReason::QuorumGone));
        }
        Ok(())
    }
}

impl ClientLease {
    pub(super) fn id(&self) -> String {
        match self {
            Self::Portable(portable) => portable.id.encode(),
            Self::Local(_, held) => held.id.clone(),
        }
    }

    pub(super) fn lock_name(&self) -> &str {
        match self {
            Self::Portable(portable) => &portable.id.payload.lock_name,
            Self::Local(_, held) => held.lease.resource(),
        }
    }

    pub(super) fn owner(&self) -> Owner {
        match self {
            Self::Portable(portable) => portable.owner(),
            Self::Local(_, held) => held.lease.owner(),
        }
    }

    /// The TTL of the grant.
    pub(super) fn ttl(&self) -> Duration {
        match self {
            Self::Portable(portable) => portable.id.payload.ttl,
            Self::Local(_, held) => held.options.ttl,
        }
    }

    pub(crate) fn fence(&self) -> Option<Fence> {
        match self {
            Self::Portable(portable) => Some(portable.fence()),
            Self::Local(service, held) => service.fence_of(held),
        }
    }

    /// For a reader, the fence that rejects earlier writers.
    pub(super) fn barrier(&self) -> Option<&Fence> {
        match self {
            Self::Portable(_) => None,
            Self::Local(_, held) => held.barrier.as_ref(),
        }
    }

    /// How long the client may rely on the lease.
    pub(crate) fn validity(&self) -> Duration {
        match self {
            Self::Portable(portable) => portable.validity(),
            Self::Local(service, held) => service.leases.validity(held),
        }
    }

    /// The time until its maximum hold ends.
    pub(super) fn hold_left(&self) -> Duration {
        match self {
            Self::Portable(portable) => portable.hold_left(),
            Self::Local(service, held) => service.leases.hold_left(held),
        }
    }

    pub(super) async fn extend(&self, ttl: Duration) -> Result<(), ExtendError> {
        match self {
            Self::Portable(portable) => portable.extend(ttl).await,
            Self::Local(service, held) => service.leases.extend(held, ttl).await,
        }
    }

    /// For a locked update that has a turn, and so can pass the lease on.
    pub(super) fn queued_update(&self) -> Option<&QueuedUpdate> {
        match self {
            Self::Portable(portable) => portable.update.get().map(Arc::as_ref),
            Self::Local(..) => None,
        }
    }

    /// Whether an heir has the lease, under another ID.
    pub(super) fn is_passed_on(&self) -> bool {
        matches!(self, Self::Portable(portable) if portable.is_passed_on())
    }

    pub(super) async fn release(&self) -> ReleaseOutcome {
        match self {
            Self::Portable(portable) => portable.release().await,
            Self::Local(service, held) => service.leases.release(held).await,
        }
    }

    /// A number that grows with every extension.
    pub(super) fn revision(&self) -> u64 {
        match self {
            Self::Portable(portable) => portable.extensions(),
            Self::Local(_, held) => held.lease.valid_until().as_micros(),
        }
    }

    /// Waits for a [`revision`](Self::revision) above `known`, or for the end of the lease.
    pub(super) async fn changed(&self, known: u64) -> Result<(), LostReason> {
        match self {
            Self::Portable(portable) => portable.changed(known).await,
            Self::Local(_, held) => tokio::select! {
                biased;
                reason = held.lost() => Err(reason),
                _ = held.lease.extended(redfence::Timestamp::from_micros(known)) => Ok(()),
            },
        }
    }
}
