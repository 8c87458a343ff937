//! The traits that a model implements, and paths through its state space.

use std::hash::Hash;

use crate::world::Kind;

/// A system that can be searched.
pub trait System: Send + Sync + 'static {
    /// The global state. Symmetric states should have the same hash.
    type State: Clone + Hash + PartialEq + Send + Sync + std::fmt::Debug + 'static;
    /// A transition of the model.
    type Action: Clone + PartialEq + Send + Sync + std::fmt::Debug + 'static;

    /// The initial state.
    fn start(&self) -> Self::State;
    /// Appends the enabled actions, in a fixed order. Each of them changes the state.
    fn enabled(&self, state: &Self::State, actions: &mut Vec<Self::Action>);
    /// Returns the state after `action`.
    fn step(&self, state: &Self::State, action: Self::Action) -> Self::State;
    /// Like [`step`](Self::step), but overwrites `next`, so that a large state can reuse its allocations.
    fn step_into(&self, state: &Self::State, action: Self::Action, next: &mut Self::State) {
        *next = self.step(state, action);
    }
}

/// A path through the state space.
#[derive(Clone, Debug)]
pub struct Trace<Y: System> {
    /// The initial state.
    pub start: Y::State,
    /// Each action, with the state that it leads to.
    pub steps: Vec<(Y::Action, Y::State)>,
}

impl<Y: System> Trace<Y> {
    /// Replays `actions` from the initial state.
    pub(super) fn replay(system: &Y, actions: Vec<Y::Action>) -> Self {
        let start = system.start();
        let mut steps: Vec<(Y::Action, Y::State)> = Vec::new();
        for action in actions {
            let before = steps.last().map_or(&start, |(_, state)| state);
            let after = system.step(before, action.clone());
            steps.push((action, after));
        }
        Self { start, steps }
    }

    /// The position of each step among the actions that were enabled.
    pub(crate) fn indices(&self, system: &Y) -> Vec<usize> {
        let states = std::iter::once(&self.start).chain(self.steps.iter().map(|(_, state)| state));
        let index = |(before, (action, _)): (&Y::State, &(Y::Action, Y::State))| {
            let mut enabled = Vec::new();
            system.enabled(before, &mut enabled);
            enabled.iter().position(|possible| possible == action)
        };
        states.zip(&self.steps).filter_map(index).collect()
    }
}

/// A [`System`] with named properties.
pub trait Specification: System {
    /// A predicate on states.
    type Property: Copy + Send + Sync + 'static;

    /// The property's unique name.
    fn name(property: Self::Property) -> &'static str;
    /// Whether the property is an invariant or a reachability goal.
    fn kind(property: Self::Property) -> Kind;
    /// Evaluates the property in one state.
    fn satisfies(&self, property: Self::Property, state: &Self::State) -> bool;

    /// Whether `state` is a counterexample to an `always` property, or an example of a `sometimes`
    /// property.
    fn is_discovery(&self, property: Self::Property, state: &Self::State) -> bool {
        self.satisfies(property, state) == (Self::kind(property) == Kind::Sometimes)
    }
}
