//! Embeddings that a server has computed, in every store that keeps their source.

use std::assert_matches;

use redfence::memory::{
    EmbeddingSource, Entry, Fetch, Put, Query, Read, SourceState, Store, StoreError, dump, new_operation,
};

use crate::fixture::{Fixture, StoreKind};
use crate::support::live;

fn source(model: &str) -> EmbeddingSource {
    EmbeddingSource::current(model.to_owned(), "digest".to_owned())
}

async fn commit(store: &dyn Store, put: Put<'_>) {
    store.commit(&[put], new_operation()).await.expect("no fault");
}

async fn entry(store: &dyn Store, key: &str) -> Entry {
    match store.fetch(key, Fetch::default().with_embeddings()).await.expect("no fault") {
        Read::Value { value, .. } => value,
        other => panic!("{other:?}"),
    }
}

async fn keys(store: &dyn Store, query: &Query) -> String {
    store.search(query).await.expect("no fault").entries.into_iter().map(|entry| entry.key).collect()
}

async fn outdated_for(store: &dyn Store, model: &str) -> String {
    let mut query = Query::prefix("");
    query.outdated_for = Some(model.to_owned());
    keys(store, &query).await
}

/// Checks the keys that a query of this model ranks, and then those that it cannot.
async fn assert_ranks(store: &dyn Store, model: &str, near: &[f32], [ranked, others]: [&str; 2]) {
    let mut query = Query::prefix("").near(near.to_vec());
    query.model = Some(model.to_owned());
    assert_eq!(store.count_unranked(&query).await.expect("no fault"), others.len() as u64);
    if store.capabilities().vector_search {
        assert_eq!(keys(store, &query).await, ranked);
        assert_eq!(keys(store, &query.including_unembedded()).await, [ranked, others].concat());
    }
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn an_opt_out_lasts_until_a_write_replaces_the_embeddings(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = &*fixture.open().await;
    let opted_out = EmbeddingSource::empty(SourceState::OptedOut);
    commit(store, Put::set("a", b"a").embeddings(&[vec![1.0, 0.0]])).await;
    commit(store, Put::set("a", b"secret").computed(&[], &opted_out)).await;
    commit(store, Put::set("a", b"still secret").keeping()).await;
    let listed = store.search(&Query::prefix("").with_embeddings()).await.expect("no fault");
    for entry in [entry(store, "a").await, listed.entries[0].clone()] {
        assert_eq!((entry.source, entry.embeddings), (Some(opted_out.clone()), Vec::new()));
    }
    // It does not keep the former dimension in force.
    commit(store, Put::set("b", b"b").embeddings(&[vec![1.0, 0.0, 0.0]])).await;
    commit(store, Put::set("a", b"public")).await;
    assert_eq!(entry(store, "a").await.source, None);
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn computed_embeddings_follow_their_value_and_model(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = &*fixture.open().await;
    let (old, new) = (source("old"), source("new"));
    let east = [vec![1.0, 0.0]];
    commit(store, Put::set("a", b"a").computed(&east, &old)).await;
    if !store.capabilities().computed_embeddings {
        return assert!(entry(store, "a").await.embeddings.is_empty(), "they must not pass as supplied ones");
    }
    commit(store, Put::set("b", b"b").computed(&east, &new)).await;
    commit(store, Put::set("c", b"c").computed(&[], &EmbeddingSource::empty(SourceState::OptedOut))).await;
    assert_ranks(store, "new", &east[0], ["b", "ac"]).await;

    let read = entry(store, "b").await;
    for key in ["b", "c"] {
        commit(store, Put::set(key, b"changed").keeping()).await;
    }
    commit(store, Put::attach(&read, &east, &new)).await;
    assert_eq!(outdated_for(store, "new").await, "ab");
    let read = entry(store, "b").await;
    commit(store, Put::attach(&read, &east, &new)).await;
    let repaired = entry(store, "b").await;
    assert_eq!((repaired.version, repaired.updated_at, repaired.source), (2, read.updated_at, Some(new)));

    commit(store, Put::remove("a")).await;
    commit(store, Put::set("a", b"again").keeping()).await;
    commit(store, Put::set("b", b"plain")).await;
    assert_eq!(outdated_for(store, "other").await, "");
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn computed_embeddings_give_way_to_the_dimension_of_supplied_ones(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = &*fixture.open().await;
    let model = source("model");
    let (two, three) = ([vec![1.0, 0.0]], [vec![0.0, 0.0, 1.0], vec![1.0, 0.0, 0.0]]);
    commit(store, Put::set("a", b"a").computed(&three, &model)).await;
    commit(store, Put::set("b", b"b").embeddings(&two)).await;
    commit(store, Put::set("c", b"c").computed(&[vec![1.0, 1.0, 0.0]], &model)).await;
    let refused = store.commit(&[Put::set("d", b"d").embeddings(&three)], new_operation()).await;
    assert_matches!(refused, Err(StoreError::Dimension { stored: 2, given: 3 }));
    if !store.capabilities().computed_embeddings {
        return;
    }
    assert_ranks(store, "model", &three[1], ["ac", "b"]).await;
    assert_ranks(store, "model", &two[0], ["b", "ac"]).await;

    let mut exported = Vec::new();
    dump::export(store, "", &mut exported, drop).await.expect("no fault");
    commit(store, Put::remove("b")).await;
    commit(store, Put::set("d", b"d").computed(&[vec![0.0, 1.0, 0.0]], &model)).await;
    assert_ranks(store, "model", &three[1], ["acd", ""]).await;
    dump::import(store, &exported[..], drop).await.expect("no fault");
    assert_eq!(outdated_for(store, "other").await, "acd");
    assert_eq!(entry(store, "b").await.embeddings, two);
}
