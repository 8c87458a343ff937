//! Typed values, stored as JSON.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{SharedMemory, Strategy, UpdateError};
use crate::json_fields::dropped_field;
use crate::memory::{Committed, Fence, Put, Read, StoreError};
use crate::proto::memory::may_have_only_expired;
use crate::proto::memory::read_version::{Rank, ReadVersion};
use crate::sync::Mutex;

/// One key of a [`SharedMemory`] that holds a `T` as JSON, the Python client's format.
#[derive(Clone, Debug)]
#[must_use]
pub struct JsonValue<T> {
    memory: SharedMemory,
    key: String,
    strategy: Strategy,
    fence: Option<Fence>,
    /// What was read under `fence`. The store keeps this too, but cannot tell apart the tasks that share a fence, or
    /// a read that has arrived late.
    read: Arc<Mutex<Option<ReadVersion>>>,
    value: PhantomData<fn() -> T>,
}

impl SharedMemory {
    /// The value at `key` as a `T`. Updates are adaptive if this memory has locks, else optimistic.
    pub fn json<T: Serialize + DeserializeOwned>(&self, key: impl AsRef<str>) -> JsonValue<T> {
        let strategy = if self.locks.is_some() { Strategy::Adaptive } else { Strategy::Optimistic };
        JsonValue {
            memory: self.clone(),
            key: key.as_ref().to_owned(),
            strategy,
            fence: None,
            read: Arc::default(),
            value: PhantomData,
        }
    }
}

impl<T: Serialize + DeserializeOwned> JsonValue<T> {
    /// Updates with this strategy.
    pub fn strategy(mut self, strategy: Strategy) -> Self {
        self.strategy = strategy;
        self
    }

    /// Reads, writes and updates under a lock that the caller holds, instead of by a strategy. They then fail with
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
        self.read = Arc::default();
        self
    }

    /// Reads the value. It takes no lock.
    ///
    /// # Errors
    /// [`UpdateError::Store`], [`UpdateError::Json`] if the value is not a `T`, and after [`under`](Self::under) also
    /// [`UpdateError::Fenced`].
    pub async fn get(&self) -> Result<Option<T>, UpdateError> {
        let (value, _) = self.read().await?;
        Ok(value)
    }

    /// Waits until the key has a value, and returns it. See [`SharedMemory::wait`].
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn wait(&self) -> Result<T, UpdateError> {
        loop {
            self.memory.wait(&self.key).await?;
            if let Some(value) = self.get().await? {
                return Ok(value);
            }
        }
    }

    /// Waits until the key has another version than `after`, and returns its value and version. A key that was
    /// never written has the version 0. See [`SharedMemory::changed`].
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn changed(&self, after: u64) -> Result<(Option<T>, u64), UpdateError> {
        self.memory.changed(&self.key, after).await?;
        self.read().await
    }

    /// Stores a value. It takes no lock, so without [`under`](Self::under) the last write wins, and the value has
    /// no embeddings and no expiry.
    ///
    /// Under a fence it keeps both, and is refused if the key has changed since that fence read it. Let each task
    /// read and write through one `JsonValue` of its own:
    ///
    /// ```no_run
    /// # async fn example(locks: redfence::DistributedLock, memory: redfence::memory::SharedMemory) -> Result<(), Box<dyn std::error::Error>> {
    /// let guard = locks.lock("count").await?;
    /// let count = memory.json::<u64>("count").under(&guard.to_fence());
    /// let old = count.get().await?.unwrap_or(0);
    /// count.set(old + 1).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`UpdateError::Changed`] or [`UpdateError::Fenced`] for that refusal, [`UpdateError::Json`] if the value could
    /// not be read back, and [`UpdateError::Store`]. Only after [`UpdateError::Unknown`] may it have been written.
    pub async fn set(&self, value: impl Borrow<T>) -> Result<(), UpdateError> {
        let bytes = encode(value.borrow()).map_err(|error| self.json_error(error))?;
        let put = Put::set(&self.key, &bytes);
        self.commit(if self.fence.is_some() { put.keeping() } else { put }).await
    }

    /// Removes the value, under the same conditions as [`set`](Self::set).
    ///
    /// # Errors
    /// As [`set`](Self::set).
    pub async fn remove(&self) -> Result<(), UpdateError> {
        self.commit(Put::remove(&self.key)).await
    }

    /// Passes the current value to `change`, stores the result, and returns it. `change` can run more
    /// than once.
    ///
    /// The result must be computed from that argument. To store one that you have computed from an earlier
    /// [`get`](Self::get), call [`set`](Self::set): `update(|_| old + 1)` would overwrite every change in between.
    ///
    /// # Errors
    /// As [`SharedMemory::update`], and [`UpdateError::Json`], also if the value has a field that `T` would drop.
    pub async fn update(&self, mut change: impl FnMut(Option<T>) -> T) -> Result<T, UpdateError> {
        self.try_update(|old| std::future::ready(Ok(change(old)))).await
    }

    /// Like [`update`](Self::update), for work that is asynchronous or can fail.
    ///
    /// Write `async |old| ..` without `move`, since a closure that owns what its future borrows is no `FnMut`. If the
    /// work fails with `anyhow::Error` or a boxed error, add [`.map_err(UpdateError::flatten)`](UpdateError::flatten)
    /// before `?`.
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
                let bytes = encode(&new).map_err(|error| self.json_error::<E>(error))?;
                *latest.lock() = Some(new);
                Ok::<_, UpdateError<E>>(bytes)
            }
        });
        updated.await.map_err(UpdateError::unnest)?;
        let written = latest.lock().take();
        Ok(written.expect("an update writes the result of its last run"))
    }

    async fn read(&self) -> Result<(Option<T>, u64), UpdateError> {
        let (value, version) = match self.memory.store.read(&self.key, self.fence.as_ref()).await? {
            Read::Value { value, version } => (Some(self.decode(&value)?), version),
            Read::Missing { version } => (None, version),
            Read::Fenced { seen } => return Err(UpdateError::Fenced { key: self.key.clone(), seen }),
        };
        if self.fence.is_some() {
            *self.read.lock() = Some(ReadVersion::new(version, Rank::Leased));
        }
        Ok((value, version))
    }

    /// Sends a write that states the version which was read, if there is one.
    async fn commit(&self, mut put: Put<'_>) -> Result<(), UpdateError> {
        let store = &self.memory.store;
        let read = self.read.lock().map(ReadVersion::version);
        put.fence = self.fence.as_ref();
        put.expected = read;
        loop {
            let operation = self.memory.new_operation();
            let current = match store.commit(&[put], operation).await {
                Ok(Committed::Applied { versions, .. }) => {
                    if let Some(read) = &mut *self.read.lock() {
                        read.note_write(versions[0]);
                    }
                    return Ok(());
                }
                Ok(Committed::Conflict { version, .. }) => version,
                Ok(Committed::Fenced { seen, .. }) => {
                    return Err(UpdateError::Fenced { key: self.key.clone(), seen });
                }
                Ok(Committed::Reserved { .. }) => unreachable!("the put does not yield"),
                Err(source @ StoreError::Unknown { .. }) => {
                    return Err(UpdateError::Unknown { operation, source });
                }
                Err(error) => return Err(error.into()),
            };
            // An expiry is no change by another writer. Only one version can follow the read in this way.
            let may_be_expiry = read.is_some_and(|read| may_have_only_expired(read, current));
            if !may_be_expiry || put.expected == Some(current) || !store.is_expiry(&self.key, current).await?
            {
                return Err(UpdateError::Changed { key: self.key.clone() });
            }
            put.expected = Some(current);
        }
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

/// Refuses a value that no later update could decode, such as a NaN, which encodes as `null`.
pub(super) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> serde_json::Result<Vec<u8>> {
    let bytes = serde_json::to_vec(value)?;
    serde_json::from_slice::<T>(&bytes)?;
    Ok(bytes)
}
