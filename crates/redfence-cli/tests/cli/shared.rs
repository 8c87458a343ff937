//! `--shared`, and the settings that decide what a command shares. The Python tests cover the server's
//! recovery.

use std::fs;
use std::path::Path;

use tempfile::TempDir;

use crate::servers::Servers;
use crate::{CommandOutput, command, finish};

/// Runs a command with its own home directory and these variables.
fn run_with_home(home: &Path, variables: &[(&str, &str)], args: &[&str]) -> CommandOutput {
    let mut command = command(args);
    command.env("HOME", home).envs(variables.iter().copied());
    finish(command)
}

#[test]
fn the_flag_the_variable_and_the_file_reach_one_server() {
    let home = TempDir::new().unwrap();
    let run = |variables: &[(&str, &str)], args: &[&str]| run_with_home(home.path(), variables, args);
    let held = run(&[], &["acquire", "a", "--ttl=5m", "--shared=app"]).expect(0).json();
    // Each command finds the previous command's server stopping or stopped.
    run(&[("REDFENCE_SHARED", "app")], &["run", "a", "--nowait", "--", "true"]).expect(75);
    let file = home.path().join("config.toml");
    let config = [("REDFENCE_CONFIG", file.to_str().unwrap())];
    fs::write(&file, "shared = '.local/share/redfence/app'\nnode-timeout = '20s'").unwrap();
    assert_eq!(run(&config, &["list", "--json"]).expect(0).json()["locks"][0]["resource"], "a");

    fs::write(&file, "nodes = '127.0.0.1:1'\nnode-timeout = '20s'").unwrap();
    let owner = held["owner"].as_str().unwrap();
    run(&config, &["release", "a", "--owner", owner, "--shared=~/.local/share/redfence/app"]).expect(0);
    fs::write(&file, "nodes = '127.0.0.1:1'\nshared = 'app'").unwrap();
    run(&config, &["list"]).expect(78).expect_stderr("shared and nodes are both set");
}

#[test]
fn a_command_uses_the_prefix_and_settings_of_the_running_server() {
    let home = TempDir::new().unwrap();
    let file = home.path().join("config.toml");
    fs::write(&file, "prefix = 'p:'\nnamespace = 'n:'\nnode-timeout = '20s'").unwrap();
    let variables = [("REDFENCE_CONFIG", file.to_str().unwrap()), ("REDFENCE_SHARED", "app")];
    let inner = |settings: &str| {
        let script = format!("{settings} \"$0\" acquire a --nowait");
        run_with_home(
            home.path(),
            &variables,
            &["run", "a", "--", "sh", "-c", &script, env!("CARGO_BIN_EXE_redfence")],
        )
    };
    inner(&format!("REDFENCE_CONFIG='{}'", crate::common::CONFIG)).expect(75);
    inner("REDFENCE_STORE=in-process").expect(78).expect_stderr("same settings");
}

#[test]
fn what_cannot_be_shared_is_refused() {
    let home = TempDir::new().unwrap();
    let run = |args: &[&str]| run_with_home(home.path(), &[], args);
    for name in ["redis://u:hunter2@a", "..", "a b"] {
        let refused = run(&["list", "--shared", name]).expect(2);
        assert!(!refused.expect_stderr("plain name").stderr.contains("hunter2"));
    }
    run(&["tour", "--shared=app"]).expect(2).expect_stderr("cannot be used with this command");
    run(&["serve", "--shared=app", "--embedded=3"]).expect(2).expect_stderr("cannot be used with --embedded");
    assert_eq!(fs::read_dir(&home).unwrap().count(), 0);
}

#[test]
fn a_damaged_log_is_kept_and_explained() {
    let home = TempDir::new().unwrap();
    let (log, damaged) = (home.path().join("node.aof"), b"\0\0*1\r\n$4\r\nPING\r\n");
    fs::write(&log, damaged).unwrap();
    let refused =
        run_with_home(home.path(), &[], &["list", "--shared", home.path().to_str().unwrap()]).expect(78);
    refused.expect_stderr("log damaged at byte 0").expect_stderr("move node.aof");
    assert_eq!(fs::read(&log).unwrap(), damaged);
}

#[test]
fn memory_reads_the_store_from_the_environment() {
    let home = TempDir::new().unwrap();
    let store = format!("sqlite:{}/memory", home.path().display());
    let variables = [("REDFENCE_STORE", store.as_str())];
    run_with_home(home.path(), &variables, &["memory", "put", "key", "value"]).expect(0);
    assert_eq!(
        run_with_home(home.path(), &[], &["memory", "get", "key", "--store", &store]).expect(0).stdout,
        "value"
    );
    run_with_home(home.path(), &variables, &["memory", "list", "--shared=app"])
        .expect(0)
        .expect_stderr("--shared has no effect");
}

#[cfg(feature = "mcp")]
#[test]
fn mcp_warns_of_embedded_nodes_beside_a_shared_store() {
    let (home, node) = (TempDir::new().unwrap(), Servers::start(1));
    let (file, url) = (home.path().join("memory"), node.urls());
    let store = format!("sqlite:{}", file.display());
    let run = |variables: &[(&str, &str)], args: &[&str]| {
        run_with_home(home.path(), variables, &[&["mcp"], args].concat())
    };
    run(&[("REDFENCE_STORE", &store)], &["--embedded=3"])
        .expect_stderr("the locks are private to this process");
    assert!(file.exists());
    let nodes = ["--nodes", &url, "--allow-weak-quorum"];
    assert!(!run(&[("REDFENCE_STORE", &store)], &nodes).stderr.contains("private"));
    run(&[], &[]).expect(78).expect_stderr("--shared NAME");
}

#[test]
fn the_error_for_one_redis_names_the_variable_that_accepts_it() {
    let (home, node) = (TempDir::new().unwrap(), Servers::start(1));
    let args = ["run", "a", "--nodes", &node.urls(), "--", "true"];
    run_with_home(home.path(), &[], &args).expect(78).expect_stderr("set REDFENCE_ALLOW_WEAK_QUORUM=1");
    run_with_home(home.path(), &[("REDFENCE_ALLOW_WEAK_QUORUM", "0")], &args).expect(78);
    run_with_home(home.path(), &[("REDFENCE_ALLOW_WEAK_QUORUM", "1")], &args).expect(0);
    let shown = run_with_home(home.path(), &[("REDFENCE_RESTART_AFTER_TOTAL_LOSS", "1")], &["config"])
        .expect(0)
        .stdout;
    assert!(shown.lines().any(|line| line.contains("restart-after-total-loss") && line.contains("true")));
}
