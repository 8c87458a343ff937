//! Locks of other languages, each in a process of its own.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use redfence::lock::Mode;
use serde_json::Value;

use crate::candidates::{Candidate, NODES};
use crate::cost::median_of;
use crate::support::{Cluster, Options};

/// The number of acquire-release pairs per candidate and round.
const PAIRS: u32 = 300;

pub(crate) fn report(rounds: usize) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(compare(rounds));
}

/// Where `scripts/test all` puts the packages of other languages.
fn installed(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/interop").join(path)
}

/// The sources of these programs.
fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/redis/interop").join(path)
}

/// The command that runs a script's acquire-release pairs, if the package at `needs` is installed.
fn script(program: PathBuf, script: &str, version: &[&str], needs: &str) -> Result<Command, String> {
    if !installed(needs).exists() {
        return Err("`scripts/test all` installs it".into());
    }
    let mut command = Command::new(program);
    command.env("REDFENCE_INTEROP_NODE", installed("node")).arg(source(script)).arg("pairs").args(version);
    Ok(command)
}

/// The program for Go is built here, and no test needs it.
fn redsync() -> Result<Command, String> {
    let program = installed("redsync");
    let mut build = Command::new("go");
    build.arg("build").arg("-o").arg(&program).arg(".").current_dir(source("redsync"));
    let built = build.output().map_err(|error| format!("it needs Go (Debian: golang-go): {error}"))?;
    if !built.status.success() {
        return Err(format!("it cannot be built: {}", String::from_utf8_lossy(&built.stderr).trim()));
    }
    let mut command = Command::new(program);
    command.arg("pairs");
    Ok(command)
}

async fn compare(rounds: usize) {
    let nodes = Cluster::with(NODES, &Options::new().append_only(false));
    let own = [
        ("minimal loop", Candidate::minimal(&nodes.urls()).await),
        ("redfence, fenced", Candidate::redfence(&nodes.urls(), Mode::Fenced)),
        ("rslock", Candidate::rslock(&nodes.urls())),
    ];
    let node = |version, package| {
        script(PathBuf::from("node"), "node_redlock.mjs", &["--version", version], package)
    };
    let python = "venv/bin/python";
    let others = [
        ("node-redlock 4", node("4", "node/node_modules/redlock-4")),
        ("node-redlock 5", node("5", "node/node_modules/redlock")),
        ("redlock-py", script(installed(python), "redlock_py.py", &[], python)),
        ("redsync", redsync()),
    ];
    let mut others = others.map(|(name, command)| {
        let command = command.inspect_err(|reason| println!("no {name}: {reason}")).ok();
        let command = command.map(|mut command| {
            command.args(["--resource", "peers", "--count", &PAIRS.to_string()]);
            command.args(["--nodes", &nodes.urls().join(",")]);
            command
        });
        (name, command)
    });
    let mut times = vec![Vec::new(); own.len() + others.len()];
    for round in 0..=rounds {
        let (ours, theirs) = times.split_at_mut(own.len());
        for ((name, candidate), times) in own.iter().zip(ours) {
            let time = pairs(name, candidate).await;
            // The first round connects and loads scripts.
            if round > 0 {
                times.push(time);
            }
        }
        for ((name, command), times) in others.iter_mut().zip(theirs) {
            let Some(command) = command else { continue };
            let output = command.output().expect("it is installed");
            let report: Value = serde_json::from_slice(&output.stdout).expect("a line of JSON");
            let micros = report["micros"].as_f64().unwrap_or_else(|| panic!("{name} says {report}"));
            if round > 0 {
                times.push(Duration::from_secs_f64(micros / 1e6));
            }
        }
    }
    println!("\nA pair of one task, {NODES} nodes, each program in its own process:\n");
    println!("| | time | ratio |\n|---|---|---|");
    let base = median_of(times[0].iter().copied()).as_secs_f64();
    let names = own.iter().map(|own| own.0).chain(others.iter().map(|other| other.0));
    for (name, times) in names.zip(&times).filter(|(_, times)| !times.is_empty()) {
        let time = median_of(times.iter().copied());
        println!("| {name} | {time:.1?} | {:.2} |", time.as_secs_f64() / base);
    }
}

#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
async fn pairs(name: &str, candidate: &Candidate) -> Duration {
    let started = Instant::now();
    for _ in 0..PAIRS {
        candidate.pair(name).await;
    }
    started.elapsed() / PAIRS
}
