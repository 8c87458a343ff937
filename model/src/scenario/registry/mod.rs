//! The scenarios of the main model.
//!
//! A name's prefix gives its group: `s` safety, `l` liveness, `f` fencing, `v` variants of the token
//! protocol, `j` joins, `r` leases across restarts, `fact` design claims. The suffix `-repaired` adds the fix
//! to a failing scenario. State counts and trace lengths are exact, and change only with the protocol or the
//! model.

mod facts;
mod fencing;
mod holding;
mod joins;
mod leases;
mod liveness;
mod mutants;
mod safety;
mod schedules;
mod tokens;

use super::{Expect, Scenario, Size, Verdict};
use crate::world::{Faults, Guard, Property, Reduction, Settings, Time, Workload};

/// All scenarios, including the open ones, in the manual's order.
pub fn everything() -> Vec<Scenario> {
    let mut all = Vec::new();
    all.extend(facts::scenarios());
    all.extend(safety::scenarios());
    all.extend(liveness::scenarios());
    all.extend(fencing::scenarios());
    all.extend(tokens::scenarios());
    all.extend(joins::scenarios());
    all.extend(mutants::scenarios());
    all.extend(holding::scenarios());
    all.extend(schedules::scenarios());
    all.extend(leases::scenarios());
    all
}

const fn expect(property: Property, verdict: Verdict, steps: Option<usize>) -> Expect {
    Expect { property, verdict, steps }
}

const fn holds(property: Property) -> Expect {
    expect(property, Verdict::Holds, None)
}

const fn violated(property: Property, steps: usize) -> Expect {
    expect(property, Verdict::Violated, Some(steps))
}

const fn reached(property: Property) -> Expect {
    expect(property, Verdict::Reached, None)
}

const fn reached_in(property: Property, steps: usize) -> Expect {
    expect(property, Verdict::Reached, Some(steps))
}

const fn unreached(property: Property) -> Expect {
    expect(property, Verdict::Unreached, None)
}

/// Builds a scenario; `states` is 0 if no property needs an exhaustive search. Each limited fault gets a
/// `sometimes` property, since a verdict is vacuous if the fault never occurs.
fn scenario(
    name: &'static str,
    shows: &'static str,
    settings: Settings,
    states: u64,
    expect: &[Expect],
) -> Scenario {
    let mut expect = expect.to_vec();
    for (fault, count) in crate::world::Fault::ALL.iter().zip(settings.faults.counts()) {
        if count > 0 && count != crate::world::UNLIMITED {
            expect.push(reached(Property::Happens(*fault)));
        }
    }
    if !settings.prefix.is_empty() {
        expect.push(reached(Property::PastPrefix));
    }
    let states = (states > 0).then_some(states);
    Scenario { name, shows, settings, expect, states, size: Size::Quick }
}

/// A scenario that violates token order, too deep in the search to pin the shortest trace.
fn broken(name: &'static str, shows: &'static str, settings: Settings) -> Scenario {
    scenario(name, shows, settings, 0, &[expect(Property::TokenOrder, Verdict::Violated, None)])
}

/// Marks a scenario as too long for `cargo test`.
fn long(scenario: Scenario) -> Scenario {
    Scenario { size: Size::Full, ..scenario }
}

/// Marks a scenario as too large to search exhaustively, so that its expectations are unverified.
fn open(scenario: Scenario) -> Scenario {
    Scenario { size: Size::Open, states: None, ..scenario }
}

/// The base for token scenarios: no resource, releases or abandoned attempts. A client that waits forever
/// subsumes one that gives up.
const TOKENS: Settings = Settings {
    workload: Workload::Nothing,
    reduction: Reduction::LoseReleases,
    release: false,
    abandon: false,
    ..Settings::BASIC
};

/// `TOKENS` with partial-order reduction.
const REDUCED: Settings = Settings { reduction: Reduction::PartialOrder, ..TOKENS };

/// The fenced protocol with time, the resource fenced on reads and writes.
const FENCED: Settings =
    Settings { time: Time::Timed { ttl: 3, margin: 1, fast: 0, slow: 0 }, abandon: false, ..Settings::BASIC };

const fn numbers(settings: Settings, numbers: [u8; 5]) -> Settings {
    Settings { numbers, ..settings }
}

const fn faults(settings: Settings, faults: Faults) -> Settings {
    Settings { faults, ..settings }
}

const fn drift(settings: Settings, margin: u8, fast: u8, slow: u8) -> Settings {
    Settings { time: Time::Timed { ttl: 3, margin, fast, slow }, ..settings }
}

const fn guard(settings: Settings, guard: Guard) -> Settings {
    Settings { workload: Workload::Update(guard), ..settings }
}
