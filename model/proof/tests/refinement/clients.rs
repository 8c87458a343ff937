//! The sessions of a whole execution: holders, and rounds by owner value.

use std::time::Duration;

use redfence_proto::redlock::{AutoExtend, Config, Event, Input, Output, Session};
use redfence_proto::values::Ending;
use redfence_proto::{Owner, Timestamp, Ttl};

use crate::attempts::config;
use crate::lists::HostList;
use crate::system::{Message, Payload, System};
use crate::token_rules::owner;
use crate::trace::{Role, Sender, TraceEvent};

/// The maximum number of acquisitions in one execution.
pub(crate) const MAX_ATTEMPTS: usize = 8;

pub(crate) struct Client {
    pub(crate) session: Session<5>,
    config: Config,
    role: Role,
    list: HostList,
    /// The client's clock, in milliseconds.
    pub(crate) now: u64,
    pub(crate) token: Option<u64>,
}

impl System<'_> {
    pub(crate) fn random_ttl(&mut self) -> Ttl {
        Ttl::from_millis([300, 1_000, 3_000][self.rng.usize(..3)]).expect("a TTL")
    }

    /// How many sessions believe that they hold the lock.
    pub(crate) fn holders(&self) -> usize {
        self.clients.iter().filter(|client| client.session.held().is_some()).count()
    }

    fn attempts(&self) -> usize {
        self.clients.iter().filter(|client| client.role == Role::Holder).count()
    }

    /// Starts an attempt unless the limit is reached. It is usually skipped while no quorum could grant it.
    pub(crate) fn maybe_begin_attempt(&mut self) -> Result<(), String> {
        let free = self.list.iter().map(|host| &self.nodes[*host]).filter(|node| {
            node.state.record.epoch.is_some() && node.state.lock.is_none() && node.quarantine == 0
        });
        if self.attempts() == MAX_ATTEMPTS
            || (!self.quorum.is_reached_by(free.count()) && self.rng.u8(..4) > 0)
        {
            return Ok(());
        }
        let known = self.clients.iter().map(|one| one.session.max_counter() + 1).max().unwrap_or(0);
        let hint = [0, known, self.rng.u64(..9)][self.rng.usize(..3)];
        let ttl = self.random_ttl();
        self.begin(ttl, hint).map(drop)
    }

    /// Starts an acquisition, and returns its client's index.
    pub(crate) fn begin(&mut self, ttl: Ttl, hint: u64) -> Result<usize, String> {
        self.start(Role::Holder, owner(self.attempts()), ttl, hint)
    }

    /// Starts an extension, check, release or break of the owner whose key a random node has.
    pub(crate) fn start_round_by_owner(&mut self) -> Result<(), String> {
        let Some((owner, _)) = self.nodes[self.rng.usize(..self.nodes.len())].state.lock else {
            return Ok(());
        };
        let role = [Role::Renew, Role::Renew, Role::Check, Role::End][self.rng.usize(..4)];
        // The conflict value is not a lease. It can only be broken.
        if owner == Owner::CONFLICT && role != Role::End {
            return Ok(());
        }
        let ttl = self.random_ttl();
        self.start(role, owner, ttl, 0).map(drop)
    }

    fn start(&mut self, role: Role, owner: Owner, ttl: Ttl, hint: u64) -> Result<usize, String> {
        let auto = AutoExtend { interval: ttl.as_duration() / 3, max_hold: Duration::from_secs(6) };
        let extend = self.rng.bool().then_some(auto);
        let node_timeout = Duration::from_millis(200);
        let config = Config { ttl, extend, node_timeout, ..config(self.quorum, self.mutants) };
        let ending = if self.rng.bool() { Ending::Released } else { Ending::Broken };
        let now = Timestamp::ORIGIN;
        let mut out = Vec::new();
        let session = match role {
            Role::Holder => Session::new(&config, owner, hint, now, &mut out),
            Role::Renew => Session::renew(&config, owner, now, &mut out),
            Role::Check => Session::check(&config, owner, now, &mut out),
            Role::End => Session::end(&config, owner, ending, now, &mut out),
        };
        let client = self.clients.len();
        let list = self.random_list();
        self.clients.push(Client { session, config, role, list, now: 0, token: None });
        self.record(TraceEvent::SessionStarted { role, owner })?;
        self.outputs(client, out)?;
        Ok(client)
    }

    pub(crate) fn input_to_random_client(&mut self, input: Input) -> Result<(), String> {
        let active = (0..self.clients.len()).filter(|client| !self.clients[*client].session.is_done());
        let active: Vec<_> = active.collect();
        self.rng.choice(active).map_or(Ok(()), |client| self.handle_input(client, input))
    }

    pub(crate) fn handle_input(&mut self, client: usize, input: Input) -> Result<(), String> {
        let mut out = Vec::new();
        let Client { session, config, now, .. } = &mut self.clients[client];
        session.handle(config, Timestamp::from_millis(*now), input, &mut out);
        self.outputs(client, out)
    }

    fn outputs(&mut self, client: usize, out: Vec<Output>) -> Result<(), String> {
        for output in out {
            let Client { list, now, token, .. } = &mut self.clients[client];
            let trace_event = match output {
                Output::Send { to, round, operation } => {
                    let from = Sender::Client(client, round);
                    let payload = Payload::Operation(operation);
                    let message = |node| Message::new(from, node, payload.clone());
                    self.in_flight.extend(to.iter().map(|node| message(list[node.index()])));
                    TraceEvent::Sent { client, round, operation }
                }
                Output::Event(event) => {
                    if let Event::Acquired { token: won, .. } = event {
                        *token = won.map(|won| won.get());
                    }
                    TraceEvent::Reported { client, event, now: Timestamp::from_millis(*now) }
                }
            };
            self.record(trace_event)?;
        }
        Ok(())
    }
}
