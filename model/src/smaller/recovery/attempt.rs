//! Drives a client's [`Session`], and queues its requests.

use redfence_proto::redlock::{Config, Event, Input, Operation, Output, Session};
use redfence_proto::{FencingToken, Round, Timestamp};

use super::setup::{MAX_NODES, TTL};

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Attempt {
    pub(super) session: Session<MAX_NODES>,
    /// The client's clock, which advances only to the session's timers.
    pub(super) now: Timestamp,
    /// The requests that have not arrived, by node, and for each node in the order of sending.
    pub(super) requests: Vec<(usize, Round, Operation)>,
    /// The largest token that had been won when the attempt began.
    pub(super) max_earlier_token: Option<FencingToken>,
    /// A join was running when the attempt began, or when a node executed its grant.
    pub(super) overlaps_join: bool,
}

/// The outcome of sending a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delivery {
    /// The server executes it, and the client receives the reply.
    Answered,
    /// The request is resent, and the second copy is answered. The first can still arrive.
    Resent,
    /// The client stops waiting. The request can still arrive.
    TimedOut,
    /// The client cannot connect.
    Refused,
}

impl Attempt {
    pub(super) fn holds(&self) -> bool {
        self.session.held().is_some()
    }

    /// The next request to a node.
    pub(super) fn request(&self, node: usize) -> Option<(Round, Operation)> {
        self.requests
            .iter()
            .find(|request| request.0 == node)
            .map(|&(_, round, operation)| (round, operation))
    }

    /// The deadline of the session's timer, if it may fire now. Timers that wait for keys to expire never
    /// fire.
    pub(super) fn timer(&self, config: &Config) -> Option<Timestamp> {
        let horizon = Timestamp::ORIGIN + TTL.as_duration() / 2;
        self.session.poll_timeout(config).filter(|at| self.requests.is_empty() && *at < horizon)
    }

    /// Whether the attempt holds the lock, or has work left before its keys expire.
    pub(super) fn is_active(&self, config: &Config) -> bool {
        self.holds() || !self.requests.is_empty() || self.timer(config).is_some()
    }

    pub(super) fn handle(&mut self, config: &Config, input: Input) -> Vec<Event> {
        let mut outputs = Vec::new();
        self.session.handle(config, self.now, input, &mut outputs);
        self.send(outputs)
    }

    /// Queues the requests, and returns the events.
    pub(super) fn send(&mut self, outputs: Vec<Output>) -> Vec<Event> {
        let mut events = Vec::new();
        for output in outputs {
            match output {
                Output::Send { to, round, operation } => {
                    self.requests.extend(to.iter().map(|node| (node.index(), round, operation)));
                }
                Output::Event(event) => events.push(event),
            }
        }
        self.requests.sort_by_key(|request| request.0);
        events
    }
}
