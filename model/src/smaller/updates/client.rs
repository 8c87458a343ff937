//! The client's requests, as its drivers send them, and their effect on the keys.

use redfence_proto::FencingToken;
use redfence_proto::memory::fencing::{LockToken, Refusal};
use redfence_proto::memory::update::{Event, Retry, Step, joint_version};
use redfence_proto::memory::{Edit, Operation, Put, Read, commit, fallback};

use super::state::{Application, Mutant, NEITHER, State, UpdateModel, Write};

const CALLERS_TOKEN: u64 = 1;
/// Stands for the token of another lock than the caller's, which the caller's successor does not fence.
const UNRELATED_TOKEN: u64 = 3;

impl UpdateModel {
    /// The token of the lease whose successor must stop the update.
    pub(super) fn guarding_token(self, own_token: Option<u64>) -> Option<u64> {
        if self.has_callers_lease { Some(CALLERS_TOKEN) } else { own_token }
    }

    fn sent_token(self, own_token: Option<u64>) -> Option<FencingToken> {
        let of_caller = self.has_callers_lease.then_some(CALLERS_TOKEN);
        let own = own_token.map(|token| if self.has_callers_lease { UNRELATED_TOKEN } else { token });
        let sent = if self.is(Mutant::ReplacesLease) {
            own.or(of_caller)
        } else {
            fallback::sent_lease(of_caller, own)
        };
        sent.map(FencingToken::from_wire)
    }

    /// Returns the version that the write has created at its last key.
    pub(super) fn commit(self, state: &mut State, write: Write) -> Result<u64, (usize, Refusal)> {
        let before = state.versions();
        // The update has one operation ID. Another one stands for it once every key has forgotten it.
        let forgotten = state.applied.iter().filter(|earlier| state.is_forgotten(earlier)).count();
        let operation_id = Operation(forgotten as u128);
        let token = self.sent_token(write.own_token);
        let puts = state.keys[..self.keys].iter_mut().enumerate().map(|(index, key)| Put {
            key,
            edit: if write.keys[index] { Edit::Set(()) } else { Edit::Check },
            fence: if index > 0 && self.is(Mutant::OneFence) { None } else { token.map(LockToken::unnamed) },
            expected: (write.keys[index] || !self.is(Mutant::UncheckedRead)).then_some(write.expected[index]),
            yields: false,
        });
        let last_version =
            |puts| commit(puts, operation_id, 0).map(|done| done.versions[done.versions.len() - 1]);
        let reply = if self.is(Mutant::SeparateWrites) {
            puts.into_iter().try_fold(0, |_, put| last_version(vec![put]))
        } else {
            last_version(puts.collect())
        };
        let changed = [0, 1].map(|key| state.versions()[key] != before[key]);
        if changed != NEITHER {
            let is_late = self.guarding_token(write.own_token).is_some_and(|token| token < state.shown_token);
            state.applied.push(Application { write, before, changed, is_late });
        }
        reply
    }

    /// Sends one request. Returns `None` if the machine's step needs a further one.
    pub(super) fn perform(self, state: &mut State) -> Option<Event> {
        let step = state.update.step();
        state.may_fall_back = self.falls_back && matches!(step, Step::Pause { reason: Retry::Conflict, .. });
        match step {
            Step::Acquire => Some(Event::Acquired(Some(state.acquire()))),
            Step::Release => {
                state.own_token = None;
                Some(Event::Ready)
            }
            Step::Pause { reason: Retry::Lease, .. } if self.keys > 1 => Some(Event::Failed),
            Step::Pause { .. } => Some(Event::Ready),
            _ if state.is_committing() => self.send(state),
            _ => self.read(state),
        }
    }

    /// Ends the current step with a fault. Returns what the machine is told.
    pub(super) fn fail(self, state: &mut State, event: Event) -> Event {
        let is_write_in_flight =
            state.is_committing() && matches!(event, Event::Unanswered | Event::LeaseEnded);
        if is_write_in_flight {
            state.delayed.insert(state.write);
        } else if matches!(event, Event::Unanswered | Event::Unavailable | Event::Reserved) {
            state.faults += 1;
        }
        state.first_read = None;
        state.is_resolving = false;
        state.may_fall_back = false;
        match (self.mutant, event) {
            (Some(Mutant::DropWrite), Event::LeaseEnded) if is_write_in_flight => {
                Event::Fenced(FencingToken::from_wire(2 * state.acquisitions))
            }
            (Some(Mutant::ReservationAsConflict), Event::Reserved) => Event::Version(state.versions()[0]),
            _ => event,
        }
    }

    fn send(self, state: &mut State) -> Option<Event> {
        assert_eq!(state.update.step(), Step::Write { expected: joint_version(&state.write.expected) });
        let needs_joint_version = self.keys > 1 && state.delayed.contains(&state.write);
        match self.commit(state, state.write) {
            Ok(version) => Some(Event::Applied(version)),
            Err((_, Refusal::Fenced(seen))) => Some(Event::Fenced(seen)),
            Err(_) if needs_joint_version && !self.is(Mutant::RefusingKeyOnly) => {
                state.is_resolving = true;
                None
            }
            Err((key, _)) => Some(Event::Version(state.versions()[key])),
        }
    }

    fn read(self, state: &mut State) -> Option<Event> {
        let step = state.update.step();
        let first = state.first_read.take();
        let token = self.sent_token(state.own_token);
        let key = &mut state.keys[usize::from(first.is_some())];
        let fence = if step == Step::Read { token } else { None };
        if let Read::Fenced { seen } = key.read(fence) {
            return Some(Event::Fenced(seen));
        }
        let versions = match first {
            Some(first) => [first, key.version()],
            None if self.keys == 1 => [key.version(), 0],
            None => {
                state.first_read = Some(key.version());
                return None;
            }
        };
        state.is_resolving = false;
        if step == Step::Read {
            state.write.expected = versions;
            state.is_view_mixed = !state.moments.contains(&versions);
        } else if state.write.keys == NEITHER
            && (versions == state.write.expected || self.is(Mutant::TrustFailure))
        {
            return Some(Event::Applied(0));
        }
        Some(Event::Version(joint_version(&versions)))
    }
}
