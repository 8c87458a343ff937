//! Runs the clients of one history, on two keys of its own.
//!
//! Most calls go to the first key. A commit also purges other keys, so the writes of the second can damage the first.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use redfence::memory::Store;

use super::checker::{self, Allowances};
use super::client::Client;
use super::history::{History, Recorder};
use crate::fixture::StoreKind;

pub(super) const CLIENTS: usize = 4;

/// The locks of a history. The empty name stands for tokens without one.
const LOCKS: [&[&str]; 3] = [&["x"], &[""], &["x", "y", ""]];
/// The first TTL of an aimed history, in microseconds. A busy machine needs the longer ones to hit the deadline.
const AIMED_TTLS: [i64; 5] = [8_000, 8_000, 16_000, 16_000, 80_000];

/// What the clients of one history share.
pub(super) struct Workload {
    pub(super) seed: u64,
    pub(super) locks: &'static [&'static str],
    /// The latest token of every lock. Tokens are even, so that a refusal with a token's successor stands out.
    pub(super) token: AtomicU64,
    /// Whether the clients abandon some of their calls.
    pub(super) cancels: bool,
    pub(super) first: RecordedKey,
    pub(super) second: RecordedKey,
}

/// A key, and the calls that it has received.
pub(super) struct RecordedKey {
    pub(super) key: String,
    pub(super) recorder: Recorder,
}

impl Workload {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            locks: LOCKS[seed as usize % LOCKS.len()],
            token: AtomicU64::new(4),
            cancels: false,
            first: RecordedKey { key: format!("history/{seed}"), recorder: Recorder::default() },
            second: RecordedKey { key: format!("second/{seed}"), recorder: Recorder::default() },
        }
    }

    /// Runs one client on each connection, and returns the first key's history. Those of odd seeds are aimed at
    /// the end of a TTL.
    pub(super) async fn run(self: &Arc<Self>, stores: &[Arc<dyn Store>]) -> History {
        let connect = |(number, store)| Client::new(number, Arc::clone(store), Arc::clone(self));
        let mut clients: Vec<_> = stores.iter().enumerate().map(connect).collect();
        let is_aimed = self.seed % 2 == 1;
        if is_aimed {
            clients[0].create(AIMED_TTLS[self.seed as usize % AIMED_TTLS.len()]).await;
        }
        let start = |client: Client| match is_aimed {
            true => tokio::spawn(client.meet_at_the_deadline()),
            false => tokio::spawn(client.mix_requests()),
        };
        for task in clients.into_iter().map(start).collect::<Vec<_>>() {
            task.await.expect("the client finishes");
        }
        self.first.recorder.history().clone()
    }

    /// Linearizability is local, so each key is checked alone.
    pub(super) fn assert_linearizable(&self, kind: StoreKind) {
        for RecordedKey { recorder, .. } in [&self.first, &self.second] {
            checker::assert_linearizable(&recorder.history(), Allowances::of(kind), self.seed);
        }
    }
}
