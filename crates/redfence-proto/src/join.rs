//! The parameters and outcomes of a join, which is a part of a [rejoin](crate::rejoin).

#[allow(deprecated)]
pub use crate::deprecated::join::Join;
pub use crate::rejoin::plan::{JoinOutcome, Plan, Start, Step};
pub use crate::rejoin::signs::Signs;
