//! The executable specification of a store: fencing tokens, versions and operation IDs, without I/O.

mod fence;
pub mod fencing;
mod guarded;
mod operation;
pub mod update;

pub use fence::{BackendId, Fence};
pub use guarded::{Commit, Edit, Guarded, Put, Read, Written, commit, fetch};
pub use operation::{Operation, REMEMBERED, REMEMBERED_FOR};
