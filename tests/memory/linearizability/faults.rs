//! Histories with lost requests and replies, cut connections, crashes of the store, and cancelled calls.

use std::sync::Arc;
use std::time::Duration;

use super::coverage::{self, Coverage};
use super::workload::{CLIENTS, Workload};
use crate::fixture::{Fixture, STORE_TIMEOUT, StoreKind};
use crate::support::{DEADLINE, Proxy, live, soak};

/// How long a fault of the network lasts.
const OUTAGE: Duration = Duration::from_millis(30);
/// Every history has more calls than this, so a fault always strikes before its end.
const MOST_CALLS_BEFORE_A_FAULT: usize = 12;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    LostReplies,
    LostRequests,
    /// Requests arrive late, perhaps after their clients have cancelled and resent them.
    LateRequests,
    Cut,
    Crash,
}

impl Fault {
    /// The length of the list is prime, so each fault meets every kind of workload.
    fn of(seed: u64) -> Self {
        use Fault::{Crash, Cut, LateRequests, LostReplies, LostRequests};
        [LostReplies, LostRequests, Cut, LostReplies, LateRequests, Cut, Crash][seed as usize % 7]
    }

    async fn strike(self, fixture: &mut Fixture, proxy: &Proxy) {
        match self {
            Self::LostReplies => proxy.hold_replies(),
            Self::LostRequests | Self::LateRequests => proxy.hold_requests(),
            Self::Cut => proxy.cut(),
            Self::Crash => return fixture.crash_and_restart().await,
        }
        tokio::time::sleep(OUTAGE).await;
        if matches!(self, Self::LostReplies | Self::LostRequests) {
            proxy.reset();
        }
        proxy.pass();
    }
}

/// Half of the clients are behind the proxy. The others continue during a fault of the network.
#[live(multi_thread, on = StoreKind::REMOTE, within = DEADLINE * 15)]
#[ignore = "long"]
async fn histories_under_faults_are_linearizable(kind: StoreKind) {
    let mut fixture = Fixture::start_dedicated(kind).await;
    let proxy = Proxy::to(fixture.addr());
    let mut stores = Vec::new();
    for address in [proxy.addr(), fixture.addr()].into_iter().cycle().take(CLIENTS) {
        stores.push(fixture.open_at(address, STORE_TIMEOUT).await.expect("the store opens"));
    }
    let stores: Arc<[_]> = stores.into();
    let required = [&coverage::WITHOUT_FAULTS[..], &coverage::OF_FAULTS].concat();
    let mut coverage = Coverage::new(soak(70, 420), &required);
    while let Some(seed) = coverage.next_seed() {
        let fault = Fault::of(seed);
        let workload = Arc::new(Workload { cancels: fault == Fault::LateRequests, ..Workload::new(seed) });
        let clients = tokio::spawn({
            let workload = Arc::clone(&workload);
            let stores = Arc::clone(&stores);
            async move { workload.run(&stores).await }
        });
        let calls = fastrand::Rng::with_seed(seed).usize(..=MOST_CALLS_BEFORE_A_FAULT);
        while workload.first.recorder.history().calls.len() < calls && !clients.is_finished() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        fault.strike(&mut fixture, &proxy).await;
        let history = clients.await.expect("the clients finish");
        workload.assert_linearizable(kind);
        coverage.add(&history);
        proxy.forget();
    }
    eprintln!("measured {}: {coverage}", kind.name());
}

/// SQLite has no network and no server, but a cancelled call may still be running on its connection's thread.
#[live(multi_thread, on = StoreKind::SQLITE)]
#[ignore = "long"]
async fn histories_with_cancelled_calls_are_linearizable(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let stores = super::connect(&fixture).await;
    let mut coverage = Coverage::new(soak(70, 420), &coverage::OF_FAULTS);
    while let Some(seed) = coverage.next_seed() {
        let workload = Arc::new(Workload { cancels: true, ..Workload::new(seed) });
        let history = workload.run(&stores).await;
        workload.assert_linearizable(kind);
        coverage.add(&history);
    }
    eprintln!("measured {}: {coverage}", kind.name());
}
