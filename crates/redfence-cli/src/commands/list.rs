//! `redfence list`: shows all locks that are held. Changes nothing.

use redfence::lock::{Listing, LockState, Overview};
use redfence_proto::Quorum;
use redfence_proto::primitives::rwlock::parse_reader;
use serde::Serialize;

use crate::args::ListArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::holder::Holder;
use crate::output::note;
use crate::{clock, nodes, output, remedy};

/// A name that nobody locks: its state is unknown only if no quorum votes.
const PROBE_LOCK_NAME: &str = "readiness";

#[derive(Debug, Serialize)]
struct LockRow<'a> {
    resource: &'a str,
    state: String,
    #[serde(flatten)]
    holder: Holder,
    remaining_ms: Option<u64>,
    held_on: usize,
    /// For the lock of a reader, the name of the read-write lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    reader_of: Option<&'a str>,
}

#[derive(Debug, Serialize)]
struct ListReport<'a> {
    schema: &'static str,
    locks: Vec<LockRow<'a>>,
    /// With `--stale`: resource and owner value of each key on too few nodes to hold its lock. Others may
    /// hold that lock, so these are kept apart from `locks`, which scripts break.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    leftovers: Vec<(&'a String, &'a String)>,
    /// The address and error of each node that failed to list its locks.
    failed: Vec<(&'a str, String)>,
}

pub(crate) async fn run(global: &GlobalArgs, args: ListArgs) -> Result<Exit, Failure> {
    let locks = nodes::client(global)?;
    let mut listing = output::with_wait_notice("scanning all keys", locks.list()).await;
    if args.stale && listing.locks.values().any(|lock| !lock.leftovers.is_empty()) {
        // An attempt or a release in progress looks like a leftover key, but only for two node timeouts.
        tokio::time::sleep(global.node_timeout * 2).await;
        let earlier = std::mem::replace(&mut listing, locks.list().await).locks;
        for (resource, lock) in &mut listing.locks {
            lock.leftovers
                .retain(|owner| earlier.get(resource).is_some_and(|lock| lock.leftovers.contains(owner)));
        }
    }
    let is_redis = locks.backend_name() == "redlock";
    let is_shown = |(_, lock): &(&String, &Overview)| !args.stale || is_stale(lock, is_redis);
    let mut leftovers = Vec::new();
    if args.stale {
        for (resource, lock) in &listing.locks {
            leftovers.extend(lock.leftovers.iter().map(|owner| (resource, owner)));
        }
    }
    let list = ListReport {
        schema: "redfence.list/1",
        locks: listing
            .locks
            .iter()
            .filter(is_shown)
            .map(|(resource, lock)| LockRow::of(resource, lock))
            .collect(),
        leftovers,
        failed: listing.failed.iter().map(|node| (node.address.as_str(), node.answer.to_string())).collect(),
    };
    match global.json {
        true => output::json(&list)?,
        // An empty list would read as "no locks".
        false if list.locks.is_empty() && list.failed.len() > locks.quorum().spare() => {}
        false => {
            match (list.locks.is_empty(), args.stale) {
                (false, _) => print(&list, locks.quorum().nodes()),
                (true, false) => output::line("no locks"),
                (true, true) if list.leftovers.is_empty() => output::line("no stale locks"),
                (true, true) => {}
            }
            for (resource, owner) in &list.leftovers {
                output::line(format_args!(
                    "{resource:?} has a leftover key; if it is a lock and not another application's data, release it with \
                     --owner {owner}"
                ));
            }
        }
    }
    if args.stale && is_redis {
        warn_of_bare_quorums(&listing, locks.quorum());
        let unknown = listing.locks.values().filter(|lock| lock.state == LockState::Unknown).count();
        if unknown > 0 {
            note!("warning: {unknown} lock(s) cannot be judged until every node votes; see redfence list");
        }
    }
    let failed = list.failed.len();
    if is_redis && failed <= locks.quorum().spare() {
        let inspections = locks.inspect(PROBE_LOCK_NAME).await?;
        if let Some(advice) = inspections.advice()
            && Overview::of(&inspections, locks.quorum()).state == LockState::Unknown
        {
            let what = format!("the list may be incomplete, because no quorum votes: {advice}");
            return Err(
                Failure::new(Exit::NoQuorum, what).next(remedy::next_step(inspections.availability()))
            );
        }
    }
    if failed == 0 {
        return Ok(Exit::Ok);
    }
    let reasons: Vec<_> = list.failed.iter().map(|(node, error)| format!("{node}: {error}")).collect();
    let what = format!(
        "{failed} of {} nodes could not list their locks [{}]",
        locks.quorum().nodes(),
        reasons.join("; ")
    );
    match failed > locks.quorum().spare() {
        true => Err(Failure::new(Exit::NoQuorum, what)
            .next("fix what the nodes report, or start those that are down")),
        false => {
            note!("{what}");
            Ok(Exit::Ok)
        }
    }
}

/// A lock that was won in a race can lack its key on some nodes until its first extension. It may then
/// tolerate no node failure.
fn warn_of_bare_quorums(listing: &Listing, quorum: Quorum) {
    let is_bare = |lock: &Overview| lock.state == LockState::Held && lock.held_on == quorum.needed();
    let mut bare = listing.locks.iter().filter(|(_, lock)| quorum.spare() > 0 && is_bare(lock));
    let Some((first, _)) = bare.next() else { return };
    let others = match bare.count() {
        0 => String::new(),
        count => format!(" (and {count} more; see redfence list)"),
    };
    note!(
        "warning: {first:?} is held on only {} of {} nodes{others}. It can be lost if one of them restarts before its \
         next extension",
        quorum.needed(),
        quorum.nodes()
    );
}

/// Whether the lock has only leftover keys without a quorum, or is held without a TTL.
fn is_stale(lock: &Overview, is_redis: bool) -> bool {
    (lock.state == LockState::Free && !lock.leftovers.is_empty())
        || (is_redis && lock.state == LockState::Held && lock.remaining.is_none())
}

impl<'a> LockRow<'a> {
    fn of(resource: &'a str, lock: &Overview) -> Self {
        Self {
            resource,
            state: lock.state.to_string(),
            holder: Holder::of(lock.label.as_ref()),
            remaining_ms: lock.remaining.map(output::millis),
            held_on: lock.held_on,
            reader_of: parse_reader(resource).map(|(name, _)| name),
        }
    }
}

fn print(list: &ListReport<'_>, nodes: usize) {
    let mut table = output::table(&["lock", "state", "nodes", "left", "holder", "since"]);
    table.set_content_arrangement(comfy_table::ContentArrangement::Disabled);
    let now = clock::wall();
    for line in &list.locks {
        let left = line.remaining_ms.map_or("-".to_owned(), |left| format!("{left} ms"));
        let node_count = format!("{} of {nodes}", line.held_on);
        let (holder, since) = line.holder.display_parts(now);
        table.add_row([output::escaped(line.resource), line.state.clone(), node_count, left, holder, since]);
    }
    output::line(table);
}
