//! Search evaluated in the client, for stores that can only list.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::{Page, Pager, Query};
use crate::memory::store::unsupported;
use crate::memory::{Fetch, Read, Store, StoreError};

/// Evaluates a query in the client by paging through listings, for stores that can only list.
pub(in crate::memory) async fn search<S: Store + ?Sized>(
    store: &S,
    query: &Query,
) -> Result<Page, StoreError> {
    let matcher = query.matcher()?;
    if query.near.is_some() {
        let what = "this store cannot search by vector; use SQLite, or PostgreSQL with pgvector";
        return Err(unsupported(store.name(), what));
    }
    let mut listing = Query {
        after: query.after.clone(),
        before: query.before.clone(),
        embeddings: query.embeddings && !query.newest_first,
        ..Query::prefix(&query.prefix).limit(500).max_bytes(1 << 20)
    };
    let (mut pager, mut skip, mut newest) = (Pager::new(query), query.offset, BinaryHeap::new());
    loop {
        let Page { entries, more } = store.search(&listing).await?;
        listing.after = entries.last().map(|entry| entry.key.clone());
        for entry in entries.into_iter().filter(|entry| matcher.matches(&entry.key, &entry.value)) {
            if query.newest_first {
                // Keeping only keys bounds the memory that a large offset takes.
                newest.push((Reverse(entry.updated_at), entry.key));
                if newest.len() - 1 > query.offset.saturating_add(query.limit) {
                    newest.pop();
                }
            } else if skip > 0 {
                skip -= 1;
            } else if !pager.push(entry) {
                return Ok(pager.page);
            }
        }
        if !more {
            break;
        }
    }
    let options = Fetch { embeddings: query.embeddings, ..Fetch::default() };
    for (_, key) in newest.into_sorted_vec().into_iter().skip(skip) {
        if let Read::Value { value: entry, .. } = store.fetch(&key, options).await?
            && matcher.matches(&key, &entry.value)
            && !pager.push(entry)
        {
            break;
        }
    }
    Ok(pager.page)
}
