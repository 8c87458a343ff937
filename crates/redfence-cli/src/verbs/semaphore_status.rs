//! `redfence status --permits`: shows who holds the permits of a semaphore, and who waits.

use futures_util::stream::{self, StreamExt, TryStreamExt};
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::lock::{LockState, Overview};
use redfence::proto::semaphore::{Size, permit_name, queue_name};
use serde::Serialize;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::Global;
use crate::holder::{Holder, Waiter, print_waiters};
use crate::{clock, nodes, output};

/// Locks that are inspected at once.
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

pub(super) async fn run(global: &Global, resource: &str, permits: u32) -> Result<Exit, Failure> {
    let locks = nodes::lock(global)?;
    let names = (0..permits).map(|index| permit_name(resource, index)).chain([queue_name(resource)]);
    let inspect = async |name: String| {
        Ok::<_, ConfigError>((Overview::of(&locks.inspect(&name).await?, locks.quorum()), name))
    };
    let mut seen: Vec<_> = stream::iter(names).map(inspect).buffered(CONCURRENCY).try_collect().await?;
    let held = seen.iter().filter(|(lock, _)| lock.state == LockState::Held);
    let mut sizes = held.filter_map(|(lock, _)| Size::recorded(lock.holder.as_ref()?.parse().ok()?));
    if let Some(theirs) = sizes.find(|size| size.get() != permits) {
        let resource = resource.to_owned();
        return Err(AcquireError::PermitsMismatch { resource, ours: permits, theirs: theirs.get() }.into());
    }
    // The first waiter holds the queue, and the others wait for that.
    let waiters = seen.pop().map_or_else(Vec::new, |(queue, _)| {
        let first = (queue.state == LockState::Held).then(|| Waiter::of(queue.label.as_ref()));
        first.into_iter().chain(Waiter::all(&queue)).collect()
    });
    let count = |state| seen.iter().filter(|(lock, _)| lock.state == state).count();
    let (held, unknown) = (count(LockState::Held), count(LockState::Unknown));
    let permit = |(permit, (lock, resource)): (u32, (Overview, String))| Permit {
        permit,
        resource,
        state: lock.state.to_string(),
        holder: Holder::of(lock.label.as_ref()),
        remaining_ms: lock.remaining.map(output::millis),
    };
    let permits = (0..).zip(seen).map(permit).collect();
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

fn print(status: &Status<'_>) {
    let (mut table, now) = (output::table(&["permit", "state", "holder", "since", "left"]), clock::wall());
    for permit in &status.permits {
        let (holder, since) = permit.holder.words(now);
        let left = permit.remaining_ms.map_or("-".to_owned(), |left| format!("{left} ms"));
        table.add_row([permit.permit.to_string(), permit.state.clone(), holder, since, left]);
    }
    output::line(table);
    let (resource, all) = (output::escaped(status.resource), status.permits.len());
    output::line(format_args!("{resource}: {} of {all} permits held", status.held));
    print_waiters(&status.waiters, now);
}
