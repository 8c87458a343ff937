//! `redfence status --permits`: shows who holds the permits of a semaphore, and who waits.

use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use redfence::DistributedLock;
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::lock::{LockState, Overview};
use redfence_proto::primitives::semaphore::{Size, permit_name, queue_name};
use serde::Serialize;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::holder::{Holder, Waiter, print_waiters};
use crate::{clock, nodes, output};

/// The number of locks that are inspected concurrently.
const CONCURRENCY: usize = 16;

#[derive(Debug, Serialize)]
struct Permit {
    permit: u32,
    resource: String,
    /// `held`, `free`, `not a lock` or `unknown`.
    state: String,
    #[serde(flatten)]
    holder: Holder,
    remaining_ms: Option<u64>,
}

#[derive(Debug, Serialize)]
struct Status<'a> {
    schema: &'static str,
    resource: &'a str,
    held: usize,
    permits: Vec<Permit>,
    waiters: Vec<Waiter>,
}

pub(super) async fn run(global: &GlobalArgs, resource: &str, permits: u32) -> Result<Exit, Failure> {
    let locks = nodes::client(global)?;
    let names = (0..permits).map(|index| permit_name(resource, index)).chain([queue_name(resource)]);
    let inspect = async |name: String| {
        Ok::<_, ConfigError>((Overview::of(&locks.inspect(&name).await?, locks.quorum()), name))
    };
    let mut inspections: Vec<_> =
        stream::iter(names).map(inspect).buffered(CONCURRENCY).try_collect().await?;
    if let Some(theirs) =
        inspections.iter().filter_map(|(lock, _)| size(lock)).find(|size| size.get() != permits)
    {
        let resource = resource.to_owned();
        return Err(AcquireError::PermitsMismatch { resource, ours: permits, theirs: theirs.get() }.into());
    }
    // The first waiter holds the semaphore's queue lock, and the others wait for that lock.
    let waiters = inspections.pop().map_or_else(Vec::new, |(queue, _)| {
        let first = (queue.state == LockState::Held).then(|| Waiter::of(queue.label.as_ref()));
        first.into_iter().chain(Waiter::all(&queue)).collect()
    });
    let count = |state| inspections.iter().filter(|(lock, _)| lock.state == state).count();
    let held = count(LockState::Held);
    let unknown = count(LockState::Unknown);
    let permit = |(permit, (lock, resource)): (u32, (Overview, String))| Permit {
        permit,
        resource,
        state: lock.state.to_string(),
        holder: Holder::of(lock.label.as_ref()),
        remaining_ms: lock.remaining.map(output::millis),
    };
    let permits = (0..).zip(inspections).map(permit).collect();
    let status = Status { schema: "redfence.semaphore/1", resource, held, permits, waiters };
    match global.json {
        true => output::json(&status)?,
        false => print(&status),
    }
    if unknown > 0 {
        let what = format!("it is unknown whether {unknown} permits of {resource:?} are held");
        return Err(
            Failure::new(Exit::NoQuorum, what).next("run redfence ready to see which nodes are missing")
        );
    }
    Ok(Exit::Ok)
}

/// The size of the semaphore with this name, if its first permit or its queue is held.
pub(super) async fn size_in_use(locks: &DistributedLock, resource: &str) -> Option<Size> {
    let inspections = join_all(
        [permit_name(resource, 0), queue_name(resource)].map(async |name| locks.inspect(&name).await),
    );
    inspections.await.iter().flatten().find_map(|nodes| size(&Overview::of(nodes, locks.quorum())))
}

fn size(lock: &Overview) -> Option<Size> {
    if lock.state != LockState::Held {
        return None;
    }
    Size::recorded(lock.holder.as_ref()?.parse().ok()?)
}

fn print(status: &Status<'_>) {
    let mut table = output::table(&["permit", "state", "holder", "since", "left"]);
    let now = clock::wall();
    for permit in &status.permits {
        let (holder, since) = permit.holder.display_parts(now);
        let left = permit.remaining_ms.map_or("-".to_owned(), |left| format!("{left} ms"));
        table.add_row([permit.permit.to_string(), permit.state.clone(), holder, since, left]);
    }
    output::line(table);
    let resource = output::escaped(status.resource);
    let all = status.permits.len();
    let unknown = match status.permits.iter().filter(|permit| permit.state == "unknown").count() {
        0 => String::new(),
        count => format!(", {count} unknown"),
    };
    output::line(format_args!("{resource}: {} of {all} permits held{unknown}", status.held));
    print_waiters(&status.waiters, now);
}
