//! Bad input gives a typed error with the offending values and a remedy, and changes nothing on the nodes.
//! Rule R14 of `proto/safety.md`.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::MAX_RESOURCE_BYTES;
use redfence::lock::error::{AcquireError, ConfigError, ExtendError};
use redfence::lock::report::{NodeAnswer, NodeError};
use redfence_proto::node::keys::NODE_RECORD;

use crate::live::setup::{LONG_TTL, NAME, builder, counter_field, locks, ms, warm_up};
use crate::live::support::{
    Cluster, DEADLINE, Options, Port, RedisServer, SHORT_DEADLINE, eventually, live, require_redis_7,
};

fn build_error<const N: usize>(urls: [&str; N]) -> ConfigError {
    DistributedLock::builder().nodes(urls).build().expect_err("it cannot work")
}

#[live]
fn invalid_node_lists_are_refused_before_any_request() {
    let [a, b] = ["redis://127.0.0.1:1", "redis://127.0.0.1:2"];
    assert_eq!(build_error([]), ConfigError::NoNodes);
    assert_matches!(build_error([a]), ConfigError::WeakQuorum { nodes: 1, spare: 0 });
    assert_matches!(build_error([a, b]), ConfigError::WeakQuorum { nodes: 2, spare: 0 });
    let many: Vec<_> = (1..=33).map(|port| format!("redis://127.0.0.1:{port}")).collect();
    let error = DistributedLock::builder().nodes(many).build().expect_err("too many");
    assert_matches!(error, ConfigError::TooManyNodes { given: 33, .. });

    for duplicate in [a, "redis://user:secret@127.0.0.1:1", "redis://127.0.0.1:1/3"] {
        let error = build_error([a, b, duplicate]);
        let expected = ConfigError::DuplicateNode { address: "127.0.0.1:1".into(), first: 1, second: 3 };
        assert_eq!(error, expected);
    }
    for bad in ["", "127.0.0.1:6379", "http://127.0.0.1:1", "redis://", "redis://127.0.0.1:port"] {
        let error = build_error([a, b, bad]);
        assert_matches!(error, ConfigError::BadNode { .. }, "{bad:?}: {error}");
        assert!(error.to_string().contains("redis://[user:password@]host:port"), "{error}");
    }
    let error = build_error([a, b, "redis//user:secret@host:1"]);
    assert!(!format!("{error} {error:?}").contains("secret"), "{error:?}");

    let error =
        DistributedLock::builder().nodes([a]).node_timeout(Duration::ZERO).allow_weak_quorum(true).build();
    assert_matches!(error.expect_err("no node timeout"), ConfigError::OutOfRange { .. });
}

#[live]
async fn invalid_arguments_are_refused_before_any_request() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    let refused = async |name: &str, ttl: Duration| match locks.lock(name).ttl(ttl).try_acquire().await {
        Err(AcquireError::Config(error)) => error,
        other => panic!("{name:?} with {ttl:?}: {other:?}"),
    };
    for ttl in [Duration::ZERO, Duration::from_micros(1_500), Duration::from_secs(40 * 86_400), Duration::MAX]
    {
        assert_eq!(refused(NAME, ttl).await, ConfigError::Ttl(ttl));
    }
    for ttl in [1, 2].map(ms) {
        let error = refused(NAME, ttl).await;
        let ConfigError::NoValidity { min, .. } = error else { panic!("{error}") };
        // The minimum TTL that the error suggests is accepted.
        builder(nodes.urls()).ttl(min).build().expect("the smallest that would do");
        assert!(error.to_string().contains(&format!("{ttl:?}")), "{error}");
    }
    assert_eq!(refused("", LONG_TTL).await, ConfigError::EmptyResource);
    let long = "x".repeat(MAX_RESOURCE_BYTES + 1);
    assert_matches!(refused(&long, LONG_TTL).await, ConfigError::LongResource { bytes: 1025, max: 1024 });
    for reserved in ["redfence:node", "redfence:counter:x", "redfence:"] {
        assert_matches!(
            refused(reserved, LONG_TTL).await,
            ConfigError::ReservedResource { .. },
            "{reserved}"
        );
    }
    let default_interval = locks.lock(NAME).auto_extend(true);
    default_interval.try_acquire().await.expect("a third of the TTL is early enough").release().await;
    let long_interval = builder(nodes.urls()).ttl(ms(100)).extend_interval(ms(90)).build().expect("a lock");
    let error = long_interval.lock(NAME).auto_extend(true).try_acquire().await.expect_err("too rare");
    assert_matches!(error, AcquireError::Config(ConfigError::ExtendTooRare { .. }));

    let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    let error = guard.extend(Duration::ZERO).await.expect_err("no TTL");
    assert_eq!(error, ExtendError::Config(ConfigError::Ttl(Duration::ZERO)));
    assert!(guard.is_held(), "a bad argument costs nothing");
}

#[live]
fn an_acquisition_outside_a_runtime_is_refused() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    let mut acquiring = std::pin::pin!(locks.try_acquire(NAME));
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    let std::task::Poll::Ready(result) = acquiring.as_mut().poll(&mut context) else { panic!("it waits") };
    assert_matches!(result, Err(AcquireError::Config(ConfigError::NoRuntime)));
}

#[live]
async fn unreachable_nodes_are_named_with_the_reason() {
    let (nodes, unused_port) = (Cluster::start(3), Port::reserve());
    let locks = builder([nodes[0].url(), nodes[1].url(), nodes[2].url()]).build().expect("a lock");
    warm_up(&locks).await;
    let dead_url = format!("redis://{}", unused_port.addr());
    let one_down = builder([nodes[0].url(), nodes[1].url(), dead_url.clone()]).build().expect("a lock");
    one_down.try_acquire(NAME).await.expect("one of three may be away").release().await;

    // DNS cannot encode a label of 64 bytes, so the lookup fails without waiting for a name server.
    let unknown = format!("{}.invalid:6379", "x".repeat(64));
    let two_down = builder([nodes[0].url(), dead_url, format!("redis://{unknown}")]).build().expect("a lock");
    let error = two_down.try_acquire(NAME).await.expect_err("two of three are away");
    let AcquireError::NoQuorum { needed: 2, nodes: 3, report, .. } = &error else { panic!("{error}") };
    let unreachable = report.count(|answer| matches!(answer, NodeAnswer::Failed(NodeError::Unreachable(_))));
    assert_eq!(unreachable, 2, "{error}");
    for part in [unused_port.addr().to_string().as_str(), "refused", &unknown, "2 of 3"] {
        assert!(error.to_string().contains(part), "{part:?} is not in: {error}");
    }
    assert!(error.is_retryable());
    assert!(two_down.drain(DEADLINE).await);
    assert!(!nodes.exists_anywhere(NAME));
}

/// A snapshot of each node's keys, except for those that start with `redfence:`.
fn application_data(nodes: &Cluster) -> Vec<Option<BTreeMap<String, Vec<u8>>>> {
    nodes.each(|node| {
        let mut all = node.snapshot();
        all.retain(|key, _| !key.starts_with("redfence:"));
        all
    })
}

#[live]
async fn a_key_that_holds_something_else_is_an_error_and_stays_as_it_is() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm_up(&locks).await;
    for command in [
        &["RPUSH", NAME, "a", "b"][..],
        &["HSET", NAME, "field", "value"],
        &["SADD", NAME, "a"],
        &["SET", NAME, "a string without TTL"],
    ] {
        nodes.each(|node| node.ask::<()>(command));
        let before = application_data(&nodes);
        // The error is permanent, so it is returned long before the timeout.
        let error = tokio::time::timeout(SHORT_DEADLINE, locks.acquire_timeout(NAME, DEADLINE))
            .await
            .expect("it waits");
        let error = error.expect_err("it is not a lock");
        assert_matches!(error, AcquireError::NotALock { .. }, "{command:?}: {error}");
        // Such a string can be another library's lock, and another name would end the exclusion.
        assert_eq!(error.to_string().contains("another resource name"), command[0] != "SET", "{error}");
        assert!(!error.is_retryable());
        assert!(locks.drain(SHORT_DEADLINE).await);
        assert_eq!(application_data(&nodes), before, "{command:?}");

        // If only one node of three has such a key, the lock works.
        nodes[0].ask::<()>(&["DEL", NAME]);
        nodes[1].ask::<()>(&["DEL", NAME]);
        let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("two of three will do");
        guard.extend(LONG_TTL).await.expect("held");
        guard.release().await;
        assert!(locks.drain(SHORT_DEADLINE).await);
        assert_eq!(application_data(&nodes)[2], before[2], "{command:?}");
        nodes[2].ask::<()>(&["DEL", NAME]);
    }
}

#[live]
async fn a_damaged_record_is_an_error_and_stays_as_it_is() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    warm_up(&locks).await;
    let counter_field = counter_field();
    for command in [
        &["HSET", NODE_RECORD, &counter_field, "many"][..],
        &["HSET", NODE_RECORD, &counter_field, "1", "high", "much"],
        &["SET", NODE_RECORD, "a string"],
    ] {
        nodes.each(|node| node.ask::<()>(command));
        let before = nodes.each(RedisServer::snapshot);
        let error = locks.try_acquire(NAME).await.expect_err("the numbers cannot be trusted");
        let AcquireError::Unusable { report, .. } = &error else { panic!("{command:?}: {error}") };
        let damaged = report.count(|answer| matches!(answer, NodeAnswer::Failed(NodeError::Damaged(_))));
        assert!(damaged >= 2, "{command:?}: {error}");
        assert!(locks.drain(SHORT_DEADLINE).await);
        assert_eq!(nodes.each(RedisServer::snapshot), before, "{command:?}");
    }
}

/// A client that logs in as the user `app`.
fn app_client(nodes: &Cluster) -> DistributedLock {
    builder(nodes.iter().map(|node| node.url_as("app", "secret"))).build().expect("a lock")
}

fn nodes_with_user(rights: &str) -> Cluster {
    Cluster::with(3, &Options::new().user(&format!("app on >secret {rights}")))
}

/// The error of a user who lacks a right, after the default user has used the nodes.
async fn denied_error(rights: &str) -> AcquireError {
    let nodes = nodes_with_user(rights);
    let allowed = locks(&nodes);
    warm_up(&allowed).await;
    nodes.each(|node| node.ask::<()>(&["SET", "data", "value"]));
    nodes.each(|node| node.ask::<()>(&["SCRIPT", "FLUSH"]));
    let before = nodes.each(RedisServer::snapshot);
    let locks = app_client(&nodes);
    let error = tokio::time::timeout(SHORT_DEADLINE, locks.acquire_timeout(NAME, DEADLINE))
        .await
        .expect("the error is permanent");
    let error = error.expect_err("the user lacks a right");
    let AcquireError::Unusable { report, .. } = &error else { panic!("{rights}: {error}") };
    let denied = report.count(|answer| matches!(answer, NodeAnswer::Failed(NodeError::Denied(_))));
    assert!(denied >= 2, "{rights}: {error}");
    assert!(error.to_string().contains("grant it to this user"), "{error}");
    assert!(locks.drain(DEADLINE).await);
    assert_eq!(nodes.each(RedisServer::snapshot), before, "{rights}");
    error
}

#[live]
async fn b76_a_denied_script_call_is_reported_with_its_command() {
    let error = denied_error("~* &* +@all -@scripting").await;
    assert!(error.to_string().contains("'eval' command"), "{error}");
    let error = denied_error("~* &* +@all -eval").await;
    assert!(error.to_string().contains("'eval' command"), "{error}");
    let error = denied_error("~* &* +@all -evalsha").await;
    assert!(error.to_string().contains("'evalsha' command"), "{error}");
}

#[live]
async fn b76_a_command_denied_inside_a_script_is_reported() {
    for rights in ["~* &* +@all -set", "~* &* +@all -hmget", "~data &* +@all"] {
        denied_error(rights).await;
    }
    // Without the right to extend, acquiring and releasing still work.
    let nodes = nodes_with_user("~* &* +@all -pexpire");
    let locks = app_client(&nodes);
    let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("all that is needed so far");
    let error = guard.extend(LONG_TTL * 2).await.expect_err("no right to extend");
    let ExtendError::NoQuorum { report, .. } = &error else { panic!("{error}") };
    let denied = report.count(|answer| matches!(answer, NodeAnswer::Failed(NodeError::Denied(_))));
    assert!(denied >= 2, "{error}");
    assert!(guard.is_held());
    guard.release().await;
    eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME)).await;
}

/// Redis 6 lacks the setting `cluster-port`.
#[live(where_possible = require_redis_7)]
async fn shards_of_a_redis_cluster_are_refused() {
    let shards = Cluster::shards(3);
    let locks = locks(&shards);
    for name in [NAME, "another", "{tag}"] {
        let error = tokio::time::timeout(SHORT_DEADLINE, locks.acquire_timeout(name, DEADLINE))
            .await
            .expect("the error is permanent");
        let error = error.expect_err("these are not independent nodes");
        let AcquireError::Unusable { report, .. } = &error else { panic!("{error}") };
        let shard = report.count(|answer| matches!(answer, NodeAnswer::Failed(NodeError::ClusterShard(_))));
        assert!(shard >= 2, "{error}");
        assert!(error.to_string().contains("write redis+cluster://"), "{error}");
    }
    assert!(locks.drain(SHORT_DEADLINE).await);
    assert_eq!(shards.keys("*"), vec![Some(Vec::<String>::new()); 3]);
}

#[live]
async fn a_replica_is_refused() {
    let nodes = Cluster::with(4, &Options::new().config("repl-diskless-sync-delay", "0"));
    for used_before in [false, true] {
        if used_before {
            // Bootstrap the first three servers, so that the replicas inherit a record with an epoch.
            let primaries = builder((0..3).map(|i| nodes[i].url())).build().expect("a lock");
            nodes.each(|node| node.ask::<()>(&["REPLICAOF", "NO", "ONE"]));
            warm_up(&primaries).await;
        }
        let (host, port) = (nodes[0].addr().ip().to_string(), nodes[0].addr().port().to_string());
        nodes[0].ask::<()>(&["SET", "data", "value"]);
        for i in 1..4 {
            nodes[i].ask::<()>(&["REPLICAOF", &host, &port]);
        }
        // A replica rejects GET while it loads the dump.
        let synced =
            |i: usize| nodes[i].ask::<String>(&["INFO", "replication"]).contains("master_link_status:up");
        eventually(DEADLINE, || (1..4).all(|i| synced(i) && nodes[i].get("data").is_some())).await;
        let locks = builder((1..4).map(|i| nodes[i].url())).build().expect("a lock");
        let error = tokio::time::timeout(SHORT_DEADLINE, locks.acquire_timeout(NAME, DEADLINE)).await;
        let error = error.expect("the error is permanent").expect_err("replicas take no writes");
        let AcquireError::Unusable { report, .. } = &error else { panic!("{error}") };
        let replicas = report.count(|answer| matches!(answer, NodeAnswer::Failed(NodeError::Replica(_))));
        assert!(replicas >= 2, "{error}");
        assert!(error.to_string().contains("give the primary"), "{error}");
        assert!(locks.drain(SHORT_DEADLINE).await);
        assert!(!nodes.exists_anywhere(NAME));
    }
}

#[live]
async fn a_wrong_password_is_reported_but_not_printed() {
    let nodes = Cluster::with(3, &Options::new().password("right").user("app on >secret ~* &* +@all"));
    let urls = |user: &str, password: &str| nodes.iter().map(|node| node.url_as(user, password)).collect();
    let anonymous = nodes.iter().map(|node| format!("redis://{}", node.addr())).collect();
    let attempts: [Vec<String>; 4] =
        [urls("app", "tr0ub4dor"), urls("nobody", "tr0ub4dor"), urls("default", "tr0ub4dor"), anonymous];
    for urls in attempts {
        let builder = builder(urls);
        let debug_output = format!("{builder:?}");
        let locks = builder.build().expect("a lock");
        let error = tokio::time::timeout(SHORT_DEADLINE, locks.acquire_timeout(NAME, DEADLINE)).await;
        let error = error.expect("the error is permanent").expect_err("the password is wrong");
        // An immediate retry, during the pause before reconnecting, reports the same error.
        let again = locks.try_acquire(NAME).await.expect_err("the password is wrong");
        assert_matches!(again, AcquireError::Unusable { .. });
        let AcquireError::Unusable { report, .. } = &error else { panic!("{error}") };
        let refused =
            report.count(|answer| matches!(answer, NodeAnswer::Failed(NodeError::Authentication(_))));
        assert!(refused >= 2, "{error}");
        for text in [error.to_string(), format!("{error:?}"), format!("{locks:?}"), debug_output] {
            assert!(!text.contains("tr0ub4dor"), "the password is shown: {text}");
        }
    }
    let right = builder(urls("app", "secret")).build().expect("a lock");
    right.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the right password").release().await;
}
