//! The types that define a scenario and its expected results.

use redfence_proto::redlock::Mode;

use crate::checker::AnyModel;
use crate::world::{self, Guard, Kind, Owners, Property, Rejoin, Settings, Workload};

/// A named configuration of the model, with its expected results.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The name, which begins with the ID of the failure that it demonstrates, such as `s1`.
    pub name: &'static str,
    /// What the scenario demonstrates, in one sentence.
    pub shows: &'static str,
    /// The model's configuration.
    pub settings: Settings,
    /// The expected verdicts.
    pub expect: Vec<Expect>,
    /// Exact number of states of the complete search, up to symmetry; `None` if nothing needs a
    /// complete search.
    pub states: Option<u64>,
    /// How long the scenario's search takes.
    pub size: Size,
    /// The [conditions](crate::checker::registry::Entry::conditions) that the scenario breaks.
    pub conditions: Vec<&'static str>,
}

impl Scenario {
    /// The name of the active mutant, if any.
    pub fn mutant(&self) -> Option<&'static str> {
        self.settings.mutants.name()
    }

    /// Whether the scenario runs the rules as they ship, without a mutant or another wrong rule.
    pub fn is_shipped(&self) -> bool {
        self.mutant().is_none() && !self.has_wrong_rule()
    }

    /// Whether the verdicts on the invariants come from the reduced model.
    pub fn is_reduced(&self) -> bool {
        let properties = self.expect.iter().map(|expect| expect.property);
        let mut invariants = properties.filter(|property| property.kind() == Kind::Always);
        self.settings.prefers_reduced_model
            && invariants.all(|invariant| world::is_reducible(&self.settings, invariant))
    }

    /// The whole model of this scenario, with all its properties.
    pub fn model(&self) -> AnyModel {
        let properties = self.expect.iter().map(|expect| expect.property).collect();
        world::start(&self.settings).model(properties)
    }

    /// Whether the settings select a rule that no deployment of the shipped code has.
    pub(crate) fn has_wrong_rule(&self) -> bool {
        let settings = &self.settings;
        // In classic mode a restarted node does vote, at once or after its operator's delay.
        let votes_without_rejoin = settings.mode == Mode::Fenced && settings.rejoin != Rejoin::AsItIs;
        votes_without_rejoin
            || settings.owners == Owners::PerClient
            || settings.two_steps
            || settings.workload == Workload::Update(Guard::Claim)
    }

    /// Adds a condition that this scenario breaks.
    #[inline(never)]
    pub(super) fn excluded_by(mut self, condition: &'static str) -> Self {
        self.conditions.push(condition);
        self
    }
}

/// How long the scenario's search takes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Size {
    /// Seconds: part of `scripts/test`.
    Quick,
    /// Longer: part of `explore check --all` only.
    Full,
}

/// What is expected of one property.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expect {
    /// The property.
    pub property: Property,
    /// The verdict.
    pub verdict: Verdict,
    /// The length of the shortest trace, if it is pinned. Only `Violated` and `Reached` have one.
    pub steps: Option<usize>,
}

/// What a search says about a property.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Verdict {
    /// True in every reachable state.
    Holds,
    /// False in some reachable state.
    Violated,
    /// True in some reachable state.
    Reached,
    /// True in no reachable state.
    Unreached,
    /// The search was cancelled before it reached a verdict.
    Unknown,
}

impl Verdict {
    /// The verdict's name in JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Holds => "holds",
            Self::Violated => "violated",
            Self::Reached => "reached",
            Self::Unreached => "unreached",
            Self::Unknown => "unknown",
        }
    }

    /// Whether this verdict requires an exhaustive search.
    pub const fn needs_all_states(self) -> bool {
        matches!(self, Self::Holds | Self::Unreached)
    }
}
