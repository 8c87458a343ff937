//! Holders of two different locks write one key, and the shipped [`Fencing`] rule accepts or refuses each
//! access. A lock's *mark* is the largest of its tokens that the key has seen. A write under the other lock
//! makes the mark *stale*.
//!
//! The locks themselves are not modeled. Each holder has a fixed token and may act at any time, so
//! any holder can be late, and the two locks never exclude each other. A holder computes each write
//! from the version that it last read or wrote, and carries on after a refusal. A copy of its latest
//! refused write stays in the network. Copies of applied writes are omitted, because the store answers
//! them as replays (see [`store`](crate::smaller::store)). Reservations refuse only writers without a token,
//! and are omitted too.

pub(crate) mod scenarios;

use redfence_proto::FencingToken;
use redfence_proto::memory::fencing::{
    self, Conditions, Fencing, HighWaterMark, LockToken, Participant, Reading, Refusal,
};
use redfence_proto::redlock::invariants;
use stateright::{Model, Property};

use crate::world::client;

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct TwoLocksModel {
    /// Each holder's lock and token. The empty name stands for a fence without a lock name.
    pub holders: &'static [(&'static str, u64)],
    /// The number of writes that all holders send together.
    pub writes: u8,
    /// A wrong rule that the search must catch.
    pub mutant: Option<Mutant>,
}

/// Wrong rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A write does not make the other lock's mark stale.
    NoStaleFlag,
    /// A check makes a stale mark current, as a read does.
    CheckIsRead,
    /// Renewing a reservation makes a stale mark current.
    RenewalIsRead,
    /// Refusing a stale write does not raise the mark.
    RefusalKeepsMark,
    /// A stale mark stays stale after a read.
    ReadKeepsStale,
    /// A read is compared with the marks, but does not change them.
    ReadLeavesNoMark,
    /// All locks share one mark.
    OneMark,
    /// Tokens without a lock name are treated as those of one more lock.
    UnnamedIsALock,
}

/// A write that was sent.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Write {
    /// The version that it was computed from.
    base_version: u64,
    versioned: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Holder {
    /// The version that the holder last read or wrote.
    base_version: Option<u64>,
    /// The holder's latest refused write.
    refused: Option<Write>,
    /// Whether one of its writes was refused because of the token.
    fenced: bool,
    wrote: bool,
}

/// The key, the holders, and the violations so far.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct State {
    fencing: Fencing,
    version: u64,
    holders: Vec<Holder>,
    writes: u8,
    update_lost: bool,
    refused_write_applied: bool,
    late_holder_admitted: bool,
    needless_refusal: bool,
}

/// One request of the holder with this index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// The holder reads the value.
    Read(usize),
    /// The holder checks its token without reading the value.
    Check(usize),
    /// The holder renews a reservation without reading the value.
    Renew(usize),
    /// The holder writes with only its token.
    Write(usize),
    /// The holder writes with its token and an expected version.
    VersionedWrite(usize),
    /// A copy of the holder's refused write arrives.
    Late(usize),
}

impl TwoLocksModel {
    fn has_mutant(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn fence(&self, who: usize) -> LockToken<'static> {
        let (lock, token) = self.holders[who];
        let lock = match self.mutant {
            Some(Mutant::OneMark) => "",
            Some(Mutant::UnnamedIsALock) if lock.is_empty() => "unnamed",
            _ => lock,
        };
        LockToken { lock, token: FencingToken::from_wire(token) }
    }

    /// The holders that are entitled to fence this one out.
    fn successors(&self, who: usize) -> impl Iterator<Item = usize> {
        let (lock, token) = self.holders[who];
        (0..self.holders.len()).filter(move |&other| {
            let (other_lock, other_token) = self.holders[other];
            other_token > token && (lock == other_lock || lock.is_empty() || other_lock.is_empty())
        })
    }

    fn is_newest(&self, who: usize) -> bool {
        self.successors(who).next().is_none()
    }

    /// Whether a successor of this holder has read the key.
    fn is_late(&self, state: &State, who: usize) -> bool {
        self.successors(who).any(|other| state.holders[other].base_version.is_some())
    }

    /// Checks the store's decision on a read, or on a write that was computed from the current version.
    fn check_decision(&self, state: &mut State, who: usize, admitted: bool) {
        let late = self.is_late(state, who);
        state.late_holder_admitted |= admitted && late;
        state.needless_refusal |= !admitted && !late && self.is_newest(who) && !state.holders[who].fenced;
    }

    fn read(&self, state: &mut State, who: usize) {
        let fence = self.fence(who);
        let before = state.fencing.clone();
        let admitted = state.fencing.read_at(state.version, fence, Reading::Plain, 0).is_ok();
        let was_stale = before.mark(fence.lock).is_some_and(|mark| mark.stale && mark.token == fence.token);
        if self.has_mutant(Mutant::ReadLeavesNoMark) || (self.has_mutant(Mutant::ReadKeepsStale) && was_stale)
        {
            state.fencing = before;
        }
        self.check_decision(state, who, admitted);
        if admitted {
            state.holders[who].base_version = Some(state.version);
        }
    }

    fn admit(&self, state: &mut State, who: usize, write: Option<Write>) -> Result<(), Refusal> {
        let conditions = Conditions {
            fence: Some(self.fence(who)),
            expected: write.filter(|write| write.versioned).map(|write| write.base_version),
            check_only: write.is_none(),
            yields: false,
        };
        let before = state.fencing.clone();
        let key = Participant { fencing: &mut state.fencing, version: state.version, conditions };
        let verdict = fencing::admit(&mut [key], 0).map_err(|(_, refusal)| refusal);
        if verdict.is_err() && self.has_mutant(Mutant::RefusalKeepsMark) {
            state.fencing = before;
        }
        verdict
    }

    fn write(&self, state: &mut State, who: usize, versioned: bool) {
        let Some(base_version) = state.holders[who].base_version else { return };
        let write = Write { base_version, versioned };
        state.writes += 1;
        let verdict = self.admit(state, who, Some(write));
        if base_version == state.version {
            self.check_decision(state, who, verdict.is_ok());
        }
        if let Err(refusal) = verdict {
            state.holders[who].refused = Some(write);
            state.holders[who].fenced |= matches!(refusal, Refusal::Fenced(_));
            return;
        }
        state.update_lost |= invariants::no_lost_update(base_version, state.version).is_err();
        state.version += 1;
        state.holders[who].base_version = Some(state.version);
        state.holders[who].wrote = true;
        state.fencing.note_write_at(state.version, self.fence(who));
        if self.has_mutant(Mutant::NoStaleFlag) {
            let marks =
                state.fencing.marks().iter().map(|mark| HighWaterMark { stale: false, ..mark.clone() });
            state.fencing = Fencing::new(marks.collect(), None);
        }
    }
}

impl Model for TwoLocksModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State { holders: vec![Holder::default(); self.holders.len()], ..State::default() }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (who, holder) in state.holders.iter().enumerate() {
            actions.push(Action::Read(who));
            if holder.base_version.is_some() {
                actions.extend([Action::Check(who), Action::Renew(who)]);
                if state.writes < self.writes {
                    actions.extend([Action::Write(who), Action::VersionedWrite(who)]);
                }
            }
            actions.extend(holder.refused.map(|_| Action::Late(who)));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Read(who) => self.read(&mut next, who),
            Action::Check(who) if self.has_mutant(Mutant::CheckIsRead) => {
                _ = next.fencing.read_at(next.version, self.fence(who), Reading::Plain, 0);
            }
            Action::Check(who) => _ = self.admit(&mut next, who, None),
            Action::Renew(who) => {
                let reading = if self.has_mutant(Mutant::RenewalIsRead) {
                    Reading::Reserving
                } else {
                    Reading::Renewing
                };
                _ = next.fencing.read_at(next.version, self.fence(who), reading(0), 0);
            }
            Action::Write(who) => self.write(&mut next, who, false),
            Action::VersionedWrite(who) => self.write(&mut next, who, true),
            // The copy stays in the network, which covers any number of copies.
            Action::Late(who) => {
                let admitted = self.admit(&mut next, who, state.holders[who].refused).is_ok();
                next.refused_write_applied |= admitted;
            }
        }
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no-lost-update", |_, state: &State| !state.update_lost),
            Property::always("refusal-is-final", |_, state: &State| !state.refused_write_applied),
            Property::always("late-holder-refused", |_, state: &State| !state.late_holder_admitted),
            // A lock's newest holder can read, and can write a value computed from the current version.
            Property::always("no-needless-refusal", |_, state: &State| !state.needless_refusal),
            Property::sometimes("every-holder-writes", |_, state: &State| {
                state.holders.iter().all(|holder| holder.wrote)
            }),
            Property::sometimes("late-holders-of-both-locks-fenced", |model: &Self, state: &State| {
                let fenced = (0..model.holders.len())
                    .filter(|&who| state.holders[who].fenced && model.is_late(state, who));
                let locks: Vec<_> = fenced.map(|who| model.holders[who].0).collect();
                locks.iter().any(|lock| *lock != locks[0])
            }),
            // No larger token exists that could fence out this holder, so a stale mark caused the refusal.
            Property::sometimes("stale-write-refused", |model: &Self, state: &State| {
                (0..model.holders.len()).any(|who| model.is_newest(who) && state.holders[who].fenced)
            }),
            Property::sometimes("write-after-conflict", |_, state: &State| {
                let recovered = |holder: &Holder| {
                    let conflict = holder.refused.is_some_and(|write| write.versioned) && !holder.fenced;
                    conflict && holder.wrote && holder.base_version == Some(state.version)
                };
                state.holders.iter().any(recovered)
            }),
        ]
    }
}

/// Describes a step for a trace.
pub fn describe(before: &State, action: Action, after: &State) -> String {
    let write = |who: usize, kind: &str| {
        let name = client(who);
        let base_version = before.holders[who].base_version.unwrap_or_default();
        if after.version == before.version {
            format!("{name}'s {kind}, computed from version {base_version}, is refused")
        } else {
            format!(
                "{name}'s {kind}, computed from version {base_version}, is applied as version {}",
                after.version
            )
        }
    };
    match action {
        Action::Read(who)
            if after.holders[who].base_version != Some(after.version) || after.needless_refusal =>
        {
            format!("{}'s read is refused", client(who))
        }
        Action::Read(who) => format!("{} reads version {}", client(who), after.version),
        Action::Check(who) => format!("{} checks its token, without reading the value", client(who)),
        Action::Renew(who) => format!("{} renews its reservation, without reading the value", client(who)),
        Action::Write(who) => write(who, "write"),
        Action::VersionedWrite(who) => write(who, "conditional write"),
        Action::Late(who) if after.refused_write_applied => {
            format!("a copy of {}'s refused write arrives, and is accepted", client(who))
        }
        Action::Late(who) => format!("a copy of {}'s refused write arrives", client(who)),
    }
}
