//! `redfence run` ends every descendant of its command, and no other process.

use std::io::Write;
use std::process::Stdio;

use rustix::process::{Signal, kill_process, kill_process_group};

use crate::common::job::{Job, is_running, pid};
use crate::run::{delete_until, is_free};
use crate::servers::Servers;
use crate::support::{SHORT_DEADLINE, wait_until};

/// Starts workers that only SIGKILL ends: in another process group, in another session, and orphaned.
const ESCAPING_SCRIPT: &str = r#"
    echo $PPID
    worker='trap "" TERM INT; echo $$; exec sleep 90'
    timeout 90 sh -c "$worker" &
    setsid sh -c "$worker" &
    (setsid env -i sh -c "$worker" &)
    wait"#;

struct EscapingJob {
    job: Job,
    reaper: String,
    workers: [String; 3],
}

impl EscapingJob {
    fn start(nodes: &Servers, options: &[&str]) -> Self {
        let (mut job, reaper) = Job::start(nodes, &[&["--grace", "50ms"], options].concat(), ESCAPING_SCRIPT);
        Self { workers: [job.line(), job.line(), job.line()], job, reaper }
    }

    fn is_gone(&self) -> bool {
        !self.workers.iter().any(|worker| is_running(worker))
    }

    #[track_caller]
    fn ends_with(mut self, code: i32) {
        assert_eq!(self.job.wait_for_exit(), Some(code));
        assert!(self.is_gone(), "one of {:?} is alive", self.workers);
    }
}

#[test]
fn a_signal_ends_all_descendants_before_the_release() {
    let nodes = Servers::start(3);
    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        let escaping = EscapingJob::start(&nodes, &[]);
        escaping.job.signal(signal);
        wait_until(SHORT_DEADLINE, || is_free(&nodes));
        assert!(escaping.is_gone(), "{signal:?}");
        escaping.ends_with(128 + signal.as_raw());
    }
}

#[test]
fn a_lost_lock_ends_all_descendants() {
    let nodes = Servers::start(3);
    let mut escaping = EscapingJob::start(&nodes, &["--ttl", "5s"]);
    delete_until(&nodes, || escaping.job.process.has_ended());
    escaping.ends_with(79);
}

#[test]
fn max_hold_ends_a_job_that_keeps_forking() {
    let nodes = Servers::start(3);
    let script =
        "trap '' TERM; for i in $(seq 200); do (setsid sh -c 'sleep 20; echo alive' &); sleep 0.02; done";
    let run = nodes.redfence(&["run", "r", "--max-hold", "500ms", "--grace", "50ms", "-c", script]);
    assert_eq!(run.expect(79).expect_stderr("was stopped").stdout, "");
}

#[test]
fn killing_the_process_group_of_redfence_ends_all_descendants() {
    let nodes = Servers::start(3);
    let escaping = EscapingJob::start(&nodes, &[]);
    kill_process_group(pid(&escaping.job.process.id().to_string()), Signal::KILL).unwrap();
    wait_until(SHORT_DEADLINE, || escaping.is_gone() && !is_running(&escaping.reaper));
}

#[test]
fn the_supervisor_ends_all_descendants_without_its_reaper() {
    let nodes = Servers::start(3);
    for signal in [Signal::KILL, Signal::STOP] {
        let escaping = EscapingJob::start(&nodes, &[]);
        // The process that leads the command's group is gone once the reaper has reported the start.
        let children = format!("/proc/{0}/task/{0}/children", escaping.job.process.id());
        wait_until(SHORT_DEADLINE, || std::fs::read_to_string(&children).unwrap().trim() == escaping.reaper);
        kill_process(pid(&escaping.reaper), signal).unwrap();
        wait_until(SHORT_DEADLINE, || signal == Signal::STOP || !is_running(&escaping.reaper));
        escaping.job.signal(Signal::TERM);
        escaping.ends_with(143);
    }
}

#[test]
fn sigterm_reaches_another_session_while_the_command_waits_for_it() {
    let nodes = Servers::start(3);
    let script = r#"trap : TERM; setsid sh -c 'trap "exit 7" TERM; echo ready; while :; do sleep 0.02; done'; exit $?"#;
    let (mut job, _) = Job::start(&nodes, &[], script);
    job.signal(Signal::TERM);
    assert_eq!(job.wait_for_exit(), Some(7));
}

#[test]
fn a_child_from_before_exec_is_not_part_of_the_job() {
    let nodes = Servers::start(3);
    for kill_reaper in [false, true] {
        let script = r#"exec 3<&0; head -n 1 <&3 & exec "$0" run r -c 'echo $PPID; exec sleep 60'"#;
        let mut command = crate::program("sh", &[]);
        command.args(["-c", script, env!("CARGO_BIN_EXE_redfence")]);
        command.env("REDFENCE_NODES", nodes.urls()).stdin(Stdio::piped());
        let mut job = Job::spawn(command);
        let mut input = job.process.child().stdin.take().unwrap();
        let reaper = job.line();
        if kill_reaper {
            kill_process(pid(&reaper), Signal::KILL).unwrap();
            wait_until(SHORT_DEADLINE, || !is_running(&reaper));
        }
        job.signal(Signal::TERM);
        job.wait_for_exit();
        input.write_all(b"alive\n").unwrap();
        assert_eq!(job.line(), "alive");
    }
}

#[test]
fn a_waiting_run_collects_the_children_that_it_has_inherited() {
    let nodes = Servers::start(3);
    let _holder = Job::start(&nodes, &[], "echo ready; exec sleep 600");
    let mut command = crate::program("sh", &[]);
    command.args(["-c", r#"sleep 600 & echo $!; exec "$0" run r -- true"#, env!("CARGO_BIN_EXE_redfence")]);
    command.env("REDFENCE_NODES", nodes.urls());
    let mut standby = Job::spawn(command);
    let child = standby.line();
    wait_until(SHORT_DEADLINE, || {
        nodes.redfence(&["status", "r", "--json"]).json()["waiters"].get(0).is_some()
    });
    kill_process(pid(&child), Signal::KILL).unwrap();
    wait_until(SHORT_DEADLINE, || !std::path::Path::new("/proc").join(&child).exists());
    standby.signal(Signal::TERM);
    assert_eq!(standby.wait_for_exit(), Some(143));
}

#[test]
fn background_work_is_stopped_with_a_warning() {
    let nodes = Servers::start(3);
    let script = "timeout 60 sh -c 'sleep 20; echo alive' & exit 3";
    let run = nodes.redfence(&["run", "r", "--grace", "200ms", "-c", script]).expect(3);
    assert_eq!(run.expect_stderr("background processes").stdout, "");
}

#[test]
fn a_command_that_exits_by_itself_may_leave_a_daemon() {
    let nodes = Servers::start(3);
    let script = "echo $(setsid sh -c 'echo $$; exec sleep 60 >/dev/null 2>&1' &)";
    for (options, survives, warns) in
        [(&[][..], true, true), (&["--daemons", "keep"], true, false), (&["--daemons", "stop"], false, false)]
    {
        let run =
            nodes.redfence(&[&["run", "r", "--grace", "50ms", "-c", script], options].concat()).expect(0);
        let alive = is_running(run.stdout.trim());
        if alive {
            kill_process(pid(&run.stdout), Signal::KILL).unwrap();
        }
        assert_eq!((alive, run.stderr.contains("without the lock")), (survives, warns), "{run:?}");
    }
}

#[test]
fn the_command_can_start_a_session_and_signal_its_parent() {
    let nodes = Servers::start(3);
    nodes.redfence(&["run", "r", "--", "setsid", "sh", "-c", "exit 5"]).expect(5);
    nodes.redfence(&["run", "r", "-c", "kill $PPID; exec sleep 20"]).expect(143);
}
