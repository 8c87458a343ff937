//! Two readers of one client enter under one lease on the gate, with the shipped [`Entry`] and
//! [`SharedLease`], while a writer waits.
//!
//! Each lock is assumed to be exclusive. The readers' gate can expire or be broken at any moment. An
//! extension is sent, executed and answered in separate steps, and can fail or be abandoned.

use redfence_proto::primitives::rwlock::{Access, Entry, Input, SharedLease, Step, Valid};
use stateright::{Model, Property};

use super::WRITER_ALONE;

const SLOTS: u32 = 2;
const MAX_EXTENSIONS: u64 = 3;

/// The correct driver of the state machine, or a variant of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Host {
    /// The library's behaviour.
    Shipped,
    /// A reader accepts the extension that had already begun when it got its slot.
    EarlierExtension,
}

/// The locks and the clients.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct State {
    gate: Gate,
    lease: SharedLease,
    /// The extension under way, with its outcome once the nodes have executed it.
    extension: Option<Option<bool>>,
    readers: [Reader; 2],
    writer: Entry,
}

/// The readers' lease on the gate.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Gate {
    Held,
    Broken,
    Ended,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Reader {
    entry: Entry,
    slot: Option<u32>,
    /// The number of the gate's first extension that begins after this reader got its slot. An earlier
    /// extension cannot admit the reader.
    first_confirming_extension: u64,
}

/// A transition of the model.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// This reader asks for a slot.
    TrySlot(usize),
    /// This reader reads the outcome of the gate's extensions.
    Confirm(usize),
    /// This reader's lease on its slot ends.
    Leave(usize),
    /// The client sends an extension of the gate.
    Extend,
    /// The nodes execute the extension.
    Execute,
    /// The client learns the extension's outcome, which is a failure if the nodes have not executed it.
    Answer,
    /// The gate is freed, and the readers do not know.
    Break,
    /// The readers' lease on the gate ends.
    Expire,
    /// The writer's step ends with this result.
    Write(Input),
}

impl State {
    fn is_free(&self, slot: u32) -> bool {
        self.readers.iter().all(|reader| reader.slot != Some(slot))
    }

    fn admitted(&self) -> usize {
        self.readers
            .iter()
            .filter(|reader| reader.entry.step() == Step::Grant && reader.slot.is_some())
            .count()
    }

    fn advance(&mut self, index: usize, is_done: bool) {
        let reader = &mut self.readers[index];
        let input = if is_done { Input::Done } else { Input::Refused };
        reader.entry.advance(input, Valid { gate: self.gate != Gate::Ended, slot: reader.slot.is_some() });
    }
}

impl Model for Host {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let [mut entry, writer] = [Access::Read, Access::Write].map(Entry::with_slots::<SLOTS>);
        entry.advance(Input::Gate(0), Valid { gate: true, slot: false });
        let readers = [Reader { entry, slot: None, first_confirming_extension: 0 }; 2];
        vec![State { gate: Gate::Held, lease: SharedLease::default(), extension: None, readers, writer }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (index, reader) in state.readers.iter().enumerate() {
            let is_answered = reader.entry.step() == Step::ConfirmGate
                && state.lease.outcome(reader.first_confirming_extension).is_some();
            actions.extend(matches!(reader.entry.step(), Step::TrySlot(_)).then_some(Action::TrySlot(index)));
            actions.extend(is_answered.then_some(Action::Confirm(index)));
            actions.extend(reader.slot.map(|_| Action::Leave(index)));
        }
        actions.extend((state.lease.next_extension() <= MAX_EXTENSIONS).then_some(Action::Extend));
        actions.extend((state.extension == Some(None)).then_some(Action::Execute));
        actions.extend(state.extension.map(|_| Action::Answer));
        actions.extend((state.gate == Gate::Held).then_some(Action::Break));
        actions.extend((state.gate != Gate::Ended).then_some(Action::Expire));
        let free = state.writer.uncleared().filter(|slot| state.is_free(*slot));
        match state.writer.step() {
            Step::AcquireGate if state.gate != Gate::Held => actions.push(Action::Write(Input::Gate(0))),
            Step::ClearSlots => actions.extend(free.map(Input::Cleared).map(Action::Write)),
            Step::Refresh => actions.push(Action::Write(Input::Done)),
            _ => {}
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        match action {
            Action::TrySlot(index) => {
                let Step::TrySlot(slot) = state.readers[index].entry.step() else { return None };
                let is_granted = next.lease.choose(slot) && state.is_free(slot);
                next.readers[index].slot = is_granted.then_some(slot);
                next.readers[index].first_confirming_extension =
                    state.lease.next_extension() - u64::from(*self == Self::EarlierExtension);
                next.advance(index, is_granted);
            }
            Action::Confirm(index) => {
                next.advance(index, state.lease.outcome(state.readers[index].first_confirming_extension)?)
            }
            Action::Leave(index) => next.readers[index].slot = None,
            Action::Extend => {
                next.lease.begin();
                next.extension = Some(None);
            }
            Action::Execute => next.extension = Some(Some(state.gate == Gate::Held)),
            Action::Answer => next.lease.end(next.extension.take()? == Some(true)),
            Action::Break => next.gate = Gate::Broken,
            Action::Expire => next.gate = Gate::Ended,
            Action::Write(input) => next.writer.advance(input, Valid { gate: true, slot: false }),
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(WRITER_ALONE, |_, state: &State| {
                state.writer.step() != Step::Grant || state.admitted() == 0
            }),
            Property::sometimes("a-writer", |_, state: &State| state.writer.step() == Step::Grant),
            Property::sometimes("two-readers", |_, state: &State| state.admitted() == 2),
        ]
    }
}
