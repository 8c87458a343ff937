//! `redfence serve` with real stores and shell tools.

mod claims;
mod entries;
mod leaders;
mod manual;
mod postgres;
mod script_counts;

use crate::common::daemon::{self, Daemon};
