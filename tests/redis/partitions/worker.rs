//! A worker with its own thread, clients and links. It increments the counter under the lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::memory::{Change, Fence, Read, RedisStore, Store, Written};
use redfence_testing::{Cluster, DEADLINE, Proxy, RedisServer, wait_until};

/// The name of the lock, and of the counter's key.
const COUNTER: &str = "counter";
const STORE_PREFIX: &str = "memory:";

#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) increments: u64,
    pub(crate) ttl: Duration,
    pub(crate) node_timeout: Duration,
    pub(crate) token_check: TokenCheck,
}

/// Whether the store is given the lock's tokens to check. It is never given a version.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenCheck {
    On,
    Off,
}

/// One worker's proxies in front of the servers.
pub(crate) struct Links {
    pub(crate) nodes: Vec<Proxy>,
    store: Proxy,
}

impl Links {
    /// Ends every fault, and delivers the requests that were held.
    pub(crate) fn heal(&self) {
        self.nodes.iter().for_each(Proxy::pass);
        self.store.pass();
    }
}

pub(crate) struct Worker {
    pub(crate) links: Arc<Links>,
    state: Arc<State>,
    thread: JoinHandle<()>,
}

#[derive(Default)]
struct State {
    /// Increments that the store has acknowledged.
    progress: AtomicU64,
    rejected_writes: AtomicU64,
    /// Set by the test, and cleared by the worker once its link holds requests.
    hold_next_write: AtomicBool,
    /// How many chunks the link to the store had carried by then.
    carried_before_write: AtomicU64,
}

impl Worker {
    pub(crate) fn start(nodes: &Cluster, store: &RedisServer, settings: Settings) -> Self {
        let nodes = nodes.iter().map(Proxy::unwatched).collect();
        let links = Arc::new(Links { nodes, store: Proxy::unwatched(store) });
        let state = Arc::<State>::default();
        let thread = std::thread::spawn({
            let links = Arc::clone(&links);
            let state = Arc::clone(&state);
            move || block_on(increment_many_times(&links, &state, settings))
        });
        Self { links, state, thread }
    }

    /// How many of its increments the store has acknowledged.
    pub(crate) fn progress(&self) -> u64 {
        self.state.progress.load(Ordering::SeqCst)
    }

    /// Returns when the worker has sent its next write. The link to the store holds it until it is healed.
    pub(crate) fn hold_next_write(&self) {
        self.state.hold_next_write.store(true, Ordering::SeqCst);
        wait_until(DEADLINE, || !self.state.hold_next_write.load(Ordering::SeqCst));
        let carried = self.state.carried_before_write.load(Ordering::SeqCst);
        wait_until(DEADLINE, || self.links.store.carried() as u64 > carried);
    }

    /// Waits for the last increment. Returns how many writes the store has rejected.
    pub(crate) fn finish(self) -> u64 {
        self.thread.join().expect("the worker does not panic");
        self.state.rejected_writes.load(Ordering::SeqCst)
    }
}

/// The worker's program. It repeats an increment until the store has acknowledged it.
async fn increment_many_times(links: &Links, state: &State, settings: Settings) {
    let locks = DistributedLock::builder()
        .nodes(links.nodes.iter().map(Proxy::url))
        .ttl(settings.ttl)
        .node_timeout(settings.node_timeout)
        .build()
        .expect("valid settings");
    let store = open_store(&links.store.url()).await;

    while state.progress.load(Ordering::SeqCst) < settings.increments {
        let guard = locks.lock(COUNTER).auto_extend(false).timeout(DEADLINE).await.expect("the lock");
        let fence = (settings.token_check == TokenCheck::On).then(|| guard.to_fence());
        // Checking the lease is the best that a client can do without a token.
        if let Some(count) = read(&store, fence.as_ref()).await
            && guard.is_held()
        {
            if state.hold_next_write.load(Ordering::SeqCst) {
                links.store.hold_requests();
                state.carried_before_write.store(links.store.carried() as u64, Ordering::SeqCst);
                state.hold_next_write.store(false, Ordering::SeqCst);
            }
            let is_applied = write(&store, fence.as_ref(), count + 1).await;
            let outcome = if is_applied { &state.progress } else { &state.rejected_writes };
            outcome.fetch_add(1, Ordering::SeqCst);
        }
        guard.release().await;
    }
    locks.drain(DEADLINE).await;
}

/// Reads the counter directly from its server.
pub(crate) fn read_counter(server: &RedisServer) -> u64 {
    let count = block_on(async { read(&open_store(&server.url()).await, None).await });
    count.expect("a read without a token is never rejected")
}

async fn open_store(url: &str) -> RedisStore {
    RedisStore::open_within(url, STORE_PREFIX, DEADLINE).await.expect("the store opens")
}

/// Returns `None` if the store rejects the token.
async fn read(store: &RedisStore, fence: Option<&Fence>) -> Option<u64> {
    match store.read(COUNTER, fence).await.expect("the store answers") {
        Read::Value { value, .. } => Some(String::from_utf8_lossy(&value).parse().expect("a number")),
        Read::Missing { .. } => Some(0),
        Read::Fenced { .. } => None,
    }
}

/// Returns false if the store rejects the token.
async fn write(store: &RedisStore, fence: Option<&Fence>, count: u64) -> bool {
    let text = count.to_string();
    let change = Change { fence, ..Change::set(text.as_bytes()) };
    match store.write(COUNTER, change).await.expect("the store answers") {
        Written::Applied { .. } => true,
        Written::Fenced { .. } => false,
        other => unreachable!("no version was expected, and yet {other:?}"),
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(work)
}
