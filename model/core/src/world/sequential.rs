//! The sequential runs of the whole model, among which a counterexample is found in few states.
//!
//! In a sequential run, at most two clients ask for the lock. Nothing else happens during an attempt, no grant is
//! refused, and each reply arrives at once. This is an under-approximation: what it finds is a run of the whole model,
//! and what it does not find may still exist.

use std::sync::Arc;

use super::World;
use super::action::Action;
use super::reduced::stuttering;
use super::state::{App, State};
use crate::check::System;

const MAX_CLIENTS: usize = 2;

/// A world that is restricted to its sequential runs.
pub(super) struct Sequential<const N: usize, const C: usize>(pub(super) Arc<World<N, C>>);

impl<const N: usize, const C: usize> Sequential<N, C> {
    fn allows(&self, state: &State<N, C>, action: Action) -> bool {
        let settings = self.0.settings();
        match action {
            Action::Execute { client, node, .. } => {
                let is_refused = state.links[usize::from(client)][usize::from(node)].has_grant_in_flight()
                    && state.nodes[usize::from(node)].signer.is_somebody();
                state.clients[usize::from(client)].app == App::Waiting && !is_refused
            }
            _ if state.clients.iter().any(|client| client.app == App::Waiting) => false,
            Action::Begin { .. } => {
                state.clients.iter().filter(|client| client.attempt > 0).count() < MAX_CLIENTS
            }
            _ => !stuttering::is_omitted(settings, state, action),
        }
    }
}

impl<const N: usize, const C: usize> System for Sequential<N, C> {
    type State = State<N, C>;
    type Action = Action;

    fn start(&self) -> State<N, C> {
        self.0.start()
    }

    fn enabled(&self, state: &State<N, C>, actions: &mut Vec<Action>) {
        let mut all = Vec::new();
        self.0.enabled(state, &mut all);
        match all.iter().find(|action| matches!(action, Action::Deliver { .. })) {
            Some(reply) => actions.push(*reply),
            None => actions.extend(all.into_iter().filter(|action| self.allows(state, *action))),
        }
    }

    fn step(&self, state: &State<N, C>, action: Action) -> State<N, C> {
        self.0.step(state, action)
    }
}
