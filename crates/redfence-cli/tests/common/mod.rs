//! Helpers of the test programs `cli` and `services`.

#![allow(dead_code, reason = "each program uses only some of the helpers")]

#[cfg(feature = "serve")]
pub(crate) mod daemon;
pub(crate) mod job;
pub(crate) mod secrets;
pub(crate) mod servers;
pub(crate) mod stalls;

use std::process::{Command, Stdio};

use serde_json::Value;

/// A configuration file that sets a long node timeout, and replaces the user's own.
pub(crate) const CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/patient.toml");

/// The default node timeout, for tests that wait for frozen or dead nodes to time out.
pub(crate) const SHORT_NODE_TIMEOUT: &str = "--node-timeout=500ms";

/// What a command printed, and its exit code.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl CommandOutput {
    #[track_caller]
    pub(crate) fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, code, "stdout: {}\nstderr: {}", self.stdout, self.stderr);
        self
    }

    /// Parses stdout as one JSON document.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error} in {self:?}"))
    }

    #[track_caller]
    pub(crate) fn expect_stderr(&self, part: &str) -> &Self {
        assert!(self.stderr.contains(part), "{part:?} is not in: {}", self.stderr);
        self
    }
}

/// A `redfence` command that inherits no settings from the test's environment.
pub(crate) fn command(args: &[&str]) -> Command {
    program(env!("CARGO_BIN_EXE_redfence"), args)
}

/// Like [`command`], for another program, such as a shell that starts `redfence`.
pub(crate) fn program(name: impl AsRef<std::ffi::OsStr>, args: &[&str]) -> Command {
    let mut command = Command::new(name);
    for name in [
        "REDFENCE_NODES",
        "REDFENCE_NODE_PASSWORD",
        "REDFENCE_NAMESPACE",
        "REDFENCE_NO_UPGRADE_NODES",
        "REDFENCE_SHARED",
        "REDFENCE_STORE",
        "REDFENCE_HISTORY",
        "REDFENCE_ALLOW_WEAK_QUORUM",
        "RUST_LOG",
    ] {
        command.env_remove(name);
    }
    command.env("REDFENCE_CONFIG", CONFIG);
    command.args(args).stdin(Stdio::null());
    command
}

pub(crate) fn finish(mut command: Command) -> CommandOutput {
    let output = command.output().expect("the binary starts");
    let text = |bytes| String::from_utf8(bytes).expect("output is UTF-8");
    CommandOutput {
        code: output.status.code().expect("the command ends by itself"),
        stdout: text(output.stdout),
        stderr: text(output.stderr),
    }
}

pub(crate) fn redfence(args: &[&str]) -> CommandOutput {
    finish(command(args))
}

/// The code blocks of a page in this language.
pub(crate) fn blocks(page: &'static str, language: &str) -> Vec<&'static str> {
    let fence = format!("```{language}\n");
    page.split(&fence).skip(1).filter_map(|block| block.split("```").next()).collect()
}

/// The folder that has the manual: this checkout, or the one that `REDFENCE_MANUAL` names.
pub(crate) fn manual_root() -> std::path::PathBuf {
    let checkout = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    std::env::var_os("REDFENCE_MANUAL").map_or(checkout, Into::into)
}

/// The text of a file below [`manual_root`].
pub(crate) fn page(path: &str) -> &'static str {
    std::fs::read_to_string(manual_root().join(path)).expect(path).leak()
}
