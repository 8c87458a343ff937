//! Services that refuse: told at once, as what it is, by the one who said it. No waiting helps.

use redfence::DistributedLock;
use redfence::lock::LockBuilder;
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::lock::report::{NodeAnswer, NodeError};

use crate::backends::service::{Kind, NAME, NEVER, SOON, TTL, acquire, measured, ms, on_both, release, soon};
use crate::backends::support::{Certificates, EtcdCluster, Live, ZooKeeperEnsemble};

pub(crate) fn tests() -> Vec<Live> {
    on_both![who_may_not_is_told_at_once_and_why, encryption_is_there_or_refused_and_never_left_out]
}

/// What a lock on this back end says that nobody may have, although it would wait.
async fn refusal(builder: LockBuilder, kind: Kind, what: &str) -> (AcquireError, NodeError) {
    let locks = builder.ttl(TTL).node_timeout(NEVER).build().expect("a lock");
    let error = soon(locks.acquire(NAME)).await.map(drop).expect_err("nobody may");
    measured(what, kind, "told", error.to_string());
    assert!(matches!(error, AcquireError::Unusable { .. }) && !error.is_retryable(), "{what}: {error}");
    let said = error.report().expect("a report").iter().find_map(|report| match &report.answer {
        NodeAnswer::Failed(error) => Some(error.clone()),
        _ => None,
    });
    let said = said.expect("somebody said it");
    (error, said)
}

async fn who_may_not_is_told_at_once_and_why(kind: Kind) {
    match kind {
        Kind::Postgres | Kind::PgBouncer => unreachable!("tests/postgres has these cases"),
        Kind::Etcd => etcd_users().await,
        Kind::ZooKeeper => {
            znodes_of_others().await;
            let server = ZooKeeperEnsemble::requiring_sasl();
            let builder = DistributedLock::builder().zookeeper(server.connect_string());
            let (error, said) = refusal(builder, kind, "SASL required").await;
            assert!(matches!(said, NodeError::Unsupported(_)), "{error}");
            assert!(error.to_string().contains("SASL"), "{error}");
        }
    }
}

async fn etcd_users() {
    let etcd = EtcdCluster::start(1);
    let url = etcd.urls().remove(0);
    let host = url.trim_start_matches("http://").to_owned();
    let as_user = |user: &str| {
        DistributedLock::builder().etcd([format!("http://{user}{host}")]).ttl(TTL).node_timeout(SOON)
    };

    let (error, said) = refusal(as_user("root:secret@"), Kind::Etcd, "a user where none is known").await;
    assert!(matches!(said, NodeError::Unsupported(_)), "{error}");

    let mut admin = etcd_client::Client::connect([&url], None).await.expect("a client");
    admin.user_add("root", "right", None).await.expect("a user");
    admin.user_grant_role("root", "root").await.expect("a role");
    admin.user_add("guest", "right", None).await.expect("a user");
    admin.auth_enable().await.expect("on");
    for user in ["root:wrong@", "nobody:right@", ""] {
        let (error, said) = refusal(as_user(user), Kind::Etcd, &format!("{user:?}")).await;
        assert!(matches!(said, NodeError::Authentication(_)), "{user:?}: {error}");
        let text = error.to_string();
        assert!(text.contains(&host) && !text.contains("wrong") && !text.contains("right"), "{text}");
    }
    let (error, said) = refusal(as_user("guest:right@"), Kind::Etcd, "no permission").await;
    assert!(matches!(said, NodeError::Denied(_)), "{error}");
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

async fn znodes_of_others() {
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
    let (error, said) = refusal(builder, Kind::ZooKeeper, "no permission").await;
    assert!(matches!(said, NodeError::Denied(_)), "{error}");
    assert!(error.to_string().contains("/redfence/invoices"), "which znode: {error}");
}

async fn encryption_is_there_or_refused_and_never_left_out(kind: Kind) {
    if kind == Kind::ZooKeeper {
        for connect in ["tls://a:2281", "tcp+tls://a:2281,b:2281"] {
            let error = DistributedLock::builder().zookeeper(connect).build().map(drop).expect_err("no TLS");
            assert!(error.to_string().contains("TLS"), "{connect:?}: {error}");
        }
        let given = DistributedLock::builder().zookeeper("a").tls_authority("x").build().map(drop);
        assert!(matches!(given, Err(ConfigError::Unsupported { .. })), "{given:?}");
        return;
    }
    let folder = tempfile::tempdir().expect("a folder");
    let read = |file| std::fs::read(file).expect("a file");
    let ours = Certificates::create(folder.path());
    let (authority, certificate, key) = (read(&ours.authority), read(&ours.certificate), read(&ours.key));
    let etcd = EtcdCluster::encrypted(&ours);
    let at = |url: String| DistributedLock::builder().etcd([url]).node_timeout(SOON);
    let url = || etcd.urls().remove(0);
    let identified = |builder: LockBuilder| builder.tls_identity(certificate.clone(), key.clone());

    let locks = identified(at(url()).tls_authority(authority.clone())).build().expect("a lock");
    release(acquire(&locks).await).await;

    let elsewhere = tempfile::tempdir().expect("a folder");
    let others = read(&Certificates::create(elsewhere.path()).authority);
    let wrong = [
        ("the system's authorities", identified(at(url()))),
        ("another authority", identified(at(url()).tls_authority(others))),
        ("no certificate", at(url()).tls_authority(authority.clone())),
    ];
    for (what, builder) in wrong {
        let (error, said) = refusal(builder, kind, what).await;
        assert!(matches!(said, NodeError::Tls(_)), "{what}: {error}");
    }
    // Who hangs up may be down, so it is worth another try; but never without TLS.
    let plain = EtcdCluster::start(1);
    for url in [plain.urls().remove(0).replace("http:", "https:"), url().replace("https:", "http:")] {
        let locks = at(url.clone()).build().expect("a lock");
        let error =
            locks.acquire_timeout(NAME, ms(1_000)).await.map(drop).expect_err("one of two speaks TLS");
        measured("one of two speaks TLS", kind, "told", error.to_string());
        // The last attempt had no time to learn anything.
        let text = error.to_string();
        assert!(text.contains(&url) && !text.contains("timed out after"), "{text}");
    }
    let garbage = at(url()).tls_authority("no certificate").build().map(drop);
    assert!(matches!(garbage, Err(ConfigError::BadEndpoint { .. })), "{garbage:?}");
}
