//! Three clients each acquire two of three locks with the shipped [`Chain`]. Their requests form a cycle:
//! locks 0 and 1, 1 and 2, and 2 and 0.
//!
//! Each lock is assumed to be exclusive, which the other models check. Any lease can end at any moment, and a
//! client can give up at any step. A client may first try both locks at once, and each attempt may fail.

pub(crate) mod scenarios;

use redfence_proto::primitives::several::{Chain, Step, ended, order};
use stateright::{Model, Property};

/// The property that clients never wait for each other in a cycle, which only an expiry or a timeout could
/// end.
pub const NO_DEADLOCK: &str = "no-deadlock";

/// The property that a caller is only given leases that were all valid after its last wait.
pub const ALL_OR_NONE: &str = "all-or-none";

/// The locks that each client requests. The second client lists lock 1 twice.
const REQUESTED_LOCKS: [&[usize]; 3] = [&[0, 1], &[1, 2, 1], &[2, 0]];

/// The correct driver of the state machine, or a variant of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Host {
    /// The library's behaviour.
    Shipped,
    /// Acquires the locks in the caller's order.
    Unordered,
    /// Never checks that earlier leases are still valid.
    Unchecked,
    /// Keeps every lock that the simultaneous attempts have acquired.
    KeepsAll,
}

/// The locks and the clients.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct State {
    /// The client with a valid lease on each lock.
    locks: [Option<usize>; 3],
    clients: [Option<Client>; 3],
    /// A caller was given a lease that had ended.
    returned_expired_lease: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Client {
    chain: Chain,
    acquired: usize,
    /// The step has ended, and the machine has not been told yet.
    pending: bool,
    /// The results of its simultaneous attempts, until it has both.
    tried: Option<[Option<bool>; 2]>,
}

/// One step. Except for `Expire`, the first number is the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// The client begins to acquire its locks in order.
    Begin(usize),
    /// The client begins with simultaneous attempts on both locks.
    TryAll(usize),
    /// The client's attempt on the lock at this position is granted or refused.
    Answer(usize, usize, bool),
    /// The client acquires its next lock.
    Acquire(usize),
    /// The client checks its leases, and advances its machine.
    Advance(usize),
    /// The client releases all its locks.
    Leave(usize),
    /// The lease on this lock ends.
    Expire(usize),
}

impl Host {
    fn locks(self, client: usize) -> Vec<usize> {
        if self == Self::Unordered {
            REQUESTED_LOCKS[client][..2].to_vec()
        } else {
            order(REQUESTED_LOCKS[client].to_vec())
        }
    }

    /// The lock that a client waits for.
    fn awaited_lock(self, state: &State, index: usize) -> Option<usize> {
        let client = state.clients[index].filter(|client| !client.pending && client.tried.is_none())?;
        let Step::Acquire(position) = client.chain.step() else { return None };
        Some(self.locks(index)[position])
    }

    /// For each acquired lease, whether the client considers it valid.
    fn valid(self, state: &State, index: usize) -> Vec<bool> {
        let acquired = state.clients[index].map_or(0, |client| client.acquired);
        let is_valid = |lock: &usize| self == Self::Unchecked || state.locks[*lock] == Some(index);
        self.locks(index)[..acquired].iter().map(is_valid).collect()
    }

    /// Whether following the holders of the awaited locks leads into a cycle.
    fn is_deadlocked(self, state: &State, index: usize) -> bool {
        (0..REQUESTED_LOCKS.len())
            .try_fold(index, |index, _| state.locks[self.awaited_lock(state, index)?])
            .is_some()
    }
}

impl Model for Host {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (index, client) in state.clients.iter().enumerate() {
            let Some(client) = client else {
                actions.extend([Action::Begin(index), Action::TryAll(index)]);
                continue;
            };
            for (position, lock) in self.locks(index).into_iter().enumerate() {
                if client.tried.is_some_and(|tried| tried[position].is_none()) {
                    actions.push(Action::Answer(index, position, false));
                    actions
                        .extend(state.locks[lock].is_none().then_some(Action::Answer(index, position, true)));
                }
            }
            if self.awaited_lock(state, index).is_some_and(|lock| state.locks[lock].is_none()) {
                actions.push(Action::Acquire(index));
            }
            let is_interrupted = ended(self.valid(state, index)).is_some();
            if client.pending || is_interrupted || client.chain.step() == Step::Refresh {
                actions.push(Action::Advance(index));
            }
            actions.push(Action::Leave(index));
        }
        actions
            .extend((0..state.locks.len()).filter(|lock| state.locks[*lock].is_some()).map(Action::Expire));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Begin(index) | Action::TryAll(index) => {
                let chain = Chain::new(self.locks(index).len())?;
                let tried = (action == Action::TryAll(index)).then_some([None; 2]);
                next.clients[index] = Some(Client { chain, acquired: 0, pending: false, tried });
            }
            Action::Answer(index, position, granted) => {
                let client = next.clients[index].as_mut()?;
                let locks = self.locks(index);
                client.tried.as_mut()?[position] = Some(granted);
                if granted {
                    next.locks[locks[position]] = Some(index);
                }
                if let Some(tried) = client.tried.take_if(|tried| !tried.contains(&None)) {
                    client.acquired = client.chain.tried(tried.into_iter().flatten());
                    client.pending = true;
                    for lock in &locks[client.acquired..] {
                        next.locks[*lock].take_if(|holder| *holder == index && *self != Self::KeepsAll);
                    }
                }
            }
            Action::Acquire(index) => {
                next.locks[self.awaited_lock(state, index)?] = Some(index);
                let client = next.clients[index].as_mut()?;
                client.acquired += 1;
                client.pending = true;
            }
            Action::Advance(index) => {
                let client = next.clients[index].as_mut()?;
                let was_granted = client.chain.step() == Step::Grant;
                client.chain.advance(self.valid(state, index).into_iter());
                client.pending = false;
                let holds_all = REQUESTED_LOCKS[index].iter().all(|lock| state.locks[*lock] == Some(index));
                next.returned_expired_lease |=
                    !was_granted && client.chain.step() == Step::Grant && !holds_all;
            }
            Action::Leave(index) => {
                next.clients[index] = None;
                next.locks = state.locks.map(|holder| holder.filter(|holder| *holder != index));
            }
            Action::Expire(lock) => next.locks[lock] = None,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_DEADLOCK, |host: &Self, state: &State| {
                !(0..REQUESTED_LOCKS.len()).any(|index| host.is_deadlocked(state, index))
            }),
            Property::always(ALL_OR_NONE, |_, state: &State| !state.returned_expired_lease),
            Property::sometimes("granted", |_, state: &State| {
                state.clients.iter().flatten().any(|client| client.chain.step() == Step::Grant)
            }),
        ]
    }
}
