//! What an idle client sends to its nodes.

use std::sync::Arc;
use std::time::Duration;

use redfence::lock::clock::{Clock, SleepFuture, SystemClock};
use redfence_proto::Timestamp;

use crate::live::setup::{bootstrap, builder};
use crate::live::support::{Cluster, DEADLINE, Proxy, Restart, eventually, live};

const SPEED: u32 = 500;

/// Only its sleeps are shorter, so no timeout expires early.
#[derive(Debug, Default)]
struct ShortSleeps {
    system: SystemClock,
    /// How many sleeps of at least 10 s have begun, and their sum.
    long_sleeps: std::sync::Mutex<(usize, Duration)>,
}

impl Clock for ShortSleeps {
    fn now(&self) -> Timestamp {
        self.system.now()
    }

    fn unix_micros(&self) -> u64 {
        self.system.unix_micros()
    }

    fn sleep(&self, duration: Duration) -> SleepFuture {
        if duration >= Duration::from_secs(10) {
            let mut sleeps = self.long_sleeps.lock().expect("not poisoned");
            *sleeps = (sleeps.0 + 1, sleeps.1 + duration);
        }
        Box::pin(tokio::time::sleep(duration / SPEED))
    }
}

#[live(multi_thread)]
async fn a_monitor_stays_within_a_daily_budget_also_while_a_node_is_down() {
    let nodes = Cluster::start(3);
    bootstrap(&nodes).await;
    let proxy = Proxy::before(&nodes[0]);
    let clock = Arc::new(ShortSleeps::default());
    let urls = [proxy.url(), nodes[1].url(), nodes[2].url()];
    let locks = builder(urls).clock(clock.clone()).build().expect("a lock");
    tokio::spawn(async move { locks.monitor().await });
    let slept = || *clock.long_sleeps.lock().expect("not poisoned");
    eventually(DEADLINE, || proxy.requests_of("EVALSHA") > 2).await;

    nodes[2].kill();
    let before = slept();
    proxy.forget();
    eventually(DEADLINE, || slept().0 >= before.0 + 20).await;
    let seen = proxy.seen();
    let days = (slept().1 - before.1).as_secs_f64() / 86_400.0;
    let bytes: usize = seen.iter().flat_map(|command| &command.arguments).map(String::len).sum();
    assert!(seen.len() as f64 / days < 10_000.0, "{seen:?}");
    assert!(bytes as f64 / days < 1e6, "{seen:?}");

    nodes[2].restart(Restart::Empty);
    eventually(DEADLINE, || nodes[2].votes()).await;
}
