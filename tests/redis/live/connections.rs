//! Ways to reach a node: unix sockets, users, TLS.

use std::assert_matches;

use redfence::lock::ReleaseOutcome;
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::lock::report::{NodeAnswer, NodeError};
use redfence::{DistributedLock, LockBuilder};

use crate::live::setup::{LONG_TTL, NAME, builder};
use crate::live::support::{Cluster, DEADLINE, Options, RedisServer, SHORT_DEADLINE, eventually, live};

/// Acquires, extends, wakes a waiter and releases, which covers each kind of traffic on a connection.
async fn assert_lock_works(locks: &DistributedLock, nodes: &Cluster) {
    let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    let owner = guard.owner().to_string();
    eventually(SHORT_DEADLINE, || nodes.count_with(NAME, &owner) == nodes.len()).await;
    guard.extend(LONG_TTL).await.expect("held");
    let waiter = locks.clone();
    let waiting = tokio::spawn(async move { waiter.acquire_timeout(NAME, DEADLINE).await });
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
    waiting.await.expect("no panic").expect("free now").release().await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    assert!(!nodes.exists_anywhere(NAME));
}

#[live]
async fn unix_sockets_reach_the_nodes() {
    let nodes = Cluster::with(3, &Options::new().unix_socket());
    let urls: Vec<_> = nodes.iter().map(RedisServer::unix_url).collect();
    assert_lock_works(&builder(urls.clone()).build().expect("a lock"), &nodes).await;
    let short = urls.iter().map(|url| url.replace("redis+unix://", "unix://"));
    assert_lock_works(&builder(short).build().expect("a lock"), &nodes).await;
    let duplicate = builder([urls[0].clone(), urls[1].clone(), urls[0].clone()]).build();
    assert_matches!(duplicate, Err(ConfigError::DuplicateNode { first: 1, second: 3, .. }));
}

#[live]
async fn users_with_passwords_reach_the_nodes() {
    // Minimal rights, and a password that needs percent-encoding in a URL.
    let rights = "+hello +client +evalsha +eval +get +set +del +pttl +pexpire +exists +type +hmget +hset +hdel +info +subscribe +unsubscribe +publish";
    let rules = format!("app on >p@ss:w/rd ~{NAME} ~redfence:* resetchannels &redfence:released:* {rights}");
    let nodes = Cluster::with(3, &Options::new().password("the-default-user").user(&rules));
    let locks =
        builder(nodes.iter().map(|node| node.url_as("app", "p%40ss%3Aw%2Frd"))).build().expect("a lock");
    assert_lock_works(&locks, &nodes).await;
    assert!(locks.addresses().iter().all(|address| !address.contains("p@ss")));
}

fn authorities(nodes: &Cluster) -> Vec<u8> {
    let read = |node: &RedisServer| std::fs::read(&node.certificates().authority).expect("a file");
    nodes.iter().flat_map(read).collect()
}

fn tls(nodes: &Cluster) -> LockBuilder {
    builder(nodes.iter().map(RedisServer::tls_url)).allow_weak_quorum(true)
}

#[live]
async fn tls_reaches_nodes_whose_authority_is_trusted() {
    let nodes = Cluster::with(3, &Options::new().tls());
    assert_lock_works(&tls(&nodes).tls_authority(authorities(&nodes)).build().expect("a lock"), &nodes).await;

    let one_authority = std::fs::read(&nodes[0].certificates().authority).expect("a file");
    for distrusting in [tls(&nodes), tls(&nodes).tls_authority(one_authority)] {
        let locks = distrusting.build().expect("a lock");
        let error = locks.try_acquire(NAME).await.expect_err("an unknown authority");
        let AcquireError::Unusable { report, .. } = &error else { panic!("{error}") };
        let refused = report.count(|answer| match answer {
            NodeAnswer::Failed(NodeError::Tls(reason)) => reason.contains("certificate"),
            _ => false,
        });
        assert!(refused >= 2, "{error}");
    }
    let bad = tls(&nodes).tls_authority("-----BEGIN CERTIFICATE-----\nnot base64\n").build();
    assert_matches!(bad, Err(ConfigError::BadNode { .. }));
    let plain = builder(nodes.urls()).tls_authority(authorities(&nodes)).build();
    assert_matches!(plain, Err(ConfigError::PlainNode { .. }));
}

#[live]
async fn tls_shows_a_certificate_to_nodes_that_ask_for_one() {
    let nodes = Cluster::with(1, &Options::new().tls());
    nodes[0].ask::<()>(&["CONFIG", "SET", "tls-auth-clients", "yes"]);
    let trusting = || tls(&nodes).tls_authority(authorities(&nodes));
    let error = trusting().build().expect("a lock").try_acquire(NAME).await.expect_err("no certificate");
    assert!(
        matches!(error, AcquireError::Unusable { .. }) && error.to_string().contains("TLS failed"),
        "{error}"
    );

    let read = |path| std::fs::read(path).expect("a file");
    let certificates = nodes[0].certificates();
    let (certificate, key) = (read(&certificates.certificate), read(&certificates.key));
    let builder = trusting().tls_identity(certificate, key.clone());
    assert!(!format!("{builder:?}").contains("PRIVATE KEY"));
    assert_lock_works(&builder.build().expect("a lock"), &nodes).await;
    let bad = trusting().tls_identity("nothing", "nothing").build();
    assert_matches!(bad, Err(ConfigError::BadNode { .. }));
}
