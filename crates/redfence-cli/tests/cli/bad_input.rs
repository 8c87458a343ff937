//! Invalid input is reported with its values and the next step, before any node is contacted.

use crate::servers::Servers;
use crate::{CommandOutput, command, finish, redfence};

const OWNER: &str = "00112233445566778899aabbccddeeff";

/// Nothing listens on these ports. An invalid command must fail before it connects.
const UNREACHABLE_NODES: &str = "redis://127.0.0.1:1,redis://127.0.0.1:2,redis://127.0.0.1:3";

#[test]
fn invalid_arguments_are_usage_errors() {
    let long = "x".repeat(2_000);
    let cases: &[(&[&str], &str)] = &[
        (&["acquire", ""], "the resource name is empty"),
        (&["status", ""], "the resource name is empty"),
        (&["acquire", "redfence:node"], "reserved for redfence's own keys"),
        (&["acquire", "fence:x", "--prefix", "red"], "reserved for redfence's own keys"),
        (&["status", "redfence:counter:x"], "reserved for redfence's own keys"),
        (&["acquire", &long], "2000 bytes"),
        (&["acquire", "r", "--ttl", "0s"], "whole number of milliseconds"),
        (&["acquire", "r", "--ttl", "1.5ms"], "whole number of milliseconds"),
        (&["acquire", "r", "--ttl", "1ms"], "leaves no validity"),
        (&["extend", "r", "--owner", OWNER, "--ttl", "2ms"], "leaves no validity"),
        (&["acquire", "r", "--ttl", "30days"], "24 days"),
        (&["acquire", "r", "--nowait", "--timeout", "1s"], "cannot be used with"),
        (&["release", "r", "--owner", "me"], "32 lower-case hexadecimal digits"),
        (&["release", "r"], "--owner"),
        (&["aquire", "r"], "a similar subcommand exists: 'acquire'"),
        (
            &["simulate", "--strategy", "redis"],
            "possible values: none, classic, fenced, optimistic, adaptive, etcd, zookeeper",
        ),
        (&["simulate", "--strategy", "zookeper"], "a similar value exists: 'zookeeper'"),
        (&["acquire", "r", "--ttl", "10"], "a number with a unit"),
        (&["simulate", "--mode", "classic"], "--strategy classic or fenced"),
        (&["simulate", "--workers", "0"], "--workers 0"),
        (&["simulate", "--ops", "0"], "--ops 0"),
        (&["simulate", "--runs", "0"], "--runs 0"),
        (&["simulate", "--memory", "files:/tmp/x"], "--memory names no known store"),
        (&["simulate", "--strategy", "etcd"], "--backend etcd://"),
        (
            &["simulate", "--strategy", "zookeeper", "--backend", "etcd://127.0.0.1:1"],
            "--backend zookeeper://",
        ),
        (&["simulate", "--strategy", "optimistic", "--fault", "pause"], "has no effect"),
        (&["simulate", "--svg", "x.svg"], "--sweep"),
        (&["simulate", "--sweep", "--svg", "/nowhere/x.svg"], "cannot write --svg"),
        (&["simulate", "--strategy", "none", "--fault", "pause"], "no effect with --strategy none"),
        (&["simulate", "--fault", "node-crash"], "invalid value 'node-crash'"),
        (
            &["simulate", "--nodes", "embedded:1", "--allow-weak-quorum", "--fault", "node-hang"],
            "1 node(s) have none; use at least 3",
        ),
        (
            &["simulate", "--nodes", "redis://a,unix:///b,redis://c", "--fault", "delay"],
            "node 2 of --nodes has another kind; use redis://HOST:PORT",
        ),
        (&["init", "--floor", "9007199254740992"], "--floor"),
        (&["node", "--port", "99999"], "--port"),
    ];
    for (args, part) in cases {
        let mut command = command(args);
        command.env("REDFENCE_NODES", UNREACHABLE_NODES);
        finish(command).expect(2).expect_stderr(part);
    }
}

#[test]
fn invalid_node_lists_are_configuration_errors() {
    let cases = [
        ("", "no nodes"),
        (",", "no nodes"),
        ("redis://127.0.0.1:1", "tolerate only 0"),
        ("redis://127.0.0.1:1,redis://127.0.0.1:2", "tolerate only 0"),
        ("redis://127.0.0.1:1,redis://127.0.0.1:2,redis://127.0.0.1:1", "positions 1 and 3"),
        ("redis://127.0.0.1:1,ftp://127.0.0.1:2,redis://127.0.0.1:3", "node 2 of the list"),
        ("redis://127.0.0.1:1,,redis://127.0.0.1:3", "node 2 of the list"),
        ("embedded:3", "end with this command"),
        ("embedded:many", "is not a number of nodes"),
    ];
    for (nodes, part) in cases {
        redfence(&["--nodes", nodes, "acquire", "r"]).expect(78).expect_stderr(part);
    }
    redfence(&["acquire", "r"]).expect(78).expect_stderr("REDFENCE_NODES");
    for nodes in ["embedded:0", "embedded:2", "embedded:99"] {
        redfence(&["simulate", "--nodes", nodes]).expect(78);
    }
}

#[test]
fn unreachable_nodes_are_reported_one_by_one_without_their_passwords() {
    let nodes = "redis://:hunter2@127.0.0.1:1,redis://u:hunter2@127.0.0.1:2,redis://127.0.0.1:3";
    for args in [&["acquire", "r", "--nowait"][..], &["simulate", "--ops", "1"], &["status", "r"], &["init"]]
    {
        let mut all = vec!["--nodes", nodes];
        all.extend_from_slice(args);
        let result = redfence(&all).expect(69);
        assert!(!result.stderr.contains("hunter2") && !result.stdout.contains("hunter2"), "{result:?}");
    }
    redfence(&["--nodes", nodes, "acquire", "r", "--nowait"]).expect(69).expect_stderr("127.0.0.1:2");
    let bad = redfence(&["--nodes", "redis://u:hunter2@:x,a,b", "acquire", "r"]).expect(78);
    assert!(!bad.stderr.contains("hunter2"), "{}", bad.stderr);
    let memory = "redis:redis://:hunter2@127.0.0.1:1";
    let result = redfence(&["simulate", "--strategy", "none", "--ops", "1", "--memory", memory]).expect(69);
    assert!(result.stderr.contains("127.0.0.1:1") && !result.stderr.contains("hunter2"), "{}", result.stderr);
}

#[test]
fn a_server_that_is_no_redis_is_reported_on_one_line() {
    use std::io::{Read, Write};
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || {
                let mut stream = stream;
                let _ = stream.read(&mut [0; 4096]);
                let _ = stream.write_all(b"HTTP/1.0 400 Bad Request\r\n\r\n");
                // Closing with unread input would reset the connection.
                let _ = std::io::copy(&mut stream, &mut std::io::sink());
            });
        }
    });
    let nodes = format!("redis://localhost:{port},redis://127.0.0.1:{port},redis://127.0.0.1:1");
    let result = redfence(&["--nodes", &nodes, "acquire", "r", "--nowait"]).expect(69);
    result.expect_stderr("does not speak the Redis protocol");
    assert_eq!(
        result.stderr.lines().filter(|line| !line.starts_with("  next:")).count(),
        1,
        "{}",
        result.stderr
    );
}

fn with_config(text: &str, args: &[&str]) -> CommandOutput {
    let file = tempfile::NamedTempFile::with_suffix("config.toml").expect("a file");
    std::fs::write(&file, text).expect("written");
    let mut command = command(args);
    command.env("REDFENCE_CONFIG", file.path());
    command.envs(["REDFENCE_NODES", "REDFENCE_BACKEND", "REDFENCE_METRICS"].map(|name| (name, "")));
    finish(command)
}

#[test]
fn empty_variables_are_unset_and_the_file_may_be_saved_on_windows() {
    let text = "\u{feff}nodes = \"\"\"\r\n127.0.0.1:1\r\n127.0.0.1:2 127.0.0.1:3,\r\n\"\"\"\r\nmode = 'Fenced'\r\nnode-timeout = '30S'";
    let status = with_config(text, &["status", "r", "--json"]).expect(69).json();
    assert_eq!(status["nodes"][2]["node"], "127.0.0.1:3");
    // A mode in the file is no error for a command that has no mode.
    with_config(text, &["simulate", "--ops", "0"]).expect(2).expect_stderr("--ops 0");
    with_config("node-timeout = '1M'", &["config"]).expect(78).expect_stderr("M is ambiguous");
}

#[test]
fn a_mistake_in_the_file_is_reported_with_its_line_and_leaves_help_available() {
    with_config("\nmode = 'fast'", &["status", "r"]).expect(78).expect_stderr("config.toml: line 2: mode");
    with_config("\n\nnodes = 'ftp://a'", &["status", "r"]).expect(78).expect_stderr("config.toml, line 3");
    for help in [&["--help"][..], &["run", "-h"], &["man"], &["completions", "bash"]] {
        with_config("not TOML", help).expect(0);
    }
}

#[test]
fn control_characters_never_reach_the_terminal() {
    const TEXT: &str = "a\x1b[2J\u{9b}\x7f\u{202e}\r\nforged";
    let nodes = Servers::start(1);
    let run = |args: &[&str]| {
        let mut command = nodes.command(&[&["--allow-weak-quorum"], args].concat());
        command.env("RUST_LOG", "debug");
        let result = finish(command);
        let shown = format!("{}{}", result.stdout, result.stderr);
        let raw = shown.contains(['\x1b', '\u{9b}', '\x7f', '\u{202e}', '\r']) || shown.contains("\nforged");
        assert!(shown.contains("forged") && !raw, "{args:?}: {shown:?}");
        result
    };
    let handle = run(&["acquire", TEXT, "--label", TEXT, "--ttl", "10m"]).expect(0).json();
    assert_eq!(handle["resource"], TEXT);
    nodes.query::<()>(0, &["SET", "foreign", TEXT, "PX", "600000"]);
    for (args, code) in [
        (&["list"][..], 0),
        (&["status", TEXT], 0),
        (&["status", "foreign"], 0),
        (&["acquire", TEXT, "--nowait"], 75),
        (&["release", TEXT, "--owner", OWNER], 79),
        (&["break", TEXT, "--reason", TEXT], 2),
        (&["break", TEXT, "--reason", TEXT, "--yes"], 0),
        (&["status", TEXT], 0),
        (&["config", "--prefix", TEXT], 0),
        (&["acquire", "r", "--ttl", TEXT], 2),
        (&[TEXT], 2),
    ] {
        run(args).expect(code);
    }
}

#[test]
fn break_leaves_application_data_alone() {
    let nodes = Servers::start(3);
    let run = |args: &[&str]| nodes.redfence(args);
    run(&["init"]).expect(0);
    (0..3).for_each(|node| nodes.query::<()>(node, &["SET", "setting", "data"]));
    nodes.query::<()>(0, &["SET", "cached", "data", "PX", "600000"]);
    for key in ["setting", "cached"] {
        run(&["break", key, "--reason", "a typo", "--yes"]).expect(78).expect_stderr("is not a lock");
        assert_eq!(nodes.query::<String>(0, &["GET", key]), "data");
    }
}

#[test]
fn a_variable_that_looks_like_a_setting_is_reported_and_not_obeyed() {
    let with_variables = |args| {
        let mut command = command(args);
        command.envs([
            ("REDFENCE_PREFIX", "other:"),
            ("REDFENCE_NODE_TIMEOUT", "7s"),
            ("REDFENCE_NODES", UNREACHABLE_NODES),
        ]);
        finish(command).expect(0)
    };
    let shown = with_variables(&["config"][..]);
    shown.expect_stderr("REDFENCE_PREFIX is ignored; pass --prefix");
    assert!(!shown.expect_stderr("REDFENCE_NODE_TIMEOUT is ignored").stdout.contains("other:"));
    assert_eq!(with_variables(&["--prefix", "other:", "config", "--node-timeout", "7s"]).stderr, "");
}

#[test]
fn a_valkeys_store_gets_the_certificates_of_the_nodes() {
    let args = ["memory", "--store", "valkeys://127.0.0.1:1", "--node-ca", "/nowhere/ca.pem", "get", "k"];
    redfence(&args).expect(78).expect_stderr("/nowhere/ca.pem");
}
