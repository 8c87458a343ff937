//! Puts a marker in every setting that can hold a secret, and searches every output for it.

use std::fs;

use crate::common::secrets::{MARKER, command_from_line, run_checking_for_leaks};
use crate::redfence;
use crate::support::Port;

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
                let mut command = command_from_line(line);
                command.env("REDFENCE_CONFIG", &config).env("REDFENCE_NODES", &nodes);
                run_checking_for_leaks(command);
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
            && !["REDFENCE_METRICS", "REDFENCE_LOG_FORMAT", "REDFENCE_NO_UPGRADE_NODES"].contains(word)
            && !["REDFENCE_ALLOW_WEAK_QUORUM", "REDFENCE_RESTART_AFTER_TOTAL_LOSS"].contains(word)
    });
    for line in names.map(|name| format!("help {name}")).chain(others.map(str::to_owned)) {
        let mut command = command_from_line(&line);
        command.envs(documented.clone().map(|name| (name, &url))).env("REDFENCE_CONFIG", file.path());
        run_checking_for_leaks(command).expect(0);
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
            let mut command = command_from_line(line);
            command.arg(address);
            assert_ne!(run_checking_for_leaks(command).code, 0);
        }
    }
    let mut flag = command_from_line("config");
    flag.env("REDFENCE_NO_UPGRADE_NODES", &addresses("redis", &port)[0]);
    run_checking_for_leaks(flag).expect(2).expect_stderr("--no-upgrade-nodes");
    run_checking_for_leaks(command_from_line(&format!("list --node-credentials {MARKER}")))
        .expect(78)
        .expect_stderr("no such file");
}
