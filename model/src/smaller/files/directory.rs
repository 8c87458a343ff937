//! The file system: one directory with the file and its temporary files.

use std::collections::{BTreeMap, BTreeSet};

/// A set of lines, with one bit for each author.
pub(super) type Lines = u8;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Inode {
    /// `None` until it is written completely.
    pub(super) lines: Option<Lines>,
    pub(super) is_synced: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Directory {
    /// By number. An open descriptor outlasts the name.
    pub(super) inodes: BTreeMap<usize, Inode>,
    /// The inode of each temporary name.
    pub(super) temporaries: BTreeMap<usize, usize>,
    pub(super) file: usize,
    /// The inodes that the file's name has had since the directory was last synced.
    unsynced: BTreeSet<usize>,
}

impl Directory {
    pub(super) fn new(file: usize) -> Self {
        let inodes = BTreeMap::from([(file, Inode { lines: Some(0), is_synced: true })]);
        Self { inodes, temporaries: BTreeMap::new(), file, unsynced: BTreeSet::from([file]) }
    }

    pub(super) fn read(&self) -> Option<Lines> {
        self.inodes[&self.file].lines
    }

    pub(super) fn replace_file(&mut self, inode: usize) {
        self.file = inode;
        self.unsynced.insert(inode);
    }

    pub(super) fn sync(&mut self) {
        self.unsynced = BTreeSet::from([self.file]);
    }

    /// Each content that the file may have after a power cut.
    pub(super) fn after_power_cut(&self) -> impl Iterator<Item = Option<Lines>> {
        let inodes = self.unsynced.iter().map(|number| self.inodes[number]);
        inodes.map(|inode| if inode.is_synced { inode.lines } else { None })
    }

    /// Frees the inodes that nothing refers to, which merges equivalent states.
    pub(super) fn retain_open(&mut self, is_open: impl Fn(usize) -> bool) {
        let Self { inodes, temporaries, unsynced, .. } = self;
        inodes.retain(|number, _| {
            is_open(*number) || unsynced.contains(number) || temporaries.values().any(|named| named == number)
        });
    }
}
