//! The completion of a task together with its results, as a write that can be resent and cancelled.

use super::super::budget::first_budget;
use super::super::json::{FormError, encode_with_payload, to_json};
use super::super::keyed_call::KeyedCall;
use super::super::transaction::{has_transactions, resolve};
use super::execution::Executed;
use super::record::ClaimAction;
use super::request::{Outcome, Request};
use super::{Claim, TaskError, TaskQueue};
use crate::memory::store::error::unsupported;
use crate::memory::updates::receipt::Earlier;
use crate::memory::{Action, KeyedWrite, Put, is_reserved};

/// For the HTTP and MCP servers: what [`Idempotency`](crate::memory::Idempotency) is to the write of one value.
///
/// Without an idempotency key, it has no earlier copies to recall or cancel. A completed task is reported as
/// `Applied`, with version 0.
#[derive(Debug)]
pub struct Completion<'a> {
    queue: &'a TaskQueue,
    claim: &'a Claim,
    keyed: Option<KeyedCall>,
}

const COMPLETED: KeyedWrite = KeyedWrite::Applied { version: 0 };

impl<'a> Completion<'a> {
    /// `requested` are the results as the caller has stated them, which a repetition must match. `attempt`
    /// distinguishes the leases under which it is sent.
    ///
    /// # Errors
    /// [`TaskError::Memory`] if the store lacks the transactions that results and idempotency keys need.
    pub fn new(
        queue: &'a TaskQueue,
        claim: &'a Claim,
        requested: &[Put<'_>],
        attempt: &[u8],
    ) -> Result<Self, TaskError> {
        if !requested.is_empty() && !has_transactions(&queue.memory) {
            return Err(
                unsupported(queue.memory.store().name(), "results need a store with transactions").into()
            );
        }
        let fingerprint = if queue.idempotency_key.is_some() { fingerprint(requested)? } else { Vec::new() };
        let keyed = queue.keyed_call(&request(claim), &fingerprint)?.map(|keyed| keyed.attempt(attempt));
        Ok(Self { queue, claim, keyed })
    }

    /// Writes the results and completes the task. Returns the index of the result that the answer concerns.
    ///
    /// # Errors
    /// As [`TaskQueue::complete`].
    pub async fn commit(&self, results: &[Put<'_>]) -> Result<(usize, KeyedWrite), TaskError> {
        if let Some(key) = first_budget(&self.queue.memory, results).await? {
            // An earlier copy may have been applied before the budget was opened.
            let earlier = self.recall().await?;
            return Ok((0, earlier.ok_or_else(|| TaskError::ReplacesBudget { key: key.to_owned() })?));
        }
        let executed =
            self.queue.execute_traced(request(self.claim), &[], self.keyed.as_ref(), results).await?;
        match executed {
            Executed::Refused(index, refusal) => Ok((index, refusal)),
            // Only a conditional result can have caused the refusal that was made final.
            Executed::Cancelled => Ok((
                results.iter().position(|put| put.expected.is_some()).unwrap_or(0),
                KeyedWrite::Cancelled,
            )),
            Executed::Outcome(outcome, _) => Ok((0, self.interpret(&outcome)?)),
        }
    }

    /// As [`Idempotency::recall`](crate::memory::Idempotency::recall).
    ///
    /// # Errors
    /// As [`TaskQueue::complete`].
    pub async fn recall(&self) -> Result<Option<KeyedWrite>, TaskError> {
        let Some(keyed) = &self.keyed else { return Ok(None) };
        let memory = &self.queue.memory;
        let earlier = resolve(memory, || keyed.receipt.recall(&**memory.store(), None)).await;
        self.interpret_earlier(keyed, earlier.map_err(TaskError::memory)?)
    }

    /// As [`Idempotency::cancel`](crate::memory::Idempotency::cancel).
    ///
    /// # Errors
    /// As [`TaskQueue::complete`].
    pub async fn cancel(&self) -> Result<Option<KeyedWrite>, TaskError> {
        let Some(keyed) = &self.keyed else { return Ok(None) };
        let memory = &self.queue.memory;
        let earlier = resolve(memory, || keyed.receipt.cancel(&**memory.store(), None)).await;
        self.interpret_earlier(keyed, earlier.map_err(TaskError::memory)?)
    }

    fn interpret_earlier(
        &self,
        keyed: &KeyedCall,
        earlier: Option<Earlier>,
    ) -> Result<Option<KeyedWrite>, TaskError> {
        let Some(Earlier::Decided(recorded)) = earlier else { return Ok(None) };
        let (outcome, _) = keyed.replay(&recorded)?.ok_or(TaskError::KeyReused)?;
        self.interpret(&outcome).map(Some)
    }

    fn interpret(&self, outcome: &Outcome) -> Result<KeyedWrite, TaskError> {
        match outcome {
            Outcome::Done => Ok(COMPLETED),
            _ => Err(TaskError::Stale { task: self.claim.task.clone(), number: self.claim.number }),
        }
    }
}

impl TaskQueue {
    /// Writes a task's results and completes it in one transaction, so that the task has exactly one set of
    /// results. A result expects the version that the claim's [memory](Self::fenced) has read. If it was computed from
    /// any other read of its key, give it that read's [version](Put::expecting) or [fence](Put::under).
    ///
    /// # Errors
    /// [`TaskError::Stale`] as for [`complete`](Self::complete). [`TaskError::ReplacesBudget`] if a result has the key
    /// of a budget. After [`TaskError::Conflict`], read that key
    /// again and repeat the call. The store needs [transactions](crate::memory::Capabilities::transactions).
    pub async fn complete_with(&self, claim: &Claim, results: &[Put<'_>]) -> Result<(), TaskError> {
        let fences = results.iter().filter_map(|put| put.fence);
        let leases: Vec<_> = fences.map(|fence| (fence.lock(), fence.token.get())).collect();
        let completion = Completion::new(self, claim, results, &to_json(&leases)?)?;
        let reads = self.reads(claim);
        let mut stated = reads.state(results);
        let (index, mut answer) = loop {
            let (index, answer) = completion.commit(&stated.puts).await?;
            if let KeyedWrite::Conflict { version, .. } = answer
                && stated.is_repeated_after(&**self.memory.store(), index, version).await?
            {
                continue;
            }
            break (index, answer);
        };
        let result = stated.puts.get(index);
        if !answer.is_final(result.and_then(|put| put.expected)) {
            answer = completion.cancel().await?.unwrap_or(answer);
        }
        let key = result.map(|put| put.key.to_owned()).unwrap_or_default();
        match answer {
            KeyedWrite::Applied { .. } => Ok(()),
            KeyedWrite::Conflict { version, .. } => Err(TaskError::Conflict { key, version }),
            KeyedWrite::Fenced { seen } => Err(TaskError::Fenced { key, seen }),
            KeyedWrite::Reserved | KeyedWrite::Cancelled => Err(TaskError::Reserved { key }),
            KeyedWrite::Reused => Err(TaskError::KeyReused),
        }
    }
}

fn request(claim: &Claim) -> Request<'_> {
    Request::Step { task: &claim.task, number: claim.number, step: ClaimAction::Complete, error: None }
}

/// Encodes the parts of the results that must match when an idempotent call is repeated. Embeddings and
/// reserved keys are left out, because a server derives them again for each request.
fn fingerprint(results: &[Put<'_>]) -> Result<Vec<u8>, FormError> {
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
