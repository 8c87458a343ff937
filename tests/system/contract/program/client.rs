//! Holds leases through the library, on behalf of `adapters/rust.py`, and passes requests on to the writers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redfence::memory::recipes::{TaskError, TaskQueue};
use redfence::memory::{Change, Fence, Read, SharedMemory, Store, StoreError, StoreUrl, Written};
use redfence::{AcquireError, BackendId, ConfigError, DistributedLock, FencingToken, Lease, RunError};
use serde_json::json;
use tokio::sync::Notify;

use crate::request::Request;
use crate::writer::Writer;

pub(crate) fn serve(locks: &str, store: &str) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let _context = runtime.enter();
    let locks = DistributedLock::builder().url(locks).node_timeout(Duration::from_secs(10));
    let locks = locks.build().expect("a client");
    let store: StoreUrl = store.parse().expect("the URL of a store");
    let store = runtime.block_on(store.open("memory:")).expect("a store");
    let mut holders = BTreeMap::new();
    let mut writers = BTreeMap::new();
    for request in Request::all() {
        if let Some(number) = request.0["writer"].as_u64() {
            let new = || Arc::new(Writer::new(locks.clone(), Arc::clone(&store)));
            let writer = Arc::clone(writers.entry(number).or_insert_with(new));
            runtime.spawn(async move { request.reply(writer.handle(&request).await) });
            continue;
        }
        let holder = Arc::clone(holders.entry(request.number("holder")).or_insert_with(|| {
            let access = Mutex::new(StoreAccess { store: Arc::clone(&store), fence: None, barrier: None });
            Arc::new(Holder { locks: locks.clone(), access, finish: Notify::new(), cancel: Notify::new() })
        }));
        runtime.spawn(async move { request.reply(holder.handle(&request).await) });
    }
}

struct Holder {
    locks: DistributedLock,
    /// Outlives the lease, so that a test can use the store with a stale token.
    access: Mutex<StoreAccess>,
    finish: Notify,
    cancel: Notify,
}

impl Holder {
    async fn handle(&self, request: &Request) -> String {
        let access = self.access.lock().expect("no panic").clone();
        match request.text("op") {
            "hold" => tokio::select! {
                outcome = self.hold(request, access.store) => return outcome,
                () = self.cancel.notified() => return "cancelled".into(),
            },
            "read" => return access.read(request.text("key")).await.unwrap_or_else(error_outcome),
            "write" => return access.write(request).await.unwrap_or_else(error_outcome),
            "watch" => {
                return self.watch(request.text("name")).await.unwrap_or_else(|error| error.to_string());
            }
            "adopt" => self.adopt_tokens(request),
            "finish" => self.finish.notify_one(),
            "cancel" => self.cancel.notify_one(),
            op => panic!("unknown operation {op}"),
        }
        "done".into()
    }

    async fn hold(&self, request: &Request, store: Arc<dyn Store>) -> String {
        if request.text("kind") == "claim" {
            return match self.claim(request, store).await {
                Ok(outcome) => outcome.into(),
                Err(TaskError::Lost { .. } | TaskError::Stale { .. }) => "lost".into(),
                Err(error) => error.to_string(),
            };
        }
        match self.lock(request).await {
            Ok(outcome) => outcome.into(),
            Err(RunError::Lost { .. }) => "lost".into(),
            Err(RunError::Acquire(AcquireError::Contended { .. })) => "busy".into(),
            Err(RunError::Acquire(AcquireError::Config(ConfigError::Unsupported { .. }))) => {
                "unsupported".into()
            }
            Err(error) => error.to_string(),
        }
    }

    async fn lock(&self, request: &Request) -> Result<&'static str, RunError> {
        let (locks, name) = (&self.locks, request.text("name"));
        let [ttl, wait] = ["ttl", "wait"].map(|field| Duration::from_secs(request.number(field)));
        let work = |lease| self.work(request, lease);
        match request.text("kind") {
            kind @ ("lock" | "permit") => {
                let lock = if kind == "lock" { locks.lock(name) } else { locks.semaphore(name, 1) };
                let lock = lock.ttl(ttl).timeout(wait);
                match request.number("min_hold") {
                    0 => lock.run(work).await,
                    hold => lock.min_hold(Duration::from_secs(hold)).run(work).await,
                }
            }
            "set" => {
                let all = locks.lock_all([name, request.text("companion")]).ttl(ttl).timeout(wait);
                all.run(|set| work(set.get(name).expect("a lease for each name").clone())).await
            }
            "reader" => {
                let guard = locks.read(name).ttl(ttl).timeout(wait).auto_extend(true).await?;
                self.access.lock().expect("no panic").barrier = guard.barrier().cloned();
                let outcome = self.work_until_lost(request, &guard).await;
                guard.release().await;
                Ok(outcome)
            }
            "writer" => locks.write(name).ttl(ttl).timeout(wait).run(work).await,
            "term" if request.flag("again") => {
                Ok(locks.election(name).ttl(ttl).lead(name, |term| work(term.lease().clone())).await?)
            }
            "term" => {
                let mut candidate =
                    locks.election(name).ttl(ttl).timeout(wait).candidate(name).expect("a value");
                let outcome = self.work_until_lost(request, candidate.campaign().await?.lease()).await;
                candidate.resign().await;
                Ok(outcome)
            }
            kind => panic!("unknown kind {kind}"),
        }
    }

    async fn claim(&self, request: &Request, store: Arc<dyn Store>) -> Result<&'static str, TaskError> {
        let queue = TaskQueue::new(SharedMemory::shared(store), request.text("name"));
        let ttl = Duration::from_secs(request.number("ttl"));
        let queue = queue.wait(Duration::from_secs(request.number("wait")));
        let Some(guard) = queue.acquire("rust", ttl).await? else { return Ok("busy") };
        self.access.lock().expect("no panic").store = Arc::clone(guard.memory().store());
        let outcome = guard.run(self.work(request, guard.lease().clone())).await?;
        guard.give_back().await?;
        Ok(outcome)
    }

    async fn work_until_lost(&self, request: &Request, lease: &Lease) -> &'static str {
        tokio::select! {
            outcome = self.work(request, lease.clone()) => outcome,
            _ = lease.lost() => "lost",
        }
    }

    async fn work(&self, request: &Request, lease: Lease) -> &'static str {
        self.access.lock().expect("no panic").fence = lease.fence();
        request.report(json!({ "token": lease.fencing_token().get(), "resource": lease.resource() }));
        let _report_end = ReportEndOnDrop(request);
        self.finish.notified().await;
        "finished"
    }

    async fn watch(&self, name: &str) -> Result<String, AcquireError> {
        let mut watch = self.locks.election(name).watch();
        loop {
            if let Some(leader) = watch.changed().await? {
                return Ok(leader.value);
            }
        }
    }

    /// Takes the tokens from the environment of a command under `redfence run`.
    fn adopt_tokens(&self, request: &Request) {
        let fence = |variable: &str, lock| {
            let token = FencingToken::from_wire(request.0[variable].as_str()?.parse().expect("a token"));
            Some(Fence::new(BackendId::new(request.text("REDFENCE_BACKEND_ID")), token).for_lock(lock))
        };
        let mut access = self.access.lock().expect("no panic");
        access.fence = fence("REDFENCE_TOKEN", request.text("REDFENCE_RESOURCE"));
        access.barrier = fence("REDFENCE_BARRIER", request.text("name"));
    }
}

/// Reports the end of the work, also if the library drops it.
struct ReportEndOnDrop<'a>(&'a Request);

impl Drop for ReportEndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.report(json!(null));
    }
}

/// A store, and the tokens with which one holder accesses it.
#[derive(Clone)]
struct StoreAccess {
    store: Arc<dyn Store>,
    fence: Option<Fence>,
    barrier: Option<Fence>,
}

impl StoreAccess {
    async fn read(&self, key: &str) -> Result<String, StoreError> {
        Ok(match self.store.read(key, self.barrier.as_ref().or(self.fence.as_ref())).await? {
            Read::Value { value, .. } => String::from_utf8_lossy(&value).into(),
            Read::Missing { .. } => "missing".into(),
            Read::Fenced { .. } => "lost".into(),
        })
    }

    async fn write(&self, request: &Request) -> Result<String, StoreError> {
        let change = self.fence.iter().fold(Change::set(request.text("value").as_bytes()), Change::under);
        Ok(match self.store.write(request.text("key"), change).await? {
            Written::Applied { .. } => "written".into(),
            Written::Fenced { .. } => "lost".into(),
            other => format!("{other:?}"),
        })
    }
}

fn error_outcome(error: StoreError) -> String {
    match error {
        StoreError::StaleClaim { .. } => "lost".into(),
        StoreError::Unavailable { .. } | StoreError::Unknown { .. } => "unavailable".into(),
        error => error.to_string(),
    }
}
