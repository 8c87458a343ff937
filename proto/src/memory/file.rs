//! The steps of a fenced update of a plain file.
//!
//! A file checks no token, but a rename fails once its source is gone. A writer reads and computes, creates its
//! temporary file, deletes those of all other writers, and only then compares the file with what it has read. Of two
//! overlapping attempts, one deletes the other's file or finds its result, so the lock only spares them the repetition.
//!
//! A program that saves in place empties the file first. So a read is a conflict while any process has the file open
//! for writing.
//!
//! No temporary file exists while the caller's function runs, because a tool such as Git could replace it with a copy.
//!
//! A driver performs [`FileUpdate::step`] and passes the result to [`FileUpdate::handle`] until the step is
//! [`Step::Done`].

/// What the driver must do next.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// Acquire the lock of the file's resolved path.
    Acquire,
    /// Exclusively create a temporary file beside it, under a name that is never used again. Keep it open: opening it
    /// by name could undo its deletion.
    Create,
    /// List the directory, and delete every other temporary file of this file.
    Fence,
    /// Read the file, unless a process has it open for writing.
    Read,
    /// Run the caller's function on what was read.
    Compute,
    /// Write the result to the open temporary file.
    Write,
    /// Sync the temporary file, and keep it open only for reading.
    SyncFile,
    /// Read the file in the same way. Check that its whole content is as before, and that every lease is valid.
    Compare,
    /// Check that the temporary name still leads to the open file, and then rename it to the file's name.
    Rename,
    /// Sync the directory.
    SyncDirectory,
    /// Delete the own temporary file, if it still exists.
    Discard,
    /// Release the lock.
    Release,
    /// Back off for a random time.
    Pause {
        /// How many attempts have failed.
        attempts: u32,
    },
    /// The update has ended.
    Done(Outcome),
}

/// The result of a [`Step`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Event {
    /// The step has succeeded.
    Ready,
    /// The function returned the content unchanged.
    Kept,
    /// The file is open for writing or has changed since the read, this attempt's lease has ended, or the temporary
    /// file is gone or replaced.
    Conflict,
    /// A lease of the caller has ended.
    LeaseEnded,
    /// The step has failed. The driver keeps the error.
    Failed,
}

/// How an update ended. Except after `Applied` and `NotSynced`, it has not changed the file and never will.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Outcome {
    /// The last result is in the file, and on disk.
    Applied,
    /// The function left the content as it is. The directory is synced, and every writer that had already
    /// checked its leases is fenced.
    Kept,
    /// The last result is in the file, but a power cut may undo it.
    NotSynced,
    /// Every attempt met another writer, or outlasted its lease.
    Conflicts,
    /// A lease of the caller has ended.
    LeaseLost,
    /// A step failed with the driver's error.
    Failed,
}

/// Who holds the file's lock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Locking {
    /// Each attempt acquires it.
    PerAttempt,
    /// The caller holds it already.
    ByCaller,
}

/// One update in progress.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct FileUpdate {
    locking: Locking,
    max_attempts: u32,
    failed_attempts: u32,
    step: Step,
    /// Whether this attempt's function has returned the content unchanged.
    is_kept: bool,
    /// What follows the end of this attempt.
    resume: Step,
}

impl FileUpdate {
    /// Starts an update.
    pub const fn new(locking: Locking, max_attempts: u32) -> Self {
        let step = first_step(locking);
        Self { locking, max_attempts, failed_attempts: 0, step, is_kept: false, resume: step }
    }

    /// What to do now.
    pub const fn step(&self) -> Step {
        self.step
    }

    /// Advances by the result of the current step. An event that does not fit the step counts as [`Event::Failed`].
    pub fn handle(&mut self, event: Event) {
        self.step = match (self.step, event) {
            (Step::Done(_), _) => return,
            (Step::Acquire, Event::Ready) => Step::Read,
            (Step::Acquire, _) => Step::Done(Outcome::Failed),
            (Step::Read, Event::Ready) => Step::Compute,
            (Step::Compute, Event::Ready | Event::Kept) => {
                self.is_kept = event == Event::Kept;
                Step::Create
            }
            (Step::Create, Event::Ready) => Step::Fence,
            // There is nothing to write, but the caller may rely on what it has read.
            (Step::Fence, Event::Ready) if self.is_kept => Step::Compare,
            (Step::Fence, Event::Ready) => Step::Write,
            (Step::Write, Event::Ready) => Step::SyncFile,
            (Step::SyncFile, Event::Ready) => Step::Compare,
            // The content may be that of a writer that has not yet synced its rename.
            (Step::Compare, Event::Ready) if self.is_kept => self.sync_before(Outcome::Kept),
            (Step::Compare, Event::Ready) => Step::Rename,
            (Step::Compare, Event::LeaseEnded) => self.discard_before(Step::Done(Outcome::LeaseLost)),
            (Step::Read | Step::SyncFile | Step::Compare | Step::Rename, Event::Conflict) => self.repeat(),
            (Step::Rename, Event::Ready) => self.sync_before(Outcome::Applied),
            (Step::SyncDirectory, Event::Ready) => Step::Discard,
            // The rename has taken effect, so `Failed` would wrongly promise an unchanged file.
            (Step::SyncDirectory, _) if self.resume == Step::Done(Outcome::Applied) => {
                self.discard_before(Step::Done(Outcome::NotSynced))
            }
            (Step::Discard, _) if self.locking == Locking::PerAttempt => Step::Release,
            (Step::Discard | Step::Release, _) => self.resume,
            (Step::Pause { .. }, _) => first_step(self.locking),
            _ => self.discard_before(Step::Done(Outcome::Failed)),
        };
    }

    fn repeat(&mut self) -> Step {
        debug_assert!(
            !matches!(self.resume, Step::Done(_)),
            "an attempt that has an outcome is not repeated"
        );
        self.failed_attempts += 1;
        if self.failed_attempts >= self.max_attempts {
            return self.discard_before(Step::Done(Outcome::Conflicts));
        }
        self.discard_before(Step::Pause { attempts: self.failed_attempts })
    }

    fn sync_before(&mut self, outcome: Outcome) -> Step {
        self.is_kept = false;
        self.resume = Step::Done(outcome);
        Step::SyncDirectory
    }

    fn discard_before(&mut self, next: Step) -> Step {
        self.is_kept = false;
        self.resume = next;
        Step::Discard
    }
}

const fn first_step(locking: Locking) -> Step {
    match locking {
        Locking::PerAttempt => Step::Acquire,
        Locking::ByCaller => Step::Read,
    }
}
