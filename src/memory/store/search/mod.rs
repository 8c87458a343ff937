//! Listings and searches.

pub(in crate::memory) mod filter;
pub(in crate::memory) mod index;
pub(in crate::memory) mod text;

use super::error::invalid;
use super::key_range::KeyRange;
use crate::memory::{Entry, MAX_VALUE_BYTES, StoreError, checked_embedding, is_reserved};
use filter::Filter;
use text::{fold_text, searchable_text};

const MAX_WORDS: usize = 256;

/// The argument of [`Store::search`](crate::memory::Store::search). An entry must meet all conditions.
///
/// Results are ordered by score if `near` is set, otherwise by time if `newest_first` is set, and
/// then by the bytes of their keys.
#[derive(Clone, PartialEq, Debug, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
#[must_use]
pub struct Query {
    /// Restricts the results to keys with this prefix.
    pub prefix: String,
    /// Restricts the results to keys that sort after this one.
    pub after: Option<String>,
    /// Restricts the results to keys that sort before this one.
    pub before: Option<String>,
    /// The number of results to skip.
    pub offset: usize,
    /// The maximum number of results. Default: 100.
    pub limit: usize,
    /// The maximum total size of keys, values and returned embeddings. The first result is returned
    /// whatever its size. Default: 16 MiB.
    pub max_bytes: usize,
    /// Conditions on JSON fields.
    pub filter: Filter,
    /// Whitespace-separated words, each of which must occur in the entry's [`searchable_text`].
    pub text: Option<String>,
    /// Ranks entries by cosine similarity to this vector. The search is exact, unless the store was
    /// given a [vector index](crate::memory::Store::set_vector_index).
    pub near: Option<Vec<f32>>,
    /// Whether a vector search ignores the store's vector index.
    pub exact: bool,
    /// Whether a vector search also returns entries without embeddings, last and without a score.
    pub unembedded: bool,
    /// Whether the latest write comes first.
    pub newest_first: bool,
    /// Whether to return embeddings.
    pub embeddings: bool,
    /// The model of `near`. Embeddings that another model has computed, or that are outdated, are then not ranked,
    /// and another dimension is no error.
    #[doc(hidden)]
    #[serde(default)]
    pub model: Option<String>,
    /// Restricts the results to values whose embeddings are
    /// [outdated for](crate::memory::EmbeddingSource::is_outdated_for)
    /// this model.
    #[doc(hidden)]
    #[serde(default)]
    pub outdated_for: Option<String>,
    /// Whether a value that is known to be lost is an error, instead of being left out.
    pub(in crate::memory) complete: bool,
}

impl Query {
    /// Lists the entries whose keys start with `prefix`.
    pub fn prefix(prefix: impl Into<String>) -> Self {
        Self {
            prefix: prefix.into(),
            after: None,
            before: None,
            offset: 0,
            limit: 100,
            max_bytes: MAX_VALUE_BYTES,
            filter: Filter::default(),
            text: None,
            near: None,
            exact: false,
            unembedded: false,
            newest_first: false,
            embeddings: false,
            model: None,
            outdated_for: None,
            complete: false,
        }
    }

    /// Returns only keys that sort after this one.
    pub fn after(self, key: impl Into<String>) -> Self {
        Self { after: Some(key.into()), ..self }
    }

    /// Returns only keys that sort before this one.
    pub fn before(self, key: impl Into<String>) -> Self {
        Self { before: Some(key.into()), ..self }
    }

    /// Skips this many results.
    pub fn offset(self, offset: usize) -> Self {
        Self { offset, ..self }
    }

    /// Returns at most this many results.
    pub fn limit(self, limit: usize) -> Self {
        Self { limit, ..self }
    }

    /// Limits the size of the page.
    pub fn max_bytes(self, max_bytes: usize) -> Self {
        Self { max_bytes, ..self }
    }

    /// Requires values to match a filter.
    pub fn filter(self, filter: Filter) -> Self {
        Self { filter, ..self }
    }

    /// Requires each of these words in the key or the value.
    pub fn text(self, words: impl Into<String>) -> Self {
        Self { text: Some(words.into()), ..self }
    }

    /// Returns the nearest neighbours of this vector.
    pub fn near(self, vector: Vec<f32>) -> Self {
        Self { near: Some(vector), ..self }
    }

    /// Compares the vector with every embedding, even if the store has a vector index.
    pub fn exact(self) -> Self {
        Self { exact: true, ..self }
    }

    /// Appends entries without embeddings to the results of a vector search.
    pub fn including_unembedded(self) -> Self {
        Self { unembedded: true, ..self }
    }

    /// Orders by the time of the latest write.
    pub fn newest_first(self) -> Self {
        Self { newest_first: true, ..self }
    }

    /// Also returns the embeddings.
    pub fn with_embeddings(self) -> Self {
        Self { embeddings: true, ..self }
    }

    pub(in crate::memory) fn range(&self) -> KeyRange {
        KeyRange::new(&self.prefix, self.after.as_deref(), self.before.as_deref())
    }

    /// Whether the results are simply the first keys of the range.
    pub(in crate::memory) fn is_listing(&self) -> bool {
        self.filter.is_empty()
            && self.text.as_ref().is_none_or(|text| text.trim().is_empty())
            && self.near.is_none()
            && self.outdated_for.is_none()
            && !self.newest_first
            && self.offset == 0
    }

    /// Validates the query and returns its conditions on values.
    pub(in crate::memory) fn matcher(&self) -> Result<Matcher, StoreError> {
        self.near.as_deref().map(checked_embedding).transpose()?;
        let text = fold_text(self.text.as_deref().unwrap_or_default());
        let words = text.split_whitespace().take(MAX_WORDS + 1).map(str::to_owned).collect();
        let matcher = Matcher { filter: self.filter.clone(), words };
        if matcher.words.len() > MAX_WORDS {
            return Err(invalid(format!("a text search can have at most {MAX_WORDS} words")));
        }
        if is_reserved(&self.prefix) && !matcher.is_empty() {
            return Err(invalid("filters and text search do not apply to reserved keys"));
        }
        Ok(matcher)
    }
}

/// The result of a [`Query`].
#[derive(Clone, PartialEq, Debug, Default)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct Page {
    /// The entries, in the query's order.
    pub entries: Vec<Entry>,
    /// Whether `limit` or `max_bytes` left out further results.
    pub more: bool,
}

/// A query's conditions on values.
pub(in crate::memory) struct Matcher {
    pub(in crate::memory) filter: Filter,
    pub(in crate::memory) words: Vec<String>,
}

impl Matcher {
    pub(in crate::memory) fn is_empty(&self) -> bool {
        self.filter.is_empty() && self.words.is_empty()
    }

    pub(in crate::memory) fn matches(&self, key: &str, value: &[u8]) -> bool {
        let has_words = || {
            let text = searchable_text(key, value);
            self.words.iter().all(|word| text.contains(word))
        };
        self.filter.matches(value) && (self.words.is_empty() || has_words())
    }
}

/// Fills a page up to a query's limits.
pub(in crate::memory) struct Pager {
    pub(in crate::memory) page: Page,
    limit: usize,
    byte_budget: usize,
}

impl Pager {
    pub(in crate::memory) fn new(query: &Query) -> Self {
        Self { page: Page::default(), limit: query.limit, byte_budget: query.max_bytes }
    }

    /// Returns false if the entry does not fit, which completes the page.
    pub(in crate::memory) fn push(&mut self, entry: Entry) -> bool {
        let count = self.page.entries.len();
        let bytes = entry.bytes();
        self.page.more |= count == self.limit || (count > 0 && bytes > self.byte_budget);
        if !self.page.more {
            self.byte_budget = self.byte_budget.saturating_sub(bytes);
            self.page.entries.push(entry);
        }
        !self.page.more
    }
}
