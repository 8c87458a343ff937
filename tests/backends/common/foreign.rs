//! Keys and znodes that other programs create or delete under the lock's path.

use std::assert_matches;

use etcd_client::{DeleteOptions, PutOptions, Txn, TxnOp};
use redfence::lock::error::{AcquireError, ExtendError};
use redfence::lock::{LockState, LostReason, Overview};
use zookeeper_client::{Acls, CreateMode};

use crate::backends::service::ServiceKind::{self, Etcd, ZooKeeper};
use crate::backends::service::{NAME, Service, TTL, acquire, release};
use crate::backends::support::{SHORT_DEADLINE, live};

/// A foreign entry, and the client that created it.
enum ForeignEntry {
    Key(Box<etcd_client::Client>),
    Znode(zookeeper_client::Client),
}

async fn etcd(service: &Service) -> etcd_client::Client {
    etcd_client::Client::connect(service.addresses(), None).await.expect("a client")
}

impl ForeignEntry {
    /// Appends an entry to the queue, and returns its path.
    async fn create(service: &Service, expires: bool) -> (Self, String) {
        if service.kind() == Etcd {
            let (mut client, path) = (etcd(service).await, format!("redfence/{NAME}/other"));
            let lease = if expires { client.lease_grant(600, None).await.expect("a lease").id() } else { 0 };
            client.put(path.as_str(), "", Some(PutOptions::new().with_lease(lease))).await.expect("a key");
            return (Self::Key(Box::new(client)), path);
        }
        let connector = zookeeper_client::Client::connector().with_session_timeout(TTL);
        let client = connector.connect(&service.addresses()[0]).await.expect("a client");
        let (folder, open) =
            (format!("/redfence/{NAME}"), |mode: CreateMode| mode.with_acls(Acls::anyone_all()));
        client.mkdir(&folder, &open(CreateMode::Persistent)).await.expect("a folder");
        let mode = if expires { CreateMode::EphemeralSequential } else { CreateMode::PersistentSequential };
        // Named as by Curator's `InterProcessMutex`.
        let prefix = format!("{folder}/_c_0f8fad5b-d9cb-469f-a165-70867728950e-lock-");
        let (_, sequence) = client.create(&prefix, b"", &open(mode)).await.expect("a znode");
        (Self::Znode(client), format!("{prefix}{sequence}"))
    }

    async fn delete(self, path: &str) {
        match self {
            Self::Key(mut client) => drop(client.delete(path, None).await.expect("deleted")),
            Self::Znode(client) => client.delete(path, None).await.expect("deleted"),
        }
    }
}

#[live(multi_thread, on = [Etcd], long_on = [ZooKeeper])]
async fn an_entry_that_never_expires_is_named_in_the_error(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let (holder, locks) = (service.locks(), service.locks());
    let guard = acquire(&holder).await;
    let (entry, path) = ForeignEntry::create(&service, false).await;
    let assert_names_entry =
        |error: AcquireError| assert!(!error.is_retryable() && error.to_string().contains(&path), "{error}");
    // While the lock is held, a single attempt sees only contention. A waiter would be stuck behind the
    // foreign entry forever, so it gets the permanent error.
    assert_matches!(locks.try_acquire(NAME).await, Err(AcquireError::Contended { .. }));
    assert_names_entry(locks.acquire_timeout(NAME, SHORT_DEADLINE).await.map(drop).expect_err("blocked"));
    release(guard).await;
    assert!(locks.drain(SHORT_DEADLINE).await);

    assert_names_entry(locks.try_acquire(NAME).await.map(drop).expect_err("blocked"));
    assert_names_entry(locks.acquire_timeout(NAME, SHORT_DEADLINE).await.map(drop).expect_err("blocked"));
    assert_eq!(locks.list().await.locks[NAME].holder.as_ref(), Some(&path));
    let broken = locks.admin().break_lock(NAME, "stuck").await.expect("a name");
    assert_eq!((broken.former.holder.as_ref(), broken.token), (Some(&path), None));
    assert_names_entry(broken.next.expect("it was not freed"));

    entry.delete(&path).await;
    release(acquire(&locks).await).await;
}

#[live(multi_thread, on = [Etcd], long_on = [ZooKeeper])]
async fn another_clients_entry_is_waited_for(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    let (entry, path) = ForeignEntry::create(&service, true).await;
    let overview = Overview::of(&locks.inspect(NAME).await.expect("a name"), locks.quorum());
    assert_eq!((overview.state, overview.holder.as_ref()), (LockState::Held, Some(&path)));
    assert_matches!(locks.try_acquire(NAME).await, Err(AcquireError::Contended { .. }));
    let delete = async {
        service.wait_for_entries(NAME, 2).await;
        entry.delete(&path).await;
    };
    release(tokio::join!(acquire(&locks), delete).0).await;
}

/// The watch starts 100 ms after the acquisition, so the extension normally detects the deletion first.
#[live(multi_thread, on = [Etcd])]
async fn an_extension_fails_if_the_key_was_deleted(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let (locks, mut admin) = (service.locks(), etcd(&service).await);
    for _ in 0..5 {
        let guard = acquire(&locks).await;
        let deleted = admin.delete("redfence/", Some(DeleteOptions::new().with_prefix())).await;
        assert_eq!(deleted.expect("a reply").deleted(), 1);
        assert_eq!(guard.extend(TTL).await, Err(ExtendError::Lost(LostReason::QuorumGone)));
    }
}

#[live(multi_thread, on = [Etcd])]
#[ignore = "long"]
async fn a_list_may_exceed_one_response(kind: ServiceKind) {
    // Two entries each, 6 MB in all. A gRPC response may have 4 MiB.
    const LOCKS: usize = 3_000;
    let service = Service::start(kind, 1);
    let mut admin = etcd(&service).await;
    let lease = admin.lease_grant(600, None).await.expect("a lease").id();
    let name = |lock: usize| format!("{lock:01000}");
    let (holder, waiter) = ("a".repeat(32), "b".repeat(32));
    // The holder's key sorts last, and the first key shifts the pages so that they split some queues.
    admin.put("redfence/0", "in no queue", None).await.expect("a key");
    for (entry, owner) in [("2", &holder), ("1", &waiter)] {
        let put = |lock| {
            let key = format!("redfence/{}/{entry}", name(lock));
            TxnOp::put(key, owner.as_str(), Some(PutOptions::new().with_lease(lease)))
        };
        for batch in (0..LOCKS).map(put).collect::<Vec<_>>().chunks(100) {
            admin.txn(Txn::new().and_then(batch)).await.expect("keys");
        }
    }
    let listing = service.locks().list().await;
    assert!(listing.failed.is_empty(), "{:?}", listing.failed);
    assert!(listing.locks.keys().cloned().eq((0..LOCKS).map(name)), "{} locks", listing.locks.len());
    assert!(listing.locks.values().all(|lock| lock.holder.as_ref() == Some(&holder)));
}
