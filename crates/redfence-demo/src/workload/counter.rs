//! The shared counter: a number in a store.
//!
//! The store accepts every write without a token. With a token, or with the version that the value was
//! computed from, it rejects late writes. It also recognizes operation IDs, so a write that is resent after a
//! lost reply does not increment twice.

use std::sync::Arc;
use std::time::Duration;

use super::error::ExperimentError;
use redfence::memory::{
    BackendId, Change, Fence, Operation, Read, Store, StoreError, StoreOptions, StoreUrl, Written,
};
use redfence_proto::FencingToken;

/// How often to ask a store that does not answer, and the pause in between.
const MAX_ATTEMPTS: u32 = 20;
const PAUSE: Duration = Duration::from_millis(250);

/// The prefix of all experiments' keys in a Redis store.
const PREFIX: &str = "redfence-simulation:";

/// What a read or a write of the counter returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CounterReply {
    Value(u64),
    /// The counter has recorded a larger token.
    Fenced,
}

/// The counter of one run.
pub(super) struct Counter {
    memory: StoreUrl,
    handle: CounterHandle,
}

/// One worker's access to the counter, with its own connection.
#[derive(Clone, Debug)]
pub(super) struct CounterHandle {
    store: Arc<dyn Store>,
    key: Arc<str>,
    /// The back end whose tokens the store compares. The key is new, so it has no tokens of another
    /// back end.
    backend: BackendId,
}

impl Counter {
    /// A fresh counter at 0.
    pub(super) async fn create(memory: &StoreUrl) -> Result<Self, ExperimentError> {
        let store = memory.open_with(PREFIX, &StoreOptions::default().trust_settings()).await?;
        let stored = retrying(|| store.backend()).await?;
        let backend = stored.unwrap_or_else(|| BackendId::new("redfence-simulation"));
        Self::begin(memory.clone(), store, backend).await
    }

    /// Another counter in the same store.
    pub(super) async fn another(&self) -> Result<Self, ExperimentError> {
        let CounterHandle { store, backend, .. } = self.handle.clone();
        Self::begin(self.memory.clone(), store, backend).await
    }

    async fn begin(
        memory: StoreUrl,
        store: Arc<dyn Store>,
        backend: BackendId,
    ) -> Result<Self, ExperimentError> {
        let name = format!("counter-{:032x}", redfence::memory::new_operation().0);
        let handle = CounterHandle { store, key: Arc::from(name), backend };
        handle.write(0, None, redfence::memory::new_operation()).await?;
        Ok(Self { memory, handle })
    }

    /// A handle for one worker.
    pub(super) async fn open(&self) -> Result<CounterHandle, ExperimentError> {
        let store = match self.memory {
            StoreUrl::InProcess => Arc::clone(&self.handle.store),
            _ => self.memory.open_with(PREFIX, &StoreOptions::default().trust_settings()).await?,
        };
        Ok(CounterHandle { store, ..self.handle.clone() })
    }

    pub(super) fn key(&self) -> &str {
        &self.handle.key
    }

    /// The back end whose tokens the store compares.
    pub(super) fn backend(&self) -> &BackendId {
        &self.handle.backend
    }

    /// Returns the final value and removes the counter.
    pub(super) async fn finish(self) -> Result<u64, ExperimentError> {
        let last = self.handle.read(None).await?;
        retrying(|| self.handle.store.forget(&self.handle.key)).await?;
        match last {
            CounterReply::Value(value) => Ok(value),
            CounterReply::Fenced => {
                Err(ExperimentError::Internal("the store rejected a read without a token".to_owned()))
            }
        }
    }
}

impl CounterHandle {
    /// The store, for updates by version.
    pub(super) fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// The key of the counter.
    pub(super) fn key(&self) -> &str {
        &self.key
    }

    /// Reads the counter. The store records the token.
    pub(super) async fn read(&self, token: Option<FencingToken>) -> Result<CounterReply, ExperimentError> {
        let fence = self.fence(token);
        match retrying(|| self.store.read(&self.key, fence.as_ref())).await? {
            Read::Value { value, .. } => parse_counter(&value).map(CounterReply::Value),
            Read::Missing { .. } => Ok(CounterReply::Value(0)),
            Read::Fenced { .. } => Ok(CounterReply::Fenced),
        }
    }

    /// Writes the counter. A repeated operation ID has no effect.
    pub(super) async fn write(
        &self,
        value: u64,
        token: Option<FencingToken>,
        operation_id: Operation,
    ) -> Result<CounterReply, ExperimentError> {
        let fence = self.fence(token);
        let text = value.to_string();
        let change = Change {
            value: Some(text.as_bytes()),
            fence: fence.as_ref(),
            expected: None,
            operation: operation_id,
        };
        match retrying(|| self.store.write(&self.key, change)).await? {
            Written::Fenced { .. } => Ok(CounterReply::Fenced),
            _ => Ok(CounterReply::Value(value)),
        }
    }

    fn fence(&self, token: Option<FencingToken>) -> Option<Fence> {
        token.map(|token| Fence::new(self.backend.clone(), token))
    }
}

/// Parses the value of a counter.
pub(super) fn parse_counter(value: &[u8]) -> Result<u64, ExperimentError> {
    let text = String::from_utf8_lossy(value);
    text.parse().map_err(|_| ExperimentError::NotANumber { found: text.chars().take(40).collect() })
}

/// Repeats a request while the store does not answer. Every request here may be sent twice.
async fn retrying<T, F>(mut request: impl FnMut() -> F) -> Result<T, ExperimentError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let mut attempt = 1;
    loop {
        match request().await {
            Err(error) if error.is_retryable() && attempt < MAX_ATTEMPTS => attempt += 1,
            result => return Ok(result?),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(number: u64) -> Option<FencingToken> {
        Some(FencingToken::from_wire(number))
    }

    #[tokio::test]
    async fn a_read_fences_older_tokens_and_a_resent_write_is_applied_once() {
        let counter = Counter::create(&StoreUrl::InProcess).await.unwrap();
        let handle = counter.open().await.unwrap();
        assert_eq!(handle.read(token(1)).await.unwrap(), CounterReply::Value(0));
        assert_eq!(handle.read(token(2)).await.unwrap(), CounterReply::Value(0));
        assert_eq!(handle.write(1, token(1), Operation(1)).await.unwrap(), CounterReply::Fenced);
        for _ in 0..2 {
            assert_eq!(handle.write(1, token(2), Operation(1)).await.unwrap(), CounterReply::Value(1));
        }
        handle.write(2, token(3), Operation(2)).await.unwrap();
        // A repeated operation ID has no effect under a later token with a new value, nor under a superseded
        // token.
        handle.write(3, token(3), Operation(1)).await.unwrap();
        handle.write(1, token(2), Operation(1)).await.unwrap();
        assert_eq!(counter.finish().await.unwrap(), 2);
    }

    #[tokio::test]
    async fn without_tokens_the_last_write_wins() {
        let counter = Counter::create(&StoreUrl::InProcess).await.unwrap();
        let (one, two) = (counter.open().await.unwrap(), counter.open().await.unwrap());
        assert_eq!(
            (one.read(None).await.unwrap(), two.read(None).await.unwrap()),
            (CounterReply::Value(0), CounterReply::Value(0))
        );
        one.write(1, None, Operation(1)).await.unwrap();
        two.write(1, None, Operation(2)).await.unwrap();
        assert_eq!(counter.finish().await.unwrap(), 1);
    }
}
