//! `redfence run`: one test for each guarantee.

mod outages;

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, UNIX_EPOCH};

use redfence::lock::clock::{Clock, SystemClock};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::common::job::{Job, is_running, pid};
use crate::servers::Servers;
use crate::stalls::{repeat_until_conclusive, with_stall_detection};
use crate::support::{KillOnDrop, SHORT_DEADLINE, wait_until};
use crate::{SHORT_NODE_TIMEOUT, assert_fields, program};

fn state(file: &Path) -> Value {
    serde_json::from_slice(&fs::read(file).expect("the state file")).expect("always a whole document")
}

pub(crate) fn is_free(nodes: &Servers) -> bool {
    nodes.redfence(&["status", "r", "--json"]).expect(0).json()["state"] == "free"
}

/// B88: the exit code of the command was lost.
#[test]
fn b88_the_exit_code_is_that_of_the_command() {
    let nodes = Servers::start(3);
    let run = |args: &[&str]| nodes.redfence(&[&["run", "r", "--"], args].concat());
    run(&["true"]).expect(0);
    run(&["sh", "-c", "exit 42"]).expect(42);
    run(&["sh", "-c", "kill -9 $$"]).expect(137);
    run(&["no-such-command"]).expect(127).expect_stderr("cannot be started");
    run(&["/etc/passwd"]).expect(126).expect_stderr("chmod +x");
    assert!(is_free(&nodes), "a command that has ended or never begun keeps no lock");
}

/// B98: arguments were split, and flags of the command taken for our own.
#[test]
fn b98_arguments_reach_the_command_as_they_are() {
    let nodes = Servers::start(3);
    let args = ["run", "r", "--", "printf", "%s|", "--ttl", "x", "a  b", "$HOME", "--", ""];
    assert_eq!(nodes.redfence(&args).expect(0).stdout, "--ttl|x|a  b|$HOME|--||");
    nodes.redfence(&["run", "r"]).expect(2);
    nodes.redfence(&["run", "r", "--json", "--", "true"]).expect(2).expect_stderr("REDFENCE_STATE_FILE");
}

#[test]
fn input_and_output_are_those_of_the_command() {
    let nodes = Servers::start(3);
    let mut cat = nodes.command(&["run", "r", "--", "cat"]);
    let input = tempfile::NamedTempFile::new().unwrap();
    fs::write(&input, "one\ntwo").unwrap();
    cat.stdin(input.reopen().unwrap());
    assert_eq!(crate::finish(cat).expect(0).stdout, "one\ntwo");
}

#[test]
fn run_waits_for_a_held_lock_unless_nowait_is_given() {
    let nodes = Servers::start(3);
    let handle = nodes.redfence(&["acquire", "r", "--ttl", "60s"]).expect(0).json();
    let run = |options: &[&str]| nodes.redfence(&[&["run", "r"], options, &["--", "echo", "ran"]].concat());
    assert_eq!(run(&["--nowait"]).expect(75).expect_stderr("held by another").stdout, "");
    run(&["--nowait", "--conflict-exit-code", "9"]).expect(9).expect_stderr("held by another");
    let silent = run(&["--nowait", "--conflict-exit-code", "0"]).expect(0);
    assert_eq!((silent.stdout.as_str(), silent.stderr.as_str()), ("", ""), "cron sends every word by mail");

    let mut waiting = Job::spawn(nodes.command(&["run", "r", "--", "echo", "ran"]));
    nodes.redfence(&["release", "r", "--owner", handle["owner"].as_str().unwrap()]).expect(0);
    assert_eq!((waiting.line().as_str(), waiting.wait_for_exit()), ("ran", Some(0)));
}

/// B8: a held lock was reported as a Redis outage when the timeout expired during an attempt.
#[test]
fn b8_a_timeout_during_an_attempt_still_reports_contention() {
    let nodes = Servers::start(3);
    nodes.redfence(&["acquire", "r", "--ttl", "60s"]).expect(0);
    let run = |millis: u64| {
        let timeout = format!("{millis}ms");
        let mut command = nodes.command(&["run", "r", "--timeout", &timeout, "--", "true"]);
        command.stderr(Stdio::null());
        KillOnDrop::spawn(&mut command).expect("the binary starts")
    };
    for mut waiting in (4_000..4_100).step_by(10).map(run).collect::<Vec<_>>() {
        wait_until(SHORT_DEADLINE, || waiting.has_ended());
        assert_eq!(waiting.child().wait().expect("it has ended").code(), Some(75));
    }
}

/// Consul #4439: signals were ignored while waiting.
#[test]
fn a_signal_ends_the_wait_and_leaves_nothing_behind() {
    let nodes = Servers::start(3);
    let handle = nodes.redfence(&["acquire", "r", "--ttl", "60s"]).expect(0).json();
    for signal in [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT] {
        let mut command = nodes.command(&["run", "r", "--", "true"]);
        command.env("RUST_LOG", "redfence=info").stderr(Stdio::piped());
        let mut waiting = KillOnDrop::spawn(&mut command).expect("the binary starts");
        let log = BufReader::new(waiting.child().stderr.take().expect("stderr is piped"));
        assert!(log.lines().map_while(Result::ok).any(|line| line.contains("not acquired")));
        kill_process(pid(&waiting.id().to_string()), signal).expect("it runs");
        wait_until(SHORT_DEADLINE, || waiting.has_ended());
        assert_eq!(waiting.child().wait().unwrap().code(), Some(128 + signal.as_raw()));
    }
    nodes.redfence(&["release", "r", "--owner", handle["owner"].as_str().unwrap()]).expect(0);
    assert!(is_free(&nodes));
}

/// B96: signals were not forwarded to the command, or orphaned it.
#[test]
fn b96_signals_reach_the_command_and_its_exit_code_is_returned() {
    let nodes = Servers::start(3);
    let script = "for s in INT TERM HUP QUIT USR1 USR2 WINCH; do trap \"echo $s; exit 7\" $s; done; echo ready; \
                  while :; do sleep 0.02; done";
    let signals = [
        ("INT", Signal::INT),
        ("TERM", Signal::TERM),
        ("HUP", Signal::HUP),
        ("QUIT", Signal::QUIT),
        ("USR1", Signal::USR1),
        ("USR2", Signal::USR2),
        ("WINCH", Signal::WINCH),
    ];
    for (name, signal) in signals {
        let (mut job, _) = Job::start(&nodes, &[], script);
        job.signal(signal);
        assert_eq!((job.line().as_str(), job.wait_for_exit()), (name, Some(7)));
    }
    assert!(is_free(&nodes));
    let (mut job, _) = Job::start(&nodes, &[], "echo ready; exec sleep 60");
    job.signal(Signal::TERM);
    assert_eq!(job.wait_for_exit(), Some(143), "killed by the signal");
}

#[test]
fn a_second_ctrl_c_kills_a_command_that_ignores_the_first() {
    let nodes = Servers::start(3);
    let script = "trap 'echo first' INT; echo ready; while :; do sleep 0.02; done";
    let (mut job, _) = Job::start(&nodes, &[], script);
    job.signal(Signal::INT);
    assert_eq!(job.line(), "first");
    job.signal(Signal::INT);
    assert_eq!(job.wait_for_exit(), Some(137));
}

#[test]
fn a_signal_ignored_at_startup_stays_ignored() {
    let nodes = Servers::start(3);
    let mut command = program("sh", &[]);
    command.args(["-c", "trap '' HUP; exec \"$0\" run r -- sh -c 'echo ready; read line; echo on'"]);
    command.arg(env!("CARGO_BIN_EXE_redfence")).env("REDFENCE_NODES", nodes.urls()).stdin(Stdio::piped());
    let mut job = Job::spawn(command);
    assert_eq!(job.line(), "ready");
    job.signal(Signal::HUP);
    drop(job.process.child().stdin.take());
    assert_eq!((job.line().as_str(), job.wait_for_exit()), ("on", Some(0)));
}

#[test]
fn the_environment_describes_the_lock_and_the_state_file_follows_extensions() {
    let nodes = Servers::initialized(3);
    let script = "echo $REDFENCE_TOKEN $REDFENCE_RESOURCE $REDFENCE_OWNER $REDFENCE_BACKEND_ID \
                  $REDFENCE_VALID_UNTIL_UNIX_MS $REDFENCE_STATE_FILE; read line";
    let mut command = nodes.command(&["run", "r", "--ttl", "5s", "--grace", "0s", "--", "sh", "-c", script]);
    // The variables of an enclosing run must be overridden.
    command.env("REDFENCE_TOKEN", "1").env("REDFENCE_OWNER", "another").stdin(Stdio::piped());
    let mut job = Job::spawn(command);
    let line = job.line();
    let fields: Vec<_> = line.split(' ').collect();
    let (token, until) = (fields[0].parse::<u64>().unwrap(), fields[4].parse::<u64>().unwrap());
    assert_eq!((fields[1], fields[3]), ("r", "redlock"));
    let key: Option<String> = (0..3).find_map(|node| nodes.query(node, &["GET", "r"]));
    assert_eq!(key.as_deref(), Some(fields[2]));

    let file = PathBuf::from(fields[5]);
    let access = file.parent().unwrap().metadata().unwrap().permissions().mode();
    assert_eq!(access & 0o777, 0o700, "the owner value suffices to release the lock");
    let names = ["schema", "resource", "owner", "token", "backend_id", "held", "valid_until_unix_ms"];
    assert_fields(&state(&file), &[&names[..], &["permit"]].concat());
    assert_eq!((&state(&file)["schema"], &state(&file)["token"]), (&"redfence.run/1".into(), &token.into()));
    // The file is replaced atomically, so every read finds a complete document.
    wait_until(SHORT_DEADLINE, || state(&file)["valid_until_unix_ms"].as_u64().unwrap() > until + 2_000);
    assert_eq!(state(&file)["held"], true);
    drop(job.process.child().stdin.take());
    assert_eq!(job.wait_for_exit(), Some(1), "read finds no line");
    assert!(!file.exists() && !file.parent().unwrap().exists());
}

#[test]
fn classic_mode_takes_away_the_token_of_a_surrounding_lock() {
    let nodes = Servers::start(3);
    let inner =
        ["--mode", "classic", "run", "inner", "--", "sh", "-c", "echo $REDFENCE_RESOURCE-$REDFENCE_TOKEN"];
    let outer = [&["run", "outer", "--", env!("CARGO_BIN_EXE_redfence")], &inner[..]].concat();
    assert_eq!(nodes.redfence(&outer).expect(0).stdout, "inner-\n");
}

/// B42, B58b: a lock was kept for a worker that was dead. Consul #2022: a shell's children lived on.
#[test]
fn background_processes_end_before_the_release() {
    let nodes = Servers::start(3);
    let script = "sleep 600 & echo $!; exit 3";
    let (mut job, left) = Job::start(&nodes, &["--grace", "500ms"], script);
    wait_until(SHORT_DEADLINE, || is_free(&nodes));
    assert!(!is_running(&left), "the lock is free while {left} runs");
    assert_eq!(job.wait_for_exit(), Some(3));
}

#[test]
fn background_processes_may_finish_within_the_grace_period() {
    let nodes = Servers::start(3);
    let script = "(while kill -0 $$; do sleep 0.02; done; sleep 0.2; echo late) & exit 0";
    let args = ["run", "r", "--ttl", "60s", "--grace", "20s", "--", "sh", "-c", script];
    assert_eq!(nodes.redfence(&args).expect(0).stdout, "late\n");
}

/// B55: a failed release masked the error of the protected work.
#[test]
fn b55_the_exit_code_counts_although_the_nodes_have_died() {
    let mut nodes = Servers::initialized(3);
    let mut command = nodes.command(&[
        "run",
        "r",
        "--ttl",
        "10m",
        SHORT_NODE_TIMEOUT,
        "--",
        "sh",
        "-c",
        "echo ready; read line; exit 7",
    ]);
    command.stdin(Stdio::piped());
    let mut job = Job::spawn(command);
    assert_eq!(job.line(), "ready");
    (0..3).for_each(|node| nodes.kill(node));
    drop(job.process.child().stdin.take());
    assert_eq!(job.wait_for_exit(), Some(7));
}

/// A command that ignores SIGTERM. It prints its PID, validity and state file, and then simulates work by
/// touching a file every 20 ms.
struct TermIgnoringJob {
    job: Job,
    id: Pid,
    valid_until: i64,
    state: PathBuf,
    work: tempfile::NamedTempFile,
}

impl TermIgnoringJob {
    fn start(nodes: &Servers, lock_name: &str) -> Self {
        let script = "trap '' TERM; echo $$ $REDFENCE_VALID_UNTIL_UNIX_MS $REDFENCE_STATE_FILE; \
                      while :; do : > \"$WORK\"; sleep 0.02; done";
        let work = tempfile::NamedTempFile::new().expect("a file");
        let mut command =
            nodes.command(&["run", lock_name, "--ttl", "4s", SHORT_NODE_TIMEOUT, "--", "sh", "-c", script]);
        command.env("WORK", work.path()).stderr(Stdio::piped());
        let mut job = Job::spawn(command);
        let line = job.line();
        let fields: Vec<_> = line.splitn(3, ' ').collect();
        let valid_until = fields[1].parse().expect("a time");
        Self { job, id: pid(fields[0]), valid_until, state: PathBuf::from(fields[2]), work }
    }

    fn is_running(&self) -> bool {
        is_running(&self.id.as_raw_nonzero().to_string())
    }

    /// Waits for the end of the command, and watches for stalls of the machine meanwhile.
    fn watch(&mut self) -> StopTiming {
        let clock = SystemClock::default();
        let now = || (clock.unix_micros() / 1_000) as i64;
        let (mut polled_at, mut recovered) = (now(), 0);
        wait_until(SHORT_DEADLINE, || {
            let ended = !self.is_running();
            // An extension may have been in flight. The state file is removed at exit.
            let state: Option<Value> =
                fs::read(&self.state).ok().and_then(|text| serde_json::from_slice(&text).ok());
            if let Some(state) = state.filter(|state| state["held"] == true) {
                self.valid_until = state["valid_until_unix_ms"].as_i64().expect("a time");
            }
            let previous = std::mem::replace(&mut polled_at, now());
            if polled_at - previous > REAPER_MARGIN_MS / 2 && previous < self.valid_until.max(recovered) {
                recovered = polled_at + REAPER_MARGIN_MS;
            }
            ended
        });
        let last_work_at = self.work.path().metadata().and_then(|file| file.modified()).expect("a file");
        let last_work_at = last_work_at.duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as i64;
        StopTiming { left: self.valid_until - last_work_at, stalled: (recovered - self.valid_until).max(0) }
    }
}

/// How long before the end of its validity the reaper kills a [`TermIgnoringJob`].
const REAPER_MARGIN_MS: i64 = 100;

/// When a command stopped working, in milliseconds.
#[derive(Debug)]
struct StopTiming {
    /// The remaining validity when the command last touched its file; negative if the lock had expired.
    left: i64,
    /// Zero, unless the machine stalled during the reaper's margin. Nothing can be killed during a stall,
    /// so work up to this much after the deadline proves nothing.
    stalled: i64,
}

/// Whether a command was late, and measured stalls account for every one that was.
fn late_by_a_stall(timings: &[StopTiming]) -> bool {
    timings.iter().any(|timing| timing.left <= 0)
        && timings.iter().all(|timing| timing.left + timing.stalled > 0)
}

/// Runs this many commands, kills all nodes, and measures when each command stops.
fn measure_stops_after_node_loss(commands: usize) -> Vec<StopTiming> {
    let mut nodes = Servers::initialized(3);
    let start = |number: usize| TermIgnoringJob::start(&nodes, &format!("r{number}"));
    let commands: Vec<_> = (0..commands).map(start).collect();
    (0..3).for_each(|node| nodes.kill(node));
    let watch = |mut command: TermIgnoringJob| {
        std::thread::spawn(move || {
            let left = command.watch();
            assert_eq!(command.job.wait_for_exit(), Some(79));
            left
        })
    };
    let watching: Vec<_> = commands.into_iter().map(watch).collect();
    watching.into_iter().map(|watched| watched.join().expect("the command was watched")).collect()
}

/// B94: the command kept running after the lock was lost. It must exit before another client can acquire.
#[test]
fn b94_a_command_is_gone_before_its_lock_can_pass_to_somebody_else() {
    let left =
        repeat_until_conclusive(|| measure_stops_after_node_loss(5), |timings| late_by_a_stall(timings));
    assert!(left.iter().all(|timing| timing.left > 0), "{left:?}");
}

/// Measures 100 lock losses, for the figure in the manual:
/// `scripts/test --test cli -- --ignored --nocapture hundred`.
#[test]
#[ignore = "long: a measurement of two minutes"]
fn the_command_stops_in_time_in_a_hundred_lock_losses() {
    let mut left: Vec<_> =
        (0..10).flat_map(|_| measure_stops_after_node_loss(10)).map(|timing| timing.left).collect();
    left.sort_unstable();
    println!(
        "gone before the end of validity, ms: least {}, median {}, most {}",
        left[0], left[50], left[99]
    );
    assert!(left[0] > 0, "{left:?}");
}

/// Deletes the lock on all nodes until `lost` holds. An extension between two deletions restores the key.
pub(crate) fn delete_until(nodes: &Servers, mut lost: impl FnMut() -> bool) {
    wait_until(SHORT_DEADLINE, || {
        (0..3).for_each(|node| nodes.query(node, &["DEL", "r"]));
        lost()
    });
}

/// B39: an operator deleted the lock, and the watchdog brought it back.
#[test]
fn b39_a_lock_that_was_deleted_by_hand_ends_the_command_and_stays_away() {
    let nodes = Servers::start(3);
    let script = "trap 'echo term; exit 0' TERM; echo ready; while :; do sleep 0.02; done";
    let (mut job, _) = Job::start(&nodes, &["--ttl", "10s", "--grace", "3300ms"], script);
    delete_until(&nodes, || job.process.has_ended());
    assert_eq!((job.line().as_str(), job.wait_for_exit()), ("term", Some(79)));
    assert!(is_free(&nodes));
}

#[test]
fn a_command_may_choose_to_outlive_its_lock() {
    let nodes = Servers::start(3);
    let script = "echo $REDFENCE_STATE_FILE; read line; exit 5";
    let args = ["run", "r", "--ttl", "4s", "--on-lost", "ignore", "--", "sh", "-c", script];
    let mut command = nodes.command(&args);
    command.stdin(Stdio::piped());
    let mut job = Job::spawn(command);
    let file = PathBuf::from(job.line());
    delete_until(&nodes, || state(&file)["held"] == false);
    drop(job.process.child().stdin.take());
    assert_eq!(job.wait_for_exit(), Some(5));
}

#[test]
fn max_hold_stops_the_command() {
    let nodes = Servers::start(3);
    let args = ["run", "r", "--max-hold", "300ms", "-c", "sleep 20; echo finished"];
    assert_eq!(nodes.redfence(&args).expect(79).expect_stderr("--max-hold").stdout, "");
    assert!(is_free(&nodes));
}

/// Cron starts a short job on machines whose clocks differ. Without `--min-hold`, it would run twice.
#[test]
fn a_short_job_may_keep_the_lock_for_longer() {
    let nodes = Servers::start(3);
    let mut command = nodes.command(&["run", "r", "--min-hold", "60s", "--", "sh", "-c", "echo $$; exit 4"]);
    command.env("RUST_LOG", "off");
    let mut job = Job::spawn(command);
    let id = job.line();
    wait_until(SHORT_DEADLINE, || !is_running(&id));
    nodes.redfence(&["run", "r", "--nowait", "--", "true"]).expect(75);
    job.signal(Signal::TERM);
    assert_eq!(
        job.wait_for_exit(),
        Some(4),
        "a signal ends the wait, and the code is still that of the command"
    );
    nodes.redfence(&["run", "r", "--nowait", "--", "true"]).expect(75);
}

/// B85: the supervisor was killed, and the command went on without a lock.
#[test]
fn b85_a_killed_supervisor_takes_the_command_with_it() {
    let nodes = Servers::start(3);
    let script = "trap '' TERM; sleep 600 & echo $$ $! $REDFENCE_STATE_FILE; wait";
    let (mut job, line) = Job::start(&nodes, &["--ttl", "60s"], script);
    let fields: Vec<_> = line.split(' ').collect();
    job.signal(Signal::KILL);
    wait_until(SHORT_DEADLINE, || !is_running(fields[0]) && !is_running(fields[1]));
    wait_until(SHORT_DEADLINE, || !Path::new(fields[2]).exists());
    assert_eq!(job.wait_for_exit(), None, "killed by a signal");
}

/// A frozen supervisor cannot extend the lease, so the reaper must kill the command before it expires.
#[test]
fn a_frozen_supervisor_does_not_keep_its_command_alive() {
    let scenario = || {
        let nodes = Servers::initialized(3);
        let mut command = TermIgnoringJob::start(&nodes, "r");
        command.job.process.freeze();
        let timing = command.watch();
        command.job.process.thaw();
        assert_eq!(command.job.wait_for_exit(), Some(79));
        timing
    };
    let timing = repeat_until_conclusive(scenario, |timing| late_by_a_stall(std::slice::from_ref(timing)));
    assert!(timing.left > 0, "{timing:?}");
}

/// Simulates a machine suspend: the supervisor, the reaper and the command are stopped until the lease has
/// expired.
#[test]
fn after_a_suspend_the_command_is_killed_at_once() {
    let nodes = Servers::initialized(3);
    let mut command = TermIgnoringJob::start(&nodes, "r");
    let supervisor = command.job.process.id();
    let children = || fs::read_to_string(format!("/proc/{supervisor}/task/{supervisor}/children")).unwrap();
    wait_until(SHORT_DEADLINE, || children().split_whitespace().count() == 1);
    let reaper = pid(&children());
    command.job.process.freeze();
    [reaper, command.id].into_iter().for_each(|other| kill_process(other, Signal::STOP).expect("it runs"));
    wait_until(SHORT_DEADLINE, || is_free(&nodes));
    assert!(command.is_running(), "the command is only suspended");
    let last_work = || command.work.path().metadata().unwrap().modified().unwrap();
    let before = last_work();
    kill_process(reaper, Signal::CONT).expect("it runs");
    wait_until(SHORT_DEADLINE, || !command.is_running());
    assert_eq!(last_work(), before, "it is not resumed for a grace period");
    command.job.process.thaw();
    assert_eq!(command.job.wait_for_exit(), Some(79));
    let messages = std::io::read_to_string(command.job.process.child().stderr.take().unwrap()).unwrap();
    assert!(messages.contains("this machine was paused"), "{messages}");
}

/// B19: a small TTL made the extension panic.
#[test]
fn b19_a_short_ttl_is_extended_or_refused() {
    let nodes = Servers::initialized(3);
    let scenario = || {
        let run = nodes.command(&["run", "r", "--ttl", "1500ms", "--", "sleep", "3"]);
        // A stall of a whole extension interval can cost so short a lease.
        with_stall_detection(Duration::from_millis(490), move || crate::finish(run))
    };
    repeat_until_conclusive(scenario, |(result, stalled)| *stalled && result.code == 79).0.expect(0);
    let refused = nodes.redfence(&["run", "r", "--ttl", "3s", "--grace", "2s", "--", "true"]).expect(2);
    refused.expect_stderr("use --ttl 6s or more");
    nodes.redfence(&["run", "r", "--ttl", "1ms", "--", "true"]).expect(2);
}
