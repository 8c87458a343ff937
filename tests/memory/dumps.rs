//! Export and import.

use std::assert_matches;
use std::io::{self, BufReader, Cursor, Read, Seek, SeekFrom};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use redfence::memory::dump::{self, DumpError, Import};
use redfence::memory::{Expiry, InProcessStore, Put, RESERVED, Store, new_operation};
use redfence_testing::{DEADLINE, live, wait_until};

use crate::case::{read, value_at};
use crate::fixture::{Fixture, StoreKind};

/// Every store reproduces the same text, so a dump moves between any two.
#[live(multi_thread, on = StoreKind::ALL)]
async fn a_dump_round_trips(kind: StoreKind) {
    let meta = r#""version":7,"created_at_us":1,"updated_at_us":2"#;
    let text = format!(
        r#"{{"redfence_dump":"begin"}}
{{"key":"a","value":{{"z": 1.50, "a": "é"}},{meta},"embeddings":[[0.1,-2.0],[3.0,0.33333334]]}}
{{"key":"b","base64":"AP8=",{meta},"expires_at_ms":7000000000000,"ttl_ms":5000}}
{{"key":"c","text":"[\n1]",{meta},"embeddings":[[5.0,6.0]]}}
{{"key":"d","text":"",{meta}}}
{{"key":"{RESERVED}e","value":null,{meta},"expires_at_ms":7000000000000}}
{{"redfence_dump":"end","records":5}}
"#
    );
    let fixture = Fixture::start(kind).await;
    let (store, mut out, mut progress) = (fixture.open().await, Vec::new(), [0, 0]);
    assert_eq!(dump::import(&*store, text.as_bytes(), |done| progress[0] = done).await.expect("imported"), 5);
    assert_eq!(dump::export(&*store, "", &mut out, |done| progress[1] = done).await.expect("exported"), 5);
    assert_eq!((String::from_utf8_lossy(&out).as_ref(), progress), (text.as_str(), [5, 5]));
    dump::import(&*store, text.as_bytes(), drop).await.expect("imported");
    assert_eq!(read(&*store, "b").await, value_at(b"\0\xff", 8), "a version is never reused");
}

#[live(multi_thread, on = [StoreKind::InProcess])]
async fn a_bad_line_is_named_and_nothing_is_imported(_: StoreKind) {
    let (store, good) = (InProcessStore::default(), r#"{"key":"a","value":1,"embedding":[1]}"#);
    for (bad, expected) in [
        (r#"{"key":"b","value":NaN}"#, "NaN is not allowed"),
        (r#"{"key":"b","value":{"é":[1,-Infinity]}}"#, "-Infinity is not allowed"),
        (r#"{"key":"b","value":1,"embedding":[nan]}"#, "nan is not allowed"),
        (r#"{"key":"b","value":None}"#, r#""value":None"#),
        (r#"{"key":"b","value":1,"embedding":[null]}"#, r#""embedding":[null]"#),
        (r#"{"value":1}"#, "`key`"),
        (r#"{"key":"b"}"#, "`value`"),
        (r#"{"key":"","value":1}"#, "1 to 512"),
        (r#"{"key":"b","base64":"!"}"#, "base64"),
        (r#"{"key":"b","value":1,"embedding":[1,2]}"#, "2 dimensions"),
        (r#"{"key":"b","value":1,"ttl_ms":0}"#, "TTL"),
        ("7", "object"),
        (good, "line 1"),
    ] {
        for text in [format!("{good}\n\n{bad}\n"), format!("[{good},\n\n{bad}]")] {
            let error = dump::import(&store, text.as_bytes(), drop).await.expect_err(bad);
            assert_matches!(&error, DumpError::Record { line: 3, problem } if problem.contains(expected),
                "{text}: {error}");
        }
    }
    assert_eq!(store.count("").await.expect("a count"), 0);
}

#[live(multi_thread, on = [StoreKind::InProcess])]
async fn an_array_with_extra_fields_is_imported(_: StoreKind) {
    let store = InProcessStore::default();
    let text = "\u{feff}[\r\n {\"key\": \"a\",\r\n  \"source\": {}, \"text\": \"x\"}\r\n]";
    dump::import(&store, text.as_bytes(), drop).await.expect("imported");
    assert_eq!(read(&store, "a").await, value_at(b"x", 1));
}

#[live(multi_thread, on = [StoreKind::InProcess])]
async fn an_incomplete_dump_is_refused(_: StoreKind) {
    let (source, target) = (InProcessStore::default(), InProcessStore::default());
    let handwritten = ["a1", "a2", "b"].map(|key| format!(r#"{{"key":"{key}","value":1}}"#)).join("\n");
    dump::import(&source, handwritten.as_bytes(), drop).await.expect("markers are optional");
    let (mut a, mut b) = (Vec::new(), Vec::new());
    dump::export(&source, "a", &mut a, drop).await.expect("exported");
    dump::export(&source, "b", &mut b, drop).await.expect("exported");

    let lines: Vec<_> = a.split_inclusive(|byte| *byte == b'\n').collect();
    let gaps =
        [lines[2..].concat(), [lines[0], lines[2], lines[3]].concat(), [lines[0], lines[1], &b].concat()];
    for damaged in (1..a.len() - 1).map(|end| a[..end].to_vec()).chain(gaps) {
        let result = dump::import(&target, &damaged[..], drop).await;
        assert_matches!(result, Err(DumpError::Record { .. }), "{}", damaged.escape_ascii());
    }
    assert_eq!(target.count("").await.expect("a count"), 0);
    assert_eq!(dump::import(&target, &[a, b].concat()[..], drop).await.expect("two whole dumps"), 3);
}

#[live(multi_thread, on = [StoreKind::InProcess])]
async fn a_damaged_array_is_refused(_: StoreKind) {
    let store = InProcessStore::default();
    let text = r#"[{"key":"a],\"}\\","value":[{}, "]"]} , {"key":"b","value":1}]"#;
    let damaged = [text.replace(" , ", " "), text.replace("1}]", "1},]"), format!("{text} {text}")];
    for damaged in (1..text.len()).map(|end| text[..end].to_owned()).chain(damaged) {
        let result = dump::import(&store, damaged.as_bytes(), drop).await;
        assert_matches!(result, Err(DumpError::Record { line: 1, .. }), "{damaged}: {result:?}");
    }
    for (bytes, cause) in
        [(&b"\x1f\x8b\x08"[..], "gzip"), (b"\xff\xfe[\0", "UTF-16"), (b"{\"key", "truncated")]
    {
        let error = dump::import(&store, bytes, drop).await.expect_err(cause);
        assert!(error.to_string().contains(cause), "{error}");
    }
    assert_eq!(store.count("").await.expect("a count"), 0);
    assert_eq!(dump::import(&store, &b" [\n] "[..], drop).await.expect("an empty array"), 0);
    assert_eq!(dump::import(&store, text.as_bytes(), drop).await.expect("imported"), 2);
    assert_eq!(read(&store, "a],\"}\\").await, value_at(br#"[{}, "]"]"#, 1));
}

fn records(count: usize, bytes: usize) -> String {
    let text = "x".repeat(bytes);
    (0..count).map(|number| format!("{{\"key\":\"k{number}\",\"text\":\"{text}\"}}\n")).collect()
}

/// The running total after each transaction.
async fn transactions(store: &dyn Store, import: Import<Cursor<String>>) -> Vec<u64> {
    let mut totals = Vec::new();
    import.write(store, |total| totals.push(total)).await.expect("imported");
    totals
}

fn checked(text: String) -> Import<Cursor<String>> {
    Import::check(Cursor::new(text), drop).expect("a valid dump")
}

#[live(multi_thread, on = [StoreKind::InProcess])]
async fn a_small_import_is_one_transaction(_: StoreKind) {
    let store = InProcessStore::default();
    assert_eq!(transactions(&store, checked(records(5000, 1))).await, [5000]);
    assert_eq!(transactions(&store, checked(records(5001, 1)).atomically()).await, [5001]);
    assert_eq!(transactions(&store, checked(records(9, 1 << 20))).await, [2, 4, 6, 8, 9]);
}

#[live(multi_thread, on = StoreKind::PERSISTENT)]
async fn a_large_dump_is_written_in_batches(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let expected: Vec<_> = (500..=5000).step_by(500).chain([5001]).collect();
    assert_eq!(transactions(&*store, checked(records(5001, 1))).await, expected);
    assert_eq!(
        (store.count("").await.expect("a count"), read(&*store, "k5000").await),
        (5001, value_at(b"x", 1))
    );
}

#[live(multi_thread, on = [StoreKind::InProcess])]
async fn a_large_dump_with_a_late_fault_changes_nothing(_: StoreKind) {
    let store = InProcessStore::default();
    store.commit(&[Put::set("own", b"").embeddings(&[vec![1.0]])], new_operation()).await.expect("stored");
    for (last, expected) in [
        (r#"{"key":"k7","value":1}"#, "already on line 8"),
        (r#"{"key":"l","val"#, "truncated"),
        (r#"{"redfence_dump":"end","records":5002}"#, "5002 records were exported"),
        (r#"{"key":"l","value":1,"embedding":[1,2]}"#, "2 dimensions"),
    ] {
        let input = Cursor::new(records(5001, 1) + last);
        let error = async { Import::check(input, drop)?.write(&store, drop).await }.await.expect_err(last);
        assert_matches!(&error, DumpError::Record { line: 5002, problem } if problem.contains(expected),
            "{last}: {error}");
        assert_eq!(store.count("").await.expect("a count"), 1);
    }
}

/// Fails once the import has written this many records.
struct FailingReader<'a>(Cursor<String>, &'a AtomicU64, u64);

impl Read for FailingReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self(input, written, limit) = self;
        if written.load(Ordering::Relaxed) < *limit {
            input.read(buffer)
        } else {
            Err(io::Error::other("broken"))
        }
    }
}

impl Seek for FailingReader<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.0.seek(position)
    }
}

#[live(multi_thread, on = [StoreKind::InProcess])]
async fn an_interrupted_import_can_be_repeated(_: StoreKind) {
    let (store, written) = (InProcessStore::default(), AtomicU64::new(0));
    let text = records(5001, 1) + r#"{"key":"l","text":"last","embedding":[1]}"#;
    let input = BufReader::new(FailingReader(Cursor::new(text.clone()), &written, 1000));
    let import = Import::check(input, drop).expect("a valid dump");
    let stopped = import.write(&store, |total| written.store(total, Ordering::Relaxed)).await;
    assert_matches!(stopped, Err(DumpError::Interrupted { written: 1001, records: 5002, .. }));
    assert_eq!(store.count("").await.expect("a count"), 1001);
    assert_eq!(transactions(&store, checked(text)).await.last(), Some(&5002));
    assert_eq!(
        (store.count("").await.expect("a count"), read(&store, "l").await),
        (5002, value_at(b"last", 2))
    );
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn an_interrupted_import_is_marked_until_it_is_repeated_or_abandoned(kind: StoreKind) {
    let (fixture, text) = (Fixture::start(kind).await, records(5001, 1));
    let store = &*fixture.open().await;
    for abandons in [true, false] {
        let written = AtomicU64::new(0);
        let input = BufReader::new(FailingReader(Cursor::new(text.clone()), &written, 1));
        let import = Import::check(input, drop).expect("a valid dump");
        import.write(store, |total| written.store(total, Ordering::Relaxed)).await.expect_err("interrupted");
        transactions(store, checked(records(3, 1))).await;

        let refused = dump::export(store, "", io::sink(), drop).await;
        let Err(DumpError::Unfinished(import)) = refused else { panic!("{refused:?}") };
        assert!(import.to_string().contains("5001 records"), "{import}");
        match abandons {
            true => import.abandon(store).await.expect("removed"),
            false => drop(transactions(store, checked(text.clone())).await),
        }
        let exported = dump::export(store, "", io::sink(), drop).await.expect("no mark");
        assert_eq!(exported, if abandons { 500 } else { 5001 });
    }
}

#[allow(clippy::disallowed_methods, reason = "an expiry is a time of the wall clock")]
#[live(multi_thread, on = [StoreKind::InProcess])]
async fn an_export_fails_after_a_change_but_not_after_an_expiry(_: StoreKind) {
    let expiry = SystemTime::now() + Duration::from_millis(500);
    let changes = [Some(Put::set("a", b"2")), Some(Put::set("0", b"new")), Some(Put::remove("a")), None];
    for change in changes.into_iter().rev() {
        let store = InProcessStore::default();
        let puts = [Put::set("a", b"1"), Put::set("brief", b"1").expiry(Expiry::At(expiry))];
        store.commit(&puts, new_operation()).await.expect("no fault");
        let after_a_page = |_| match change {
            Some(change) => {
                drop(store.commit(&[change], new_operation()).now_or_never().expect("it never waits"))
            }
            None => wait_until(DEADLINE, || SystemTime::now() > expiry),
        };
        let mut out = Vec::new();
        let exported = dump::export(&store, "", &mut out, after_a_page).await;
        assert_eq!(
            matches!(exported, Err(DumpError::Changed { .. })),
            change.is_some(),
            "{change:?}: {exported:?}"
        );
        assert_eq!(dump::import(&InProcessStore::default(), &out[..], drop).await.is_err(), change.is_some());
        dump::export_allowing_changes(&store, "", io::sink(), after_a_page).await.expect("it accepts them");
    }
}
