//! Follows the advice in each error message, and checks that the failed command then succeeds.

use std::time::Duration;

use crate::support::{Live, Options, Proxy, RedisServer, Restart, live_tests};
use crate::{CommandOutput, command, finish};

pub(crate) fn tests() -> Vec<Live> {
    live_tests![
        sync:
            too_few_nodes,
            nodes_that_lost_their_data_while_another_is_away,
            more_nodes_lost_their_data_than_can_be,
            a_node_of_another_cluster,
            a_password_that_is_missing,
            a_ttl_that_is_too_short_for_the_network,
            a_resource_that_is_no_lock,
            three_nodes_become_five
    ]
}

/// Three nodes, and the list that the user has given.
struct Case {
    nodes: Vec<RedisServer>,
    urls: Vec<String>,
}

impl Case {
    fn start() -> Self {
        let nodes: Vec<_> = (0..3).map(|_| Options::new().in_memory().start()).collect();
        let urls = nodes.iter().map(RedisServer::url).collect();
        Self { nodes, urls }
    }

    fn redfence(&self, words: &str) -> CommandOutput {
        let mut command = command(&words.split(' ').collect::<Vec<_>>());
        command.env("REDFENCE_NODES", self.urls.join(","));
        finish(command)
    }

    /// Asserts that the command fails with this advice.
    #[track_caller]
    fn advised(&self, words: &str, advice: &str) {
        let failed = self.redfence(words);
        assert!(failed.code != 0, "{words} works: {failed:?}");
        failed.reports(advice);
    }
}

/// A quarantine lasts for the longest TTL that was requested, so these ask for less than the default.
const TRY: &str = "acquire r --ttl 4s --nowait";
const WAIT: &str = "acquire r --ttl 4s --timeout 60s";

fn too_few_nodes() {
    let case = Case::start();
    case.redfence("acquire first --ttl 1s").expect(0);
    case.nodes[0].kill();
    case.nodes[1].kill();
    case.advised(TRY, "start the unreachable nodes, then try again");
    case.nodes[0].restart(Restart::KeepData);
    case.nodes[1].restart(Restart::KeepData);
    case.redfence(WAIT).expect(0);
}

fn nodes_that_lost_their_data_while_another_is_away() {
    let case = Case::start();
    case.redfence("acquire first --ttl 1s").expect(0);
    case.nodes[0].kill();
    case.nodes[1].restart(Restart::Empty);
    case.advised(TRY, "next: start the unreachable nodes");
    case.advised("join", "start these nodes: they may have token counters that the others lack");
    case.nodes[0].restart(Restart::KeepData);
    case.redfence(WAIT).expect(0);
}

fn more_nodes_lost_their_data_than_can_be() {
    let case = Case::start();
    case.redfence("acquire first --ttl 1s").expect(0);
    case.nodes[0].restart(Restart::Empty);
    case.nodes[1].restart(Restart::Empty);
    for words in [TRY, "run r --nowait -- true", "run r --timeout 1s -- true", "ready", "list", "status r"] {
        case.advised(words, "next: run redfence init");
    }
    for words in ["ready", "status r", "doctor --watch 100ms"] {
        let ran = case.redfence(words);
        let printed = ran.stdout + &ran.stderr;
        assert!(printed.contains("cannot rejoin") && !printed.contains("redfence join"), "{printed}");
    }
    // An attempt that finds another client's key can end before it has seen that both nodes lost their data.
    let racing: Vec<_> = std::thread::scope(|scope| {
        let machines = [(); 8].map(|()| scope.spawn(|| case.redfence(TRY)));
        machines.map(|machine| machine.join().unwrap()).into()
    });
    for ran in racing.into_iter().filter(|ran| ran.code != 75) {
        ran.expect(69).reports("next: run redfence init");
    }
    case.advised("join", "run redfence init, which resumes tokens above the clocks");
    case.redfence("init --floor 5000 --max-rejoin-wait 4s").expect(0);
    let handle = case.redfence(WAIT).expect(0).json();
    assert!(handle["token"].as_u64() > Some(5_000), "{handle}");
}

fn a_node_of_another_cluster() {
    let (mut case, other) = (Case::start(), Case::start());
    case.redfence("acquire r --ttl 1s").expect(0);
    other.redfence("acquire r --ttl 1s").expect(0);
    case.urls[0] = other.urls[0].clone();
    case.urls[1] = other.urls[1].clone();
    // Two clusters in one list: two nodes are of one, and one is of the other.
    case.advised("join", "remove it from the list, or delete its data first");
    case.nodes[2].ask::<String>(&["FLUSHALL"]);
    case.redfence("acquire r --timeout 30s").expect(0);
}

fn a_password_that_is_missing() {
    let mut case = Case::start();
    for node in &case.nodes {
        node.ask::<String>(&["CONFIG", "SET", "requirepass", "p@ss/word"]);
    }
    case.advised("acquire r --timeout 30s", "give user and password in the URL, as user:password@host:port");
    let plain = case.urls.clone();
    for url in &mut case.urls {
        *url = url.replace("redis://", "redis://default:p@ss/word@");
    }
    // The error for an unescaped password shows how to escape it.
    case.advised("acquire r --timeout 30s", "%40");
    case.urls = plain.iter().map(|url| url.replace("redis://", "redis://default:p%40ss%2Fword@")).collect();
    case.redfence("acquire r --timeout 30s").expect(0);
}

fn a_ttl_that_is_too_short_for_the_network() {
    let mut case = Case::start();
    case.redfence("acquire r --ttl 1s").expect(0);
    let far: Vec<_> = case.nodes.iter().map(Proxy::before).collect();
    far.iter().for_each(|proxy| proxy.delay(Duration::ZERO, Duration::from_millis(60)));
    case.urls = far.iter().map(Proxy::url).collect();
    case.advised("acquire s --ttl 50ms --nowait", "use a longer --ttl");
    case.redfence("acquire s --ttl 10s --timeout 30s").expect(0);
}

fn a_resource_that_is_no_lock() {
    let case = Case::start();
    for node in &case.nodes {
        node.ask::<i64>(&["HSET", "users", "a", "b"]);
    }
    case.advised("acquire users --timeout 30s", "use another resource name, or a --prefix");
    case.redfence("acquire users --timeout 30s --prefix locks:").expect(0);
}

/// `docs/operations.md`: change the number of nodes.
fn three_nodes_become_five() {
    let (mut case, more) = (Case::start(), Case::start());
    let before = case.redfence("acquire r --ttl 1s").expect(0).json();
    let three = case.urls.clone();
    case.urls.extend_from_slice(&more.urls[..2]);
    case.advised("acquire r --timeout 30s", "give every client the same list");
    let high = case
        .nodes
        .iter()
        .filter_map(|node| node.ask::<Option<u64>>(&["HGET", "redfence:node", "high"]))
        .max();
    case.nodes.iter().for_each(|node| assert_eq!(node.ask::<u64>(&["DEL", "redfence:node"]), 1));
    case.redfence(&format!("init --floor {}", high.expect("a number"))).expect(0);
    let after = case.redfence("acquire r --timeout 30s").expect(0).json();
    assert!(after["token"].as_u64() > before["token"].as_u64(), "{after} after {before}");
    // A client with the old list gets the same advice.
    case.urls = three;
    case.advised("acquire r --timeout 30s", "give every client the same list");
}
