//! Compares the real services with the queue's executable specification, which the model and the simulation
//! use.

use std::collections::BTreeMap;

use redfence::LockGuard;
use redfence::lock::error::AcquireError;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::backends::service::ServiceKind::{self, Etcd, PgBouncer, Postgres, ZooKeeper};
use crate::backends::service::{NAME, Service, release, token};
use crate::backends::support::queue::ReferenceQueue;
use crate::backends::support::{DEADLINE, SHORT_DEADLINE, live};

/// Numbered contenders, each with its own client, in both a real queue and the specification.
struct Contenders {
    service: Service,
    specification: ReferenceQueue<usize>,
    /// Each contender's owner value at the service.
    owners: BTreeMap<usize, String>,
    waiting: BTreeMap<usize, JoinHandle<Result<LockGuard, AcquireError>>>,
    held: BTreeMap<usize, LockGuard>,
    /// The real tokens, keyed by the specification's tokens.
    tokens: BTreeMap<u64, u64>,
}

impl Contenders {
    /// A new contender joins the queue, or makes a single attempt if `only_if_free` is set.
    async fn enter(&mut self, id: usize, only_if_free: bool) {
        let locks = self.service.locks();
        let entry = self.specification.enter(id, only_if_free, 1);
        if only_if_free {
            match (locks.lock(NAME).auto_extend(true).try_acquire().await, entry) {
                (Ok(guard), Some(_)) => drop(self.held.insert(id, guard)),
                (Err(AcquireError::Contended { .. }), None) => return,
                (outcome, entry) => panic!("{outcome:?}, and the reference says {entry:?}"),
            }
        } else {
            let request = locks.lock(NAME).auto_extend(true).timeout(DEADLINE * 4);
            self.waiting.insert(id, tokio::spawn(request.acquire()));
        }
        self.record_last_owner(id).await;
    }

    async fn record_last_owner(&mut self, id: usize) {
        self.service.wait_for_entries(NAME, self.specification.places().len()).await;
        let last = self.service.entries(NAME).await.pop().expect("a place");
        self.owners.insert(id, last.owner);
    }

    /// Waits for the first contender to acquire the lock, and checks that both queues are equal.
    async fn assert_queues_match(&mut self) {
        if let Some(first) = self.specification.places().first().copied() {
            if let Some(waiting) = self.waiting.remove(&first.who) {
                let guard = timeout(SHORT_DEADLINE, waiting)
                    .await
                    .expect("its turn")
                    .expect("no panic")
                    .expect("the lock");
                self.held.insert(first.who, guard);
            }
            self.tokens.insert(first.number, token(&self.held[&first.who]));
        }
        let length = self.specification.places().len();
        self.service.wait_for_entries(NAME, length).await;
        let actual = self.service.entries(NAME).await.into_iter().map(|entry| entry.owner);
        let expected = self.specification.places().iter().map(|entry| self.owners[&entry.who].clone());
        assert_eq!(actual.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        assert!(self.waiting.values().all(|waiting| !waiting.is_finished()), "somebody was served too early");
        assert!(self.tokens.values().is_sorted_by(|a, b| a < b), "{:?}", self.tokens);
    }

    /// A contender leaves: the holder releases the lock, and a waiter is cancelled.
    async fn leave(&mut self, id: usize) {
        assert!(self.specification.leave(id));
        match self.held.remove(&id) {
            Some(guard) => release(guard).await,
            None => self.waiting.remove(&id).expect("it waits").abort(),
        }
    }

    /// An operator removes an entry. A holder loses its lease, and a waiter goes to the back of the queue.
    async fn remove(&mut self, id: usize) {
        let entries = self.service.entries(NAME).await;
        let entry = entries.iter().find(|entry| entry.owner == self.owners[&id]).expect("its place");
        self.service.remove(entry).await;
        assert!(self.specification.remove(id));
        match self.held.remove(&id) {
            Some(guard) => drop(timeout(SHORT_DEADLINE, guard.lost()).await.expect("told")),
            None => {
                self.specification.enter(id, false, 1);
                self.record_last_owner(id).await;
            }
        }
    }
}

#[live(multi_thread, on = [Etcd, ZooKeeper, Postgres, PgBouncer])]
async fn random_requests_have_the_same_outcome_as_in_the_specification(kind: ServiceKind) {
    const STEPS: usize = 60;
    let mut rng = fastrand::Rng::with_seed(7);
    let mut contenders = Contenders {
        service: Service::start(kind, 1),
        specification: ReferenceQueue::default(),
        owners: BTreeMap::new(),
        waiting: BTreeMap::new(),
        held: BTreeMap::new(),
        tokens: BTreeMap::new(),
    };
    for id in 0..STEPS {
        let queued: Vec<usize> = contenders.specification.places().iter().map(|entry| entry.who).collect();
        match rng.u8(0..8) {
            0 => contenders.enter(id, true).await,
            1..=3 if queued.len() < 5 => contenders.enter(id, false).await,
            4..=6 if !queued.is_empty() => contenders.leave(queued[rng.usize(..queued.len())]).await,
            _ if !queued.is_empty() => contenders.remove(queued[rng.usize(..queued.len())]).await,
            _ => contenders.enter(id, rng.bool()).await,
        }
        contenders.assert_queues_match().await;
    }
}
