//! The executable specification of a whole node with one lock.
//!
//! The model runs it, `tests/redis/conformance` compares it with the scripts on Redis, and it stands in for a node
//! that an operator has declared lost.

use std::collections::BTreeMap;

use super::message::{Command, Entry, Kind, Page, Probe, Response};
use super::seat::Seating;
use crate::mutant::{Mutants, mutated};
use crate::node::lua::TOMBSTONE_PREFIX;
use crate::node::{Entries, NodeState, Obstacle, Store, join};
use crate::values::{Ending, Record};
use crate::{Owner, Request, Ttl};

/// The name of the one lock key. In the index it sorts after the tombstones.
pub const NAME: &str = "the-lock";

/// A node with all its entries.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Node {
    /// The node record and the lock key.
    pub state: NodeState,
    /// How each ended lease ended, and the tombstone's remaining milliseconds.
    pub tombstones: BTreeMap<Owner, (Ending, u64)>,
    /// The remaining milliseconds of the quarantine.
    pub quarantine: u64,
    /// The cluster's seats, as this node records them.
    pub seating: Option<Seating>,
}

impl Node {
    /// A node in this state, without other entries.
    pub fn new(state: NodeState) -> Self {
        Self { state, ..Self::default() }
    }

    /// Advances the node's clock by `millis`.
    pub fn advance(&mut self, millis: u64) {
        self.state.advance(millis);
        self.quarantine = self.quarantine.saturating_sub(millis);
        self.tombstones.retain(|_, (_, remaining_ttl)| {
            *remaining_ttl = remaining_ttl.saturating_sub(millis);
            *remaining_ttl > 0
        });
    }

    /// Executes a command. A page has at most `page` entries.
    pub fn execute(&mut self, command: &Command, page: usize, mutants: Mutants) -> Response {
        let handshake = Request::Handshake { longest: Ttl::MIN };
        let Ok(before) = join(&mut self.state, handshake, mutants) else {
            return Response::Failed;
        };
        let is_claimed = |epoch| before.epoch.is_none() && before.joining == Some(epoch);
        match *command {
            Command::Probe => self.probe(),
            Command::Join { request, ref seating } => {
                let _ = join(&mut self.state, request, mutants);
                let is_unclaimed_non_voter = before.epoch.is_none() && before.joining.is_none();
                if self.state.record.epoch != before.epoch {
                    // An admission replaces the whole node record. Other steps keep the seating, unless they
                    // carry a new one.
                    let was_admitted = before.epoch.is_none();
                    if was_admitted || seating.is_some() {
                        self.seating.clone_from(seating);
                    }
                } else if request == (Request::Forget { from: 0 }) && is_unclaimed_non_voter {
                    // A server without a vote to revoke can still record that it has vacated its seat.
                    if self.seating.is_some() && seating.is_some() {
                        self.seating.clone_from(seating);
                    }
                }
                self.probe()
            }
            Command::Read { epoch, claimed, ref after } => {
                let may_read = if claimed { is_claimed(epoch) } else { before.epoch == Some(epoch) };
                if !may_read && !mutated!(mutants, PageWithoutVote) {
                    return Response::Failed;
                }
                Response::Page(self.read(after.as_deref(), page))
            }
            Command::Write { epoch, quarantine, ref entries } => {
                // A delayed write must not change a node that has since been admitted, or claimed again.
                if !is_claimed(epoch) && !mutated!(mutants, WriteWithoutClaim) {
                    return Response::Failed;
                }
                self.quarantine = self.quarantine.max(quarantine);
                for entry in entries {
                    self.write(entry);
                }
                Response::Written
            }
        }
    }

    fn probe(&self) -> Response {
        let record = self.state.record;
        let seating = self.seating.clone();
        let quarantine = self.quarantine;
        Response::Probed(Probe { record, seating, quarantine, progress: 0, time: 0 })
    }

    fn read(&self, after: Option<&str>, page: usize) -> Page {
        let tombstones = self.tombstones.iter().map(|(&owner, &(ending, remaining_ttl))| {
            let entry = Entry { kind: Kind::Tombstone(ending), owner, remaining_ttl };
            (format!("{TOMBSTONE_PREFIX}{owner}"), entry)
        });
        let lease = self.state.lock.map(|(owner, remaining_ttl)| {
            let entry = Entry { kind: Kind::Lease(NAME.to_owned()), owner, remaining_ttl };
            (NAME.to_owned(), entry)
        });
        let index = tombstones.chain(lease);
        let listed = index.filter(|(name, _)| after.is_none_or(|after| name.as_str() > after)).take(page);
        let (mut names, entries): (Vec<_>, Vec<_>) = listed.unzip();
        // Like the script, continue after every full page, even if it has the last entry.
        let next = if entries.len() == page { names.pop() } else { None };
        Page { entries, next, quarantine: self.quarantine }
    }

    fn write(&mut self, &Entry { ref kind, owner, remaining_ttl }: &Entry) {
        match *kind {
            Kind::Tombstone(ending) => self.end(owner, ending, remaining_ttl),
            Kind::Lease(_) if remaining_ttl == 0 => self.state.lock = None,
            Kind::Lease(_) => {
                // The owner's own key is never shortened.
                let present_ttl = match self.state.lock {
                    Some((holder, ttl)) if holder == owner => ttl,
                    _ => 0,
                };
                self.state.lock = Some((owner, remaining_ttl.max(present_ttl)));
            }
        }
    }
}

impl Entries for Node {
    fn remaining_ttl(&self) -> u64 {
        self.state.lock.map_or(0, |(_, remaining_ttl)| remaining_ttl)
    }

    fn is_quarantined(&mut self) -> bool {
        self.quarantine > 0
    }

    fn is_ended(&self, owner: Owner) -> bool {
        self.tombstones.contains_key(&owner)
    }

    fn end(&mut self, owner: Owner, ending: Ending, remaining_ttl: u64) {
        let (_, left) = self.tombstones.entry(owner).or_insert((ending, remaining_ttl));
        *left = remaining_ttl.max(*left);
    }
}

/// Passes methods of [`Store`] on to the node's state.
macro_rules! forward {
    ($(fn $name:ident($($receiver:tt)+) ($($argument:ident: $type:ty),*) $(-> $result:ty)?;)+) => {
        $(forward!(@one $name ($($receiver)+) ($($argument: $type),*) $(-> $result)?);)+
    };
    (@one $name:ident (&mut) ($($argument:ident: $type:ty),*)) => {
        fn $name(&mut self, $($argument: $type),*) { self.state.$name($($argument),*) }
    };
    (@one $name:ident (&) ($($argument:ident: $type:ty),*) -> $result:ty) => {
        fn $name(&self, $($argument: $type),*) -> $result { self.state.$name($($argument),*) }
    };
}

impl Store for Node {
    const HIGH_LEAD: u64 = NodeState::HIGH_LEAD;

    forward! {
        fn record(&)() -> Result<Record, Obstacle>;
        fn set_record(&mut)(record: Record);
        fn replace_record(&mut)(record: Record, floor: u64);
        fn is_of_another_incarnation(&)() -> bool;
        fn record_incarnation(&mut)();
        fn counter(&)() -> u64;
        fn set_counter(&mut)(counter: u64);
        fn is_locked(&)() -> bool;
        fn lock_obstacle(&)() -> Result<(), Obstacle>;
        fn is_signed_by(&)(owner: Owner) -> Result<bool, Obstacle>;
        fn set_lock(&mut)(owner: Owner, ttl: Ttl);
        fn extend_lock(&mut)(ttl: Ttl);
        fn delete_lock(&mut)();
    }
}
