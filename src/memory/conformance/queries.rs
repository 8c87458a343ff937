//! Listings, filters, text search and vector search.

use std::time::UNIX_EPOCH;

use super::{CaseResult, fence, found, put};
use crate::memory::{Committed, Expiry, Filter, Put, Query, Store, StoreError, new_operation};

/// Stores the values under the prefix as `a`, `b`, and so on.
async fn fill(store: &dyn Store, prefix: &str, values: &[&str]) -> CaseResult {
    for (name, value) in ('a'..='z').zip(values) {
        put(store, Put::set(&format!("{prefix}{name}"), value.as_bytes())).await?;
    }
    Ok(())
}

fn filter(json: &str) -> CaseResult<Filter> {
    Ok(Filter::parse(&serde_json::from_str(json)?)?)
}

pub(super) async fn pages(store: &dyn Store) -> CaseResult {
    // Each entry has ten bytes with its key.
    fill(store, "p%", &["1234567"; 5]).await?;
    fill(store, "p&", &[""]).await?;
    put(store, Put::remove("p%b")).await?;
    expect!(store.keys("p%", Some("p%a"), 2).await?, ["p%c", "p%d"]);
    expect!(store.count("p%").await?, 4);
    let all = || Query::prefix("p%");
    for (query, keys) in [
        (all().limit(usize::MAX).max_bytes(usize::MAX), "acde"),
        (all().limit(4).max_bytes(40), "acde"),
        (all().limit(3), "acd+"),
        (all().limit(0), "+"),
        (all().max_bytes(29), "ac+"),
        (all().max_bytes(0), "a+"),
        (all().offset(1).limit(2), "cd+"),
        (all().offset(usize::MAX), ""),
        (all().after("p%a").before("p%e"), "cd"),
        (all().after("p%d").before("p%a"), ""),
        (all().after("a").before("z"), "acde"),
    ] {
        expect!((&query, found(store, query.clone()).await?.as_str()), (&query, keys));
    }
    Ok(())
}

pub(super) async fn filters(store: &dyn Store) -> CaseResult {
    let values = [
        r#"{"n": 1, "s": "Z", "in": {"a.b'": [1, {}], "cut": "\ud800"}, "huge": 1e999}"#,
        r#"{"n": 2.5, "s": "a\u0000", "in": {"\u00e9": 9007199254740993}}"#,
        r#" {"n": "3", "s": "é", "in": [7]}"#,
        r#"{"n": 0, "n": true, "s": null}"#,
        r#"{"n": 1} and more"#,
        "[1]",
    ];
    fill(store, "filter/", &values).await?;
    for (json, keys) in [
        ("{}", "abcdef"),
        (r#"{"n": 1.0}"#, "a"),
        (r#"{"n": {"$eq": true}}"#, "d"),
        (r#"{"n": {"$ne": 1}}"#, "bcd"),
        (r#"{"n": {"$gt": 1}}"#, "b"),
        (r#"{"n": {"$gte": 1, "$lt": 2.5}}"#, "a"),
        (r#"{"n": {"$lte": 2.5}}"#, "ab"),
        (r#"{"n": {"$gt": ""}}"#, "c"),
        (r#"{"n": {"$in": [1, "3"]}, "s": {"$nin": ["Z"]}}"#, "c"),
        (r#"{"n": {"$in": []}}"#, ""),
        (r#"{"s": {"$gt": "a"}}"#, "bc"),
        (r#"{"s": "a\u0000"}"#, "b"),
        (r#"{"s": null, "absent": null}"#, "d"),
        (r#"{"in": {"a.b'": [1.0, {}]}}"#, "a"),
        (r#"{"in": {"é": {"$gt": 9007199254740992}}}"#, "b"),
        (r#"{"in": {"0": 7}}"#, ""),
    ] {
        let query = Query::prefix("filter/").filter(filter(json)?);
        expect!((json, found(store, query).await?.as_str()), (json, keys));
    }
    Ok(())
}

pub(super) async fn text_search(store: &dyn Store) -> CaseResult {
    let values = [
        r#"{"at": "Caf\u00e9 \"Stra\u00dfe\""}"#,
        "cafe\u{301} Москва",
        r#"["\u5317\u4eac大学"]"#,
        "5% \\ \0",
    ];
    fill(store, "text/", &values).await?;
    for (words, keys) in [
        ("CAFÉ", "ab"),
        ("москва café", "b"),
        ("京大", "c"),
        ("strasse", "a"),
        ("u00e9", ""),
        ("%", "d"),
        ("\\", "d"),
        ("\0", "d"),
        ("_", ""),
        ("TEXT/c", "c"),
        (" ", "abcd"),
    ] {
        expect!((words, found(store, Query::prefix("text/").text(words)).await?.as_str()), (words, keys));
    }
    Ok(())
}

pub(super) async fn declared_vector_search(store: &dyn Store) -> CaseResult {
    let answer = store.search(&Query::prefix("").near(vec![1.0])).await.map(|page| page.entries.len());
    expect!((store.capabilities().vector_search, answer) => (true, Ok(0)) | (false, Err(StoreError::Unsupported { .. })));
    Ok(())
}

pub(super) async fn vector_search(store: &dyn Store) -> CaseResult {
    let east = [vec![1.0, 0.0]];
    for (key, value, embeddings) in [
        ("v/a", r#"{"n": 1}"#, vec![vec![-1.0, 0.0]]),
        ("v/b", r#"{"n": 2}"#, vec![vec![30.0, 40.0]]),
        ("v/c", "{}", vec![vec![0.0, 1.0], vec![9.0, 0.0], vec![9.0, 1.0], vec![9.0, 2.0]]),
        ("v/d", "{}", vec![vec![0.0, 0.0]]),
        ("v/e", r#"{"n": 3}"#, vec![]),
        ("v/removed", "{}", east.to_vec()),
        ("w", "{}", east.to_vec()),
    ] {
        put(store, Put::set(key, value.as_bytes()).embeddings(&embeddings).under(&fence(2))).await?;
    }
    put(store, Put::remove("v/removed").keeping()).await?;
    expect!(put(store, Put::set("v/a", b"").embeddings(&east).under(&fence(1))).await? => Committed::Fenced { .. });
    let long = [vec![1.0; 3]];
    let puts = [Put::remove("v/b"), Put::set("v/f", b"").embeddings(&long)];
    expect!(store.commit(&puts, new_operation()).await => Err(StoreError::Dimension { stored: 2, given: 3 }));
    put(store, Put::set("v/expired", b"").embeddings(&east).expiry(Expiry::At(UNIX_EPOCH))).await?;

    expect!(store.count_unembedded("v/").await?, 1);
    let near = || Query::prefix("v/").near(vec![2.0, 0.0]);
    let entries = store.search(&near().including_unembedded()).await?.entries;
    let scores: Vec<_> = entries.iter().map(|entry| entry.score.map(|score| (score * 1e4).round())).collect();
    expect!(scores, [Some(1e4), Some(6e3), Some(0.0), Some(-1e4), None]);
    let positive = filter(r#"{"n": {"$gt": 0}}"#)?;
    for (query, keys) in [
        (near().limit(usize::MAX), "cbda"),
        (near().limit(4), "cbda"),
        (near().limit(2), "cb+"),
        (near().offset(1).limit(2), "bd+"),
        (near().max_bytes(1), "c+"),
        (near().text("1"), "a"),
        (near().filter(positive.clone()).limit(1), "b+"),
        (near().filter(positive).including_unembedded().offset(1), "ae"),
    ] {
        expect!((&query, found(store, query.clone()).await?.as_str()), (&query, keys));
    }
    expect!(store.search(&near().near(vec![1.0])).await => Err(StoreError::Dimension { stored: 2, given: 1 }));
    expect!(store.search(&near().near(vec![1.0, f32::NAN])).await => Err(StoreError::Embedding { .. }));
    Ok(())
}
