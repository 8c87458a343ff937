//! The conveniences of the Rust API, on embedded nodes.

use std::assert_matches;

use redfence::lock::{FirstStart, LockState};
use redfence::node::EmbeddedCluster;
use redfence::{AcquireError, ConfigError, DistributedLock, FencingToken};
use redis::{ConnectionInfo, IntoConnectionInfo, RedisConnectionInfo, TlsCertificates};

fn info(url: &str) -> ConnectionInfo {
    url.into_connection_info().expect("a URL")
}

#[tokio::test]
async fn a_url_and_connection_infos_reach_the_same_lock() {
    let cluster = EmbeddedCluster::start(3).await.expect("nodes");
    let builder = || DistributedLock::builder().namespace("app:");
    let by_url = builder().url(cluster.urls().join(",")).build().expect("a client");
    let by_info = builder().node_infos(cluster.urls().iter().map(|url| info(url))).build().expect("a client");
    let guard = by_url.lock("a").await.expect("free");
    assert_matches!(by_info.try_acquire("a").await, Err(AcquireError::Contended { .. }));
    let (first, waiter) = (guard.token(), tokio::spawn(by_info.lock("a").into_future()));
    guard.release().await;
    assert!(waiter.await.expect("no panic").expect("its turn").token() > first);
}

#[test]
fn a_url_builds_the_back_end_of_its_scheme() {
    let build = |url| DistributedLock::builder().url(url).build().map(|locks| locks.backend_name());
    assert_eq!(build("postgres://app@127.0.0.1:1/app"), Ok("postgres"));
    assert_eq!(build("redis+sentinel://a:1,b:1/main"), Ok("redlock"));
    assert_matches!(build("redis://a,b,redis://c"), Err(ConfigError::BadNode { place: 2, .. }));
    assert_eq!(build("consul://u:secret@a"), Err(ConfigError::UnknownScheme));
}

#[test]
fn connection_infos_are_checked_like_urls_and_their_passwords_are_not_shown() {
    let with_third_node =
        |last| DistributedLock::builder().node_infos([info("redis://a"), info("redis://b"), last]);
    let login = info("redis://c").set_redis_settings(RedisConnectionInfo::default().set_password("se,cret/"));
    assert!(!format!("{:?}", with_third_node(login.clone())).contains("cret"));
    assert_eq!(with_third_node(login).build().expect("a client").addresses(), ["a:6379", "b:6379", "c:6379"]);
    assert_matches!(
        with_third_node(info("redis://a/1")).build(),
        Err(ConfigError::DuplicateNode { second: 3, .. })
    );

    let certificates = TlsCertificates { client_tls: None, root_cert: None };
    let client = redis::Client::build_with_tls("rediss://c", certificates).expect("a client");
    for tls in [info("rediss://c/#insecure"), client.get_connection_info().clone()] {
        assert_matches!(with_third_node(tls).build(), Err(ConfigError::BadNode { place: 3, .. }));
    }
}

#[test]
fn a_token_is_parsed_and_serialized_as_its_number() {
    let token = FencingToken::from_wire(u64::MAX);
    assert_eq!(token.to_string().parse(), Ok(token));
    assert_eq!(serde_json::to_string(&token).ok(), Some(token.to_string()));
    assert_eq!(serde_json::from_str(&token.to_string()).ok(), Some(token));
    for wrong in ["", "-1", "1.5", "18446744073709551616", "\"7\""] {
        assert!(wrong.parse::<FencingToken>().is_err(), "{wrong}");
        assert!(serde_json::from_str::<FencingToken>(wrong).is_err(), "{wrong}");
    }
}

#[tokio::test]
async fn the_operators_methods_work_behind_admin() {
    let cluster = EmbeddedCluster::start(3).await.expect("nodes");
    let locks = DistributedLock::builder().nodes(cluster.urls()).build().expect("a client");
    locks.admin().init(FirstStart { floor: 1_000, trust_restarts: false }).await.expect("Redis nodes");
    assert!(locks.admin().readiness().await.is_ready());
    let guard = locks.lock("a").await.expect("free");
    let broken = locks.admin().break_lock("a", "stuck").await.expect("a valid name");
    assert_eq!(broken.former.state, LockState::Held);
    assert!(broken.token > guard.token() && guard.token() > Some(FencingToken::from_wire(1_000)));
}

#[test]
fn a_clients_debug_output_is_short_and_hides_its_password() {
    let locks = DistributedLock::builder().url("redis://u:secret@a redis://b redis://c").build();
    let text = format!("{:?}", locks.expect("a client"));
    assert!(text.len() < 1_000 && text.contains("a:6379") && !text.contains("secret"), "{text}");
}
