//! Leases that move between servers.

use serde_json::json;

use super::daemon::{Daemon, Response};
use crate::command;
use crate::servers::{Server, Servers};
use crate::support::{DEADLINE, Proxy, wait_until};

fn server(nodes: &Servers, args: &[&str]) -> Daemon {
    Daemon::start_as(nodes.command(&["serve"]), args)
}

fn write(server: &Daemon, id: &str) -> Response {
    server.call("PUT", "/v1/memory/r", &[("redfence-lease", id)], b"x")
}

fn keys(nodes: &Servers) -> u64 {
    (0..3).map(|node| nodes.query::<u64>(node, &["EXISTS", "r"])).sum()
}

#[test]
fn a_lease_outlives_the_server_that_granted_it() {
    let mut nodes = Servers::start(3);
    let id = server(&nodes, &[]).lease("r", 120_000);
    let other = server(&nodes, &["--max-leases", "0", "--store", "in-process"]);
    let restored = || other.heartbeat(&id).status == 200 && keys(&nodes) == 3;
    wait_until(DEADLINE, restored);
    // A key that one node has lost is set again, so that another node may fail.
    nodes.query::<u64>(0, &["DEL", "r"]);
    wait_until(DEADLINE, restored);
    nodes.kill(1);
    let path = format!("/v1/leases/{id}/heartbeat");
    other.post(&path, &json!({ "ttl_ms": 300_001 })).expect_problem(422, "invalid");
    other.post(&path, &json!({ "ttl_ms": 300_000 })).expect(200);
    assert!(other.heartbeat(&id).expect(200).json()["validity_ms"].as_u64() > Some(120_000));
    assert!(nodes.query::<u64>(0, &["PTTL", "r"]) > 120_000);
    write(&other, &id).expect(200);
    assert_eq!(other.release(&id), "released");
}

#[test]
fn a_server_that_starts_during_a_store_outage_continues_leases() {
    let (nodes, store) = (Servers::start(3), Server::start(&[]));
    let proxy = Proxy::to(store.url["redis://".len()..].trim_end_matches('/').parse().unwrap());
    let url = format!("redis://{}", proxy.addr());
    let id = server(&nodes, &["--store", &url]).lease("r", 300_000);
    proxy.cut();
    let restarted = server(&nodes, &["--store", &url]);
    restarted.heartbeat(&id).expect(200);
    assert_eq!(restarted.get("/readyz").expect(503).json()["store"], false);
    write(&restarted, &id).expect_problem(503, "unavailable");
    let embedded_args =
        ["serve", "--embedded=3", "--listen=127.0.0.1:0", "--stop-with-stdin", "--store", &url];
    crate::redfence(&embedded_args).expect(78).expect_stderr("check --store");
    proxy.pass();
    wait_until(DEADLINE, || restarted.get("/readyz").status == 200);
    assert_eq!(write(&restarted, &id).expect(200).version, Some(1));
}

#[test]
fn a_lease_that_has_ended_is_lost_on_every_server() {
    let nodes = Servers::start(3);
    let (first, second) = (server(&nodes, &[]), server(&nodes, &[]));
    let release = |id: &str| assert_eq!(second.release(id), "released");
    let evict = |_: &str| {
        drop(nodes.redfence(&["break", "r", "--reason", "stuck", "--yes", "--node-timeout", "20s"]).expect(0))
    };
    // The remaining 2 s are less than the drift allowance for the TTL, so the lease counts as expired.
    let expire = |_: &str| (0..3).for_each(|node| nodes.query::<()>(node, &["PEXPIRE", "r", "2000"]));
    for end in [&release as &dyn Fn(&str), &evict, &expire] {
        let id = first.lease("r", 300_000);
        end(&id);
        for server in [&first, &second] {
            write(server, &id).expect_problem(410, "lost");
            server.heartbeat(&id).expect_problem(410, "lost");
            assert_eq!(server.release(&id), "not_held");
        }
    }
    let metrics = String::from_utf8(first.get("/metrics").bytes).unwrap();
    let losses = r#"redfence_locks_lost_total{backend="redlock",reason="quorum_gone"} 2"#;
    assert!(metrics.contains(losses), "the release alone is no loss: {metrics}");
}

#[test]
fn the_granting_server_learns_what_others_do() {
    let nodes = Servers::start(3);
    let (first, second) = (server(&nodes, &["--max-leases", "1"]), server(&nodes, &[]));
    assert_eq!(second.release(&first.lease("other", 300_000)), "released");
    first.await_gauge("redfence_locks_held", 0);
    let id = &first.lease("r", 100_000);
    // While a bare quorum is being released, a check cannot tell the release from a loss.
    wait_until(DEADLINE, || first.heartbeat(id).status == 200 && keys(&nodes) == 3);
    let mut events = first.events(id);
    second.post(&format!("/v1/leases/{id}/heartbeat"), &json!({ "ttl_ms": 300_000 })).expect(200);
    assert!(events.any(|(_, data)| data["validity_ms"].as_u64() > Some(100_000)));
    assert_eq!(second.release(id), "released");
    assert_eq!(events.last().unwrap().0, "released");
}

#[test]
fn a_lease_that_another_server_released_makes_room_at_once() {
    let nodes = Servers::start(3);
    let (first, second) = (server(&nodes, &["--max-leases", "2"]), server(&nodes, &[]));
    let kept = first.lease("kept", 300_000);
    for number in 0..5 {
        assert_eq!(second.release(&first.lease(&number.to_string(), 300_000)), "released");
    }
    first.lease("last", 300_000);
    first.acquire("excess", 300_000, 0).expect_problem(429, "too_many_leases");
    first.heartbeat(&kept).expect(200);
}

#[test]
fn an_id_cannot_be_altered_or_extended_past_its_maximum_hold() {
    let nodes = Servers::start(3);
    let (first, second) = (server(&nodes, &[]), server(&nodes, &[]));
    let request = json!({ "resource": "r", "ttl_ms": 90_000, "wait_ms": 60_000, "max_hold_ms": 100_000 });
    let lease = first.post("/v1/leases", &request).expect(201).json();
    let id = lease["lease_id"].as_str().unwrap();
    for server in [&second, &first] {
        for (at, old) in id.char_indices() {
            let altered = format!("{}{}{}", &id[..at], if old == 'A' { 'B' } else { 'A' }, &id[at + 1..]);
            write(server, &altered).expect_problem(410, "lost");
        }
        let extended = server.post(&format!("/v1/leases/{id}/heartbeat"), &json!({ "ttl_ms": 300_000 }));
        assert!(extended.expect(200).json()["validity_ms"].as_u64().unwrap() <= 100_000);
        assert!((0..3).all(|node| nodes.query::<i64>(node, &["PTTL", "r"]) <= 119_300));
    }
}

#[test]
fn a_data_directory_keeps_locks_through_a_crash() {
    let folder = tempfile::tempdir().unwrap();
    let start = || {
        let mut serve = command(&["serve", "--node-timeout", "20s", "--data-dir"]);
        serve.arg(folder.path().join("locks"));
        serve.env("REDFENCE_STORE", format!("sqlite:{}", folder.path().join("memory").display()));
        Daemon::start_as(serve, &[])
    };
    let first = start();
    let lease = first.acquire("r", 300_000, 20_000).expect(201).json();
    let id = lease["lease_id"].as_str().unwrap();
    write(&first, id).expect(200);
    drop(first);
    let second = start();
    second.acquire("r", 300_000, 0).expect_problem(409, "contended");
    assert_eq!(write(&second, id).expect(200).version, Some(2));
    assert_eq!(second.release(id), "released");
    assert!(second.acquire("r", 300_000, 0).expect(201).json()["token"].as_u64() > lease["token"].as_u64());
}

#[test]
fn a_release_that_reaches_another_server_during_an_outage_is_repeated() {
    let nodes = Servers::initialized(3);
    let address = |node: &Server| node.url["redis://".len()..].trim_end_matches('/').parse().unwrap();
    let proxies: Vec<_> = nodes.0.iter().map(|node| Proxy::to(address(node))).collect();
    let urls: Vec<_> = proxies.iter().map(|proxy| format!("redis://{}", proxy.addr())).collect();
    let granting = server(&nodes, &[]);
    let other = server(&nodes, &["--nodes", &urls.join(","), "--max-leases", "2"]);
    let [id, second, beyond_limit] = ["r", "second", "third"].map(|name| granting.lease(name, 300_000));

    proxies.iter().for_each(Proxy::cut);
    // The client's own repetition takes no further place.
    for id in [&id, &id, &second, &beyond_limit] {
        assert_eq!(other.release(id), "unknown");
    }
    proxies.iter().for_each(Proxy::pass);
    wait_until(DEADLINE, || keys(&nodes) == 0 && granting.heartbeat(&second).status == 410);
    granting.heartbeat(&beyond_limit).expect(200);
    wait_until(DEADLINE, || other.post("/v1/leases", &json!({ "resource": "r" })).status < 300);
}

#[test]
fn another_server_releases_a_lease_that_no_quorum_confirms() {
    let mut nodes = Servers::initialized(3);
    let (granting, other) = (server(&nodes, &[]), server(&nodes, &[]));
    let id = granting.lease("r", 300_000);
    wait_until(DEADLINE, || keys(&nodes) == 3);
    nodes.query::<u64>(2, &["DEL", "r"]);
    nodes.kill(1);
    assert_eq!(other.release(&id), "unknown");
    wait_until(DEADLINE, || nodes.query::<u64>(0, &["EXISTS", "r"]) == 0);
}
