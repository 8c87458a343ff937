//! The executable specification of a store, without I/O.
//!
//! [`Guarded`] is one key, with its version, expiry, operation IDs and [`fencing`] state. A [`receipt`] and the
//! record of a task's [`claims`] are further keys of the same [`commit`]. [`update`] has the steps of an update of a
//! key, and [`mod@file`] those of a plain file.

pub mod claims;
pub mod embeddings;
#[doc(hidden)]
pub mod fallback;
mod fence;
pub mod fencing;
pub mod file;
mod guarded;
#[doc(hidden)]
pub mod lease_check;
mod operation;
#[doc(hidden)]
pub mod priority;
pub mod read_version;
pub mod receipt;
#[doc(hidden)]
pub mod unread_write;
pub mod update;

pub use fence::{BackendId, Fence};
pub use guarded::{Commit, Edit, Guarded, Put, Read, Written, commit, fetch, may_have_only_expired};
pub use operation::{Operation, REMEMBERED, REMEMBERED_FOR};
