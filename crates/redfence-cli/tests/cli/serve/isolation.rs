//! Requests that occupy their thread must not delay leases.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::clock::SystemClock;
use redfence::memory::{BackendId, InProcessStore, Store, StoreError};
use redfence::node::EmbeddedCluster;
use redfence_server::serve::{Options, Server};
use serde_json::json;

use super::daemon::Api;
use crate::support::{DEADLINE, store_wrapper, wait_until};

/// Blocks the thread of a request while the gate is locked, as the encoding of a large value does.
#[derive(Debug, Default)]
struct BlockingStore {
    store: InProcessStore,
    gate: RwLock<()>,
    reached: AtomicBool,
}

impl BlockingStore {
    fn wait_at_gate(&self) -> &InProcessStore {
        self.reached.store(true, SeqCst);
        drop(self.gate.read());
        &self.store
    }
}

#[store_wrapper(inner = self.wait_at_gate())]
#[async_trait::async_trait]
impl Store for BlockingStore {
    async fn backend(&self) -> Result<Option<BackendId>, StoreError> {
        self.store.backend().await
    }

    async fn change_backend(&self, from: &BackendId, to: &BackendId) -> Result<(), StoreError> {
        self.store.change_backend(from, to).await
    }
}

/// The runtime has one thread, so one request that blocks it would stop the server.
#[tokio::test]
async fn leases_are_served_while_any_request_for_values_blocks_its_thread() {
    let nodes = EmbeddedCluster::start(3).await.unwrap();
    let locks = DistributedLock::builder().nodes(nodes.urls()).node_timeout(Duration::from_secs(20));
    let server = Server::bind(&"127.0.0.1:0".parse().unwrap(), None, None).await.unwrap();
    let (api, store) = (Api::at(&server.url()), Arc::new(BlockingStore::default()));
    let gated = Arc::clone(&store);
    let client = tokio::task::spawn_blocking(move || send_requests(&api, &gated));
    let (clock, done) = (Arc::new(SystemClock::default()), async { client.await.unwrap() });
    server.run(locks.build().unwrap(), store, clock, Options::default(), done).await;
}

fn send_requests(api: &Api, store: &BlockingStore) {
    let check_leases_during = |request: &(dyn Fn() + Sync)| {
        std::thread::scope(|threads| {
            let _closed = store.gate.write().expect("no panic");
            store.reached.store(false, SeqCst);
            threads.spawn(request);
            wait_until(DEADLINE, || store.reached.load(SeqCst));
            let lease = api.lease("r", 300_000);
            api.heartbeat(&lease).expect(200);
            assert_eq!(api.release(&lease), "released");
            api.get("/healthz").expect(200);
        });
    };
    for status in [200, 412] {
        check_leases_during(&|| {
            drop(api.call("PUT", "/v1/memory/k", &[("if-match", "0")], b"x").expect(status))
        });
    }
    for path in ["/v1/memory", "/v1/keys", "/v1/memory/k", "/v1/entries/k", "/v1/tasks/q"] {
        check_leases_during(&|| drop(api.get(path).expect(200)));
    }
    check_leases_during(&|| drop(api.post("/v1/search", &json!({})).expect(200)));
    #[cfg(feature = "mcp")]
    check_leases_during(&|| {
        let session = super::mcp::Session::open(api, "Bearer unused");
        assert_eq!(session.tool("memory_read", &json!({ "key": "k" }))["value"], "x");
    });
}
