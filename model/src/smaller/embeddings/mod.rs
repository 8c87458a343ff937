//! Servers that compute the missing embeddings of a value, while the value is written and forgotten.
//!
//! No two writes have the same time. A server can take any time between its read and its commit.

pub(crate) mod scenarios;

use redfence_proto::memory::embeddings::is_same_value;
use stateright::{Model, Property};

use crate::world::client;

const SERVERS: usize = 2;

/// The bounds of a search.
#[derive(Clone, Copy, Debug)]
pub struct EmbeddingsModel {
    /// The number of writes.
    pub writes: i64,
    /// A wrong rule that the search must catch.
    pub mutant: Option<Mutant>,
}

/// Wrong rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// Only the versions are compared.
    VersionOnly,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Value {
    version: u64,
    /// The time of the write, which also identifies its text.
    updated: i64,
    /// The write whose text the embeddings belong to.
    embedded: Option<i64>,
}

/// The key, and the value that each server has read.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct State {
    value: Option<Value>,
    writes: i64,
    reads: [Option<Value>; SERVERS],
    was_repaired: bool,
}

/// A transition of the model. A number identifies a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// A value is written without embeddings.
    Write,
    /// A value is written with its embeddings.
    WriteEmbedded,
    /// The key is forgotten, with its version.
    Forget,
    /// The server reads a value that lacks embeddings.
    Read(usize),
    /// The server commits the embeddings of what it has read.
    Attach(usize),
}

impl EmbeddingsModel {
    fn can_attach(&self, read: Value, stored: Value) -> bool {
        let identity = |value: Value| (value.version, self.mutant.is_none().then_some(value.updated));
        is_same_value(identity(read), identity(stored))
    }
}

impl Model for EmbeddingsModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.writes < self.writes {
            actions.extend([Action::Write, Action::WriteEmbedded]);
        }
        actions.extend(state.value.map(|_| Action::Forget));
        let needs_repair = state.value.is_some_and(|value| value.embedded.is_none());
        for (who, read) in state.reads.iter().enumerate() {
            match read {
                Some(_) => actions.push(Action::Attach(who)),
                None => actions.extend(needs_repair.then_some(Action::Read(who))),
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Write | Action::WriteEmbedded => {
                next.writes += 1;
                let version = state.value.map_or(1, |value| value.version + 1);
                let embedded = (action == Action::WriteEmbedded).then_some(next.writes);
                next.value = Some(Value { version, updated: next.writes, embedded });
            }
            Action::Forget => next.value = None,
            Action::Read(who) => next.reads[who] = state.value,
            Action::Attach(who) => {
                let read = next.reads[who].take()?;
                if let Some(stored) = next.value.as_mut().filter(|stored| self.can_attach(read, **stored)) {
                    stored.embedded = Some(read.updated);
                    next.was_repaired = true;
                }
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("own-embeddings", |_, state: &State| {
                state.value.is_none_or(|value| value.embedded.is_none_or(|text| text == value.updated))
            }),
            Property::sometimes("repaired", |_, state: &State| state.was_repaired),
        ]
    }
}

/// Describes a step for a trace.
pub fn describe(before: &State, action: Action, after: &State) -> String {
    let version = after.value.map_or(0, |value| value.version);
    match action {
        Action::Write => format!("version {version} is written without embeddings"),
        Action::WriteEmbedded => format!("version {version} is written with its embeddings"),
        Action::Forget => "the key is forgotten, and with it the version".to_owned(),
        Action::Read(who) => format!("{} reads version {version}, and embeds its text", client(who)),
        Action::Attach(who) if before.value == after.value => {
            format!("{}'s embeddings change nothing", client(who))
        }
        Action::Attach(who) => format!("{}'s embeddings are stored with version {version}", client(who)),
    }
}
