//! What an update must satisfy, and the states that show that a search has met the hard cases.

use redfence_proto::memory::update::{Outcome, Retry, Step};
use stateright::Property;

use super::state::{NEITHER, State, UpdateModel};

pub(super) fn of(model: UpdateModel) -> Vec<Property<UpdateModel>> {
    let mut properties = vec![
        Property::always("at-most-once", |_, state: &State| state.applied.len() <= 1),
        Property::always("true-outcome", is_outcome_true),
        Property::always("lock-released", |_, state: &State| {
            state.outcome().is_none() || state.own_token.is_none()
        }),
        Property::always("late-holder-refused", |_, state: &State| {
            !state.applied.iter().any(|applied| applied.is_late)
        }),
        Property::sometimes("recomputed-after-doubt", |_, state: &State| {
            matches!(state.outcome(), Some(Outcome::Applied(_)))
                && state
                    .applied
                    .iter()
                    .any(|applied| state.delayed.iter().any(|write| write.run < applied.write.run))
        }),
        Property::sometimes("applied-and-forgotten", |_, state: &State| {
            state.outcome() == Some(Outcome::Unknown)
                && !state.is_expired
                && state.applied.iter().any(|applied| state.is_forgotten(applied))
        }),
    ];
    if model.keys > 1 {
        properties.extend([
            Property::always("all-or-nothing", |_, state: &State| {
                state.applied.iter().all(|applied| applied.changed == applied.write.keys)
            }),
            Property::always("no-mixed-view", |_, state: &State| {
                state.applied.iter().all(|applied| applied.before == applied.write.expected)
                    && !(state.is_view_mixed && matches!(state.outcome(), Some(Outcome::Applied(_))))
            }),
            Property::sometimes("mixed-view-read", |_, state: &State| state.is_view_mixed),
        ]);
    }
    if model.falls_back {
        properties.extend([
            Property::always("locks-serve-one-attempt", |_, state: &State| {
                let is_over = matches!(state.update.step(), Step::Pause { reason: Retry::Conflict, .. });
                !(is_over && state.own_token.is_some())
            }),
            Property::always("lost-locks-are-no-error", |model: &UpdateModel, state: &State| {
                let has_failed = matches!(state.outcome(), Some(Outcome::Failed | Outcome::LeaseLost));
                !has_failed || model.has_callers_lease
            }),
            Property::sometimes("applied-under-locks", |_, state: &State| {
                state.applied.iter().any(|applied| applied.write.own_token.is_some())
            }),
        ]);
    }
    properties
}

fn is_outcome_true(model: &UpdateModel, state: &State) -> bool {
    match (state.outcome(), &state.applied[..]) {
        (None, _) => true,
        (Some(Outcome::Unknown), _) => !state.delayed.is_empty(),
        (Some(Outcome::TokensBehind { .. }), _) => false,
        (Some(Outcome::Applied(version)), applied) if model.keys == 1 || state.write.keys != NEITHER => {
            matches!(applied, [only] if only.write == state.write && version == only.before[model.keys - 1] + 1)
        }
        (Some(_), applied) => applied.is_empty(),
    }
}
