//! The traits that a model implements, and paths through its state space.

use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Expectation, Model};

use crate::world::Kind;

/// A system that can be searched.
pub trait System: Send + Sync + 'static {
    /// The global state. Symmetric states should have the same hash.
    type State: Clone + Hash + PartialEq + Send + Sync + Debug + 'static;
    /// A transition of the model.
    type Action: Clone + PartialEq + Send + Sync + Debug + 'static;

    /// The initial state.
    fn start(&self) -> Self::State;
    /// Appends the enabled actions, in a fixed order. Each of them changes the state.
    fn enabled(&self, state: &Self::State, actions: &mut Vec<Self::Action>);
    /// Returns the state after `action`.
    fn step(&self, state: &Self::State, action: Self::Action) -> Self::State;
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
    /// Replays the path that a search has found.
    ///
    /// # Panics
    /// If an index is not that of an enabled action.
    pub fn replay(system: &Y, path: &[usize]) -> Self {
        let mut trace = Self { start: system.start(), steps: Vec::new() };
        for &index in path {
            let mut enabled = Vec::new();
            system.enabled(trace.last_state(), &mut enabled);
            let action = enabled.swap_remove(index);
            let after = system.step(trace.last_state(), action.clone());
            trace.steps.push((action, after));
        }
        trace
    }

    /// The state at the end of the path.
    pub fn last_state(&self) -> &Y::State {
        self.steps.last().map_or(&self.start, |(_, state)| state)
    }

    /// The actions, in order.
    pub fn into_actions(self) -> Vec<Y::Action> {
        self.steps.into_iter().map(|(action, _)| action).collect()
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

/// A property of a [`stateright::Model`], with its condition.
pub type NamedProperty<M> = (&'static str, Kind, fn(&M, &<M as Model>::State) -> bool);

/// All properties of a stateright model.
pub fn named_properties<M: Model>(model: &M) -> Vec<NamedProperty<M>> {
    let named = |property: stateright::Property<M>| {
        let is_goal = matches!(property.expectation, Expectation::Sometimes);
        (property.name, if is_goal { Kind::Sometimes } else { Kind::Always }, property.condition)
    };
    model.properties().into_iter().map(named).collect()
}

/// The model must have one initial state. An action that is ignored, or that crosses the model's boundary, leaves the
/// state as it is.
impl<M> System for M
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Hash + PartialEq + Send + Sync + Debug + 'static,
    M::Action: Clone + PartialEq + Send + Sync + Debug + 'static,
{
    type State = M::State;
    type Action = M::Action;

    fn start(&self) -> M::State {
        self.init_states().swap_remove(0)
    }

    fn enabled(&self, state: &M::State, actions: &mut Vec<M::Action>) {
        self.actions(state, actions);
    }

    fn step(&self, state: &M::State, action: M::Action) -> M::State {
        match self.next_state(state, action) {
            Some(next) if self.within_boundary(&next) => next,
            _ => state.clone(),
        }
    }
}

impl<M> Specification for M
where
    M: Model + System<State = <M as Model>::State>,
{
    type Property = NamedProperty<M>;

    fn name((name, ..): Self::Property) -> &'static str {
        name
    }

    fn kind((_, kind, _): Self::Property) -> Kind {
        kind
    }

    fn satisfies(&self, (.., condition): Self::Property, state: &<M as Model>::State) -> bool {
        condition(self, state)
    }
}
