//! The executable specification of `deprecated/lua/recovery.lua`, on a node with one lock.
//!
//! The model runs it, `tests/conformance` compares it with the script on Redis, and it stands in for
//! a node that an operator has declared lost.

use core::time::Duration;

use super::message::{Command, Key, Probe, Response, Stamp};
use crate::node::{NodeState, execute};
use crate::{Owner, Reply, Request, Ttl};

/// The name of the one lock key.
pub const NAME: &str = "lock";

/// How long a client keeps the right to recover a node without renewing it, in milliseconds.
const TURN: u64 = 1_000;

/// A node and its recovery state.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Node {
    /// The node record and the lock key.
    pub state: NodeState,
    /// The stamp, if it is valid in this incarnation.
    pub stamp: Option<Stamp>,
    /// Milliseconds until the turn ends.
    turn_left: u64,
}

impl Node {
    /// A node in this state that has no stamp.
    pub const fn new(state: NodeState) -> Self {
        Self { state, stamp: None, turn_left: 0 }
    }

    /// An empty replacement for a lost node, whose wait is over.
    pub fn replacement() -> Self {
        let stamp = Stamp { id: 1, age: Some(Duration::MAX), longest: 0, turn: None, time: 0 };
        Self { stamp: Some(stamp), ..Self::default() }
    }

    /// Advances the node's clock by `millis`.
    pub fn advance(&mut self, millis: u64) {
        self.state.advance(millis);
        self.turn_left = self.turn_left.saturating_sub(millis);
        if let Some(stamp) = &mut self.stamp {
            stamp.age = stamp.age.map(|age| age.saturating_add(Duration::from_millis(millis)));
            stamp.turn = stamp.turn.filter(|_| self.turn_left > 0);
        }
    }

    /// Executes a command. `fresh` is the id of the stamp, if the node needs a new one.
    pub fn execute(&mut self, command: &Command, fresh: u64) -> Response {
        match *command {
            Command::Probe { turn, longest } => self.probe(fresh, turn, longest),
            Command::Join(request) => {
                let voted = self.state.record.epoch.is_some();
                let Ok(Reply::Record(record)) = execute(&mut self.state, request) else {
                    return Response::Failed;
                };
                if !voted && record.epoch.is_some() {
                    *self = Self::new(self.state);
                }
                Response::Record(record)
            }
            Command::Scan { stamp, .. } | Command::Read { stamp, .. } if self.enter(stamp) => {
                let key = |(owner, left)| Key { name: NAME.to_owned(), owner, left };
                Response::Keys(self.state.lock.map(key).into_iter().collect())
            }
            Command::Write { stamp, ref keys } if self.enter(stamp) && self.state.record.epoch.is_none() => {
                self.state.record.joining = None;
                let occupied = keys.iter().filter(|key| !self.write(key)).count();
                if occupied == 0 { Response::Written } else { Response::Unable }
            }
            Command::Scan { .. } | Command::Read { .. } | Command::Write { .. } => Response::Failed,
        }
    }

    fn probe(&mut self, fresh: u64, turn: Option<u64>, longest: u64) -> Response {
        let Ok(Reply::Record(record)) = execute(&mut self.state, Request::Greet { longest: Ttl::MIN }) else {
            return Response::Failed;
        };
        let age = record.epoch.is_none().then_some(Duration::ZERO);
        let stamp = self.stamp.get_or_insert(Stamp { id: fresh, age, longest: 0, turn: None, time: 0 });
        let longest = stamp.longest.max(longest);
        if record.epoch.is_none() {
            stamp.longest = longest;
            if turn.is_some() && stamp.turn.or(turn) == turn {
                (stamp.turn, self.turn_left) = (turn, TURN);
            }
        }
        Response::Probed(Probe { record, stamp: Some(Stamp { longest, ..*stamp }) })
    }

    /// Checks the stamp, and renews the turn.
    fn enter(&mut self, id: u64) -> bool {
        let stamp = self.stamp.filter(|stamp| stamp.id == id);
        if stamp.is_some_and(|stamp| stamp.turn.is_some()) {
            self.turn_left = TURN;
        }
        stamp.is_some()
    }

    /// Returns false if the key holds other data.
    fn write(&mut self, key: &Key) -> bool {
        self.state.lock = match self.state.lock {
            lock if key.left == 0 => lock.filter(|(owner, _)| *owner != key.owner),
            None => Some((key.owner, key.left)),
            Some((owner, _)) if owner.mark().is_none() => return false,
            Some((owner, left)) => {
                Some((if owner == key.owner { owner } else { Owner::CONFLICT }, left.max(key.left)))
            }
        };
        true
    }
}
