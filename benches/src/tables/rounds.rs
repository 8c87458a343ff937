//! The share of acquisitions that take one round trip. The others need a confirm round.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use futures_util::future::join_all;
use redfence::lock::recorder::{Recorder, SessionStep};
use redfence::sync::Mutex;
use redfence::{DistributedLock, Owner};
use redfence_proto::redlock::{Event, Output, Round};

use crate::candidates::{NODES, TTL};
use crate::support::{Cluster, Options};

/// The number of acquire-release pairs over all tasks.
const PAIRS: u32 = 6_400;

/// Records which attempts needed a confirm round.
#[derive(Debug, Default)]
struct RoundCounter {
    confirming: Mutex<HashSet<Owner>>,
    acquired: AtomicU32,
    in_one_round: AtomicU32,
}

impl Recorder for RoundCounter {
    fn record_session(&self, owner: Owner, step: SessionStep<'_>) {
        let SessionStep::Outputs(outputs) = step else { return };
        for output in outputs {
            let mut confirming = self.confirming.lock();
            match output {
                Output::Send { round: Round::Confirm, .. } => {
                    confirming.insert(owner);
                }
                Output::Event(Event::Acquired { .. }) => {
                    self.acquired.fetch_add(1, Ordering::Relaxed);
                    self.in_one_round.fetch_add(u32::from(!confirming.remove(&owner)), Ordering::Relaxed);
                }
                _ => {}
            }
        }
    }
}

pub(crate) fn report() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    println!(
        "\nAcquisitions decided by one round trip, {NODES} nodes:\n\n| tasks | clients | names | share |\n|---|---|---|---|"
    );
    let cases = [(1, 1, 1), (64, 1, 1_000), (64, 1, 64), (64, 1, 16), (3, 3, 1), (16, 16, 1)];
    for (tasks, clients, names) in cases {
        let share = runtime.block_on(single_round_share(tasks, clients, names));
        println!("| {tasks} | {clients} | {names} | {:.1} % |", 100.0 * share);
    }
}

/// The share of single-round acquisitions when `tasks` on `clients` compete for `names` locks.
async fn single_round_share(tasks: u32, clients: usize, names: u32) -> f64 {
    let nodes = Cluster::with(NODES, &Options::new().append_only(false));
    let rounds = Arc::new(RoundCounter::default());
    let client = || {
        let builder = DistributedLock::builder().nodes(nodes.urls()).ttl(TTL);
        builder.recorder(Arc::clone(&rounds) as Arc<dyn Recorder>).build().expect("a lock")
    };
    let clients: Vec<_> = (0..clients).map(|_| client()).collect();
    let task = |(task, locks): (u32, DistributedLock)| {
        tokio::spawn(async move {
            for pair in 0..PAIRS / tasks {
                // A prime stride makes the tasks contend on every name.
                let name = format!("rounds/{}", (task + pair * 7_919) % names);
                locks.acquire(&name).await.expect("all nodes are there").release().await;
            }
        })
    };
    let all = (0..tasks).zip(clients.iter().cycle().cloned()).map(task);
    join_all(all).await.into_iter().for_each(|ended| ended.expect("no panic"));
    f64::from(rounds.in_one_round.load(Ordering::Relaxed))
        / f64::from(rounds.acquired.load(Ordering::Relaxed))
}
