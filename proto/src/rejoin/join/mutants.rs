//! The wrong variants of a join's rules. Each function returns `None` if the mutant leaves its rule's result alone.

use super::{Join, Phase};
use crate::mutant::Mutant;
use crate::rejoin::plan::Step;
use crate::{NodeId, NodeSet};

pub(super) fn note_silence<const MAX: usize>(
    mutant: Mutant,
    join: &mut Join<MAX>,
    node: NodeId,
) -> Option<()> {
    let status = join.nodes[node.index()].as_mut()?;
    if mutant == Mutant::UnheardRaiseCounts && join.phase == Phase::Raising {
        status.epoch = Some(join.plan.epoch);
        return Some(());
    }
    None
}

pub(super) fn is_phase_complete<const MAX: usize>(mutant: Mutant, join: &Join<MAX>) -> Option<bool> {
    match (mutant, join.phase) {
        (Mutant::RaiseMinority, Phase::Raising) if !join.raised().is_empty() => Some(true),
        (Mutant::PartOfAnswers, Phase::ProbingAgain) if join.asked.len() == 1 => Some(true),
        _ => None,
    }
}

pub(super) fn after_probe<const MAX: usize>(
    mutant: Mutant,
    join: &mut Join<MAX>,
    non_voters: NodeSet,
) -> Option<Step> {
    match mutant {
        Mutant::RaiseKeepsEpoch => {
            let kept = join.epochs().next()?;
            join.plan.epoch = kept;
            None
        }
        Mutant::RaiseBeforeClaims if join.raised().is_empty() => {
            let has_quorum = join.quorum.is_reached_by(join.voters().len());
            if has_quorum { Some(join.raise()) } else { None }
        }
        Mutant::RaiseBeforeClaims if non_voters.is_empty() => Some(join.raise()),
        Mutant::RaiseBeforeClaims => Some(join.claim(non_voters)),
        _ => None,
    }
}

pub(super) fn after_claims<const MAX: usize>(mutant: Mutant, join: &mut Join<MAX>) -> Option<Step> {
    match mutant {
        Mutant::RaiseBeforeClaims if !join.raised().is_empty() => Some(join.admit()),
        Mutant::StartWithoutSecondLook if join.is_bootstrap() => Some(join.admit()),
        _ => None,
    }
}

pub(super) fn after_raises<const MAX: usize>(mutant: Mutant, join: &mut Join<MAX>) -> Option<Step> {
    let raised = join.raised();
    let has_quorum = join.quorum.is_reached_by(raised.len());
    let others = join.voters().without(raised);
    match mutant {
        Mutant::RaiseMinority if !raised.is_empty() => Some(join.admit_claimed()),
        Mutant::LookAfterRaise if !has_quorum && !others.is_empty() => Some(join.ask(Phase::Raising, others)),
        Mutant::RaiseBeforeClaims if has_quorum && join.claimed.is_empty() => {
            Some(join.ask(Phase::Probing, join.quorum.all()))
        }
        _ => None,
    }
}

pub(super) fn merge_counter<const MAX: usize>(
    mutant: Mutant,
    join: &mut Join<MAX>,
    counter: u64,
) -> Option<()> {
    join.max_counter = match (mutant, join.phase) {
        (Mutant::FloorNotLargest, Phase::Raising) => counter,
        (Mutant::StartWithoutSecondLook, phase) if phase != Phase::ProbingAgain => {
            join.max_counter.max(counter)
        }
        _ => return None,
    };
    Some(())
}

pub(super) fn floor(mutant: Mutant, largest: u64) -> Option<u64> {
    (mutant == Mutant::FloorNotAbove).then_some(largest)
}

pub(super) fn can_bootstrap<const MAX: usize>(
    mutant: Mutant,
    join: &Join<MAX>,
    nodes: NodeSet,
) -> Option<bool> {
    (mutant == Mutant::StartOnQuorum).then(|| join.quorum.is_reached_by(nodes.len()))
}
