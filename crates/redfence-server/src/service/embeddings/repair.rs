//! Computes the embeddings that are missing, outdated or of another model, in the background. It changes no version.

use std::collections::HashMap;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use redfence::memory::{EmbeddingSource, Entry, Put, Query, Store, StoreError, new_operation};

use super::text::{MAX_PIECES, text_of};
use super::{legacy, model};
use crate::service::digest::hex_digest;
use crate::service::embedder::{Embedder, EmbedderError, Endpoint};

/// How often the task looks whether a pass was requested.
const TICK: Duration = Duration::from_secs(1);

/// The ticks between passes that nothing has requested. They find the writes of other processes.
const IDLE_TICKS: u32 = 60;

/// The pause after an error that may soon pass.
const RETRY_PAUSE: Duration = Duration::from_secs(3);

/// The longest `Retry-After` that is followed. It is less than the time for which the store remembers the model.
const MAX_RETRY_AFTER: Duration = Duration::from_mins(4);

/// The values of one request and one commit.
const BATCH_SIZE: usize = 32;

/// How often one version of a value is sent while the service refuses it and accepts others.
const MAX_ATTEMPTS: u32 = 3;

/// Tells a failure of the service from the refusal of one text.
const PROBE_TEXT: &str = "redfence";

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{}", .0.with_causes())]
    Store(#[from] StoreError),
    #[error(transparent)]
    Service(#[from] EmbedderError),
}

impl Failure {
    fn pause(&self) -> Duration {
        match self {
            Self::Store(error) if error.is_retryable() => RETRY_PAUSE,
            Self::Service(error) if error.is_transient => {
                error.retry_after.unwrap_or_default().clamp(RETRY_PAUSE, MAX_RETRY_AFTER)
            }
            _ => TICK * IDLE_TICKS,
        }
    }
}

#[derive(Default)]
struct Repair {
    /// The model that this process has made the store's current one.
    announced: Option<String>,
    /// By key, the version that the service has refused, and how often.
    refusals: HashMap<String, (u64, u32)>,
}

/// Ends after the store is dropped.
pub(in super::super) async fn run(store: Weak<dyn Store>, embedder: Embedder) {
    let mut repair = Repair::default();
    let mut idle_ticks = 0;
    let mut is_failing = false;
    while let Some(store) = store.upgrade() {
        let mut pause = TICK;
        idle_ticks += 1;
        if let Some(endpoint) = embedder.repairing_endpoint()
            && (endpoint.needs_repair.swap(false, Ordering::Relaxed)
                || is_failing
                || idle_ticks >= IDLE_TICKS)
        {
            let failure = repair.pass(&*store, &endpoint).await.err();
            if !is_failing && let Some(error) = &failure {
                tracing::warn!(%error, "missing embeddings will be computed later");
            }
            idle_ticks = 0;
            is_failing = failure.is_some();
            pause = failure.map_or(TICK, |failure| failure.pause());
        }
        drop(store);
        tokio::time::sleep(pause).await;
    }
}

impl Repair {
    async fn pass(&mut self, store: &dyn Store, endpoint: &Endpoint) -> Result<(), Failure> {
        // A server's store knows its capabilities only once it is open.
        store.ready().await?;
        if !store.capabilities().computed_embeddings {
            return Ok(());
        }
        if self.announced.as_ref() != Some(&endpoint.model) {
            model::set(store, &endpoint.model).await?;
            *self = Self { announced: Some(endpoint.model.clone()), ..Self::default() };
        }
        legacy::convert_all(store).await?;
        let everything = [String::new()];
        for prefix in if endpoint.prefixes.is_empty() { &everything[..] } else { &endpoint.prefixes } {
            let mut query = Query::prefix(prefix).limit(BATCH_SIZE).with_embeddings();
            query.outdated_for = Some(endpoint.model.clone());
            while model::renew(store, &endpoint.model).await? {
                let mut page = store.search(&query).await?;
                query.after = page.entries.last().map(|entry| entry.key.clone());
                page.entries.retain(|entry| self.is_due(entry, &endpoint.model));
                self.repair(store, endpoint, &page.entries).await?;
                if !page.more {
                    break;
                }
            }
        }
        Ok(())
    }

    fn is_due(&self, entry: &Entry, model: &str) -> bool {
        let is_refused = self.refusals.get(&entry.key) == Some(&(entry.version, MAX_ATTEMPTS));
        // A store that has ignored the query's condition must not get other values sent.
        !is_refused && entry.source.as_ref().is_some_and(|source| source.is_outdated_for(model))
    }

    /// Stores what was computed, also if the service then fails.
    async fn repair(
        &mut self,
        store: &dyn Store,
        endpoint: &Endpoint,
        entries: &[Entry],
    ) -> Result<(), Failure> {
        let mut values: Vec<_> = entries.iter().map(|entry| Value::of(entry, &endpoint.model)).collect();
        let computed = self.compute(endpoint, &mut values).await;
        let puts: Vec<_> = values.iter().filter_map(Value::put).collect();
        if !puts.is_empty() {
            store.commit(&puts, new_operation()).await?;
        }
        Ok(computed?)
    }

    async fn compute(&mut self, endpoint: &Endpoint, values: &mut [Value<'_>]) -> Result<(), EmbedderError> {
        // A longer text is sent alone, in its pieces.
        let is_batched =
            |value: &&mut Value<'_>| value.vectors.is_none() && value.text.len() <= endpoint.piece_bytes;
        let batch: Vec<_> = values.iter_mut().filter(is_batched).collect();
        let texts: Vec<_> = batch.iter().map(|value| value.text.as_str()).collect();
        if texts.len() > 1 {
            match endpoint.embed_batch(&texts).await {
                Ok(vectors) => {
                    for (value, vector) in batch.into_iter().zip(vectors) {
                        value.vectors = Some(vec![vector]);
                    }
                }
                Err(error) if error.retry_after.is_some() => return Err(error),
                // The texts are sent one at a time below.
                Err(_) => {}
            }
        }
        for value in values.iter_mut().filter(|value| value.vectors.is_none()) {
            match endpoint.embed_without_limit(&value.text, MAX_PIECES).await {
                Ok(embedded) => value.vectors = Some(embedded.vectors),
                Err(error) if error.retry_after.is_some() => return Err(error),
                Err(error) => {
                    endpoint.embed_batch(&[PROBE_TEXT]).await?;
                    self.note_refusal(value.entry, &error);
                }
            }
        }
        Ok(())
    }

    fn note_refusal(&mut self, entry: &Entry, error: &EmbedderError) {
        let earlier = self.refusals.get(&entry.key).filter(|(version, _)| *version == entry.version);
        let attempts = earlier.map_or(1, |(_, attempts)| attempts + 1);
        self.refusals.insert(entry.key.clone(), (entry.version, attempts));
        tracing::warn!(key = entry.key, attempts, %error, "the embeddings service refuses a value");
    }
}

/// A value that is being repaired.
struct Value<'a> {
    entry: &'a Entry,
    text: String,
    source: EmbeddingSource,
    /// `None` until they are computed.
    vectors: Option<Vec<Vec<f32>>>,
}

impl<'a> Value<'a> {
    fn of(entry: &'a Entry, model: &str) -> Self {
        let text = text_of(&entry.value).unwrap_or_default();
        let source = EmbeddingSource::current(model.to_owned(), hex_digest(&text));
        let is_unchanged =
            entry.source.as_ref().is_some_and(|old| old.model == model && old.digest == source.digest);
        let vectors = match text.is_empty() {
            true => Some(Vec::new()),
            false => (is_unchanged && !entry.embeddings.is_empty()).then(|| entry.embeddings.clone()),
        };
        Self { entry, text, source, vectors }
    }

    fn put(&self) -> Option<Put<'_>> {
        Some(Put::attach(self.entry, self.vectors.as_ref()?, &self.source))
    }
}
