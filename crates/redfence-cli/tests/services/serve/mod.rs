//! `redfence serve` with real stores and shell tools.

mod claims;
mod entries;
mod leaders;
mod manual;
mod postgres;

use crate::common::daemon::{self, Daemon};
