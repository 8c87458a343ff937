//! The properties of the wait list model.

use stateright::Property;

use super::State;
use super::action::Action;
use super::client::{Client, Stage};
use super::node::Node;
use super::settings::{CLIENTS, Fault, Start, WaitlistModel};

/// `makes_progress` fails if no client has acquired the lock after this many steps.
const MAX_STEPS: usize = 400;

pub(super) fn all(model: &WaitlistModel) -> Vec<Property<WaitlistModel>> {
    let mut properties = vec![
        Property::always("mutual-exclusion", |_, state: &State| holders(state) <= 1),
        Property::always("progress", makes_progress),
        Property::always("no-entry-left", |_, state: &State| {
            let mut members = state.nodes.iter().flat_map(Node::all_entries).map(|entry| entry.member);
            state.network.lanes().next().is_some()
                || members.all(|member| {
                    let client = state.client(member.client);
                    client.waits_as(member) || client.stage == Stage::Dead
                })
        }),
        Property::sometimes("all-finish", |_, state: &State| {
            let finished = |client: &Client| match client.stage {
                Stage::Idle => client.rounds == 0,
                stage => stage == Stage::Dead,
            };
            state.faults_left == 0 && state.clients.iter().all(finished)
        }),
    ];
    if model.denied.contains(&true) {
        properties.push(Property::sometimes("waiter-without-list", |_, state: &State| {
            state.clients.iter().any(|client| client.subscribed && !client.waits_as(client.member))
        }));
    } else {
        properties.push(Property::always("bounded-overtaking", |model: &WaitlistModel, state: &State| {
            let bound = model.overtakes_per_fault * (model.fault_budget - state.faults_left);
            state.order.waiters.iter().all(|history| history.overtaken <= bound)
        }));
    }
    if model.rounds != [0; CLIENTS] && model.denied != [true; CLIENTS] {
        properties.push(Property::sometimes("later-client-waits", |_, state: &State| {
            state.order.waiters.iter().any(|history| history.later.contains(&true))
        }));
    }
    if model.faults.contains(&Fault::Pause) && model.denied != [true; CLIENTS] {
        properties.push(Property::sometimes("waiter-meets-holder", |_, state: &State| {
            let refused = |client: &Client| {
                client.ticket().is_some()
                    && matches!(client.stage, Stage::Attempting { refused, .. } if !refused.is_empty())
            };
            holders(state) > 0 && state.clients.iter().any(refused)
        }));
    }
    if model.start == Start::ThreeHeads {
        properties.push(Property::sometimes("three-heads", |_, state: &State| {
            let heads = state.nodes.each_ref().map(|node| node.turn.as_ref().map(|turn| turn.member.client));
            heads == [Some(0), Some(1), Some(2)]
        }));
    }
    properties
}

fn holders(state: &State) -> usize {
    state.clients.iter().filter(|client| client.stage == Stage::Holding).count()
}

/// If a running client waits, checks that some client acquires the lock under one fixed schedule: the holder
/// releases, messages arrive in order, and timers fire in rotation. In that schedule, no fault occurs, no
/// acquisition begins, and no paused waiter resumes.
fn makes_progress(model: &WaitlistModel, state: &State) -> bool {
    if !state.clients.iter().any(|client| client.wants_lock() && !client.paused) {
        return true;
    }
    let mut state = state.clone();
    let mut timers = Vec::new();
    let mut fired = 0;
    if let Some(holder) = state.clients.iter().position(|client| client.stage == Stage::Holding) {
        state.apply(model, Action::Release(holder));
    }
    for _ in 0..MAX_STEPS {
        let delivery = state.in_flight().next().map(Action::Deliver);
        let action = delivery.or_else(|| {
            timers.clear();
            state.timers(model, &mut timers);
            fired += 1;
            timers.get(fired % timers.len().max(1)).copied()
        });
        let Some(action) = action else { return false };
        state.apply(model, action);
        if holders(&state) > 0 {
            return true;
        }
    }
    false
}
