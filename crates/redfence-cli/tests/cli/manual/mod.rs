//! The programs in `examples/` and the examples of both READMEs, run against local nodes.

// Each of these has a test that runs its `main`. As modules, they need no binaries of their own.
#[path = "../../../../../examples/shared_document.rs"]
mod shared_document;
#[path = "../../../../../examples/single_flight.rs"]
mod single_flight;
#[path = "../../../../../examples/task_queue.rs"]
mod task_queue;
#[path = "../../../../../examples/token_budget.rs"]
mod token_budget;

mod commands;
mod ticks;
mod visits;

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::joins::SOON;
use crate::memory::available;
use crate::run::Job;
use crate::servers::Servers;
use crate::support::wait_until;
use crate::{finish, program, redfence};

const README: &str = include_str!("../../../../../README.md");
const RUSSIAN_README: &str = include_str!("../../../../../README.ru.md");
const CLI_README: &str = include_str!("../../../README.md");

const DOCUMENTED_NODES: &str = "redis://10.0.0.1:6379,redis://10.0.0.2:6379,redis://10.0.0.3:6379";

/// Whether the programs that the documented scripts call are installed.
pub(crate) fn have_shell_tools() -> bool {
    let found = finish(program("sh", &["-c", "command -v curl && command -v jq"])).code == 0;
    available(if found { Ok(()) } else { Err("there is no curl or no jq: install them".to_owned()) })
}

pub(crate) fn blocks(page: &'static str, language: &str) -> Vec<&'static str> {
    let fence = format!("```{language}\n");
    page.split(&fence).skip(1).filter_map(|block| block.split("```").next()).collect()
}

/// Three nodes, and a directory in place of `/usr/local/bin` that holds `redfence` and a backup job.
struct Site {
    nodes: Servers,
    bin: TempDir,
}

impl Site {
    fn start() -> Self {
        let bin = TempDir::new().expect("a directory");
        symlink(env!("CARGO_BIN_EXE_redfence"), bin.path().join("redfence")).expect("a link");
        let backup = bin.path().join("backup");
        // A child process writes it: a file that this process has open for writing cannot be executed.
        let script = r#"printf '#!/bin/sh\necho "$REDFENCE_TOKEN $*" >>"$0.log"\n' >"$0""#;
        finish(program("sh", &["-c", script, backup.to_str().expect("UTF-8")])).expect(0);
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

    /// The crontab's job, with the environment that cron would give it.
    fn cron(&self, crontab: &str) -> Command {
        let (variables, job) = crontab.trim_end().rsplit_once('\n').expect("variables and a job");
        let mut shell = self.shell(&format!("exec {}", job.splitn(6, ' ').last().expect("a command")));
        shell.env("PATH", "/usr/bin:/bin");
        shell.envs(self.localize(variables).lines().map(|line| line.split_once('=').expect("a variable")));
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

#[test]
fn every_example_is_a_module_here() {
    let examples = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples")).unwrap();
    for example in examples.map(Result::unwrap) {
        let name = example.file_name().into_string().unwrap();
        assert!(include_str!("mod.rs").contains(&format!("/examples/{name}\"]")), "{name} is not included");
        assert!(fs::read_to_string(example.path()).unwrap().contains("#[test]"), "{name} has no test");
    }
}

#[test]
fn the_rust_example_of_the_readme_counts_its_runs() {
    let documented = blocks(README, "rust,no_run")[0]
        .replace("async fn main()", "pub(super) async fn run(ports: [u16; 3], file: &str)")
        .replace("[7001, 7002, 7003]", "ports")
        .replace("\"memory.db\"", "file");
    assert_eq!(include_str!("visits.rs").split_once("\n\n").unwrap().1, documented);

    let (nodes, folder) = (Servers::start(3), TempDir::new().unwrap());
    let ports = [0, 1, 2].map(|node| nodes.0[node].url.rsplit(':').next().unwrap().parse().unwrap());
    let file = folder.path().join("memory.db").display().to_string();
    for count in ["1", "2"] {
        visits::run(ports, &file).unwrap();
        let stored = redfence(&["memory", "--store", &format!("sqlite:{file}"), "get", "visits"]);
        assert_eq!(stored.expect(0).stdout.trim(), count);
    }
}

#[test]
fn the_crontab_of_the_readme_runs_its_job_on_one_machine_of_three() {
    let (site, crontab) = (Site::start(), blocks(README, "crontab")[0]);
    let mut machines: Vec<_> = (0..3).map(|_| Job::spawn(site.cron(crontab))).collect();
    // The machine that runs the job stays for --min-hold.
    wait_until(SOON, || {
        machines.retain_mut(|machine| {
            let ended = machine.process.has_ended();
            assert!(!ended || machine.ends() == Some(0), "a machine that skips the job succeeds");
            !ended
        });
        machines.len() == 1 && !site.backups().is_empty()
    });
    let late = finish(site.cron(crontab)).expect(0);
    assert_eq!((late.stdout.as_str(), late.stderr.as_str()), ("", ""), "cron would mail this");
    machines[0].signal(Signal::TERM);
    machines[0].ends();
    finish(site.cron(crontab)).expect(0);
    assert_eq!(site.backups().len(), 1);
}

#[test]
fn the_shell_blocks_of_the_cli_readme_work_as_written() {
    if !have_shell_tools() {
        return;
    }
    let [install, run, primitives, script] = blocks(CLI_README, "sh")[..] else {
        panic!("a block is not tested")
    };
    assert!(install.starts_with("cargo install"), "{install}");
    let site = Site::start();

    finish(site.shell(run)).expect(0);
    let [(first, arguments)] = &site.backups()[..] else { panic!("{:?}", site.backups()) };
    assert_eq!(arguments, "--full");
    assert!(site.is_free());

    let work = script.replace("# Work here", "echo \"$token\" # Work here");
    let mut shell = site.shell(&work);
    shell.env("REDFENCE_NODES", site.nodes.urls());
    let printed = finish(shell).expect(0).stdout;
    let second: u64 = printed.lines().next().unwrap().parse().unwrap();
    assert!(second > *first, "{second} after {first}");
    assert!(site.is_free());

    let mut shell =
        site.shell(&primitives.replace("./", "/usr/local/bin/backup ").replace("10.0.0.5", "leader"));
    shell.env("REDFENCE_NODES", site.nodes.urls());
    finish(shell).expect(0);
    let jobs: Vec<_> = site.backups().into_iter().skip(1).map(|(_, job)| job).collect();
    assert_eq!(jobs, ["transfer", "export", "rebuild", "scheduler"]);
}

#[test]
fn the_russian_readme_has_the_same_code() {
    let code = |page, language| -> Vec<&str> {
        let lines = blocks(page, language).into_iter().flat_map(str::lines);
        let lines = lines.filter(|line| !line.trim_start().starts_with("//"));
        lines.map(|line| line.split(" # ").next().unwrap_or(line)).collect()
    };
    for language in ["sh", "rust,no_run", "crontab"] {
        assert!(!code(README, language).is_empty(), "{language}");
        assert_eq!(code(RUSSIAN_README, language), code(README, language));
    }
}
