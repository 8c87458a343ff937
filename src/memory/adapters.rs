//! The basic methods of [`Store`], for stores that implement `fetch` and `commit` natively.

use super::fault::Verdict;
use super::search::{Pager, scan};
use super::store::unsupported;
use super::{
    Action, BackendId, Change, Committed, Embeddings, Entry, Expiry, Fence, Fetch, Operation, Page, Put,
    Query, Read, Store, StoreError, Written,
};

const KEYS_PER_REQUEST: usize = 1000;

/// Appended to the back end's name during [`reset_tokens`].
const RESETTING: &str = "+interrupted-reset-tokens";

pub(super) async fn read(
    store: &dyn Store,
    key: &str,
    fence: Option<&Fence>,
) -> Result<Read<Vec<u8>>, StoreError> {
    Ok(map(store.fetch(key, Fetch { fence, ..Fetch::default() }).await?, |entry, _| entry.value))
}

pub(super) async fn write(
    store: &dyn Store,
    put: Put<'_>,
    operation: Operation,
) -> Result<Written<Vec<u8>>, StoreError> {
    let written = store.commit(&[put], operation).await?.written();
    written.ok_or_else(|| Verdict::Later.told(store.name(), "a lock holder has reserved the key"))
}

pub(super) async fn forget(store: &dyn Store, key: &str) -> Result<(), StoreError> {
    store.commit(&[Put::forget(key)], super::new_operation()).await.map(drop)
}

/// Changes to a temporary back end name and back, because each change clears the recorded tokens. After an
/// interruption, a second call recognizes the temporary name and completes the reset.
pub(super) async fn reset_tokens<S: Store + ?Sized>(store: &S) -> Result<(), StoreError> {
    let Some(stored) = store.backend().await? else { return Ok(()) };
    let name = stored.as_str().strip_suffix(RESETTING).unwrap_or(stored.as_str());
    let (backend, temporary) = (BackendId::new(name), BackendId::new(format!("{name}{RESETTING}")));
    store.change_backend(&backend, &temporary).await?;
    store.change_backend(&temporary, &backend).await
}

pub(super) async fn fetch<S: Store + ?Sized>(
    store: &S,
    key: &str,
    options: Fetch<'_>,
) -> Result<Read<Entry>, StoreError> {
    // There is no reservation to renew, and a fenced read would make a stale token current.
    let fence = options.fence.filter(|_| !options.is_renewal());
    Ok(map(store.read(key, fence).await?, |value, version| Entry::new(key, value, version)))
}

pub(super) async fn commit<S: Store + ?Sized>(
    store: &S,
    puts: &[Put<'_>],
    operation: Operation,
) -> Result<Committed, StoreError> {
    let (put, value) = match puts {
        [] => return Ok(Committed::fresh(Vec::new())),
        [put @ Put { action: Action::Set(value), .. }] => (put, Some(*value)),
        [put @ Put { action: Action::Remove, .. }] => (put, None),
        _ => return Err(unsupported(store.name(), "this store does not support transactions")),
    };
    if matches!(put.embeddings, Embeddings::Set([_, ..]))
        || matches!(put.expiry, Expiry::After(_) | Expiry::At(_))
    {
        return Err(unsupported(store.name(), "this store does not support embeddings or expiry"));
    }
    let change = Change { value, fence: put.fence, expected: put.expected, operation };
    Ok(match store.write(put.key, change).await? {
        Written::Applied { version } => Committed::fresh(vec![version]),
        Written::Conflict { value, version } => Committed::Conflict { index: 0, version, value: Some(value) },
        Written::Missing { version } => Committed::Conflict { index: 0, version, value: None },
        Written::Fenced { seen } => Committed::Fenced { index: 0, seen },
    })
}

pub(super) async fn search<S: Store + ?Sized>(store: &S, query: &Query) -> Result<Page, StoreError> {
    if !query.is_listing() {
        return scan::search(store, query).await;
    }
    let (mut pager, mut after, end) = (Pager::new(query), query.after.clone(), query.range().to);
    let options = Fetch { embeddings: query.embeddings, ..Fetch::default() };
    let wanted = query.limit.min(KEYS_PER_REQUEST) + 1;
    loop {
        let mut keys = store.keys(&query.prefix, after.as_deref(), wanted).await?;
        keys.retain(|key| *key < end);
        for key in &keys {
            if let Read::Value { value, .. } = store.fetch(key, options).await?
                && !pager.push(value)
            {
                return Ok(pager.page);
            }
        }
        if keys.len() < wanted {
            return Ok(pager.page);
        }
        after = keys.pop();
    }
}

pub(super) async fn count<S: Store + ?Sized>(store: &S, prefix: &str) -> Result<u64, StoreError> {
    let (mut count, mut after, end) = (0, None::<String>, Query::prefix(prefix).range().to);
    loop {
        let mut keys = store.keys(prefix, after.as_deref(), KEYS_PER_REQUEST).await?;
        keys.retain(|key| *key < end);
        count += keys.len() as u64;
        if keys.len() < KEYS_PER_REQUEST {
            return Ok(count);
        }
        after = keys.pop();
    }
}

pub(super) async fn count_unembedded<S: Store + ?Sized>(store: &S, prefix: &str) -> Result<u64, StoreError> {
    let (mut count, mut listing) = (0, Query::prefix(prefix).limit(KEYS_PER_REQUEST).with_embeddings());
    loop {
        let Page { mut entries, more } = store.search(&listing).await?;
        count += entries.iter().filter(|entry| entry.embeddings.is_empty()).count() as u64;
        listing.after = entries.pop().map(|entry| entry.key);
        if !more {
            return Ok(count);
        }
    }
}

fn map<A, B>(read: Read<A>, convert: impl FnOnce(A, u64) -> B) -> Read<B> {
    match read {
        Read::Value { value, version } => Read::Value { value: convert(value, version), version },
        Read::Missing { version } => Read::Missing { version },
        Read::Fenced { seen } => Read::Fenced { seen },
    }
}
