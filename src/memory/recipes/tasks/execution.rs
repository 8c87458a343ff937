//! Commits the plan of a request, and plans again after a conflict.

use futures_util::future::BoxFuture;
use tracing::Instrument;

use super::super::keyed_call::KeyedCall;
use super::super::local;
use super::super::transaction::{self, Rejection};
use super::record::{ClaimAction, Index};
use super::request::{Outcome, Request};
use super::{Claim, TaskError, TaskQueue};
use crate::memory::{KeyedWrite, Put};
use crate::proto::memory::receipt::{Status, status};

/// How a request has ended.
pub(super) enum Executed {
    /// Its outcome, with the payload of a claimed task.
    Outcome(Outcome, Payload),
    /// The key of the result with this index has refused it.
    Refused(usize, KeyedWrite),
    /// An earlier refusal of its results was made final.
    Cancelled,
}

/// The payload of a claimed task, and empty for any other outcome. `None` if the call repeats a claim that has ended,
/// and the task no longer has that payload.
pub(super) type Payload = Option<Vec<u8>>;

impl TaskQueue {
    pub(super) async fn apply_action(&self, claim: &Claim, step: ClaimAction) -> Result<(), TaskError> {
        self.apply_with_error(claim, step, None).await
    }

    pub(super) async fn apply_with_error(
        &self,
        claim: &Claim,
        step: ClaimAction,
        error: Option<&str>,
    ) -> Result<(), TaskError> {
        let Claim { task, number, .. } = claim;
        match self.call(Request::Step { task, number: *number, step, error }, &[]).await?.0 {
            Outcome::Done => Ok(()),
            _ => Err(TaskError::Stale { task: task.clone(), number: *number }),
        }
    }

    /// Executes a request without results. Returns its outcome, with the payload of a claimed task.
    pub(super) async fn call(
        &self,
        request: Request<'_>,
        payload: &[u8],
    ) -> Result<(Outcome, Payload), TaskError> {
        let keyed = self.keyed_call(&request, payload)?;
        match self.execute_traced(request, payload, keyed.as_ref(), &[]).await? {
            Executed::Outcome(outcome, payload) => Ok((outcome, payload)),
            // Only a completion has results, and one without them is cancelled only under another attempt.
            Executed::Refused(..) | Executed::Cancelled => Err(TaskError::KeyReused),
        }
    }

    /// `None` unless this handle has an idempotency key.
    pub(super) fn keyed_call(
        &self,
        request: &Request<'_>,
        payload: &[u8],
    ) -> Result<Option<KeyedCall>, TaskError> {
        let Some(key) = &self.idempotency_key else { return Ok(None) };
        transaction::require_receipts(&self.memory)?;
        Ok(Some(KeyedCall::new(["tasks", &self.name], key, request, payload)?))
    }

    pub(super) fn execute_traced<'a>(
        &'a self,
        request: Request<'a>,
        payload: &'a [u8],
        keyed: Option<&'a KeyedCall>,
        results: &'a [Put<'a>],
    ) -> BoxFuture<'a, Result<Executed, TaskError>> {
        Box::pin(async move {
            let span = crate::spans::update(self.memory.store().name(), &self.name, transaction::STRATEGY);
            let result = self.execute(&request, payload, keyed, results).instrument(span.clone()).await;
            match &result {
                Err(TaskError::Memory(error)) => {
                    transaction::report(&self.memory, &span, &self.name, Some(error))
                }
                Ok(Executed::Outcome(outcome, _)) if *outcome != Outcome::Unchanged => {
                    transaction::report(&self.memory, &span, &self.name, None)
                }
                Ok(_) | Err(_) => {}
            }
            if let (Request::Step { task, number, step, .. }, Ok(Executed::Outcome(outcome, _))) =
                (&request, &result)
                && step.has_ended_claim(*outcome == Outcome::Done)
            {
                local(&self.memory).claim_reads.forget(self.record_key(task), *number);
            }
            if request.may_free_task() {
                local(&self.memory).waiters.wake(&self.name);
            }
            result
        })
    }

    async fn execute(
        &self,
        request: &Request<'_>,
        payload: &[u8],
        keyed: Option<&KeyedCall>,
        results: &[Put<'_>],
    ) -> Result<Executed, TaskError> {
        let ambiguous = self.prepare().await?;
        if ambiguous && let Some(task) = request.task().filter(|task| task.contains('/')) {
            Box::pin(self.migrate_ambiguous(task)).await?;
        }
        let mut conflicts = 0;
        loop {
            let plan = self.plan(request, payload, conflicts > 0).await?;
            let idle = matches!(request, Request::Claim { .. }) && plan.outcome == Outcome::Unchanged;
            if ambiguous && idle && Box::pin(self.migrate_next_ambiguous()).await? {
                continue;
            }
            let receipt = match keyed {
                // A waiting claim that finds nothing only reads.
                Some(keyed) if idle && self.wait.is_some() => {
                    let recorded =
                        transaction::read(&self.memory, &keyed.receipt.key).await?.0.unwrap_or_default();
                    if status(&recorded, &keyed.receipt.attempt) == Status::Decided {
                        return Box::pin(self.replay(keyed, &recorded)).await;
                    }
                    None
                }
                Some(keyed) => Some(keyed.record(&plan.outcome)?),
                None => None,
            };
            let results = if plan.outcome == Outcome::Done { results } else { &[] };
            let rejection =
                transaction::commit(&self.memory, receipt.as_slice(), &plan.writes, results).await;
            match rejection.map_err(TaskError::memory)? {
                None => return Ok(Executed::Outcome(plan.outcome, Some(plan.payload))),
                Some(Rejection::Decided(_, recorded)) => {
                    return Box::pin(self.replay(keyed.expect("the call has a receipt"), &recorded)).await;
                }
                Some(Rejection::Cancelled) => return Ok(Executed::Cancelled),
                Some(Rejection::Result(index, refusal)) => return Ok(Executed::Refused(index, refusal)),
                Some(Rejection::Conflict) => {
                    transaction::after_conflict(&self.memory, &mut conflicts)
                        .await
                        .map_err(TaskError::memory)?;
                }
            }
        }
    }

    /// The outcome that an earlier call has recorded.
    async fn replay(&self, keyed: &KeyedCall, recorded: &[u8]) -> Result<Executed, TaskError> {
        let (outcome, recorded_payload) = keyed.replay(recorded)?.ok_or(TaskError::KeyReused)?;
        Ok(match outcome {
            Outcome::Claimed { ref task, number, .. } => {
                let payload = self.payload_of_claim(task, number).await?;
                Executed::Outcome(outcome, payload)
            }
            Outcome::ClaimedWithPayload { task, number, attempt } => {
                Executed::Outcome(Outcome::Claimed { task, number, attempt }, Some(recorded_payload))
            }
            _ => Executed::Outcome(outcome, Some(Vec::new())),
        })
    }

    async fn payload_of_claim(&self, task: &str, number: u32) -> Result<Payload, TaskError> {
        let (Some(record), _) = self.load(task).await? else { return Ok(None) };
        // The numbers up to `start` can belong to a purged task of the same name, which had another payload.
        if record.index == Index::Done || number <= record.start {
            return Ok(None);
        }
        Ok(Some(record.payload))
    }
}
