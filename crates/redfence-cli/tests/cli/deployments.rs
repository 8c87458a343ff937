//! The commands on Sentinel, on a cluster and in a namespace.

use crate::support::{Options, RedisCluster, RedisServer, SentinelGroup, require_redis};
use crate::{CommandOutput, SHORT_NODE_TIMEOUT, redfence};

fn has_redis() -> bool {
    let found = require_redis();
    assert!(found.is_ok() || !crate::support::live_required(), "{found:?}");
    found.is_ok()
}

fn doctor(url: &str, more: &[&str]) -> CommandOutput {
    redfence(&[&["doctor", "--json", "--watch", "1ms", "--ttl", "10m", "--nodes", url], more].concat())
}

fn checks(report: &serde_json::Value) -> Vec<&str> {
    report["findings"]
        .as_array()
        .expect("a list of findings")
        .iter()
        .map(|finding| finding["check"].as_str().expect("a list of findings"))
        .collect()
}

#[test]
fn one_url_serves_locks_and_memory_in_a_namespace_and_doctor_names_the_deployment() {
    if !has_redis() {
        return;
    }
    let (group, cluster) = (SentinelGroup::start(1, 1), RedisCluster::start(&Options::new()));
    let deployments = [
        (group.url(), group.primary(), "redis-sentinel"),
        (cluster.url(), &cluster.servers[0], "redis-cluster"),
    ];
    for (url, primary, kind) in deployments {
        let run = |args: &[&str]| redfence(&[&["--namespace", "app:", "--nodes", &url], args].concat());
        run(&["run", "job", "--timeout", "1m", "--", "true"]).expect(0);
        run(&["memory", "--store", &url, "upgrade"]).expect(0);
        assert_eq!(primary.keys("*"), primary.keys("app:*"));
        assert!(!primary.keys("app:memory:*").is_empty());

        let report = doctor(&url, &["--namespace", "app:", "--store", &url]).json();
        assert_eq!(report["deployment"]["kind"], kind);
        assert_eq!(report["nodes"][0]["primary"], primary.addr().to_string());
        assert_eq!(checks(&report), [""; 0], "{report}");
        run(&["simulate"]).expect(2).reports("the demos do not support");
        redfence(&["--namespace", "a b", "--nodes", &url, "status", "x"])
            .expect(78)
            .reports("invalid namespace");
    }
    if cfg!(all(feature = "serve", feature = "mcp")) {
        for (server, advice) in
            [(&group.sentinels[0], "redis+sentinel://"), (&cluster.servers[0], "redis+cluster://")]
        {
            for command in [&["serve", "--listen", "127.0.0.1:0"][..], &["mcp"]] {
                redfence(&[command, &["--allow-weak-quorum", "--nodes", &server.url()]].concat())
                    .expect(78)
                    .reports(advice);
            }
        }
    }
}

#[test]
fn doctor_tells_single_addresses_apart() {
    if !has_redis() {
        return;
    }
    let server = Options::new()
        .user("blind on >secret ~* &* +@all -info")
        .user("managed on >secret ~* &* +@all -config");
    let server: RedisServer = server.start();
    redfence(&["init", "--allow-weak-quorum", "--nodes", &server.url()]).expect(0);
    let seen = |url: &str| doctor(url, &["--allow-weak-quorum"]).json();
    assert_eq!(seen(&server.url())["deployment"]["kind"], "redis-single");
    assert_eq!(seen(&server.url_as("blind", "secret"))["deployment"]["kind"], "redis-hidden");

    server.ask::<()>(&["CONFIG", "SET", "maxmemory", "1gb", "maxmemory-policy", "volatile-lru"]);
    assert!(checks(&seen(&server.url_as("managed", "secret"))).contains(&"eviction"));

    let _replica = server.replica(&Options::new());
    for (query, warned) in [("", true), ("?wait=1", false)] {
        let report = seen(&format!("{}{query}", server.url()));
        assert_eq!(report["deployment"]["kind"], "redis-replicated");
        assert_eq!(checks(&report).contains(&"replicas"), warned, "{report}");
    }
}

#[test]
fn a_group_that_cannot_grant_is_not_ready_and_keeps_no_key() {
    if !has_redis() {
        return;
    }
    let group = SentinelGroup::with(1, 3, &Options::new().append_only(false), |sentinel| sentinel);
    let (url, primary) = (group.url(), group.primary());
    redfence(&["--nodes", &url, "run", "job", "--timeout", "1m", "--", "true"]).expect(0);
    assert_eq!(checks(&doctor(&url, &[]).json()), ["persistence"]);
    redfence(&["--nodes", &format!("{url}?wait=2"), "--node-timeout=4s", "ready"])
        .expect(69)
        .reports("1 of 2 replicas");

    group.sentinels[1..].iter().for_each(RedisServer::stop);
    for _ in 0..3 {
        redfence(&["--nodes", &url, SHORT_NODE_TIMEOUT, "run", "job", "--ttl", "10m", "-n", "--", "true"])
            .expect(69);
        assert!(!primary.exists("job"));
    }
    redfence(&["--nodes", &url, "--node-timeout=4s", "ready"])
        .expect(69)
        .reports("no majority of the Sentinels");
}
