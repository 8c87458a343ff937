//! Phrase search over one page of a listing.

use redfence::memory::{Entry, Query, Store, StoreError, fold_text, searchable_text};

/// How many keys one search examines.
pub(crate) const MAX_SCANNED_KEYS: usize = 1_000;

/// The size at which a page ends. Its first value is returned whatever its size.
pub(super) const PAGE_BYTES: usize = 4 << 20;

/// What to search for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Search<'a> {
    /// Only keys that begin with this.
    pub(crate) prefix: &'a str,
    /// Only values that contain this text, or whose key does, ignoring case.
    pub(crate) text: &'a str,
    /// Only keys after this one.
    pub(crate) after: Option<&'a str>,
    /// The maximum number of values to return, 1 to [`MAX_SCANNED_KEYS`].
    pub(crate) limit: usize,
}

impl Search<'_> {
    /// Returns the first matches in key order and, if there may be more, the `after` of the next page.
    pub(crate) async fn run(self, store: &dyn Store) -> Result<(Vec<Entry>, Option<String>), StoreError> {
        let phrase = fold_text(self.text);
        let limit = if phrase.is_empty() { self.limit } else { MAX_SCANNED_KEYS };
        let mut query = Query::prefix(self.prefix).limit(limit).max_bytes(PAGE_BYTES);
        query.after = self.after.map(str::to_owned);
        let page = store.search(&query).await?;
        let end = if page.more { page.entries.last().map(|entry| entry.key.clone()) } else { None };
        // The phrase may be in the stored bytes, or only in their decoded JSON strings.
        let found = page.entries.into_iter().filter(|entry| {
            phrase.is_empty()
                || searchable_text(&entry.key, &entry.value).contains(&phrase)
                || fold_text(&String::from_utf8_lossy(&entry.value)).contains(&phrase)
        });
        let hits: Vec<_> = found.take(self.limit).collect();
        let next = hits.get(self.limit - 1).map(|entry| entry.key.clone()).or(end);
        Ok((hits, next))
    }
}
