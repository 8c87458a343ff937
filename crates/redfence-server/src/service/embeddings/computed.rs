//! The embeddings that a server adds to a write.

use redfence::memory::{EmbeddingSource, Put, SourceState, Store};

use super::legacy;
use crate::service::digest::hex_digest;
use crate::service::embedder::Embedded;

/// The embeddings to write with a value.
#[doc(hidden)]
#[derive(Debug)]
pub struct Computed {
    /// Empty if the value has no text, or they are left to the repair.
    pub vectors: Vec<Vec<f32>>,
    /// How many bytes they cover, unless that is the whole text.
    pub(crate) partial: Option<usize>,
    /// `None` if the value has no text.
    source: Option<EmbeddingSource>,
    /// The reserved key and value that mark them in a store without sources.
    marker: Option<(String, Vec<u8>)>,
}

impl Computed {
    pub(super) fn new(key: &str, value: &[u8], text: &str, embedded: Embedded) -> Self {
        let Embedded { vectors, bytes, service } = embedded;
        Self {
            partial: (bytes < text.len()).then_some(bytes),
            source: Some(EmbeddingSource::current(service.model, hex_digest(text))),
            marker: (!vectors.is_empty())
                .then(|| (legacy::digests_key(key), legacy::digests(&vectors, value))),
            vectors,
        }
    }

    pub(super) const fn without_text() -> Self {
        Self { vectors: Vec::new(), partial: None, source: None, marker: None }
    }

    pub(super) fn postponed() -> Self {
        Self { source: Some(EmbeddingSource::empty(SourceState::Outdated)), ..Self::without_text() }
    }

    pub(crate) fn is_postponed(&self) -> bool {
        self.source.as_ref().is_some_and(|source| source.state == SourceState::Outdated)
    }

    /// `put` with these embeddings, and any other put that must be committed with it.
    pub fn add_to<'a>(&'a self, put: Put<'a>, store: &dyn Store) -> (Put<'a>, Option<Put<'a>>) {
        match &self.source {
            Some(source) if store.capabilities().computed_embeddings => {
                (put.computed(&self.vectors, source), None)
            }
            _ => (put.embeddings(&self.vectors), self.metadata()),
        }
    }

    /// The put that must be committed together with the vectors, if they are written like supplied ones.
    fn metadata(&self) -> Option<Put<'_>> {
        self.marker.as_ref().map(|(key, digests)| Put::set(key, digests))
    }
}
