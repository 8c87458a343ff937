//! The wrong variants of the rules of acquiring. Each function returns `None` if the mutant leaves its rule alone.

use super::{AcquirePhase, validity_end};
use crate::mutant::Mutant;
use crate::redlock::keys::KeyTracker;
use crate::redlock::{AcquireFailure, Config, Reply};
use crate::values::Vote;
use crate::values::time::Timestamp;

pub(super) fn winning_vote<const MAX: usize>(
    mutant: Mutant,
    phase: &AcquirePhase<MAX>,
    config: &Config,
) -> Option<Option<Vote>> {
    let confirmed = phase.confirm_counter;
    let needed = match mutant {
        Mutant::FastPathMinority if confirmed == 0 => config.quorum.needed() - 1,
        Mutant::ConfirmMinority if confirmed > 0 => config.quorum.needed() - 1,
        Mutant::MajorityOfAnswers => (phase.votes().count() + phase.taken.len()) / 2 + 1,
        Mutant::NoWriteBack => {
            if !config.quorum.is_reached_by(phase.votes().count()) {
                return Some(None);
            }
            return Some(phase.votes().max_by_key(|vote| vote.counter));
        }
        Mutant::NumbersMayDiffer
        | Mutant::EpochIgnored
        | Mutant::LargerConfirms
        | Mutant::SmallerConfirms => config.quorum.needed(),
        _ => return None,
    };
    let is_mistaken_for = |vote: &Vote, other: &Vote| match mutant {
        Mutant::NumbersMayDiffer => vote.counter + 1 == other.counter,
        Mutant::EpochIgnored => vote.counter == other.counter,
        Mutant::LargerConfirms => vote.counter == confirmed && vote.counter < other.counter,
        Mutant::SmallerConfirms => vote.counter == confirmed && vote.counter > other.counter,
        _ => false,
    };
    let support =
        |vote: &Vote| phase.votes().filter(|other| other == vote || is_mistaken_for(vote, other)).count();
    Some(phase.votes().find(|vote| support(vote) >= needed))
}

pub(super) fn remaining_validity(
    mutant: Mutant,
    keys: &KeyTracker,
    config: &Config,
    now: Timestamp,
) -> Option<Option<Timestamp>> {
    match mutant {
        Mutant::NoElapsedCheck => Some(Some(validity_end(keys, config))),
        Mutant::ValidityFromEnd => {
            let until = config.valid_until(now, config.ttl);
            Some((now < until).then_some(until))
        }
        _ => None,
    }
}

pub(super) fn timeout(mutant: Mutant) -> Option<Option<AcquireFailure>> {
    matches!(mutant, Mutant::NoElapsedCheck | Mutant::ValidityFromEnd).then_some(None)
}

pub(super) fn counter_to_confirm(mutant: Mutant) -> Option<Option<u64>> {
    (mutant == Mutant::NeverConfirms).then_some(None)
}

pub(super) fn vote_in(mutant: Mutant, reply: Reply) -> Option<Option<Vote>> {
    match reply {
        Reply::Vote(vote) if confirms_any_epoch(mutant) => Some(Some(vote)),
        Reply::Unknown if mutant == Mutant::UnknownIsGrant => Some(Some(Vote::CLASSIC)),
        _ => None,
    }
}

pub(super) fn is_split_by_epoch(mutant: Mutant) -> Option<bool> {
    (confirms_any_epoch(mutant) || mutant == Mutant::EpochIgnored).then_some(false)
}

/// Whether a confirm counts outside the epoch of its grant.
fn confirms_any_epoch(mutant: Mutant) -> bool {
    matches!(
        mutant,
        Mutant::ConfirmCountsCopy | Mutant::ConfirmAnyKey | Mutant::ConfirmAbsentKey | Mutant::FloorNotAbove
    )
}
