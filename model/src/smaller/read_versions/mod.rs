//! Two workers without a fencing token state the version that they have read, as claims do in Python and MCP.
//!
//! A write may follow an expiry, but no other change. The server learns that in three steps: its write meets a
//! conflict, it asks the store, and it writes again. At any moment the value may expire, or be removed or written.
//!
//! A worker may also store a draft, which is a write without a claim or a version. That advances its version only if
//! the draft has created exactly the next one.

pub(crate) mod scenarios;

use redfence_proto::memory::{Guarded, Operation, Written, may_have_only_expired};
use stateright::{Model, Property};

use crate::world::client;

/// Every value has this deadline. Requests have the time 0, so that only [`Action::Expire`] reaches it.
const DEADLINE: i64 = 1;

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadVersionsModel {
    /// The search ends when the key has this version.
    pub(crate) versions: u64,
    pub(crate) has_drafts: bool,
    pub(crate) mutant: Option<Mutant>,
}

/// Wrong rules that the search must catch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mutant {
    /// A write states no version.
    NoVersion,
    /// A missing value counts as expired.
    RemovalIsExpiry,
    /// The expiry of a later version counts too.
    AnyExpiry,
    /// A worker's own write does not advance its version.
    NotAdvanced,
    /// A draft advances the version, whichever one it has created.
    AnyDraft,
    /// No draft advances the version.
    NoDraft,
}

/// A worker's next request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum Request {
    #[default]
    Read,
    /// A write that expects this version.
    Write(u64),
    /// The question whether an expiry has created this version.
    IsExpiry(u64),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Worker {
    request: Request,
    read_version: u64,
    /// Another client has written or removed the value since the read. Only the properties use this.
    has_missed_change: bool,
    /// The value has expired between the read and a draft, which the client cannot tell from a change. Likewise.
    has_draft_after_expiry: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct State {
    key: Guarded<()>,
    workers: [Worker; 2],
    is_update_lost: bool,
    is_refusal_needless: bool,
    has_write_followed_expiry: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// The store executes this worker's request.
    Perform(usize),
    /// This worker stores a draft between its read and its write.
    Draft(usize),
    Expire,
    Remove,
}

impl State {
    fn new_operation(&self) -> Operation {
        Operation(self.key.version().into())
    }

    fn note_change(&mut self) {
        self.workers.iter_mut().for_each(|worker| worker.has_missed_change = true);
    }

    fn know(&mut self, who: usize, read_version: u64) {
        self.workers[who] =
            Worker { request: Request::Write(read_version), read_version, ..Worker::default() };
    }

    fn refuse(&mut self, who: usize) {
        let Worker { has_missed_change, has_draft_after_expiry, .. } = self.workers[who];
        self.is_refusal_needless |= !has_missed_change && !has_draft_after_expiry;
        self.workers[who] = Worker::default();
    }
}

impl ReadVersionsModel {
    fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn perform(&self, state: &mut State, who: usize) {
        match state.workers[who].request {
            Request::Read => state.know(who, state.key.version()),
            Request::Write(expected) => self.write(state, who, expected),
            Request::IsExpiry(version)
                if state.key.is_expiry(version) || self.has(Mutant::RemovalIsExpiry) =>
            {
                state.workers[who].request = Request::Write(version);
            }
            Request::IsExpiry(_) => state.refuse(who),
        }
    }

    fn draft(&self, state: &mut State, who: usize) {
        let before = state.workers[who];
        let current = state.key.version();
        let follows_expiry = current != before.read_version && state.key.is_expiry(current);
        let Written::Applied { version } = state.key.write((), None, None, state.new_operation()) else {
            unreachable!("a write without a condition is applied");
        };
        state.key.set_deadline(Some(DEADLINE));
        state.note_change();
        let is_next = version == before.read_version + 1;
        let advances = self.has(Mutant::AnyDraft) || (is_next && !self.has(Mutant::NoDraft));
        if advances {
            state.know(who, version);
        }
        state.workers[who].has_missed_change = before.has_missed_change;
        state.workers[who].has_draft_after_expiry = before.has_draft_after_expiry || follows_expiry;
    }

    fn write(&self, state: &mut State, who: usize, expected: u64) {
        let Worker { read_version, has_missed_change, .. } = state.workers[who];
        let stated = (!self.has(Mutant::NoVersion)).then_some(expected);
        match state.key.write((), None, stated, state.new_operation()) {
            Written::Applied { version } => {
                state.key.set_deadline(Some(DEADLINE));
                state.is_update_lost |= has_missed_change;
                state.has_write_followed_expiry |= expected != read_version;
                state.note_change();
                state.know(who, if self.has(Mutant::NotAdvanced) { read_version } else { version });
            }
            Written::Missing { version }
                if may_have_only_expired(read_version, version) || self.has(Mutant::AnyExpiry) =>
            {
                state.workers[who].request = Request::IsExpiry(version);
            }
            _ => state.refuse(who),
        }
    }
}

impl Model for ReadVersionsModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.key.version() < self.versions {
            actions.extend([Action::Perform(0), Action::Perform(1), Action::Remove]);
            actions.extend(state.key.deadline().map(|_| Action::Expire));
            for (who, worker) in state.workers.iter().enumerate() {
                if self.has_drafts && worker.request == Request::Write(worker.read_version) {
                    actions.push(Action::Draft(who));
                }
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Perform(who) => self.perform(&mut state, who),
            Action::Draft(who) => self.draft(&mut state, who),
            Action::Expire => state.key.expire(DEADLINE),
            Action::Remove => {
                state.key.remove(None, None, state.new_operation());
                state.note_change();
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no-lost-update", |_, state: &State| !state.is_update_lost),
            Property::always("only-changes-refuse", |_, state: &State| !state.is_refusal_needless),
            Property::sometimes("write-follows-expiry", |_, state: &State| state.has_write_followed_expiry),
        ]
    }
}

/// A step in words.
pub(crate) fn describe(before: &State, action: Action, after: &State) -> String {
    let version = after.key.version();
    let who = match action {
        Action::Expire => return format!("the value expires, which creates version {version}"),
        Action::Remove => {
            return format!("another client removes the value, which creates version {version}");
        }
        Action::Draft(who) => {
            return format!("{} stores a draft, which creates version {version}", client(who));
        }
        Action::Perform(who) => who,
    };
    let name = client(who);
    let Worker { request, read_version, .. } = before.workers[who];
    let outcome = match (request, after.workers[who].request) {
        (Request::Read, _) => return format!("{name} reads version {version}"),
        (_, Request::Read) => "is refused",
        (_, Request::IsExpiry(_)) => "finds no value",
        (Request::IsExpiry(_), _) => "is repeated, because the value counts as expired",
        (Request::Write(_), _) => "is applied",
    };
    format!("{name}'s write computed from version {read_version} {outcome}")
}
