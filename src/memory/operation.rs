//! Generates operation IDs.

use super::Operation;
use crate::lease::clock::random_bits;

/// Generates an operation ID with 122 random bits.
pub fn new_operation() -> Operation {
    Operation(random_bits())
}
