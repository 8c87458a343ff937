//! A type-erased interface for searching and replaying any model.

use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;

use stateright::Expectation;

use super::finding::Finding;
use crate::check::{Checker, Control, Search, Specification, System};
use crate::trace::Error;
use crate::world::Kind;

/// A model whose properties are identified by name, and whose actions are identified by index.
pub(super) trait Searchable: Send + Sync {
    /// As [`Checker::find`].
    fn find(
        &self,
        checker: Checker,
        strategy: Search,
        control: &Control,
        targets: &[&'static str],
        observed: &[&'static str],
    ) -> SearchResult;

    /// The strategy for an exhaustive search.
    fn exhaustive(&self, threads: usize) -> Search;

    /// For each step of a path, its description and the properties that the resulting state violates or
    /// reaches.
    fn replay(&self, path: &[usize]) -> Result<Vec<(String, Vec<&'static str>)>, Error>;
}

/// The result of one search.
pub(super) struct SearchResult {
    pub(super) path: Option<Vec<usize>>,
    /// The properties in `observed` that the search found violated or reached.
    pub(super) discovered: Vec<&'static str>,
    pub(super) states: u64,
    pub(super) generated: u64,
    pub(super) depth: u64,
    pub(super) cut: bool,
}

/// Describes a step, given the states before and after it.
pub(super) type DescribeStep<Y> =
    fn(&<Y as System>::State, &<Y as System>::Action, &<Y as System>::State) -> String;

/// A property that carries its condition.
pub(super) type NamedProperty<M, S> = (&'static str, Kind, fn(&M, &S) -> bool);

/// A system with its properties, and a function that describes its steps.
pub(super) struct DescribedSystem<Y: Specification> {
    system: Arc<Y>,
    properties: Vec<Y::Property>,
    describe: DescribeStep<Y>,
    exhaustive: fn(usize) -> Search,
}

impl<Y: Specification> DescribedSystem<Y> {
    pub(super) fn new(system: Y, properties: Vec<Y::Property>, describe: DescribeStep<Y>) -> Self {
        Self { system: Arc::new(system), properties, describe, exhaustive: Search::Verdict }
    }

    /// Expects every invariant to hold, and every goal to be reached.
    pub(super) fn expect_satisfied(&self) -> Vec<Finding> {
        self.properties
            .iter()
            .map(|&property| Finding::expect_satisfied(Y::name(property), Y::kind(property)))
            .collect()
    }

    fn named(&self, names: &[&'static str]) -> Vec<Y::Property> {
        let property = |name: &&str| {
            let found = self.properties.iter().find(|&&property| Y::name(property) == *name);
            *found.expect("an entry expects only properties of its model")
        };
        names.iter().map(property).collect()
    }
}

impl<Y: Specification> Searchable for DescribedSystem<Y> {
    fn find(
        &self,
        checker: Checker,
        strategy: Search,
        control: &Control,
        targets: &[&'static str],
        observed: &[&'static str],
    ) -> SearchResult {
        let (found, discovered) =
            checker.find(&self.system, strategy, control, &self.named(targets), &self.named(observed));
        SearchResult {
            path: found.path.map(|path| path.indices(&self.system)),
            discovered: discovered.into_iter().map(Y::name).collect(),
            states: found.states,
            generated: found.generated,
            depth: found.depth,
            cut: found.cut,
        }
    }

    fn exhaustive(&self, threads: usize) -> Search {
        (self.exhaustive)(threads)
    }

    fn replay(&self, path: &[usize]) -> Result<Vec<(String, Vec<&'static str>)>, Error> {
        let (mut state, mut steps) = (self.system.start(), Vec::new());
        for (step, &index) in (1..).zip(path) {
            let mut enabled = Vec::new();
            self.system.enabled(&state, &mut enabled);
            let action = enabled.get(index).ok_or(Error::Impossible {
                step,
                action: index,
                choices: enabled.len(),
            })?;
            let after = self.system.step(&state, action.clone());
            let discovered =
                self.properties.iter().copied().filter(|&it| self.system.is_discovery(it, &after));
            steps.push(((self.describe)(&state, action, &after), discovered.map(Y::name).collect()));
            state = after;
        }
        Ok(steps)
    }
}

/// A stateright model with one initial state, as a [`System`]. An action that is ignored, or that
/// crosses the model's boundary, leaves the state as it is.
pub(super) struct StaterightAdapter<M>(M);

/// Prepares a stateright model for the registry.
pub(super) fn adapt<M>(
    model: M,
    describe: DescribeStep<StaterightAdapter<M>>,
) -> DescribedSystem<StaterightAdapter<M>>
where
    M: stateright::Model + Send + Sync + 'static,
    M::State: Clone + Hash + PartialEq + Send + Sync + Debug + 'static,
    M::Action: Clone + PartialEq + Send + Sync + Debug + 'static,
{
    let named = |property: stateright::Property<M>| {
        let is_goal = matches!(property.expectation, Expectation::Sometimes);
        (property.name, if is_goal { Kind::Sometimes } else { Kind::Always }, property.condition)
    };
    let properties = model.properties().into_iter().map(named).collect();
    // Search breadth first, because these models have cycles, which make depth-first paths very long.
    DescribedSystem {
        exhaustive: Search::Length,
        ..DescribedSystem::new(StaterightAdapter(model), properties, describe)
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
