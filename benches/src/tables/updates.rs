//! 3 x 1000 increments of one key in Redis: `update`, beside `GET` and `SET` under an unfenced lock.

use std::sync::Arc;
use std::time::{Duration, Instant};

use redfence::DistributedLock;
use redfence::memory::{SharedMemory, StoreOptions, StoreUrl, Strategy};
use redis::AsyncCommands;
use redis::aio::MultiplexedConnection;
use tokio::task::JoinSet;

use crate::candidates::{Candidate, TTL};
use crate::cost::median_of;
use crate::delay_line;
use crate::support::{Cluster, Options};

const TASKS: usize = 3;
const INCREMENTS_PER_TASK: usize = 1_000;

#[derive(Clone, Copy)]
struct Run {
    time: Duration,
    longest_wait: Duration,
}

/// A client with its own connections, as a process has.
enum Client {
    Plain(Candidate, MultiplexedConnection),
    Memory(SharedMemory, Strategy),
}

impl Client {
    /// One for each column of the table.
    async fn all(store: &str, nodes: &[String]) -> [Arc<Self>; 4] {
        let plain = async |locks| {
            let client = redis::Client::open(store).expect("a URL");
            Self::Plain(locks, client.get_multiplexed_async_connection().await.expect("a connection"))
        };
        let memory = async |strategy| {
            let store = store
                .parse::<StoreUrl>()
                .expect("a URL")
                .open_with("memory:", &StoreOptions::default().trust_settings())
                .await
                .expect("a store");
            let locks = DistributedLock::builder().nodes(nodes).ttl(TTL).build().expect("a lock");
            Self::Memory(SharedMemory::shared(store).with_locks(locks), strategy)
        };
        [
            plain(Candidate::minimal(nodes).await).await,
            plain(Candidate::rslock(nodes)).await,
            memory(Strategy::Adaptive).await,
            memory(Strategy::Locked).await,
        ]
        .map(Arc::new)
    }

    async fn increment(&self, key: &str) -> usize {
        match self {
            Self::Memory(memory, strategy) => {
                let counter = memory.json::<usize>(key).strategy(*strategy);
                counter.update(|count| count.unwrap_or(0) + 1).await.expect("no fault")
            }
            Self::Plain(locks, store) => {
                let (held, mut store) = (locks.acquire(key).await, store.clone());
                let count = store.get::<_, Option<usize>>(key).await.expect("no fault").unwrap_or(0) + 1;
                store.set::<_, _, ()>(key, count).await.expect("no fault");
                locks.release(key, held).await;
                count
            }
        }
    }
}

pub(crate) fn report(rounds: usize) {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    println!(
        "\n{TASKS} x {INCREMENTS_PER_TASK} increments in a Redis store, 3 nodes; time (ratio), longest wait:\n"
    );
    println!(
        "| clients | added | minimal loop | rslock | default update | locked update |\n|---|---|---|---|---|---|"
    );
    // With the delay, a round takes twenty times as long, and varies little.
    for (added, rounds) in [(Duration::ZERO, rounds), (Duration::from_millis(1), rounds.div_ceil(3))] {
        for clients in [1, TASKS] {
            let runs = runtime.block_on(compare(clients, added, rounds));
            let cells = runs.map(|Run { time, longest_wait }| {
                format!("{time:.2?} ({:.2}), {longest_wait:.0?}", time.div_duration_f64(runs[0].time))
            });
            println!("| {clients} | {added:?} | {} |", cells.join(" | "));
        }
    }
}

async fn compare(clients: usize, added: Duration, rounds: usize) -> [Run; 4] {
    let servers = Cluster::with(4, &Options::new().append_only(false));
    let urls: Vec<_> =
        servers.iter().map(|server| format!("redis://{}", delay_line::start(server.addr(), added))).collect();
    let mut all = Vec::new();
    for _ in 0..clients {
        let columns = Client::all(&urls[0], &urls[1..]).await;
        for client in &columns {
            client.increment("warm-up").await;
        }
        all.push(columns);
    }
    let mut times = [const { Vec::new() }; 4];
    for round in 0..rounds {
        for (column, times) in times.iter_mut().enumerate() {
            let tasks = all.iter().cycle().take(TASKS).map(|columns| Arc::clone(&columns[column]));
            times.push(count(tasks, &format!("counter-{round}-{column}")).await);
        }
    }
    times.map(|runs| Run {
        time: median_of(runs.iter().map(|run| run.time)),
        longest_wait: median_of(runs.iter().map(|run| run.longest_wait)),
    })
}

#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn count(clients: impl Iterator<Item = Arc<Client>>, key: &str) -> Run {
    let (started, mut tasks) = (Instant::now(), JoinSet::new());
    for client in clients {
        let key = key.to_owned();
        tasks.spawn(async move {
            let mut latest = 0;
            let mut longest_wait = Duration::ZERO;
            for _ in 0..INCREMENTS_PER_TASK {
                let called = Instant::now();
                latest = client.increment(&key).await;
                longest_wait = longest_wait.max(called.elapsed());
            }
            (latest, longest_wait)
        });
    }
    let (counts, waits): (Vec<_>, Vec<_>) = tasks.join_all().await.into_iter().unzip();
    assert_eq!(counts.into_iter().max(), Some(TASKS * INCREMENTS_PER_TASK), "{key}");
    Run { time: started.elapsed(), longest_wait: waits.into_iter().max().unwrap_or_default() }
}
