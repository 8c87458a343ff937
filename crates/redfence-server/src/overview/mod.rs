//! Collects locks, leaders, queues, budgets, held keys and health for an operator. It reads them only on request.

mod cache;
mod held_keys;
mod lock_rows;
mod queues;
mod report;

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use redfence::DistributedLock;
use redfence::health::HealthCheck;
use redfence::lock::Listing;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::memory::recipes::{Budget, BudgetError, Totals, budget_names, queue_names};
use redfence::memory::{SharedMemory, Store};

use crate::service::Service;
use cache::Cache;
use held_keys::held_keys;
use lock_rows::{LockRows, OwnClients};
use queues::queue_state;
pub use report::{BudgetState, Health, HeldKey, HeldLock, Overview, QueueState, SectionSizes, TaskState};

/// The default for [`Selection::limit`].
pub const DEFAULT_LIMIT: usize = 100;

/// How long a store that has failed its health check is read. One that only refuses writes still responds.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// What to include.
#[derive(Clone, Debug)]
pub struct Selection {
    /// Text that a name, or the label of a holder or waiter, must contain.
    pub filter: String,
    /// The maximum number of items in each section.
    pub limit: usize,
    /// The prefixes that the caller may see.
    pub(crate) locks: Option<String>,
    pub(crate) memory: Option<String>,
}

impl Default for Selection {
    fn default() -> Self {
        Self {
            filter: String::new(),
            limit: DEFAULT_LIMIT,
            locks: Some(String::new()),
            memory: Some(String::new()),
        }
    }
}

/// The source of [`Overview`]s.
pub struct Collector {
    locks: DistributedLock,
    memory: Option<SharedMemory>,
    health: HealthCheck,
    server: Option<OwnClients>,
    listing: Cache<Listing>,
    queues: Cache<Vec<String>>,
    budgets: Cache<Vec<String>>,
}

impl Collector {
    /// Without a store, there are no queues or budgets.
    pub fn new(locks: DistributedLock, store: Option<Arc<dyn Store>>, health: HealthCheck) -> Self {
        let memory = store.map(SharedMemory::shared);
        Self {
            locks,
            memory,
            health,
            server: None,
            listing: Cache::new(),
            queues: Cache::new(),
            budgets: Cache::new(),
        }
    }

    /// Also shows what only this server knows about its clients.
    pub(crate) fn of_server(self, service: &Service) -> Self {
        let server = OwnClients { heirs: Arc::clone(&service.heirs), waiters: Arc::clone(&service.waiters) };
        Self { server: Some(server), ..self }
    }

    /// Reads the current state. An outage of the nodes or the store leaves the other's sections intact.
    pub async fn collect(&self, selection: &Selection) -> Overview {
        let mut all = Overview::default();
        let mut stored = Overview::default();
        let results = tokio::join!(
            Box::pin(self.add_locks(selection, &mut all)),
            Box::pin(self.add_store(selection, &mut stored))
        );
        all.errors.extend(results.0.err().map(|error| format!("locks and leaders: {error}")));
        all.errors.extend(results.1.err().map(|error| format!("queues and budgets: {error}")));
        all.health.append(&mut stored.health);
        all.totals.queues = stored.totals.queues;
        all.totals.budgets = stored.totals.budgets;
        Overview {
            queues: stored.queues,
            budgets: stored.budgets,
            held_keys: stored.held_keys,
            matching_held_keys: stored.matching_held_keys,
            ..all
        }
    }

    async fn add_locks(&self, selection: &Selection, overview: &mut Overview) -> Result<(), String> {
        let Some(prefix) = &selection.locks else { return Ok(()) };
        let locks = self.locks.clone();
        let scan = async move {
            let listing = locks.list_indexed().await;
            let is_complete = listing.failed.len() <= locks.quorum().spare();
            is_complete.then_some(listing).ok_or_else(|| "too few nodes respond".to_owned())
        };
        let (health, listing) = tokio::join!(self.lock_health(), self.listing.get(scan));
        overview.health = health;
        let listing = listing?;
        overview.may_omit_classic_locks = listing.may_omit_classic;
        let rows = LockRows { locks: &self.locks, server: self.server.as_ref(), listing: &listing, prefix };
        Box::pin(rows.add_to(overview, &selection.filter, selection.limit)).await;
        Ok(())
    }

    async fn lock_health(&self) -> Vec<Health> {
        let checked = self.health.check().await;
        let service = Health { name: "locks".to_owned(), problem: checked.locks.err() };
        let node = |(address, problem)| Health { name: format!("node {address}"), problem };
        std::iter::once(service).chain(checked.node_problems.into_iter().map(node)).collect()
    }

    async fn add_store(&self, selection: &Selection, overview: &mut Overview) -> Result<(), String> {
        let (Some(memory), Some(prefix)) = (&self.memory, &selection.memory) else { return Ok(()) };
        let checked = self.health.check().await;
        let import = (checked.unfinished_imports > 0).then(|| "an import is unfinished".to_owned());
        let problem = checked.store.clone().err().or(import);
        overview.health.push(Health { name: "store".to_owned(), problem });
        let reading = async {
            self.add_queues_and_budgets(memory, prefix, selection, overview).await?;
            let held = held_keys(&**memory.store(), prefix, &selection.filter, now()).await;
            overview.held_keys = held.map_err(|error| error.to_string())?;
            overview.matching_held_keys = overview.held_keys.len();
            overview.held_keys.truncate(selection.limit);
            Ok(())
        };
        match checked.store {
            Ok(()) => reading.await,
            Err(_) => tokio::time::timeout(OUTAGE_TIMEOUT, reading)
                .await
                .map_err(|_| "the store is unavailable".to_owned())?,
        }
    }

    async fn add_queues_and_budgets(
        &self,
        memory: &SharedMemory,
        prefix: &str,
        selection: &Selection,
        overview: &mut Overview,
    ) -> Result<(), String> {
        let for_queues = memory.clone();
        let for_budgets = memory.clone();
        let queues =
            self.queues.get(async move { queue_names(&for_queues).await.map_err(|error| error.to_string()) });
        for name in queues.await?.iter().filter(|name| format!("{name}/").starts_with(prefix)) {
            if overview.queues.len() == selection.limit {
                overview.totals.queues += usize::from(name.contains(&selection.filter));
                continue;
            }
            let state = queue_state(memory, name.clone(), (&selection.filter, selection.limit), now()).await;
            overview.queues.extend(state.map_err(|error| error.to_string())?);
            overview.totals.queues = overview.queues.len();
        }
        let budgets = self
            .budgets
            .get(async move { budget_names(&for_budgets).await.map_err(|error| error.to_string()) });
        let is_wanted = |name: &&String| name.starts_with(prefix) && name.contains(&selection.filter);
        let budgets: Vec<_> = budgets.await?.iter().filter(is_wanted).cloned().collect();
        overview.totals.budgets = budgets.len();
        for name in budgets.into_iter().take(selection.limit) {
            match Budget::new(memory.clone(), &name)
                .account_without_writing()
                .await
                .map(|account| account.totals())
            {
                Ok(Totals { limit, spent, reserved, available, .. }) => {
                    overview.budgets.push(BudgetState { name, limit, spent, reserved, available });
                }
                Err(BudgetError::Memory(error)) => return Err(error.to_string()),
                // It was deleted after the scan.
                Err(_) => overview.totals.budgets -= 1,
            }
        }
        Ok(())
    }
}

fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_micros(SystemClock::default().unix_micros())
}
