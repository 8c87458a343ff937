//! The basic methods of [`Store`], for stores that implement `fetch` and `commit` natively.

use super::entry::map_value;
use super::fault::ErrorClass;
use super::{Fence, Fetch, Operation, Put, Read, Store, StoreError, Written};

pub(super) async fn read(
    store: &dyn Store,
    key: &str,
    fence: Option<&Fence>,
) -> Result<Read<Vec<u8>>, StoreError> {
    Ok(map_value(store.fetch(key, Fetch { fence, ..Fetch::default() }).await?, |entry, _| entry.value))
}

pub(super) async fn write(
    store: &dyn Store,
    put: Put<'_>,
    operation_id: Operation,
) -> Result<Written<Vec<u8>>, StoreError> {
    let written = store.commit(&[put], operation_id).await?.written();
    written.ok_or_else(|| {
        ErrorClass::Transient.into_store_error(store.name(), "a lock holder has reserved the key")
    })
}

pub(super) async fn forget(store: &dyn Store, key: &str) -> Result<(), StoreError> {
    store.commit(&[Put::forget(key)], super::new_operation()).await.map(drop)
}
