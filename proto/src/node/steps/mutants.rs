//! The wrong variants of a node's rules. Each function returns `None` if the mutant leaves its rule's result alone.

use super::{confirmed_counter, next_counter, raise_counter};
use crate::mutant::{Mutant, Mutants};
use crate::node::store::{Obstacle, Store};
use crate::redlock::Reply;
use crate::values::validity::Ttl;
use crate::values::{Owner, Record, Request};

pub(super) fn extend<S: Store>(
    mutant: Mutant,
    store: &mut S,
    owner: Owner,
    ttl: Ttl,
) -> Option<Result<Reply, Obstacle>> {
    match mutant {
        Mutant::ExtendCreates if !store.is_locked() => store.set_lock(owner, ttl),
        Mutant::ExtendShortens if store.is_signed_by(owner) == Ok(true) => {
            store.delete_lock();
            store.set_lock(owner, ttl);
        }
        Mutant::ExtendAnyKey if store.is_locked() && store.is_signed_by(owner) == Ok(false) => {
            store.extend_lock(ttl);
            return Some(Ok(Reply::Extended));
        }
        _ => {}
    }
    None
}

pub(super) fn release<S: Store>(
    mutant: Mutant,
    store: &mut S,
    owner: Owner,
) -> Option<Result<Reply, Obstacle>> {
    if mutant == Mutant::PlainDelete && store.is_signed_by(owner) == Ok(false) {
        store.delete_lock();
        return Some(Ok(Reply::Released));
    }
    None
}

pub(super) fn voting_epoch(mutant: Mutant, record: Record) -> Option<Option<u64>> {
    (mutant == Mutant::EmptyVotes && record.epoch.is_none()).then_some(Some(1))
}

pub(super) fn is_taken(mutant: Mutant) -> Option<bool> {
    (mutant == Mutant::SetOverwrites).then_some(false)
}

pub(super) fn may_confirm<S: Store>(
    mutant: Mutant,
    store: &S,
    owner: Owner,
) -> Option<Result<bool, Obstacle>> {
    let is_unchecked =
        mutant == Mutant::ConfirmAnyKey || (mutant == Mutant::ConfirmAbsentKey && !store.is_locked());
    is_unchecked.then(|| store.is_signed_by(owner).map(|_| true))
}

pub(super) fn granted_counter<S: Store>(mutant: Mutant, store: &S, hint: u64) -> Option<u64> {
    match mutant {
        Mutant::NumberEndsWithKey => Some(next_counter(0, hint)),
        Mutant::GrantDoesNotRaise => Some(store.counter()),
        Mutant::HintNotAbove if hint > 0 && hint == store.counter() => Some(hint),
        Mutant::HintAssigned if hint > 0 => Some(hint),
        _ => None,
    }
}

pub(super) fn write_back<S: Store>(
    mutant: Mutant,
    store: &mut S,
    record: Record,
    requested: u64,
) -> Option<u64> {
    let raised = confirmed_counter(store.counter(), requested);
    match mutant {
        Mutant::ConfirmLowers if requested != store.counter() => {
            raise_counter(store, record, requested, Mutants::only(mutant));
            Some(requested)
        }
        Mutant::ConfirmForgetsHigh if raised != store.counter() => {
            store.set_counter(raised);
            Some(raised)
        }
        Mutant::ConfirmDoesNotRaise => Some(raised),
        _ => None,
    }
}

pub(super) fn exceeds_bound(mutant: Mutant) -> Option<bool> {
    match mutant {
        Mutant::HighFalls => Some(true),
        Mutant::HighNotKept => Some(false),
        _ => None,
    }
}

pub(super) fn without_vote(mutant: Mutant, record: Record) -> Option<Record> {
    match mutant {
        Mutant::LifeIgnored => Some(record),
        Mutant::ClaimSurvivesRestart => Some(Record { epoch: None, ..record }),
        _ => None,
    }
}

pub(super) fn note_ttl(mutant: Mutant) -> Option<()> {
    (mutant == Mutant::LongestUnnoted).then_some(())
}

pub(super) fn precondition_holds(mutant: Mutant, request: Request, record: Record) -> Option<bool> {
    match (mutant, request) {
        (Mutant::RaiseAnyEpoch, Request::Raise { .. }) => Some(record.epoch.is_some()),
        (Mutant::RaiseKeepsEpoch, Request::Raise { .. }) => Some(false),
        (Mutant::AdmitUnclaimed, Request::Admit { .. }) => Some(record.epoch.is_none()),
        (Mutant::ForgetAnyEpoch, Request::Forget { .. }) => Some(true),
        _ => None,
    }
}
