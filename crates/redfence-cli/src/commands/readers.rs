//! The readers of a lock, for `status` and `break`.

use redfence::DistributedLock;
use redfence::lock::{LockState, Overview};

use crate::output;

/// The lock names of the readers of `name`. `overview` is the state of `name` itself.
pub(super) async fn of(locks: &DistributedLock, name: &str, overview: &Overview) -> Vec<String> {
    if overview.state == LockState::Unknown {
        return Vec::new();
    }
    // A name that is too long for a read-write lock has no readers.
    locks.readers(name).await.map(|readers| readers.locks().to_vec()).unwrap_or_default()
}

pub(super) fn print(readers: &[String]) {
    if !readers.is_empty() {
        let names = output::escaped(&readers.join(", "));
        output::line(format_args!("readers: {names}; to see or free one, pass its name to status or break"));
    }
}
