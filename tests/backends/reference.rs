//! The queue that the model and the drawn runs ask is the queue that the services keep.

use std::collections::BTreeMap;

use redfence::LockGuard;
use redfence::lock::error::AcquireError;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::backends::service::{Kind, NAME, SOON, Service, on, on_each, release, token};
use crate::backends::support::Live;
use crate::backends::support::queue::ReferenceQueue;

pub(crate) fn tests() -> Vec<Live> {
    [
        on_each![random_requests_have_the_same_outcome_as_in_the_reference,],
        on![PgBouncer =>
            random_requests_have_the_same_outcome_as_in_the_reference,
        ],
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Contenders by number, each with a handle of its own.
struct Contenders {
    service: Service,
    reference: ReferenceQueue<usize>,
    /// By what the service calls them.
    owners: BTreeMap<usize, String>,
    waiting: BTreeMap<usize, JoinHandle<Result<LockGuard, AcquireError>>>,
    held: BTreeMap<usize, LockGuard>,
    /// Tokens in the order of the reference's numbers.
    tokens: BTreeMap<u64, u64>,
}

impl Contenders {
    /// Somebody new lines up, or asks whether the lock is free.
    async fn enter(&mut self, who: usize, only_if_free: bool) {
        let locks = self.service.locks();
        let place = self.reference.enter(who, only_if_free, 1);
        if only_if_free {
            match (locks.lock(NAME).auto_extend(true).try_acquire().await, place) {
                (Ok(guard), Some(_)) => drop(self.held.insert(who, guard)),
                (Err(AcquireError::Contended { .. }), None) => return,
                (said, place) => panic!("{said:?}, and the reference says {place:?}"),
            }
        } else {
            let request = locks.lock(NAME).auto_extend(true).timeout(SOON * 10);
            self.waiting.insert(who, tokio::spawn(request.acquire()));
        }
        self.note_last(who).await;
    }

    async fn note_last(&mut self, who: usize) {
        self.service.until_places(NAME, self.reference.places().len()).await;
        let last = self.service.places(NAME).await.pop().expect("a place");
        self.owners.insert(who, last.owner);
    }

    /// Whoever is first gets the lock; then both queues are the same.
    async fn settle(&mut self) {
        if let Some(first) = self.reference.places().first().copied() {
            if let Some(waiting) = self.waiting.remove(&first.who) {
                let guard =
                    timeout(SOON, waiting).await.expect("its turn").expect("no panic").expect("the lock");
                self.held.insert(first.who, guard);
            }
            self.tokens.insert(first.number, token(&self.held[&first.who]));
        }
        let wanted = self.reference.places().len();
        self.service.until_places(NAME, wanted).await;
        let seen = self.service.places(NAME).await.into_iter().map(|place| place.owner);
        let expected = self.reference.places().iter().map(|place| self.owners[&place.who].clone());
        assert_eq!(seen.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        assert!(self.waiting.values().all(|waiting| !waiting.is_finished()), "somebody was served too early");
        assert!(self.tokens.values().is_sorted_by(|a, b| a < b), "{:?}", self.tokens);
    }

    /// Somebody leaves: the holder by a release, a waiter because its caller goes away.
    async fn leave(&mut self, who: usize) {
        assert!(self.reference.leave(who));
        match self.held.remove(&who) {
            Some(guard) => release(guard).await,
            None => self.waiting.remove(&who).expect("it waits").abort(),
        }
    }

    /// An operator removes a place. A holder is told, and a waiter goes to the back.
    async fn remove(&mut self, who: usize) {
        let places = self.service.places(NAME).await;
        let place = places.iter().find(|place| place.owner == self.owners[&who]).expect("its place");
        self.service.remove(place).await;
        assert!(self.reference.remove(who));
        match self.held.remove(&who) {
            Some(guard) => drop(timeout(SOON, guard.lost()).await.expect("told")),
            None => {
                self.reference.enter(who, false, 1);
                self.note_last(who).await;
            }
        }
    }
}

async fn random_requests_have_the_same_outcome_as_in_the_reference(kind: Kind) {
    const STEPS: usize = 60;
    let mut rng = fastrand::Rng::with_seed(7);
    let mut contenders = Contenders {
        service: Service::start(kind, 1),
        reference: ReferenceQueue::default(),
        owners: BTreeMap::new(),
        waiting: BTreeMap::new(),
        held: BTreeMap::new(),
        tokens: BTreeMap::new(),
    };
    for who in 0..STEPS {
        let there: Vec<usize> = contenders.reference.places().iter().map(|place| place.who).collect();
        match rng.u8(0..8) {
            0 => contenders.enter(who, true).await,
            1..=3 if there.len() < 5 => contenders.enter(who, false).await,
            4..=6 if !there.is_empty() => contenders.leave(there[rng.usize(..there.len())]).await,
            _ if !there.is_empty() => contenders.remove(there[rng.usize(..there.len())]).await,
            _ => contenders.enter(who, rng.bool()).await,
        }
        contenders.settle().await;
    }
}
