//! The read-modify-write methods of [`SharedMemory`].

use super::driver::UpdateDriver;
use super::{Edit, Revision, SharedMemory, Strategy, UpdateError, Updated};
use crate::memory::Idempotency;

impl SharedMemory {
    /// Computes a new value from the current one and writes it exactly once, despite concurrent writers
    /// and lost replies.
    ///
    /// `work` runs again whenever its result cannot be written, so it must have no side effects. Its
    /// future is dropped if the lease ends. The value keeps its embeddings and its expiry;
    /// [`revise`](Self::revise) can change them. Dropping the update's future leaves the outcome
    /// unknown.
    ///
    /// Concurrent updates of a key through this memory and its clones take turns, and pass on the value and
    /// the lease. They stop waiting for a turn when none of them has written for a second.
    ///
    /// An update also stops waiting for its turn after the [`lock_timeout`](Self::lock_timeout). One that
    /// fails or is cancelled passes nothing on. After a conflict, the following updates read for themselves,
    /// for one second or until the next lease. An update that inherits both the lease and the value reserves
    /// the key once `work` has waited for 5 ms; an optimistic write before that makes `work` run again, which
    /// uses up no attempt.
    ///
    /// An update that `work` calls does not wait for a turn, unless it runs in a task of its own. While the
    /// outer update holds the lock of the same key, it fails with [`UpdateError::Reserved`] or
    /// [`UpdateError::Acquire`] after the `lock_timeout`.
    ///
    /// Each retry is a `tracing` event at level `debug`, and persistent retries are reported at `info`.
    /// An unresponsive store, rejected tokens and abandoned updates are warnings, at most one per
    /// second for each cause.
    ///
    /// # Errors
    /// [`UpdateError`]. Every variant except [`Unknown`](UpdateError::Unknown) means that nothing was
    /// written.
    pub async fn update<R, E, F>(
        &self,
        key: impl AsRef<str>,
        strategy: Strategy,
        work: impl FnMut(Option<Vec<u8>>) -> F,
    ) -> Result<Updated, UpdateError<E>>
    where
        R: Into<Edit>,
        F: Future<Output = Result<R, E>>,
    {
        UpdateDriver::new(self, key.as_ref(), strategy, None)
            .run(work, |edit| Revision::from(R::into(edit)))
            .await
    }

    /// Like [`update`](Self::update), but writes the value, its embeddings and its expiry together.
    ///
    /// # Errors
    /// As [`update`](Self::update).
    pub async fn revise<E, F>(
        &self,
        key: impl AsRef<str>,
        strategy: Strategy,
        work: impl FnMut(Option<Vec<u8>>) -> F,
    ) -> Result<Updated, UpdateError<E>>
    where
        F: Future<Output = Result<Revision, E>>,
    {
        UpdateDriver::new(self, key.as_ref(), strategy, None).run(work, std::convert::identity).await
    }

    /// Like [`update`](Self::update), but safe to call again from any process. If a call with this
    /// [`Idempotency`] has written the key, returns that version without running `work`.
    ///
    /// # Errors
    /// As [`update`](Self::update), and [`UpdateError::KeyReused`]. An error describes this call only:
    /// an earlier unknown outcome stays unknown.
    pub async fn update_once<R, E, F>(
        &self,
        key: impl AsRef<str>,
        strategy: Strategy,
        idempotency: Idempotency,
        work: impl FnMut(Option<Vec<u8>>) -> F,
    ) -> Result<Updated, UpdateError<E>>
    where
        R: Into<Revision>,
        F: Future<Output = Result<R, E>>,
    {
        UpdateDriver::new(self, key.as_ref(), strategy, Some(idempotency)).run(work, R::into).await
    }
}
