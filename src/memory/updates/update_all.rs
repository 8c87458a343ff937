//! One update of several keys, which writes all of them or none.

mod driver;
mod fallback;
mod priorities;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::json::encode;
use super::{Revision, SharedMemory, UpdateError};
use crate::memory::{Fence, Idempotency};
use driver::KeysDriver;

/// An update of several keys; see [`SharedMemory::update_all`].
#[derive(Clone, Debug)]
#[must_use = "an update does nothing until it is run"]
pub struct UpdateAll<'a> {
    memory: &'a SharedMemory,
    keys: BTreeSet<String>,
    fence: Option<&'a Fence>,
    idempotency: Option<Idempotency>,
}

/// The result of a successful [`UpdateAll`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct UpdatedAll {
    /// The number of attempts that conflicted with a concurrent write.
    pub conflicts: u32,
}

impl SharedMemory {
    /// Prepares one update of these keys, which writes all of its values or none. A repeated key counts once.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use std::collections::BTreeMap;
    /// use redfence::memory::{InProcessStore, SharedMemory};
    ///
    /// let memory = SharedMemory::new(InProcessStore::default());
    /// let transfer = async |mut balances: BTreeMap<String, i64>| {
    ///     *balances.entry("a".into()).or_default() -= 10;
    ///     *balances.entry("b".into()).or_default() += 10;
    ///     Ok::<_, std::io::Error>(balances)
    /// };
    /// memory.update_all(["a", "b"]).run_json(transfer).await?;
    /// assert_eq!(memory.json::<i64>("b").get().await?, Some(10));
    /// # Ok(()) }
    /// ```
    pub fn update_all(&self, keys: impl IntoIterator<Item = impl Into<String>>) -> UpdateAll<'_> {
        UpdateAll {
            memory: self,
            keys: keys.into_iter().map(Into::into).collect(),
            fence: None,
            idempotency: None,
        }
    }
}

impl<'a> UpdateAll<'a> {
    /// Reads and writes every key under a lease's fence. The update then fails with [`UpdateError::Fenced`] if a
    /// later holder has used any of them. To work under a claim, update [its memory](crate::memory::recipes::TaskQueue::fenced).
    pub fn under(self, fence: &'a Fence) -> Self {
        Self { fence: Some(fence), ..self }
    }

    /// Makes the update safe to run again from any process. If an update of the same keys has written under this
    /// [`Idempotency`], it succeeds without calling its function.
    pub fn idempotent(self, idempotency: Idempotency) -> Self {
        Self { idempotency: Some(idempotency.for_keys(self.keys.iter().map(String::as_str))), ..self }
    }

    /// Passes the values that exist to `work`, and writes what it returns in one transaction. A key that it omits
    /// stays as it is.
    ///
    /// The keys are read one by one, so `work` can see values of different moments. Its result or error counts only
    /// if no key has changed since it was read. Otherwise it runs again, so it must have no side effects. Dropping
    /// the future leaves the outcome unknown.
    ///
    /// After a conflict, the update takes the priority of all its keys, so that other updates wait for it. If it
    /// still starves and the memory [has locks](SharedMemory::with_locks), it queues for the locks of its keys, for at
    /// most 30 s and within the [`lock_timeout`](SharedMemory::lock_timeout). It skips the lock of the fence that it runs
    /// [`under`](Self::under), and goes on without the locks if it cannot get them.
    ///
    /// # Errors
    /// As [`SharedMemory::update`]. [`UpdateError::Store`] if there is no key, if `work` returns another key, or if
    /// the store has no [transactions](crate::memory::Capabilities::transactions).
    pub async fn run<R, E, F>(
        &self,
        work: impl FnMut(BTreeMap<String, Vec<u8>>) -> F,
    ) -> Result<UpdatedAll, UpdateError<E>>
    where
        R: Into<Revision>,
        F: Future<Output = Result<BTreeMap<String, R>, E>>,
    {
        let driver = KeysDriver::new(self.memory, &self.keys, self.fence, self.idempotency)?;
        Ok(UpdatedAll { conflicts: driver.run(work).await? })
    }

    /// Like [`run`](Self::run), for values that hold a `T` as JSON.
    ///
    /// # Errors
    /// As [`run`](Self::run), and [`UpdateError::Json`].
    pub async fn run_json<T, E, F>(
        &self,
        mut work: impl FnMut(BTreeMap<String, T>) -> F,
    ) -> Result<UpdatedAll, UpdateError<E>>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<BTreeMap<String, T>, E>>,
    {
        let updated = self.run(|old| {
            let decoded = convert::<_, T, E>(old, |bytes| serde_json::from_slice(bytes));
            let working = decoded.map(&mut work);
            async move {
                let new = working?.await.map_err(UpdateError::Work)?;
                convert::<T, _, E>(new, encode)
            }
        });
        updated.await.map_err(UpdateError::unnest)
    }
}

fn convert<A, B, E>(
    values: BTreeMap<String, A>,
    conversion: impl Fn(&A) -> serde_json::Result<B>,
) -> Result<BTreeMap<String, B>, UpdateError<E>> {
    let converted = values.into_iter().map(|(key, value)| match conversion(&value) {
        Ok(value) => Ok((key, value)),
        Err(source) => Err(UpdateError::Json { key, source }),
    });
    converted.collect()
}
