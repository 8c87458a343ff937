//! The invariants, and the goals that show that a scenario is not vacuous.
//!
//! Progress is stated as two invariants with explicit bounds. stateright's `eventually` would miss an
//! execution that ends in a cycle.

use redfence_proto::redlock::{Operation, invariants};
use stateright::Property;

use super::server::Server;
use super::setup::{CLIENTS, CheckedProperties, Network, RecoveryModel};
use super::state::{State, owner};

/// How many joins a client may run before `released-lock-granted` requires its attempt to win.
const MAX_JOINS: usize = 2;

pub(super) fn all(model: &RecoveryModel) -> Vec<Property<RecoveryModel>> {
    let always = Property::<RecoveryModel>::always;
    let sometimes = Property::<RecoveryModel>::sometimes;
    let is_safety = model.checks == CheckedProperties::Safety;
    let is_copied = matches!(model.network, Network::Copied { .. });
    let is_moved = model.network == Network::Moved;
    let has_stragglers = model.network == Network::Partial || model.budget.overlaps > 0;
    let properties = [
        (is_safety, always("mutual-exclusion", is_exclusive)),
        (is_safety, always("token-order", |_, state| !state.token_order_violated)),
        (!is_safety, always("released-lock-granted", is_granted)),
        (matches!(model.checks, CheckedProperties::Epochs(_)), always("epochs-settle", is_within_bound)),
        (
            is_safety && !is_moved,
            sometimes("both-acquire", |_, state| state.tokens.iter().all(Option::is_some)),
        ),
        (is_copied, sometimes("copy-and-original-vote", both_vote)),
        (model.budget.lost_votes > 0, sometimes("join-after-lost-votes", joins_after_lost_votes)),
        (has_stragglers, sometimes("catches-up", is_catching_up)),
        (model.checks == CheckedProperties::Release, sometimes("released-with-tombstones", has_tombstones)),
        (model.budget.resends > 0, sometimes("grant-outlasts-session", has_late_grant)),
    ];
    properties.into_iter().filter_map(|(applies, property)| applies.then_some(property)).collect()
}

fn is_exclusive(_: &RecoveryModel, state: &State) -> bool {
    invariants::exclusion((0..CLIENTS).filter(|&client| state.holds(client)).map(owner)).is_ok()
}

/// Whether nobody holds the lock, and no machine has anything left to do.
fn is_idle(model: &RecoveryModel, state: &State) -> bool {
    state.joins.iter().all(Option::is_none)
        && !state.attempts.iter().flatten().any(|attempt| attempt.is_active(&model.config()))
}

/// In an idle state, either client wins its first attempt after at most [`MAX_JOINS`] joins.
fn is_granted(model: &RecoveryModel, state: &State) -> bool {
    let wins = |client| {
        let mut state = state.clone();
        for _ in 0..MAX_JOINS {
            if !state.join_at_once(model, client) {
                break;
            }
        }
        state.acquire_at_once(model, client, owner(CLIENTS), model.config().quorum.all())
    };
    let distinct = if model.network == Network::Complete { 1 } else { CLIENTS };
    !is_idle(model, state) || (0..distinct).filter(|&client| state.has_started(model, client)).all(wins)
}

pub(super) fn is_within_bound(model: &RecoveryModel, state: &State) -> bool {
    !matches!(model.checks, CheckedProperties::Epochs(bound) if state.epoch_changes > bound)
}

fn both_vote(model: &RecoveryModel, state: &State) -> bool {
    state.servers[model.nodes - 1..].iter().filter(|server| server.epoch().is_some()).count() == 2
}

/// Whether A runs a join while as many originals as the budget allows have lost their votes.
fn joins_after_lost_votes(model: &RecoveryModel, state: &State) -> bool {
    let lost_votes = state.servers.iter().filter(|server| server.same_process).count();
    state.joins[0].is_some() && lost_votes == usize::from(model.budget.lost_votes)
}

fn is_catching_up(_: &RecoveryModel, state: &State) -> bool {
    state.joins.iter().flatten().any(|join| join.is_catching_up())
}

fn has_tombstones(model: &RecoveryModel, state: &State) -> bool {
    state.tokens[0].is_some()
        && is_idle(model, state)
        && state.servers.iter().any(|server| !server.node.tombstones.is_empty())
}

fn has_late_grant(model: &RecoveryModel, state: &State) -> bool {
    let is_grant = |late: &Operation| matches!(late, Operation::Acquire { .. });
    let has_grant = |server: &Server| server.late.iter().any(is_grant);
    is_idle(model, state) && state.servers.iter().any(|server| has_grant(server))
}
