//! One acquisition on etcd: one lease and one key.
//!
//! The transaction that creates the key also reads its predecessor, so an uncontended acquisition takes two
//! requests. The key's create revision is the token: it is unique, follows the queue order, and can be
//! compared in a later transaction.
//!
//! A contender reads and watches only its own key and its predecessor, so the cost of a hand-over does not
//! depend on the number of waiters.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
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
use crate::proto::connection::patience::reply_limit;
use crate::proto::queue::{Enqueued, Liveness, WaitMode};
use crate::proto::{FencingToken, Owner, Timestamp, Ttl};
use crate::sync::Mutex;

/// A watch can fail silently, so the queue is also read at this interval.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct EtcdContender {
    members: Arc<Members>,
    key_prefix: String,
    key: String,
    owner: String,
    /// Chosen by the client, so that a grant whose reply was lost can be revoked.
    lease: i64,
    ttl: Ttl,
    /// The request to create the key has been sent, so the key may exist.
    key_requested: AtomicBool,
    /// The key's create revision; 0 until it is known.
    revision: AtomicI64,
    /// The result of enqueuing, which saves `wait_until_first` its first read.
    pending_view: Mutex<Option<QueueView>>,
}

/// This contender's key and its predecessor, read in one transaction.
#[derive(Debug)]
struct QueueView {
    /// The store's revision at the time of the read.
    revision: i64,
    own_key: Option<KeyValue>,
    /// The last key that was created before ours, or the first key if ours was not created.
    predecessor: Option<KeyValue>,
}

impl EtcdContender {
    pub(super) fn new(members: Arc<Members>, key_prefix: String, owner: Owner, lease: i64, ttl: Ttl) -> Self {
        let key = format!("{key_prefix}{lease:016x}");
        let owner = owner.to_string();
        let key_requested = AtomicBool::new(false);
        let revision = AtomicI64::new(0);
        Self {
            members,
            key_prefix,
            key,
            owner,
            lease,
            ttl,
            key_requested,
            revision,
            pending_view: Mutex::default(),
        }
    }

    /// Creates the lease, and returns the TTL that etcd granted.
    async fn grant(&self, deadline: Timestamp) -> Result<Duration, Failed> {
        let lease = self.lease;
        let seconds = self.ttl.as_millis().div_ceil(1000);
        let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
        let options = LeaseGrantOptions::new().with_id(lease);
        let granted = self
            .members
            .send_until(deadline, move |mut etcd| {
                let options = options.clone();
                async move {
                    match etcd.lease_grant(seconds, Some(options)).await {
                        Ok(granted) => Ok(granted.ttl()),
                        // An earlier copy of the request succeeded, but its reply has not arrived.
                        Err(error) if lease_already_exists(&error) => {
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
    async fn enqueue(&self, mode: WaitMode, deadline: Timestamp) -> Result<QueueView, Failed> {
        let absent = Compare::create_revision(self.key.as_str(), CompareOp::Equal, 0);
        let free = Compare::create_revision(self.key_prefix.as_str(), CompareOp::Equal, 0).with_prefix();
        let condition = match mode {
            WaitMode::Queue => absent,
            WaitMode::OnlyIfFree => free,
        };
        let options = PutOptions::new().with_lease(self.lease);
        let put = TxnOp::put(self.key.as_str(), self.owner.as_str(), Some(options));
        // After the put, the two newest keys are ours and its predecessor.
        let newest = TxnOp::get(self.key_prefix.as_str(), Some(newest(2)));
        let own_key = TxnOp::get(self.key.as_str(), None);
        let first = TxnOp::get(self.key_prefix.as_str(), Some(oldest()));
        let txn = Txn::new().when([condition]).and_then([put, newest]).or_else([own_key, first]);
        self.key_requested.store(true, Ordering::Release);
        let response = self.members.send_until(deadline, move |mut etcd| {
            let txn = txn.clone();
            async move { etcd.txn(txn).await }
        });
        let response = response.await?;
        let view = self.parse_view(&response);
        self.revision.store(view.own_key.as_ref().map_or(0, KeyValue::create_revision), Ordering::Release);
        match view.own_key {
            // An earlier copy of the request created the key, so the predecessor has not been read yet.
            Some(_) if !response.succeeded() => self.read_queue(deadline).await,
            _ => Ok(view),
        }
    }

    /// Reads our key and its predecessor. The key's create revision must be known.
    async fn read_queue(&self, deadline: Timestamp) -> Result<QueueView, Failed> {
        let revision = self.revision.load(Ordering::Acquire);
        let predecessor = newest(1).with_max_create_revision(revision - 1);
        let predecessor = TxnOp::get(self.key_prefix.as_str(), Some(predecessor));
        let txn = Txn::new().and_then([TxnOp::get(self.key.as_str(), None), predecessor]);
        let response = self.members.send_until(deadline, move |mut etcd| {
            let txn = txn.clone();
            async move { etcd.txn(txn).await }
        });
        Ok(self.parse_view(&response.await?))
    }

    /// Separates our key from the other one that a transaction read.
    fn parse_view(&self, response: &TxnResponse) -> QueueView {
        let mut keys = keys(response);
        let own_key = keys.iter().position(|key| key.key() == self.key.as_bytes());
        let own_key = own_key.map(|index| keys.remove(index));
        QueueView { revision: revision(response), own_key, predecessor: keys.pop() }
    }

    /// Fails if waiting for the key before ours is futile: without a lease it never expires.
    fn check_predecessor(&self, view: &QueueView) -> Result<(), QueueError> {
        let Some(stray) = view.predecessor.as_ref().filter(|key| key.lease() == 0) else { return Ok(()) };
        let key = String::from_utf8_lossy(stray.key());
        let why = format!("{key:?} has no lease, and blocks the lock until it is deleted");
        Err(QueueError::Failed(self.members.report_for_all(NodeError::NotALock(why))))
    }

    /// Fails with [`QueueError::Gone`] if the key no longer exists. The read is linearizable.
    async fn check_key_exists(&self, deadline: Timestamp, patience: Duration) -> Result<(), QueueError> {
        let read = self.members.send_patiently(deadline, patience, |mut etcd| async move {
            etcd.get(self.key.as_str(), None).await
        });
        let read = read.await.map_err(failed)?;
        let revision = self.revision.load(Ordering::Acquire);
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
    async fn wait_for_change(&self, after: i64, other: Option<&[u8]>) {
        let Ok(Ok(mut stream)) =
            tokio::time::timeout(self.members.node_timeout(), self.watch(after, other)).await
        else {
            return tokio::time::sleep(self.retry_delay()).await;
        };
        while let Ok(Some(message)) = stream.message().await {
            if message.canceled() || !message.events().is_empty() {
                return;
            }
        }
        // The stream is broken. The pause prevents a busy loop if the member breaks every stream at once.
        tokio::time::sleep(self.retry_delay() / 10).await;
    }

    fn retry_delay(&self) -> Duration {
        self.members.node_timeout().min(POLL_INTERVAL)
    }
}

impl Contender for EtcdContender {
    const SERVICE: &'static str = "etcd";
    const LIVENESS: Liveness = Liveness::Lease;

    async fn enter(&self, mode: WaitMode, limit: Duration) -> Result<Option<Enqueued>, QueueError> {
        let mut deadline = self.members.deadline(limit);
        let granted = match self.grant(deadline).await {
            // Retry here only without a time limit, because a caller that has one retries by itself.
            Err(_) if limit == Duration::MAX && self.members.reconnect().await => {
                deadline = self.members.deadline(limit);
                self.grant(deadline).await
            }
            granted => granted,
        };
        let granted = granted.map_err(failed)?;
        let view = self.enqueue(mode, deadline).await.map_err(failed)?;
        let Some(own_key) = &view.own_key else {
            return match mode {
                WaitMode::OnlyIfFree => {
                    // A lease without a key blocks no waiter. If revoking fails, it expires.
                    let _ = self.revoke(deadline).await;
                    self.check_predecessor(&view).map(|()| None)
                }
                WaitMode::Queue => Err(QueueError::Gone),
            };
        };
        self.check_predecessor(&view)?;
        let token = FencingToken::from_wire(u64::try_from(own_key.create_revision()).unwrap_or(0));
        let first = view.predecessor.is_none();
        *self.pending_view.lock() = Some(view);
        Ok(Some(Enqueued { token, granted, first }))
    }

    async fn wait_until_first(&self) -> Result<(), QueueError> {
        let mut pending_view = self.pending_view.lock().take();
        loop {
            let view = match pending_view.take() {
                Some(view) => view,
                None => self.read_queue(self.members.deadline(Duration::MAX)).await.map_err(failed)?,
            };
            self.check_predecessor(&view)?;
            let predecessor = match (view.own_key, view.predecessor) {
                (None, _) => return Err(QueueError::Gone),
                (Some(_), None) => return Ok(()),
                (Some(_), Some(predecessor)) => predecessor,
            };
            let mut change = pin!(self.wait_for_change(view.revision, Some(predecessor.key())));
            while tokio::time::timeout(POLL_INTERVAL, &mut change).await.is_err() {
                let current = self.read_queue(self.members.deadline(Duration::MAX)).await.map_err(failed)?;
                let current_predecessor = current.predecessor.as_ref().map(KeyValue::create_revision);
                if current.own_key.is_none() || current_predecessor != Some(predecessor.create_revision()) {
                    pending_view = Some(current);
                    break;
                }
            }
        }
    }

    async fn write_label(&self, label: &Label) {
        let revision = self.revision.load(Ordering::Acquire);
        let own_key = Compare::create_revision(self.key.as_str(), CompareOp::Equal, revision);
        let options = PutOptions::new().with_lease(self.lease);
        let put = TxnOp::put(self.key.as_str(), names::labeled_value(&self.owner, label), Some(options));
        let txn = Txn::new().when([own_key]).and_then([put]);
        let response = self.members.send(move |mut etcd| {
            let txn = txn.clone();
            async move { etcd.txn(txn).await }
        });
        if let Err(failed) = response.await {
            tracing::debug!(nodes = %failed.report(), "no label");
        }
    }

    /// Sends a keep-alive, and checks that the key exists. An etcd lease survives the deletion of its key, so
    /// a keep-alive alone does not show that the lock is held.
    async fn renew(&self, limit: Duration) -> Result<(), QueueError> {
        let deadline = self.members.deadline(limit);
        let patience = reply_limit(self.ttl).min(limit);
        let alive =
            async { keep_alive(&self.members, self.lease, deadline, patience).await.map_err(gone_or_failed) };
        try_join(alive, self.check_key_exists(deadline, patience)).await.map(drop)
    }

    async fn wait_until_gone(&self) {
        loop {
            match self.read_queue(self.members.deadline(Duration::MAX)).await {
                Ok(view) if view.own_key.is_none() => return,
                Ok(view) => {
                    // A watch on a partitioned member stays open and silent.
                    let _ =
                        tokio::time::timeout(POLL_INTERVAL, self.wait_for_change(view.revision, None)).await;
                }
                // A failed read does not show that the key is gone.
                Err(_) => tokio::time::sleep(self.retry_delay()).await,
            }
        }
    }

    async fn leave(&self) -> Result<bool, QueueError> {
        if !self.key_requested.load(Ordering::Acquire) {
            // At most a lease exists. It blocks no waiter, and `clean_up` revokes it.
            return Ok(false);
        }
        // Comparing the create revision keeps a repeated or late request from deleting a newer key. If the
        // revision never reached us (0), revoking the lease removes the key instead.
        let revision = self.revision.load(Ordering::Acquire);
        let own_key = Compare::create_revision(self.key.as_str(), CompareOp::Equal, revision);
        let txn = Txn::new().when([own_key]).and_then([TxnOp::delete(self.key.as_str(), None)]);
        if revision != 0 {
            let response = self.members.remove(move |mut etcd| {
                let txn = txn.clone();
                async move { Ok(etcd.txn(txn).await?.succeeded()) }
            });
            return response.await.map_err(failed);
        }
        match self.revoke(self.members.deadline(Duration::MAX)).await {
            Ok(()) => Ok(false),
            Err(failed) if failed.is_not_found() => Ok(false),
            Err(failed) => Err(QueueError::Failed(failed.report())),
        }
    }

    async fn clean_up(&self) {
        let _ = self.revoke(self.members.deadline(Duration::MAX)).await;
    }
}

impl EtcdContender {
    async fn revoke(&self, deadline: Timestamp) -> Result<(), Failed> {
        let lease = self.lease;
        let revoked =
            self.members.send_until(deadline, move |mut etcd| async move { etcd.lease_revoke(lease).await });
        revoked.await.map(drop)
    }
}

/// Sends one keep-alive, and waits for its confirmation.
pub(super) async fn keep_alive(
    members: &Members,
    lease: i64,
    deadline: Timestamp,
    patience: Duration,
) -> Result<(), Failed> {
    // Each call uses a new stream, so the reply cannot belong to an earlier keep-alive.
    members
        .send_patiently(deadline, patience, move |mut etcd| async move { etcd.lease_keep_alive(lease).await })
        .await
        .map(drop)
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
fn revision(response: &TxnResponse) -> i64 {
    response.header().map_or(0, |header| header.revision())
}

/// All keys that a transaction read, in the order of its operations.
fn keys(response: &TxnResponse) -> Vec<KeyValue> {
    let read = response.op_responses().into_iter().filter_map(|operation| match operation {
        TxnOpResponse::Get(mut list) => Some(list.take_kvs()),
        _ => None,
    });
    read.flatten().collect()
}

fn lease_already_exists(error: &etcd_client::Error) -> bool {
    matches!(error, etcd_client::Error::GRpcStatus(status) if status.message().contains("lease already exists"))
}

fn failed(failed: Failed) -> QueueError {
    QueueError::Failed(failed.report())
}

/// "Not found" means that the lease has ended, and the key with it.
fn gone_or_failed(failed: Failed) -> QueueError {
    if failed.is_not_found() { QueueError::Gone } else { QueueError::Failed(failed.report()) }
}
