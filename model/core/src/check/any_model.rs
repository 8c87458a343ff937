//! One type for every [`Specification`].

use std::any::Any;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::erased::{DynState, DynSystem, typed};
use super::system::{Specification, System};
use crate::world::Kind;

/// Any system, with its properties.
pub struct AnyModel {
    system: Arc<dyn DynSystem>,
    /// The size of a state, without its allocations.
    pub(super) state_bytes: u64,
    properties: Vec<AnyProperty>,
    satisfies: Box<Evaluate>,
}

/// Evaluates the property with this index.
type Evaluate = dyn Fn(usize, &dyn DynState) -> bool + Send + Sync;

/// A property of an [`AnyModel`].
#[derive(Clone, Copy, Debug)]
pub struct AnyProperty {
    /// The property's unique name.
    pub name: &'static str,
    /// Whether the property is an invariant or a reachability goal.
    pub kind: Kind,
    index: usize,
}

impl AnyModel {
    /// Erases the types of a system and its properties.
    pub fn new<Y: Specification>(system: Arc<Y>, properties: Vec<Y::Property>) -> Self {
        let erase =
            |(index, &property)| AnyProperty { name: Y::name(property), kind: Y::kind(property), index };
        Self {
            system: system.clone(),
            state_bytes: size_of::<Y::State>() as u64,
            properties: properties.iter().enumerate().map(erase).collect(),
            satisfies: Box::new(move |index, state| system.satisfies(properties[index], typed(state))),
        }
    }

    /// All properties of the model.
    pub fn properties(&self) -> &[AnyProperty] {
        &self.properties
    }

    /// The properties with these names.
    pub(super) fn named(&self, names: &[&str]) -> Vec<AnyProperty> {
        let property = |name: &&str| {
            let found = self.properties.iter().find(|property| property.name == *name);
            *found.unwrap_or_else(|| panic!("the model has no property `{name}`"))
        };
        names.iter().map(property).collect()
    }
}

impl System for AnyModel {
    type State = AnyState;
    /// An action's index among the enabled ones, and the state that it leads to.
    type Action = (usize, AnyState);

    fn start(&self) -> AnyState {
        AnyState(self.system.initial_state())
    }

    fn enabled(&self, state: &AnyState, actions: &mut Vec<Self::Action>) {
        let first = actions.len();
        let mut add = |next| actions.push((actions.len() - first, AnyState(next)));
        self.system.for_each_successor(&*state.0, &mut add);
    }

    fn step(&self, _: &AnyState, (_, next): Self::Action) -> AnyState {
        next
    }
}

impl Specification for AnyModel {
    type Property = AnyProperty;

    fn name(property: AnyProperty) -> &'static str {
        property.name
    }

    fn kind(property: AnyProperty) -> Kind {
        property.kind
    }

    fn satisfies(&self, property: AnyProperty, state: &AnyState) -> bool {
        (self.satisfies)(property.index, &*state.0)
    }
}

/// A state of an [`AnyModel`]. States with the same hash are equal.
pub struct AnyState(Box<dyn DynState>);

impl AnyState {
    /// The state of the underlying system, if it has this type.
    pub fn downcast_ref<S: 'static>(&self) -> Option<&S> {
        (&*self.0 as &dyn Any).downcast_ref()
    }

    pub(super) fn digest(&self) -> u64 {
        self.0.fingerprint()
    }
}

impl Clone for AnyState {
    fn clone(&self) -> Self {
        Self(self.0.boxed())
    }
}

impl PartialEq for AnyState {
    fn eq(&self, other: &Self) -> bool {
        self.digest() == other.digest()
    }
}

impl Hash for AnyState {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.digest());
    }
}

impl fmt::Debug for AnyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AnyState({:016x})", self.digest())
    }
}
