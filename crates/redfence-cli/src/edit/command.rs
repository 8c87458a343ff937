//! Runs the command, feeds it and collects its output.

use std::io::{self, ErrorKind};
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe::Sender;
use tokio::process::Command;

use super::args::EditArgs;
use crate::exit::Exit;
use crate::failure::Failure;

/// Names the file whose filter a process is part of.
pub(super) const ENCLOSING_EDIT_VARIABLE: &str = "REDFENCE_ENCLOSING_EDIT";

/// What a command may print beyond a multiple of its input, unless `--max-output` is given.
const OUTPUT_ALLOWANCE: usize = 256 << 20;

/// A run that has succeeded.
pub(super) struct Run {
    pub(super) output: Vec<u8>,
    /// There was input, and the command has read none of it.
    pub(super) has_ignored_input: bool,
}

pub(super) async fn run(args: &EditArgs, lock_name: &str, input: &[u8]) -> Result<Run, Failure> {
    let (program, arguments) = args.command.split_first().expect("the command is required");
    let broken =
        |error: io::Error| Failure::new(Exit::Output, format!("the pipes of {program:?} failed: {error}"));
    // This process keeps the reading end too, to see what is left in the pipe.
    let (reader, writer) = io::pipe().map_err(broken)?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(reader.try_clone().map_err(broken)?).stdout(Stdio::piped());
    command.env(ENCLOSING_EDIT_VARIABLE, lock_name).kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| {
        let exit =
            if error.kind() == ErrorKind::NotFound { Exit::CommandNotFound } else { Exit::NotExecutable };
        Failure::new(exit, format!("{program:?} cannot be started: {error}"))
            .next("check its name and PATH; for a shell command use -- sh -c '..'")
    })?;
    let stdout = child.stdout.take().expect("it is piped");
    let limit = args.max_output.unwrap_or(input.len().saturating_mul(4).saturating_add(OUTPUT_ALLOWANCE));
    let mut output = Vec::new();
    let finish = async {
        stdout.take((limit as u64).saturating_add(1)).read_to_end(&mut output).await.map_err(broken)?;
        if output.len() > limit {
            let what = format!("{program:?} printed more than {limit} bytes, so nothing was written");
            return Err(Failure::new(Exit::Mismatch, what)
                .next("if the new content is that large, raise --max-output"));
        }
        child.wait().await.map_err(broken)
    };
    let mut unsent = input;
    // The command need not read all of its input.
    let status = tokio::select! {
        biased;
        Err(error) = feed(writer, &mut unsent) => return Err(broken(error)),
        status = finish => status?,
    };
    if !status.success() {
        let what = format!("{program:?} failed ({status}), so nothing was written");
        return Err(Failure::new(exit_of(status), what));
    }
    let in_pipe = rustix::io::ioctl_fionread(&reader).map_err(|error| broken(error.into()))?;
    let has_ignored_input = !input.is_empty() && in_pipe == (input.len() - unsent.len()) as u64;
    Ok(Run { output, has_ignored_input })
}

/// Closes the pipe after the last byte, and returns only an error.
async fn feed(writer: io::PipeWriter, unsent: &mut &[u8]) -> io::Result<!> {
    let mut sender = Sender::from_owned_fd(writer.into())?;
    sender.write_all_buf(unsent).await?;
    drop(sender);
    std::future::pending().await
}

fn exit_of(status: ExitStatus) -> Exit {
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    code.map(Exit::Command).or(status.signal().map(Exit::killed_by)).unwrap_or(Exit::Internal)
}
