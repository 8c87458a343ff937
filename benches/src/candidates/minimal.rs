//! The baseline: Redlock directly on the `redis` crate, without drift allowance, confirm round or error
//! handling.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use redfence::lock::clock::{Entropy, SystemEntropy};
use redis::aio::MultiplexedConnection;

pub(super) const RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) else return 0 end";

/// The longest pause between two tries.
const MAX_RETRY_PAUSE: Duration = Duration::from_millis(2);

/// SET NX PX on all nodes, and a release that compares the owner.
pub(crate) struct Minimal {
    connections: Vec<MultiplexedConnection>,
    release: redis::Script,
}

impl Minimal {
    pub(crate) async fn connect(urls: &[String]) -> Self {
        let mut connections = Vec::new();
        for url in urls {
            let client = redis::Client::open(url.as_str()).expect("a URL");
            connections.push(client.get_multiplexed_async_connection().await.expect("a connection"));
        }
        let release = redis::Script::new(RELEASE);
        for connection in &mut connections {
            release.load_async(connection).await.expect("the script is loaded");
        }
        Self { connections, release }
    }

    pub(super) async fn pair(&self, key: &str) {
        let owner = SystemEntropy::default().owner().to_string();
        assert!(self.set(key, &owner).await, "nobody else is here");
        assert!(self.delete(key, &owner, quorum(self.connections.len())).await, "it was ours");
    }

    /// Retries until the lock is acquired, and returns the owner value.
    pub(super) async fn acquire(&self, key: &str) -> String {
        let entropy = SystemEntropy::default();
        loop {
            let owner = entropy.owner().to_string();
            if self.set(key, &owner).await {
                return owner;
            }
            self.release(key, &owner).await;
            tokio::time::sleep(MAX_RETRY_PAUSE.mul_f64(entropy.chance())).await;
        }
    }

    /// Waits for all nodes, because a dropped request may never be sent, and its key would block other
    /// clients.
    pub(super) async fn release(&self, key: &str, owner: &str) {
        self.delete(key, owner, self.connections.len()).await;
    }

    async fn set(&self, key: &str, owner: &str) -> bool {
        let set = self.connections.iter().cloned().map(|mut connection| {
            let mut command = redis::cmd("SET");
            command.arg(key).arg(owner).arg("NX").arg("PX").arg(60_000);
            async move {
                command.query_async::<Option<String>>(&mut connection).await.is_ok_and(|set| set.is_some())
            }
        });
        enough_succeed(set.collect(), quorum(self.connections.len())).await
    }

    async fn delete(&self, key: &str, owner: &str, needed: usize) -> bool {
        let release = self.connections.iter().cloned().map(|mut connection| {
            let mut call = self.release.prepare_invoke();
            call.key(key).arg(owner);
            async move { call.invoke_async::<i64>(&mut connection).await == Ok(1) }
        });
        enough_succeed(release.collect(), needed).await
    }
}

/// The size of a majority.
pub(super) const fn quorum(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// Whether enough nodes agree. Returns as soon as they do.
async fn enough_succeed(mut pending: FuturesUnordered<impl Future<Output = bool>>, needed: usize) -> bool {
    let mut successes = 0;
    while let Some(succeeded) = pending.next().await {
        successes += usize::from(succeeded);
        if successes == needed {
            return true;
        }
    }
    false
}
