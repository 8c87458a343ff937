//! One writer: the shipped machine, and what its driver remembers.

use std::collections::BTreeSet;

use redfence_proto::memory::file::{FileUpdate, Locking, Step};

use super::directory::Lines;
use super::settings::{FileModel, Mutant};

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Writer {
    pub(super) update: FileUpdate,
    /// Counts the attempts of all writers, and is the number of this attempt's inode.
    pub(super) inode: usize,
    /// The name of this attempt's temporary file, from its creation to its discard.
    pub(super) name: Option<usize>,
    /// The names that have existed since the listing began, and so will be listed.
    pub(super) must_delete: BTreeSet<usize>,
    /// `None` until this attempt has read.
    pub(super) read: Option<Lines>,
    pub(super) is_kept: bool,
    pub(super) has_checked_name: bool,
    pub(super) has_renamed: bool,
    pub(super) is_killed: bool,
    pub(super) holds_lock: bool,
    /// The names that killed writers had left when this one began.
    pub(super) leftovers: BTreeSet<usize>,
    /// The inodes of the attempts that had checked their leases when this one began.
    pub(super) predecessors: BTreeSet<usize>,
    /// Whether one of the predecessors has renamed since this attempt's read.
    pub(super) has_missed_write: bool,
}

impl Writer {
    pub(super) fn new(model: &FileModel, who: usize) -> Self {
        Self {
            update: FileUpdate::new(Locking::PerAttempt, model.attempts),
            inode: who,
            name: None,
            must_delete: BTreeSet::new(),
            read: None,
            is_kept: false,
            has_checked_name: false,
            has_renamed: false,
            is_killed: false,
            holds_lock: false,
            leftovers: BTreeSet::new(),
            predecessors: BTreeSet::new(),
            has_missed_write: false,
        }
    }

    pub(super) const fn step(&self) -> Step {
        self.update.step()
    }

    /// Whether its step begins with the deletion of the other temporary files.
    pub(super) fn is_fencing(&self, model: &FileModel) -> bool {
        match model.mutant {
            Some(Mutant::NoFence) => false,
            Some(Mutant::KeptWithoutFence) if self.is_kept => false,
            Some(Mutant::FenceBeforeCreate) => self.step() == Step::Create,
            Some(Mutant::FenceAfterReads) => self.step() == Step::Rename,
            _ => self.step() == Step::Fence,
        }
    }

    pub(super) fn must_check_name(&self, model: &FileModel) -> bool {
        let checks = !model.has_mutant(Mutant::NoNameCheck);
        checks && self.step() == Step::Rename && !self.has_checked_name
    }

    pub(super) fn compares(&self, model: &FileModel) -> bool {
        match model.mutant {
            Some(Mutant::NoComparison) => false,
            Some(Mutant::KeptWithoutComparison) => !self.is_kept,
            _ => true,
        }
    }

    /// Forgets what no later step or property needs, which merges equivalent states.
    pub(super) fn end_attempt(&mut self) {
        self.read = None;
        self.is_kept = false;
        self.predecessors.clear();
        self.has_missed_write = false;
    }
}
