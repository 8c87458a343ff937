//! Authentication, permission and TLS errors are permanent: they are reported at once, with their cause.

use std::assert_matches;

use redfence::DistributedLock;
use redfence::lock::LockBuilder;
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::lock::report::{NodeAnswer, NodeError};

use crate::backends::service::ServiceKind::{self, Etcd, ZooKeeper};
use crate::backends::service::{
    FOREVER, NAME, TTL, acquire, ms, print_measurement, release, within_deadline,
};
use crate::backends::support::{Certificates, EtcdCluster, SHORT_DEADLINE, ZooKeeperEnsemble, live};

/// Expects an acquisition without a timeout to fail permanently. Returns its error, and the first node error
/// in its report.
async fn permanent_error(builder: LockBuilder, kind: ServiceKind, case: &str) -> (AcquireError, NodeError) {
    let locks = builder.ttl(TTL).node_timeout(FOREVER).build().expect("a lock");
    let error = within_deadline(locks.acquire(NAME)).await.map(drop).expect_err("access is denied");
    print_measurement(case, kind, "told", error.to_string());
    assert!(matches!(error, AcquireError::Unusable { .. }) && !error.is_retryable(), "{case}: {error}");
    let node_error = error.report().expect("a report").iter().find_map(|report| match &report.answer {
        NodeAnswer::Failed(error) => Some(error.clone()),
        _ => None,
    });
    let node_error = node_error.expect("a node error");
    (error, node_error)
}

#[live(multi_thread, on = [Etcd], long_on = [ZooKeeper])]
async fn access_errors_are_reported_at_once_with_their_cause(kind: ServiceKind) {
    match kind {
        ServiceKind::Postgres | ServiceKind::PgBouncer => {
            unreachable!("tests/backends/postgres has these cases")
        }
        Etcd => check_etcd_users().await,
        ZooKeeper => {
            check_read_only_znode().await;
            let server = ZooKeeperEnsemble::requiring_sasl();
            let builder = DistributedLock::builder().zookeeper(server.connect_string());
            let (error, node_error) = permanent_error(builder, kind, "SASL required").await;
            assert_matches!(node_error, NodeError::Unsupported(_), "{error}");
            assert!(error.to_string().contains("SASL"), "{error}");
        }
    }
}

async fn check_etcd_users() {
    let etcd = EtcdCluster::start(1);
    let url = etcd.urls().remove(0);
    let host = url.trim_start_matches("http://").to_owned();
    let as_user = |user: &str| {
        DistributedLock::builder()
            .etcd([format!("http://{user}{host}")])
            .ttl(TTL)
            .node_timeout(SHORT_DEADLINE)
    };

    let (error, node_error) =
        permanent_error(as_user("root:secret@"), Etcd, "a user where none is known").await;
    assert_matches!(node_error, NodeError::Unsupported(_), "{error}");

    let mut admin = etcd_client::Client::connect([&url], None).await.expect("a client");
    admin.user_add("root", "right", None).await.expect("a user");
    admin.user_grant_role("root", "root").await.expect("a role");
    admin.user_add("guest", "right", None).await.expect("a user");
    admin.auth_enable().await.expect("on");
    for user in ["root:wrong@", "nobody:right@", ""] {
        let (error, node_error) = permanent_error(as_user(user), Etcd, &format!("{user:?}")).await;
        assert_matches!(node_error, NodeError::Authentication(_), "{user:?}: {error}");
        let text = error.to_string();
        assert!(text.contains(&host) && !text.contains("wrong") && !text.contains("right"), "{text}");
    }
    let (error, node_error) = permanent_error(as_user("guest:right@"), Etcd, "no permission").await;
    assert_matches!(node_error, NodeError::Denied(_), "{error}");
    let locks = as_user("root:right@").build().expect("a lock");
    release(acquire(&locks).await).await;
    let encoded = as_user("r%6Fot:%72ight@").build().expect("a lock");
    release(acquire(&encoded).await).await;

    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "right").expect("written");
    let provider = redfence::credentials::CredentialsFile::open(file.path()).expect("valid");
    let rotating = as_user("root@").credentials(std::sync::Arc::new(provider));
    let rotating = rotating.build().expect("a lock");
    release(acquire(&rotating).await).await;
    let as_root = etcd_client::ConnectOptions::new().with_user("root", "right");
    let mut admin = etcd_client::Client::connect([&url], Some(as_root)).await.expect("a client");
    admin.user_change_password("root", "rotated").await.expect("changed");
    std::fs::write(&file, "rotated").expect("written");
    release(acquire(&rotating).await).await;
}

async fn check_read_only_znode() {
    use zookeeper_client::{Acls, Client, CreateMode};
    let ensemble = ZooKeeperEnsemble::start(1);
    let client = Client::connector()
        .with_session_timeout(TTL)
        .connect(&ensemble.connect_string())
        .await
        .expect("a client");
    let read_only = CreateMode::Persistent.with_acls(Acls::anyone_read());
    client.create("/redfence", b"", &read_only).await.expect("a znode");
    let builder = DistributedLock::builder().zookeeper(ensemble.connect_string());
    let (error, node_error) = permanent_error(builder, ZooKeeper, "no permission").await;
    assert_matches!(node_error, NodeError::Denied(_), "{error}");
    assert!(error.to_string().contains("/redfence/invoices"), "which znode: {error}");
}

#[live(multi_thread, on = [Etcd, ZooKeeper])]
async fn requested_tls_is_used_or_refused_but_never_skipped(kind: ServiceKind) {
    if kind == ZooKeeper {
        for connect in ["tls://a:2281", "tcp+tls://a:2281,b:2281"] {
            let error = DistributedLock::builder().zookeeper(connect).build().map(drop).expect_err("no TLS");
            assert!(error.to_string().contains("TLS"), "{connect:?}: {error}");
        }
        let result = DistributedLock::builder().zookeeper("a").tls_authority("x").build().map(drop);
        assert_matches!(result, Err(ConfigError::Unsupported { .. }));
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let read = |file| std::fs::read(file).expect("a file");
    let certificates = Certificates::create(folder.path());
    let (authority, certificate, key) =
        (read(&certificates.authority), read(&certificates.certificate), read(&certificates.key));
    let etcd = EtcdCluster::encrypted(&certificates);
    let builder_for = |url: String| DistributedLock::builder().etcd([url]).node_timeout(SHORT_DEADLINE);
    let url = || etcd.urls().remove(0);
    let with_identity = |builder: LockBuilder| builder.tls_identity(certificate.clone(), key.clone());

    let locks = with_identity(builder_for(url()).tls_authority(authority.clone())).build().expect("a lock");
    release(acquire(&locks).await).await;

    let other_folder = tempfile::tempdir().expect("a folder");
    let other_authority = read(&Certificates::create(other_folder.path()).authority);
    let wrong = [
        ("the system's authorities", with_identity(builder_for(url()))),
        ("another authority", with_identity(builder_for(url()).tls_authority(other_authority))),
        ("no certificate", builder_for(url()).tls_authority(authority.clone())),
    ];
    for (case, builder) in wrong {
        let (error, node_error) = permanent_error(builder, kind, case).await;
        assert_matches!(node_error, NodeError::Tls(_), "{case}: {error}");
    }
    // A server that closes the connection may be down, so the client retries. It never drops TLS to do so.
    let plain = EtcdCluster::start(1);
    for url in [plain.urls().remove(0).replace("http:", "https:"), url().replace("https:", "http:")] {
        let locks = builder_for(url.clone()).build().expect("a lock");
        let error =
            locks.acquire_timeout(NAME, ms(1_000)).await.map(drop).expect_err("one of two speaks TLS");
        print_measurement("one of two speaks TLS", kind, "told", error.to_string());
        // The error must keep the cause, although the last attempt merely ran out of time.
        let text = error.to_string();
        assert!(text.contains(&url) && !text.contains("timed out after"), "{text}");
    }
    let garbage = builder_for(url()).tls_authority("no certificate").build().map(drop);
    assert_matches!(garbage, Err(ConfigError::BadEndpoint { .. }));
}
