//! What a write sends to the store: its values, and the embeddings that the server adds to them.

use std::sync::OnceLock;

use redfence::memory::recipes::PendingRecord;
use redfence::memory::{Action, EmbeddingSource, Embeddings, Expiry, Fence, Put, SourceState, StoreError};
use redfence_proto::Timestamp;

use super::Service;
use super::content::{Condition, Content, Kept};
use super::embeddings::{Computed, WRITE_TIMEOUT};

/// Keeps `redfence memory embed` from sending a value that was written with an empty list of embeddings.
static OPTED_OUT: EmbeddingSource = EmbeddingSource::empty(SourceState::OptedOut);

/// One value of a write, whose key the client may write.
pub(super) struct Part<'a> {
    /// As the client has requested it: without the fence and the read version.
    pub(super) put: Put<'a>,
    /// The version that the client says it has read, for a put that expects none. It is no part of the request's
    /// digest, so it can differ between attempts. It does not yield.
    pub(super) read_version: Option<u64>,
    /// Whether any version without a value satisfies the condition.
    pub(super) if_absent: bool,
    /// Whether the client has left the embeddings to the server.
    pub(super) wants_embeddings: bool,
    names_expiry: bool,
    pub(super) kept: Kept<'a>,
    /// Whether a conflict includes the current value.
    pub(super) may_read: bool,
}

impl<'a> Part<'a> {
    pub(super) fn new(key: &'a str, content: Content<'a>, condition: Condition) -> Self {
        Self {
            put: content.put(key, condition),
            read_version: None,
            if_absent: condition == Condition::Absent,
            wants_embeddings: content.embeddings.is_none(),
            names_expiry: content.ttl_ms.is_some(),
            kept: content.kept,
            may_read: false,
        }
    }

    /// Only requires the key to have this version.
    pub(super) fn check(key: &'a str, version: u64) -> Self {
        let removal = Self::new(key, Content::default(), Condition::Version(version));
        Self { put: Put::check(key).expecting(version), ..removal }
    }

    /// The put for the store. A value that was computed from a read revises that entry, and so keeps what it does
    /// not name.
    pub(super) fn put_under(&self, fence: Option<&'a Fence>, read_version: Option<u64>) -> Put<'a> {
        let mut put = self.put;
        put.fence = fence;
        put.yields = fence.is_none() && put.expected.is_some();
        put.expected = put.expected.or(read_version);
        if read_version.is_some() && matches!(put.action, Action::Set(_)) {
            if self.wants_embeddings {
                put.embeddings = Embeddings::Keep;
            }
            if !self.names_expiry {
                put.expiry = Expiry::Keep;
            }
        }
        if !self.wants_embeddings && put.embeddings == Embeddings::Set(&[]) {
            put.source = Some(&OPTED_OUT);
        }
        put
    }
}

/// For each value of a write, the embeddings that the server adds if it can. [`Puts`] borrows them.
pub(super) struct OptionalEmbeddings(Vec<OnceLock<Computed>>);

impl OptionalEmbeddings {
    pub(super) fn new(values: usize) -> Self {
        Self(std::iter::repeat_with(OnceLock::new).take(values).collect())
    }
}

/// The puts of one commit.
pub(super) struct Puts<'p> {
    pub(super) values: Vec<Put<'p>>,
    /// The puts that describe the embeddings of the values, in a store without sources.
    pub(super) metadata: Vec<Put<'p>>,
    /// What the values erase at the versions that they expect.
    pub(super) records: Vec<PendingRecord>,
    service: &'p Service,
    optional: &'p OptionalEmbeddings,
    /// The end of the wait for the embeddings of all values.
    deadline: Timestamp,
}

impl<'p> Puts<'p> {
    pub(super) fn new(service: &'p Service, values: Vec<Put<'p>>, optional: &'p OptionalEmbeddings) -> Self {
        let deadline = service.clock.now() + WRITE_TIMEOUT;
        Self { values, metadata: Vec::new(), records: Vec::new(), service, optional, deadline }
    }

    /// The puts that follow the values.
    pub(super) fn others(&self) -> impl Iterator<Item = Put<'_>> {
        self.metadata.iter().copied().chain(self.records.iter().flat_map(PendingRecord::puts))
    }

    pub(super) fn add_embeddings(&mut self, index: usize, computed: &'p Computed) {
        let (put, metadata) = computed.add_to(self.values[index], &**self.service.memory.store());
        self.values[index] = put;
        self.metadata.extend(metadata);
    }

    /// Computes the embeddings of a value, unless it keeps some that a client has supplied.
    pub(super) async fn add_optional_embeddings(&mut self, index: usize) -> Result<(), StoreError> {
        let Service { clock, embeddings, memory, .. } = self.service;
        let put = self.values[index];
        let Action::Set(value) = put.action else { return Ok(()) };
        let kept_version = if put.embeddings == Embeddings::Keep { put.expected } else { None };
        let timeout = self.deadline.since(clock.now());
        // Read without checking the claim, because a resent write that was already applied must be confirmed even
        // after the claim has ended.
        let store = &**memory.store();
        if let Some(computed) =
            embeddings.optional_within(store, put.key, value, kept_version, timeout).await?
        {
            self.add_embeddings(index, self.optional.0[index].get_or_init(|| computed));
        }
        Ok(())
    }

    /// Lets a value whose read version has only expired expect the `version` of that expiry.
    pub(super) async fn follow_expiry(&mut self, index: usize, version: u64) -> Result<(), StoreError> {
        self.values[index].expected = Some(version);
        if self.values[index].embeddings == Embeddings::Keep {
            // Any embeddings that it was to keep have expired too.
            self.add_optional_embeddings(index).await?;
        }
        Ok(())
    }

    pub(super) fn remove_optional_embeddings(&mut self) {
        for (put, computed) in self.values.iter_mut().zip(&self.optional.0) {
            if computed.get().is_some() {
                put.embeddings = Embeddings::Set(&[]);
            }
        }
        self.metadata.clear();
    }

    /// Whether the embeddings of some value are left to the repair.
    pub(super) fn needs_repair(&self) -> bool {
        self.optional.0.iter().filter_map(OnceLock::get).any(Computed::is_postponed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use redfence::memory::new_operation;

    use super::*;
    use crate::service::embedder::{Delegate, EmbedFuture, Embedded, Embedder};
    use crate::service::test_service::test_service;

    /// Gives every text the same embedding.
    struct Constant;

    impl Delegate for Constant {
        fn embed<'a>(&'a self, text: &'a str, _: usize) -> EmbedFuture<'a> {
            let embedded =
                Embedded { vectors: vec![vec![1.0]], bytes: text.len(), service: Default::default() };
            Box::pin(async { Ok(Some(embedded)) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn embeddings_are_computed_if_the_supplied_ones_expire_during_the_write() {
        let service = test_service().with_embedder(Some(Embedder::delegating(Arc::new(Constant))));
        let store = service.memory.store();
        store.commit(&[Put::set("k", b"old").embeddings(&[vec![0.5]])], new_operation()).await.unwrap();
        let part = Part::new("k", Content { value: Some(b"new"), ..Content::default() }, Condition::Always);
        let optional = OptionalEmbeddings::new(1);
        let mut puts = Puts::new(&service, vec![part.put_under(None, Some(1))], &optional);
        puts.add_optional_embeddings(0).await.unwrap();
        assert_eq!(puts.values[0].embeddings, Embeddings::Keep);

        // This leaves the key as an expiry would.
        store.commit(&[Put::remove("k")], new_operation()).await.unwrap();
        puts.follow_expiry(0, 2).await.unwrap();
        assert_eq!(puts.values[0].embeddings, Embeddings::Set(&[vec![1.0]]));
    }
}
