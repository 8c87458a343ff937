//! Clients increment one counter under a lock: total time, waiting times, and changes of owner.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use redfence::lock::Mode;
use redfence::sync::Mutex;

use crate::candidates::{Candidate, NODES};
use crate::cost::median_of;
use crate::support::{Cluster, Options};

/// The number of increments over all clients.
const TOTAL: u32 = 3_000;

/// The measurements of one run.
#[derive(Clone, Copy)]
struct Run {
    time: Duration,
    /// The median, the 99th percentile and the maximum.
    waits: [Duration; 3],
    /// How often the lock passed to a different client.
    changes: u32,
}

pub(crate) fn report(rounds: usize) {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    for clients in [3, 16] {
        println!("\n{clients} clients count to {TOTAL} under one lock, {NODES} nodes:\n");
        println!(
            "| | time | median wait | 99 % within | worst | changes of owner |\n|---|---|---|---|---|---|"
        );
        runtime.block_on(compare(clients, rounds));
    }
}

async fn compare(clients: u32, rounds: usize) {
    let nodes = Cluster::with(NODES, &Options::new().append_only(false));
    let urls = nodes.urls();
    let mut candidates =
        ["minimal loop", "redfence, classic", "redfence, fenced", "rslock"].map(|name| (name, vec![]));
    for _ in 0..clients {
        candidates[0].1.push(Arc::new(Candidate::minimal(&urls).await));
        candidates[1].1.push(Arc::new(Candidate::redfence(&urls, Mode::Classic)));
        candidates[2].1.push(Arc::new(Candidate::redfence(&urls, Mode::Fenced)));
        candidates[3].1.push(Arc::new(Candidate::rslock(&urls)));
    }
    let mut runs = candidates.each_ref().map(|_| Vec::new());
    for round in 0..=rounds {
        for ((name, clients), runs) in candidates.iter().zip(&mut runs) {
            let run = count(name, clients).await;
            // The first round connects and loads scripts.
            if round > 0 {
                runs.push(run);
            }
        }
    }
    let base = median_of(runs[0].iter().map(|run| run.time)).as_secs_f64();
    for ((name, _), runs) in candidates.iter().zip(&runs) {
        let time = median_of(runs.iter().map(|run| run.time));
        let [median, p99, worst] = [0, 1, 2].map(|which| median_of(runs.iter().map(|run| run.waits[which])));
        let (changes, ratio) = (median_of(runs.iter().map(|run| run.changes)), time.as_secs_f64() / base);
        println!("| {name} | {time:.2?} ({ratio:.2}) | {median:.2?} | {p99:.1?} | {worst:.1?} | {changes} |");
    }
}

/// Has each client perform its share of the increments under the lock.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn count(name: &'static str, clients: &[Arc<Candidate>]) -> Run {
    let (counter, last, changes) = (AtomicU32::new(0), AtomicU32::new(u32::MAX), AtomicU32::new(0));
    let shared = Arc::new((counter, last, changes, Mutex::new(Vec::new())));
    let per_client = TOTAL / u32::try_from(clients.len()).expect("few");
    let started = Instant::now();
    let client = |(number, candidate): (u32, &Arc<Candidate>)| {
        let (candidate, shared) = (Arc::clone(candidate), Arc::clone(&shared));
        tokio::spawn(async move {
            let (counter, last, changes, waits) = &*shared;
            for _ in 0..per_client {
                let requested = Instant::now();
                let held = candidate.acquire(name).await;
                let waited = requested.elapsed();
                waits.lock().push(waited);
                // Not atomic, on purpose: only the lock keeps counts from getting lost.
                let value = counter.load(Ordering::SeqCst);
                let other = last.swap(number, Ordering::SeqCst) != number;
                changes.fetch_add(u32::from(other), Ordering::SeqCst);
                counter.store(value + 1, Ordering::SeqCst);
                candidate.release(name, held).await;
            }
        })
    };
    join_all((0..).zip(clients).map(client)).await.into_iter().for_each(|ended| ended.expect("no panic"));
    let time = started.elapsed();
    let (counter, _, changes, waits) = &*shared;
    assert_eq!(
        counter.load(Ordering::SeqCst),
        per_client * u32::try_from(clients.len()).expect("few"),
        "{name}"
    );
    let mut waits = std::mem::take(&mut *waits.lock());
    waits.sort_unstable();
    let waits = [waits.len() / 2, waits.len() * 99 / 100, waits.len() - 1].map(|index| waits[index]);
    Run { time, waits, changes: changes.load(Ordering::SeqCst) }
}
