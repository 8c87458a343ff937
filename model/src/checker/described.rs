//! A smaller model, prepared for searches and replays.

use std::sync::Arc;

use super::finding::Finding;
use crate::checker::{AnyModel, AnyState, NamedProperty, Specification, System, named_properties};
use crate::explorer::trace::Error;

/// Describes a step, given the states before and after it.
type DescribeStep<Y> = fn(&<Y as System>::State, &<Y as System>::Action, &<Y as System>::State) -> String;

/// Like [`DescribeStep`], for the action with this index.
type DescribeAnyStep = dyn Fn(&AnyState, usize, &AnyState) -> String + Send + Sync;

/// A system with its properties, and a function that describes its steps.
pub(crate) struct DescribedSystem {
    pub(crate) model: Arc<AnyModel>,
    /// Cycles make depth-first paths very long, so such a model is searched breadth first.
    pub(crate) has_cycles: bool,
    describe: Box<DescribeAnyStep>,
}

impl DescribedSystem {
    pub(crate) fn new<Y: Specification>(
        system: Y,
        properties: Vec<Y::Property>,
        describe: DescribeStep<Y>,
    ) -> Self {
        let system = Arc::new(system);
        let model = Arc::new(AnyModel::new(system.clone(), properties));
        let describe = move |before: &AnyState, index: usize, after: &AnyState| {
            let before = before.downcast_ref().expect("a state of this system");
            let after = after.downcast_ref().expect("a state of this system");
            let mut enabled = Vec::new();
            system.enabled(before, &mut enabled);
            describe(before, &enabled[index], after)
        };
        Self { model, has_cycles: false, describe: Box::new(describe) }
    }

    /// Expects every invariant to hold, and every goal to be reached.
    pub(crate) fn expect_satisfied(&self) -> Vec<Finding> {
        let properties = self.model.properties().iter();
        properties.map(|property| Finding::expect_satisfied(property.name, property.kind)).collect()
    }

    /// For each step of a path, its description and the properties that the resulting state violates or
    /// reaches.
    pub(crate) fn replay(&self, path: &[usize]) -> Result<Vec<(String, Vec<&'static str>)>, Error> {
        let mut state = self.model.start();
        let mut steps = Vec::new();
        for (step, &index) in (1..).zip(path) {
            let mut enabled = Vec::new();
            self.model.enabled(&state, &mut enabled);
            let impossible = Error::Impossible { step, action: index, choices: enabled.len() };
            let (_, after) = enabled.into_iter().nth(index).ok_or(impossible)?;
            let discovered =
                self.model.properties().iter().filter(|&&it| self.model.is_discovery(it, &after));
            steps.push(((self.describe)(&state, index, &after), discovered.map(|it| it.name).collect()));
            state = after;
        }
        Ok(steps)
    }
}

/// Prepares a stateright model for the registry.
pub(crate) fn adapt<M>(model: M, describe: DescribeStep<M>) -> DescribedSystem
where
    M: stateright::Model + Specification<Property = NamedProperty<M>>,
{
    let properties = named_properties(&model);
    DescribedSystem { has_cycles: true, ..DescribedSystem::new(model, properties, describe) }
}
