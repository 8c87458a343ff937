//! The write of an unread key that replaces only a version which existed while certain locks were held.
//!
//! The protocol's [`UnreadWrite`] decides the steps. The write carries no token, so it leaves no mark.

use std::time::Duration;

use redfence::memory::{KeyedWrite, StoreError};
use redfence_proto::memory::unread_write::{Step, UnreadWrite};

use super::puts::OptionalEmbeddings;
use super::versions::{version_of, without_effect};
use super::write::{Write, WriteOutcome};
use super::write_log::Author;
use super::writer::OneValue;

/// How long one request goes on beside writers that this server cannot delay. Clients time out after 15 s.
const TIMEOUT: Duration = Duration::from_secs(5);

/// What has become of a guarded write.
#[derive(Debug)]
pub(crate) enum GuardedOutcome<'a, E> {
    Answered(WriteOutcome<'a>),
    /// The check of the locks has failed. Another copy of the request may be applied unless it is cancelled.
    Unconfirmed(E),
    /// Other writers came first until [`TIMEOUT`]. That is no refusal: the client must resend the request.
    Overtaken,
}

impl<'a> Write<'a, OneValue<'a>> {
    /// Commits a write without a condition. `check_locks` must fail unless the locks are held at some time during its
    /// call. For `checked_version`, see [`UnreadWrite::new`].
    pub(crate) async fn commit_guarded<E, F: Future<Output = Result<(), E>>>(
        &self,
        author: Author<'_>,
        checked_version: Option<u64>,
        check_locks: impl Fn() -> F,
    ) -> Result<GuardedOutcome<'a, E>, StoreError> {
        // A key that the claim has read is not unread, and the write must state that version.
        if self.read_version(0).await?.is_some() {
            if let Err(error) = check_locks().await {
                return Ok(GuardedOutcome::Unconfirmed(error));
            }
            let outcome = self.commit_in_turn(author, None).await?;
            return Ok(outcome.map_or(GuardedOutcome::Overtaken, GuardedOutcome::Answered));
        }

        let optional = OptionalEmbeddings::new(1);
        let mut puts = Box::pin(self.puts(None, &optional)).await?;
        let key = puts.values[0].key;
        let clock = &self.service.clock;
        let deadline = clock.now() + TIMEOUT;
        let Some(first) = self.service.guard_queues.become_first(key, TIMEOUT).await else {
            return Ok(GuardedOutcome::Overtaken);
        };
        let mut write = UnreadWrite::new(checked_version);
        let written = loop {
            match write.step() {
                Step::Read => write.note_version(self.current_version(key).await?),
                Step::CheckLocks => match check_locks().await {
                    Ok(()) => write.note_locks_held(),
                    Err(error) => return Ok(GuardedOutcome::Unconfirmed(error)),
                },
                Step::Commit { expected } => {
                    puts.values[0].expected = Some(expected);
                    let (_, written) = self.send(&mut puts, &[]).await?;
                    let KeyedWrite::Conflict { version, .. } = written else { break written };
                    if !write.is_repeated_after(version) {
                        break written;
                    }
                    if clock.now() >= deadline {
                        return Ok(GuardedOutcome::Overtaken);
                    }
                }
            }
        };
        drop(first);

        // Another copy has found a lock lost since this one's check. Both must give that answer.
        if written == KeyedWrite::Cancelled
            && let Err(error) = check_locks().await
        {
            return Ok(GuardedOutcome::Unconfirmed(error));
        }
        // Under a claim, a later copy may find a record of a read, and state that version instead.
        let fixed_version = checked_version.filter(|_| self.reads.reads.claim.is_none());
        let written = self.make_final(written, fixed_version).await?;
        self.finish(author, &puts, 0, written).await.map(GuardedOutcome::Answered)
    }

    /// It does not check the claim, because a resent write must be confirmed even after the claim has ended.
    async fn current_version(&self, key: &str) -> Result<u64, StoreError> {
        let read = self.service.memory.store().read(key, None).await.map_err(without_effect)?;
        Ok(version_of(&read).expect("the read has no fence"))
    }
}

#[cfg(test)]
mod tests;
