//! `redfence serve` with real stores and shell tools.

mod claims;
mod entries;
mod leaders;
mod manual;
mod outcomes;
mod postgres;

use crate::common::daemon::{self, Daemon};
use crate::support::Live;

pub(crate) fn tests() -> Vec<Live> {
    let suites = [
        claims::tests(),
        entries::tests(),
        leaders::tests(),
        manual::tests(),
        outcomes::tests(),
        postgres::tests(),
    ];
    suites.into_iter().flatten().map(|test| test.in_suite("serve")).collect()
}
