//! Two workers state the version that they have read, as the holders of locks and claims do in Python, and claims do
//! in every interface. They remember it with the protocol's [`ReadVersion`].
//!
//! A write may follow an expiry, but no other change. The server learns that in three steps: its write meets a
//! conflict, it asks the store, and it writes again. At any moment the value may expire, or be removed or written.
//!
//! Nothing excludes the workers from each other. So the model covers claims, and locks that were lost.

pub(crate) mod scenarios;

use redfence_proto::FencingToken;
use redfence_proto::memory::read_version::{Rank, ReadVersion};
use redfence_proto::memory::{Guarded, Operation, Written, may_have_only_expired};
use stateright::{Model, Property};

use crate::world::client;

/// Every value has this deadline. Requests have the time 0, so that only [`Action::Expire`] reaches it.
const DEADLINE: i64 = 1;

/// The search ends after this many blocks of the lock.
const MAX_BLOCKS: u64 = 4;

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadVersionsModel {
    /// The search ends when the key has this version.
    pub(crate) versions: u64,
    pub(crate) variant: Variant,
    pub(crate) mutant: Option<Mutant>,
}

/// What the workers do besides reading and writing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Variant {
    Nothing,
    /// Between its read and its write, a worker changes the key without stating its version, as an update does.
    OwnChanges,
    /// In between, a helper reads the key at a lower rank. After a refusal, the worker reads at a lower rank too.
    Glances,
    /// As under a claim over HTTP: a server stores the version between the requests, and a worker can compute its write
    /// from a search's hit. After a read of the key, a search is only a glance.
    Hits,
    /// Each read begins a block of the lock of the key's name, whose token the write carries. A worker can also
    /// write without a read.
    Lock,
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
    /// A worker's own change advances the version, whichever one it has created.
    AnyOwnChange,
    /// No change of that kind advances the version.
    NoOwnChange,
    /// A read of any rank replaces the version.
    NoRanks,
    /// A refused version keeps its rank.
    RefusalKeepsRank,
    /// No stored version yields to a hit.
    RecordNeverYields,
    /// Every stored version does.
    RecordAlwaysYields,
    /// A write carries no token.
    NoToken,
}

/// A worker's next request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum Request {
    #[default]
    Read,
    /// A write that states the remembered version, if there is one.
    Write,
    /// The question whether an expiry has created this version.
    IsExpiry(u64),
    /// A write that expects the version of that expiry.
    WriteAfterExpiry(u64),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Worker {
    request: Request,
    remembered: Option<ReadVersion>,
    /// Whether it has computed its write from a hit.
    uses_hit: bool,
    /// The token of its latest block, or 0 without a lock.
    token: u64,
    /// Another client has written or removed the value since the read. Only the properties use this.
    has_missed_change: bool,
    /// The value has expired between the read and an own change, which the client cannot tell apart. Likewise.
    has_change_after_expiry: bool,
}

impl Worker {
    fn read_version(self) -> Option<u64> {
        self.remembered.map(ReadVersion::version)
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct State {
    key: Guarded<()>,
    workers: [Worker; 2],
    /// The largest token whose holder has written. Only the properties use this and the fields below.
    latest_writer: u64,
    is_update_lost: bool,
    is_write_late: bool,
    is_refusal_needless: bool,
    has_write_followed_expiry: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// The store executes this worker's request.
    Perform(usize),
    /// See [`Variant::OwnChanges`].
    OwnChange(usize),
    /// See [`Variant::Glances`].
    Glance(usize),
    /// This worker reads by a search. See [`Variant::Hits`].
    Search(usize),
    /// This worker begins a block that does not read.
    SkipRead(usize),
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

    /// Lets the worker compute its next write from the current value.
    fn know(&mut self, who: usize) {
        let worker = &mut self.workers[who];
        worker.request = Request::Write;
        worker.has_missed_change = false;
        worker.has_change_after_expiry = false;
    }

    fn read(&mut self, who: usize, rank: Rank) {
        let version = self.key.version();
        let worker = &mut self.workers[who];
        worker.remembered.get_or_insert(ReadVersion::new(version, rank)).note_read(version, rank);
        worker.uses_hit = rank == Rank::Hit;
        self.know(who);
    }

    fn begin_block(&mut self, who: usize) {
        let token = self.workers[0].token.max(self.workers[1].token) + 1;
        self.workers[who] = Worker { request: Request::Write, token, ..Worker::default() };
    }
}

impl ReadVersionsModel {
    fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn perform(&self, state: &mut State, who: usize) {
        match state.workers[who].request {
            Request::Read => self.read(state, who),
            Request::Write => self.write(state, who, state.workers[who].read_version()),
            Request::IsExpiry(version)
                if state.key.is_expiry(version) || self.has(Mutant::RemovalIsExpiry) =>
            {
                state.workers[who].request = Request::WriteAfterExpiry(version);
            }
            Request::IsExpiry(_) => self.refuse(state, who),
            Request::WriteAfterExpiry(version) => self.write(state, who, Some(version)),
        }
    }

    fn read(&self, state: &mut State, who: usize) {
        if self.variant == Variant::Lock {
            state.begin_block(who);
        }
        let rank = match (self.variant, state.workers[who].remembered) {
            (Variant::Hits, _) | (Variant::Glances, None) => Rank::Leased,
            _ => Rank::Plain,
        };
        state.read(who, rank);
    }

    /// What a server restores from its record of `read`.
    fn restored(&self, read: ReadVersion) -> ReadVersion {
        let yields_to_hit = match self.mutant {
            Some(Mutant::RecordNeverYields) => false,
            Some(Mutant::RecordAlwaysYields) => true,
            _ => read.yields_to_hit(),
        };
        ReadVersion::from_record(read.version(), yields_to_hit)
    }

    fn glance(&self, state: &mut State, who: usize) {
        let rank = if self.has(Mutant::NoRanks) { Rank::Leased } else { Rank::Hit };
        if let Some(remembered) = &mut state.workers[who].remembered {
            remembered.note_read(state.key.version(), rank);
        }
    }

    fn change(&self, state: &mut State, who: usize) {
        let mut worker = state.workers[who];
        let current = state.key.version();
        worker.has_change_after_expiry |=
            worker.read_version() != Some(current) && state.key.is_expiry(current);
        let Written::Applied { version } = state.key.write((), None, None, state.new_operation()) else {
            unreachable!("a write without a condition is applied");
        };
        state.key.set_deadline(Some(DEADLINE));
        state.note_change();
        if let Some(remembered) = &mut worker.remembered {
            if self.has(Mutant::AnyOwnChange) {
                remembered.note_write(version);
            } else if !self.has(Mutant::NoOwnChange) {
                remembered.note_own_change(version);
            }
        }
        state.workers[who] = worker;
    }

    fn write(&self, state: &mut State, who: usize, expected: Option<u64>) {
        let worker = state.workers[who];
        let stated = if self.has(Mutant::NoVersion) { None } else { expected };
        let has_token = self.variant == Variant::Lock && !self.has(Mutant::NoToken);
        let token = has_token.then_some(FencingToken::from_wire(worker.token));
        let follows_read =
            |current| worker.read_version().is_some_and(|read| may_have_only_expired(read, current));
        match state.key.write((), token, stated, state.new_operation()) {
            Written::Applied { version } => {
                state.key.set_deadline(Some(DEADLINE));
                state.is_update_lost |= worker.remembered.is_some() && worker.has_missed_change;
                state.is_write_late |= worker.token < state.latest_writer;
                state.latest_writer = state.latest_writer.max(worker.token);
                state.has_write_followed_expiry |= expected != worker.read_version();
                state.note_change();
                state.know(who);
                if let Some(remembered) = &mut state.workers[who].remembered
                    && !self.has(Mutant::NotAdvanced)
                {
                    remembered.note_write(version);
                }
            }
            Written::Missing { version } if follows_read(version) || self.has(Mutant::AnyExpiry) => {
                state.workers[who].request = Request::IsExpiry(version);
            }
            // A later holder has used the key.
            Written::Fenced { .. } if state.workers[1 - who].token > worker.token => {
                state.workers[who].request = Request::Read;
            }
            _ => self.refuse(state, who),
        }
    }

    fn refuse(&self, state: &mut State, who: usize) {
        let worker = &mut state.workers[who];
        state.is_refusal_needless |= !worker.has_missed_change && !worker.has_change_after_expiry;
        worker.request = Request::Read;
        if let Some(remembered) = &mut worker.remembered
            && !self.has(Mutant::RefusalKeepsRank)
        {
            remembered.note_refusal();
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
        if state.key.version() < self.versions
            && state.workers.iter().all(|worker| worker.token <= MAX_BLOCKS)
        {
            actions.extend([Action::Perform(0), Action::Perform(1), Action::Remove]);
            actions.extend(state.key.deadline().map(|_| Action::Expire));
            for (who, worker) in state.workers.iter().enumerate() {
                match (self.variant, worker.request) {
                    (Variant::OwnChanges, Request::Write) => actions.push(Action::OwnChange(who)),
                    (Variant::Hits, Request::Read) => actions.push(Action::Search(who)),
                    (Variant::Hits, Request::Write) if worker.uses_hit => actions.push(Action::Search(who)),
                    (Variant::Glances | Variant::Hits, Request::Write) => actions.push(Action::Glance(who)),
                    (Variant::Lock, Request::Read) => actions.push(Action::SkipRead(who)),
                    _ => {}
                }
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Perform(who) => self.perform(&mut state, who),
            Action::OwnChange(who) => self.change(&mut state, who),
            Action::Glance(who) => self.glance(&mut state, who),
            Action::Search(who) => state.read(who, Rank::Hit),
            Action::SkipRead(who) => state.begin_block(who),
            Action::Expire => state.key.expire(DEADLINE),
            Action::Remove => {
                state.key.remove(None, None, state.new_operation());
                state.note_change();
            }
        }
        if self.variant == Variant::Hits {
            for worker in &mut state.workers {
                worker.remembered = worker.remembered.map(|read| self.restored(read));
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no-lost-update", |_, state: &State| !state.is_update_lost),
            Property::always("no-late-write", |_, state: &State| !state.is_write_late),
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
        Action::OwnChange(who) => {
            return format!("{} changes the value itself, which creates version {version}", client(who));
        }
        Action::Glance(who) => return format!("a helper of {} reads version {version}", client(who)),
        Action::Search(who) => return format!("{} finds version {version} by a search", client(who)),
        Action::SkipRead(who) => return format!("{} acquires the lock, and does not read", client(who)),
        Action::Perform(who) => who,
    };
    let name = client(who);
    let worker = before.workers[who];
    let outcome = match (worker.request, after.workers[who].request) {
        (Request::Read, _) => return format!("{name} reads version {version}"),
        (_, Request::Read) => "is refused",
        (_, Request::IsExpiry(_)) => "finds no value",
        (_, Request::WriteAfterExpiry(_)) => "is repeated, because the value counts as expired",
        (_, Request::Write) => "is applied",
    };
    match worker.read_version() {
        Some(read) => format!("{name}'s write that states version {read} {outcome}"),
        None => format!("{name}'s write {outcome}"),
    }
}
