//! One agent.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::channel::ControlChannel;
use super::corpus::Document;
use super::error::AgentsError;
use super::message::{Message, Tally};
use super::pace::Pace;
use super::store::DocumentStore;
use redfence::lock::clock::Entropy;
use redfence::lock::error::AcquireError;
use redfence::lock::{DistributedLock, LockGuard};
use redfence::memory::recipes::{Claim, TaskError};
use redfence::memory::{Fence, Read, Written};

/// How long one acquisition waits. After that the agent decides whether to go on waiting.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often to ask for tasks while other agents have all that are left.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One agent: works on tasks until none is left.
#[derive(Debug)]
pub struct Worker {
    name: String,
    store: DocumentStore,
    locks: DistributedLock,
    pace: Pace,
    channel: ControlChannel,
    entropy: Arc<dyn Entropy>,
}

/// The outcome of one attempt to add a document.
enum AddOutcome {
    /// The document is in the store.
    Done,
    /// The document is not in the store: try again.
    Retry,
    /// Another agent has the task now.
    Reassigned,
}

impl Worker {
    /// Makes an agent. The store must have been filled.
    pub fn new(
        name: impl Into<String>,
        store: DocumentStore,
        locks: DistributedLock,
        pace: Pace,
        channel: ControlChannel,
        entropy: Arc<dyn Entropy>,
    ) -> Self {
        Self { name: name.into(), store, locks, pace, channel, entropy }
    }

    /// Works until no task is left, or until `stop`. Releases what it holds in both cases.
    ///
    /// # Errors
    /// [`AgentsError::Stopped`]; errors of the lock and of the store.
    pub async fn run(mut self, stop: &CancellationToken) -> Result<Tally, AgentsError> {
        let result = tokio::select! {
            biased;
            () = stop.cancelled() => Err(AgentsError::Stopped),
            result = self.work() => result,
        };
        // Wait for pending releases, which would be lost when the process exits.
        self.locks.drain(Duration::from_secs(2)).await;
        result.map(|()| self.channel.tally())
    }

    async fn work(&mut self) -> Result<(), AgentsError> {
        self.store.require_filled().await?;
        loop {
            if let Some(claim) = self.store.queue().claim(&self.name, self.pace.claim).await? {
                self.run_task(&claim).await?;
            } else if self.store.queue().open_tasks().await? == 0 {
                return Ok(());
            } else {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn run_task(&mut self, claim: &Claim) -> Result<(), AgentsError> {
        let document: Document = serde_json::from_slice(&claim.payload)?;
        loop {
            match self.add(claim, &document).await? {
                AddOutcome::Done => break,
                AddOutcome::Retry => self.channel.send(Message::Retries { times: 1 }),
                AddOutcome::Reassigned => return Ok(()),
            }
        }
        let pace = self.pace;
        let entropy = Arc::clone(&self.entropy);
        // Updating a topic's list takes a tenth of the time of the work on a document.
        let conflicts =
            self.store.add_to_topic(&document, || tokio::time::sleep(pace.draw(&*entropy) / 10)).await?;
        if conflicts > 0 {
            self.channel.send(Message::Conflicts { times: conflicts });
            self.channel.send(Message::Retries { times: conflicts });
        }
        match self.store.queue().complete(claim).await {
            // The claim has ended: another agent repeats the task, and finds it done.
            Ok(()) | Err(TaskError::Stale { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    async fn add(&mut self, claim: &Claim, document: &Document) -> Result<AddOutcome, AgentsError> {
        let guard = self.acquire(&document.key).await?;
        let added = self.add_under_lock(&guard, claim, document).await;
        guard.release().await;
        added
    }

    /// Waits for as long as another agent holds the lock.
    async fn acquire(&self, document: &str) -> Result<LockGuard, AgentsError> {
        loop {
            match self.locks.lock(document).timeout(ACQUIRE_TIMEOUT).acquire().await {
                Ok(guard) => return Ok(guard),
                Err(AcquireError::Contended { .. } | AcquireError::ValidityExhausted { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The critical section.
    async fn add_under_lock(
        &mut self,
        guard: &LockGuard,
        claim: &Claim,
        document: &Document,
    ) -> Result<AddOutcome, AgentsError> {
        match self.store.queue().extend(claim, self.pace.claim).await {
            Err(TaskError::Stale { .. }) => return Ok(AddOutcome::Reassigned),
            extended => extended?,
        }
        let token = guard.token().ok_or(AgentsError::NoToken)?;
        let fence = Fence::new(self.locks.backend_id(), token);
        let version = match self.store.read(&document.key, &fence).await? {
            // Another agent wrote it and was killed before it completed the task.
            Read::Value { .. } => return Ok(AddOutcome::Done),
            Read::Missing { version } => version,
            Read::Fenced { .. } => {
                self.channel.send(Message::ReadRejected { document: document.key.clone() });
                return Ok(AddOutcome::Retry);
            }
        };
        self.channel.send(Message::Acquired { document: document.key.clone(), token: token.get() });
        let lease = guard.lease().clone();
        tokio::select! {
            biased;
            _ = lease.lost() => return Ok(AddOutcome::Retry),
            () = tokio::time::sleep(self.pace.draw(&*self.entropy)) => {}
        }
        // The last check of the lease. If the lease ends between here and the write, only the store
        // can notice (`R9`).
        if !guard.is_held() {
            return Ok(AddOutcome::Retry);
        }
        self.channel.request_write(&document.key, token.get()).await?;
        let written = self.store.write(document, &self.name, &fence, version).await?;
        Ok(self.outcome(written, document, token.get()))
    }

    fn outcome(&mut self, written: Written<Vec<u8>>, document: &Document, token: u64) -> AddOutcome {
        let document = document.key.clone();
        match written {
            Written::Applied { .. } => {
                self.channel.send(Message::Written { document });
                return AddOutcome::Done;
            }
            Written::Conflict { .. } | Written::Missing { .. } => {
                self.channel.send(Message::Conflicts { times: 1 })
            }
            Written::Fenced { .. } => self.channel.send(Message::WriteRejected { document, token }),
        }
        AddOutcome::Retry
    }
}
