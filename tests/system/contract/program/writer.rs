//! Increments a counter through the library, on behalf of `writers/rust.py`.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::memory::recipes::{Claim, TaskError, TaskQueue};
use redfence::memory::{Change, Fence, Put, Read, SharedMemory, Store, Strategy, UpdateError, Written};
use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::request::Request;

type Fallible<T> = Result<T, Box<dyn Error + Send + Sync>>;

pub(crate) struct Writer {
    locks: DistributedLock,
    /// Not shared with other writers, whose updates would otherwise take turns with this one's.
    memory: SharedMemory,
    resume: Notify,
}

impl Writer {
    pub(crate) fn new(locks: DistributedLock, store: Arc<dyn Store>) -> Self {
        let memory = SharedMemory::shared(store).with_locks(locks.clone());
        Self { locks, memory, resume: Notify::new() }
    }

    pub(crate) async fn handle(&self, request: &Request) -> Value {
        let result = match request.text("op") {
            "claim" => self.claim(request).await.map(Value::from),
            "attempt" => self.attempt(request).await.map(Value::from),
            "append" => Ok(self.append(request).await.into()),
            "resume" => {
                self.resume.notify_one();
                Ok(Value::Null)
            }
            op => panic!("unknown operation {op}"),
        };
        result
            .map_or_else(|error| json!({ "error": format!("{error:?}") }), |value| json!({ "value": value }))
    }

    async fn claim(&self, request: &Request) -> Fallible<u32> {
        let claim = self.queue(request).claim("rust", ttl(request)).await?;
        Ok(claim.ok_or("the queue has no task")?.number)
    }

    /// Appends a mark to a list, for the soak. Returns the outcome that the update has reported.
    async fn append(&self, request: &Request) -> &'static str {
        let list = self.memory.json::<Vec<String>>(request.text("key"));
        let append = |marks: Option<Vec<String>>| {
            [marks.unwrap_or_default(), vec![request.text("mark").into()]].concat()
        };
        match list.update(append).await {
            Ok(_) => "ok",
            Err(UpdateError::Unknown { .. }) => "unknown",
            Err(_) => "refused",
        }
    }

    /// Returns whether the increment was acknowledged.
    async fn attempt(&self, request: &Request) -> Fallible<bool> {
        match request.text("way") {
            "optimistic-update" => self.update(request, Strategy::Optimistic).await,
            "update" => self.update(request, Strategy::Adaptive).await,
            "locked-update" => self.update(request, Strategy::Locked).await,
            "version" | "results-version" => self.read_and_write(request, None).await,
            "lease" | "results-lease" => {
                let guard = self.locks.lock(request.text("key")).ttl(ttl(request)).await?;
                let fence = guard.fence().ok_or("the lease has no token")?;
                let is_acknowledged = self.read_and_write(request, Some(&fence)).await;
                guard.release().await;
                is_acknowledged
            }
            way => panic!("unknown way {way}"),
        }
    }

    async fn update(&self, request: &Request, strategy: Strategy) -> Fallible<bool> {
        let counter = self.memory.json::<u64>(request.text("key")).strategy(strategy);
        let work = |count: Option<u64>| async move { Ok::<_, !>(self.compute(request, count).await) };
        counter.try_update(work).await?;
        Ok(true)
    }

    /// The write is protected by the fence alone, or else by its version.
    async fn read_and_write(&self, request: &Request, fence: Option<&Fence>) -> Fallible<bool> {
        let key = request.text("key");
        let (count, version) = match self.memory.store().read(key, fence).await? {
            Read::Value { value, version } => (Some(serde_json::from_slice(&value)?), version),
            Read::Missing { version } => (None, version),
            Read::Fenced { seen } => return Err(format!("the read was fenced by {seen}").into()),
        };
        let value = self.compute(request, count).await.to_string();
        let change = Change::set(value.as_bytes());
        let change = fence.map_or(change.expecting(version), |fence| change.under(fence));
        if let Some(number) = request.0["claim"].as_u64() {
            let claim = Claim { task: "task".into(), payload: Vec::new(), number: number.try_into()? };
            return match (self.queue(request).complete_with(&claim, &[Put::of(key, change)]).await, fence) {
                (Ok(()), _) => Ok(true),
                (Err(TaskError::Fenced { .. }), Some(_)) | (Err(TaskError::Conflict { .. }), None) => {
                    Ok(false)
                }
                (Err(error), _) => Err(error.into()),
            };
        }
        match (self.memory.store().write(key, change).await?, fence) {
            (Written::Applied { .. }, _) => Ok(true),
            (Written::Fenced { .. }, Some(_)) | (Written::Conflict { .. }, None) => Ok(false),
            (other, _) => Err(format!("{other:?}").into()),
        }
    }

    /// Reports the read, and waits until the test lets the write follow.
    async fn compute(&self, request: &Request, count: Option<u64>) -> u64 {
        request.report(json!(count));
        self.resume.notified().await;
        count.unwrap_or(0) + 1
    }

    fn queue(&self, request: &Request) -> TaskQueue {
        TaskQueue::new(self.memory.clone(), request.text("name"))
    }
}

fn ttl(request: &Request) -> Duration {
    Duration::from_secs(request.number("ttl"))
}
