//! The steps of joiners, which run bootstraps and rejoins.

use redfence_proto::Request;
use redfence_proto::rejoin::Command;

use super::Enabler;
use crate::world::action::{Action, JoinerAction};
use crate::world::faults::Fault;
use crate::world::joiner::Joiner;
use crate::world::state::{State, ids};

/// While one of these can occur, the moment of a joiner's first steps can change what they find.
const INTERFERING_FAULTS: [Fault; 6] =
    [Fault::Wipe, Fault::Unrecord, Fault::Rollback, Fault::Restart, Fault::JoinerLoss, Fault::JoinerRepeat];

impl<const N: usize, const C: usize> Enabler<'_, N, C> {
    pub(super) fn add_joiner_steps(&mut self, id: u8) {
        let (earlier, rest) = self.state.joiners.split_at(id.into());
        let joiner = &rest[0];
        let action = |action| Action::Joiner(id, action);
        if !joiner.has_begun() {
            let is_next = !self.settings.in_turn || earlier.iter().all(Joiner::has_ended);
            if is_next && needs_join(self.state) {
                self.add(action(JoinerAction::Begin));
            }
            return;
        }
        // An atomic round omits the interleavings of its requests with other steps.
        let is_atomic = joiner.is_round_atomic(self.settings);
        if is_atomic {
            self.add(action(JoinerAction::Look));
        }
        // A second probe or read would change no node.
        let is_writing = !joiner.is_probing() && !joiner.is_reading();
        for node in ids(N) {
            let at = usize::from(node);
            let has_request = joiner.call(at).is_some();
            if has_request && !is_atomic {
                self.add(action(JoinerAction::Ask(node)));
            }
            if has_request && joiner.has_late_capacity(at) {
                if is_writing {
                    self.add(action(JoinerAction::AskTwice(node)));
                }
                self.add(action(JoinerAction::GiveUp(node)));
            }
            // Such a request outlives its joiner.
            if joiner.stale(at).is_some() {
                self.add(action(JoinerAction::ArriveLate(node)));
            }
        }
        if !joiner.has_ended() {
            self.add(action(JoinerAction::Die));
        }
    }
}

/// A joiner's action that commutes with all others, so that partial-order reduction can take it first.
///
/// These are the start, the probes and the claims of a lone joiner. They read only epochs, which no client changes, and
/// write only to nodes without a vote, which grant nothing.
pub(in crate::world) fn independent_joiner_action<const N: usize, const C: usize>(
    state: &State<N, C>,
) -> Option<Action> {
    if INTERFERING_FAULTS.iter().any(|fault| state.has_budget(*fault)) {
        return None;
    }
    let mut active = state.joiners.iter().zip(0u8..).filter(|(joiner, _)| !joiner.is_over());
    let (joiner, id) = active.next()?;
    if joiner.has_stale() || active.next().is_some() {
        return None;
    }
    if !joiner.has_begun() {
        return needs_join(state).then_some(Action::Joiner(id, JoinerAction::Begin));
    }
    // Do not force a claim while the joiner can still crash, since a crash may keep the claim from arriving.
    let may_claim = !state.has_budget(Fault::JoinerCrash);
    let independent = ids(N).filter(|&node| match joiner.call(node.into()) {
        Some(Command::Probe) => true,
        Some(Command::Join { request: Request::Claim { .. } | Request::Begin { .. }, .. }) => may_claim,
        _ => false,
    });
    // Choose by the node's state, not its index, so that symmetric states have symmetric successors.
    let node = independent.min_by_key(|&node| state.node_sort_key(node.into()))?;
    Some(Action::Joiner(id, JoinerAction::Ask(node)))
}

/// Whether a node is non-voting or the epochs differ. Otherwise a rejoin would end at once.
fn needs_join<const N: usize, const C: usize>(state: &State<N, C>) -> bool {
    let first_epoch = state.nodes[0].epoch;
    state.nodes.iter().any(|node| node.epoch == 0 || node.epoch != first_epoch)
}
