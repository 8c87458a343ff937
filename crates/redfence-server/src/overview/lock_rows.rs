//! The overview's locks and leaders, with their holders and waiters.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use redfence::DistributedLock;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::{self, Label, Listing, LockState};
use redfence_proto::primitives::rwlock::parse_reader;
use redfence_proto::primitives::semaphore::queue_name;

use super::report::{HeldLock, Overview};
use crate::service::heirs::Heirs;
use crate::service::waiters::{AllWaiters, Waiters};

/// How many locks are inspected at once.
const CONCURRENCY: usize = 16;

/// How many locks that a filter does not select are inspected, to search their wait lists for it.
const MAX_SEARCHED: usize = 256;

/// What a server knows about its own clients, and the nodes do not.
pub(super) struct OwnClients {
    pub(super) heirs: Arc<Heirs>,
    pub(super) waiters: Arc<Waiters>,
}

pub(super) struct LockRows<'a> {
    pub(super) locks: &'a DistributedLock,
    pub(super) server: Option<&'a OwnClients>,
    pub(super) listing: &'a Listing,
    /// That of the locks that the caller may see.
    pub(super) prefix: &'a str,
}

impl LockRows<'_> {
    pub(super) async fn add_to(&self, overview: &mut Overview, filter: &str, limit: usize) {
        let waiters = AllWaiters::read(self.locks, self.server.map(|server| &*server.waiters)).await;
        let mut shown = Vec::new();
        let mut searched = 0;
        for (name, lock) in &self.listing.locks {
            if !name.starts_with(self.prefix) || lock.state == LockState::Free {
                continue;
            }
            let label = lock.label.as_ref().map_or("", |label| &label.text);
            if name.contains(filter) || label.contains(filter) || waiters.has_label_with(name, filter) {
                let total = section_of(overview, lock).1;
                *total += 1;
                if *total <= limit {
                    shown.push(Candidate { name, listed: lock, is_selected: true });
                }
            } else if searched < MAX_SEARCHED {
                searched += 1;
                shown.push(Candidate { name, listed: lock, is_selected: false });
            }
        }
        for chunk in shown.chunks(CONCURRENCY) {
            let rows = join_all(chunk.iter().map(|candidate| self.row(candidate, &waiters))).await;
            for (candidate, row) in chunk.iter().zip(rows) {
                let (section, total) = section_of(overview, candidate.listed);
                *total -= usize::from(candidate.is_selected);
                let Some(row) = row else { continue };
                if candidate.is_selected || mentions(&row, filter) {
                    *total += 1;
                    if section.len() < limit {
                        section.push(row);
                    }
                }
            }
        }
    }

    /// `None` if the lock is free by now.
    async fn row(&self, candidate: &Candidate<'_>, waiters: &AllWaiters) -> Option<HeldLock> {
        let Candidate { name, listed, .. } = *candidate;
        // The listing omits waiters, and may be out of date.
        let mut lock = self.inspect(name).await.unwrap_or_else(|| listed.clone());
        if lock.state == LockState::Free {
            return None;
        }
        if let Some(server) = self.server {
            server.heirs.name_holder(&mut lock);
        }
        let mut row = held_lock(name, &lock);
        // Whoever waits for a reader holds the gate of the read-write lock, and is shown there.
        if parse_reader(name).is_none() {
            row.waiters = waiters.of(name, &lock).iter().map(|(label, _)| waiter_text(label)).collect();
        }
        // The first waiter of a semaphore holds the lock that orders them.
        let semaphore = name.strip_suffix(&queue_name(""));
        if semaphore.is_some() || self.awaits_readers(name).await {
            row = with_waiting_holder(semaphore.unwrap_or(name), &lock, row.waiters);
        }
        Some(row)
    }

    async fn inspect(&self, name: &str) -> Option<lock::Overview> {
        Some(lock::Overview::of(&self.locks.inspect(name).await.ok()?, self.locks.quorum()))
    }

    /// Whether the holder of `name` waits for its readers. Only Redis nodes can tell it from that of a plain lock.
    async fn awaits_readers(&self, name: &str) -> bool {
        let prefix = format!("{name}/");
        let below =
            self.listing.locks.range(prefix.clone()..).take_while(|(other, _)| other.starts_with(&prefix));
        let mut readers = BTreeSet::new();
        for (other, _) in below {
            if parse_reader(other).is_some_and(|(lock_name, _)| lock_name == name) {
                readers.insert(other);
            }
        }
        let has_wait_lists = self.locks.backend_name() == "redlock";
        let readers = join_all(readers.into_iter().map(|reader| self.inspect(reader))).await;
        let is_awaited = |reader: lock::Overview| {
            reader.state == LockState::Held && !(has_wait_lists && reader.waiters.is_empty())
        };
        readers.into_iter().flatten().any(is_awaited)
    }
}

/// A lock of the listing that may be shown.
struct Candidate<'a> {
    name: &'a str,
    listed: &'a lock::Overview,
    /// Whether it is known to match the filter, and has been counted.
    is_selected: bool,
}

fn section_of<'a>(
    overview: &'a mut Overview,
    lock: &lock::Overview,
) -> (&'a mut Vec<HeldLock>, &'a mut usize) {
    if is_leader_term(lock) {
        (&mut overview.leaders, &mut overview.totals.leaders)
    } else {
        (&mut overview.locks, &mut overview.totals.locks)
    }
}

fn mentions(row: &HeldLock, filter: &str) -> bool {
    row.waiters.iter().chain(&row.agent).chain(&row.purpose).any(|text| text.contains(filter))
}

fn is_leader_term(lock: &lock::Overview) -> bool {
    lock.label.as_ref().and_then(Label::term).is_some()
}

fn waiter_text(label: &str) -> String {
    match Label::split(label) {
        (Some(agent), purpose) => format!("{agent}: {purpose}"),
        (None, text) => text.to_owned(),
    }
}

/// The row of a semaphore or a read-write lock, whose holders have rows of their own.
fn with_waiting_holder(name: &str, lock: &lock::Overview, mut waiters: Vec<String>) -> HeldLock {
    waiters.insert(0, lock.label.as_ref().map(|label| waiter_text(&label.text)).unwrap_or_default());
    let state = "shared".to_owned();
    HeldLock {
        name: name.to_owned(),
        state,
        agent: None,
        purpose: None,
        ms_left: None,
        held_ms: None,
        waiters,
    }
}

/// Without its waiters.
fn held_lock(name: &str, lock: &lock::Overview) -> HeldLock {
    let parts = lock.label.as_ref().map(|label| match Label::split(&label.text) {
        _ if is_leader_term(lock) => (None, label.text.as_str()),
        // HTTP clients and commands write `NAME: PURPOSE`.
        (None, text) => match text.split_once(": ") {
            Some((agent, purpose)) => (Some(agent), purpose),
            // Without a note, they write only the name.
            None => (Some(text).filter(|text| !text.is_empty() && !text.contains(' ')), text),
        },
        named => named,
    });
    let now = UNIX_EPOCH + Duration::from_micros(SystemClock::default().unix_micros());
    let held_for = lock.label.as_ref().map(|label| now.duration_since(label.since).unwrap_or_default());
    HeldLock {
        name: name.to_owned(),
        state: lock.state.to_string(),
        agent: parts.and_then(|(agent, _)| agent).map(str::to_owned),
        purpose: parts.map(|(_, purpose)| purpose.to_owned()),
        ms_left: lock.remaining.map(|left| left.as_millis() as u64),
        held_ms: held_for.map(|time| time.as_millis() as u64),
        waiters: Vec::new(),
    }
}
