//! Constructors for scenarios and expectations, and the base settings that they share.
//!
//! Those that copy settings are `inline(never)`: optimizing a copy for each scenario only slows the build.

use redfence_proto::mutant::Mutants;

use crate::world::scenario::{Expect, Scenario, Size, Verdict};
use crate::world::{Faults, Guard, Property, Reduction, Settings, Time, Workload};

pub(super) const fn expect(property: Property, verdict: Verdict, steps: Option<usize>) -> Expect {
    Expect { property, verdict, steps }
}

pub(super) const fn holds(property: Property) -> Expect {
    expect(property, Verdict::Holds, None)
}

pub(super) const fn violated(property: Property, steps: usize) -> Expect {
    expect(property, Verdict::Violated, Some(steps))
}

/// A violation whose shortest trace is too deep for a breadth-first search of the whole model.
pub(super) const fn violated_eventually(property: Property) -> Expect {
    expect(property, Verdict::Violated, None)
}

pub(super) const fn reached(property: Property) -> Expect {
    expect(property, Verdict::Reached, None)
}

pub(super) const fn reached_in(property: Property, steps: usize) -> Expect {
    expect(property, Verdict::Reached, Some(steps))
}

pub(super) const fn unreached(property: Property) -> Expect {
    expect(property, Verdict::Unreached, None)
}

/// Builds a scenario; `states` is 0 if no property needs an exhaustive search. Each limited fault gets a
/// `sometimes` property, since a verdict is vacuous if the fault never occurs.
#[inline(never)]
pub(super) fn scenario(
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
    Scenario { name, shows, settings, expect, states, size: Size::Quick, conditions: Vec::new() }
}

/// A scenario that violates token order. The violation is too deep for a breadth-first search, so the length
/// of its trace is not pinned.
#[inline(never)]
pub(super) fn breaks_token_order(name: &'static str, shows: &'static str, settings: Settings) -> Scenario {
    scenario(name, shows, settings, 0, &[violated_eventually(Property::TokenOrder)])
}

/// Marks a scenario as too long for `scripts/test`.
#[inline(never)]
pub(super) fn long(scenario: Scenario) -> Scenario {
    Scenario { size: Size::Full, ..scenario }
}

/// The base for token scenarios: no resource, releases or abandoned attempts. A client that waits forever
/// subsumes one that gives up.
pub(super) const TOKENS_ONLY: Settings = Settings {
    workload: Workload::Nothing,
    reduction: Reduction::LoseReleases,
    release: false,
    abandon: false,
    ..Settings::BASIC
};

/// `TOKENS_ONLY` with partial-order reduction.
pub(super) const PARTIAL_ORDER: Settings = Settings { reduction: Reduction::PartialOrder, ..TOKENS_ONLY };

/// The fenced protocol with time, the resource fenced on reads and writes.
pub(super) const FENCED: Settings =
    Settings { time: Time::Timed { ttl: 3, margin: 1, fast: 0, slow: 0 }, abandon: false, ..Settings::BASIC };

/// `FENCED`, decided on the reduced model as a question is.
pub(super) const QUESTION: Settings = Settings { prefers_reduced_model: true, ..FENCED };

/// The question `--fault pause`, after attempts that reached only one node. From equal counters, even the largest
/// counter of a quorum would order the tokens of two clients.
pub(super) const PAUSE_FROM_UNEQUAL_COUNTERS: Settings =
    with_counters(faults(QUESTION, Faults { pause: 1, ..Faults::NONE }), [2, 0, 0, 0, 0]);

#[inline(never)]
pub(super) const fn with_counters(settings: Settings, counters: [u8; 5]) -> Settings {
    Settings { counters, ..settings }
}

#[inline(never)]
pub(super) const fn faults(settings: Settings, faults: Faults) -> Settings {
    Settings { faults, ..settings }
}

#[inline(never)]
pub(super) const fn drift(settings: Settings, margin: u8, fast: u8, slow: u8) -> Settings {
    Settings { time: Time::Timed { ttl: 3, margin, fast, slow }, ..settings }
}

#[inline(never)]
pub(super) const fn guard(settings: Settings, guard: Guard) -> Settings {
    Settings { workload: Workload::Update(guard), ..settings }
}

/// Activates the named mutant in a scenario.
#[inline(never)]
pub(super) fn with_mutant(mutant: &'static str, scenario: Scenario) -> Scenario {
    let mutants = Mutants::named(mutant).expect("a mutant that exists");
    Scenario { settings: Settings { mutants, ..scenario.settings }, ..scenario }
}
