//! How many scripts an update runs on one Redis, which is both the node and the store.
//!
//! The server's clock is slowed, so that a busy machine does not reach its limits of a few milliseconds.

use std::sync::Arc;
use std::time::Duration;

use redfence::lock::clock::{Clock, SleepFuture, SystemClock};
use redfence::memory::{StoreUrl, new_operation};
use redfence::{DistributedLock, Timestamp};
use redfence_server::serve::{Options, Server};
use serde_json::json;

use super::daemon::Api;
use crate::support::{DEADLINE, RedisServer, live, wait_until};

const SLOWDOWN: u32 = 100;
const UPDATES_EACH: u64 = 40;

#[derive(Debug, Default)]
struct SlowClock(SystemClock);

impl Clock for SlowClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_micros(self.0.now().as_micros() / u64::from(SLOWDOWN))
    }

    fn unix_micros(&self) -> u64 {
        self.0.unix_micros()
    }

    fn sleep(&self, span: Duration) -> SleepFuture {
        self.0.sleep(span.saturating_mul(SLOWDOWN))
    }
}

fn write(api: &Api, version: u64, more: &[(&str, &str)]) {
    let version = version.to_string();
    let name = new_operation().0.to_string();
    let headers = [&[("if-match", &*version), ("idempotency-key", &*name)], more].concat();
    api.call("PUT", "/v1/memory/k", &headers, b"1").expect(200);
}

fn update(api: &Api) {
    let turn = new_operation().0.to_string();
    let read =
        api.call("GET", "/v1/memory/k", &[("redfence-turn", &turn), ("redfence-inherit", "true")], &[]);
    write(api, read.expect(200).version.unwrap(), &[("redfence-turn", &turn)]);
}

fn locked_update(api: &Api) {
    let request = json!({ "resource": "k", "ttl_ms": 300_000, "wait_ms": 60_000 });
    let grant = api.post("/v1/leases?after_priority=k&read=k&inherit=true", &request).expect(201).json();
    let headers = [("redfence-lease", grant["lease_id"].as_str().unwrap()), ("redfence-release", "offer")];
    write(api, grant["read"]["version"].as_u64().unwrap(), &headers);
}

/// The average for one of three clients.
fn scripts_per_update(redis: &RedisServer, url: &str, update: fn(&Api)) -> f64 {
    let scripts = || redis.calls("evalsha") + redis.calls("eval");
    let before = scripts();
    std::thread::scope(|threads| {
        for _ in 0..3 {
            threads.spawn(|| {
                let api = Api::at(url);
                (0..UPDATES_EACH).for_each(|_| update(&api));
            });
        }
    });
    (scripts() - before) as f64 / (3 * UPDATES_EACH) as f64
}

#[live]
fn three_clients_share_their_reads_and_leases() {
    let redis = RedisServer::start();
    crate::redfence(&["init", "--nodes", &redis.url(), "--allow-weak-quorum"]).expect(0);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let clock: Arc<dyn Clock> = Arc::new(SlowClock::default());
    let url = runtime.block_on(async {
        let locks =
            DistributedLock::builder().nodes([redis.url()]).allow_weak_quorum(true).clock(Arc::clone(&clock));
        let store: StoreUrl = format!("{}?trust_settings=yes", redis.url()).parse().unwrap();
        let store = store.open("memory:").await.unwrap();
        let server = Server::bind(&"127.0.0.1:0".parse().unwrap(), None, None).await.unwrap();
        let url = server.url();
        tokio::spawn(server.run(
            locks.build().unwrap(),
            store,
            clock,
            Options::default(),
            std::future::pending(),
        ));
        url
    });
    write(&Api::at(&url), 0, &[]);
    // A client that the machine delays leaves the queue empty, which costs a read or a grant.
    wait_until(DEADLINE, || scripts_per_update(&redis, &url, update) <= 1.2);
    wait_until(DEADLINE, || scripts_per_update(&redis, &url, locked_update) <= 1.7);
    runtime.shutdown_background();
}
