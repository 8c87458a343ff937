//! How the counter is protected.

/// A strategy of the workers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Strategy {
    /// No lock.
    None,
    /// By classic Redlock, without fencing tokens.
    Classic,
    /// By Redlock with fencing tokens, which the counter checks.
    Fenced,
}

impl Strategy {
    /// Its name in the table.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Classic => "classic",
            Self::Fenced => "fenced",
        }
    }
}
