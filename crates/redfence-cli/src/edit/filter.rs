//! One run of the command on a file's content.

use std::io::{self, ErrorKind};
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};

use redfence::files::TextFormat;
use serde::de::IgnoredAny;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use super::args::EditArgs;
use crate::exit::Exit;
use crate::failure::Failure;

/// Names the file whose filter a process is part of.
pub(super) const ENCLOSING_EDIT_VARIABLE: &str = "REDFENCE_ENCLOSING_EDIT";

const UTF8_MARK: &[u8] = "\u{feff}".as_bytes();

/// What a command may print beyond a multiple of its input, unless `--max-output` is given.
const OUTPUT_ALLOWANCE: usize = 256 << 20;

/// The new content.
pub(super) async fn apply(args: &EditArgs, lock_name: &str, old: Vec<u8>) -> Result<Vec<u8>, Failure> {
    let text = TextFormat::decode(&old).ok().filter(|_| !args.bytes);
    let input = text.as_ref().map_or(&old[..], |(text, _)| text.as_bytes());
    let mut output = run(args, lock_name, input).await?;
    // A command that opens the file by name copies the mark, which is restored below.
    if old.starts_with(UTF8_MARK) && !input.starts_with(UTF8_MARK) && output.starts_with(UTF8_MARK) {
        output.drain(..UTF8_MARK.len());
    }
    if output.is_empty() && !args.allow_empty {
        return Err(Failure::new(Exit::Mismatch, "the command printed nothing, so nothing was written")
            .next("it must print the whole new content, and not edit in place; only to empty the file, pass --allow-empty"));
    }
    // A file that is invalid already, such as one with comments, can still be edited.
    let is_json_file = args.file.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("json"));
    let was_valid = input.trim_ascii().is_empty() || json_error(input).is_none();
    if is_json_file
        && was_valid
        && !args.bytes
        && !output.is_empty()
        && let Some(error) = json_error(&output)
    {
        return Err(Failure::new(
            Exit::Mismatch,
            format!("the command's output is not valid JSON ({error}), so nothing was written"),
        )
        .next("to write it anyway, pass --bytes"));
    }
    let Some((_, format)) = text.filter(|_| !old.is_empty()) else { return Ok(output) };
    match str::from_utf8(&output) {
        Ok(new) if !new.contains('\0') => Ok(format.encode(new)),
        _ => Err(Failure::new(
            Exit::Mismatch,
            "the command's output is not a text in UTF-8, so nothing was written",
        )
        .next("to replace a text with other bytes, pass --bytes")),
    }
}

fn json_error(bytes: &[u8]) -> Option<serde_json::Error> {
    serde_json::from_slice::<IgnoredAny>(bytes).err()
}

async fn run(args: &EditArgs, lock_name: &str, input: &[u8]) -> Result<Vec<u8>, Failure> {
    let (program, arguments) = args.command.split_first().expect("the command is required");
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    command.env(ENCLOSING_EDIT_VARIABLE, lock_name);
    let mut child = command.spawn().map_err(|error| {
        let exit =
            if error.kind() == ErrorKind::NotFound { Exit::CommandNotFound } else { Exit::NotExecutable };
        Failure::new(exit, format!("{program:?} cannot be started: {error}"))
            .next("check its name and PATH; for a shell command use -- sh -c '..'")
    })?;
    let mut stdin = child.stdin.take().expect("it is piped");
    let stdout = child.stdout.take().expect("it is piped");
    let broken =
        |error: io::Error| Failure::new(Exit::Output, format!("the pipes of {program:?} failed: {error}"));
    let feed = async move {
        match stdin.write_all(input).await {
            // The command need not read all of its input.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            fed => fed.map_err(broken),
        }
    };
    let limit = args.max_output.unwrap_or(input.len().saturating_mul(4).saturating_add(OUTPUT_ALLOWANCE));
    let collect = async {
        let mut output = Vec::new();
        stdout.take((limit as u64).saturating_add(1)).read_to_end(&mut output).await.map_err(broken)?;
        if output.len() > limit {
            let what = format!("{program:?} printed more than {limit} bytes, so nothing was written");
            return Err(Failure::new(Exit::Mismatch, what)
                .next("if the new content is that large, raise --max-output"));
        }
        Ok(output)
    };
    let ((), output) = tokio::try_join!(feed, collect)?;
    let status = child.wait().await.map_err(broken)?;
    match status.success() {
        true => Ok(output),
        false => Err(Failure::new(
            exit_of(status),
            format!("{program:?} failed ({status}), so nothing was written"),
        )),
    }
}

fn exit_of(status: ExitStatus) -> Exit {
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    code.map(Exit::Command).or(status.signal().map(Exit::killed_by)).unwrap_or(Exit::Internal)
}
