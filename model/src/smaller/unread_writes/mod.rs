//! One guarded write, which servers run with the protocol's [`UnreadWrite`], beside rivals that write at any moment.
//!
//! The client can resend the request before it has an answer, so two copies can be in progress. A lock can end at any
//! moment, and a check notices that. Its next holder is one of the rivals.

pub(crate) mod scenarios;

use redfence_proto::memory::receipt::{self, Attempt, OUTCOME_PREFIX, Status};
use redfence_proto::memory::unread_write::{Step, UnreadWrite};
use redfence_proto::memory::{Guarded, Operation, Written};
use stateright::{Model, Property};

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnreadWritesModel {
    pub(crate) rival_writes: u8,
    pub(crate) sends: u8,
    /// Whether the client has a second lock, which only it can check.
    pub(crate) has_client_lock: bool,
    pub(crate) mutant: Option<Mutant>,
}

/// Wrong rules that the search must catch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mutant {
    /// The commit expects no version.
    NoVersion,
    /// The version is read after the check.
    CheckFirst,
    /// The commit is repeated without another check.
    NoSecondCheck,
    /// A conflict refuses the write.
    NoRepetition,
    /// A lost lock is reported without a cancellation.
    NoCancellation,
    /// The server repeats a write although its client has checked only one version.
    IgnoresCheckedVersion,
}

/// Who checks a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Checker {
    Server,
    Client,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Client {
    /// It sends the request, with the version that it has checked, until a copy answers.
    Sending(Option<u64>),
    /// It has learned this version from a conflict, and will check its own lock.
    Checking(u64),
    Applied,
    Refused,
}

/// One copy of the request, at a server.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Request {
    checked_version: Option<u64>,
    write: UnreadWrite,
    /// Its check has failed, so its next step is the cancellation.
    is_lost: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct State {
    key: Guarded<()>,
    receipt: Vec<u8>,
    client: Client,
    copies: [Option<Request>; 2],
    /// By [`Checker`].
    is_held: [bool; 2],
    rival_writes: u8,
    sends: u8,
    /// The key's version when the first lock ended. Only the properties use this and the field below.
    last_held_version: Option<u64>,
    /// The version that the guarded write has replaced.
    replaced: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// This copy reaches a server.
    Send(usize),
    /// This copy takes its next step.
    Perform(usize),
    CheckClientLock,
    Lose(Checker),
    RivalWrite,
}

impl Request {
    fn attempt(self) -> Attempt {
        self.checked_version.map_or(u128::MAX, u128::from).to_be_bytes()
    }
}

impl State {
    fn write(&mut self, expected: Option<u64>) -> Written<()> {
        self.key.write((), None, expected, Operation(self.key.version().into()))
    }
}

impl UnreadWritesModel {
    fn has(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn new_request(&self, state: &State, checked_version: Option<u64>) -> Request {
        let mut write = UnreadWrite::new(checked_version);
        if self.has(Mutant::IgnoresCheckedVersion) {
            write = UnreadWrite::new(None);
        }
        let is_lost = self.has(Mutant::CheckFirst) && !state.is_held[Checker::Server as usize];
        Request { checked_version, write, is_lost }
    }

    /// Returns the client's next state if this step answers the request.
    fn perform(&self, state: &mut State, request: &mut Request) -> Option<Client> {
        if request.is_lost {
            return Some(self.cancel(state, request.attempt()));
        }
        match request.write.step() {
            Step::Read => {
                request.write.note_version(state.key.version());
                if self.has(Mutant::CheckFirst) {
                    request.write.note_locks_held();
                }
            }
            Step::CheckLocks if state.is_held[Checker::Server as usize] => request.write.note_locks_held(),
            Step::CheckLocks => request.is_lost = true,
            Step::Commit { expected } => return self.commit(state, request, expected),
        }
        None
    }

    fn commit(&self, state: &mut State, request: &mut Request, expected: u64) -> Option<Client> {
        match receipt::status(&state.receipt, &request.attempt()) {
            Status::Decided => return Some(Client::Applied),
            Status::Cancelled => return Some(Client::Refused),
            Status::Open => {}
        }
        let current = state.key.version();
        let expected = if self.has(Mutant::NoVersion) { None } else { Some(expected) };
        if let Written::Applied { .. } = state.write(expected) {
            state.receipt = OUTCOME_PREFIX.to_vec();
            state.replaced = Some(current);
            return Some(Client::Applied);
        }
        if self.has(Mutant::NoRepetition) {
            return Some(Client::Refused);
        }
        if !request.write.is_repeated_after(current) {
            return Some(Client::Checking(current));
        }
        if self.has(Mutant::NoSecondCheck) {
            request.write.note_locks_held();
        }
        None
    }

    fn cancel(&self, state: &mut State, attempt: Attempt) -> Client {
        match receipt::status(&state.receipt, &attempt) {
            Status::Decided => return Client::Applied,
            Status::Open if !self.has(Mutant::NoCancellation) => {
                state.receipt = receipt::cancel(&state.receipt, &attempt);
            }
            Status::Open | Status::Cancelled => {}
        }
        Client::Refused
    }
}

impl Model for UnreadWritesModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            key: Guarded::default(),
            receipt: Vec::new(),
            // Every key has had version 0, so the client can begin with that.
            client: Client::Sending(self.has_client_lock.then_some(0)),
            copies: [None; 2],
            is_held: [true, self.has_client_lock],
            rival_writes: 0,
            sends: 0,
            last_held_version: None,
            replaced: None,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        match state.client {
            Client::Sending(_) if state.sends < self.sends => {
                actions.extend(state.copies.iter().position(Option::is_none).map(Action::Send));
            }
            Client::Checking(_) => actions.push(Action::CheckClientLock),
            _ => {}
        }
        for (copy, request) in state.copies.iter().enumerate() {
            actions.extend(request.map(|_| Action::Perform(copy)));
        }
        for checker in [Checker::Server, Checker::Client] {
            if state.is_held[checker as usize] {
                actions.push(Action::Lose(checker));
            }
        }
        if state.rival_writes < self.rival_writes {
            actions.push(Action::RivalWrite);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Send(copy) => {
                let Client::Sending(checked_version) = state.client else { return None };
                state.copies[copy] = Some(self.new_request(&state, checked_version));
                state.sends += 1;
            }
            Action::Perform(copy) => {
                let mut request = state.copies[copy].take()?;
                match self.perform(&mut state, &mut request) {
                    None => state.copies[copy] = Some(request),
                    Some(next) if state.client == Client::Sending(request.checked_version) => {
                        state.client = next
                    }
                    // The client no longer waits for this copy.
                    Some(_) => {}
                }
            }
            Action::CheckClientLock => {
                let Client::Checking(version) = state.client else { return None };
                let is_held = state.is_held[Checker::Client as usize];
                state.client = if is_held { Client::Sending(Some(version)) } else { Client::Refused };
            }
            Action::Lose(checker) => {
                state.is_held[checker as usize] = false;
                state.last_held_version.get_or_insert(state.key.version());
            }
            Action::RivalWrite => {
                state.write(None);
                state.rival_writes += 1;
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("replaces-held-version", |_, state: &State| {
                state.replaced.zip(state.last_held_version).is_none_or(|(replaced, last)| replaced <= last)
            }),
            Property::always("refusal-is-final", |_, state: &State| {
                state.client != Client::Refused || state.replaced.is_none()
            }),
            Property::always("only-loss-refuses", |_, state: &State| {
                state.client != Client::Refused || state.last_held_version.is_some()
            }),
            Property::sometimes("write-follows-rivals", |model: &Self, state: &State| {
                state.replaced == Some(model.rival_writes.into())
            }),
        ]
    }
}

/// A step in words.
pub(crate) fn describe(before: &State, action: Action, after: &State) -> String {
    let version = after.key.version();
    let copy = match action {
        Action::Send(copy) => return format!("the client sends copy {} of its write", copy + 1),
        Action::CheckClientLock => return "the client checks its own lock".to_owned(),
        Action::Lose(Checker::Server) => return "the lock that the server checks ends".to_owned(),
        Action::Lose(Checker::Client) => return "the lock that the client checks ends".to_owned(),
        Action::RivalWrite => return format!("a rival writes version {version}"),
        Action::Perform(copy) => copy,
    };
    let request = before.copies[copy].expect("only a copy in progress takes a step");
    let step = match request.write.step() {
        _ if request.is_lost => "ends because of the lost lock".to_owned(),
        Step::Read => format!("reads version {version}"),
        Step::CheckLocks if before.is_held[Checker::Server as usize] => "finds the lock held".to_owned(),
        Step::CheckLocks => "finds the lock lost".to_owned(),
        Step::Commit { .. } if version > before.key.version() => format!("writes version {version}"),
        Step::Commit { expected } => format!("expects version {expected}, and writes nothing"),
    };
    format!("copy {} {step}", copy + 1)
}
