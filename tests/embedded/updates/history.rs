//! The history of a key: its limits, its expiry and its stored form.

use std::assert_matches;
use std::time::SystemTime;

use redfence::memory::recipes::{Erased, History, HistoryError, Passage, PendingRecord};
use redfence::memory::{Expiry, Put, Query, RESERVED, new_operation};

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

fn history() -> (SharedMemory, History) {
    let memory = SharedMemory::new(InProcessStore::default());
    (memory.clone(), History::new(memory, KEY))
}

async fn versions(history: &History) -> Vec<u64> {
    history.records().await.expect("the store works").iter().map(|record| record.version).collect()
}

#[tokio::test]
async fn each_kind_of_record_has_its_own_limit() {
    let (memory, history) = history();
    let mut version = 0;
    for (size, writes) in [((256 << 10) + 1, 7), (1, 40)] {
        for byte in 0..writes {
            version = history.write(&vec![byte; size], version).await.unwrap();
        }
    }
    for _ in 0..1030 {
        let put = Put::set(KEY, b"edited").expecting(version);
        let pending =
            history.prepare(&put, Some(Passage { old: "a", new: "b" }), &usize::MAX.into()).await.unwrap();
        let puts: Vec<_> = [put].into_iter().chain(pending.iter().flat_map(PendingRecord::puts)).collect();
        memory.store().commit(&puts, new_operation()).await.unwrap();
        version += 1;
    }
    let kept: Vec<_> = (4..=7).chain(15..=46).chain(53..=1076).rev().collect();
    assert_eq!(versions(&history).await, kept);
    history.erase().await.unwrap();
    assert_eq!(memory.store().search(&Query::prefix(RESERVED)).await.unwrap().entries, []);
}

/// The hours, rounded, until the end of one of the history's reserved keys.
#[expect(clippy::disallowed_methods, reason = "the store expires keys by the wall clock")]
async fn hours_left(memory: &SharedMemory, slot: &str) -> u64 {
    let key = format!("{RESERVED}history/{}:{KEY}/{slot}", KEY.len());
    let page = memory.store().search(&Query::prefix(&key)).await.expect("the store works");
    let left = page.entries[0].expires_at.expect("it expires").duration_since(SystemTime::now());
    (left.expect("it has not expired") + HOUR / 2).as_secs() / 3600
}

#[tokio::test]
async fn a_record_ends_after_its_period_or_with_the_expiry_that_its_value_had() {
    for (expiry, hours) in [(Expiry::Never, 7 * 24), (Expiry::After(2 * HOUR), 2)] {
        let (memory, history) = history();
        memory.store().commit(&[Put::set(KEY, b"old").expiry(expiry)], new_operation()).await.unwrap();
        history.write(b"new", 1).await.unwrap();
        assert_eq!(hours_left(&memory, "value/0").await, hours);
    }
}

#[tokio::test]
async fn a_refused_write_records_nothing() {
    let (_, history) = history();
    history.write(b"old", 0).await.unwrap();
    assert_matches!(history.write(b"new", 5).await, Err(HistoryError::Conflict { version: 1 }));
    assert_eq!(history.records().await.unwrap(), []);
}

#[tokio::test]
async fn stored_records_stay_readable() {
    let (memory, history) = history();
    let header = r#"{"format":1,"time_ms":5,"client":"c","agent":"a","ttl_ms":null,"bytes":3"#;
    for (slot, rest) in [
        ("value/0", "\"version\":1,\"kind\":\"value\"}\nold"),
        ("passage/0", "\"version\":2,\"kind\":\"passage\"}\nteacoffee"),
        ("value/1", "\"version\":3,\"kind\":\"too_large\"}\n"),
    ] {
        let key = format!("{RESERVED}history/{}:{KEY}/{slot}", KEY.len());
        let record = format!("{header},{rest}");
        memory.store().commit(&[Put::set(&key, record.as_bytes())], new_operation()).await.unwrap();
    }
    let erased: Vec<_> = history.records().await.unwrap().into_iter().map(|record| record.erased).collect();
    let passage = Erased::Passage { old: b"tea".into(), new: b"coffee".into() };
    assert_eq!(erased, [Erased::TooLarge { bytes: 3 }, passage, Erased::Value(b"old".into())]);
}

#[tokio::test]
async fn a_removal_erases_the_records_of_a_forgotten_value_but_not_those_of_a_later_one() {
    let (memory, history) = history();
    for version in 0..6 {
        history.write(&[b'a' + version as u8], version).await.unwrap();
    }
    memory.store().forget(KEY).await.unwrap();
    history.write(b"x", 0).await.unwrap();
    history.write(b"y", 1).await.unwrap();
    history.erase_before(1).await.unwrap();
    assert_eq!(versions(&history).await, [1, 1]);
    history.erase_before(2).await.unwrap();
    assert_eq!(history.records().await.unwrap(), []);
}

#[tokio::test]
async fn the_counts_outlast_the_records_of_a_writer_with_a_longer_period() {
    let (memory, history) = history();
    history.write(b"a", 0).await.unwrap();
    history.write(b"b", 1).await.unwrap();
    history.period(HOUR).write(b"c", 2).await.unwrap();
    assert_eq!(hours_left(&memory, "value/1").await, 1);
    assert_eq!(hours_left(&memory, "counts").await, 7 * 24);
}
