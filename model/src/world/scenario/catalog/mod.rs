//! The scenarios of the main model.
//!
//! A name's prefix gives its group: `s` safety, `l` liveness, `f` fencing, `v` variants of the token
//! protocol, `j` joins, `r` leases across restarts, `fact` design claims. The suffix `-repaired` adds the fix
//! to a failing scenario. State counts and trace lengths are exact, and change only with the protocol or the
//! model.

mod builders;
mod deployment;
mod facts;
mod fencing;
mod holding;
mod joins;
mod leases;
mod liveness;
mod losses;
mod mutants;
mod safety;
mod schedules;
mod tokens;

use super::Scenario;

/// All scenarios, in the manual's order.
pub fn everything() -> Vec<Scenario> {
    let mut all = Vec::new();
    all.extend(facts::scenarios());
    all.extend(deployment::scenarios());
    all.extend(safety::scenarios());
    all.extend(liveness::scenarios());
    all.extend(fencing::scenarios());
    all.extend(tokens::scenarios());
    all.extend(joins::scenarios());
    all.extend(mutants::scenarios());
    all.extend(holding::scenarios());
    all.extend(schedules::scenarios());
    all.extend(leases::scenarios());
    all.extend(losses::scenarios());
    all
}
