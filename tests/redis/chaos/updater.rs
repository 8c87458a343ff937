//! A worker's tasks that count with `SharedMemory::update` in a Redis store, and are cancelled at random.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use redfence::memory::Strategy::{self, Adaptive, Locked, Optimistic};
use redfence::memory::{Edit, Read, SharedMemory, StoreOptions, StoreUrl, UpdateError};

use crate::store::Outcome;

const KEY: &str = "chaos/counter";
const TASKS: u64 = 4;

/// Decodes the stored value, which maps each task to its number of increments.
fn counts(value: Option<Vec<u8>>) -> BTreeMap<u64, u64> {
    value.map(|bytes| serde_json::from_slice(&bytes).expect("JSON")).unwrap_or_default()
}

async fn retry_until_ok<T, E>(call: impl AsyncFn() -> Result<T, E>) -> T {
    loop {
        match call().await {
            Ok(result) => return result,
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

pub(crate) async fn open(url: &str) -> SharedMemory {
    let url: StoreUrl = url.parse().expect("a URL");
    let options = StoreOptions::default().timeout(Duration::from_millis(500));
    SharedMemory::shared(retry_until_ok(async || url.open_with("memory:", &options).await).await)
}

/// Runs this worker's tasks. `pace` is called before each increment, and `run_commands` within the update
/// function.
pub(crate) async fn work(
    memory: &SharedMemory,
    strategy: Option<Strategy>,
    (worker, operations): (usize, u64),
    pace: impl AsyncFn(u64),
    run_commands: impl AsyncFn(),
) {
    let before = counts(retry_until_ok(async || memory.get(KEY).await).await);
    let task = async |task: u64| {
        let (mut rng, first) = (fastrand::Rng::with_seed(task), before.get(&task).map_or(1, |done| done + 1));
        for number in first..=operations / TASKS {
            pace(number * TASKS).await;
            // A write of a killed predecessor may still be on its way.
            let mut in_doubt = number == first;
            loop {
                let work = async |value| {
                    let mut counts = counts(value);
                    let done = counts.insert(task, number).unwrap_or(0);
                    if in_doubt && done == number {
                        return Ok::<_, !>(Edit::Keep);
                    }
                    assert_eq!(done + 1, number, "task {task} was told a false outcome");
                    run_commands().await;
                    Ok(Edit::Set(serde_json::to_vec(&counts).expect("JSON")))
                };
                let strategy = strategy.or(rng.choice([Adaptive, Locked, Optimistic])).expect("a strategy");
                let timeout = Duration::from_millis(if rng.u8(..16) == 0 { rng.u64(..8) } else { 60_000 });
                match tokio::time::timeout(timeout, memory.update(KEY, strategy, &work)).await {
                    Ok(Ok(_)) => break,
                    Err(_) => in_doubt = true,
                    Ok(Err(error @ (UpdateError::Unknown { .. } | UpdateError::Store(_)))) => {
                        in_doubt |= matches!(error, UpdateError::Unknown { .. });
                        println!("unanswered");
                    }
                    Ok(Err(error)) => assert!(error.is_retryable(), "{error}"),
                }
            }
            println!("did {number}");
        }
    };
    join_all((0..TASKS).map(|index| task(worker as u64 * TASKS + index))).await;
}

/// The counter is the key's version, which every applied write raises.
pub(crate) async fn outcome(url: String, workers: usize) -> Outcome {
    let memory = open(&url).await;
    let Read::Value { value, version } = retry_until_ok(async || memory.store().read(KEY, None).await).await
    else {
        panic!("nothing was written")
    };
    let mut operations = vec![0; workers];
    for (task, count) in counts(Some(value)) {
        operations[(task / TASKS) as usize] += count;
    }
    Outcome { value: version, operations, writes: Vec::new() }
}
