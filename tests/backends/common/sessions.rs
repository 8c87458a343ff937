//! Connecting: ZooKeeper's sessions and chroot, and etcd's users.

use redfence::DistributedLock;
use redfence::lock::error::AcquireError;
use zookeeper_client::{Acls, Client, CreateMode};

use crate::backends::service::ServiceKind::{self, Etcd, ZooKeeper};
use crate::backends::service::{NAME, Service, TTL, acquire, ms, release};
use crate::backends::support::{EtcdCluster, MAX_SESSION, SHORT_DEADLINE, ZooKeeperEnsemble, live};

#[live(multi_thread, on = [ZooKeeper])]
#[ignore = "long"]
async fn many_ttls_share_few_sessions(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    // These TTLs round up to session timeouts of 40 s, 60 s and more. The server caps the last kind at 60 s.
    let ttls = (1..=70).map(|step| ms(30_000 + step)).chain((1..=30).map(|step| MAX_SESSION * step));
    let mut guards = Vec::new();
    for (index, ttl) in ttls.enumerate() {
        let guard =
            locks.lock(format!("n{index}")).ttl(ttl).timeout(SHORT_DEADLINE).acquire().await.expect("free");
        let granted = ttl.min(MAX_SESSION);
        assert!(guard.remaining() <= granted * 2 / 3, "{:?} of {ttl:?}", guard.remaining());
        guard.extend(granted).await.expect("the TTL was granted");
        guards.push(guard);
    }
    let admin = admin(&service.addresses()[0]).await;
    let mut sessions = std::collections::BTreeSet::new();
    for guard in &guards {
        let folder = format!("/redfence/{}", guard.resource());
        let znode = admin.list_children(&folder).await.expect("a queue").remove(0);
        sessions
            .insert(admin.get_data(&format!("{folder}/{znode}")).await.expect("a znode").1.ephemeral_owner);
    }
    assert_eq!(sessions.len(), 3, "requested with 40 s, 60 s and more");
}

async fn admin(connect: &str) -> Client {
    Client::connector().with_session_timeout(TTL).connect(connect).await.expect("a client")
}

#[live(multi_thread, on = [ZooKeeper])]
#[ignore = "long"]
async fn a_chroot_is_created_only_if_a_lock_needs_it(kind: ServiceKind) {
    let server = ZooKeeperEnsemble::start(1);
    let admin = admin(&server.connect_string()).await;
    let client_under =
        |chroot: &str| kind.builder(&[server.connect_string() + chroot]).build().expect("a lock");
    let locks = client_under("/new/nested");
    assert!(locks.list().await.failed.is_empty() && locks.inspect(NAME).await.expect("a name").is_ready());
    assert_eq!(admin.check_stat("/new").await, Ok(None));
    let guard = locks.try_acquire(NAME).await.expect("free");
    assert_eq!(admin.list_children(&format!("/new/nested/redfence/{NAME}")).await.expect("a queue").len(), 1);
    release(guard).await;

    admin.mkdir("/team", &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.expect("a znode");
    admin.set_acl("/", &Acls::anyone_read(), None).await.expect("a read-only root");
    release(acquire(&client_under("/team")).await).await;
    let denied =
        client_under("/missing").acquire_timeout(NAME, SHORT_DEADLINE).await.map(drop).expect_err("no right");
    assert!(
        matches!(denied, AcquireError::Unusable { .. }) && denied.to_string().contains("/missing"),
        "{denied}"
    );
}

#[live(multi_thread, on = [Etcd])]
async fn one_encoded_password_serves_all_members(_: ServiceKind) {
    let (etcd, unused_port) = (EtcdCluster::start(1), crate::backends::support::Port::reserve());
    let mut admin = etcd_client::Client::connect(etcd.urls(), None).await.expect("a client");
    admin.user_add("root", "a,b@c%", None).await.expect("a user");
    admin.user_grant_role("root", "root").await.expect("a role");
    admin.auth_enable().await.expect("enabled");
    let client_with_first_scheme = |scheme: &str| {
        let first = format!("{scheme}://root:a%2Cb%40c%25@{}", unused_port.addr());
        DistributedLock::builder()
            .etcd([first, etcd.urls().remove(0)])
            .node_timeout(SHORT_DEADLINE)
            .build()
            .expect("a lock")
    };
    release(acquire(&client_with_first_scheme("http")).await).await;
    // A password given for a TLS member is not sent to a plaintext member.
    let refused = client_with_first_scheme("https").try_acquire(NAME).await.map(drop).expect_err("no user");
    assert!(refused.to_string().contains("user name is empty"), "{refused}");
}

#[live(multi_thread, on = [ZooKeeper])]
async fn a_session_holds_no_more_paths_than_zookeeper_can_log(kind: ServiceKind) {
    let service = Service::start(kind, 1);
    let locks = service.locks();
    // Each space takes three bytes of a path.
    let acquire =
        async |number: usize| locks.lock(format!("{number}{}x", " ".repeat(1_000))).try_acquire().await;
    let mut guards = Vec::new();
    let refusal = loop {
        assert!(guards.len() < 700, "2 MiB of paths were accepted");
        match acquire(guards.len()).await {
            Ok(guard) => guards.push(guard),
            Err(error) => break error,
        }
    };
    assert!(!refusal.is_retryable() && format!("{refusal:?}").contains("1 MiB"), "{refusal:?}");
    assert!(guards.len() > 300, "{}", guards.len());
    guards.pop().expect("a guard").release().await;
    release(acquire(guards.len()).await.expect("a release has made room")).await;
}
