//! What an attempt may say, judged by what it has heard.
//!
//! The rules of `docs/safety.md` once more, as an observer would check them who does not know the
//! machine: how many nodes must have answered what before a lock counts as won or extended, how
//! long it may count as held, and when its holder must hear of the loss.

use std::collections::BTreeMap;

use redfence_proto::session::{Config, Mode};
use redfence_proto::validity::valid_until;
use redfence_proto::{
    Event, FencingToken, Input, NodeId, NodeSet, Output, Owner, Reply, Request, Round, Timestamp, Ttl,
};

use super::Findings;
use crate::world::log::What;

struct Attempt {
    config: Config,
    begun: Timestamp,
    /// The time of the latest input.
    now: Timestamp,
    /// What each node has said last to a grant or a confirm.
    said: BTreeMap<NodeId, Reply>,
    /// The largest number that the nodes were asked to rise to.
    asked: u64,
    extensions: BTreeMap<u32, Extension>,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Trying,
    /// Until then.
    Held(Timestamp),
    Over,
}

struct Extension {
    begun: Timestamp,
    ttl: Ttl,
    /// Nodes that have said that the key lives so long, by their epochs.
    lives: BTreeMap<u64, NodeSet>,
}

#[derive(Default)]
pub(super) struct Attempts(BTreeMap<Owner, Attempt>);

impl Attempts {
    pub(super) fn see(&mut self, what: &What, findings: &mut Findings) {
        let (owner, wrong) = match what {
            What::Start { owner, config, now, .. } => {
                self.0.insert(*owner, Attempt::new(**config, *now));
                return;
            }
            What::Input { owner, now, input } => {
                let Some(attempt) = self.0.get_mut(owner) else { return };
                (owner, attempt.hear(*now, *input))
            }
            What::Outputs { owner, outputs } => {
                let Some(attempt) = self.0.get_mut(owner) else { return };
                (owner, outputs.iter().filter_map(|output| attempt.say(output)).collect())
            }
            _ => return,
        };
        let wrong = wrong.into_iter().map(|text| format!("{}: {text}", owner.short()));
        findings.problems.extend(wrong);
    }
}

impl Attempt {
    fn new(config: Config, begun: Timestamp) -> Self {
        let (said, extensions) = (BTreeMap::new(), BTreeMap::new());
        Self { config, begun, now: begun, said, asked: 0, extensions, state: State::Trying }
    }

    /// Nodes that said last that the key is there.
    fn grants(&self) -> impl Iterator<Item = (u64, u64)> {
        self.said.values().filter_map(|reply| match reply {
            Reply::Mine(stand) => Some((stand.epoch, stand.number)),
            _ => None,
        })
    }

    /// One input; what should have been said before it came.
    fn hear(&mut self, now: Timestamp, input: Input) -> Vec<String> {
        let mut wrong = Vec::new();
        let needed = self.config.quorum.needed();
        match self.state {
            // R7: loss is told at the first look at the clock.
            State::Held(until) if self.now >= until => {
                wrong.push(format!("its holder was not told at {} that validity ended at {until}", self.now));
                self.state = State::Over;
            }
            // A quorum has the key, and only the numbers differ: they must be brought together.
            State::Trying if self.grants().count() >= needed => {
                let largest = self.grants().map(|(_, number)| number).max().unwrap_or(0);
                if largest > self.asked {
                    wrong.push(format!("nodes were not asked to rise to {largest}"));
                }
            }
            _ => {}
        }
        self.now = now;
        match input {
            // A confirmed key may be a rejoin's copy. It counts only after the node's grant in the same epoch.
            Input::Reply { node, round: Round::Confirm, reply: Reply::Mine(stand) } if !matches!(self.said.get(&node), Some(Reply::Mine(last)) if last.epoch == stand.epoch) =>
            {
                self.said.remove(&node);
            }
            Input::Reply { node, round: Round::Grant | Round::Confirm, reply } => {
                self.said.insert(node, reply);
            }
            Input::Reply { node, round: Round::Extend(round), reply } => {
                let epoch = match (reply, self.config.mode) {
                    (Reply::Mine(stand), Mode::Fenced) => Some(stand.epoch),
                    (Reply::Extended, Mode::Classic) => Some(0),
                    _ => None,
                };
                if let Some((extension, epoch)) = self.extensions.get_mut(&round).zip(epoch) {
                    extension.lives.entry(epoch).or_default().insert(node);
                }
            }
            Input::Release => self.state = State::Over,
            _ => {}
        }
        wrong
    }

    /// One output; what is wrong with it.
    fn say(&mut self, output: &Output) -> Option<String> {
        match *output {
            Output::Send { round: Round::Extend(round), request: Request::Extend { ttl, .. }, .. } => {
                let extension = Extension { begun: self.now, ttl, lives: BTreeMap::new() };
                self.extensions.insert(round, extension);
                None
            }
            Output::Send { request: Request::Confirm { number, .. }, .. } => {
                self.asked = self.asked.max(number);
                None
            }
            Output::Event(Event::Acquired { token, valid_until }) => {
                self.state = State::Held(valid_until);
                self.won(token, valid_until)
            }
            Output::Event(Event::Extended { round, valid_until }) => {
                let wrong = self.extended(round, valid_until);
                self.state = State::Held(valid_until);
                wrong
            }
            Output::Event(Event::Failed(_) | Event::Lost(_)) => {
                self.state = State::Over;
                None
            }
            _ => None,
        }
    }

    /// R1, R3, R4 and R8: a quorum has told this very number in one epoch, and time is left.
    fn won(&self, token: Option<FencingToken>, until: Timestamp) -> Option<String> {
        let mut votes: BTreeMap<(u64, u64), usize> = BTreeMap::new();
        let fits = |(_, number): &(u64, u64)| token.is_none_or(|token| token.get() == *number);
        self.grants().filter(fits).for_each(|stand| *votes.entry(stand).or_default() += 1);
        let most = votes.values().max().copied().unwrap_or(0);
        if most < self.config.quorum.needed() || token.is_some() != (self.config.mode == Mode::Fenced) {
            return Some(format!("won {token:?} although the nodes said {:?}", self.said));
        }
        self.check(until, self.begun, self.config.ttl)
    }

    /// R11 and R15: a quorum of one epoch has said that the keys live so long, while the lock was valid.
    fn extended(&self, round: u32, until: Timestamp) -> Option<String> {
        let State::Held(before) = self.state else {
            return Some("was extended although it was not held".to_owned());
        };
        let Some(extension) = self.extensions.get(&round) else {
            return Some(format!("extension {round} was never begun"));
        };
        if !extension.lives.values().any(|nodes| self.config.quorum.is_reached_by(nodes.len())) {
            return Some(format!("extension {round} counts although only {:?} agreed", extension.lives));
        }
        if self.now >= before {
            return Some(format!("extended at {}, after its end at {before}", self.now));
        }
        if until <= before { None } else { self.check(until, extension.begun, extension.ttl) }
    }

    /// An end of validity of keys that were asked for then.
    fn check(&self, until: Timestamp, asked: Timestamp, ttl: Ttl) -> Option<String> {
        let cap = self.config.extend.map(|auto| self.begun + auto.max_hold);
        let latest = valid_until(asked, ttl, self.config.drift);
        let latest = cap.map_or(latest, |cap| cap.min(latest));
        let wrong = until > latest || self.now >= until;
        wrong.then(|| format!("valid until {until} at {}, and {latest} is the latest", self.now))
    }
}
