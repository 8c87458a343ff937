//! How a server passes on the portable lease of a client's update, so that no copy of a request ends it (`R35`).
//!
//! An heir has the owner value of its predecessor, so only the granting server can tell their lease IDs apart. A write
//! therefore *offers* the lease: its client then sends no release, unless that write is refused for good. The store
//! applies only one copy of the write, and the server of that copy decides what becomes of the lease.
//!
//! A client that gives up on the write withdraws the offer. The granting server then releases the lease unless it has
//! passed it on. Any other waits until it can no longer be passed on, and then releases it unless the write was applied.

use std::time::Duration;

use super::queue::Limits;

/// How long after a withdrawal no queue passes the lease on any more. The lease was granted before the withdrawal, and
/// the margin exceeds the [drift](crate::Drift) that mutual exclusion allows between two clocks.
pub const WITHDRAWAL_DELAY: Duration =
    Duration::from_millis(Limits::DEFAULT.lease_age.as_millis() as u64 * 5 / 4);

/// What a server does with an offered lease once the write is applied.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Ending {
    /// Pass it on if an update can inherit it, and release it otherwise.
    PassOn,
    /// Release it, unless this server has passed it on meanwhile.
    Release,
    /// Do nothing, because an heir may have it.
    Leave,
}

impl Ending {
    /// `is_granted_here`: this server has granted the lease, and has not passed it on or forgotten it.
    /// `is_repetition`: the store had applied another copy of the write, whose server may have ended the lease.
    pub const fn of(is_granted_here: bool, is_repetition: bool) -> Self {
        match (is_granted_here, is_repetition) {
            (true, false) => Self::PassOn,
            (true, true) | (false, false) => Self::Release,
            (false, true) => Self::Leave,
        }
    }
}
