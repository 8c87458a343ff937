//! Writers of one guarded value: the shipped reference of a store, and holders that are late.
//!
//! The lock is not here. What it gives is: each writer has a token of its own, in any order, and
//! nothing keeps two of them apart. Reads, writes and answers take any time, and a writer that has
//! given up may see its write done later. The question is whether an accepted update is ever lost.

use redfence_proto::FencingToken;
use redfence_proto::invariants;
use redfence_proto::memory::{Guarded, Operation, Read, Written};

use crate::check::System;
use crate::world::client;

/// What writers show to the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shown {
    /// The token on reads.
    pub reads: bool,
    /// The token on writes.
    pub writes: bool,
    /// On writes, the version that was read.
    pub version: bool,
}

/// What a world of writers is built from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Settings {
    /// What each writer shows. As many as there are writers.
    pub shown: &'static [Shown],
    /// The tokens of the writers.
    pub tokens: &'static [u8],
    /// How many updates each makes, one after the other.
    pub updates: u8,
    /// Writes whose answer is lost: the writer asks again.
    pub lost: u8,
    /// Writes that a writer gives up, and goes on: they may still arrive.
    pub given_up: u8,
    /// How often the store forgets the value with all that guards it.
    pub forgets: u8,
}

/// One writer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Writer {
    /// Updates begun.
    update: u8,
    /// The version that the update in hand is computed from.
    base: Option<u64>,
    /// A write that was given up, with the version that it was computed from.
    stale: Option<(u8, u64)>,
    /// It was told that a newer holder has come.
    fenced: bool,
}

/// The store and its writers at one moment.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct State {
    value: Guarded<()>,
    writers: Vec<Writer>,
    lost: u8,
    given_up: u8,
    forgets: u8,
    /// An accepted write replaced a version that its writer had not read.
    pub update_lost: bool,
    /// One update was done twice.
    pub done_twice: bool,
    done: Vec<Operation>,
}

/// One step of the writer of this number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// It reads, and computes an update.
    Read(usize),
    /// Its write is done, and it hears of that.
    Write(usize),
    /// Its write is done unheard.
    Unheard(usize),
    /// It gives up its write, which is still on its way.
    GiveUp(usize),
    /// A write that was given up arrives.
    Late(usize),
    /// The store evicts the value.
    Forget,
}

/// Writers around one value.
#[derive(Clone, Copy, Debug)]
pub struct Writers(pub Settings);

impl State {
    /// Whether some writer was refused because a newer holder had come.
    pub fn fences(&self) -> bool {
        self.writers.iter().any(|writer| writer.fenced)
    }

    /// How many updates are in the value.
    pub fn updates(&self) -> usize {
        self.done.len()
    }
}

impl Writers {
    fn token(&self, who: usize, shown: bool) -> Option<FencingToken> {
        shown.then(|| FencingToken::from_wire(u64::from(self.0.tokens[who])))
    }

    /// A write arrives; what the store answers.
    fn write(&self, state: &mut State, who: usize, update: u8, base: u64) -> Written<()> {
        let shown = self.0.shown[who];
        let operation = Operation((who as u128) << 8 | u128::from(update));
        let before = state.value.version();
        let expected = shown.version.then_some(base);
        let written = state.value.write((), self.token(who, shown.writes), expected, operation);
        if state.value.version() != before {
            state.update_lost |= invariants::no_lost_update(base, before).is_err();
            state.done_twice |= state.done.contains(&operation);
            state.done.push(operation);
            // In which order updates were made is of no interest.
            state.done.sort();
        }
        written
    }
}

impl System for Writers {
    type State = State;
    type Action = Action;

    fn start(&self) -> State {
        let Settings { tokens, lost, given_up, forgets, .. } = self.0;
        State {
            value: Guarded::default(),
            writers: vec![Writer::default(); tokens.len()],
            lost,
            given_up,
            forgets,
            update_lost: false,
            done_twice: false,
            done: Vec::new(),
        }
    }

    fn enabled(&self, state: &State, actions: &mut Vec<Action>) {
        for (who, writer) in state.writers.iter().enumerate() {
            match writer.base {
                _ if writer.fenced => {}
                None if writer.update < self.0.updates => actions.push(Action::Read(who)),
                None => {}
                Some(_) => {
                    actions.push(Action::Write(who));
                    if state.lost > 0 {
                        actions.push(Action::Unheard(who));
                    }
                    if state.given_up > 0 && writer.stale.is_none() {
                        actions.push(Action::GiveUp(who));
                    }
                }
            }
            if writer.stale.is_some() {
                actions.push(Action::Late(who));
            }
        }
        if state.forgets > 0 {
            actions.push(Action::Forget);
        }
    }

    fn step(&self, state: &State, action: Action) -> State {
        let mut next = state.clone();
        match action {
            Action::Read(who) => {
                let token = self.token(who, self.0.shown[who].reads);
                let writer = &mut next.writers[who];
                match next.value.read(token) {
                    Read::Value { version, .. } | Read::Missing { version } => writer.base = Some(version),
                    Read::Fenced { .. } => writer.fenced = true,
                }
            }
            Action::Write(who) => {
                let Writer { update, base, .. } = next.writers[who];
                let written = self.write(&mut next, who, update, base.unwrap_or_default());
                let writer = &mut next.writers[who];
                writer.base = None;
                match written {
                    Written::Applied { .. } => writer.update += 1,
                    // It reads again, and computes the same update anew.
                    Written::Conflict { .. } | Written::Missing { .. } => {}
                    Written::Fenced { .. } => writer.fenced = true,
                }
            }
            Action::Unheard(who) => {
                let Writer { update, base, .. } = next.writers[who];
                next.lost -= 1;
                self.write(&mut next, who, update, base.unwrap_or_default());
            }
            Action::GiveUp(who) => {
                next.given_up -= 1;
                let writer = &mut next.writers[who];
                writer.stale = writer.base.take().map(|base| (writer.update, base));
                writer.update += 1;
            }
            Action::Forget => {
                next.forgets -= 1;
                next.value = Guarded::default();
            }
            Action::Late(who) => {
                if let Some((update, base)) = next.writers[who].stale.take() {
                    self.write(&mut next, who, update, base);
                }
            }
        }
        next
    }
}

/// A step in words.
pub fn describe(before: &State, action: Action, after: &State) -> String {
    let result = |base: Option<u64>| {
        let (base, version) = (base.unwrap_or_default(), after.value.version());
        if version == before.value.version() {
            format!("computed from version {base} changes nothing")
        } else {
            format!("computed from version {base} is applied as version {version}")
        }
    };
    let write = |who: usize| format!("{}'s write {}", client(who), result(before.writers[who].base));
    match action {
        Action::Read(who) | Action::Write(who) if after.writers[who].fenced => {
            format!("the store rejects {}'s token", client(who))
        }
        Action::Read(who) => format!("{} reads version {}", client(who), after.value.version()),
        Action::Write(who) => write(who),
        Action::Unheard(who) => write(who) + ", and the reply is lost",
        Action::GiveUp(who) => format!("{} abandons its write, which may still arrive", client(who)),
        Action::Late(who) => {
            let base = before.writers[who].stale.map(|(_, base)| base);
            format!("{}'s abandoned write {}", client(who), result(base))
        }
        Action::Forget => "the store evicts the value, and with it the version and the largest token".into(),
    }
}
