//! Helpers that the cases share.

use redfence::memory::{BackendId, Change, Fence, Operation, Read, Store, StoreError, Written};
use redfence_proto::FencingToken;

pub(crate) type StoreResult<T> = Result<T, StoreError>;

pub(crate) fn fence(token: u64) -> Fence {
    fence_of("redlock", token)
}

pub(crate) fn fence_of(backend: &str, token: u64) -> Fence {
    Fence::new(BackendId::new(backend), FencingToken::from_wire(token))
}

pub(crate) const fn applied(version: u64) -> Written<Vec<u8>> {
    Written::Applied { version }
}

pub(crate) fn conflict(value: &[u8], version: u64) -> Written<Vec<u8>> {
    Written::Conflict { value: value.to_vec(), version }
}

pub(crate) const fn fenced(seen: u64) -> Written<Vec<u8>> {
    Written::Fenced { seen: FencingToken::from_wire(seen) }
}

pub(crate) fn value_at(value: &[u8], version: u64) -> Read<Vec<u8>> {
    Read::Value { value: value.to_vec(), version }
}

pub(crate) const fn fenced_read(seen: u64) -> Read<Vec<u8>> {
    Read::Fenced { seen: FencingToken::from_wire(seen) }
}

/// A write with a fixed operation ID.
pub(crate) fn set(value: &[u8], operation_id: u128) -> Change<'_> {
    Change::set(value).by(Operation(operation_id))
}

pub(crate) async fn read(store: &dyn Store, key: &str) -> Read<Vec<u8>> {
    store.read(key, None).await.expect("a reply")
}

pub(crate) async fn write(store: &dyn Store, key: &str, change: Change<'_>) -> Written<Vec<u8>> {
    store.write(key, change).await.expect("a reply")
}

/// An error with all its causes, as it is printed and as it is logged.
pub(crate) fn error_chain(error: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes.map(|cause| format!("{cause}\n{cause:?}\n")).collect()
}

/// Asserts a permanent error whose message contains `expected` and does not call the store unreachable.
pub(crate) fn assert_permanent_error<T: std::fmt::Debug>(result: &StoreResult<T>, expected: &str) {
    let Err(error) = result else { panic!("{result:?}") };
    assert!(error.to_string().contains(expected), "{}", error_chain(error));
    assert!(!error.is_retryable() && !error.to_string().contains("reach"), "{}", error_chain(error));
}

/// Generates a password and its pieces. The pieces occur in no message by chance, and are separated by
/// special characters.
pub(crate) fn passwords() -> impl proptest::strategy::Strategy<Value = (String, Vec<String>)> {
    use proptest::prelude::*;
    let special = r#"[@:/#%?&=+,;\[\]\\ "'<>^|~!$*()é]{1,3}"#;
    proptest::collection::vec(("[0-9]{5}|[qxz]{4}", special), 1..5).prop_map(|parts| {
        let password = parts.iter().map(|(piece, special)| format!("{piece}{special}")).collect();
        (password, parts.into_iter().map(|(piece, _)| piece).collect())
    })
}

/// Opens one store from eight tasks at once, and asserts that each can write.
pub(crate) async fn assert_concurrent_opens_succeed<S, F>(open: impl Fn() -> F)
where
    S: Store + Send + 'static,
    F: Future<Output = Result<S, StoreError>> + Send + 'static,
{
    let opening = (0..8).map(|_| tokio::spawn(open()));
    let mut stores = Vec::new();
    for opened in opening.collect::<Vec<_>>() {
        stores.push(opened.await.expect("it ends").expect("the store opens"));
    }
    for (store, version) in stores.iter().zip(1..) {
        assert_eq!(write(store, "k", set(b"x", version.into())).await, applied(version));
    }
}
