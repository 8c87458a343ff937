//! Whole executions of the production sessions and rejoins with the node specification. Messages are
//! reordered, delayed, lost or executed twice, and clocks drift.
//!
//! Servers restart with their data, an old dump or no data. The schedule meets the rules' assumptions: a
//! handshake precedes all other requests to a server, no claim is executed twice, and a join receives one
//! response per command.

use fastrand::Rng;
use redfence_proof::rules::Rules;
use redfence_proto::mutant::{Mutant, Mutants};
use redfence_proto::node::NodeState;
use redfence_proto::redlock::{Input, Operation, Reply};
use redfence_proto::rejoin::{Command, Lineage, Response, Server};
use redfence_proto::{Quorum, Request, Ttl};

use crate::clients::{Client, MAX_ATTEMPTS};
use crate::joins::{Joiner, MAX_JOINS};
use crate::lists::{Addresses, HostList};
use crate::token_rules::{ASSUMPTION, TokenRules, owner};
use crate::trace::{Exchange, ExecutedRequest, Sender, TraceEvent};

pub(crate) struct System<'r> {
    /// If set, each event is checked against the token rules as it occurs, keys may be evicted, and
    /// events that would lose all counters are skipped. If `None`, the trace is replayed against
    /// other rules afterwards.
    pub(crate) token_rules: Option<TokenRules<'r>>,
    pub(crate) trace: Vec<TraceEvent>,
    pub(crate) rng: Rng,
    pub(crate) mutants: Mutants,
    pub(crate) quorum: Quorum,
    /// The state of each host.
    pub(crate) nodes: Vec<Server>,
    /// The hosts that new clients should use.
    pub(crate) list: HostList,
    /// `None` if each node has one host.
    pub(crate) addresses: Option<Addresses>,
    /// Some clients use a node's other host.
    pub(crate) lists_differ: bool,
    /// Probes report a wall clock, with arbitrary values.
    pub(crate) has_clocks: bool,
    /// Earlier states from which a node may restart.
    dumps: Vec<(usize, Server)>,
    /// An operator vouches that restarts lose nothing.
    pub(crate) trusts_restarts: bool,
    /// Every client rejoins nodes at once, even if another already does.
    pub(crate) concurrent_joins: bool,
    /// Entries in a page.
    page_size: usize,
    /// On average, one in this many messages gets a long delay.
    delay_one_in: u8,
    pub(crate) clients: Vec<Client>,
    pub(crate) joiners: Vec<Joiner>,
    pub(crate) in_flight: Vec<Message>,
    delayed: Vec<Message>,
}

#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) from: Sender,
    pub(crate) node: usize,
    pub(crate) payload: Payload,
    /// The lineage that a command writes, or that the node had when it responded.
    pub(crate) lineage: Option<Lineage>,
}

impl Message {
    pub(crate) fn new(from: Sender, node: usize, payload: Payload) -> Self {
        Self { from, node, payload, lineage: None }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Payload {
    Operation(Operation),
    Reply(Reply),
    Command(Command),
    Response(Response),
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Delivery {
    Normal,
    /// The sender gives up. The request may arrive later.
    Late,
    /// The request is executed, but its reply is lost.
    ReplyLost,
    /// The request is executed, and again later.
    Duplicated,
}

impl<'r> System<'r> {
    /// Creates a system whose nodes are not bootstrapped.
    pub(crate) fn new(token_rules: Option<&'r Rules>, mutants: Mutants, nodes: usize, seed: u64) -> Self {
        let quorum = Quorum::of(nodes);
        let mut rng = Rng::with_seed(seed);
        Self {
            token_rules: token_rules.map(|rules| TokenRules::new(rules, quorum, MAX_ATTEMPTS, MAX_JOINS)),
            trace: Vec::new(),
            trusts_restarts: rng.u8(..12) == 0,
            concurrent_joins: rng.u8(..3) == 0,
            page_size: rng.usize(1..4),
            delay_one_in: [4, 12, 60][rng.usize(..3)],
            rng,
            mutants,
            quorum,
            nodes: vec![Server::default(); nodes],
            list: (0..nodes).collect(),
            addresses: None,
            lists_differ: false,
            has_clocks: false,
            dumps: Vec::new(),
            clients: Vec::new(),
            joiners: Vec::new(),
            in_flight: Vec::new(),
            delayed: Vec::new(),
        }
    }

    /// Takes this many random steps, in most executions after a bootstrap.
    pub(crate) fn run(&mut self, steps: usize) -> Result<(), String> {
        if self.rng.u8(..8) > 0 {
            self.run_whole_join()?;
        }
        (0..steps).try_for_each(|_| self.random_step())
    }

    fn random_step(&mut self) -> Result<(), String> {
        let node = self.rng.usize(..self.nodes.len());
        match self.rng.u16(..1_000) {
            0..20 => self.maybe_begin_attempt(),
            20..35 => self.start_round_by_owner(),
            35..51 => self.input_to_random_client(Input::Wake),
            51 => self.input_to_random_client(Input::ReleaseUnderWay(true)),
            52 => self.input_to_random_client(Input::ReleaseUnderWay(false)),
            53..55 => self.input_to_random_client(Input::RaiseTtl),
            55..59 => self.input_to_random_client(Input::Release),
            59..75 => {
                let ttl = self.random_ttl();
                self.input_to_random_client(Input::Extend { ttl })
            }
            75..115 => self.maybe_join(),
            115..130 => self.wake_a_joiner(),
            130..132 => {
                self.crash_a_joiner();
                Ok(())
            }
            132..148 | 185..191 if self.skips_a_fault() => Ok(()),
            132..136 => self.restart(node),
            136..141 => self.wipe(node),
            141..146 => self.restart_from_random_dump(),
            146..148 => self.power_cut(),
            148..165 => {
                self.dumps.push((node, self.nodes[node].clone()));
                Ok(())
            }
            165..185 => self.random_tick(),
            185..195 if self.token_rules.is_some() => self.evict_key(node),
            195..203 if self.token_rules.is_some() => self.grant_other_lock(node),
            185..191 if self.addresses.is_some() => self.move_node(self.position(node).index()),
            203..230 if !self.delayed.is_empty() => {
                let message = self.delayed.swap_remove(self.rng.usize(..self.delayed.len()));
                self.deliver(message, Delivery::Normal)
            }
            _ => self.deliver_any(),
        }
    }

    fn deliver_any(&mut self) -> Result<(), String> {
        if self.in_flight.is_empty() {
            return Ok(());
        }
        // Prefer the older messages.
        let last = self.rng.usize(..self.in_flight.len());
        let message = self.in_flight.remove(self.rng.usize(..=last));
        // Inject fewer faults into joins, which await many replies and would otherwise rarely finish.
        let is_run = matches!(message.from, Sender::Join(_));
        if self.rng.u8(..self.delay_one_in * if is_run { 4 } else { 1 }) == 0 {
            self.delayed.push(message);
            return Ok(());
        }
        let delivery = match self.rng.u8(..if is_run { 100 } else { 30 }) {
            0 => Delivery::Late,
            1 => Delivery::ReplyLost,
            2 => Delivery::Duplicated,
            _ => Delivery::Normal,
        };
        self.deliver(message, delivery)
    }

    pub(crate) fn record(&mut self, trace_event: TraceEvent) -> Result<(), String> {
        if let Some(token_rules) = &mut self.token_rules {
            token_rules.observe(&trace_event)?;
        }
        self.trace.push(trace_event);
        Ok(())
    }

    /// Records the event unless it would lose all counters. Returns whether it was recorded.
    fn record_if_allowed(&mut self, trace_event: TraceEvent) -> Result<bool, String> {
        match self.record(trace_event) {
            Err(rule) if rule.ends_with(ASSUMPTION) => Ok(false),
            other => other.map(|()| true),
        }
    }

    fn random_tick(&mut self) -> Result<(), String> {
        let max_millis = match self.rng.u8(..40) {
            0 => 100_000,
            1..12 => 100 * self.rng.u64(1..12),
            _ => self.rng.u64(1..50),
        };
        self.tick(max_millis)
    }

    /// Advances all clocks. Most drift as far as the rules allow: nodes run fast, and clients slow.
    fn tick(&mut self, max_millis: u64) -> Result<(), String> {
        let mut rng = self.rng.fork();
        let mut slack = || if rng.u8(..8) == 0 { rng.u64(..=max_millis / 8) } else { 0 };
        self.nodes.iter_mut().for_each(|node| node.advance(max_millis - slack()));
        let clients: Vec<_> =
            self.clients.iter().map(|_| (max_millis * 84).div_ceil(100) + slack()).collect();
        self.clients.iter_mut().zip(&clients).for_each(|(client, millis)| client.now += millis);
        self.record(TraceEvent::TimePassed { max_millis, clients, after: self.nodes.clone() })
    }

    pub(crate) fn evict_key(&mut self, node: usize) -> Result<(), String> {
        self.nodes[node].state.expire();
        self.record(TraceEvent::KeyEvicted { node })
    }

    /// Restarts a server with all its data. Clients cannot know that nothing was lost.
    pub(crate) fn restart(&mut self, node: usize) -> Result<(), String> {
        self.restart_as(node, self.nodes[node].clone(), true).map(drop)
    }

    pub(crate) fn wipe(&mut self, node: usize) -> Result<(), String> {
        self.restart_from(node, Server::default()).map(drop)
    }

    /// Restarts all servers. Any number of them may lose their data.
    fn power_cut(&mut self) -> Result<(), String> {
        // With copied servers, lose data less often, because nothing is proved once a quorum has lost it.
        let losses = self.rng.u8(..=if self.addresses.is_some() { 1 } else { 3 });
        (0..self.nodes.len())
            .try_for_each(|node| if self.rng.u8(..3) < losses { self.wipe(node) } else { self.restart(node) })
    }

    /// Restarts a server with older data, as from a snapshot or a lagging replica.
    fn restart_from_random_dump(&mut self) -> Result<(), String> {
        if self.dumps.is_empty() || self.trusts_restarts {
            return Ok(());
        }
        let (node, dump) = self.dumps[self.rng.usize(..self.dumps.len())].clone();
        self.restart_from(node, dump).map(drop)
    }

    /// Restarts a server from this dump. Returns false if the assumption about data loss forbids that.
    pub(crate) fn restart_from(&mut self, node: usize, dump: Server) -> Result<bool, String> {
        self.restart_as(node, dump, false)
    }

    fn restart_as(&mut self, node: usize, mut after: Server, is_intact: bool) -> Result<bool, String> {
        after.state.restarted = true;
        let allowed =
            self.record_if_allowed(TraceEvent::Restarted { node, is_intact, after: after.clone() })?;
        if allowed {
            self.nodes[node] = after;
        }
        Ok(allowed)
    }

    /// Grants another lock at the node, in the same hash slot or a different one.
    fn grant_other_lock(&mut self, node: usize) -> Result<(), String> {
        let own = self.nodes[node].state;
        if own.restarted || own.record.epoch.is_none() {
            return Ok(());
        }
        let same_slot = self.rng.bool();
        let other_counter = if same_slot { own.counter } else { own.record.high.unwrap_or(0) };
        let mut other = Server::new(NodeState { lock: None, counter: other_counter, ..own });
        let grant = Operation::Acquire { owner: owner(MAX_ATTEMPTS), ttl: Ttl::MIN, hint: self.rng.u64(..9) };
        let _ = other.apply(grant, self.mutants);
        let own = &mut self.nodes[node].state;
        own.record = other.state.record;
        own.counter = if same_slot { other.state.counter } else { own.counter };
        self.record(TraceEvent::CountersRaised { node, after: self.nodes[node].clone() })
    }

    /// Delivers all matching messages, including those that these deliveries cause.
    pub(crate) fn deliver_all(&mut self, filter: impl Fn(&Message) -> bool) -> Result<(), String> {
        while let Some(position) = self.in_flight.iter().position(&filter) {
            let message = self.in_flight.remove(position);
            self.deliver(message, Delivery::Normal)?;
        }
        Ok(())
    }

    pub(crate) fn deliver(&mut self, message: Message, delivery: Delivery) -> Result<(), String> {
        let Message { from, node, ref payload, ref lineage } = message;
        let timeout_reply = match (from, payload) {
            (Sender::Client(client, round), &Payload::Reply(reply)) => {
                return self.handle_input(client, Input::Reply { node: self.position(node), round, reply });
            }
            (Sender::Join(run), Payload::Response(response)) => {
                return self.deliver_to_joiner(run, self.position(node), response.clone(), lineage.clone());
            }
            (_, Payload::Reply(_) | Payload::Response(_)) => return Ok(()),
            (_, Payload::Operation(_)) => Payload::Reply(Reply::Unknown),
            (_, Payload::Command(_)) => Payload::Response(Response::Failed),
        };
        // A session can match a late reply to its request, but a join must get only one response per command.
        let late_sender = if matches!(from, Sender::Join(_)) { Sender::Nobody } else { from };
        let node = self.route(node);
        let response_content = match delivery {
            Delivery::Late => None,
            Delivery::ReplyLost => self.execute(node, late_sender, payload, lineage.as_ref())?.and(None),
            Delivery::Normal | Delivery::Duplicated => self.execute(node, from, payload, lineage.as_ref())?,
        };
        if let Delivery::Duplicated = delivery
            && let Sender::Client(client, round) = from
            && round.sets_key()
        {
            self.handle_input(client, Input::Resent(self.position(node)))?;
        }
        let is_claim =
            matches!(payload, Payload::Command(Command::Join { request: Request::Claim { .. }, .. }));
        if delivery == Delivery::Late || (delivery == Delivery::Duplicated && !is_claim) {
            self.delayed.push(Message { from: late_sender, ..message });
        }
        let lineage = self.nodes[node].lineage().cloned();
        self.in_flight.push(Message {
            from,
            node,
            payload: response_content.unwrap_or(timeout_reply),
            lineage,
        });
        Ok(())
    }

    /// Executes a request at a node, or drops it if it would destroy the last counters.
    fn execute(
        &mut self,
        node: usize,
        from: Sender,
        request: &Payload,
        lineage: Option<&Lineage>,
    ) -> Result<Option<Payload>, String> {
        // A restarted server has no connections, and each new one starts with a handshake.
        let needs_handshake =
            matches!(request, Payload::Operation(_)) && self.mutants != Mutants::only(Mutant::UngreetedVotes);
        if self.nodes[node].state.restarted && needs_handshake {
            self.execute(node, Sender::Nobody, &Payload::Command(Command::Probe), None)?;
        }
        let mut after = self.nodes[node].clone();
        let (exchange, response_content) = match *request {
            Payload::Operation(operation) => {
                let reply = after.apply(operation, self.mutants);
                (Exchange::Operation(operation, reply), Payload::Reply(reply.unwrap_or(Reply::Refused)))
            }
            Payload::Command(ref command) => {
                let mut response =
                    after.execute_with_lineage(command, lineage.cloned(), self.page_size, self.mutants);
                if self.has_clocks
                    && let Response::Probed(probe) = &mut response
                {
                    probe.time = self.rng.u64(1 << 50..1 << 51);
                }
                (Exchange::Command(command.clone(), response.clone()), Payload::Response(response))
            }
            Payload::Reply(_) | Payload::Response(_) => return Ok(None),
        };
        let done = self.record_if_allowed(TraceEvent::Executed(ExecutedRequest {
            node,
            from,
            exchange,
            after: after.clone(),
        }));
        let before = &self.nodes[node];
        if !done.map_err(|rule| format!("{rule}\n  node {node}: {before:?}\n  {request:?}\n  {after:?}"))? {
            return Ok(None);
        }
        self.nodes[node] = after;
        Ok(Some(response_content))
    }
}
