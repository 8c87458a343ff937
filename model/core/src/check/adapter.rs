//! Makes a [`stateright::Model`] a [`Specification`].

use std::fmt::Debug;
use std::hash::Hash;

use stateright::Expectation;

use super::system::{Specification, System};
use crate::world::Kind;

/// A property that carries its condition.
pub type NamedProperty<M, S> = (&'static str, Kind, fn(&M, &S) -> bool);

/// A stateright model with one initial state, as a [`System`]. An action that is ignored, or that
/// crosses the model's boundary, leaves the state as it is.
pub struct StaterightAdapter<M>(pub M);

impl<M: stateright::Model> StaterightAdapter<M> {
    /// All properties of the model.
    pub fn properties(&self) -> Vec<NamedProperty<M, M::State>> {
        let named = |property: stateright::Property<M>| {
            let is_goal = matches!(property.expectation, Expectation::Sometimes);
            (property.name, if is_goal { Kind::Sometimes } else { Kind::Always }, property.condition)
        };
        self.0.properties().into_iter().map(named).collect()
    }
}

impl<M> System for StaterightAdapter<M>
where
    M: stateright::Model + Send + Sync + 'static,
    M::State: Clone + Hash + PartialEq + Send + Sync + Debug + 'static,
    M::Action: Clone + PartialEq + Send + Sync + Debug + 'static,
{
    type State = M::State;
    type Action = M::Action;

    fn start(&self) -> M::State {
        self.0.init_states().swap_remove(0)
    }

    fn enabled(&self, state: &M::State, actions: &mut Vec<M::Action>) {
        self.0.actions(state, actions);
    }

    fn step(&self, state: &M::State, action: M::Action) -> M::State {
        self.0
            .next_state(state, action)
            .filter(|next| self.0.within_boundary(next))
            .unwrap_or_else(|| state.clone())
    }
}

impl<M> Specification for StaterightAdapter<M>
where
    M: stateright::Model + Send + Sync + 'static,
    M::State: Clone + Hash + PartialEq + Send + Sync + Debug + 'static,
    M::Action: Clone + PartialEq + Send + Sync + Debug + 'static,
{
    type Property = NamedProperty<M, M::State>;

    fn name((name, ..): Self::Property) -> &'static str {
        name
    }

    fn kind((_, kind, _): Self::Property) -> Kind {
        kind
    }

    fn satisfies(&self, (.., condition): Self::Property, state: &M::State) -> bool {
        condition(&self.0, state)
    }
}
