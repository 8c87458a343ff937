//! No statement of a write, a read, a claim or a settlement visits more rows because the store has been used.
//!
//! A new release of a database can change a query plan, and no other test would notice.

mod postgres;
mod sqlite;

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use redfence::memory::recipes::{Budget, TaskQueue};
use redfence::memory::{
    Change, Committed, Expiry, Fence, Fetch, Idempotency, KeyedWrite, Put, Read, SharedMemory, Store,
    Written, new_operation,
};

use crate::case::fence;

/// How many rows of each kind the store has before the calls are measured.
const ROWS: usize = 400;

/// How often each call is measured. PostgreSQL changes a statement's plan after five runs.
const ROUNDS: usize = 7;

const HOUR: Duration = Duration::from_hours(1);

/// One run of a statement.
struct Run {
    statement: String,
    /// In the unit of the database's counter.
    visited: u64,
}

#[track_caller]
fn assert_at_most(limit: u64, runs: &[Run], case: &str) {
    assert!(runs.len() > 100 * ROUNDS, "{case}: only {} statements were counted", runs.len());
    let worst = runs.iter().max_by_key(|run| run.visited).expect("a run");
    assert!(
        worst.visited <= limit,
        "{case}: {} instead of at most {limit}: {}",
        worst.visited,
        worst.statement
    );
}

/// A store, and the calls that are measured on it.
struct Workload {
    store: Arc<dyn Store>,
    tasks: TaskQueue,
    budget: Budget,
}

impl Workload {
    fn on(store: Arc<dyn Store>) -> Self {
        let memory = SharedMemory::shared(Arc::clone(&store));
        Self { store, tasks: TaskQueue::new(memory.clone(), "jobs"), budget: Budget::new(memory, "spend") }
    }

    /// Leaves many values, and many writes and locks of one key, tasks in each state, and settlements.
    async fn populate(&self) {
        let embeddings = [vec![1.0, 0.0]];
        for batch in 0..10 {
            let keys = Vec::from_iter((0..ROWS).map(|number| format!("facts/{batch}/{number}")));
            let put = |key| Put::set(key, b"1").embeddings(&embeddings).expiry(Expiry::After(HOUR));
            let puts = Vec::from_iter(keys.iter().map(String::as_str).map(put));
            self.store.commit(&puts, new_operation()).await.expect("a reply");
        }
        self.budget.open(u64::MAX).await.expect("a budget");
        for number in 0..ROWS {
            self.update_under(&holder(&format!("old/{number}"))).await;
            self.settle(&format!("old/{number}")).await;
            self.complete_a_task(&format!("done/{number}")).await;
        }
        for number in 0..ROWS {
            self.tasks.add(&format!("claimed/{number}"), b"").await.expect("a task");
            self.tasks.claim("worker", HOUR).await.expect("a reply").expect("a claim");
            self.tasks.add_after(&format!("delayed/{number}"), b"", HOUR).await.expect("a task");
        }
        for number in 0..ROWS {
            self.tasks.add(&format!("waiting/{number}"), b"").await.expect("a task");
        }
    }

    /// Makes each call several times, with new names that begin with `case`.
    async fn run(&self, case: &str) {
        for round in 0..ROUNDS {
            let name = format!("{case}/{round}");
            self.read_and_write(&name).await;
            self.update_under(&holder(&name)).await;
            self.settle(&name).await;
            self.complete_a_task(&name).await;
        }
    }

    async fn read_and_write(&self, key: &str) {
        let store = &*self.store;
        let written = Idempotency::new(key, "request").commit(store, Put::set(key, b"1")).await;
        assert_matches!(written, Ok(KeyedWrite::Applied { .. }));
        let embeddings = [vec![0.0, 1.0]];
        let put = Put::set(key, b"2").embeddings(&embeddings).expiry(Expiry::After(HOUR));
        let committed = store.commit(&[put], new_operation()).await;
        assert_matches!(committed, Ok(Committed::Applied { .. }));
        let read = store.fetch(key, Fetch::default().with_embeddings()).await;
        assert_matches!(read, Ok(Read::Value { .. }));
        let removed = store.write(key, Change::remove().expecting(2)).await;
        assert_matches!(removed, Ok(Written::Applied { .. }));
    }

    async fn update_under(&self, holder: &Fence) {
        self.store.fetch("total", Fetch::default().under(holder).reserving(HOUR)).await.expect("a reply");
        let written = self.store.write("total", Change::set(b"1").under(holder)).await;
        assert_matches!(written, Ok(Written::Applied { .. }));
    }

    async fn settle(&self, name: &str) {
        let reservation = self.budget.reserve(2).await.expect("a reservation");
        self.budget.idempotent(name).settle(&reservation, 1).await.expect("a settlement");
    }

    async fn complete_a_task(&self, name: &str) {
        self.tasks.add(name, b"work").await.expect("a task");
        let claim = self.tasks.claim("worker", HOUR).await.expect("a reply").expect("a claim");
        self.tasks.extend(&claim, HOUR).await.expect("an extension");
        self.tasks.complete_with(&claim, &[Put::set("result", b"1")]).await.expect("a completion");
    }
}

fn holder(order: &str) -> Fence {
    fence(5).for_lock(&format!("orders/{order}"))
}
