//! One update of one or two keys, decided by the shipped [`Update`] machine and the store's own `commit`.
//!
//! The client reads its keys one by one. The environment stands for all other clients: at any moment it may write any of
//! the keys, or show one a newer token. Replies are lost, and an unanswered write may arrive at any later time, even
//! after the update has returned. Each key remembers only its latest operations, and drops them with age.

mod client;
mod describe;
mod properties;
pub(crate) mod scenarios;
mod state;

use std::collections::BTreeSet;

use redfence_proto::FencingToken;
use redfence_proto::memory::update::{Bounds, Event, Step, Update};
use redfence_proto::memory::{Operation, REMEMBERED_FOR};
use stateright::{Model, Property};

use state::{Action, BOTH, FIRST, Keys, Mutant, NEITHER, SECOND, State, UpdateModel, WINDOW, Write};

impl UpdateModel {
    fn faults(self, state: &State) -> impl Iterator<Item = Event> + use<> {
        let step = state.update.step();
        let is_request = matches!(step, Step::Read | Step::Write { .. } | Step::Verify);
        let is_faulty = is_request && state.faults < self.faults;
        let is_current = state.is_committing() && state.write.expected == state.versions();
        let watches_lease = self.keys == 1 && state.own_token.is_some();
        let possible = [
            (Event::Unanswered, state.is_committing() || is_faulty),
            (Event::Unavailable, is_faulty),
            (Event::Reserved, is_faulty && is_current && self.guarding_token(state.own_token).is_none()),
            (Event::LeaseEnded, watches_lease && (step.ends_with_lease() || state.is_committing())),
            (Event::Failed, self.faults > 0 && (is_request || matches!(step, Step::Acquire | Step::Compute))),
            (Event::Kept, self.keys == 1 && step == Step::Compute),
        ];
        possible.into_iter().filter_map(|(event, is_enabled)| is_enabled.then_some(event))
    }
}

impl Model for UpdateModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let window = match self.mutant {
            Some(Mutant::TrustRefusal) => u64::MAX,
            Some(Mutant::WindowTooWide) => WINDOW + 1,
            _ => WINDOW,
        };
        let attempts = 2 + u32::from(self.falls_back);
        vec![State {
            update: Update::new(Bounds { attempts, resends: 1, lock_after: self.lock_after, window }),
            first_read: None,
            is_resolving: false,
            may_fall_back: false,
            own_token: None,
            acquisitions: 0,
            write: Write::default(),
            delayed: BTreeSet::new(),
            keys: Default::default(),
            other_writes: 0,
            faults: 0,
            shown_token: 0,
            is_view_mixed: false,
            moments: BTreeSet::from([[0, 0]]),
            applied: Vec::new(),
            is_expired: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(state.delayed.iter().copied().map(Action::Arrive));
        let step = state.update.step();
        let (results, others): (&[Keys], &[Keys]) = match self.keys {
            1 => (&[FIRST], &[FIRST]),
            _ => (&[BOTH, SECOND, NEITHER], &[FIRST, SECOND, BOTH]),
        };
        let has_ended = state.outcome().is_some();
        if state.other_writes < self.writes && (!has_ended || self.keys == 1) {
            actions.extend(others.iter().copied().map(Action::OtherWrite));
        }
        match step {
            Step::Done(_) => return,
            Step::Compute => actions.extend(results.iter().copied().map(Action::Compute)),
            _ => actions.push(Action::Perform),
        }
        actions.extend(self.faults(state).map(Action::Fault));
        if self.guarding_token(state.own_token).is_some_and(|token| state.shown_token < token) {
            actions.extend((0..self.keys).map(Action::ShowToken));
        }
        let possible = [
            (Action::FallBack, state.may_fall_back),
            (Action::ReachLimit, self.falls_back && state.own_token.is_some() && step == Step::Compute),
            (Action::Expire, self.faults > 0 && !state.applied.is_empty() && !state.is_expired),
        ];
        actions.extend(possible.into_iter().filter_map(|(action, is_enabled)| is_enabled.then_some(action)));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        if state.is_expired && !self.is(Mutant::IgnoreAge) {
            state.update.note_write_age(REMEMBERED_FOR);
        }
        match action {
            Action::Perform => {
                if let Some(event) = self.perform(&mut state) {
                    state.update.handle(event);
                }
            }
            Action::Compute(keys) => {
                state.write =
                    Write { keys, own_token: state.own_token, run: state.write.run + 1, ..state.write };
                state.update.handle(Event::Computed);
            }
            Action::Fault(event) => {
                let event = self.fail(&mut state, event);
                state.update.handle(event);
            }
            // The write stays in the network, which covers any number of copies.
            Action::Arrive(write) => _ = self.commit(&mut state, write),
            Action::OtherWrite(keys) => {
                state.other_writes += 1;
                for (key, _) in state.keys.iter_mut().zip(keys).filter(|(_, is_written)| *is_written) {
                    key.write((), None, None, Operation(u128::MAX - u128::from(key.version())));
                }
            }
            Action::ShowToken(key) => {
                state.shown_token = self.guarding_token(state.own_token)? + 1;
                state.keys[key].read(Some(FencingToken::from_wire(state.shown_token)));
            }
            Action::FallBack => {
                state.may_fall_back = false;
                state.acquire();
                state.update.note_fallback();
            }
            Action::ReachLimit => state.own_token = None,
            Action::Expire => state.is_expired = true,
        }
        if state.first_read.is_none() {
            state.moments.clear();
        }
        state.moments.insert(state.versions());
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::of(*self)
    }
}
