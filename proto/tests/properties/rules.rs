//! A host that checks the rules which every session must follow, whatever its inputs.

use std::time::Duration;

use redfence_proto::redlock::{Config, Event, Input, Mode, Operation, Output, Reply, Session};
use redfence_proto::{FencingToken, NodeId, NodeSet, Owner, Round, Timestamp, Ttl, Vote};

use super::naive::in_one_epoch;

/// A session, with the history of its inputs and outputs.
pub(crate) struct Monitor {
    pub config: Config,
    pub session: Session,
    pub start: Timestamp,
    pub inputs: Vec<(Timestamp, Input)>,
    pub outputs: Vec<(Timestamp, Output)>,
}

impl Monitor {
    pub(crate) fn start(config: Config, owner: Owner, hint: u64, start: Timestamp) -> Self {
        let mut outputs = Vec::new();
        let session = Session::new(&config, owner, hint, start, &mut outputs);
        let outputs = outputs.into_iter().map(|output| (start, output)).collect();
        Self { config, session, start, inputs: Vec::new(), outputs }
    }

    /// Passes one input, and checks and returns the outputs.
    pub(crate) fn handle(&mut self, now: Timestamp, input: Input) -> Vec<Output> {
        let mut outputs = Vec::new();
        let was_done = self.session.is_done();
        self.session.handle(&self.config, now, input, &mut outputs);
        self.inputs.push((now, input));
        for &output in &outputs {
            self.check(now, output);
            self.outputs.push((now, output));
        }
        if let Some((_, until)) = self.session.held() {
            assert!(now < until, "at {now} it is still valid until {until}");
            let bound = self.config.extend.map(|auto| self.start + auto.max_hold);
            assert!(bound.is_none_or(|bound| until <= bound), "{until} is after the longest hold");
        }
        if self.session.is_done() && !was_done {
            self.check_end(now);
        }
        outputs
    }

    /// Fires the timer, if one is set, and returns the outputs.
    pub(crate) fn wake(&mut self, no_earlier: Timestamp) -> Option<Vec<Output>> {
        let at = self.session.poll_timeout(&self.config)?.max(no_earlier);
        let outputs = self.handle(at, Input::Wake);
        if let Some(next) = self.session.poll_timeout(&self.config) {
            assert!(next > at, "woken at {at}, it asks to be woken at {next}");
        }
        Some(outputs)
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        let event = |(_, output): &(Timestamp, Output)| match output {
            Output::Event(event) => Some(*event),
            _ => None,
        };
        self.outputs.iter().filter_map(event).collect()
    }

    fn sent(&self) -> impl Iterator<Item = (Timestamp, NodeSet, Round, Operation)> {
        self.outputs.iter().filter_map(|(at, output)| match *output {
            Output::Send { to, round, operation } => Some((*at, to, round, operation)),
            _ => None,
        })
    }

    fn all(&self) -> NodeSet {
        NodeSet::first(self.config.quorum.nodes())
    }

    /// Whether the release was sent to every node that has not definitely refused the grant.
    fn released_everywhere(&self) -> bool {
        let mut refused = NodeSet::EMPTY;
        for (_, input) in &self.inputs {
            match *input {
                // A reply to a release says nothing of a grant.
                Input::Reply { round: Round::Release, .. } => {}
                Input::Reply { node, reply: Reply::Vote(_) | Reply::Held { .. }, .. } => {
                    refused.remove(node);
                }
                Input::Reply { node, round: Round::Grant | Round::Restore(_), reply } => {
                    let _ = reply != Reply::Unknown && refused.insert(node);
                }
                _ => {}
            }
        }
        let releases = self.sent().filter(|(_, _, round, _)| *round == Round::Release);
        let asked = releases.fold(NodeSet::EMPTY, |all, (_, to, ..)| all.union(to));
        self.all().without(refused).without(asked).is_empty()
    }

    /// Checks that the session ends only after every key is deleted or has expired, or after its last retry.
    fn check_end(&self, now: Timestamp) {
        let releases: Vec<Timestamp> =
            self.sent().filter(|(_, _, round, _)| *round == Round::Release).map(|(at, ..)| at).collect();
        let Some(&released) = releases.first() else { return };
        let late = |(at, input): &(Timestamp, Input)| {
            let Input::Reply { round, reply: Reply::Vote(_) | Reply::Held { .. }, .. } = input else {
                return false;
            };
            *at >= released && *round != Round::Release
        };
        // The tests in `cluster` cover keys that are set after the release.
        if releases.len() >= usize::from(self.config.release_rounds) || self.inputs.iter().any(late) {
            return;
        }
        let ttl_of = |operation| match operation {
            Operation::Acquire { ttl, .. } | Operation::AcquireClassic { ttl, .. } => Some(ttl),
            Operation::Restore { ttl, .. } | Operation::Renew { ttl, .. } | Operation::Extend { ttl, .. } => {
                Some(ttl)
            }
            _ => None,
        };
        let ends =
            self.sent().filter_map(|(at, _, _, operation)| Some(at + ttl_of(operation)?.as_duration()));
        if ends.max().is_some_and(|end| now >= end) {
            return;
        }
        for node in self.all().iter() {
            let has_reply = |test: &dyn Fn(Round, Reply) -> bool| {
                let fits = |(_, input): &(Timestamp, Input)| matches!(*input, Input::Reply { node: from, round, reply } if from == node && test(round, reply));
                self.inputs.iter().any(fits)
            };
            let gone = has_reply(&|round, reply| {
                round == Round::Release && matches!(reply, Reply::Released | Reply::Ended { .. })
            });
            // A grant can still follow a `NotMine`, unless the node has replied to the grant itself.
            let denied = has_reply(&|round, reply| round == Round::Release && reply == Reply::NotMine);
            let set = has_reply(&|_, reply| {
                matches!(
                    reply,
                    Reply::Vote(_)
                        | Reply::Held { .. }
                        | Reply::Ended { .. }
                        | Reply::Extended
                        | Reply::Released
                )
            });
            let refused = has_reply(&|round, reply| {
                matches!(round, Round::Grant | Round::Restore(_)) && reply != Reply::Unknown
            });
            let restored =
                self.sent().any(|(_, to, round, _)| matches!(round, Round::Restore(_)) && to.contains(node));
            assert!(
                gone || restored || (set && denied) || (refused && !set),
                "it ends at {now} and may leave a key at {node}: {:?}",
                self.inputs
            );
        }
    }

    /// Checks a new output against the earlier ones in `self.outputs`.
    fn check(&self, now: Timestamp, output: Output) {
        let events = self.events();
        let before = |test: fn(&Event) -> bool| events.iter().filter(|event| test(event)).count();
        match output {
            Output::Send { to, round, operation } => self.check_request(now, to, round, operation),
            Output::Event(Event::Acquired { token, valid_until }) => {
                assert_eq!(before(|_| true), 0, "the first thing that happens");
                self.check_win(now, token.map(FencingToken::get), valid_until);
            }
            Output::Event(Event::Failed(_)) => {
                assert_eq!(before(|_| true), 0, "the first thing that happens");
                assert!(self.released_everywhere(), "a failure that leaves keys behind");
            }
            Output::Event(Event::Extended { round, valid_until }) => self.check_extension(round, valid_until),
            Output::Event(Event::NotExtended { round, .. }) => {
                let same = |event: &Event| matches!(event, Event::NotExtended { round: r, .. } | Event::Extended { round: r, .. } if *r == round);
                assert!(!events.iter().any(same), "extension {round} ends twice");
            }
            Output::Event(Event::Lost(_)) => {
                assert_eq!(before(|event| matches!(event, Event::Acquired { .. })), 1);
                assert_eq!(before(|event| matches!(event, Event::Lost(_) | Event::Released(_))), 0);
            }
            Output::Event(Event::Released(_)) => {
                assert_eq!(before(|event| matches!(event, Event::Acquired { .. })), 1);
                assert_eq!(before(|event| matches!(event, Event::Released(_))), 0);
                assert!(self.released_everywhere(), "a release that leaves keys behind");
            }
        }
    }

    fn check_request(&self, now: Timestamp, to: NodeSet, round: Round, operation: Operation) {
        assert!(!to.is_empty() && to.without(self.all()).is_empty(), "sent to {to}");
        let releasing = self.sent().any(|(_, _, round, _)| round == Round::Release);
        let held = self.events().iter().any(|event| matches!(event, Event::Acquired { .. }));
        match (round, operation) {
            (Round::Release, Operation::Release { .. } | Operation::End { .. }) => {}
            (Round::Confirm, Operation::Confirm { counter, .. }) => {
                assert!(!releasing && !held, "a confirm after the verdict");
                let has_counter = |(_, input): &(Timestamp, Input)| matches!(*input, Input::Reply { reply: Reply::Vote(vote), .. } if vote.counter == counter);
                assert!(self.inputs.iter().any(has_counter), "no node has told {counter}");
            }
            (Round::Extend(_), Operation::Renew { .. } | Operation::Extend { .. }) => {
                assert!(!releasing && held, "an extension of what is not held");
            }
            (Round::Restore(_), Operation::Restore { .. }) => {
                assert!(!releasing && held, "a key set again for what is not held");
                self.check_restoration(now, to, round, operation);
            }
            _ => panic!("{operation} sent as {round}"),
        }
    }

    /// A key is set again only after a round has won, where it is missing, and for no longer than the others.
    fn check_restoration(&self, now: Timestamp, to: NodeSet, round: Round, operation: Operation) {
        let (Round::Restore(number), Operation::Restore { ttl, .. }) = (round, operation) else { return };
        assert_eq!(self.config.mode, Mode::Fenced);
        assert!(self.session.held().is_some(), "{round} of a lost lease");
        if number == 0 {
            assert!(to.intersection(self.session.nodes_that_had_key()).is_empty(), "{to} granted the key");
            assert!(
                now + ttl.as_duration()
                    <= self.start + self.config.ttl.as_duration() + Ttl::MIN.as_duration()
            );
            return;
        }
        let won = |event: &Event| matches!(*event, Event::Extended { round, .. } if round == number);
        assert!(self.events().iter().any(won), "{round} before its extension has won");
        let replies = self.extension_replies(number);
        assert!(to.iter().all(|node| replies.contains(&(node, Reply::NotMine))), "{to} denied no key");
    }

    /// The nodes' replies to an extension.
    fn extension_replies(&self, number: u32) -> Vec<(NodeId, Reply)> {
        let answer = |(_, input): &(Timestamp, Input)| match *input {
            Input::Reply { node, round, reply } if round == Round::Extend(number) => Some((node, reply)),
            _ => None,
        };
        self.inputs.iter().filter_map(answer).filter(|(node, _)| self.all().contains(*node)).collect()
    }

    fn check_win(&self, now: Timestamp, token: Option<u64>, valid_until: Timestamp) {
        assert!(now < valid_until, "won with no validity left");
        assert!(valid_until <= self.latest_end(self.start, self.config.ttl));
        assert_eq!(token.is_some(), self.config.mode == Mode::Fenced);
        // A quorum of the nodes' latest votes must be equal, and their counter must be the token.
        let mut latest_replies: [Option<Vote>; 16] = [None; 16];
        for (_, input) in &self.inputs {
            if let Input::Reply { node, round: Round::Grant | Round::Confirm, reply } = *input {
                latest_replies[node.index()] = if let Reply::Vote(vote) = reply { Some(vote) } else { None };
            }
        }
        let latest_replies = &latest_replies[..self.config.quorum.nodes()];
        let agree = |vote: &Vote| latest_replies.iter().flatten().filter(|latest| *latest == vote).count();
        let wins = |vote: &&Vote| {
            agree(vote) > latest_replies.len() / 2 && token.is_none_or(|token| token == vote.counter)
        };
        assert!(
            latest_replies.iter().flatten().any(|vote| wins(&vote)),
            "{token:?} won with {latest_replies:?}"
        );
    }

    fn check_extension(&self, round: u32, valid_until: Timestamp) {
        let asked = self.sent().find(|(_, _, sent, _)| *sent == Round::Extend(round));
        let Some((start, _, _, Operation::Renew { ttl, .. } | Operation::Extend { ttl, .. })) = asked else {
            panic!("extension {round} was never asked for")
        };
        let replies = self.extension_replies(round);
        assert!(in_one_epoch(&replies) >= self.config.quorum.needed(), "extended with {replies:?}");
        let promised = self.events().iter().rev().find_map(|event| match *event {
            Event::Acquired { valid_until, .. } | Event::Extended { valid_until, .. } => Some(valid_until),
            _ => None,
        });
        let promised = promised.expect("extended before it was acquired");
        assert!(valid_until >= promised, "an extension that takes back");
        assert!(valid_until <= promised.max(self.latest_end(start, ttl)), "more than the keys can live");
    }

    /// Start + TTL - drift, with 100 ns of tolerance for floating-point rounding.
    fn latest_end(&self, start: Timestamp, ttl: Ttl) -> Timestamp {
        let share = ttl.as_duration().as_secs_f64() * f64::from(self.config.drift.rate_ppm) / 1e6;
        let drift = self.config.drift.fixed + Duration::from_secs_f64(share);
        start + (ttl.as_duration() + Duration::from_nanos(100)).saturating_sub(drift)
    }
}
