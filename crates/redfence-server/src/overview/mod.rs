//! Collects locks, leaders, queues, budgets, held keys and health for an operator. It reads them only on request.

mod cache;
mod held_keys;
mod queues;
mod report;

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use redfence::DistributedLock;
use redfence::health::HealthCheck;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::{self, Label, Listing, LockState};
use redfence::memory::recipes::{Budget, BudgetError, Totals, budget_names, queue_names};
use redfence::memory::{SharedMemory, Store};

use cache::Cache;
use held_keys::held_keys;
use queues::queue_state;
pub use report::{BudgetState, Health, HeldKey, HeldLock, Overview, QueueState, SectionSizes, TaskState};

/// The default for [`Selection::limit`].
pub const DEFAULT_LIMIT: usize = 100;

/// How long a store that has failed its health check is read. One that only refuses writes still responds.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// How many locks are inspected at once.
const CONCURRENCY: usize = 16;

/// What to include.
#[derive(Clone, Debug)]
pub struct Selection {
    /// Text that a name or a holder's label must contain.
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
    listing: Cache<Listing>,
    queues: Cache<Vec<String>>,
    budgets: Cache<Vec<String>>,
}

impl Collector {
    /// Without a store, there are no queues or budgets.
    pub fn new(locks: DistributedLock, store: Option<Arc<dyn Store>>, health: HealthCheck) -> Self {
        let memory = store.map(SharedMemory::shared);
        Self { locks, memory, health, listing: Cache::new(), queues: Cache::new(), budgets: Cache::new() }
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
        let mut shown = Vec::new();
        overview.may_omit_classic_locks = listing.may_omit_classic;
        for (name, lock) in &listing.locks {
            let label = lock.label.as_ref().map_or("", |label| &label.text);
            let matches = name.contains(&selection.filter) || label.contains(&selection.filter);
            if matches && name.starts_with(prefix) && lock.state != LockState::Free {
                let total = if is_leader_term(lock) {
                    &mut overview.totals.leaders
                } else {
                    &mut overview.totals.locks
                };
                *total += 1;
                shown.extend((*total <= selection.limit).then_some((name, lock)));
            }
        }
        // Inspect each lock again, because the listing omits waiters and may be out of date.
        for chunk in shown.chunks(CONCURRENCY) {
            let inspections: Vec<_> = chunk.iter().map(|(name, _)| self.locks.inspect(name)).collect();
            for (&(name, listed), nodes) in chunk.iter().zip(join_all(inspections).await) {
                let lock = nodes
                    .map_or_else(|_| listed.clone(), |nodes| lock::Overview::of(&nodes, self.locks.quorum()));
                let (section, total) = match is_leader_term(listed) {
                    true => (&mut overview.leaders, &mut overview.totals.leaders),
                    false => (&mut overview.locks, &mut overview.totals.locks),
                };
                match lock.state {
                    LockState::Free => *total -= 1,
                    _ => section.push(held_lock(name, &lock)),
                }
            }
        }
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

fn is_leader_term(lock: &lock::Overview) -> bool {
    lock.label.as_ref().and_then(Label::term).is_some()
}

fn held_lock(name: &str, lock: &lock::Overview) -> HeldLock {
    let parts = lock.label.as_ref().map(|label| match Label::split(&label.text) {
        _ if is_leader_term(lock) => (None, label.text.as_str()),
        // HTTP clients and commands write `NAME: PURPOSE`.
        (None, text) => match text.split_once(": ") {
            Some((agent, purpose)) => (Some(agent), purpose),
            // Without a note, they write only the name.
            None => (Some(text).filter(|text| !text.is_empty() && !text.contains(' ')), text),
        },
        named => named,
    });
    HeldLock {
        name: name.to_owned(),
        state: lock.state.to_string(),
        agent: parts.and_then(|(agent, _)| agent).map(str::to_owned),
        purpose: parts.map(|(_, purpose)| purpose.to_owned()),
        ms_left: lock.remaining.map(|left| left.as_millis() as u64),
        held_ms: lock
            .label
            .as_ref()
            .map(|label| now().duration_since(label.since).unwrap_or_default().as_millis() as u64),
        waiters: lock
            .waiters
            .iter()
            .map(|waiter| match Label::split(&waiter.label.text) {
                (Some(agent), purpose) => format!("{agent}: {purpose}"),
                (None, text) => text.to_owned(),
            })
            .collect(),
    }
}
