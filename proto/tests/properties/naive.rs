//! A naive session, which recomputes every decision from the whole list of inputs.
//!
//! It is independent of the real one: it keeps no other state, computes times in plain microseconds, and uses
//! only the protocol crate's data types.

use std::collections::{BTreeMap, BTreeSet};

use redfence_proto::redlock::{AcquireFailure, Config, Event, ExtendFailure, Input, LostReason, Mode, Reply};
use redfence_proto::{FencingToken, NodeId, Round, Timestamp, Ttl, Vote};

pub(crate) struct NaiveSession<'a> {
    pub config: &'a Config,
    pub start: Timestamp,
    pub inputs: &'a [(Timestamp, Input)],
}

/// The result of a list of inputs. It omits the outcomes of releases, which `rules` checks.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Summary {
    pub events: Vec<Event>,
    /// The counters of the confirm rounds.
    pub confirms: Vec<u64>,
    /// The token and the end of validity, if it is held at the end of the list.
    pub held: Option<(Option<FencingToken>, Timestamp)>,
}

enum AttemptOutcome {
    Won(Vote),
    Failed(AcquireFailure),
}

impl NaiveSession<'_> {
    pub(crate) fn summary(&self) -> Summary {
        let end = (0..self.inputs.len()).find_map(|k| self.end_at(k).map(|end| (k, end)));
        let confirms = self.confirms(end.as_ref().map_or(self.inputs.len(), |(k, _)| *k));
        match end {
            None => Summary { confirms, ..Summary::default() },
            Some((_, AttemptOutcome::Failed(reason))) => {
                Summary { confirms, events: vec![Event::Failed(reason)], held: None }
            }
            Some((k, AttemptOutcome::Won(vote))) => {
                let token =
                    (self.config.mode == Mode::Fenced).then_some(FencingToken::from_wire(vote.counter));
                let valid_until = self.validity_end(self.start, self.config.ttl);
                let events = vec![Event::Acquired { token, valid_until }];
                let (more, held) = self.held_events(k + 1, valid_until);
                Summary {
                    confirms,
                    events: events.into_iter().chain(more).collect(),
                    held: held.map(|until| (token, until)),
                }
            }
        }
    }

    fn needed(&self) -> usize {
        self.config.quorum.nodes() / 2 + 1
    }

    fn spare(&self) -> usize {
        self.config.quorum.nodes() - self.needed()
    }

    fn is_node(&self, node: NodeId) -> bool {
        node.index() < self.config.quorum.nodes()
    }

    /// `start + ttl - drift`, and not before `start`.
    fn validity_end(&self, start: Timestamp, ttl: Ttl) -> Timestamp {
        let ttl = i128::from(ttl.as_millis()) * 1_000;
        let drift = (ttl * i128::from(self.config.drift.rate_ppm) + 999_999) / 1_000_000
            + i128::try_from(self.config.drift.fixed.as_micros()).unwrap_or(i128::MAX);
        let span = u64::try_from((ttl - drift).max(0)).unwrap_or(u64::MAX);
        Timestamp::from_micros(start.as_micros() + span)
    }

    fn timed_out(&self, start: Timestamp, now: Timestamp) -> bool {
        u128::from(now.as_micros()) >= u128::from(start.as_micros()) + self.config.node_timeout.as_micros()
    }

    /// Each node's latest reply to a grant or a confirm, among the first `k + 1` inputs.
    fn latest_replies(&self, k: usize) -> Vec<Reply> {
        let mut latest_replies = BTreeMap::new();
        for (_, input) in &self.inputs[..=k] {
            let Input::Reply { node, round: round @ (Round::Grant | Round::Confirm), reply } = *input else {
                continue;
            };
            // A confirm only repeats a grant of the same epoch.
            let latest = match (round, reply, latest_replies.get(&node)) {
                (Round::Confirm, Reply::Vote(new), Some(Reply::Vote(old))) if new.epoch == old.epoch => reply,
                (Round::Confirm, Reply::Vote(_), _) => Reply::Refused,
                _ => reply,
            };
            latest_replies.insert(node, latest);
        }
        latest_replies.into_iter().filter(|(node, _)| self.is_node(*node)).map(|(_, latest)| latest).collect()
    }

    fn latest_votes(&self, k: usize) -> Vec<Vote> {
        let vote = |latest: Reply| if let Reply::Vote(vote) = latest { Some(vote) } else { None };
        self.latest_replies(k).into_iter().filter_map(vote).collect()
    }

    fn agreed(&self, k: usize) -> Option<Vote> {
        let latest_votes = self.latest_votes(k);
        let votes = |vote: Vote| latest_votes.iter().filter(|other| **other == vote).count();
        latest_votes.iter().copied().find(|vote| votes(*vote) >= self.needed())
    }

    /// Whether input `k` can decide the attempt.
    fn can_decide(&self, k: usize) -> bool {
        match self.inputs[k].1 {
            Input::Wake => true,
            Input::Reply { node, round, .. } => {
                !self.is_node(node) || matches!(round, Round::Grant | Round::Confirm)
            }
            _ => false,
        }
    }

    fn end_at(&self, k: usize) -> Option<AttemptOutcome> {
        let (now, input) = self.inputs[k];
        if input == Input::Release {
            return Some(AttemptOutcome::Failed(AcquireFailure::GivenUp));
        }
        if !self.can_decide(k) {
            return None;
        }
        let too_late = now >= self.validity_end(self.start, self.config.ttl);
        if let Some(vote) = self.agreed(k) {
            let late = AttemptOutcome::Failed(AcquireFailure::ValidityExhausted);
            if !too_late && self.has_met_a_tombstone(k) {
                return Some(AttemptOutcome::Failed(AcquireFailure::Contended));
            }
            return Some(if too_late { late } else { AttemptOutcome::Won(vote) });
        }
        let latest_replies = self.latest_replies(k);
        let refused: Vec<_> =
            latest_replies.iter().filter(|latest| !matches!(latest, Reply::Vote(_))).collect();
        if refused.len() > self.spare() {
            let held_by_another =
                |latest: &&&Reply| matches!(latest, Reply::Taken { .. } | Reply::NotMine | Reply::Tombstone);
            let failed = refused.len() - refused.iter().filter(held_by_another).count();
            let hopeless = failed > self.spare();
            let reason = if hopeless { AcquireFailure::NoQuorum } else { AcquireFailure::Contended };
            return Some(AttemptOutcome::Failed(reason));
        }
        let latest_votes = self.latest_votes(k);
        let against =
            |epoch| latest_replies.len() - latest_votes.iter().filter(|vote| vote.epoch == epoch).count();
        if !latest_votes.is_empty() && latest_votes.iter().all(|vote| against(vote.epoch) > self.spare()) {
            return Some(AttemptOutcome::Failed(AcquireFailure::NoQuorum));
        }
        if too_late {
            return Some(AttemptOutcome::Failed(AcquireFailure::ValidityExhausted));
        }
        self.timed_out(self.start, now).then_some(AttemptOutcome::Failed(AcquireFailure::NoQuorum))
    }

    /// The counters of the confirm rounds before input `end`.
    fn confirms(&self, end: usize) -> Vec<u64> {
        let mut sent = Vec::new();
        for k in (0..end).filter(|&k| self.can_decide(k)) {
            let latest_votes = self.latest_votes(k);
            let largest = latest_votes.iter().map(|vote| vote.counter).max().unwrap_or(0);
            if latest_votes.len() >= self.needed()
                && sent.iter().all(|&before| before < largest)
                && largest > 0
            {
                sent.push(largest);
            }
        }
        sent
    }

    /// The events of a lease that is held from input `from` on, and its end of validity if it is still held.
    fn held_events(&self, from: usize, promised: Timestamp) -> (Vec<Event>, Option<Timestamp>) {
        let mut events = Vec::new();
        let mut until = promised;
        let mut rounds: Vec<(usize, Timestamp, Ttl)> = Vec::new();
        for k in from..self.inputs.len() {
            let (now, input) = self.inputs[k];
            let round = u32::try_from(rounds.len()).unwrap_or(u32::MAX);
            let open = round > 0 && !ended(&events, round);
            let not_extended = |reason| Event::NotExtended { round, reason };
            if input == Input::Release {
                events.extend(open.then(|| not_extended(ExtendFailure::Released)));
                return (events, None);
            }
            if now >= until {
                events.extend(open.then(|| not_extended(ExtendFailure::Lost)));
                events.push(Event::Lost(LostReason::Expired));
                return (events, None);
            }
            let mut is_new_round = false;
            if let Input::Extend { ttl } = input {
                events.extend(open.then(|| not_extended(ExtendFailure::Superseded)));
                rounds.push((k, now, ttl));
                is_new_round = true;
            }
            if self.has_met_a_tombstone(k) {
                let round = round + u32::from(is_new_round);
                let reason = ExtendFailure::Lost;
                events.extend((open || is_new_round).then_some(Event::NotExtended { round, reason }));
                events.push(Event::Lost(LostReason::QuorumGone));
                return (events, None);
            }
            let Some(&(first, start, ttl)) = rounds.last().filter(|_| !is_new_round) else { continue };
            let replies = self.extension_replies(first..k + 1, round);
            let nodes = |test: fn(&Reply) -> bool| {
                replies
                    .iter()
                    .filter(|(_, reply)| test(reply))
                    .map(|(node, _)| node)
                    .collect::<BTreeSet<_>>()
                    .len()
            };
            let denied =
                nodes(|reply| matches!(reply, Reply::NotMine | Reply::Taken { .. } | Reply::Tombstone));
            let silent = self.config.quorum.nodes() - nodes(|_| true);
            let has_won = |count| (0..=count).any(|count| in_one_epoch(&replies[..count]) >= self.needed());
            if has_won(replies.len()) && !has_won(self.extension_replies(first..k, round).len()) {
                until = until.max(self.validity_end(start, ttl));
                events.push(Event::Extended { round, valid_until: until });
            } else if open && denied > self.spare() {
                events.push(not_extended(ExtendFailure::Lost));
            } else if open && (in_one_epoch(&replies) + silent < self.needed() || self.timed_out(start, now))
            {
                events.push(not_extended(ExtendFailure::NoQuorum));
            }
            if denied > self.spare() {
                events.push(Event::Lost(LostReason::QuorumGone));
                return (events, None);
            }
        }
        (events, Some(until))
    }

    /// Whether one of the first `k + 1` inputs reports a tombstone of this owner.
    fn has_met_a_tombstone(&self, k: usize) -> bool {
        let reports = |(_, input): &(Timestamp, Input)| match *input {
            Input::Reply { node, reply: Reply::Tombstone, .. } => self.is_node(node),
            _ => false,
        };
        self.config.mode == Mode::Fenced && self.inputs[..=k].iter().any(reports)
    }

    /// The replies to an extension, in their order.
    fn extension_replies(&self, inputs: std::ops::Range<usize>, round: u32) -> Vec<(NodeId, Reply)> {
        let fits = |(_, input): &(Timestamp, Input)| match *input {
            Input::Reply { node, round: Round::Extend(r), reply } if r == round && self.is_node(node) => {
                Some((node, reply))
            }
            _ => None,
        };
        self.inputs[inputs].iter().filter_map(fits).collect()
    }
}

/// The most nodes whose latest positive replies name one epoch.
pub(crate) fn in_one_epoch(replies: &[(NodeId, Reply)]) -> usize {
    let epoch = |&(node, reply): &(NodeId, Reply)| match reply {
        Reply::Held { epoch, .. } => Some((node, epoch)),
        Reply::Extended => Some((node, None)),
        _ => None,
    };
    let latest: BTreeMap<_, _> = replies.iter().filter_map(epoch).collect();
    latest.values().map(|one| latest.values().filter(|other| *other == one).count()).max().unwrap_or(0)
}

fn ended(events: &[Event], which: u32) -> bool {
    events.iter().any(|event| {
        matches!(event, Event::Extended { round, .. } | Event::NotExtended { round, .. } if *round == which)
    })
}
