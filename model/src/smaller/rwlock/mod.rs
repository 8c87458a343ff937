//! A reader, a writer and a client that does both run the shipped [`Entry`], on a gate and two slots.
//!
//! Each lock is assumed to be exclusive, which the other models check. Any lease can end at any moment,
//! which covers pauses, lost replies and lost nodes. A slot can be refused although it is free, and a
//! client can give up at any step. A break frees a lock at any moment, and its holder learns of that later.

pub(crate) mod scenarios;
pub mod shared_gate;

use redfence_proto::primitives::rwlock::{Access, Entry, Input, Step, Valid};
use stateright::{Model, Property};

/// The property that a writer's valid lease never overlaps that of a reader or another writer, unless one of
/// the two leases has been broken.
pub const WRITER_ALONE: &str = "writer-alone";

const SLOTS: u32 = 2;
const CLIENTS: usize = 3;

/// What each client may ask for. Only the last one downgrades.
const ROLES: [&[Access]; CLIENTS] = [&[Access::Write], &[Access::Read], &[Access::Read, Access::Write]];

/// The position of the gate, after the slots.
const GATE: usize = SLOTS as usize;

/// The correct driver of the state machine, or a faulty one. Its model allows one unnoticed break at a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Host {
    /// The library's behaviour.
    Shipped,
    /// Assumes that a reader still has the gate when its slot is granted, and when it extends the gate.
    GateUnchecked,
    /// A writer reports the last slot as cleared without acquiring it.
    SlotSkipped,
    /// Ignores the outcome of the gate's extension.
    ExtensionUnchecked,
}

/// The model of this host without a limit on unnoticed breaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AnyBreaks(pub Host);

/// The locks and the clients.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct State {
    /// The client with a valid lease on each slot, and on the gate.
    locks: [Option<usize>; GATE + 1],
    /// The leases of each client that were broken, and that it still takes for valid.
    broken: [[bool; GATE + 1]; CLIENTS],
    clients: [Option<Client>; CLIENTS],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Client {
    access: Access,
    entry: Entry,
    /// The result of a step, which the machine has not been given yet.
    pending: Option<Input>,
}

/// One step. Except for `Expire` and `Break`, the first number is the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// The client begins to acquire a read or write lease.
    Begin(usize, Access),
    /// A writer begins to acquire a read lease while it holds the gate, and will try this slot first.
    Downgrade(usize, u32),
    /// The client's current step ends with this result, and has acquired this lock.
    Finish(usize, Input, Option<usize>),
    /// The client checks its leases and advances its machine. It releases them if the machine gives up.
    Advance(usize),
    /// The client releases all its locks.
    Leave(usize),
    /// The lease on this lock ends.
    Expire(usize),
    /// This lock is freed, and its holder does not know.
    Break(usize),
    /// The client notices that its lease on this lock was broken, at an extension or at its deadline.
    Notice(usize, usize),
}

impl State {
    fn unbroken(&self, client: usize) -> Valid {
        Valid { gate: self.locks[GATE] == Some(client), slot: self.locks[..GATE].contains(&Some(client)) }
    }

    /// The leases that the client considers valid, including broken ones.
    fn valid(&self, client: usize) -> Valid {
        let Valid { gate, slot } = self.unbroken(client);
        let broken = self.broken[client];
        Valid { gate: gate || broken[GATE], slot: slot || broken[..GATE].contains(&true) }
    }

    /// The number of callers that have a valid and unbroken lease of this kind.
    pub fn holders(&self, access: Access) -> usize {
        self.callers(access, Self::unbroken)
    }

    /// Whether a caller still relies on a broken lease of kind `broken`, while another has an intact lease of
    /// kind `other`.
    fn has_broken_overlap(&self, broken: Access, other: Access) -> bool {
        self.callers(broken, Self::valid) > self.holders(broken) && self.holders(other) > 0
    }

    fn callers(&self, access: Access, leases: fn(&Self, usize) -> Valid) -> usize {
        let holds = |index: &usize| {
            let Valid { gate, slot } = leases(self, *index);
            self.clients[*index]
                .is_some_and(|client| client.access == access && client.entry.step() == Step::Grant)
                && if access == Access::Write { gate } else { slot }
        };
        (0..CLIENTS).filter(holds).count()
    }
}

impl Client {
    fn new(access: Access, pending: Option<Input>) -> Self {
        Self { access, entry: Entry::with_slots::<SLOTS>(access), pending }
    }
}

impl Host {
    fn steps(self, state: &State, index: usize, client: Client, actions: &mut Vec<Action>) {
        let is_free = |lock: u32| state.locks[lock as usize].is_none();
        let finish = |input| Action::Finish(index, input, None);
        let take = |slot: u32| Action::Finish(index, Input::Done, Some(slot as usize));
        match client.entry.step() {
            Step::AcquireGate if is_free(SLOTS) => {
                let choices = if client.access == Access::Read { SLOTS } else { 1 };
                actions.extend(
                    (0..choices).map(|random| Action::Finish(index, Input::Gate(random), Some(GATE))),
                );
            }
            Step::TrySlot(slot) => {
                actions.push(finish(Input::Refused));
                actions.extend(is_free(slot).then(|| take(slot)));
            }
            Step::AwaitSlot => actions.extend((0..SLOTS).filter(|slot| is_free(*slot)).map(take)),
            Step::ClearSlots => {
                let clears = |slot: &u32| is_free(*slot) || (self == Self::SlotSkipped && *slot == SLOTS - 1);
                actions
                    .extend(client.entry.uncleared().filter(clears).map(|slot| finish(Input::Cleared(slot))));
            }
            Step::ConfirmGate if !matches!(self, Self::GateUnchecked | Self::ExtensionUnchecked) => {
                // A broken lease cannot be extended, and an extension can also fail for other reasons.
                actions.push(finish(Input::Refused));
                actions.extend(state.unbroken(index).gate.then(|| finish(Input::Done)));
            }
            Step::ConfirmGate => actions.push(finish(Input::Done)),
            Step::Refresh => actions.extend([Input::Done, Input::Refused].map(finish)),
            Step::Grant if client.access == Access::Write && ROLES[index].contains(&Access::Read) => {
                actions.extend((0..SLOTS).map(|random| Action::Downgrade(index, random)));
            }
            Step::AcquireGate | Step::Grant | Step::Abandon => {}
        }
        let waits = matches!(client.entry.step(), Step::TrySlot(_) | Step::AwaitSlot | Step::ClearSlots);
        if waits && !state.valid(index).gate {
            // Losing the gate interrupts the wait.
            actions.push(finish(Input::Done));
        }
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
            match client {
                None => actions.extend(ROLES[index].iter().map(|access| Action::Begin(index, *access))),
                Some(Client { pending: Some(_), .. }) => actions.push(Action::Advance(index)),
                Some(client) => self.steps(state, index, *client, actions),
            }
            actions.extend(client.map(|_| Action::Leave(index)));
            let broken = (0..=GATE).filter(|lock| state.broken[index][*lock]);
            actions.extend(broken.map(|lock| Action::Notice(index, lock)));
        }
        let held = (0..=GATE).filter(|lock| state.locks[*lock].is_some());
        actions.extend(held.flat_map(|lock| [Action::Expire(lock), Action::Break(lock)]));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Begin(index, access) => next.clients[index] = Some(Client::new(access, None)),
            Action::Downgrade(index, random) => {
                next.clients[index] = Some(Client::new(Access::Read, Some(Input::Gate(random))));
            }
            Action::Finish(index, input, acquired) => {
                let client = next.clients[index].as_mut()?;
                client.pending = Some(input);
                if let Some(lock) = acquired {
                    next.locks[lock] = Some(index);
                }
                // Release the gate in the same step: a later release could only keep others waiting.
                if client.entry.step() == Step::ConfirmGate {
                    next.locks[GATE].take_if(|holder| *holder == index);
                    next.broken[index][GATE] = false;
                }
            }
            Action::Advance(index) => {
                let client = next.clients[index].as_mut()?;
                let mut valid = state.valid(index);
                valid.gate |= *self == Self::GateUnchecked && valid.slot;
                client.entry.advance(client.pending.take()?, valid);
                // Release at once: keeping the leases longer could only make others wait.
                if client.entry.step() == Step::Abandon {
                    return self.next_state(&next, Action::Leave(index));
                }
            }
            Action::Leave(index) => {
                (next.clients[index], next.broken[index]) = Default::default();
                next.locks = state.locks.map(|holder| holder.filter(|holder| *holder != index));
            }
            Action::Expire(lock) => next.locks[lock] = None,
            Action::Break(lock) => next.broken[next.locks[lock].take()?][lock] = true,
            Action::Notice(index, lock) => next.broken[index][lock] = false,
        }
        Some(next)
    }

    fn within_boundary(&self, state: &State) -> bool {
        state.broken.iter().flatten().filter(|broken| **broken).count() <= 1
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties()
    }
}

impl Model for AnyBreaks {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        self.0.init_states()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.0.actions(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.0.next_state(state, action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties()
    }
}

fn properties<M: Model<State = State>>() -> Vec<Property<M>> {
    use Access::{Read, Write};
    vec![
        Property::always(WRITER_ALONE, |_, state: &State| {
            matches!((state.holders(Write), state.holders(Read)), (0, _) | (1, 0))
        }),
        Property::sometimes("a-writer", |_, state: &State| state.holders(Write) == 1),
        Property::sometimes("two-readers", |_, state: &State| state.holders(Read) == 2),
        Property::sometimes("a-broken-writer-beside-a-reader", |_, state: &State| {
            state.has_broken_overlap(Write, Read)
        }),
        Property::sometimes("a-broken-reader-beside-a-writer", |_, state: &State| {
            state.has_broken_overlap(Read, Write)
        }),
    ]
}
