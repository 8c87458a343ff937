//! What the tools that write values share: the lock of a write, and the answer to a rejected token.

use redfence::FencingToken;
use redfence::memory::recipes::is_budget;
use serde_json::json;

use super::result::{Refusal, refusal_without_effect};
use super::session::{Session, not_held};
use crate::service::keys::checked_client_key;
use crate::service::memory::FenceCause;
use crate::service::write::{Transaction, Write, WriteOutcome};
use crate::service::write_count;
use crate::service::write_log::Author;

impl Session {
    /// A model that could write a budget as a value could raise its own limit.
    pub(super) async fn refuse_budget(&self, key: &str) -> Result<(), Refusal> {
        let key = checked_client_key(key).map_err(refusal_without_effect)?;
        if is_budget(&self.service.memory, key).await.map_err(refusal_without_effect)? {
            let hint = "This key is a budget, which only a program can change. This call did nothing.";
            return Err(Refusal::new("rejected", hint));
        }
        Ok(())
    }

    /// Commits a write under the lock that the call names, if any. The inner error is that of a lost lock.
    pub(super) async fn submit<'a, T: Transaction>(
        &self,
        write: &Write<'a, T>,
        lock_id: Option<&str>,
        is_keyed: bool,
    ) -> Result<Result<WriteOutcome<'a>, Refusal>, T::Error> {
        let submitted = self.submit_in_turn(write, lock_id, is_keyed).await?;
        Ok(submitted.map(|outcome| outcome.expect("only a write with a turn is postponed")))
    }

    /// As [`submit`](Self::submit). `None` if another update still has priority.
    pub(super) async fn submit_in_turn<'a, T: Transaction>(
        &self,
        write: &Write<'a, T>,
        lock_id: Option<&str>,
        is_keyed: bool,
    ) -> Result<Result<Option<WriteOutcome<'a>>, Refusal>, T::Error> {
        self.verify(lock_id).await;
        let author = Author { client: &self.client, agent: &self.caller.agent };
        let submitted = match self.fence(lock_id) {
            Ok(fence) => Ok(write.commit_without_overtaking(author, fence.as_ref()).await?),
            // An earlier call with this idempotency key may have been applied while the lock was held.
            Err(lost) if is_keyed => write.cancel().await?.map(Some).ok_or(lost),
            Err(lost) => Err(lost),
        };
        Ok(submitted.inspect_err(|_| write_count::count(write_count::LOST)))
    }

    /// Explains why the store rejected the token of this lock.
    pub(super) async fn fenced(&self, lock_id: Option<&str>, seen: FencingToken) -> Refusal {
        let find_cause = async {
            let fence = self.fence(lock_id).ok()??;
            let lease = self.lease(lock_id?).ok()?;
            self.service.fence_cause(&fence, lease.owner(), seen).await
        };
        match find_cause.await {
            None => not_held(),
            Some(FenceCause::Changed) => {
                let hint = "The value has changed since you read it under this lock, so this write was refused; your earlier \
                            writes stay. Release the lock, acquire it again and reread, or use memory_update without it.";
                Refusal::new("lock_lost", hint)
            }
            Some(FenceCause::TokensBehind(cause)) => {
                let hint = "The store rejects this lock although you hold it, so this write was refused; your earlier writes \
                            stay. Acquiring it again does not help. Release it, and report the cause to an operator.";
                Refusal::new("lock_lost", hint).with(json!({ "cause": cause.to_string() }))
            }
        }
    }
}
