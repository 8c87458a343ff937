//! SQLite's `write_document` and `nearest`: atomic writes of a value and its embedding, and vector search.

use std::assert_matches;

use redfence::memory::{Change, MAX_DIMENSION, Operation, SqliteStore, Store, StoreError, Written};
use redfence_testing::live;

use crate::case::{applied, fence, fenced, read, set, value_at, write};
use crate::child::Child;
use crate::fixture::{Fixture, StoreKind};

async fn put(store: &SqliteStore, key: &str, embedding: &[f32]) -> Written<Vec<u8>> {
    store.write_document(key, Change::set(key.as_bytes()), Some(embedding)).await.expect("a reply")
}

async fn nearest_keys(store: &SqliteStore, to: &[f32], limit: usize) -> Vec<String> {
    store.nearest(to, limit).await.expect("a reply").into_iter().map(|found| found.key).collect()
}

fn random_embedding(rng: &mut fastrand::Rng, numbers: usize) -> Vec<f32> {
    (0..numbers).map(|_| rng.f32() * 2.0 - 1.0).collect()
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn an_exact_hit_comes_first(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.sqlite().await;
    assert_eq!(store.nearest(&[1.0], 3).await.expect("a reply"), []);
    let mut rng = fastrand::Rng::with_seed(1);
    let embeddings: Vec<_> = (0..50).map(|_| random_embedding(&mut rng, 384)).collect();
    for (number, embedding) in embeddings.iter().enumerate() {
        assert_eq!(put(&store, &format!("document {number}"), embedding).await, applied(1));
    }
    for (number, embedding) in embeddings.iter().enumerate() {
        let found = store.nearest(embedding, 3).await.expect("a reply");
        assert_eq!((found.len(), found[0].distance, found[0].version), (3, 0.0, 1));
        assert_eq!(found[0].key, format!("document {number}"));
        assert_eq!(found[0].value, found[0].key.as_bytes());
        assert!(found.is_sorted_by(|a, b| a.distance <= b.distance), "{found:?}");
    }
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn nearest_matches_a_brute_force_search(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.sqlite().await;
    let mut rng = fastrand::Rng::with_seed(2);
    let mut all: Vec<(String, Vec<f32>)> = Vec::new();
    for number in 0..60 {
        let (key, embedding) = (format!("{number:02}"), random_embedding(&mut rng, 8));
        put(&store, &key, &embedding).await;
        all.push((key, embedding));
    }
    for _ in 0..10 {
        let to = random_embedding(&mut rng, 8);
        let distance = |embedding: &[f32]| {
            embedding
                .iter()
                .zip(&to)
                .map(|(a, b)| (f64::from(*a) - f64::from(*b)).powi(2))
                .sum::<f64>()
                .sqrt()
        };
        all.sort_by(|(_, a), (_, b)| distance(a).total_cmp(&distance(b)));
        let expected: Vec<_> = all.iter().take(7).map(|(key, _)| key.clone()).collect();
        assert_eq!(nearest_keys(&store, &to, 7).await, expected);
        let first = &store.nearest(&to, 1).await.expect("a reply")[0];
        assert!((first.distance - distance(&all[0].1)).abs() < 1e-5, "{first:?}");
    }
    assert_eq!(nearest_keys(&store, &all[0].1, 0).await, Vec::<String>::new());
    assert_eq!(nearest_keys(&store, &all[0].1, usize::MAX).await.len(), 60);
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn value_and_embedding_change_together_or_not_at_all(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.sqlite().await;
    let (new, old) = (fence(2), fence(1));
    let document = |change, embedding| store.write_document("k", change, Some(embedding));
    assert_eq!(document(set(b"one", 1).under(&new), &[1.0, 0.0]).await.expect("a reply"), applied(1));
    put(&store, "other", &[0.0, 0.0]).await;
    // A refused write changes neither the value nor the embedding.
    assert_eq!(document(set(b"late", 2).under(&old), &[0.0, 9.0]).await.expect("a reply"), fenced(2));
    let outdated = document(set(b"late", 2).expecting(0), &[0.0, 9.0]).await.expect("a reply");
    assert_matches!(outdated, Written::Conflict { .. });
    // A replay changes nothing, even with a different embedding.
    assert_eq!(document(set(b"one", 1), &[0.0, 9.0]).await.expect("a reply"), applied(1));
    assert_eq!(nearest_keys(&store, &[1.0, 0.0], 1).await, ["k"]);
    assert_eq!(nearest_keys(&store, &[0.0, 9.0], 1).await, ["other"]);
    assert_eq!(
        document(set(b"two", 3).under(&new).expecting(1), &[0.0, 9.0]).await.expect("a reply"),
        applied(2)
    );
    let found = &store.nearest(&[0.0, 9.0], 1).await.expect("a reply")[0];
    assert_eq!((found.key.as_str(), found.value.as_slice(), found.version), ("k", &b"two"[..], 2));
    assert_eq!(nearest_keys(&store, &[1.0, 0.0], 9).await, ["other", "k"]);
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn a_write_without_an_embedding_removes_the_old_one(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.sqlite().await;
    for key in ["a", "b", "c"] {
        put(&store, key, &[1.0, 1.0]).await;
    }
    assert_eq!(
        nearest_keys(&store, &[1.0, 1.0], 9).await,
        ["a", "b", "c"],
        "of equals, the smaller key first"
    );
    assert_eq!(write(&store, "a", Change::remove()).await, applied(2));
    assert_eq!(nearest_keys(&store, &[1.0, 1.0], 9).await, ["b", "c"]);
    // A plain write removes the previous value's embedding.
    assert_eq!(write(&store, "b", Change::set(b"another")).await, applied(2));
    assert_eq!(nearest_keys(&store, &[1.0, 1.0], 9).await, ["c"]);
    let removal = store.write_document("c", Change::remove(), Some(&[1.0, 1.0])).await.expect("a reply");
    assert_eq!((removal, nearest_keys(&store, &[1.0, 1.0], 9).await), (applied(2), Vec::new()));
    assert_eq!(put(&store, "a", &[2.0, 2.0]).await, applied(3));
    assert_eq!(nearest_keys(&store, &[1.0, 1.0], 9).await, ["a"]);
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn an_embedding_of_another_dimension_is_refused(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.sqlite().await;
    put(&store, "k", &[1.0, 2.0, 3.0]).await;
    let other = store.write_document("k", set(b"x", 5).under(&fence(7)), Some(&[1.0, 2.0])).await;
    assert_matches!(other, Err(StoreError::Dimension { stored: 3, given: 2 }));
    let other = store.nearest(&[1.0; 4], 1).await;
    assert_matches!(other, Err(StoreError::Dimension { stored: 3, given: 4 }));
    // The refused write stored neither its value, its token nor its operation ID.
    assert_eq!(read(&store, "k").await, value_at(b"k", 1));
    assert_eq!(store.backend().await.expect("a reply"), None);
    assert_eq!(write(&store, "k", set(b"x", 5).under(&fence(6))).await, applied(2));
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn invalid_embeddings_are_refused(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.sqlite().await;
    let long = vec![0.0; MAX_DIMENSION + 1];
    for embedding in [&[][..], &[f32::NAN], &[0.0, f32::INFINITY], &long] {
        let refused = store.write_document("k", Change::set(b"x"), Some(embedding)).await;
        assert_matches!(refused, Err(StoreError::Embedding { numbers }) if numbers == embedding.len());
        assert_matches!(store.nearest(embedding, 1).await, Err(StoreError::Embedding { .. }));
    }
    assert_eq!(put(&store, "k", &long[1..]).await, applied(1));
    assert_eq!(nearest_keys(&store, &long[1..], 1).await, ["k"]);
}

#[live(multi_thread, on = StoreKind::SQLITE)]
async fn embeddings_are_visible_to_other_connections_and_persist(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (one, two) = (fixture.sqlite().await, fixture.sqlite().await);
    assert_eq!(nearest_keys(&two, &[1.0, 0.0], 1).await, Vec::<String>::new());
    put(&one, "k", &[1.0, 0.0]).await;
    assert_eq!(nearest_keys(&two, &[1.0, 0.0], 1).await, ["k"]);
    put(&two, "k", &[0.0, 1.0]).await;
    // Another process's writes to the file leave the embedding intact.
    Child::start("count 5", kind, &fixture).assert_success();
    assert_eq!(one.nearest(&[0.0, 1.0], 1).await.expect("a reply")[0].distance, 0.0);
    drop((one, two));
    let later = fixture.sqlite().await;
    assert_eq!(nearest_keys(&later, &[0.0, 1.0], 1).await, ["k"]);
    let again = later.write_document("k", Change::remove().by(Operation(9)), None).await;
    assert_eq!(again.expect("a reply"), applied(3));
}

/// The dimension can change once the last embedding is gone, whether it was removed, forgotten or
/// overwritten.
#[live(multi_thread, on = StoreKind::SQLITE)]
async fn an_empty_store_adopts_the_dimension_of_the_next_embedding(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let (one, other) = (fixture.sqlite().await, fixture.sqlite().await);
    let dimensions = [3, 2, 5, 4, 1];
    for (step, dimension) in dimensions.into_iter().enumerate() {
        let embedding = vec![1.0; dimension];
        assert_eq!(
            nearest_keys(&other, &embedding, 9).await,
            Vec::<String>::new(),
            "nothing is there to compare with"
        );
        put(&one, "k", &embedding).await;
        assert_eq!(nearest_keys(&other, &embedding, 9).await, ["k"]);
        let longer = other.write_document("more", Change::set(b"x"), Some(&vec![1.0; dimension + 1])).await;
        assert_matches!(longer, Err(StoreError::Dimension { stored, .. }) if stored == dimension);
        match step {
            0 => drop(write(&one, "k", Change::remove()).await),
            1 => other.forget("k").await.expect("done"),
            2 => drop(write(&other, "k", Change::set(b"plain")).await),
            _ => drop(write(&other, "k", Change::remove()).await),
        }
    }
}

/// Two writers with different dimensions repeatedly race for an empty store. The first write sets the
/// dimension, and the store never holds both.
#[live(multi_thread, on = StoreKind::SQLITE)]
async fn racing_writers_never_mix_dimensions(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let writers = [(fixture.sqlite().await, 2), (fixture.sqlite().await, 3)];
    for writer in writers.map(|(store, dimension)| tokio::spawn(write_and_remove(store, dimension))) {
        writer.await.expect("it ends well");
    }
}

async fn write_and_remove(store: SqliteStore, dimension: usize) {
    let (key, embedding, mut written) = (dimension.to_string(), vec![1.0; dimension], 0);
    while written < 20 {
        match store.write_document(&key, Change::set(b"x"), Some(&embedding)).await {
            Ok(_) => written += 1,
            Err(StoreError::Dimension { stored, .. }) => assert_ne!(stored, dimension),
            Err(error) => panic!("{error:?}"),
        }
        match store.nearest(&embedding, 9).await {
            Ok(found) => assert!(found.iter().all(|found| found.key == key), "{found:?}"),
            Err(error) => assert_matches!(error, StoreError::Dimension { .. }),
        }
        write(&store, &key, Change::remove()).await;
    }
}
