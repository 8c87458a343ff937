//! The mark that identifies an owner value drawn by redfence.
//!
//! 32 bits of the value are constant. They cover a UUID's version field and set it to 8, so no random UUID
//! carries a mark. Release 0.3.0 used another mark for fenced leases, by which an upgrade finds them.

use crate::Owner;
use crate::redlock::Mode;

const MARK_MASK: u128 = 0xffff_ffff << 64;
const LEGACY: u128 = 0x7266_8e60 << 64;
const CLASSIC: u128 = 0x7266_8e61 << 64;
const FENCED: u128 = 0x7266_8e62 << 64;

impl Owner {
    /// The value of a copied key that could belong to more than one owner. It excludes all of them.
    pub const CONFLICT: Self = Self::from_bits(LEGACY);

    /// This value with bits 64 to 95 replaced by the mark.
    #[must_use]
    pub const fn marked(self, mode: Mode) -> Self {
        self.with_mark(match mode {
            Mode::Fenced => FENCED,
            Mode::Classic => CLASSIC,
        })
    }

    /// The mode for which this value was [marked](Self::marked), if it was.
    pub const fn mark(self) -> Option<Mode> {
        match self.to_bits() & MARK_MASK {
            FENCED | LEGACY => Some(Mode::Fenced),
            CLASSIC => Some(Mode::Classic),
            _ => None,
        }
    }

    /// The value of this owner's key after the nodes are upgraded. It differs only for a fenced lease
    /// that release 0.3.0 granted.
    #[doc(hidden)]
    #[must_use]
    pub const fn converted(self) -> Self {
        let is_legacy = self.to_bits() & MARK_MASK == LEGACY && self.to_bits() != LEGACY;
        if is_legacy { self.with_mark(FENCED) } else { self }
    }

    /// The value of release 0.3.0 that is [`converted`](Self::converted) to this one, if any is.
    #[doc(hidden)]
    pub const fn unconverted(self) -> Option<Self> {
        if self.to_bits() & MARK_MASK == FENCED { Some(self.with_mark(LEGACY)) } else { None }
    }

    const fn with_mark(self, mark: u128) -> Self {
        Self::from_bits(self.to_bits() & !MARK_MASK | mark)
    }
}
