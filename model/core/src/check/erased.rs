//! A [`System`] behind trait objects, so that each search is compiled once for all models.
//!
//! An action is identified by its index among the enabled ones.

use std::any::Any;
use std::hash::Hash;

use ahash::RandomState;

use super::system::System;

/// A state of any system.
pub(super) trait DynState: Any + Send + Sync {
    /// The state's hash under these keys.
    fn fingerprint(&self, keys: &RandomState) -> u64;
    /// A copy of the state.
    fn boxed(&self) -> Box<dyn DynState>;
}

impl<S: Clone + Hash + Send + Sync + 'static> DynState for S {
    #[inline(never)]
    fn fingerprint(&self, keys: &RandomState) -> u64 {
        keys.hash_one(self)
    }

    fn boxed(&self) -> Box<dyn DynState> {
        Box::new(self.clone())
    }
}

/// Recovers the type of a state.
pub(super) fn typed<S: 'static>(state: &dyn DynState) -> &S {
    (state as &dyn Any).downcast_ref().expect("a system receives only its own states")
}

/// States of one system, without an allocation for each.
pub(super) trait StateList: Send {
    fn add(&mut self, state: &dyn DynState);
    fn state(&self, index: usize) -> &dyn DynState;
}

impl<S: DynState + Clone> StateList for Vec<S> {
    fn add(&mut self, state: &dyn DynState) {
        self.push(typed::<S>(state).clone());
    }

    fn state(&self, index: usize) -> &dyn DynState {
        &self[index]
    }
}

/// Any system.
pub(super) trait DynSystem: Send + Sync {
    fn initial_state(&self) -> Box<dyn DynState>;
    /// An empty list with room for `capacity` states.
    fn state_list(&self, capacity: usize) -> Box<dyn StateList>;
    /// A reusable buffer for the successors of a state.
    fn successors(&self) -> Box<dyn Successors + '_>;
    /// Calls `emit` with the state after each enabled action, in order.
    fn for_each_successor(&self, state: &dyn DynState, emit: &mut dyn FnMut(Box<dyn DynState>));
}

impl<Y: System> DynSystem for Y {
    fn initial_state(&self) -> Box<dyn DynState> {
        Box::new(self.start())
    }

    fn state_list(&self, capacity: usize) -> Box<dyn StateList> {
        Box::new(Vec::<Y::State>::with_capacity(capacity))
    }

    fn successors(&self) -> Box<dyn Successors + '_> {
        Box::new(SuccessorBuffer { system: self, actions: Vec::new(), next: Vec::new() })
    }

    fn for_each_successor(&self, state: &dyn DynState, emit: &mut dyn FnMut(Box<dyn DynState>)) {
        /// Few states enable more actions.
        const USUAL_ACTIONS: usize = 32;
        let state = typed(state);
        let mut actions = Vec::with_capacity(USUAL_ACTIONS);
        self.enabled(state, &mut actions);
        for action in actions {
            emit(Box::new(self.step(state, action)));
        }
    }
}

/// The successors of one state at a time.
pub(super) trait Successors {
    /// Replaces the contents with the successors of `state`, and appends their fingerprints.
    fn generate(&mut self, state: &dyn DynState, keys: &RandomState, fingerprints: &mut Vec<u64>);
    /// The state after the action with this index.
    fn after(&self, action: usize) -> &dyn DynState;
}

struct SuccessorBuffer<'a, Y: System> {
    system: &'a Y,
    actions: Vec<Y::Action>,
    /// The successor for each action. Further elements are stale, and kept for reuse.
    next: Vec<Y::State>,
}

impl<Y: System> Successors for SuccessorBuffer<'_, Y> {
    fn generate(&mut self, state: &dyn DynState, keys: &RandomState, fingerprints: &mut Vec<u64>) {
        let state = typed(state);
        self.system.enabled(state, &mut self.actions);
        for (index, action) in self.actions.drain(..).enumerate() {
            match self.next.get_mut(index) {
                Some(next) => self.system.step_into(state, action, next),
                None => self.next.push(self.system.step(state, action)),
            }
            fingerprints.push(self.next[index].fingerprint(keys));
        }
    }

    fn after(&self, action: usize) -> &dyn DynState {
        &self.next[action]
    }
}
