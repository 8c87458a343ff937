//! Sentences for traces.

use redfence_proto::memory::file::{Event, Step};

use super::settings::Action;
use super::state::State;
use crate::world::client;

/// Describes a step for a trace.
pub fn describe(before: &State, action: Action, after: &State) -> String {
    match action {
        Action::Perform(who) => {
            let has_failed = after.writers[who].step() == Step::Discard;
            format!("{} {}", client(who), performed(before.writers[who].step(), has_failed))
        }
        Action::CheckName(who) => match after.writers[who].step() {
            Step::Rename => format!("{} finds its temporary file under its name", client(who)),
            _ => format!("{} finds that its temporary file is gone or replaced", client(who)),
        },
        Action::Delete(who, name) => format!("{} deletes temporary file {name}", client(who)),
        Action::Fault(who, Event::Kept) => format!("{}'s function changes nothing", client(who)),
        Action::Fault(who, Event::Conflict) if before.writers[who].step() == Step::SyncFile => {
            format!("{} cannot reopen its temporary file", client(who))
        }
        Action::Fault(who, Event::Conflict) => format!("{} finds that its lease has ended", client(who)),
        Action::Fault(who, Event::LeaseEnded) => {
            format!("{} finds that its caller's lease has ended", client(who))
        }
        Action::Fault(who, _) => format!("{}'s step fails with an error", client(who)),
        Action::Kill(who) => format!("{} is killed", client(who)),
        Action::Open => "an editor opens the file for writing, which empties it".to_owned(),
        Action::Edit => "an editor adds a line, and takes no lock".to_owned(),
        Action::Copy(name) => format!("a tool copies temporary file {name}"),
        Action::Remove(name) => format!("a tool deletes temporary file {name}"),
        Action::Restore => "the tool restores its copy".to_owned(),
    }
}

const fn performed(step: Step, has_failed: bool) -> &'static str {
    match step {
        Step::Acquire => "acquires the lock, and any earlier lease expires",
        Step::Create if has_failed => "finds its temporary name in use",
        Step::Create => "creates its temporary file",
        Step::Fence => "ends its step of deleting the other temporary files",
        Step::Read if has_failed => "finds the file open for writing",
        Step::Read => "reads the file",
        Step::Compute => "adds its line to what it has read",
        Step::Write => "writes the result",
        Step::SyncFile => "reaches the sync of its temporary file",
        Step::Compare if has_failed => "finds the file changed",
        Step::Compare => "finds no change of the file",
        Step::Rename if has_failed => "cannot rename its temporary file, which is gone",
        Step::Rename => "renames its temporary file",
        Step::SyncDirectory => "reaches the sync of the directory",
        _ => "ends its attempt",
    }
}
