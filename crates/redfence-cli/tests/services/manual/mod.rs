//! The documented cron job and the shell blocks of the CLI's README, run as written.

mod ticks;

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::common::job::Job;
use crate::common::{blocks, page};
use crate::servers::Servers;
use crate::support::{DEADLINE, live, require_nothing, wait_until};
use crate::{finish, program, require_shell_tools};

const DOCUMENTED_NODES: &str = "redis://10.0.0.1:6379,redis://10.0.0.2:6379,redis://10.0.0.3:6379";

/// The command of the cron line in `docs/guides/locks.md`.
fn cron_job() -> &'static str {
    let line = page("docs/guides/locks.md")
        .lines()
        .find(|line| line.contains(" * * redfence run "))
        .expect("a cron line");
    line.splitn(6, ' ').last().expect("a command")
}

/// Three nodes, and a directory in place of `/usr/local/bin` that holds `redfence` and a backup job.
struct Deployment {
    nodes: Servers,
    bin: TempDir,
}

impl Deployment {
    fn start() -> Self {
        let bin = TempDir::new().expect("a directory");
        symlink(env!("CARGO_BIN_EXE_redfence"), bin.path().join("redfence")).expect("a link");
        let backup = bin.path().join("backup");
        // A child process writes it: a file that this process has open for writing cannot be executed.
        let script = r#"printf '#!/bin/sh\necho "$REDFENCE_TOKEN $*" >>"${0%%/*}/backup.log"\n' >"$0""#;
        finish(program("sh", &["-c", script, backup.to_str().expect("UTF-8")])).expect(0);
        symlink(&backup, bin.path().join("backup.sh")).expect("a link");
        fs::set_permissions(backup, fs::Permissions::from_mode(0o755)).expect("a file");
        Self { nodes: Servers::start(3), bin }
    }

    fn localize(&self, text: &str) -> String {
        let bin = self.bin.path().to_str().expect("UTF-8");
        let text = text.replace(DOCUMENTED_NODES, &self.nodes.urls()).replace("/usr/local/bin", bin);
        assert!(!text.contains("10.0.0."), "an example address remains in {text}");
        text
    }

    fn shell(&self, script: &str) -> Command {
        let mut shell = program("/bin/sh", &["-ec", &self.localize(script)]);
        shell.env("PATH", self.localize("/usr/local/bin:/usr/bin:/bin"));
        shell
    }

    /// A cron job on these nodes.
    fn cron(&self, job: &str) -> Command {
        let mut shell = self.shell(&format!("exec {job}"));
        shell.env("REDFENCE_NODES", self.nodes.urls());
        shell
    }

    /// The token and the arguments of each backup so far.
    fn backups(&self) -> Vec<(u64, String)> {
        let log = fs::read_to_string(self.bin.path().join("backup.log")).unwrap_or_default();
        let fields = log.lines().filter_map(|line| line.split_once(' '));
        fields.map(|(token, arguments)| (token.parse().expect("a token"), arguments.to_owned())).collect()
    }

    fn is_free(&self) -> bool {
        self.nodes.redfence(&["status", "backup", "--json"]).expect(0).json()["state"] == "free"
    }
}

#[live(needs = require_nothing)]
fn the_cron_line_runs_its_job_on_one_machine_of_three() {
    let (deployment, job) = (Deployment::start(), cron_job());
    let mut machines: Vec<_> = (0..3).map(|_| Job::spawn(deployment.cron(job))).collect();
    // On the machine that runs the job, the process remains until --min-hold ends.
    wait_until(DEADLINE / 2, || {
        machines.retain_mut(|machine| {
            let ended = machine.process.has_ended();
            assert!(!ended || machine.wait_for_exit() == Some(0), "a machine that skips the job succeeds");
            !ended
        });
        machines.len() == 1 && !deployment.backups().is_empty()
    });
    let late = finish(deployment.cron(job)).expect(0);
    assert_eq!((late.stdout.as_str(), late.stderr.as_str()), ("", ""), "cron would mail this");
    machines[0].signal(Signal::TERM);
    machines[0].wait_for_exit();
    finish(deployment.cron(job)).expect(0);
    assert_eq!(deployment.backups().len(), 1);
}

#[live(needs = require_shell_tools)]
fn the_shell_blocks_of_the_cli_readme_work_as_written() {
    let mut blocks = blocks(page("crates/redfence-cli/README.md"), "sh");
    // `python/tests/test_run_fencing.py` runs that one.
    blocks.retain(|block| !block.contains("redfence memory put count"));
    let [install, run, primitives, script] = blocks[..] else { panic!("a block is not tested") };
    assert!(install.starts_with("cargo install"), "{install}");
    let deployment = Deployment::start();

    finish(deployment.shell(run)).expect(0);
    let [(first, arguments)] = &deployment.backups()[..] else { panic!("{:?}", deployment.backups()) };
    assert_eq!(arguments, "--full");
    assert!(deployment.is_free());

    let work = script.replace("# Work here", "echo \"$token\" # Work here");
    let mut shell = deployment.shell(&work);
    shell.env("REDFENCE_NODES", deployment.nodes.urls());
    let printed = finish(shell).expect(0).stdout;
    let second: u64 = printed.lines().next().unwrap().parse().unwrap();
    assert!(second > *first, "{second} after {first}");
    assert!(deployment.is_free());

    let mut shell =
        deployment.shell(&primitives.replace("./", "/usr/local/bin/backup ").replace("10.0.0.5", "leader"));
    shell.env("REDFENCE_NODES", deployment.nodes.urls());
    finish(shell).expect(0);
    let jobs: Vec<_> = deployment.backups().into_iter().skip(1).map(|(_, job)| job).collect();
    assert_eq!(jobs, ["transfer", "export", "rebuild", "scheduler"]);
}
