//! Typed values, stored as JSON.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::{Mutex, PoisonError};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{SharedMemory, Strategy, UpdateError};
use crate::json_fields::dropped_field;
use crate::memory::{Fence, Read};

/// One key of a [`SharedMemory`] that holds a `T` as JSON, the Python client's format.
#[derive(Clone, Debug)]
#[must_use]
pub struct JsonValue<T> {
    memory: SharedMemory,
    key: String,
    strategy: Strategy,
    fence: Option<Fence>,
    value: PhantomData<fn() -> T>,
}

impl SharedMemory {
    /// The value at `key` as a `T`. Updates are adaptive if this memory has locks, else optimistic.
    pub fn json<T: Serialize + DeserializeOwned>(&self, key: &str) -> JsonValue<T> {
        let strategy = if self.locks.is_some() { Strategy::Adaptive } else { Strategy::Optimistic };
        JsonValue { memory: self.clone(), key: key.to_owned(), strategy, fence: None, value: PhantomData }
    }
}

impl<T: Serialize + DeserializeOwned> JsonValue<T> {
    /// Updates with this strategy.
    pub fn strategy(mut self, strategy: Strategy) -> Self {
        self.strategy = strategy;
        self
    }

    /// Reads and updates under a lock that the caller holds, instead of by a strategy. They then fail with
    /// [`UpdateError::Fenced`] if a later holder has used the key.
    ///
    /// ```no_run
    /// # async fn example(locks: redfence::DistributedLock, memory: redfence::memory::SharedMemory) -> Result<(), Box<dyn std::error::Error>> {
    /// let guard = locks.lock("count").await?;
    /// let fence = guard.fence().expect("the default mode has tokens");
    /// memory.json::<u64>("count").under(&fence).update(|count| count.unwrap_or(0) + 1).await?;
    /// # Ok(()) }
    /// ```
    pub fn under(mut self, fence: &Fence) -> Self {
        self.fence = Some(fence.clone());
        self
    }

    /// Reads the value. It takes no lock.
    ///
    /// # Errors
    /// [`UpdateError::Store`], [`UpdateError::Json`] if the value is not a `T`, and after [`under`](Self::under) also
    /// [`UpdateError::Fenced`].
    pub async fn get(&self) -> Result<Option<T>, UpdateError> {
        match self.memory.store.read(&self.key, self.fence.as_ref()).await? {
            Read::Value { value, .. } => self.decode(&value).map(Some),
            Read::Missing { .. } => Ok(None),
            Read::Fenced { seen } => Err(UpdateError::Fenced { key: self.key.clone(), seen }),
        }
    }

    /// Passes the current value to `change`, stores the result, and returns it. `change` can run more
    /// than once.
    ///
    /// # Errors
    /// As [`SharedMemory::update`], and [`UpdateError::Json`], also if the value has a field that `T` would drop.
    pub async fn update(&self, mut change: impl FnMut(Option<T>) -> T) -> Result<T, UpdateError> {
        self.try_update(|old| std::future::ready(Ok(change(old)))).await
    }

    /// Like [`update`](Self::update), for work that is asynchronous or can fail.
    ///
    /// # Errors
    /// As [`SharedMemory::update`], and [`UpdateError::Json`].
    pub async fn try_update<E, F>(&self, mut work: impl FnMut(Option<T>) -> F) -> Result<T, UpdateError<E>>
    where
        F: Future<Output = Result<T, E>>,
    {
        // The update returns no value, so each run leaves its result here.
        let latest = &Mutex::new(None);
        let updated = self.update_bytes(|old| {
            let decoded = old.map(|bytes| self.decode_whole::<E>(&bytes)).transpose();
            let working = decoded.map(&mut work);
            async move {
                let new = working?.await.map_err(UpdateError::Work)?;
                let bytes = serde_json::to_vec(&new).map_err(|error| self.json_error::<E>(error))?;
                // Refuse a value that no later update could decode, such as a NaN, which encodes as `null`.
                self.decode::<E>(&bytes)?;
                *latest.lock().unwrap_or_else(PoisonError::into_inner) = Some(new);
                Ok::<_, UpdateError<E>>(bytes)
            }
        });
        updated.await.map_err(UpdateError::unnest)?;
        let written = latest.lock().unwrap_or_else(PoisonError::into_inner).take();
        Ok(written.expect("an update writes the result of its last run"))
    }

    async fn update_bytes<E, F>(
        &self,
        mut work: impl FnMut(Option<Vec<u8>>) -> F,
    ) -> Result<(), UpdateError<E>>
    where
        F: Future<Output = Result<Vec<u8>, E>>,
    {
        let Some(fence) = &self.fence else {
            return self.memory.update(&self.key, self.strategy, work).await.map(drop);
        };
        let work_on_all = |mut old: BTreeMap<String, Vec<u8>>| {
            let working = work(old.remove(&self.key));
            async move { Ok(BTreeMap::from([(self.key.clone(), working.await?)])) }
        };
        let update = self.memory.update_all([&self.key]).under(fence);
        // Boxed, so that an update without a fence stays small.
        Box::pin(update.run(work_on_all)).await.map(drop)
    }

    fn decode<E>(&self, bytes: &[u8]) -> Result<T, UpdateError<E>> {
        serde_json::from_slice(bytes).map_err(|error| self.json_error(error))
    }

    /// Refuses a value with a field that `T` would not write back.
    fn decode_whole<E>(&self, bytes: &[u8]) -> Result<T, UpdateError<E>> {
        let value = self.decode(bytes)?;
        let invalid = |error| self.json_error(error);
        let written = serde_json::to_vec(&value).map_err(invalid)?;
        if written == bytes {
            return Ok(value);
        }
        let stored = serde_json::from_slice(bytes).map_err(invalid)?;
        let kept = serde_json::from_slice(&written).map_err(invalid)?;
        let Some(field) = dropped_field::<T>(stored, kept) else { return Ok(value) };
        let problem =
            format!("the type would drop the field {field}; add it to the type, or use serde_json::Value");
        Err(invalid(serde::de::Error::custom(problem)))
    }

    fn json_error<E>(&self, source: serde_json::Error) -> UpdateError<E> {
        UpdateError::Json { key: self.key.clone(), source }
    }
}
