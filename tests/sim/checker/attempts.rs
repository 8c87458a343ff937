//! Checks the outputs of each attempt against the replies that it has received.
//!
//! This restates the rules of `proto/safety.md` independently of the session: which replies a grant or an
//! extension needs, how long it is valid, and when the holder must be notified of a loss.

use std::collections::BTreeMap;

use redfence_proto::redlock::{Config, Input, Mode, Operation, Output, Reply};
use redfence_proto::values::validity::valid_until;
use redfence_proto::{Event, FencingToken, NodeId, NodeSet, Owner, Round, Timestamp, Ttl};

use super::Findings;
use crate::world::log::LogEvent;

struct Attempt {
    config: Config,
    started_at: Timestamp,
    /// The time of the latest input.
    now: Timestamp,
    /// Each node's latest reply in the grant or confirm round.
    replies: BTreeMap<NodeId, Reply>,
    /// The largest counter that a confirm round has sent.
    max_confirmed: u64,
    extensions: BTreeMap<u32, Extension>,
    state: AttemptState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AttemptState {
    Acquiring,
    /// With the end of the validity.
    Held(Timestamp),
    Ended,
}

struct Extension {
    started_at: Timestamp,
    ttl: Ttl,
    /// The nodes that have accepted the extension, by epoch.
    accepted_by: BTreeMap<u64, NodeSet>,
}

#[derive(Default)]
pub(super) struct AttemptChecker(BTreeMap<Owner, Attempt>);

impl AttemptChecker {
    pub(super) fn observe(&mut self, event: &LogEvent, findings: &mut Findings) {
        let (owner, errors) = match event {
            LogEvent::Start { owner, config, now, .. } => {
                self.0.insert(*owner, Attempt::new(**config, *now));
                return;
            }
            LogEvent::Input { owner, now, input } => {
                let Some(attempt) = self.0.get_mut(owner) else { return };
                (owner, attempt.on_input(*now, *input))
            }
            LogEvent::Outputs { owner, outputs } => {
                let Some(attempt) = self.0.get_mut(owner) else { return };
                (owner, outputs.iter().filter_map(|output| attempt.on_output(output)).collect())
            }
            _ => return,
        };
        let errors = errors.into_iter().map(|text| format!("{}: {text}", owner.short()));
        findings.problems.extend(errors);
    }
}

impl Attempt {
    fn new(config: Config, started_at: Timestamp) -> Self {
        let (replies, extensions) = (BTreeMap::new(), BTreeMap::new());
        Self {
            config,
            started_at,
            now: started_at,
            replies,
            max_confirmed: 0,
            extensions,
            state: AttemptState::Acquiring,
        }
    }

    /// The epoch and counter of each node whose latest reply is a vote.
    fn grants(&self) -> impl Iterator<Item = (u64, u64)> {
        self.replies.values().filter_map(|reply| match reply {
            Reply::Vote(vote) => Some((vote.epoch, vote.counter)),
            _ => None,
        })
    }

    /// Records an input. Returns an error for each output that was due before it and is missing.
    fn on_input(&mut self, now: Timestamp, input: Input) -> Vec<String> {
        let mut errors = Vec::new();
        let needed = self.config.quorum.needed();
        match self.state {
            // R7: an expiry is reported at the first clock read after it.
            AttemptState::Held(until) if self.now >= until => {
                errors
                    .push(format!("its holder was not told at {} that validity ended at {until}", self.now));
                self.state = AttemptState::Ended;
            }
            // A quorum has granted the key with different counters, so a confirm round must have started.
            AttemptState::Acquiring if self.grants().count() >= needed => {
                let largest = self.grants().map(|(_, counter)| counter).max().unwrap_or(0);
                if largest > self.max_confirmed {
                    errors.push(format!("nodes were not asked to rise to {largest}"));
                }
            }
            _ => {}
        }
        self.now = now;
        match input {
            // A confirmed key may be a rejoin's copy. It counts only after the node's grant in the same
            // epoch.
            Input::Reply { node, round: Round::Confirm, reply: Reply::Vote(vote) } if !matches!(self.replies.get(&node), Some(Reply::Vote(last)) if last.epoch == vote.epoch) =>
            {
                self.replies.remove(&node);
            }
            Input::Reply { node, round: Round::Grant | Round::Confirm, reply } => {
                self.replies.insert(node, reply);
            }
            Input::Reply { node, round: Round::Extend(round), reply } => {
                let epoch = match (reply, self.config.mode) {
                    (Reply::Held { epoch, .. }, Mode::Fenced) => Some(epoch.unwrap_or(0)),
                    (Reply::Extended, Mode::Classic) => Some(0),
                    _ => None,
                };
                if let Some((extension, epoch)) = self.extensions.get_mut(&round).zip(epoch) {
                    extension.accepted_by.entry(epoch).or_default().insert(node);
                }
            }
            Input::Release => self.state = AttemptState::Ended,
            _ => {}
        }
        errors
    }

    /// Records an output, and returns an error if it breaks a rule.
    fn on_output(&mut self, output: &Output) -> Option<String> {
        match *output {
            Output::Send {
                round: Round::Extend(round),
                operation: Operation::Renew { ttl, .. } | Operation::Extend { ttl, .. },
                ..
            } => {
                let extension = Extension { started_at: self.now, ttl, accepted_by: BTreeMap::new() };
                self.extensions.insert(round, extension);
                None
            }
            Output::Send { operation: Operation::Confirm { counter, .. }, .. } => {
                self.max_confirmed = self.max_confirmed.max(counter);
                None
            }
            Output::Event(Event::Acquired { token, valid_until }) => {
                self.state = AttemptState::Held(valid_until);
                self.check_grant(token, valid_until)
            }
            Output::Event(Event::Extended { round, valid_until }) => {
                let error = self.check_extension(round, valid_until);
                self.state = AttemptState::Held(valid_until);
                error
            }
            Output::Event(Event::Failed(_) | Event::Lost(_)) => {
                self.state = AttemptState::Ended;
                None
            }
            _ => None,
        }
    }

    /// R1, R3, R4 and R8: a quorum has voted for this token in one epoch, and validity remains.
    fn check_grant(&self, token: Option<FencingToken>, until: Timestamp) -> Option<String> {
        let mut votes: BTreeMap<(u64, u64), usize> = BTreeMap::new();
        let matches_token = |(_, counter): &(u64, u64)| token.is_none_or(|token| token.get() == *counter);
        self.grants().filter(matches_token).for_each(|vote| *votes.entry(vote).or_default() += 1);
        let max_votes = votes.values().max().copied().unwrap_or(0);
        if max_votes < self.config.quorum.needed() || token.is_some() != (self.config.mode == Mode::Fenced) {
            return Some(format!("won {token:?} although the nodes said {:?}", self.replies));
        }
        self.check_validity(until, self.started_at, self.config.ttl)
    }

    /// R11 and R15: a quorum of one epoch has accepted the extension while the lease was valid.
    fn check_extension(&self, round: u32, until: Timestamp) -> Option<String> {
        let AttemptState::Held(before) = self.state else {
            return Some("was extended although it was not held".to_owned());
        };
        let Some(extension) = self.extensions.get(&round) else {
            return Some(format!("extension {round} was never begun"));
        };
        if !extension.accepted_by.values().any(|nodes| self.config.quorum.is_reached_by(nodes.len())) {
            return Some(format!(
                "extension {round} counts although only {:?} agreed",
                extension.accepted_by
            ));
        }
        if self.now >= before {
            return Some(format!("extended at {}, after its end at {before}", self.now));
        }
        if until <= before { None } else { self.check_validity(until, extension.started_at, extension.ttl) }
    }

    /// Checks that `until` is in the future, and within the validity of a round that was sent at `sent_at`.
    fn check_validity(&self, until: Timestamp, sent_at: Timestamp, ttl: Ttl) -> Option<String> {
        let hold_limit = self.config.extend.map(|auto| self.started_at + auto.max_hold);
        let latest = valid_until(sent_at, ttl, self.config.drift);
        let latest = hold_limit.map_or(latest, |hold_limit| hold_limit.min(latest));
        let is_invalid = until > latest || self.now >= until;
        is_invalid.then(|| format!("valid until {until} at {}, and {latest} is the latest", self.now))
    }
}
