//! The one path by which clients write values: a single value, or the results of a task.
//!
//! A refusal must hold for every copy of the request, including one still in flight through another
//! server. One that [is not final](KeyedWrite::is_final) is cancelled before the client receives it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redfence::FencingToken;
use redfence::memory::recipes::has_only_expired;
use redfence::memory::{Action, Fence, KeyedWrite, Put, Read, Store, StoreError};
use redfence_proto::memory::priority::outlasts_write;

use super::Service;
use super::embeddings::Computed;
use super::priorities::Priorities;
use super::puts::{OptionalEmbeddings, Part, Puts};
use super::reads::LockReads;
use super::turns::Caller;
use super::versions::has_changed;
use super::write_count;
use super::write_log::{self, Author};
use super::write_reads::{AfterWrite, WriteReads};

/// How long a conditional write waits for a reserved key. Clients time out after 15 s.
pub(crate) const MAX_RESERVATION_WAIT: Duration = Duration::from_secs(5);
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(250);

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

    /// Whether the latest commit has written one value, and was not the repetition of another send.
    fn is_original(&self) -> bool {
        false
    }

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

/// A client's request.
pub(crate) struct Write<'a, T> {
    pub(super) service: &'a Service,
    /// Where the current value is read after a refusal.
    store: &'a dyn Store,
    transaction: T,
    parts: Vec<Part<'a>>,
    pub(super) reads: WriteReads,
    /// The embeddings of the first value, if the handler has computed them.
    pub(crate) computed: Option<Computed>,
    /// How long to wait for a reserved key or another update's priority, up to [`MAX_RESERVATION_WAIT`].
    pub(crate) wait: Duration,
    /// Otherwise a reserved key refuses the write at once.
    pub(crate) waits_if_reserved: bool,
    /// The update whose [turns](super::turns) this write ends.
    pub(crate) turn: Option<Caller<'a>>,
    /// For a write under a lease: its commit also looks for a priority, without waiting for one.
    pub(crate) looks_for_priority: bool,
    has_met_priority: AtomicBool,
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
    pub(super) fn new(
        service: &'a Service,
        store: &'a dyn Store,
        transaction: T,
        parts: Vec<Part<'a>>,
    ) -> Self {
        Self {
            service,
            store,
            transaction,
            parts,
            reads: WriteReads::default(),
            computed: None,
            wait: MAX_RESERVATION_WAIT,
            waits_if_reserved: true,
            turn: None,
            looks_for_priority: false,
            has_met_priority: AtomicBool::new(false),
        }
    }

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
        let optional = OptionalEmbeddings::new(self.parts.len());
        let mut puts = Box::pin(self.puts(fence, &optional)).await?;
        puts.records = self.service.prepare_records(author, &self.parts, &puts.values).await?;
        let keys: Vec<_> = self.parts.iter().map(|part| part.put.key).collect();
        let clock = &self.service.clock;
        let started = clock.now();
        let max_wait = self.wait.min(MAX_RESERVATION_WAIT);
        let back_off =
            |waited: Duration| clock.sleep(waited.clamp(FIRST_PAUSE, MAX_PAUSE).min(max_wait - waited));
        let mut priorities = Priorities::of(self.store, &puts.values, |put| match after_wait {
            _ if self.looks_for_priority => true,
            AfterWait::IsRefused => fence.is_none() && put.expected.is_some(),
            AfterWait::Overtakes | AfterWait::IsResent => put.yields && !max_wait.is_zero(),
        });
        self.note_write_in_turn();
        let (index, written) = loop {
            self.service.guard_queues.give_way(&keys).await;
            let checks: Vec<_> = priorities.puts().collect();
            let (index, written) = self.send(&mut puts, &checks).await?;
            let waited = clock.now().since(started);
            // The checks of priorities come last in the commit, after the values and their other puts.
            if !priorities.is_empty()
                && let Some(check) = index.checked_sub(puts.values.len() + puts.others().count())
            {
                let turn = self.turn.map(|caller| caller.name);
                let store = &**self.service.memory.store();
                let Some(blocked) = priorities.refused(store, check, &written, turn).await? else { continue };
                if self.looks_for_priority {
                    self.has_met_priority.store(true, Ordering::Relaxed);
                    priorities.overtake();
                    continue;
                }
                if waited >= max_wait && after_wait == AfterWait::IsResent {
                    return Ok(None);
                }
                if waited >= max_wait && after_wait == AfterWait::IsRefused {
                    break (blocked, self.transaction.cancel().await?.unwrap_or(KeyedWrite::Reserved));
                }
                // A priority does not delay the news of a conflict.
                if waited >= max_wait || self.is_outdated(&puts.values[blocked]).await {
                    priorities.overtake();
                } else {
                    back_off(waited).await;
                }
                continue;
            }
            match written {
                // The value is absent, but a removed key keeps its version. Retry with that version.
                KeyedWrite::Conflict { version, value: None } if self.parts[index].if_absent => {
                    puts.values[index].expected = Some(version);
                }
                // An expiry is no change by another writer.
                KeyedWrite::Conflict { version, value: None }
                    if has_only_expired(
                        self.store,
                        keys[index],
                        self.read_version(index).await?,
                        version,
                    )
                    .await? =>
                {
                    Box::pin(puts.follow_expiry(index, version)).await?;
                    puts.records = self.service.prepare_records(author, &self.parts, &puts.values).await?;
                }
                KeyedWrite::Reserved if self.waits_if_reserved && waited < max_wait => back_off(waited).await,
                _ => break (index, self.make_final(written, self.fixed_version(index)).await?),
            }
        };
        if let (KeyedWrite::Applied { .. }, Some(fence)) = (&written, fence) {
            for put in &puts.values {
                match put.action {
                    // The store ends the reservation only of a key that is written.
                    Action::Check => self.service.reservations.give_up(put.key, fence).await,
                    _ => self.service.reservations.end(put.key, fence),
                }
            }
        }
        self.note_answer_in_turn(author, &written);
        let is_applied = matches!(written, KeyedWrite::Applied { .. });
        let runs_again =
            matches!(written, KeyedWrite::Conflict { .. } | KeyedWrite::Reserved | KeyedWrite::Cancelled);
        let keeps_priority = self.turn.is_some_and(|caller| outlasts_write(caller.renews, runs_again));
        self.end_turns(|value| keeps_priority || (is_applied && priorities.covers(value))).await;
        self.finish(author, &puts, index, written).await.map(Some)
    }

    /// The values with their read versions and embeddings.
    pub(super) async fn puts<'p>(
        &'p self,
        fence: Option<&'p Fence>,
        optional: &'p OptionalEmbeddings,
    ) -> Result<Puts<'p>, StoreError> {
        let mut values = Vec::new();
        for (index, part) in self.parts.iter().enumerate() {
            values.push(part.put_under(fence, self.read_version(index).await?));
        }
        let mut puts = Puts::new(self.service, values, optional);
        if let Some(computed) = &self.computed {
            puts.add_embeddings(0, computed);
            return Ok(puts);
        }
        for (index, part) in self.parts.iter().enumerate() {
            if part.wants_embeddings {
                puts.add_optional_embeddings(index).await?;
            }
        }
        Ok(puts)
    }

    /// Sends one commit, with `checks` after the puts. Returns as [`Transaction::commit`].
    pub(super) async fn send(
        &self,
        puts: &mut Puts<'_>,
        checks: &[Put<'_>],
    ) -> Result<(usize, KeyedWrite), T::Error> {
        loop {
            let others: Vec<_> = puts.others().chain(checks.iter().copied()).collect();
            match self.transaction.commit(&puts.values, &others).await {
                // Only a store without sources gives computed embeddings a dimension.
                Err(error)
                    if self.computed.is_none()
                        && !puts.metadata.is_empty()
                        && rejects_embeddings::<T>(&error) =>
                {
                    puts.remove_optional_embeddings();
                }
                Err(error) if T::is_lost(&error) && !self.parts.is_empty() => {
                    write_count::count(write_count::LOST);
                    return Err(error);
                }
                answer => return answer,
            }
        }
    }

    /// An answer that holds for every copy of the request, each of which expects the version `fixed`, if there is one.
    pub(super) async fn make_final(
        &self,
        written: KeyedWrite,
        fixed: Option<u64>,
    ) -> Result<KeyedWrite, T::Error> {
        if written.is_final(fixed) {
            return Ok(written);
        }
        Ok(self.transaction.cancel().await?.unwrap_or(written))
    }

    /// Logs and counts the final answer to a commit of `puts`.
    pub(super) async fn finish(
        &self,
        author: Author<'_>,
        puts: &Puts<'_>,
        index: usize,
        written: KeyedWrite,
    ) -> Result<WriteOutcome<'a>, T::Error> {
        if let KeyedWrite::Applied { version } = written {
            write_log::applied(author, &puts.values, T::REPORTS_VERSION.then_some(version));
        }
        if puts.needs_repair() {
            self.service.embeddings.request_repair();
        }
        let outcome = self.outcome(index, written).await?;
        match outcome {
            WriteOutcome::Applied { .. } => write_count::count(write_count::APPLIED),
            WriteOutcome::Conflict { .. } => write_count::count(write_count::CONFLICT),
            WriteOutcome::Fenced { .. } => write_count::count(write_count::FENCED),
            WriteOutcome::Reused => {}
        }
        Ok(outcome)
    }

    async fn is_outdated(&self, put: &Put<'_>) -> bool {
        let expected = put.expected.expect("only a conditional write yields");
        has_changed(&**self.service.memory.store(), put.key, expected).await.unwrap_or(false)
    }

    /// The turn and the put of a write that replaces one version of one key.
    fn turn_and_put(&self) -> Option<(&[u8], &Put<'a>, u64)> {
        let [part] = &self.parts[..] else { return None };
        Some((self.turn?.name, &part.put, self.fixed_version(0)?))
    }

    fn note_write_in_turn(&self) {
        if let Some((name, put, expected)) = self.turn_and_put() {
            self.service.turns.queues.note_write(put.key, name, expected);
        }
    }

    fn note_answer_in_turn(&self, author: Author<'_>, written: &KeyedWrite) {
        let Some((name, put, _)) = self.turn_and_put() else { return };
        let queues = &self.service.turns.queues;
        match (written, put.action) {
            // The value of a repetition may be older than the next update's call.
            (KeyedWrite::Applied { version }, Action::Set(value)) if self.is_original() => {
                queues.pass_on(put.key, name, &author.client.name, *version, Some(value), None);
            }
            (KeyedWrite::Conflict { version, .. }, _) => queues.note_conflict(put.key, name, *version),
            _ => {}
        }
    }

    async fn end_turns(&self, leaves_priority: impl Fn(usize) -> bool) {
        let Some(Caller { name, .. }) = self.turn else { return };
        let mut given_up = Vec::new();
        for (value, Part { put, .. }) in
            self.parts.iter().enumerate().filter(|(_, part)| part.put.expected.is_some())
        {
            match leaves_priority(value) {
                true => self.service.turns.queues.end_turn(put.key, name),
                false => given_up.push(put.key),
            }
        }
        self.service.turns.give_up_all(&given_up, name).await;
    }

    /// The version that a value without a condition states, unless its key is unread.
    pub(crate) async fn read_version(&self, index: usize) -> Result<Option<u64>, StoreError> {
        self.reads.version(&self.parts, index).await
    }

    /// Whether the request itself states a version for each of its values, of which it has at least one.
    pub(crate) fn states_versions(&self) -> bool {
        let is_stated = |index: usize| self.fixed_version(index).or(self.parts[index].read_version).is_some();
        !self.parts.is_empty() && (0..self.parts.len()).all(is_stated)
    }

    /// Whether the commit has [looked](Self::looks_for_priority), and found that no update has priority.
    pub(crate) fn has_found_no_priority(&self) -> bool {
        self.looks_for_priority && !self.has_met_priority.load(Ordering::Relaxed)
    }

    /// See [`Transaction::is_original`].
    pub(crate) fn is_original(&self) -> bool {
        self.transaction.is_original()
    }

    /// Makes a value state this version, instead of any that is recorded.
    pub(crate) fn set_read_version(&mut self, index: usize, version: u64) {
        self.parts[index].read_version = Some(version);
    }

    /// Makes a value expect this version. The request's digest stays, so a repetition still matches it.
    #[cfg(feature = "mcp")]
    pub(crate) fn expect_instead(&mut self, index: usize, version: u64) {
        self.parts[index].put.expected = Some(version);
    }

    /// States the reads of an MCP lock, if there is one, before those of the claim.
    pub(crate) fn set_lock_reads(&mut self, reads: Option<LockReads>) {
        self.reads.reads.lock = reads;
    }

    /// Lets later results build on the value of this write, even if its key was not read.
    pub(crate) fn count_as_read(&mut self) {
        self.reads.after_write = AfterWrite::CountAsRead;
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

    /// The version that every copy of the request expects. A value that is present can be removed again, so that
    /// condition has none. Nor is a read version fixed.
    fn fixed_version(&self, index: usize) -> Option<u64> {
        let part = self.parts.get(index)?;
        if part.if_absent { None } else { part.put.expected }
    }

    /// If this fails, later writes are refused until the key is read again.
    async fn note_in_reads(&self, index: usize, written: &KeyedWrite) {
        let _ = match *written {
            KeyedWrite::Applied { version } => {
                self.reads.note_applied(&self.parts, T::REPORTS_VERSION.then_some(version)).await
            }
            // A cancelled copy does not count, because the key may have been read since the refusal.
            KeyedWrite::Conflict { .. } if index < self.parts.len() => {
                self.reads.note_conflict(&self.parts, index).await
            }
            _ => Ok(()),
        };
    }

    async fn outcome(&self, index: usize, written: KeyedWrite) -> Result<WriteOutcome<'a>, T::Error> {
        Box::pin(self.note_in_reads(index, &written)).await;
        if let KeyedWrite::Applied { version } = written
            && self.parts.iter().any(|part| part.put.action == Action::Remove)
        {
            Box::pin(self.service.erase_histories(&self.parts, T::REPORTS_VERSION.then_some(version)))
                .await?;
        }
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
