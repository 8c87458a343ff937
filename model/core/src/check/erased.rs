//! A [`System`] behind trait objects, so that each search is compiled once for all models.
//!
//! An action is identified by its index among the enabled ones.

use std::any::Any;
use std::hash::Hash;

use ahash::RandomState;

use super::system::System;

/// Arbitrary, and fixed so that every run visits the states in the same order.
const FINGERPRINT_KEYS: RandomState =
    RandomState::with_seeds(0xA409_3822, 0x299F_31D0, 0x082E_FA98, 0xEC4E_6C89);

/// A state of any system.
pub(super) trait DynState: Any + Send + Sync {
    /// The state's hash.
    fn fingerprint(&self) -> u64;
    /// A copy of the state.
    fn boxed(&self) -> Box<dyn DynState>;
}

impl<S: Clone + Hash + Send + Sync + 'static> DynState for S {
    #[inline(never)]
    fn fingerprint(&self) -> u64 {
        FINGERPRINT_KEYS.hash_one(self)
    }

    fn boxed(&self) -> Box<dyn DynState> {
        Box::new(self.clone())
    }
}

/// Recovers the type of a state.
pub(super) fn typed<S: 'static>(state: &dyn DynState) -> &S {
    (state as &dyn Any).downcast_ref().expect("a system receives only its own states")
}

/// Any system.
pub(super) trait DynSystem: Send + Sync {
    fn initial_state(&self) -> Box<dyn DynState>;
    /// Calls `emit` with the state after each enabled action, in order.
    fn for_each_successor(&self, state: &dyn DynState, emit: &mut dyn FnMut(Box<dyn DynState>));
}

impl<Y: System> DynSystem for Y {
    fn initial_state(&self) -> Box<dyn DynState> {
        Box::new(self.start())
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
