//! Explains a wait for the lock, and refuses one that cannot end.

use std::io::IsTerminal;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::{LockState, Overview};
use redfence::primitives::MAX_READERS;
use redfence_proto::primitives::rwlock::reader_name;
use redfence_proto::primitives::semaphore::permit_name;

use super::args::RunArgs;
use super::enclosing::enclosing_owners;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::holder::describe_holder;
use crate::output::{NOTICE_DELAY, note};

/// How often a waiter checks that the nodes are reachable.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Runs beside the acquisition. Without a terminal only an outage is reported, because cron mails all output.
pub(super) async fn explain(locks: &DistributedLock, args: &RunArgs) -> ! {
    let lock_name = &args.resource;
    tokio::time::sleep(NOTICE_DELAY).await;
    if std::io::stderr().is_terminal() {
        let permits = args.permits.map(|permits| format!(" --permits {permits}")).unwrap_or_default();
        match describe_holder(locks, lock_name).await {
            Some(holder) => note!("waiting for the lock, which is held by {holder}"),
            None => {
                let lock_name = crate::output::shell_word(lock_name);
                note!("waiting for the lock; to see who holds it, run redfence status {lock_name}{permits}")
            }
        }
    }
    let quorum = locks.quorum();
    // A single slow round trip is not an outage.
    let mut suspected = false;
    while let Ok(reports) = locks.inspect(lock_name).await {
        let reachable = reports.iter().filter(|node| node.answer.is_ok()).count();
        let too_few = reachable < quorum.needed();
        if too_few && suspected {
            let nodes = quorum.nodes();
            let limit = match (args.outage_timeout, args.nowait) {
                (Some(_), _) => "; --outage-timeout limits the wait",
                (None, true) => "",
                (None, false) => "; --timeout limits the wait",
            };
            note!(
                "waiting for a quorum to lock {lock_name:?}: {reachable} of {nodes} nodes are reachable{limit}"
            );
            break;
        }
        suspected = too_few;
        tokio::time::sleep(if suspected { NOTICE_DELAY } else { CHECK_INTERVAL }).await;
    }
    std::future::pending().await
}

/// Fails if an enclosing `redfence run` holds the lock, or every permit, since it waits for this process.
pub(super) async fn refuse_deadlock(locks: &DistributedLock, args: &RunArgs) -> Result<(), Failure> {
    let enclosing = enclosing_owners();
    let gives_up_quietly = args.conflict_exit_code == Some(0) && (args.nowait || args.timeout.is_some());
    if enclosing.is_empty() || gives_up_quietly {
        return Ok(());
    }
    let encloses = async |name: &str| is_held_by_enclosing_run(locks, name).await;
    let mut blocked_name = None;
    let mut why = "locks are not reentrant";
    let mut next = "run the inner command directly, or give its lock another name";
    if let Some(permits) = args.permits {
        for index in 0..permits {
            if !encloses(&permit_name(&args.resource, index)).await {
                return Ok(());
            }
        }
        blocked_name = Some(&args.resource);
    }
    for name in std::iter::once(&args.resource).chain(&args.also) {
        if blocked_name.is_none() && encloses(name).await {
            blocked_name = Some(name);
        }
    }
    if args.write {
        for index in 0..MAX_READERS {
            if blocked_name.is_none() && encloses(&reader_name(&args.resource, index)).await {
                blocked_name = Some(&args.resource);
                why = "a read lock cannot be upgraded";
                next = "give the enclosing run --write instead of --read, and run the inner command directly";
            }
        }
    }
    let Some(lock_name) = blocked_name else { return Ok(()) };
    let exit = args.conflict_exit_code.filter(|code| *code != 0).map_or(Exit::NotAcquired, Exit::Command);
    let what = format!("{lock_name:?} is held by an enclosing redfence run, and {why}");
    Err(Failure::new(exit, what).next(next))
}

/// Whether a `redfence run` that waits for this process holds the lock.
pub(crate) async fn is_held_by_enclosing_run(locks: &DistributedLock, lock_name: &str) -> bool {
    let enclosing = enclosing_owners();
    !enclosing.is_empty() && holder(locks, lock_name).await.is_some_and(|owner| enclosing.contains(&owner))
}

/// The owner value of the lock, if it is known to be held.
pub(super) async fn holder(locks: &DistributedLock, lock_name: &str) -> Option<String> {
    let lock = Overview::of(&locks.inspect(lock_name).await.ok()?, locks.quorum());
    if lock.state == LockState::Held { lock.holder } else { None }
}
