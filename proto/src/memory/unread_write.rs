//! The steps of a guarded write: one of a key that was not read, by the holder of locks whose tokens it does not carry.
//!
//! It learns the key's version, then checks that the locks are still held, and then expects that version. So it replaces
//! only a version that existed while they were held, and never the write of a later holder. If a lock is lost, its
//! host [cancels](super::receipt::cancel) the attempt, because another copy may have passed the check.

/// What the host of an [`UnreadWrite`] must do next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Read the key's version.
    Read,
    /// Begin a new check of each lock.
    CheckLocks,
    /// Commit the write.
    Commit {
        /// The version that the key must have.
        expected: u64,
    },
}

/// One copy of a guarded write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct UnreadWrite {
    version: Option<u64>,
    /// Whether the locks were held after `version` was learned.
    is_checked: bool,
    is_version_fixed: bool,
}

impl UnreadWrite {
    /// A client that checks some of the locks itself does so after it has learned `checked_version`. The write then
    /// replaces no other version.
    pub const fn new(checked_version: Option<u64>) -> Self {
        Self { version: checked_version, is_checked: false, is_version_fixed: checked_version.is_some() }
    }

    /// The next step.
    pub const fn step(self) -> Step {
        match self.version {
            None => Step::Read,
            Some(expected) if self.is_checked => Step::Commit { expected },
            Some(_) => Step::CheckLocks,
        }
    }

    /// Takes the answer to [`Step::Read`].
    pub const fn note_version(&mut self, version: u64) {
        self.version = Some(version);
        self.is_checked = false;
    }

    /// Takes the success of [`Step::CheckLocks`].
    pub const fn note_locks_held(&mut self) {
        self.is_checked = true;
    }

    /// Takes the conflict of a commit with the `current` version. Returns false if that refuses the write.
    #[must_use]
    pub const fn is_repeated_after(&mut self, current: u64) -> bool {
        if self.is_version_fixed {
            return false;
        }
        self.note_version(current);
        true
    }
}
