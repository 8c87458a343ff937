//! Drives a client's [`Session`], and queues its requests.

use redfence_proto::operation::Operation;
use redfence_proto::session::{Config, Event};
use redfence_proto::{
    FencingToken, Input, NodeId, NodeSet, Output, Owner, Reply, Round, Session, Timestamp, invariants,
};

use super::setup::{MAX_NODES, RecoveryModel, Subject, TTL};
use super::shared::Shared;
use super::state::State;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Attempt {
    session: Session<MAX_NODES>,
    /// The client's clock, which advances only to the session's timers.
    now: Timestamp,
    /// The requests that have not arrived, by node, and for each node in the order of sending.
    requests: Vec<(usize, Round, Operation)>,
    /// The largest token that had been won when the attempt began.
    before: Option<FencingToken>,
    /// A join was running when the attempt began, or when a node executed its grant.
    overlaps_join: bool,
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

    /// The timer that can fire now. Those that wait for keys to expire never do.
    pub(super) fn timer(&self, config: &Config) -> Option<Timestamp> {
        let horizon = Timestamp::ORIGIN + TTL.as_duration() / 2;
        self.session.poll_timeout(config).filter(|at| self.requests.is_empty() && *at < horizon)
    }

    /// Whether the attempt holds the lock, or has work left before its keys expire.
    pub(super) fn is_active(&self, config: &Config) -> bool {
        self.holds() || !self.requests.is_empty() || self.timer(config).is_some()
    }

    fn handle(&mut self, config: &Config, input: Input) -> Vec<Event> {
        let mut outputs = Vec::new();
        self.session.handle(config, self.now, input, &mut outputs);
        self.send(config, outputs)
    }

    /// Queues the requests, and returns the events.
    fn send(&mut self, config: &Config, outputs: Vec<Output>) -> Vec<Event> {
        let mut events = Vec::new();
        for output in outputs {
            match output {
                Output::Send { to, round, request } => {
                    let operation = self.session.operation(config, round, request);
                    self.requests.extend(to.iter().map(|node| (node.index(), round, operation)));
                }
                Output::Event(event) => events.push(event),
            }
        }
        self.requests.sort_by_key(|request| request.0);
        events
    }
}

impl State {
    pub(super) fn holds(&self, client: usize) -> bool {
        self.attempts[client].as_ref().is_some_and(|attempt| attempt.holds())
    }

    pub(super) fn acquire(&mut self, model: &RecoveryModel, client: usize, owner: Owner) {
        let (config, now, mut outputs) = (model.config(), Timestamp::ORIGIN, Vec::new());
        let session = Session::new(&config, owner, 0, now, &mut outputs);
        let before = self.tokens.into_iter().flatten().max();
        let overlaps_join = model.subject == Subject::Release && self.is_joining();
        let mut attempt = Attempt { session, now, requests: Vec::new(), before, overlaps_join };
        attempt.send(&config, outputs);
        self.attempts[client] = Some(Shared::new(attempt));
    }

    /// Runs an attempt whose requests arrive only at these nodes, and returns whether it has won.
    pub(super) fn acquire_at_once(
        &mut self,
        model: &RecoveryModel,
        client: usize,
        owner: Owner,
        nodes: NodeSet,
    ) -> bool {
        self.acquire(model, client, owner);
        while let Some(attempt) = &self.attempts[client]
            && let Some(node) = nodes.iter().find(|node| attempt.request(node.index()).is_some())
        {
            let is_reachable = model.server(client, node.index()).is_some();
            let delivery = if is_reachable { Delivery::Answered } else { Delivery::Refused };
            self.deliver(model, client, node.index(), delivery);
        }
        self.holds(client)
    }

    pub(super) fn deliver(&mut self, model: &RecoveryModel, client: usize, node: usize, delivery: Delivery) {
        let request = self.attempts[client].as_ref().and_then(|attempt| attempt.request(node));
        let Some((round, operation)) = request else { return };
        let reply = model.server(client, node).map_or(Reply::Refused, |server| {
            self.servers[server].change(|server| {
                server
                    .late
                    .extend(matches!(delivery, Delivery::Resent | Delivery::TimedOut).then_some(operation));
                match delivery {
                    Delivery::Answered | Delivery::Resent => server.perform(operation, model.mutants),
                    Delivery::TimedOut => Reply::Unknown,
                    Delivery::Refused => Reply::Refused,
                }
            })
        });
        if delivery == Delivery::Resent {
            self.drive(model, client, |_| Input::resent(NodeId::new(node)));
        }
        // The driver takes an epoch to be new for a fixed time. Here it is new for an attempt that overlaps a
        // join.
        let asks = self.attempts[client].as_ref().is_some_and(|attempt| {
            attempt.session.asks_for_new_epoch(&model.config()) && attempt.overlaps_join
        });
        if round == Round::Release && asks {
            self.drive(model, client, |_| Input::new_epoch(NodeId::new(node)));
        }
        let overlaps = round == Round::Grant && model.subject == Subject::Release && self.is_joining();
        self.drive(model, client, |attempt| {
            attempt.overlaps_join |= overlaps;
            attempt.requests.remove(attempt.requests.partition_point(|request| request.0 < node));
            Input::Reply { node: NodeId::new(node), round, reply }
        });
    }

    fn is_joining(&self) -> bool {
        self.joins.iter().any(Option::is_some)
    }

    pub(super) fn release(&mut self, model: &RecoveryModel, client: usize) {
        self.drive(model, client, |_| Input::Release);
    }

    pub(super) fn wake(&mut self, model: &RecoveryModel, client: usize) {
        self.drive(model, client, |attempt| {
            attempt.now = attempt.timer(&model.config()).map_or(attempt.now, |at| at.max(attempt.now));
            Input::Wake
        });
    }

    /// Ends an attempt, and deletes its keys on all servers.
    pub(super) fn expire(&mut self, client: usize) {
        let Some(attempt) = self.attempts[client].take() else { return };
        for server in &mut self.servers {
            if server.node.state.lock.is_some_and(|(owner, _)| owner == attempt.session.owner()) {
                server.change(|server| server.node.state.expire());
            }
        }
    }

    /// Passes one input to a session, and acts on its events.
    fn drive(&mut self, model: &RecoveryModel, client: usize, input: impl FnOnce(&mut Attempt) -> Input) {
        let Some(attempt) = &mut self.attempts[client] else { return };
        let before = attempt.before;
        let events = attempt.change(|attempt| {
            let input = input(attempt);
            attempt.handle(&model.config(), input)
        });
        for event in events {
            match event {
                Event::Acquired { token: Some(token), .. } => {
                    let is_issued = self.tokens.contains(&Some(token));
                    self.misordered |= invariants::token_order(token, is_issued, before).is_err();
                    self.tokens[client] = Some(token);
                }
                Event::Failed(_) if model.subject == Subject::Safety => self.expire(client),
                Event::Lost(_) => self.release(model, client),
                _ => {}
            }
        }
        self.attempts[client].take_if(|attempt| attempt.session.is_done() && attempt.requests.is_empty());
    }
}
