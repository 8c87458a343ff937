//! Turns a file's content into the command's input, and its output into the new content.

use redfence::files::TextFormat;
use serde::de::IgnoredAny;

use super::args::EditArgs;
use super::command::{self, Run};
use super::in_place::InPlaceCheck;
use crate::exit::Exit;
use crate::failure::Failure;

const UTF8_MARK: &[u8] = "\u{feff}".as_bytes();

/// The new content.
pub(super) async fn apply(
    args: &EditArgs,
    lock_name: &str,
    in_place: &InPlaceCheck<'_>,
    old: Vec<u8>,
) -> Result<Vec<u8>, Failure> {
    let text = if args.bytes { None } else { Some(decode(&old)?) };
    let input = text.as_ref().map_or(&old[..], |(text, _)| text.as_bytes());
    in_place.before_run(&old);
    let Run { mut output, has_ignored_input } = command::run(args, lock_name, input).await?;
    if has_ignored_input {
        let next = format!(
            "it must read the old content from stdin, and print the new one; for a command that changes the file \
             in place, use redfence run {} -- COMMAND",
            crate::output::shell_word(lock_name)
        );
        let what = "the command read none of its input, so its output was not written; any change that it made \
                    to the file itself remains";
        return Err(Failure::new(Exit::Mismatch, what).next(next));
    }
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
    if old.is_empty() {
        return Ok(output);
    }
    let Some((_, format)) = text else { return Ok(output) };
    match str::from_utf8(&output) {
        Ok(new) if !new.contains('\0') => Ok(format.encode(new)),
        _ => Err(Failure::new(
            Exit::Mismatch,
            "the command's output is not a text in UTF-8, so nothing was written",
        )
        .next("to replace a text with other bytes, pass --bytes")),
    }
}

/// A command that expects UTF-8 would drop or replace what it cannot read.
fn decode(bytes: &[u8]) -> Result<(String, TextFormat), Failure> {
    TextFormat::decode(bytes).map_err(|_| {
        Failure::new(
            Exit::Mismatch,
            "the file is not a text in UTF-8, or in UTF-16 with a byte order mark, so nothing was written",
        )
        .next("save it as UTF-8; or, if the command can read the file as it is, pass --bytes")
    })
}

fn json_error(bytes: &[u8]) -> Option<serde_json::Error> {
    serde_json::from_slice::<IgnoredAny>(bytes).err()
}
