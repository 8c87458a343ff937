//! What stores hold since release 0.5.0: task results, backoffs, embedding digests and the import mark.

use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

use redfence::Timestamp;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::memory::dump::{self, DumpError, Import};
use redfence::memory::recipes::{Claim, TaskError, TaskQueue};
use redfence::memory::{Fetch, InProcessStore, Put, RESERVED, Read, SharedMemory, Store};
use serde_json::json;

use crate::upgrade::stores::LONG_TTL;
use crate::upgrade::{Fixture, Result};

/// The keys that the task `report` wrote.
pub(crate) const RESULTS: [&str; 2] = ["results/report", "results/total"];

/// The keys whose embeddings a server computed. Only the stores with vector search have them.
pub(crate) const NOTES: [&str; 3] = ["notes/current", "notes/outdated", "notes/result"];

/// The Unix time at which the task of the queue `failed` began to back off.
const FAILED_AT: Duration = Duration::from_secs(1_700_000_000);

/// The receipt confirms a repetition of the completion, refuses other results, and lets neither write.
pub(crate) async fn check_results(memory: &SharedMemory) -> Result {
    let queue = TaskQueue::new(memory.clone(), "reports");
    let claim = Claim { task: "report".to_owned(), payload: b"report".to_vec(), number: 1 };
    let results = [
        Put::set("results/report", b"\0\xff report"),
        Put::set("results/total", b"2").expecting(1),
        Put::remove("results/draft"),
    ];
    queue.idempotent("complete-1").complete_with(&claim, &results).await?;
    for total in [Put::set("results/total", b"3").expecting(1), Put::set("results/total", b"2")] {
        let others = [results[0], total, results[2]];
        let reused = queue.idempotent("complete-1").complete_with(&claim, &others).await;
        assert!(matches!(reused, Err(TaskError::KeyReused)), "{reused:?}");
    }
    let late = queue.complete_with(&claim, &results).await;
    assert!(matches!(late, Err(TaskError::Stale { .. })), "{late:?}");
    assert!(!queue.add("report", b"again").await?);
    assert_eq!(queue.open_tasks().await?, 0);

    let store = memory.store();
    let report = Read::Value { value: b"\0\xff report".to_vec(), version: 1 };
    assert_eq!(store.read("results/report", None).await?, report);
    assert_eq!(store.read("results/total", None).await?, Read::Value { value: b"2".to_vec(), version: 2 });
    assert_eq!(store.keys("results/", None, 10).await?, RESULTS);
    Ok(())
}

/// The task has failed three times, so it backs off for 4 s.
pub(crate) async fn check_backoff(memory: &SharedMemory) -> Result {
    let third = Claim { task: "task".to_owned(), payload: b"payload".to_vec(), number: 3 };
    let early = failed_queue(memory, Duration::from_millis(3999));
    early.idempotent("back-off-3").back_off(&third).await?;
    assert_eq!(early.claim("new worker", LONG_TTL).await?, None);
    let open = early.list_open(None, 10).await?.tasks;
    assert!(matches!(&open[..], [task] if !task.claimed && task.delayed_until.is_none()), "{open:?}");

    let due = failed_queue(memory, Duration::from_secs(4));
    assert_eq!(due.claim("new worker", LONG_TTL).await?, Some(Claim { number: 4, ..third }));
    Ok(())
}

fn failed_queue(memory: &SharedMemory, since_failure: Duration) -> TaskQueue {
    let clock = StoppedWallClock { unix_time: FAILED_AT + since_failure, system: SystemClock::default() };
    TaskQueue::new(memory.clone().clock(Arc::new(clock)), "failed").respect_backoff()
}

#[derive(Debug)]
struct StoppedWallClock {
    unix_time: Duration,
    system: SystemClock,
}

impl Clock for StoppedWallClock {
    fn now(&self) -> Timestamp {
        self.system.now()
    }

    fn unix_micros(&self) -> u64 {
        self.unix_time.as_micros().try_into().expect("the time fits in 64 bits")
    }
}

/// The store returns each digest, and the value and embeddings that it covers, as the release exported them.
/// Only a server interprets the digests; `tests/upgrade/test_store.py` tests that. Later releases store a source
/// instead.
pub(crate) async fn check_digests(fixture: Fixture, store: &dyn Store) -> Result {
    let exported = InProcessStore::default();
    dump::import(&exported, &std::fs::read(fixture.path("export.jsonl"))?[..], drop).await?;
    for note in NOTES {
        for key in [note.to_owned(), format!("{RESERVED}embedded/{note}")] {
            assert_eq!(content(store, &key).await?, content(&exported, &key).await?, "{key}");
        }
    }
    Ok(())
}

async fn content(store: &dyn Store, key: &str) -> Result<(Vec<u8>, Vec<Vec<f32>>)> {
    match store.fetch(key, Fetch::default().with_embeddings()).await? {
        Read::Value { value: entry, .. } => Ok((entry.value, entry.embeddings)),
        other => Err(format!("{key}: {other:?}").into()),
    }
}

/// The mark stops an export until the same keys have been imported.
pub(crate) async fn check_import_mark(store: &dyn Store) -> Result {
    import_five(store, "other").await?;
    let unfinished = dump::unfinished_imports(store).await?;
    assert!(matches!(&unfinished[..], [one] if one.to_string().contains("of 5 records")), "{unfinished:?}");
    let refused = dump::export(store, "", std::io::sink(), drop).await;
    assert!(matches!(refused, Err(DumpError::Unfinished(_))), "{refused:?}");

    import_five(store, "imported").await?;
    assert_eq!(dump::unfinished_imports(store).await?, []);
    dump::export(store, "", std::io::sink(), drop).await?;
    Ok(())
}

async fn import_five(store: &dyn Store, prefix: &str) -> Result {
    let records: Vec<_> = (1..=5).map(|n| json!({ "key": format!("{prefix}/{n}"), "text": "x" })).collect();
    Import::check(Cursor::new(serde_json::to_vec(&records)?), drop)?.write(store, drop).await?;
    Ok(())
}
