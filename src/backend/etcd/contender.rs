//! One acquisition on etcd: one lease and one key.
//!
//! The transaction that creates the key also reads its predecessor, so an uncontended acquisition takes two
//! requests. The key's create revision is the token: it is unique, follows the queue order, and can be
//! compared in a later transaction.
//!
//! A contender reads and watches only its own key and its predecessor, so the cost of a hand-over does not
//! depend on the number of waiters.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use etcd_client::{
    Compare, CompareOp, GetOptions, KeyValue, LeaseGrantOptions, PutOptions, SortOrder, SortTarget, Txn,
    TxnOp, TxnOpResponse, TxnResponse, WatchOptions, WatchStream,
};
use futures_util::future::try_join;

use super::members::{Failed, Members};
use crate::backend::queue::{Contender, QueueError, names};
use crate::lease::Label;
use crate::lease::report::NodeError;
use crate::proto::queue::{Enqueued, Liveness, WaitMode};
use crate::proto::{FencingToken, Owner, Timestamp, Ttl};

/// A watch can fail silently, so the queue is also read at this interval.
const LOOK_AGAIN: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct EtcdContender {
    members: Arc<Members>,
    folder: String,
    key: String,
    owner: String,
    /// Chosen by the client, so that a grant whose reply was lost can be revoked.
    lease: i64,
    ttl: Ttl,
    /// The request to create the key has been sent, so the key may exist.
    lined_up: AtomicBool,
    /// The key's create revision; 0 until it is known.
    revision: AtomicI64,
    /// The result of enqueuing, which saves `wait_until_first` its first read.
    seen: Mutex<Option<Look>>,
}

/// This contender's key and its predecessor, read in one transaction.
#[derive(Debug)]
struct Look {
    /// The store's revision at the time of the read.
    revision: i64,
    mine: Option<KeyValue>,
    /// The last key that was created before ours, or the first key if ours was not created.
    before: Option<KeyValue>,
}

impl EtcdContender {
    pub(super) fn new(members: Arc<Members>, folder: String, owner: Owner, lease: i64, ttl: Ttl) -> Self {
        let key = format!("{folder}{lease:016x}");
        let (owner, lined_up, revision) = (owner.to_string(), AtomicBool::new(false), AtomicI64::new(0));
        Self { members, folder, key, owner, lease, ttl, lined_up, revision, seen: Mutex::default() }
    }

    /// Creates the lease, and returns the TTL that etcd granted.
    async fn grant(&self, end: Timestamp) -> Result<Duration, Failed> {
        let (lease, seconds) = (self.lease, self.ttl.as_millis().div_ceil(1000));
        let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
        let options = LeaseGrantOptions::new().with_id(lease);
        let granted = self
            .members
            .ask_until(end, move |mut etcd| {
                let options = options.clone();
                async move {
                    match etcd.lease_grant(seconds, Some(options)).await {
                        Ok(granted) => Ok(granted.ttl()),
                        // An earlier copy of the request succeeded, but its reply has not arrived.
                        Err(error) if is_there_already(&error) => {
                            Ok(etcd.lease_time_to_live(lease, None).await?.granted_ttl())
                        }
                        Err(error) => Err(error),
                    }
                }
            })
            .await?;
        Ok(Duration::from_secs(u64::try_from(granted).unwrap_or(0)))
    }

    /// Creates the key unless it exists, and reads the queue in the same transaction.
    async fn line_up(&self, mode: WaitMode, end: Timestamp) -> Result<Look, Failed> {
        let absent = Compare::create_revision(self.key.as_str(), CompareOp::Equal, 0);
        let free = Compare::create_revision(self.folder.as_str(), CompareOp::Equal, 0).with_prefix();
        let condition = match mode {
            WaitMode::Queue => absent,
            WaitMode::OnlyIfFree => free,
        };
        let options = PutOptions::new().with_lease(self.lease);
        let put = TxnOp::put(self.key.as_str(), self.owner.as_str(), Some(options));
        // After the put, the two newest keys are ours and its predecessor.
        let newest = TxnOp::get(self.folder.as_str(), Some(newest(2)));
        let (mine, first) =
            (TxnOp::get(self.key.as_str(), None), TxnOp::get(self.folder.as_str(), Some(oldest())));
        let txn = Txn::new().when([condition]).and_then([put, newest]).or_else([mine, first]);
        self.lined_up.store(true, Ordering::Release);
        let done = self.members.ask_until(end, move |mut etcd| {
            let txn = txn.clone();
            async move { etcd.txn(txn).await }
        });
        let done = done.await?;
        let look = self.read(&done);
        self.revision.store(look.mine.as_ref().map_or(0, KeyValue::create_revision), Ordering::Release);
        match look.mine {
            // An earlier copy of the request created the key, so the predecessor has not been read yet.
            Some(_) if !done.succeeded() => self.look(end).await,
            _ => Ok(look),
        }
    }

    /// Reads our key and its predecessor. The key's create revision must be known.
    async fn look(&self, end: Timestamp) -> Result<Look, Failed> {
        let revision = self.revision.load(Ordering::Acquire);
        let before = newest(1).with_max_create_revision(revision - 1);
        let before = TxnOp::get(self.folder.as_str(), Some(before));
        let txn = Txn::new().and_then([TxnOp::get(self.key.as_str(), None), before]);
        let seen = self.members.ask_until(end, move |mut etcd| {
            let txn = txn.clone();
            async move { etcd.txn(txn).await }
        });
        Ok(self.read(&seen.await?))
    }

    /// Separates our key from the other one that a transaction read.
    fn read(&self, done: &TxnResponse) -> Look {
        let mut keys = keys(done);
        let mine = keys.iter().position(|key| key.key() == self.key.as_bytes());
        let mine = mine.map(|index| keys.remove(index));
        Look { revision: revision(done), mine, before: keys.pop() }
    }

    /// Fails if waiting for the key before ours is futile: without a lease it never expires.
    fn check_predecessor(&self, look: &Look) -> Result<(), QueueError> {
        let Some(stray) = look.before.as_ref().filter(|key| key.lease() == 0) else { return Ok(()) };
        let key = String::from_utf8_lossy(stray.key());
        let why = format!("{key:?} has no lease, and blocks the lock until it is deleted");
        Err(QueueError::Failed(self.members.unanimous(NodeError::NotALock(why))))
    }

    /// Fails with [`QueueError::Gone`] if the key no longer exists. The read is linearizable.
    async fn confirm(&self, end: Timestamp) -> Result<(), QueueError> {
        let read =
            self.members.ask_until(end, |mut etcd| async move { etcd.get(self.key.as_str(), None).await });
        let (read, revision) = (read.await.map_err(failed)?, self.revision.load(Ordering::Acquire));
        match read.kvs().first() {
            Some(key) if key.create_revision() == revision => Ok(()),
            _ => Err(QueueError::Gone),
        }
    }

    /// Watches our key and `other` for changes since the revision `after`, so that none is missed.
    async fn watch(&self, after: i64, other: Option<&[u8]>) -> Result<WatchStream, etcd_client::Error> {
        let options = || Some(WatchOptions::new().with_start_revision(after + 1));
        let mut etcd = self.members.client().await?;
        let mut stream = etcd.watch(self.key.as_str(), options()).await?;
        if let Some(other) = other {
            stream.watch(other, options()).await?;
        }
        Ok(stream)
    }

    /// Waits until one of the keys has changed, or the watch has failed.
    async fn change(&self, after: i64, other: Option<&[u8]>) {
        let Ok(Ok(mut stream)) =
            tokio::time::timeout(self.members.node_timeout(), self.watch(after, other)).await
        else {
            return tokio::time::sleep(self.pause()).await;
        };
        while let Ok(Some(message)) = stream.message().await {
            if message.canceled() || !message.events().is_empty() {
                return;
            }
        }
        // The stream is broken. The pause prevents a busy loop if the member breaks every stream at once.
        tokio::time::sleep(self.pause() / 10).await;
    }

    fn pause(&self) -> Duration {
        self.members.node_timeout().min(LOOK_AGAIN)
    }
}

impl Contender for EtcdContender {
    const SERVICE: &'static str = "etcd";
    const LIVENESS: Liveness = Liveness::Lease;

    async fn enter(&self, mode: WaitMode, limit: Duration) -> Result<Option<Enqueued>, QueueError> {
        let mut end = self.members.end(limit);
        let granted = match self.grant(end).await {
            // A caller with a time limit retries by itself.
            Err(_) if limit == Duration::MAX && self.members.reconnect().await => {
                end = self.members.end(limit);
                self.grant(end).await
            }
            granted => granted,
        };
        let granted = granted.map_err(failed)?;
        let look = self.line_up(mode, end).await.map_err(failed)?;
        let Some(mine) = &look.mine else {
            return match mode {
                WaitMode::OnlyIfFree => {
                    // A lease without a key blocks no waiter. If revoking fails, it expires.
                    let _ = self.revoke(end).await;
                    self.check_predecessor(&look).map(|()| None)
                }
                WaitMode::Queue => Err(QueueError::Gone),
            };
        };
        self.check_predecessor(&look)?;
        let token = FencingToken::from_wire(u64::try_from(mine.create_revision()).unwrap_or(0));
        let first = look.before.is_none();
        *self.seen.lock().unwrap_or_else(PoisonError::into_inner) = Some(look);
        Ok(Some(Enqueued { token, granted, first }))
    }

    async fn turn(&self) -> Result<(), QueueError> {
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner).take();
        loop {
            let look = match seen.take() {
                Some(look) => look,
                None => self.look(self.members.end(Duration::MAX)).await.map_err(failed)?,
            };
            self.check_predecessor(&look)?;
            let before = match (look.mine, look.before) {
                (None, _) => return Err(QueueError::Gone),
                (Some(_), None) => return Ok(()),
                (Some(_), Some(before)) => before,
            };
            let mut change = pin!(self.change(look.revision, Some(before.key())));
            while tokio::time::timeout(LOOK_AGAIN, &mut change).await.is_err() {
                let now = self.look(self.members.end(Duration::MAX)).await.map_err(failed)?;
                let still = now.before.as_ref().map(KeyValue::create_revision);
                if now.mine.is_none() || still != Some(before.create_revision()) {
                    seen = Some(now);
                    break;
                }
            }
        }
    }

    async fn sign(&self, label: &Label) {
        let revision = self.revision.load(Ordering::Acquire);
        let mine = Compare::create_revision(self.key.as_str(), CompareOp::Equal, revision);
        let options = PutOptions::new().with_lease(self.lease);
        let put = TxnOp::put(self.key.as_str(), names::signed(&self.owner, label), Some(options));
        let txn = Txn::new().when([mine]).and_then([put]);
        let done = self.members.ask(move |mut etcd| {
            let txn = txn.clone();
            async move { etcd.txn(txn).await }
        });
        if let Err(failed) = done.await {
            tracing::debug!(nodes = %failed.report(), "no label");
        }
    }

    /// A lease outlives its deleted key, so a keep-alive alone does not show that the lock is held.
    async fn renew(&self, limit: Duration) -> Result<(), QueueError> {
        let end = self.members.end(limit);
        let alive = async { keep_alive(&self.members, self.lease, end).await.map_err(gone_or_failed) };
        try_join(alive, self.confirm(end)).await.map(drop)
    }

    async fn gone(&self) {
        loop {
            match self.look(self.members.end(Duration::MAX)).await {
                Ok(look) if look.mine.is_none() => return,
                Ok(look) => {
                    // A watch on a partitioned member stays open and silent.
                    let _ = tokio::time::timeout(LOOK_AGAIN, self.change(look.revision, None)).await;
                }
                // A failed read does not show that the key is gone.
                Err(_) => tokio::time::sleep(self.pause()).await,
            }
        }
    }

    async fn leave(&self) -> Result<bool, QueueError> {
        if !self.lined_up.load(Ordering::Acquire) {
            // At most a lease exists. It blocks no waiter, and `clean_up` revokes it.
            return Ok(false);
        }
        // Comparing the create revision keeps a repeated or late request from deleting a newer key. If the
        // revision never reached us (0), revoking the lease removes the key instead.
        let revision = self.revision.load(Ordering::Acquire);
        let mine = Compare::create_revision(self.key.as_str(), CompareOp::Equal, revision);
        let txn = Txn::new().when([mine]).and_then([TxnOp::delete(self.key.as_str(), None)]);
        if revision != 0 {
            let done = self.members.remove(move |mut etcd| {
                let txn = txn.clone();
                async move { Ok(etcd.txn(txn).await?.succeeded()) }
            });
            return done.await.map_err(failed);
        }
        match self.revoke(self.members.end(Duration::MAX)).await {
            Ok(()) => Ok(false),
            Err(failed) if failed.is_not_found() => Ok(false),
            Err(failed) => Err(QueueError::Failed(failed.report())),
        }
    }

    async fn tidy(&self) {
        let _ = self.revoke(self.members.end(Duration::MAX)).await;
    }
}

impl EtcdContender {
    async fn revoke(&self, end: Timestamp) -> Result<(), Failed> {
        let lease = self.lease;
        let revoked =
            self.members.ask_until(end, move |mut etcd| async move { etcd.lease_revoke(lease).await });
        revoked.await.map(drop)
    }
}

/// Sends one keep-alive, and waits for its confirmation.
pub(super) async fn keep_alive(members: &Members, lease: i64, end: Timestamp) -> Result<(), Failed> {
    // Each call uses a new stream, so the reply cannot belong to an earlier keep-alive.
    members.ask_until(end, move |mut etcd| async move { etcd.lease_keep_alive(lease).await }).await.map(drop)
}

/// Selects the `count` newest keys of a queue, newest first.
fn newest(count: i64) -> GetOptions {
    GetOptions::new().with_prefix().with_sort(SortTarget::Create, SortOrder::Descend).with_limit(count)
}

/// Selects the first key of a queue.
pub(super) fn oldest() -> GetOptions {
    GetOptions::new().with_prefix().with_sort(SortTarget::Create, SortOrder::Ascend).with_limit(1)
}

/// The store's revision when the transaction ran.
fn revision(done: &TxnResponse) -> i64 {
    done.header().map_or(0, |header| header.revision())
}

/// All keys that a transaction read, in the order of its operations.
fn keys(done: &TxnResponse) -> Vec<KeyValue> {
    let read = done.op_responses().into_iter().filter_map(|response| match response {
        TxnOpResponse::Get(mut list) => Some(list.take_kvs()),
        _ => None,
    });
    read.flatten().collect()
}

fn is_there_already(error: &etcd_client::Error) -> bool {
    matches!(error, etcd_client::Error::GRpcStatus(status) if status.message().contains("lease already exists"))
}

fn failed(failed: Failed) -> QueueError {
    QueueError::Failed(failed.report())
}

/// "Not found" means that the lease has ended, and the key with it.
fn gone_or_failed(failed: Failed) -> QueueError {
    if failed.is_not_found() { QueueError::Gone } else { QueueError::Failed(failed.report()) }
}
