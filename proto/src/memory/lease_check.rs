//! When a server asks the lock service about the lease of a write.
//!
//! The store checks a write's token and version, so that no update is lost whatever the lease's state. The server's check
//! only makes a broken or released lease refuse the write before its successor has used the key.

use std::time::Duration;

/// For how long a confirmation of a lease is relied on, from the time when its request was sent.
pub const CONFIRMATION_AGE: Duration = Duration::from_millis(10);

/// Whether a write that carries the lease's token needs another confirmation than one of this `age`.
pub fn is_due(age: Duration, states_version: bool) -> bool {
    !states_version || age >= CONFIRMATION_AGE
}
