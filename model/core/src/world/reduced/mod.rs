//! The reduced model, which decides mutual exclusion, token order and no lost update in far fewer states.
//!
//! Its steps are those of the whole model, so the shipped session and node specification still make every decision.
//! It *simulates* the whole model: for each run of the whole model, it has one that is no longer, and has the same
//! votes, leases, tokens and store. An invariant that holds here therefore holds there. The converse is not
//! guaranteed, so a violation counts only once it is replayed in the whole model.
//!
//! | Reduction | File | Omits |
//! |---|---|---|
//! | Dead-variable reduction | `dead_variables.rs` | Values that no later step or property reads |
//! | Stutter reduction | `stuttering.rs` | Pauses and partitions that only postpone other steps |
//! | Existential abstraction | `abstraction.rs` | Refused grants, and the identity of requests that outlive their attempt |
//! | Lipton's reduction | `transactions.rs` | The states between a request and its reply |
//!
//! The reduced run is no longer, because each step of the whole run is kept, merged with another or dropped. The one
//! step that is added, an attempt's failure, replaces the delivery of the refusal that made it fail.
//!
//! Each file has its argument. `tests.rs` checks the simulation on random runs, and that it fails if a reduction
//! omits more.

mod abstraction;
mod dead_variables;
mod leftovers;
mod state;
pub(super) mod stuttering;
#[cfg(test)]
mod tests;
mod transactions;

use std::sync::Arc;

use self::state::{ReducedState, Step};
use super::World;
use super::action::Action;
use super::faults::Faults;
use super::property::{Kind, Property};
use super::settings::{Guard, Hint, Settings, Time, Workload};
use super::step::Stepper;
use crate::check::{Specification, System};

/// Whether the reduced model can decide this invariant in these settings.
///
/// The arguments assume clocks, one attempt per client, the shipped rules, and nodes that keep their counters. Any
/// setting that is not named here must have its default, so that a new one is excluded until it has an argument.
pub fn is_reducible(settings: &Settings, invariant: Property) -> bool {
    let Faults { pause, partition, delay, crash, jump, evict, stop, clock_back, .. } = settings.faults;
    let covered = Settings {
        nodes: settings.nodes,
        clients: settings.clients,
        mode: settings.mode,
        time: settings.time,
        hint: settings.hint,
        workload: settings.workload,
        numbers: settings.numbers,
        abandon: settings.abandon,
        release: settings.release,
        faults: Faults { pause, partition, delay, crash, jump, evict, stop, clock_back, ..Faults::NONE },
        symmetric: settings.symmetric,
        prefers_reduced_model: settings.prefers_reduced_model,
        ..Settings::BASIC
    };
    matches!(invariant, Property::MutualExclusion | Property::TokenOrder | Property::NoLostUpdate)
        && *settings == covered
        && settings.time != Time::Untimed
        && !matches!(settings.hint, Hint::Any(_))
        && settings.workload != Workload::Update(Guard::Claim)
}

/// The reduced model of a world.
pub(super) struct Reduced<const N: usize, const C: usize>(pub(super) Arc<World<N, C>>);

impl<const N: usize, const C: usize> System for Reduced<N, C> {
    type State = ReducedState<N, C>;
    type Action = Step<C>;

    fn start(&self) -> Self::State {
        ReducedState::new(self.0.start())
    }

    fn enabled(&self, state: &Self::State, steps: &mut Vec<Step<C>>) {
        let World { settings, config } = &*self.0;
        let mut actions = Vec::new();
        self.0.enabled(&state.whole, &mut actions);
        for action in actions {
            if let Action::Execute { client, node, early } = action {
                for receiver in abstraction::receivers(settings, config, state, client, node) {
                    let request = |key_loss| Step::Request { client, node, early, receiver, key_loss };
                    steps.push(request(None));
                    steps.extend(transactions::key_losses(&state.whole, client, node).map(Some).map(request));
                }
            } else if !stuttering::is_omitted(settings, &state.whole, action) {
                steps.push(Step::Other(action));
            }
        }
        steps.extend(abstraction::failures(settings, &state.whole).map(Step::Other));
    }

    fn step(&self, state: &Self::State, step: Step<C>) -> Self::State {
        let World { settings, config } = &*self.0;
        let mut next = state.clone();
        let mut stepper = Stepper { settings, config, state: &mut next.whole };
        match step {
            Step::Other(action) => stepper.apply(action),
            Step::Request { client, node, early, receiver, key_loss } => {
                stepper.state.nodes[usize::from(node)] = receiver.node;
                next.leftovers[usize::from(node)] = receiver.leftovers;
                stepper.apply(Action::Execute { client, node, early });
                if let Some(fault) = key_loss {
                    stepper.apply(fault);
                } else if transactions::includes_reply(config, stepper.state, client, node) {
                    stepper.apply(Action::Deliver { client, node });
                }
            }
        }
        abstraction::apply(settings, config, &mut next);
        dead_variables::reset(&mut next);
        next.whole.digest_with(Some(&state.whole), dead_variables::needs_only_lease);
        next
    }
}

impl<const N: usize, const C: usize> Specification for Reduced<N, C> {
    type Property = Property;

    fn name(property: Property) -> &'static str {
        property.as_str()
    }

    fn kind(property: Property) -> Kind {
        property.kind()
    }

    fn satisfies(&self, property: Property, state: &Self::State) -> bool {
        property.is_true(self.0.settings(), &state.whole)
    }
}
