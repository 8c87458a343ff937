//! The state that all handlers share, and the lookup of the leases that a request names.

use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::HeaderMap;
use futures_util::FutureExt;
use metrics_exporter_prometheus::PrometheusHandle;
use redfence::health::HealthCheck;
use redfence::memory::Fence;

use super::access::Access;
use super::capacity::Capacity;
use super::claim::ClaimId;
use super::lease::{ClientLease, ClientLeases, Lookup};
use super::min_hold::DeferringNode;
use super::observe::Telemetry;
use super::observers::ElectionObservers;
use super::parked::ParkedAcquisitions;
use super::problem::Problem;
use super::release::Releases;
use crate::service::Service;
use crate::service::client::Client;
use crate::service::reads::ClaimMemory;

/// The header that names the lease under which a client reads or writes.
pub(super) const LEASE_HEADER: &str = "redfence-lease";

/// Bounds on what a client may ask for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Limits {
    pub(super) ttl: Duration,
    pub(super) hold: Duration,
    /// The maximum hold of a leader.
    pub(super) term: Duration,
    pub(super) body: usize,
}

/// The [`Service`], with the settings that only HTTP needs.
pub(super) struct ServerState {
    pub(super) service: Arc<Service>,
    pub(super) client_leases: ClientLeases,
    pub(super) releases: Arc<Releases>,
    pub(super) observers: ElectionObservers,
    pub(super) overview: crate::overview::Collector,
    pub(super) health: HealthCheck,
    pub(super) parked: Arc<ParkedAcquisitions>,
    pub(super) limits: Limits,
    pub(super) capacity: Capacity,
    pub(super) store_may_block: bool,
    pub(super) deferring_node: Option<Arc<dyn DeferringNode>>,
    #[cfg(feature = "mcp")]
    pub(super) max_sessions: usize,
    #[cfg(feature = "mcp")]
    pub(super) max_retained: usize,
    pub(super) telemetry: Telemetry,
    pub(super) access: Access,
    pub(super) hosts: Arc<[String]>,
    /// The optional tools at `/mcp`.
    #[cfg(feature = "mcp")]
    pub(super) tools: Vec<crate::mcp::Tools>,
    /// `None` if `--metrics` serves them at another address.
    pub(super) metrics: Option<PrometheusHandle>,
}

/// The extractor through which a handler receives the [`ServerState`].
pub(super) type StateExtractor = State<Arc<ServerState>>;

impl ServerState {
    /// Runs a read or a small write of one raw value, which needs no encoding, and only waits unless the store blocks.
    /// `None` if it panics. Each hand-over to the store's threads and back would cost more than the request itself.
    pub(super) async fn run_light<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        if self.store_may_block {
            return self.workers.run(work).await;
        }
        AssertUnwindSafe(work).catch_unwind().await.ok()
    }

    /// The lease with this ID, if it is this client's and still held.
    pub(super) async fn lease(&self, id: &str, client: &Client) -> Result<ClientLease, Problem> {
        self.client_leases.find(id, client, Lookup::Verified).await
    }

    /// The fence for store requests, if the request names the lease of a lock.
    pub(super) async fn fence(&self, client: &Client, headers: &HeaderMap) -> Result<Option<Fence>, Problem> {
        Ok(self.named_lease(client, headers).await?.and_then(|lease| lease.fence()))
    }

    /// The lease of a lock, if the request names one.
    pub(super) async fn named_lease(
        &self,
        client: &Client,
        headers: &HeaderMap,
    ) -> Result<Option<ClientLease>, Problem> {
        let Some(id) = LeaseHeader::parse(headers)?.lock else { return Ok(None) };
        self.lease(id, client).await.map(Some)
    }

    /// The memory that checks a claim, if the client names one.
    pub(super) fn claim_memory(
        &self,
        client: &Client,
        headers: &HeaderMap,
    ) -> Result<Option<ClaimMemory>, Problem> {
        let Some(ClaimId { queue, claim, .. }) = LeaseHeader::parse(headers)?.claim else { return Ok(None) };
        Ok(Some(self.memory_of_claim(client, &queue, &claim)?))
    }
}

/// The leases in [`LEASE_HEADER`]: that of a lock, that of a claim, or both with a comma between them.
///
/// They share a header so that a server that knows no claims refuses the request instead of ignoring one.
#[derive(Default)]
pub(super) struct LeaseHeader<'a> {
    pub(super) lock: Option<&'a str>,
    pub(super) claim: Option<ClaimId>,
}

impl<'a> LeaseHeader<'a> {
    pub(super) fn parse(headers: &'a HeaderMap) -> Result<Self, Problem> {
        let mut leases = Self::default();
        let Some(list) = headers.get(LEASE_HEADER) else { return Ok(leases) };
        for id in list.to_str().unwrap_or_default().split(',').map(str::trim) {
            let repeated = match ClaimId::parse(id) {
                Some(claim) => leases.claim.replace(claim).is_some(),
                None => leases.lock.replace(id).is_some(),
            };
            if repeated {
                return Err(Problem::invalid(
                    "Redfence-Lease: name at most one lock's lease and one claim's",
                ));
            }
        }
        Ok(leases)
    }
}

impl Deref for ServerState {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.service
    }
}
