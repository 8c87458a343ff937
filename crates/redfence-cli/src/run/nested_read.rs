//! `run --read` inside a `run --read` of the same name. It must not queue, since a writer ahead of it would
//! wait for the enclosing run.

use std::os::unix::process::CommandExt;
use std::process::Command;

use redfence::DistributedLock;

use super::args::RunArgs;
use super::enclosing::enclosing_owners;
use super::job::spawn_failure;
use super::waiting;
use crate::failure::Failure;

/// Replaces this process with the command if it can use the enclosing run's lease. Otherwise, a nested run
/// behaves as with `--nowait`.
pub(super) async fn resolve(locks: &DistributedLock, args: &mut RunArgs) -> Result<(), Failure> {
    let enclosing = enclosing_owners();
    if !args.read || enclosing.is_empty() {
        return Ok(());
    }
    for lock in locks.readers(&args.resource).await?.locks() {
        let Some(owner) = waiting::holder(locks, lock).await.filter(|owner| enclosing.contains(owner)) else {
            continue;
        };
        // The environment describes only the nearest run, and `--min-hold` and `--max-hold` need a
        // supervisor.
        if enclosing.last() == Some(&owner)
            && args.max_hold.is_none()
            && args.min_hold.is_zero()
            && let Some((program, arguments)) = args.command.split_first()
        {
            let error = Command::new(program).args(arguments).exec();
            return Err(spawn_failure(
                program,
                error.raw_os_error().unwrap_or(rustix::io::Errno::INVAL.raw_os_error()),
            ));
        }
        args.is_nested_read = true;
    }
    if args.is_nested_read && !args.nowait {
        // A caller that would have waited without a limit does not expect a skipped command to succeed.
        args.conflict_exit_code = args.conflict_exit_code.filter(|code| *code != 0 || args.timeout.is_some());
        args.nowait = true;
    }
    Ok(())
}
