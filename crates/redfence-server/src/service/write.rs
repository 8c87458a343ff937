//! The one path by which clients write values: a single value, or the results of a task.
//!
//! A refusal must hold for every copy of the request, including one still in flight through another
//! server. One that [is not final](KeyedWrite::is_final) is cancelled before the client receives it.

use std::time::Duration;

use redfence::FencingToken;
use redfence::memory::recipes::has_only_expired;
use redfence::memory::{
    Action, EmbeddingSource, Embeddings, Fence, KeyedWrite, Put, Read, SourceState, Store, StoreError,
};
use redfence_proto::memory::priority::outlasts_write;

use super::Service;
use super::embeddings::{Computed, WRITE_TIMEOUT};
use super::priorities::Priorities;
use super::turns::Caller;
use super::versions::has_changed;
use super::write_count;
use super::write_log::{self, Author};

/// How long a conditional write waits for a reserved key. Clients time out after 15 s.
pub(crate) const MAX_RESERVATION_WAIT: Duration = Duration::from_secs(5);
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// Keeps `redfence memory embed` from sending a value that was written with an empty list of embeddings.
static OPTED_OUT: EmbeddingSource = EmbeddingSource::empty(SourceState::OptedOut);

/// How the values of a request reach the store, together with its receipt.
pub(crate) trait Transaction: Sync {
    type Error: From<StoreError> + Send;

    /// Whether [`KeyedWrite::Applied`] has the new version of the value.
    const REPORTS_VERSION: bool = false;

    /// Returns the store's answer, and the index of the put that it concerns, counting `others` after `values`.
    fn commit(
        &self,
        values: &[Put<'_>],
        others: &[Put<'_>],
    ) -> impl Future<Output = Result<(usize, KeyedWrite), Self::Error>> + Send;

    /// The result of an earlier send, if one was applied.
    fn recall(&self) -> impl Future<Output = Result<Option<KeyedWrite>, Self::Error>> + Send;

    /// Like [`recall`](Self::recall), but after `None` no send under this lease can be applied.
    fn cancel(&self) -> impl Future<Output = Result<Option<KeyedWrite>, Self::Error>> + Send;

    /// The store's error within `error`, if nothing was written.
    fn store_error(error: &Self::Error) -> Option<&StoreError>;

    /// Whether `error` says that the write's claim has ended.
    fn is_lost(error: &Self::Error) -> bool {
        matches!(Self::store_error(error), Some(StoreError::StaleClaim { .. }))
    }
}

/// One value of a write, whose key the client may write.
pub(super) struct Part<'a> {
    /// Without the fence.
    pub(super) put: Put<'a>,
    /// The version that the client has read, for a put that expects none. It is no part of the request's digest, so it
    /// can differ between attempts. It does not yield, and does not keep the value's embeddings and expiry.
    pub(super) read_version: Option<u64>,
    /// Whether any version without a value satisfies the condition.
    pub(super) if_absent: bool,
    /// Whether the client has left the embeddings to the server.
    pub(super) wants_embeddings: bool,
    /// Whether a conflict includes the current value.
    pub(super) may_read: bool,
}

/// A client's request.
pub(crate) struct Write<'a, T> {
    pub(super) service: &'a Service,
    /// Where the current value is read after a refusal.
    pub(super) store: &'a dyn Store,
    pub(super) transaction: T,
    pub(super) parts: Vec<Part<'a>>,
    /// The embeddings of the first value, if the handler has computed them.
    pub(crate) computed: Option<Computed>,
    /// How long to wait for a reserved key or another update's priority, up to [`MAX_RESERVATION_WAIT`].
    pub(crate) wait: Duration,
    /// Otherwise a reserved key refuses the write at once.
    pub(crate) waits_if_reserved: bool,
    /// The update whose [turns](super::turns) this write ends.
    pub(crate) turn: Option<Caller<'a>>,
}

/// What becomes of a conditional write if another update still has priority at the end of its wait.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AfterWait {
    Overtakes,
    IsResent,
    /// As for a reserved key.
    IsRefused,
}

/// The result of a write, as far as the client may see it.
#[derive(Debug)]
pub(crate) enum WriteOutcome<'a> {
    /// The version is that of a single value.
    Applied {
        version: u64,
    },
    /// The condition does not hold, or another update still held the key. `value` is `None` if there is none or
    /// the client may not read it.
    Conflict {
        key: &'a str,
        version: u64,
        value: Option<Vec<u8>>,
        reserved: bool,
    },
    Fenced {
        key: &'a str,
        seen: FencingToken,
    },
    /// The idempotency key belongs to another request.
    Reused,
}

impl<'a, T: Transaction> Write<'a, T> {
    /// `None` if another update still has priority. That is no refusal: the client must resend the request.
    pub(crate) async fn commit_in_turn(
        &self,
        author: Author<'_>,
        fence: Option<&Fence>,
    ) -> Result<Option<WriteOutcome<'a>>, T::Error> {
        let is_patient = self.turn.is_some() && self.wait >= MAX_RESERVATION_WAIT;
        self.commit(author, fence, if is_patient { AfterWait::IsResent } else { AfterWait::Overtakes }).await
    }

    /// The same, except that another update's priority refuses a write without a turn, as a reservation does.
    pub(crate) async fn commit_without_overtaking(
        &self,
        author: Author<'_>,
        fence: Option<&Fence>,
    ) -> Result<Option<WriteOutcome<'a>>, T::Error> {
        self.commit(
            author,
            fence,
            if self.turn.is_some() { AfterWait::IsResent } else { AfterWait::IsRefused },
        )
        .await
    }

    async fn commit(
        &self,
        author: Author<'_>,
        fence: Option<&Fence>,
        after_wait: AfterWait,
    ) -> Result<Option<WriteOutcome<'a>>, T::Error> {
        let optional = Box::pin(self.optional_embeddings()).await?;
        let (mut puts, mut metadata) = self.puts(fence, &optional);
        let clock = &self.service.clock;
        let started = clock.now();
        let max_wait = self.wait.min(MAX_RESERVATION_WAIT);
        let back_off =
            |waited: Duration| clock.sleep(waited.clamp(FIRST_PAUSE, MAX_PAUSE).min(max_wait - waited));
        let mut priorities = Priorities::of(self.store, &puts, |put| match after_wait {
            AfterWait::IsRefused => fence.is_none() && put.expected.is_some(),
            AfterWait::Overtakes | AfterWait::IsResent => put.yields && !max_wait.is_zero(),
        });
        let (index, written) = loop {
            let others: Vec<_> = metadata.iter().copied().chain(priorities.puts()).collect();
            let (index, written) = match self.transaction.commit(&puts, &others).await {
                // Only a store without sources gives computed embeddings a dimension.
                Err(error)
                    if self.computed.is_none() && !metadata.is_empty() && rejects_embeddings::<T>(&error) =>
                {
                    optional.iter().for_each(|(index, _)| puts[*index].embeddings = Embeddings::Set(&[]));
                    metadata.clear();
                    continue;
                }
                Err(error) if T::is_lost(&error) && !self.parts.is_empty() => {
                    write_count::count(write_count::LOST);
                    return Err(error);
                }
                other => other?,
            };
            let waited = clock.now().since(started);
            // The checks of priorities come last in the commit, after the puts and their metadata.
            if !priorities.is_empty()
                && let Some(check) = index.checked_sub(puts.len() + metadata.len())
            {
                let turn = self.turn.map(|caller| caller.name);
                let store = &**self.service.memory.store();
                let Some(blocked) = priorities.refused(store, check, &written, turn).await? else { continue };
                if waited >= max_wait && after_wait == AfterWait::IsResent {
                    return Ok(None);
                }
                if waited >= max_wait && after_wait == AfterWait::IsRefused {
                    break (blocked, self.transaction.cancel().await?.unwrap_or(KeyedWrite::Reserved));
                }
                // A priority does not delay the news of a conflict.
                if waited >= max_wait || self.is_outdated(&puts[blocked]).await {
                    priorities.overtake();
                } else {
                    back_off(waited).await;
                }
                continue;
            }
            match written {
                // The value is absent, but a removed key keeps its version. Retry with that version.
                KeyedWrite::Conflict { version, value: None } if self.parts[index].if_absent => {
                    puts[index].expected = Some(version);
                }
                // An expiry is no change by another writer.
                KeyedWrite::Conflict { version, value: None }
                    if has_only_expired(
                        self.store,
                        puts[index].key,
                        self.parts[index].read_version,
                        version,
                    )
                    .await? =>
                {
                    puts[index].expected = Some(version);
                }
                KeyedWrite::Reserved if self.waits_if_reserved && waited < max_wait => back_off(waited).await,
                _ if self.is_final(index, &written) => break (index, written),
                _ => break (index, self.transaction.cancel().await?.unwrap_or(written)),
            }
        };
        if let (KeyedWrite::Applied { .. }, Some(fence)) = (&written, fence) {
            for put in &puts {
                match put.action {
                    // The store ends the reservation only of a key that is written.
                    Action::Check => self.service.reservations.give_up(put.key, fence).await,
                    _ => self.service.reservations.end(put.key, fence),
                }
            }
        }
        if let KeyedWrite::Applied { version } = written {
            write_log::applied(author, &puts, T::REPORTS_VERSION.then_some(version));
        }
        let is_applied = matches!(written, KeyedWrite::Applied { .. });
        if optional.iter().any(|(_, computed)| computed.is_postponed()) {
            self.service.embeddings.request_repair();
        }
        let runs_again =
            matches!(written, KeyedWrite::Conflict { .. } | KeyedWrite::Reserved | KeyedWrite::Cancelled);
        let keeps_priority = self.turn.is_some_and(|caller| outlasts_write(caller.renews, runs_again));
        self.end_turns(|value| keeps_priority || (is_applied && priorities.covers(value))).await;
        let outcome = self.outcome(index, written).await?;
        match outcome {
            WriteOutcome::Applied { .. } => write_count::count(write_count::APPLIED),
            WriteOutcome::Conflict { .. } => write_count::count(write_count::CONFLICT),
            WriteOutcome::Fenced { .. } => write_count::count(write_count::FENCED),
            WriteOutcome::Reused => {}
        }
        Ok(Some(outcome))
    }

    async fn is_outdated(&self, put: &Put<'_>) -> bool {
        let expected = put.expected.expect("only a conditional write yields");
        has_changed(&**self.service.memory.store(), put.key, expected).await.unwrap_or(false)
    }

    async fn end_turns(&self, leaves_priority: impl Fn(usize) -> bool) {
        let Some(Caller { name, .. }) = self.turn else { return };
        let mut given_up = Vec::new();
        for (value, Part { put, .. }) in
            self.parts.iter().enumerate().filter(|(_, part)| part.put.expected.is_some())
        {
            match leaves_priority(value) {
                true => self.service.turns.end(put.key, name),
                false => given_up.push(put.key),
            }
        }
        self.service.turns.give_up_all(&given_up, name).await;
    }

    /// Gives each value the version that the client has read.
    pub(crate) fn set_read_version(&mut self, version: Option<u64>) {
        self.parts.iter_mut().for_each(|part| part.read_version = version);
    }

    /// Stores another encoding of a value. The request's digest stays, so a repetition still matches it.
    #[cfg(feature = "mcp")]
    pub(crate) fn encode_as(&mut self, index: usize, value: &'a [u8]) {
        self.parts[index].put.action = Action::Set(value);
    }

    /// See [`Transaction::recall`].
    pub(crate) async fn recall(&self) -> Result<Option<WriteOutcome<'a>>, T::Error> {
        let Some(earlier) = self.transaction.recall().await? else { return Ok(None) };
        self.outcome(0, earlier).await.map(Some)
    }

    /// See [`Transaction::cancel`].
    pub(crate) async fn cancel(&self) -> Result<Option<WriteOutcome<'a>>, T::Error> {
        let Some(earlier) = self.transaction.cancel().await? else { return Ok(None) };
        self.outcome(0, earlier).await.map(Some)
    }

    /// The embeddings that the server adds if it can, each with the index of its value.
    async fn optional_embeddings(&self) -> Result<Vec<(usize, Computed)>, StoreError> {
        let Service { clock, embeddings, memory, .. } = self.service;
        let started = clock.now();
        let mut optional = Vec::new();
        for (index, Part { put, wants_embeddings, .. }) in self.parts.iter().enumerate() {
            let timeout = WRITE_TIMEOUT.saturating_sub(clock.now().since(started));
            if let (Action::Set(value), None) = (put.action, &self.computed)
                && *wants_embeddings
            {
                // Read without checking the claim, because a resent write that was already applied must be
                // confirmed even after the claim has ended.
                let keeps = put.embeddings == Embeddings::Keep;
                let kept_version = if keeps { put.expected } else { None };
                let computed = embeddings
                    .optional_within(&**memory.store(), put.key, value, kept_version, timeout)
                    .await?;
                optional.extend(computed.map(|computed| (index, computed)));
            }
        }
        Ok(optional)
    }

    /// The puts of the values, and those that describe their embeddings.
    fn puts<'p>(
        &'p self,
        fence: Option<&'p Fence>,
        optional: &'p [(usize, Computed)],
    ) -> (Vec<Put<'p>>, Vec<Put<'p>>) {
        let mut puts: Vec<Put<'p>> = self.parts.iter().map(|part| part.put).collect();
        for (put, part) in puts.iter_mut().zip(&self.parts) {
            put.fence = fence;
            put.yields = fence.is_none() && put.expected.is_some();
            put.expected = put.expected.or(part.read_version);
            if !part.wants_embeddings && put.embeddings == Embeddings::Set(&[]) {
                put.source = Some(&OPTED_OUT);
            }
        }
        let required = self.computed.iter().map(|computed| (0, computed));
        let mut metadata = Vec::new();
        for (index, computed) in required.chain(optional.iter().map(|(index, computed)| (*index, computed))) {
            let (put, other) = computed.add_to(puts[index], self.store);
            puts[index] = put;
            metadata.extend(other);
        }
        (puts, metadata)
    }

    fn is_final(&self, index: usize, written: &KeyedWrite) -> bool {
        // A value that is present can be removed again, so that condition expects no fixed version. Nor is a read
        // version fixed.
        let part = self.parts.get(index).filter(|part| !part.if_absent);
        written.is_final(part.and_then(|part| part.put.expected))
    }

    async fn outcome(&self, index: usize, written: KeyedWrite) -> Result<WriteOutcome<'a>, T::Error> {
        let part = self.parts.get(index);
        let key = part.map_or("", |part| part.put.key);
        let reserved = written == KeyedWrite::Reserved;
        let (version, value) = match written {
            KeyedWrite::Applied { version } => return Ok(WriteOutcome::Applied { version }),
            KeyedWrite::Fenced { seen } => return Ok(WriteOutcome::Fenced { key, seen }),
            KeyedWrite::Reused => return Ok(WriteOutcome::Reused),
            KeyedWrite::Conflict { version, value } => (version, value),
            KeyedWrite::Reserved | KeyedWrite::Cancelled => match self.store.read(key, None).await? {
                Read::Value { value, version } => (version, Some(value)),
                Read::Missing { version } => (version, None),
                Read::Fenced { seen } => return Ok(WriteOutcome::Fenced { key, seen }),
            },
        };
        let may_read = part.is_some_and(|part| part.may_read);
        let value = if may_read { value } else { None };
        Ok(WriteOutcome::Conflict { key, version, value, reserved })
    }
}

fn rejects_embeddings<T: Transaction>(error: &T::Error) -> bool {
    matches!(T::store_error(error), Some(StoreError::Dimension { .. } | StoreError::Embedding { .. }))
}
