//! Follows the advice in each error message, and checks that the failed command then succeeds.

use std::time::Duration;

use crate::support::{Options, Proxy, RedisServer, Restart, live};
use crate::{CommandOutput, command, finish};

/// Three nodes, and the list that the user has given.
struct Deployment {
    nodes: Vec<RedisServer>,
    urls: Vec<String>,
}

impl Deployment {
    fn start() -> Self {
        let nodes: Vec<_> = (0..3).map(|_| Options::new().start()).collect();
        let urls = nodes.iter().map(RedisServer::url).collect();
        Self { nodes, urls }
    }

    fn redfence(&self, args: &str) -> CommandOutput {
        let mut command = command(&args.split(' ').collect::<Vec<_>>());
        command.env("REDFENCE_NODES", self.urls.join(","));
        finish(command)
    }

    /// Asserts that the command fails with this advice.
    #[track_caller]
    fn expect_advice(&self, args: &str, advice: &str) {
        let failed = self.redfence(args);
        assert!(failed.code != 0, "{args} works: {failed:?}");
        failed.expect_stderr(advice);
    }
}

/// A quarantine lasts for the longest TTL that was requested, so these ask for less than the default.
const TRY_ACQUIRE: &str = "acquire r --ttl 4s --nowait";
const ACQUIRE_WITH_WAIT: &str = "acquire r --ttl 4s --timeout 60s";

#[live]
fn too_few_nodes() {
    let deployment = Deployment::start();
    deployment.redfence("acquire first --ttl 1s").expect(0);
    deployment.nodes[0].kill();
    deployment.nodes[1].kill();
    deployment.expect_advice(TRY_ACQUIRE, "start the unreachable nodes, then try again");
    deployment.nodes[0].restart(Restart::KeepData);
    deployment.nodes[1].restart(Restart::KeepData);
    deployment.redfence(ACQUIRE_WITH_WAIT).expect(0);
}

#[live]
fn a_node_lost_its_data_while_another_is_down() {
    let deployment = Deployment::start();
    deployment.redfence("acquire first --ttl 1s").expect(0);
    deployment.nodes[0].kill();
    deployment.nodes[1].restart(Restart::Empty);
    deployment.expect_advice(TRY_ACQUIRE, "next: start the unreachable nodes");
    deployment.expect_advice("join", "start these nodes: they may have token counters that the others lack");
    deployment.nodes[0].restart(Restart::KeepData);
    deployment.redfence(ACQUIRE_WITH_WAIT).expect(0);
}

#[live]
fn a_majority_lost_its_data() {
    let deployment = Deployment::start();
    deployment.redfence("acquire first --ttl 1s").expect(0);
    deployment.nodes[0].restart(Restart::Empty);
    deployment.nodes[1].restart(Restart::Empty);
    for args in
        [TRY_ACQUIRE, "run r --nowait -- true", "run r --timeout 1s -- true", "ready", "list", "status r"]
    {
        deployment.expect_advice(args, "next: run redfence init");
    }
    for args in ["ready", "status r", "doctor --watch 100ms"] {
        let result = deployment.redfence(args);
        let printed = result.stdout + &result.stderr;
        assert!(printed.contains("cannot rejoin") && !printed.contains("redfence join"), "{printed}");
    }
    // An attempt that finds another client's key can end before it has seen that both nodes lost their data.
    let racing: Vec<_> = std::thread::scope(|scope| {
        let machines = [(); 8].map(|()| scope.spawn(|| deployment.redfence(TRY_ACQUIRE)));
        machines.map(|machine| machine.join().unwrap()).into()
    });
    for result in racing.into_iter().filter(|result| result.code != 75) {
        result.expect(69).expect_stderr("next: run redfence init");
    }
    deployment.expect_advice("join", "run redfence init only if the other clients have the same list");
    deployment.redfence("init --floor 5000 --max-rejoin-wait 4s").expect(0);
    let handle = deployment.redfence(ACQUIRE_WITH_WAIT).expect(0).json();
    assert!(handle["token"].as_u64() > Some(5_000), "{handle}");
}

#[live]
fn a_node_of_another_cluster() {
    let (mut deployment, other) = (Deployment::start(), Deployment::start());
    deployment.redfence("acquire r --ttl 1s").expect(0);
    other.redfence("acquire r --ttl 1s").expect(0);
    deployment.urls[0] = other.urls[0].clone();
    deployment.urls[1] = other.urls[1].clone();
    // Two clusters in one list: two nodes are of one, and one is of the other.
    deployment.expect_advice("join", "delete only its key redfence:node");
    deployment.nodes[2].ask::<()>(&["DEL", "redfence:node"]);
    deployment.redfence("acquire r --timeout 30s").expect(0);
    deployment.redfence("join").expect(0);
}

#[live]
fn a_password_that_is_missing() {
    let mut deployment = Deployment::start();
    for node in &deployment.nodes {
        node.ask::<String>(&["CONFIG", "SET", "requirepass", "p@ss/word"]);
    }
    deployment.expect_advice(
        "acquire r --timeout 30s",
        "give user and password in the URL, as user:password@host:port",
    );
    let plain = deployment.urls.clone();
    for url in &mut deployment.urls {
        *url = url.replace("redis://", "redis://default:p@ss/word@");
    }
    // The error for an unescaped password shows how to escape it.
    deployment.expect_advice("acquire r --timeout 30s", "%40");
    deployment.urls =
        plain.iter().map(|url| url.replace("redis://", "redis://default:p%40ss%2Fword@")).collect();
    deployment.redfence("acquire r --timeout 30s").expect(0);
}

#[live]
fn a_ttl_that_is_too_short_for_the_network() {
    let mut deployment = Deployment::start();
    deployment.redfence("acquire r --ttl 1s").expect(0);
    let proxies: Vec<_> = deployment.nodes.iter().map(Proxy::before).collect();
    proxies.iter().for_each(|proxy| proxy.delay(Duration::ZERO, Duration::from_millis(60)));
    deployment.urls = proxies.iter().map(Proxy::url).collect();
    deployment.expect_advice("acquire s --ttl 50ms --nowait", "use a longer --ttl");
    deployment.redfence("acquire s --ttl 10s --timeout 30s").expect(0);
}

#[live]
fn a_key_that_is_not_a_lock() {
    let deployment = Deployment::start();
    for node in &deployment.nodes {
        node.ask::<i64>(&["HSET", "users", "a", "b"]);
    }
    deployment.expect_advice("acquire users --timeout 30s", "use another resource name");
    deployment.redfence("acquire locks:users --timeout 30s").expect(0);
}

#[live]
fn a_lock_that_has_lost_its_ttl() {
    let deployment = Deployment::start();
    deployment.redfence("acquire r --ttl 1m --timeout 30s").expect(0);
    for node in &deployment.nodes {
        node.ask::<i64>(&["PERSIST", "r"]);
    }
    deployment.expect_advice("acquire r --timeout 30s", "has lost its TTL: run redfence break");
    deployment.redfence("break r --yes --reason stuck").expect(0);
    deployment.redfence("acquire r --timeout 30s").expect(0);
}

/// `docs/operations.md`: change the number of nodes.
#[live]
fn three_nodes_become_five() {
    let (mut deployment, more) = (Deployment::start(), Deployment::start());
    let before = deployment.redfence("acquire r --ttl 1s").expect(0).json();
    let three = deployment.urls.clone();
    deployment.urls.extend_from_slice(&more.urls[..2]);
    deployment.expect_advice("acquire r --timeout 30s", "give every client the same list");
    let high = deployment
        .nodes
        .iter()
        .filter_map(|node| node.ask::<Option<u64>>(&["HGET", "redfence:node", "high"]))
        .max();
    deployment.nodes.iter().for_each(|node| assert_eq!(node.ask::<u64>(&["DEL", "redfence:node"]), 1));
    deployment.redfence(&format!("init --floor {}", high.expect("a number"))).expect(0);
    let after = deployment.redfence("acquire r --timeout 30s").expect(0).json();
    assert!(after["token"].as_u64() > before["token"].as_u64(), "{after} after {before}");
    // A client with the old list gets the same advice.
    deployment.urls = three;
    deployment.expect_advice("acquire r --timeout 30s", "give every client the same list");
}
