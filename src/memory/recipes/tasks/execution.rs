//! Commits the plan of a request, and plans again after a conflict.

use futures_util::future::BoxFuture;
use tracing::Instrument;

use super::super::json::{FormError, encode_with_payload};
use super::super::receipt::Receipt;
use super::super::transaction::{self, Rejection};
use super::record::ClaimAction;
use super::request::{Outcome, Request};
use super::{Claim, TaskError, TaskQueue};
use crate::memory::error::unsupported;
use crate::memory::{Action, Committed, Put, is_reserved};

/// An outcome, with the payload of a claimed task.
type ExecutionResult = Result<(Outcome, Vec<u8>), TaskError>;

impl TaskQueue {
    pub(super) async fn apply_action(&self, claim: &Claim, step: ClaimAction) -> Result<(), TaskError> {
        self.apply_with_results(claim, step, &[]).await
    }

    pub(super) async fn apply_with_results(
        &self,
        claim: &Claim,
        step: ClaimAction,
        results: &[Put<'_>],
    ) -> Result<(), TaskError> {
        if !results.is_empty() && !transaction::has_transactions(&self.memory) {
            return Err(
                unsupported(self.memory.store().name(), "results need a store with transactions").into()
            );
        }
        let (task, number) = (&claim.task, claim.number);
        let results_fingerprint =
            if self.idempotency_key.is_some() { results_fingerprint(results)? } else { Vec::new() };
        match self
            .execute_traced(Request::Step { task, number, step }, &results_fingerprint, results)
            .await?
            .0
        {
            Outcome::Done => Ok(()),
            _ => Err(TaskError::Stale { task: task.clone(), number }),
        }
    }

    pub(super) fn call<'a>(
        &'a self,
        request: Request<'a>,
        payload: &'a [u8],
    ) -> BoxFuture<'a, ExecutionResult> {
        self.execute_traced(request, payload, &[])
    }

    fn execute_traced<'a>(
        &'a self,
        request: Request<'a>,
        payload: &'a [u8],
        results: &'a [Put<'a>],
    ) -> BoxFuture<'a, ExecutionResult> {
        Box::pin(async move {
            let span = crate::spans::update(self.memory.store().name(), &self.name, transaction::STRATEGY);
            let result = self.execute(&request, payload, results).instrument(span.clone()).await;
            match &result {
                Err(TaskError::Memory(error)) => {
                    transaction::report(&self.memory, &span, &self.name, Some(error))
                }
                Ok((Outcome::Unchanged, _)) | Err(_) => {}
                Ok(_) => transaction::report(&self.memory, &span, &self.name, None),
            }
            if let Request::Add { .. }
            | Request::Retry { .. }
            | Request::Step { step: ClaimAction::GiveBack, .. } = request
            {
                self.memory.recipes.waiters.wake(&self.name);
            }
            result
        })
    }

    async fn execute(&self, request: &Request<'_>, payload: &[u8], results: &[Put<'_>]) -> ExecutionResult {
        let mut receipt = None;
        if let Some(key) = &self.idempotency_key {
            transaction::require_receipts(&self.memory)?;
            receipt = Some(Receipt::new(["tasks", &self.name], key, request, payload)?);
        }
        let ambiguous = self.prepare().await?;
        if ambiguous && let Some(task) = request.task().filter(|task| task.contains('/')) {
            Box::pin(self.migrate_ambiguous(task)).await?;
        }
        let mut conflicts = 0;
        loop {
            let mut plan = self.plan(request, payload, conflicts > 0).await?;
            let idle = matches!(request, Request::Claim { .. }) && plan.outcome == Outcome::Unchanged;
            if ambiguous && idle && Box::pin(self.migrate_next_ambiguous()).await? {
                continue;
            }
            match &receipt {
                Some(receipt) if idle && self.wait.is_some() => {
                    if let (Some(recorded), _) = transaction::read(&self.memory, &receipt.key).await? {
                        return receipt.replay(&recorded)?.ok_or(TaskError::KeyReused);
                    }
                }
                Some(receipt) => plan.writes.insert(0, receipt.record(&plan.outcome, &plan.payload)?),
                None => {}
            }
            let rejection = match plan.outcome {
                Outcome::Done if !results.is_empty() => {
                    transaction::send(&self.memory, &plan.writes, results).await
                }
                _ => {
                    transaction::commit(&self.memory, &plan.writes).await.map(|own| own.map(Rejection::Write))
                }
            };
            let conflict = match rejection.map_err(TaskError::memory)? {
                None => return Ok((plan.outcome, plan.payload)),
                Some(Rejection::Write(conflict)) => conflict,
                Some(Rejection::Result(key, reply)) => return Err(rejection_error(key, &reply)),
            };
            if let Some(receipt) = receipt.as_ref().filter(|receipt| receipt.key == conflict.key) {
                return receipt.replay(&conflict.value.unwrap_or_default())?.ok_or(TaskError::KeyReused);
            }
            transaction::after_conflict(&self.memory, &mut conflicts).await.map_err(TaskError::memory)?;
        }
    }
}

/// Encodes the parts of the results that must match when an idempotent call is repeated. Embeddings and
/// reserved keys are left out, because a server derives them again for each request.
fn results_fingerprint(results: &[Put<'_>]) -> Result<Vec<u8>, FormError> {
    let mut bytes = Vec::new();
    for put in results.iter().filter(|put| !is_reserved(put.key)) {
        let value = if let Action::Set(value) = put.action { Some(value) } else { None };
        bytes.extend(encode_with_payload(
            &(put.key, put.expected, value.map(<[u8]>::len)),
            value.unwrap_or_default(),
        )?);
    }
    Ok(bytes)
}

fn rejection_error(key: String, reply: &Committed) -> TaskError {
    match *reply {
        Committed::Conflict { version, .. } => TaskError::Conflict { key, version },
        Committed::Fenced { seen, .. } => TaskError::Fenced { key, seen },
        _ => TaskError::Reserved { key },
    }
}
