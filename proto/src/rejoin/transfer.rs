//! Copying leases, tombstones and the quarantine to the nodes that are about to be admitted (`R15`).
//!
//! Copying only the keys that a quorum still has would miss a lease whose quorum included the lost key.
//! Copying every key would spread those of failed attempts, and block their locks. A lease is therefore
//! copied unless so many sources lack it that it cannot have had a quorum.
//!
//! ```text
//! read -> read again -> write -> read a third time -> correct
//! ```
//!
//! A *source* is a node that is copied from, and a *target* one that is copied to. A source counts only once
//! its whole index has been read. Its TTL for a lease is the shortest that any read showed, or 0 if a read
//! lacked the lease. With k = N - quorum + 1, every quorum includes one of any k sources, so a lease cannot
//! outlast the k-th shortest of their TTLs. The target gets that TTL. In a bootstrap any node may have lost
//! data, so every node gets the longest.
//!
//! One read is enough for safety. The second keeps short holds from being copied, and the third removes
//! copies of leases that were released meanwhile. A correction that sets a key can undo a release, so another
//! read follows it.

use std::collections::{BTreeMap, BTreeSet};

use super::conflict::Owners;
use super::message::{Command, Entry, Kind, Response};
use crate::mutant::{Mutants, mutated};
use crate::values::Ending;
use crate::{NodeId, NodeSet, Owner, Quorum};

/// The number of entries in one write, which takes a node a few milliseconds.
const WRITE_BATCH_SIZE: usize = 500;

/// The owners and remaining TTL of each lock key at one node.
type Leases = BTreeMap<String, (Owners, u64)>;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Stage {
    FirstRead,
    SecondRead,
    Write,
    ThirdRead,
    Correct,
}

/// One node's part in the current stage.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum Task {
    Read { after: Option<String>, found: Leases },
    Write(Vec<Entry>),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Transfer {
    quorum: Quorum,
    pub(super) epoch: u64,
    mutants: Mutants,
    pub(super) is_bootstrap: bool,
    pub(super) stage: Stage,
    /// The nodes to copy from and to. A node that fails is removed from both sets.
    pub(super) sources: NodeSet,
    pub(super) targets: NodeSet,
    /// The nodes that have not finished the stage.
    pub(super) tasks: BTreeMap<NodeId, Task>,
    pub(super) source_leases: BTreeMap<NodeId, Leases>,
    /// What each target had at the latest read.
    pub(super) target_leases: BTreeMap<NodeId, Leases>,
    /// The tombstones of all nodes. Dropping their owners' keys is equivalent to a delayed release.
    pub(super) tombstones: BTreeMap<Owner, (u64, Ending)>,
    /// The longest quarantine of any source, because it can protect leases that only that source knew of.
    pub(super) quarantine: u64,
}

impl Transfer {
    /// Begins the first read. In a bootstrap, the targets are the sources.
    pub(super) fn new(
        quorum: Quorum,
        epoch: u64,
        sources: NodeSet,
        targets: NodeSet,
        quarantine: u64,
        mutants: Mutants,
    ) -> Self {
        let mut transfer = Self {
            quorum,
            epoch,
            mutants,
            is_bootstrap: sources == targets,
            stage: Stage::FirstRead,
            sources,
            targets,
            tasks: BTreeMap::new(),
            source_leases: BTreeMap::new(),
            target_leases: BTreeMap::new(),
            tombstones: BTreeMap::new(),
            quarantine,
        };
        // A cluster of one node has nothing to copy, and only needs its quarantine.
        if quorum.nodes() == 1 {
            transfer.write(Stage::Write)
        } else {
            transfer.read(Stage::FirstRead)
        }
        transfer
    }

    /// Begins the next stage if the current one is complete. Returns the nodes to ask, or none if
    /// the copy is over.
    pub(super) fn advance(&mut self) -> NodeSet {
        while self.tasks.is_empty() && !self.targets.is_empty() {
            let has_leases = self.source_leases.values().any(|leases| !leases.is_empty());
            match self.stage {
                // With too few sources the copy could miss a lease, so no target may be admitted.
                Stage::FirstRead if self.source_leases.len() < self.sources_needed() => {
                    self.targets = NodeSet::EMPTY
                }
                Stage::FirstRead if has_leases => self.read(Stage::SecondRead),
                Stage::FirstRead | Stage::SecondRead => self.write(Stage::Write),
                Stage::Write if has_leases => self.read(Stage::ThirdRead),
                Stage::ThirdRead => self.write(Stage::Correct),
                Stage::Write | Stage::Correct => return NodeSet::EMPTY,
            }
        }
        if self.targets.is_empty() {
            return NodeSet::EMPTY;
        }
        // A target that has finished the stage gets empty writes, so that other rejoins still see progress.
        let unfinished: NodeSet = self.tasks.keys().copied().collect();
        unfinished.union(self.targets)
    }

    pub(super) fn command(&self, node: NodeId) -> Command {
        let epoch = self.epoch;
        let quarantine = self.quarantine;
        match self.tasks.get(&node) {
            Some(Task::Read { after, .. }) => {
                Command::Read { epoch, claimed: self.targets.contains(node), after: after.clone() }
            }
            Some(Task::Write(entries)) => {
                Command::Write { epoch, quarantine, entries: entries[last_batch(entries)..].to_vec() }
            }
            None => Command::Write { epoch, quarantine: 0, entries: Vec::new() },
        }
    }

    pub(super) fn note(&mut self, node: NodeId, response: Response) {
        match (self.tasks.remove(&node), response) {
            (Some(Task::Read { mut found, .. }), Response::Page(page)) => {
                let copies_quarantine = self.is_bootstrap || !mutated!(self.mutants, QuarantineNotCopied);
                if self.stage == Stage::FirstRead && self.sources.contains(node) && copies_quarantine {
                    self.quarantine = self.quarantine.max(page.quarantine);
                }
                for (at, &Entry { ref kind, owner, remaining_ttl }) in page.entries.iter().enumerate() {
                    match *kind {
                        Kind::Lease(ref name) => {
                            found.insert(name.clone(), (Owners::of(&page.entries, at), remaining_ttl));
                        }
                        Kind::Tombstone(_) if mutated!(self.mutants, TombstoneNotCopied) => {}
                        Kind::Tombstone(ending) => {
                            let (longest_ttl, _) =
                                self.tombstones.entry(owner).or_insert((remaining_ttl, ending));
                            *longest_ttl = remaining_ttl.max(*longest_ttl);
                        }
                    }
                }
                if page.next.is_some() && !mutated!(self.mutants, FirstPageOnly) {
                    self.tasks.insert(node, Task::Read { after: page.next, found });
                } else {
                    self.finish_read(node, found);
                }
            }
            (Some(Task::Write(mut entries)), Response::Written) => {
                entries.truncate(last_batch(&entries));
                if !entries.is_empty() {
                    self.tasks.insert(node, Task::Write(entries));
                }
            }
            (None, Response::Written) => {}
            _ => {
                self.sources.remove(node);
                self.targets.remove(node);
            }
        }
    }

    /// Records a complete read of a node's index.
    fn finish_read(&mut self, node: NodeId, found: Leases) {
        if self.targets.contains(node) {
            self.target_leases.insert(node, found.clone());
        }
        if !self.sources.contains(node) {
            return;
        }
        // Keep only the owners that every read of this source has shown, with the shortest TTL.
        let common_leases = self.source_leases.entry(node).or_insert_with(|| found.clone());
        common_leases.retain(|name, (owners, remaining_ttl)| {
            let Some((found_owners, found_ttl)) = found.get(name) else { return false };
            let Some(common_owners) = owners.intersection(found_owners) else { return false };
            *owners = common_owners;
            *remaining_ttl = (*remaining_ttl).min(*found_ttl);
            true
        });
    }

    fn sources_needed(&self) -> usize {
        if self.is_bootstrap {
            self.quorum.nodes()
        } else if mutated!(self.mutants, RaiseMinority) || mutated!(self.mutants, RaiseBeforeClaims) {
            1
        } else {
            // Every quorum includes one of this many nodes.
            self.quorum.spare() + 1
        }
    }

    fn read(&mut self, stage: Stage) {
        let task = |node| (node, Task::Read { after: None, found: Leases::new() });
        self.stage = stage;
        self.tasks = self.sources.union(self.targets).iter().map(task).collect();
    }

    fn write(&mut self, stage: Stage) {
        let names: BTreeSet<_> = self.source_leases.values().flat_map(Leases::keys).collect();
        let needed: BTreeMap<_, _> =
            names.into_iter().filter_map(|name| Some((name, self.required_key(name)?))).collect();
        let copy = |entries: &mut Vec<Entry>, name: &str, (owners, remaining_ttl): &(Owners, u64)| {
            entries.extend(owners.entries(name, owners.value(), *remaining_ttl));
        };
        let is_correction = stage != Stage::Write;
        let mut tasks = BTreeMap::new();
        let mut next_stage = stage;
        for node in self.targets.iter() {
            let mut entries = Vec::new();
            for (name, (owners, _)) in self.target_leases.get(&node).into_iter().flatten() {
                let Some(key @ (needed_owners, _)) = needed.get(name) else {
                    // No owner can hold this lock, so delete the target's key.
                    entries.push(Entry {
                        kind: Kind::Lease(name.clone()),
                        owner: owners.value(),
                        remaining_ttl: 0,
                    });
                    continue;
                };
                if is_correction && owners.exceeds(needed_owners) {
                    copy(&mut entries, name, key);
                    // Setting a key can undo a release, so return to the stage that another read follows.
                    next_stage = Stage::Write;
                }
            }
            if !is_correction {
                for (name, key) in &needed {
                    copy(&mut entries, name, key);
                }
                for (&owner, &(remaining_ttl, ending)) in &self.tombstones {
                    entries.push(Entry { kind: Kind::Tombstone(ending), owner, remaining_ttl });
                }
            }
            // Even a write without entries carries the quarantine.
            let sets_quarantine = !is_correction && self.quarantine > 0;
            if !entries.is_empty() || sets_quarantine {
                tasks.insert(node, Task::Write(entries));
            }
        }
        self.stage = next_stage;
        self.tasks = tasks;
    }

    /// The key that a target needs for this lock, if any.
    fn required_key(&self, name: &str) -> Option<(Owners, u64)> {
        if mutated!(self.mutants, NoCopy) {
            return None;
        }
        // A lease cannot outlast the TTL of this rank among the sources, counted from the shortest.
        let rank = if self.is_bootstrap && mutated!(self.mutants, BootstrapPrunesByCount) {
            self.quorum.spare() + 1
        } else if !self.is_bootstrap && mutated!(self.mutants, OneAbsenceRefutes) {
            1
        } else {
            self.sources_needed()
        };
        let source_keys: Vec<_> = self.source_leases.values().map(|leases| leases.get(name)).collect();
        let owners: BTreeSet<_> =
            source_keys.iter().flatten().flat_map(|(owners, _)| owners.iter()).collect();
        let mut leases = Vec::new();
        for owner in owners {
            // Drop the owners that have a tombstone, except the conflict value. All locks share that value,
            // so its tombstone may come from the break of another lock.
            if owner != Owner::CONFLICT && self.tombstones.contains_key(&owner) {
                continue;
            }
            let ttl_at_source = |key: &Option<&(Owners, u64)>| match key {
                Some((owners, remaining_ttl)) if owners.contains(owner) => *remaining_ttl,
                _ => 0,
            };
            let mut ttls: Vec<_> = source_keys.iter().map(ttl_at_source).collect();
            ttls.sort_unstable();
            let remaining_ttl = ttls[rank - 1];
            if remaining_ttl > 0 {
                leases.push((owner, remaining_ttl));
            }
        }
        if mutated!(self.mutants, ConflictPicksOne) {
            leases.truncate(1);
        }
        if mutated!(self.mutants, ConflictWithoutOwners) && leases.len() > 1 {
            leases.push((Owner::CONFLICT, 0));
        }
        // The owners share one key, which must outlast all their leases.
        let owners = Owners::new(leases.iter().map(|&(owner, _)| owner))?;
        let longest_ttl = leases.iter().map(|&(_, remaining_ttl)| remaining_ttl).max()?;
        Some((owners, longest_ttl))
    }
}

/// Where the next write begins. It never splits the entries of one lock, which would shorten a list of
/// owners.
fn last_batch(entries: &[Entry]) -> usize {
    let splits_a_lock =
        |at: usize| matches!(entries[at].kind, Kind::Lease(_)) && entries[at - 1].kind == entries[at].kind;
    // Batches are taken from the end of the list, and grow backwards to the first entry of a lock.
    let mut start = entries.len().saturating_sub(WRITE_BATCH_SIZE);
    while start > 0 && splits_a_lock(start) {
        start -= 1;
    }
    start
}
