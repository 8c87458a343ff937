//! Remembers the values of leaders, so that a heartbeat can restore them on Redis nodes.
//!
//! A node that rejoins gets a term's lock back, but not its value. A lease id has no room for the value, and does
//! not say whether its lease is a term.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, PoisonError};

use redfence::lock::PortableLease;
use redfence::primitives::Leader;
use redfence::{DistributedLock, FencingToken};

/// A lease is forgotten after at least this many others were used since its own last use.
const GENERATION: usize = 25_000;

/// After this many reads without a leader, a lease counts as an ordinary lock. The first can precede the value.
const MAX_MISSES: u8 = 2;

#[derive(Default)]
pub(super) struct LeaderValues {
    /// The current and the previous generation, by the hash of name and token.
    generations: Mutex<[HashMap<u64, Known>; 2]>,
    hasher: RandomState,
}

#[derive(Default)]
struct Known {
    leader: Option<Box<Leader>>,
    misses: u8,
}

impl LeaderValues {
    pub(super) fn remember(&self, election: &str, leader: &Leader) {
        self.with(election, leader.token, |known| known.leader = Some(Box::new(leader.clone())));
    }

    /// Adds the value to a resumed lease, if that is a known term.
    pub(super) fn attach(&self, lease: PortableLease, token: FencingToken) -> PortableLease {
        match self.with(lease.resource(), token, |known| known.leader.clone()) {
            Some(leader) => lease.with_value(&leader.value, leader.since),
            None => lease,
        }
    }

    /// Finds out whether a lease is a term. It does so in the background, because the read waits for silent nodes.
    pub(super) fn learn(self: &Arc<Self>, locks: &DistributedLock, name: &str, token: FencingToken) {
        if locks.backend_name() != "redlock"
            || self.with(name, token, |known| known.leader.is_some() || known.misses >= MAX_MISSES)
        {
            return;
        }
        let (values, election, name) = (Arc::clone(self), locks.election(name), name.to_owned());
        tokio::spawn(async move {
            match election.leader().await {
                Ok(Some(leader)) => values.remember(&name, &leader),
                Ok(None) => values.with(&name, token, |known| known.misses = known.misses.saturating_add(1)),
                // The next heartbeat tries again.
                Err(_) => {}
            }
        });
    }

    fn with<T>(&self, name: &str, token: FencingToken, visit: impl FnOnce(&mut Known) -> T) -> T {
        let key = self.hasher.hash_one((name, token));
        let [current, previous] = &mut *self.generations.lock().unwrap_or_else(PoisonError::into_inner);
        if current.len() >= GENERATION {
            *previous = std::mem::take(current);
        }
        visit(current.entry(key).or_insert_with(|| previous.remove(&key).unwrap_or_default()))
    }
}
