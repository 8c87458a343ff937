//! The bounds of a search, the wrong rules, and the transitions.

use redfence_proto::memory::file::Event;

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct FileModel {
    /// The number of writers. Each adds one line.
    pub writers: usize,
    /// The attempts of each writer.
    pub attempts: u32,
    /// The total of killed writers, failed steps, ended leases and functions that change nothing.
    pub faults: u8,
    /// When an editor adds a line without following the steps. Its window is between a comparison and a rename.
    pub editor: Timing,
    /// Whether the editor empties the file and then writes it, instead of replacing it.
    pub saves_in_place: bool,
    /// When a tool such as Git restores its copy of a temporary file, which it can make and delete at any time. Its
    /// window is between the check of a temporary name and the rename.
    pub tool: Timing,
    /// A wrong rule that the search must catch.
    pub mutant: Option<Mutant>,
}

/// When a program that is no writer changes the directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Timing {
    /// Never.
    Absent,
    /// Not in its window before a writer's rename.
    OutsideWindow,
    /// At any time.
    AnyTime,
}

/// Wrong rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// The file is truncated and written in place.
    NoTemporary,
    /// Two writers use one name, as they would with a repeated token.
    RepeatedName,
    /// No other writer's temporary file is deleted.
    NoFence,
    /// The others are deleted before the own one is created.
    FenceBeforeCreate,
    /// They are deleted after the last read.
    FenceAfterReads,
    /// The write opens the temporary file by name.
    Reopens,
    /// The temporary file is not synced.
    NoFileSync,
    /// The file is not compared before the rename.
    NoComparison,
    /// A file that is open for writing is read like any other.
    ReadsOpenFile,
    /// The temporary name is not checked before the rename.
    NoNameCheck,
    /// An update that changes nothing deletes no temporary file.
    KeptWithoutFence,
    /// An update that changes nothing does not compare.
    KeptWithoutComparison,
    /// The directory is not synced.
    NoDirectorySync,
    /// A failed attempt does not delete its temporary file.
    NoDiscard,
}

/// A transition of the model. The first number identifies a writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// The writer performs its step.
    Perform(usize),
    /// The writer deletes the temporary file with this name.
    Delete(usize, usize),
    /// The writer's step has no effect, and this result.
    Fault(usize, Event),
    /// The writer checks that its temporary name leads to its open file.
    CheckName(usize),
    /// The writer is killed.
    Kill(usize),
    /// The editor opens the file for writing, which empties it.
    Open,
    /// The editor saves the file.
    Edit,
    /// The tool copies the temporary file with this name.
    Copy(usize),
    /// The tool deletes the temporary file with this name.
    Remove(usize),
    /// The tool gives the name that it has copied to a new file with the copied content.
    Restore,
}

impl FileModel {
    pub(super) fn has_mutant(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }
}
