//! Every documented kind of writer on one key of the executable specification of a store.
//!
//! The key has a version, tokens, an expiry, a reservation and receipts, and the results belong to the claims of one
//! task. The lock is not modeled: each holder has a fixed token and can be late. A writer waits for the outcome of a
//! write before its next read. Copies of its latest write, and of its latest refused one, can arrive at any time. So
//! can a holder's unanswered read.
//!
//! A read may see the clock beyond the value's deadline while a later write does not. That covers a clock that steps
//! back, and a write that has read the clock and not yet committed.

mod action;
mod describe;
mod keys;
mod settings;
mod state;

use stateright::{Model, Property};

pub use action::Action;
pub use describe::describe;
pub use settings::{Fault, Mutant, StoreModel, Style};
pub use state::State;

impl Model for StoreModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self.writers)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for who in 0..self.writers {
            state.writer_actions(self, who, actions);
        }
        if state.can_purge() {
            actions.push(Action::PurgeAndAdd);
        }
        if state.can_evict(self) {
            actions.push(Action::Evict);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        next.apply(self, action);
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always("no-lost-update", |_, state: &State| !state.violations.update_lost),
            Property::always("at-most-once", |_, state: &State| !state.violations.applied_twice),
            Property::always("refusal-is-final", |_, state: &State| !state.violations.refused_write_applied),
            Property::always("stale-claim-refused", |_, state: &State| {
                !state.violations.stale_claim_admitted
            }),
            Property::always("no-needless-refusal", |_, state: &State| !state.violations.needless_refusal),
            Property::sometimes("two-writers-write", |_, state: &State| state.two_have_written()),
        ];
        let refuses_holder = Property::sometimes("outdated-holder-refused", |_, state: &State| {
            state.is_newest_holder_refused()
        });
        let cancels = Property::sometimes("refusal-cancelled", |_, state: &State| state.is_cancelling());
        let purges = Property::sometimes("result-after-purge", |_, state: &State| state.is_done_again());
        // The other two goals need holders and results.
        if self.styles == Style::ALL {
            properties.extend([refuses_holder, cancels, purges]);
        } else {
            properties.push(cancels);
        }
        properties
    }
}
