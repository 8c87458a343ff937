//! Puts a marker in every setting that can hold a secret, and searches every output for it.

use std::fs;
use std::process::Command;

use crate::support::{Options, Port, live_required, require_redis};
use crate::{CommandOutput, command, finish, redfence};

pub(crate) const MARKER: &str = "hunter2";

/// Also looks for the `Debug` form of the marker's bytes.
#[track_caller]
pub(crate) fn assert_hidden(output: &str) {
    let bytes = format!("{:?}", MARKER.as_bytes());
    let leaks = |line: &&str| line.contains(MARKER) || line.contains(bytes.trim_matches(['[', ']']));
    assert_eq!(output.lines().find(leaks), None);
}

fn searched(mut command: Command) -> CommandOutput {
    command.env("RUST_LOG", "trace");
    println!("{command:?}");
    let ran = finish(command);
    assert_hidden(&ran.stdout);
    assert_hidden(&ran.stderr);
    ran
}

fn words(line: &str) -> Command {
    command(&line.split(' ').collect::<Vec<_>>())
}

/// A secret in each position of an address, valid or not. Nothing listens on the port.
fn addresses(scheme: &str, port: &Port) -> [String; 6] {
    let host = port.addr();
    [
        format!("{scheme}://u:{MARKER}@{host}"),
        format!("{scheme}://u:{MARKER},{MARKER} {MARKER}/#@{host}"),
        format!("{scheme}://u:{MARKER}"),
        format!("{scheme}://{host}?password={MARKER}"),
        format!("typo://u:{MARKER}@{host}"),
        format!("u:{MARKER}@{host}"),
    ]
}

#[test]
fn no_setting_reveals_its_secret() {
    let (folder, port) = (tempfile::tempdir().unwrap(), Port::reserve());
    let (config, secret) = (folder.path().join("config.toml"), folder.path().join("secret"));
    let settings = redfence(&["config", "--json"]).expect(0).json();
    for setting in settings["settings"].as_array().unwrap() {
        let name = setting["name"].as_str().unwrap();
        let (values, nodes) = match name {
            "nodes" => {
                let urls =
                    ["redis", "redis+cluster", "rediss+sentinel"].map(|scheme| addresses(scheme, &port));
                (urls.concat(), String::new())
            }
            "namespace" | "shared" => {
                (addresses("redis", &port).to_vec(), format!("redis://{}", port.addr()))
            }
            "backend" => (addresses("etcd", &port).to_vec(), String::new()),
            "node-credentials" | "node-ca" | "node-certificate" | "node-key" | "store-credentials" => {
                // A key that has lost its line breaks, and too many lines for credentials.
                fs::write(&secret, format!("-----BEGIN PRIVATE KEY----- {MARKER}\n").repeat(3)).unwrap();
                let pasted = format!("-----BEGIN PRIVATE KEY----- {MARKER}");
                (vec!["secret".to_owned(), pasted], format!("rediss://{}", port.addr()))
            }
            "prefix"
            | "allow-weak-quorum"
            | "mode"
            | "node-timeout"
            | "max-rejoin-wait"
            | "no-upgrade-nodes"
            | "restart-after-total-loss" => continue,
            _ => panic!("add {name} to this test"),
        };
        for value in values {
            fs::write(&config, format!("allow-weak-quorum = true\n{name} = '{value}'")).unwrap();
            for line in ["config", "status r"] {
                let mut command = words(line);
                command.env("REDFENCE_CONFIG", &config).env("REDFENCE_NODES", &nodes);
                searched(command);
            }
        }
    }
}

#[test]
fn no_help_page_reveals_a_variable_or_the_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let url = format!("redis://u:{MARKER},x@127.0.0.1:1");
    fs::write(&file, format!("nodes = ['{url}']\nbackend = '{url}'")).unwrap();
    let help = redfence(&["-h"]).stdout;
    let listed = help.split_once("Commands:\n").unwrap().1.lines().take_while(|line| !line.is_empty());
    let names =
        listed.filter(|line| !line.starts_with("   ")).filter_map(|line| line.split_whitespace().next());
    let others = ["-h", "--help", "help agents work", "man", "completions zsh", "config", "config --json"];
    let documented = include_str!("../../README.md").split('`').filter(|word| {
        word.starts_with("REDFENCE_")
            && !word.contains([' ', '='])
            && !["REDFENCE_METRICS", "REDFENCE_NO_UPGRADE_NODES"].contains(word)
            && !["REDFENCE_ALLOW_WEAK_QUORUM", "REDFENCE_RESTART_AFTER_TOTAL_LOSS"].contains(word)
    });
    for line in names.map(|name| format!("help {name}")).chain(others.map(str::to_owned)) {
        let mut command = words(&line);
        command.envs(documented.clone().map(|name| (name, &url))).env("REDFENCE_CONFIG", file.path());
        searched(command).expect(0);
    }
}

#[test]
fn a_rejected_argument_is_not_quoted_with_its_secret() {
    let port = Port::reserve();
    let misplaced = ["--json", "status r", "status r --mode", "man"].map(|line| (line, "redis"));
    let stores = ["serve --embedded 3 --listen 127.0.0.1:0 --store", "simulate --strategy none --memory"];
    let stores = stores.into_iter().flat_map(|line| [(line, "redis"), (line, "postgres")]);
    for (line, scheme) in misplaced.into_iter().chain(stores) {
        for address in addresses(scheme, &port) {
            let mut command = words(line);
            command.arg(address);
            assert_ne!(searched(command).code, 0);
        }
    }
    let mut flag = words("config");
    flag.env("REDFENCE_NO_UPGRADE_NODES", &addresses("redis", &port)[0]);
    searched(flag).expect(2).reports("--no-upgrade-nodes");
    searched(words(&format!("list --node-credentials {MARKER}"))).expect(78).reports("no such file");
}

#[test]
fn every_command_uses_the_credentials_and_certificates_and_reveals_none() {
    if let Err(why) = require_redis() {
        assert!(!live_required(), "{why}");
        return eprintln!("skipped: {why}");
    }
    let node = Options::new()
        .tls()
        .append_only(true)
        .user(&format!("app on >{MARKER} ~* &* +@all"))
        .password("other")
        .start();
    node.ask::<()>(&["CONFIG", "SET", "tls-auth-clients", "yes"]);
    let (folder, files) = (tempfile::tempdir().unwrap(), node.certificates());
    let config = folder.path().join("config.toml");
    let host = node.tls_url().rsplit(['/', '@']).next().unwrap().to_owned();
    let text = format!(
        "nodes = 'rediss://u:{MARKER}-overridden@{host}'\nallow-weak-quorum = true\nnode-timeout = '20s'\n\
         node-credentials = 'password'\nstore-credentials = 'password'\n\
         node-ca = {:?}\nnode-certificate = {:?}\nnode-key = {:?}",
        files.authority, files.certificate, files.key
    );
    fs::write(&config, text).unwrap();
    fs::write(folder.path().join("password"), format!("\u{feff}app\r\n{MARKER}\r\n")).unwrap();
    let key = fs::read_to_string(&files.key).unwrap();
    let run = |line: &str| {
        let mut command = words(line);
        command.env("REDFENCE_CONFIG", &config);
        let ran = searched(command);
        assert!(!format!("{ran:?}").contains(key.lines().nth(1).unwrap()));
        ran
    };
    for line in
        ["init", "join", "ready", "acquire r --ttl 10m", "status r", "list", "break r --reason x --yes"]
    {
        run(line).expect(0);
        run(&format!("{} --json", line.replace(" r", " s"))).expect(0);
    }
    assert!(run("doctor --watch 1ms --json").json()["nodes"][0]["server"].is_string());
    if cfg!(feature = "serve") {
        let serve = format!(
            "serve --listen 127.0.0.1:0 --stop-with-stdin --store redis://u:{MARKER}@{}",
            node.addr()
        );
        run(&serve).expect(0);
        run(&format!("{serve} --store-credentials=")).expect(78);
    }
    run("run t --ttl 10m -- env").expect(0);
    run("list --node-ca /dev/null").expect(78).reports("error: /dev/null: ").reports("check --node-ca");
    run("acquire r --node-credentials=").expect(78).reports("WRONGPASS");
    run("acquire r --node-ca=").expect(78).reports("invalid peer certificate").reports("--node-ca");
    run("acquire r --node-certificate= --node-key=").expect(78).reports("TLS failed");
}
