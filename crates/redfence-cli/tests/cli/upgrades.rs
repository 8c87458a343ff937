//! Which commands convert the node records of an older release.

use std::collections::BTreeMap;

use crate::servers::Servers;
use crate::{CommandOutput, finish};

const OWNER: &str = "00112233445566778899aabbccddeeff";

fn records(nodes: &Servers) -> [BTreeMap<&'static str, String>; 3] {
    const FIELDS: [&str; 9] =
        ["version", "high", "epoch", "life", "longest", "vote", "incarnation", "ttl", "scan"];
    [0, 1, 2].map(|node| {
        let values: Vec<Option<String>> =
            nodes.query(node, &[&["HMGET", "redfence:node"][..], &FIELDS].concat());
        FIELDS.into_iter().zip(values).filter_map(|(field, value)| Some((field, value?))).collect()
    })
}

/// Three voters with node record 2, as 0.3.0 leaves it, and one held lock.
fn older_nodes() -> Servers {
    let nodes = Servers::start(3);
    nodes.redfence(&["init", "--floor", "500"]).expect(0);
    nodes.redfence(&["acquire", "held", "--ttl", "10m"]).expect(0);
    for (node, record) in records(&nodes).iter().enumerate() {
        for (old, new) in [("epoch", "vote"), ("life", "incarnation"), ("longest", "ttl")] {
            nodes.query::<()>(node, &["HSET", "redfence:node", old, &record[new], "version", "2"]);
            nodes.query::<()>(node, &["HDEL", "redfence:node", new, "seating"]);
        }
    }
    nodes
}

fn run(nodes: &Servers, line: &str) -> CommandOutput {
    nodes.redfence(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn reading_converts_nothing_and_doctor_says_what_a_write_will_do() {
    let nodes = older_nodes();
    let before = records(&nodes);
    for line in ["status r", "status r --permits 2", "list", "list --stale", "ready --all"] {
        run(&nodes, line).expect(0);
    }
    let found = run(&nodes, "doctor --json --watch 500ms").expect(1).json();
    let older = found["findings"].as_array().unwrap().iter().find(|one| one["check"] == "older-format");
    assert!(older.is_some_and(|older| older["why"].as_str().unwrap().contains("the first write")), "{found}");
    assert!(found["trial_ms"].is_null(), "{found}");
    assert_eq!(records(&nodes), before);

    let acquired = run(&nodes, "acquire r").expect(0);
    assert_eq!(acquired.expect_stderr("converted the node record").json()["token"], 502);
    assert!(records(&nodes).iter().all(|record| record["version"] == "3" && !record.contains_key("scan")));
    run(&nodes, "acquire s --no-upgrade-nodes").expect(0);
}

#[test]
fn the_flag_its_variable_and_its_key_forbid_the_conversion() {
    let nodes = older_nodes();
    let (before, holder) = (records(&nodes), nodes.query::<String>(0, &["GET", "held"]));
    // A release reads the lock first, and has nothing to convert if the owner does not hold it.
    run(&nodes, &format!("--no-upgrade-nodes release r --owner {OWNER}")).expect(79);
    for (line, code) in [
        ("acquire r", 78),
        ("run r -c true", 78),
        (&format!("extend r --owner {OWNER}"), 78),
        (&format!("release held --owner {holder}"), 78),
        ("break held --reason stuck --yes", 78),
        ("join", 78),
        ("init --floor 900", 78),
        ("ready", 69),
        ("simulate --ops 1", 78),
    ] {
        run(&nodes, &format!("--no-upgrade-nodes {line}"))
            .expect(code)
            .expect_stderr("without --no-upgrade-nodes");
    }
    assert!(
        run(&nodes, "--no-upgrade-nodes doctor --watch 1ms")
            .expect(2)
            .stdout
            .contains("forbids the conversion")
    );

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "no-upgrade-nodes = true\nnode-timeout = '20s'").unwrap();
    let join = |variables: &[(&str, &str)]| {
        let mut command = nodes.command(&["join"]);
        command.envs(variables.iter().copied());
        finish(command)
    };
    let config = ("REDFENCE_CONFIG", file.path().to_str().unwrap());
    join(&[("REDFENCE_NO_UPGRADE_NODES", "1")]).expect(78);
    join(&[config]).expect(78);
    assert_eq!(records(&nodes), before);

    join(&[config, ("REDFENCE_NO_UPGRADE_NODES", "0")]).expect(0).expect_stderr("converted the node record");
    assert!(records(&nodes).iter().all(|record| record["version"] == "3" && !record.contains_key("scan")));
}
