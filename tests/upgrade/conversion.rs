//! Converting nodes on which release 0.3.0 holds leases.

use redfence::lock::report::{NodeAnswer, NodeError};
use redfence::lock::{FirstStart, ReleaseOutcome};
use redfence::{AcquireError, FencingToken};
use redfence_proto::node::keys::{NODE_RECORD, Slot};
use redfence_proto::node::lua::{QUARANTINE, Script};
use redfence_testing::{Cluster, RedisServer, Restart, SHORT_DEADLINE, eventually, live, log};

use crate::live::setup::{NAME, assert_held, bootstrap, builder, locks, warm_up};
use crate::upgrade::old_client::{self as old, TTL};

/// Nodes on which the old client holds [`NAME`] as owner 1, and that lease's token.
fn with_an_old_lease() -> (Cluster, Option<FencingToken>) {
    let nodes = old::start();
    let token = old::acquire(&nodes, NAME, old::owner(1));
    assert!(token.is_some());
    (nodes, token)
}

fn field(node: &RedisServer, name: &str) -> Option<String> {
    node.ask(&["HGET", NODE_RECORD, name])
}

fn is_converted(node: &RedisServer) -> bool {
    field(node, "version").as_deref() == Some("3") && field(node, "scan").is_none()
}

fn assert_old_client_works(nodes: &Cluster) {
    assert!(nodes.iter().all(|node| old::join(node, &[]).is_ok()));
    assert_eq!(old::extend(nodes, NAME, old::owner(1)), 3);
    assert!(old::acquire(nodes, "another", old::owner(2)).is_some());
}

#[live]
async fn a_node_with_a_leftover_key_is_converted() {
    let (nodes, _) = with_an_old_lease();
    nodes[0].keep_snapshot();
    nodes.iter().skip(1).for_each(|node| node.ask::<()>(&["DEL", NAME]));
    // The second time, the key returns to a converted cluster.
    for _ in 0..2 {
        let client = locks(&nodes);
        client.acquire_timeout("new", SHORT_DEADLINE).await.expect("free").release().await;
        eventually(SHORT_DEADLINE, || nodes.iter().all(is_converted)).await;
        drop(client);
        nodes[0].restart(Restart::Snapshot);
    }
}

#[live]
async fn the_first_write_converts_the_nodes_says_so_and_stops_old_clients() {
    let (nodes, _) = with_an_old_lease();
    let (lines, _listening) = log::listen();
    let client = locks(&nodes);
    client.try_acquire("new").await.expect("the nodes keep their votes").release().await;
    eventually(SHORT_DEADLINE, || nodes.iter().all(is_converted)).await;
    assert_held(&nodes, NAME).await;
    assert_eq!((lines.of("converted the node record to version 3"), lines.warnings()), (3, 3), "{lines:?}");

    assert_eq!(old::extend(&nodes, NAME, old::owner(1)), 0);
    assert_eq!(old::acquire(&nodes, "another", old::owner(2)), None);
    for node in &nodes {
        assert_eq!(old::join(node, &[]).expect_err("a newer record").code(), Some("NEWERFORMAT"));
    }
    // The lease was indexed, so it survives the loss of each node.
    for node in &nodes {
        node.restart(Restart::Empty);
        bootstrap(&nodes).await;
    }
    assert_held(&nodes, NAME).await;
}

#[live]
async fn an_old_lease_is_extended_and_released_by_its_owner_value() {
    for extensions in [0, 2] {
        let (nodes, token) = with_an_old_lease();
        old::acquire(&nodes, "another", old::owner(2)).expect("free");
        let client = locks(&nodes);
        for _ in 0..extensions {
            let report = client.extend_owner(NAME, old::owner(1), TTL * 2).await.expect("a name");
            assert_eq!(report.count(|answer| *answer == NodeAnswer::Extended), 3, "{report}");
            assert!(nodes.iter().all(|node| node.pttl(NAME) > TTL.as_millis() as i64));
            assert_held(&nodes, NAME).await;
        }
        let report = client.release_owner(NAME, old::owner(1)).await.expect("a name");
        assert_eq!(report.count(|answer| *answer == NodeAnswer::Released), 3, "{report}");
        assert!(client.try_acquire(NAME).await.expect("released").token() > token);
    }
}

#[live]
async fn an_old_portable_lease_is_resumed() {
    let (nodes, token) = with_an_old_lease();
    let client = locks(&nodes);
    let resume = |number| client.resume(NAME, TTL, token, move |owner| owner == old::owner(number));
    assert!(resume(2).await.is_err(), "another owner");
    resume(1).await.expect("held before the conversion").extend(TTL * 2).await.expect("extended");
    eventually(SHORT_DEADLINE, || nodes.iter().all(is_converted)).await;
    // An extension returns at a quorum, and a check reports the shortest TTL in its own quorum.
    assert!(client.drain(SHORT_DEADLINE).await);
    let lease = resume(1).await.expect("held after the conversion");
    assert!(lease.owner() == old::owner(1) && lease.remaining() > TTL);
    assert_eq!(lease.release().await.outcome, ReleaseOutcome::Released);
    assert!(resume(1).await.is_err(), "released");
    assert!(client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("released").token() > token);
}

#[live]
async fn a_lease_that_only_one_node_has_converted_is_resumed() {
    // Either of the two running nodes may answer first.
    for converted in 0..2 {
        let (nodes, token) = with_an_old_lease();
        let (node, owner, slot) = (&nodes[converted], old::owner(1), Slot::of(NAME).to_string());
        node.ask::<redis::Value>(&["EVAL", Script::Join.text(), "1", NODE_RECORD, "upgrade"]);
        node.ask::<redis::Value>(&["EVAL", Script::Convert.text(), "2", NODE_RECORD, NAME, "0", "0", &slot]);
        assert_eq!(nodes.count_with(NAME, &owner.converted().to_string()), 1);
        nodes[2].kill();
        let lease = locks(&nodes).resume(NAME, TTL, token, |stored| stored == owner).await.expect("held");
        lease.extend(TTL * 2).await.expect("extended");
    }
}

#[live]
async fn an_application_key_with_an_old_owner_value_is_left_alone() {
    let (nodes, _) = with_an_old_lease();
    let owner = old::owner(1).to_string();
    let keys = [("lasting", &[][..]), ("short", &["EX", "500"]), ("long", &["EX", "86400"])];
    for (key, expiry) in keys {
        nodes[0].ask::<()>(&[&["SET", key, &owner], expiry].concat());
    }
    warm_up(&locks(&nodes)).await;
    eventually(SHORT_DEADLINE, || nodes.iter().all(is_converted)).await;
    nodes[0].keep_snapshot();
    nodes[0].restart(Restart::Snapshot);
    bootstrap(&nodes).await;
    for (key, _) in keys {
        assert_eq!(nodes.get(key), [Some(owner.clone()), None, None], "{key}");
    }
    assert_held(&nodes, NAME).await;
}

#[live]
async fn read_only_calls_convert_nothing() {
    let (nodes, _) = with_an_old_lease();
    let (before, client) = (nodes.each(RedisServer::snapshot), locks(&nodes));
    let seen = client.inspect(NAME).await.expect("a name");
    let holder = Some(old::owner(1).to_string());
    let shown = seen.count(|node| node.as_ref().is_ok_and(|node| node.older_format && node.holder == holder));
    assert_eq!(shown, 3, "{seen:?}");
    assert_eq!(client.list().await.locks.keys().collect::<Vec<_>>(), [NAME]);
    assert!(client.admin().readiness().await.is_ready());
    let forbidding = builder(nodes.urls()).upgrade_nodes(false).build().expect("a lock");
    assert_eq!(
        forbidding.admin().readiness().await.count(|node| matches!(node, Err(NodeError::OlderFormat(_)))),
        3
    );
    assert!(client.drain(SHORT_DEADLINE).await);
    assert_eq!(nodes.each(RedisServer::snapshot), before);
    assert_old_client_works(&nodes);

    // Without a quorum, a readiness check would otherwise start the nodes.
    for node in &nodes {
        node.keep_snapshot();
        node.restart(Restart::Snapshot);
    }
    let (before, client) = (nodes.each(RedisServer::snapshot), locks(&nodes));
    assert!(!client.admin().readiness().await.is_ready() && client.drain(SHORT_DEADLINE).await);
    assert_eq!(nodes.each(RedisServer::snapshot), before);
}

#[live]
async fn a_setting_forbids_the_conversion() {
    let (nodes, _) = with_an_old_lease();
    let before = nodes.each(RedisServer::snapshot);
    let client = builder(nodes.urls()).upgrade_nodes(false).build().expect("a lock");
    let is_refusal = |answer: &NodeAnswer| matches!(answer, NodeAnswer::Failed(NodeError::OlderFormat(_)));
    let error = client.acquire_timeout("new", SHORT_DEADLINE).await.expect_err("an older record");
    let AcquireError::Unusable { report, .. } = &error else { panic!("{error}") };
    assert!(report.count(is_refusal) >= 2 && error.to_string().contains("upgrade the nodes"), "{error}");
    let first = FirstStart { floor: 1, trust_restarts: true };
    for report in [
        client.extend_owner(NAME, old::owner(1), TTL).await.expect("a name"),
        client.release_owner(NAME, old::owner(1)).await.expect("a name"),
        client.admin().join(|_| {}).await.expect("Redis nodes").report,
        client.admin().init(first).await.expect("Redis nodes").report,
        client.admin().amend(first).await.expect("Redis nodes"),
    ] {
        assert_eq!(report.count(is_refusal), 3, "{report}");
    }
    assert_eq!(nodes.each(RedisServer::snapshot), before);
    assert_old_client_works(&nodes);

    warm_up(&locks(&nodes)).await;
    let _guard =
        client.acquire_timeout("new", SHORT_DEADLINE).await.expect("another client has converted the nodes");
}

#[live]
async fn an_old_dump_is_converted_when_it_returns() {
    let (nodes, _) = with_an_old_lease();
    old::acquire(&nodes, "released", old::owner(2)).expect("free");
    nodes[0].keep_snapshot();
    let client = locks(&nodes);
    client.release_owner("released", old::owner(2)).await.expect("a name");
    let guard = client.acquire_timeout("released", SHORT_DEADLINE).await.expect("free");
    let token = guard.token();
    guard.release().await;
    assert!(client.drain(SHORT_DEADLINE).await);

    nodes[0].restart(Restart::Snapshot);
    assert_eq!(field(&nodes[0], "version").as_deref(), Some("2"));
    bootstrap(&nodes).await;
    assert!(is_converted(&nodes[0]) && !nodes.exists_anywhere("released"));
    assert_eq!(nodes.count_with(NAME, &old::owner(1).converted().to_string()), 3);
    assert_eq!(old::extend(&nodes, NAME, old::owner(1)), 0);
    nodes[1].kill();
    assert!(locks(&nodes).acquire_timeout("released", SHORT_DEADLINE).await.expect("free").token() > token);
}

/// What a client does that dies after the first page of the scan.
fn convert_one_page(node: &RedisServer) {
    node.ask::<redis::Value>(&["EVAL", Script::Join.text(), "1", NODE_RECORD, "upgrade"]);
    let (to, names): (String, Vec<String>) = node.ask(&["SCAN", "0", "COUNT", "1000", "TYPE", "string"]);
    let (keys, slots) = (names.len() + 1, names.iter().map(|name| Slot::of(name).to_string()));
    let mut convert = redis::cmd("EVAL");
    convert.arg(Script::Convert.text()).arg(keys).arg(NODE_RECORD).arg(&names).arg(0).arg(&to);
    convert.arg(slots.collect::<Vec<_>>()).exec(&mut node.connection()).expect("a page");
    assert!(to != "0" && field(node, "scan") == Some(to));
}

#[live]
async fn an_interrupted_scan_is_completed_before_a_rejoin_reads_the_node() {
    for found in [Restart::Empty, Restart::Snapshot] {
        let (nodes, leases) = (old::start(), 1..=30);
        let name = |number| format!("lease/{number}");
        for number in leases.clone() {
            old::acquire(&nodes, &name(number), old::owner(number)).expect("free");
        }
        for node in &nodes {
            node.ask::<()>(&["DEBUG", "POPULATE", "4000"]);
            convert_one_page(node);
        }
        // A dump keeps the cursor, which means nothing to the next process.
        nodes[0].keep_snapshot();
        nodes[0].restart(found);
        bootstrap(&nodes).await;
        assert!(nodes.iter().all(is_converted) && !nodes.exists_anywhere(QUARANTINE));
        for number in leases {
            let value = old::owner(number).converted().to_string();
            assert_eq!(nodes.count_with(&name(number), &value), 3, "{found:?}: lease {number}");
        }
    }
}

#[live]
async fn a_user_that_is_limited_to_a_prefix_converts_its_leases() {
    let nodes = old::start();
    old::acquire(&nodes, "jobs:a", old::owner(1)).expect("free");
    for node in &nodes {
        node.ask::<()>(&["SET", "another application's", "data"]);
        node.ask::<()>(&["ACL", "SETUSER", "jobs", "on", ">secret", "~jobs:*", "~redfence:*", "&*", "+@all"]);
    }
    let urls = nodes.urls().into_iter().map(|url| url.replace("redis://", "redis://jobs:secret@"));
    let client = builder(urls.collect::<Vec<_>>()).prefix("jobs:").build().expect("a lock");
    let _other = client.try_acquire("b").await.expect("free");
    eventually(SHORT_DEADLINE, || nodes.count_with("jobs:a", &old::owner(1).converted().to_string()) == 3)
        .await;
    assert_eq!(old::extend(&nodes, "jobs:a", old::owner(1)), 0);
}
