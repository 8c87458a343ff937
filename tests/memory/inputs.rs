//! Values and keys of every kind, and lists of keys.

use std::assert_matches;

use redfence::memory::{Change, MAX_KEY_BYTES, MAX_VALUE_BYTES, Read, Store, StoreError};
use redfence_testing::live;

use crate::case::{applied, read, set, value_at, write};
use crate::fixture::{Fixture, StoreKind};

/// Keys with special characters, in byte order.
const SPECIAL_KEYS: [&str; 18] = [
    " ",
    " a b ",
    "\"double\"",
    "$1",
    "%",
    "'; DROP TABLE entry; --",
    "*",
    "A",
    "\\",
    "_",
    "a",
    "a\nb\r\n",
    "a*",
    "b%",
    "b_",
    "{a}[b]",
    "ä/ö",
    "鍵🔑",
];

#[live(multi_thread, on = StoreKind::ALL)]
async fn values_of_all_sizes_and_bytes(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (store, other) = (fixture.open().await, fixture.open().await);
    let mut rng = fastrand::Rng::with_seed(7);
    let random = |rng: &mut fastrand::Rng, bytes| (0..bytes).map(|_| rng.u8(..)).collect::<Vec<u8>>();
    let values = [
        Vec::new(),
        vec![0],
        (0..=255).collect(),
        b"\r\n$-1\r\n".to_vec(),
        random(&mut rng, 10_000),
        random(&mut rng, 1 << 20),
    ];
    for (value, version) in values.iter().zip(1..) {
        assert_eq!(write(&*store, "k", Change::set(value)).await, applied(version));
        assert!(read(&*other, "k").await == value_at(value, version), "{} bytes", value.len());
    }
    // A conflict also returns the largest value intact.
    let refused = write(&*other, "k", set(b"x", 1).expecting(0)).await;
    assert!(refused == crate::case::conflict(&values[5], 6), "another value");
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn values_above_the_limit_are_refused(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let mut value = vec![b'x'; MAX_VALUE_BYTES + 1];
    let refused = store.write("k", Change::set(&value)).await;
    assert_matches!(refused, Err(StoreError::TooLarge { bytes }) if bytes == value.len());
    assert_eq!(read(&*store, "k").await, Read::Missing { version: 0 });
    value.pop();
    assert_eq!(write(&*store, "k", Change::set(&value)).await, applied(1));
    assert!(read(&*store, "k").await == value_at(&value, 1), "another value");
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn keys_of_all_characters(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (store, other) = (fixture.open().await, fixture.open().await);
    for key in SPECIAL_KEYS {
        assert_eq!(
            write(&*store, key, Change::set(key.as_bytes()).expecting(0)).await,
            applied(1),
            "{key:?}"
        );
    }
    for key in SPECIAL_KEYS {
        assert_eq!(read(&*other, key).await, value_at(key.as_bytes(), 1));
    }
    assert_eq!(list_keys(&*other, "").await, SPECIAL_KEYS);
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn invalid_keys_are_refused(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    for key in ["", "a\0b", &"x".repeat(MAX_KEY_BYTES + 1), &"ä".repeat(MAX_KEY_BYTES / 2 + 1)] {
        let refused = store.read(key, None).await;
        assert_matches!(refused, Err(StoreError::Key { .. }));
        let refused = store.write(key, Change::set(b"x")).await;
        assert_matches!(refused, Err(StoreError::Key { .. }));
    }
    for key in ["x".repeat(MAX_KEY_BYTES), "ä".repeat(MAX_KEY_BYTES / 2)] {
        assert_eq!(write(&*store, &key, Change::set(b"x")).await, applied(1));
    }
    assert_eq!(list_keys(&*store, "").await, ["x".repeat(MAX_KEY_BYTES), "ä".repeat(MAX_KEY_BYTES / 2)]);
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn keys_are_listed_in_order_and_in_pages(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let mut numbers: Vec<u32> = (0..40).collect();
    fastrand::Rng::with_seed(3).shuffle(&mut numbers);
    for number in numbers {
        let key = format!("page/{number:02}");
        assert_eq!(write(&*store, &key, Change::set(b"x")).await, applied(1));
    }
    for outside in ["pag", "page", "page.", "page0", "q"] {
        assert_eq!(write(&*store, outside, Change::set(b"x")).await, applied(1));
    }
    assert_eq!(write(&*store, "page/20", Change::remove()).await, applied(2));
    let mut pages = Vec::new();
    while let page = store.keys("page/", pages.last().map(String::as_str), 7).await.expect("keys")
        && !page.is_empty()
    {
        assert!(page.len() <= 7, "{page:?}");
        pages.extend(page);
    }
    let expected = (0..40).filter(|number| *number != 20).map(|number| format!("page/{number:02}"));
    assert_eq!(pages, expected.collect::<Vec<_>>());
    for (after, expected) in
        [("a", 39), ("page/", 39), ("page/05", 33), ("page/055", 33), ("page/39", 0), ("z", 0)]
    {
        assert_eq!(
            store.keys("page/", Some(after), 99).await.expect("keys").len(),
            expected,
            "after {after}"
        );
    }
    assert_eq!(store.keys("", None, 0).await.expect("keys"), Vec::<String>::new());
    assert_eq!(store.keys("", None, usize::MAX).await.expect("keys").len(), 44);
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn a_prefix_is_matched_literally(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    for key in SPECIAL_KEYS.iter().chain(&["aXb", "bb", "*a", "\u{10ffff}", "\u{10ffff}a"]) {
        write(&*store, key, Change::set(b"x")).await;
    }
    assert_eq!(list_keys(&*store, "%").await, ["%"]);
    assert_eq!(list_keys(&*store, "_").await, ["_"]);
    assert_eq!(list_keys(&*store, "*").await, ["*", "*a"]);
    assert_eq!(list_keys(&*store, "b_").await, ["b_"]);
    assert_eq!(list_keys(&*store, "a*").await, ["a*"]);
    assert_eq!(list_keys(&*store, "\\").await, ["\\"]);
    assert_eq!(list_keys(&*store, "'").await, ["'; DROP TABLE entry; --"]);
    assert_eq!(list_keys(&*store, "ä").await, ["ä/ö"]);
    assert_eq!(list_keys(&*store, "\u{10ffff}").await, ["\u{10ffff}", "\u{10ffff}a"]);
    assert_eq!(list_keys(&*store, "no such").await, Vec::<String>::new());
}

async fn list_keys(store: &dyn Store, prefix: &str) -> Vec<String> {
    store.keys(prefix, None, 1000).await.expect("keys")
}
