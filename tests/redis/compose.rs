//! Checks that `docker-compose.yml` is valid, has the settings that safety depends on, and describes nodes on
//! which a lock works.
//!
//! Containers would need a Docker engine, so the nodes run as local processes with the file's settings.

use redfence_testing as support;

use std::assert_matches;
use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::error::AcquireError;
use redis::Commands;
use serde_json::Value;
use support::{
    KillOnDrop, Port, SHORT_DEADLINE, live, redis_binary, require_nothing, require_redis, wait_until,
};

const COMPOSE_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docker-compose.yml");

/// Checks that `docker-compose` is installed. It needs no engine to validate a file.
fn require_compose() -> Result<(), String> {
    match Command::new("docker-compose").arg("version").output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(format!("docker-compose version ends with {}", output.status)),
        Err(error) => {
            Err(format!("docker-compose cannot be run ({error}): install it (Debian: docker-compose)"))
        }
    }
}

#[live(needs = require_compose)]
fn a_compose_implementation_accepts_the_file() {
    let check = |file: &str| {
        let output =
            Command::new("docker-compose").args(["-f", file, "config", "-q"]).output().expect("it runs");
        (output.status.success(), String::from_utf8_lossy_owned(output.stderr))
    };
    let (accepted, stderr) = check(COMPOSE_FILE);
    assert!(accepted, "{stderr}");
    // Negative control: a misspelt key is rejected.
    let text =
        std::fs::read_to_string(COMPOSE_FILE).expect("the file").replace("healthcheck:", "healthchek:");
    let folder = tempfile::tempdir().expect("a folder");
    let wrong = folder.path().join("docker-compose.yml");
    std::fs::write(&wrong, text).expect("a file");
    let (accepted, stderr) = check(wrong.to_str().expect("UTF-8"));
    assert!(!accepted && stderr.contains("healthchek"), "{stderr}");
}

/// The file's services, with YAML anchors and merge keys resolved.
fn services() -> serde_json::Map<String, Value> {
    let text = std::fs::read_to_string(COMPOSE_FILE).expect("the file");
    let file: Value = serde_saphyr::from_str(&text).expect("YAML");
    file["services"].as_object().expect("services").clone()
}

/// The Redis nodes, by name.
fn nodes() -> Vec<(String, Value)> {
    let is_node =
        |service: &Value| service["image"].as_str().is_some_and(|image| image.starts_with("redis:"));
    services().into_iter().filter(|(_, service)| is_node(service)).collect()
}

/// A service's program and arguments.
fn command(service: &Value) -> Vec<String> {
    let arguments = service["command"].as_array().expect("a list");
    arguments
        .iter()
        .map(|argument| argument.as_str().unwrap_or_else(|| panic!("{argument} is no text")).to_owned())
        .collect()
}

#[live(needs = require_nothing)]
fn every_node_has_the_settings_that_safety_depends_on() {
    let nodes = nodes();
    assert_eq!(nodes.len(), 5);
    let (mut ports, mut volumes) = (BTreeSet::new(), BTreeSet::new());
    for (name, node) in &nodes {
        let command = command(node);
        let has_option = |option: &str, value: &str| command.windows(2).any(|pair| pair == [option, value]);
        assert!(
            has_option("--appendonly", "yes") && has_option("--appendfsync", "always"),
            "{name}: {command:?}"
        );
        assert!(
            has_option("--maxmemory-policy", "noeviction") && has_option("--no-appendfsync-on-rewrite", "no"),
            "{name}"
        );
        assert!(
            !command.iter().any(|argument| argument.contains("replicaof") || argument.contains("cluster")),
            "{name}"
        );
        let test = node["healthcheck"]["test"][1].as_str().unwrap_or_default();
        assert!(test.contains("PONG"), "{name}: a node that loads answers too, but not PONG: {test:?}");
        ports.insert(node["ports"][0].as_str().expect("a port").to_owned());
        volumes.insert(node["volumes"][0].as_str().expect("a volume").to_owned());
    }
    assert_eq!((ports.len(), volumes.len()), (5, 5), "each its own: {ports:?} {volumes:?}");
    for (name, service) in services() {
        for port in service["ports"].as_array().into_iter().flatten() {
            assert!(port.as_str().is_some_and(|port| port.starts_with("127.0.0.1:")), "{name}: {port}");
        }
        for volume in service["volumes"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            let local_path = volume.strip_prefix("./").and_then(|path| path.split(':').next());
            let exists = |path| std::path::Path::new(COMPOSE_FILE).with_file_name(path).exists();
            assert!(local_path.is_none_or(exists), "{name}: {volume}");
        }
        let image = service["image"].as_str().expect("an image");
        let (_, tag) = image.rsplit_once(':').unwrap_or_else(|| panic!("{name}: {image} has no tag"));
        assert!(
            tag == "local" || tag.starts_with(|first: char| first.is_ascii_digit() || first == 'v'),
            "{image}"
        );
    }
}

#[live(needs = require_nothing)]
fn agents_depend_on_all_nodes_and_share_one_node_list() {
    let (services, nodes) = (services(), nodes());
    let expected: Vec<_> = nodes.iter().map(|(name, _)| format!("redis://{name}:6379")).collect();
    let is_agent = |service: &Value| {
        service["command"].as_array().is_some_and(|arguments| arguments.contains(&Value::from("work")))
    };
    let agents: Vec<_> = services.iter().filter(|(_, service)| is_agent(service)).collect();
    assert_eq!(agents.len(), 3);
    for (name, agent) in agents {
        let node_list = agent["environment"]["REDFENCE_NODES"].as_str().expect("nodes");
        assert_eq!(node_list.split(',').collect::<Vec<_>>(), expected, "{name}");
        for (node, _) in &nodes {
            assert_eq!(agent["depends_on"][node]["condition"], "service_healthy", "{name} and {node}");
        }
        assert_eq!(agent["depends_on"]["fill"]["condition"], "service_completed_successfully", "{name}");
        assert_eq!(agent["volumes"], services["fill"]["volumes"], "{name} has the same store");
    }
}

/// A `redis-server` of this machine, with the settings of one service.
struct Node {
    _process: KillOnDrop,
    _data: tempfile::TempDir,
    port: Port,
}

impl Node {
    fn start(service: &Value) -> Self {
        let arguments = command(service);
        assert_eq!(arguments[0], "redis-server");
        let data = tempfile::Builder::new().prefix("redfence-compose-").tempdir().expect("a folder");
        support::remove_at_the_end(data.path());
        let port = Port::reserve();
        let mut server = Command::new(redis_binary());
        server.args(&arguments[1..]).args([
            "--bind",
            "127.0.0.1",
            "--port",
            &port.number().to_string(),
            "--dir",
        ]);
        server.arg(data.path()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = KillOnDrop::spawn(&mut server).expect("redis-server starts");
        let node = Self { _process: process, _data: data, port };
        wait_until(SHORT_DEADLINE, || node.query::<String>(&["PING"]).is_some_and(|reply| reply == "PONG"));
        node
    }

    fn url(&self) -> String {
        format!("redis://{}", self.port.addr())
    }

    fn query<T: redis::FromRedisValue>(&self, arguments: &[&str]) -> Option<T> {
        let mut connection = redis::Client::open(self.url()).ok()?.get_connection().ok()?;
        redis::cmd(arguments[0]).arg(&arguments[1..]).query(&mut connection).ok()
    }

    fn setting(&self, name: &str) -> String {
        let pair: Vec<String> = self.query(&["CONFIG", "GET", name]).expect("an answer");
        pair[1].clone()
    }
}

#[live(multi_thread)]
async fn a_lock_works_on_nodes_with_these_settings() {
    require_redis().expect("it was asked for");
    let servers: Vec<_> = nodes().iter().map(|(_, service)| Node::start(service)).collect();
    for server in &servers {
        let read = |name| server.setting(name);
        assert_eq!((read("appendonly"), read("appendfsync")), ("yes".into(), "always".into()));
        assert_eq!((read("maxmemory-policy"), read("maxmemory")), ("noeviction".into(), "0".into()));
        assert_eq!((read("no-appendfsync-on-rewrite"), read("save")), ("no".into(), String::new()));
        assert_eq!(read("replicaof"), "");
    }
    let locks = DistributedLock::builder()
        .nodes(servers.iter().map(Node::url))
        .ttl(Duration::from_secs(60))
        .node_timeout(SHORT_DEADLINE)
        .build()
        .expect("a lock");
    let guard = locks.acquire_timeout("compose", SHORT_DEADLINE).await.expect("it is free");
    let token = guard.token().expect("a token");
    let refused = locks.try_acquire("compose").await;
    assert_matches!(refused, Err(AcquireError::Contended { .. }));
    guard.release().await;
    let next = locks.acquire_timeout("compose", SHORT_DEADLINE).await.expect("it was given back");
    assert!(next.token().expect("a token") > token);
    next.release().await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    for server in &servers {
        let mut connection =
            redis::Client::open(server.url()).and_then(|client| client.get_connection()).expect("it answers");
        let key_exists: bool = connection.exists("compose").expect("an answer");
        assert!(!key_exists, "the lock's key is gone at every node");
    }
}
