//! `redfence edit`: filters a file through a command, as a fenced update.

mod args;
mod backup;
mod command;
mod filter;
mod in_place;

use std::cell::Cell;

use redfence::files::{self, FileError};
use redfence::{AcquireError, DistributedLock};

pub(crate) use args::EditArgs;

use self::in_place::InPlaceCheck;
use crate::exit::Exit;
use crate::failure::{self, Failure};
use crate::global::GlobalArgs;
use crate::output::{NOTICE_DELAY, note};
use crate::{holder, nodes, run, signals};

pub(crate) async fn run(global: &GlobalArgs, args: EditArgs) -> Result<Exit, Failure> {
    let locks = nodes::client(global)?;
    let edited = tokio::select! {
        biased;
        edited = edit(&locks, &args) => edited,
        exit = signals::stop() => Err(Failure::new(exit, "stopped; the file has its old content or the whole new one")),
    };
    locks.drain(nodes::drain_timeout(global)).await;
    edited.map(|()| Exit::Ok)
}

async fn edit(locks: &DistributedLock, args: &EditArgs) -> Result<(), Failure> {
    let lock_name =
        files::lock_name(&args.file).map_err(|error| Failure::new(Exit::Output, error.to_string()))?;
    if is_variable(command::ENCLOSING_EDIT_VARIABLE, &lock_name) {
        return Err(Failure::new(
            Exit::NotAcquired,
            format!("the filter of {lock_name} cannot edit that file itself"),
        ));
    }
    let mut request = locks.file(&args.file).ttl(args.ttl).label(holder::process_label("edit"));
    if let Some(timeout) = args.timeout {
        request = request.timeout(timeout);
    }
    // A script that has lost its lock may have computed this edit from outdated content.
    let enclosing = run::enclosing_owners();
    let is_in_run = !enclosing.is_empty() && is_variable("REDFENCE_RESOURCE", &lock_name)
        || run::is_held_by_enclosing_run(locks, &lock_name).await;
    if is_in_run {
        request = request.already_locked().while_held_by(enclosing);
    }
    let is_waiting = Cell::new(true);
    let in_place = InPlaceCheck::new(args, &lock_name);
    let apply = async |old: Option<Vec<u8>>| {
        is_waiting.set(false);
        filter::apply(args, &lock_name, &in_place, old.unwrap_or_default()).await
    };
    let updated = tokio::select! {
        biased;
        updated = request.try_update(&apply) => updated,
        never = explain_wait(locks, &lock_name, &is_waiting) => match never {},
    };
    match updated.map_err(FileError::split) {
        Ok(_) => Ok(()),
        Err(Ok(failure)) => Err(failure),
        Err(Err(FileError::Acquire(error))) => {
            let holder = match error {
                AcquireError::Contended { .. } => holder::describe_holder(locks, &lock_name).await,
                _ => None,
            };
            let held = holder.map(|holder| format!(", and it is held by {holder}")).unwrap_or_default();
            Err(failure::not_acquired(locks, error)
                .await
                .note(format!("the lock's name is {lock_name}{held}")))
        }
        Err(Err(FileError::LeaseLost { .. })) => Err(Failure::new(
            Exit::Lost,
            "the lock of the enclosing redfence run is lost or cannot be checked, so this edit was refused",
        )),
        Err(Err(error @ FileError::Conflicts { is_open: true, .. })) => {
            Err(Failure::new(Exit::NotAcquired, error.to_string()))
        }
        Err(Err(error @ FileError::Conflicts { .. })) => {
            Err(Failure::new(Exit::NotAcquired, error.to_string())
                .next("make sure that the command does not change the file itself, and try again"))
        }
        Err(Err(error @ FileError::NotSynced { .. })) => {
            Err(Failure::new(Exit::OutcomeUnknown, error.to_string()))
        }
        Err(Err(error)) => Err(Failure::new(Exit::Output, error.to_string())),
    }
}

/// Also without a terminal, since the caller may be an agent that holds the lock itself.
async fn explain_wait(locks: &DistributedLock, lock_name: &str, is_waiting: &Cell<bool>) -> ! {
    while is_waiting.get() {
        tokio::time::sleep(NOTICE_DELAY).await;
        if is_waiting.get()
            && let Some(holder) = holder::describe_holder(locks, lock_name).await
            && is_waiting.replace(false)
        {
            note!("waiting for the lock of {lock_name}, which is held by {holder}");
        }
    }
    std::future::pending().await
}

fn is_variable(name: &str, value: &str) -> bool {
    std::env::var_os(name).is_some_and(|set| set == value)
}
