//! Whole executions: the shipped sessions, rejoins and reference nodes, with messages in any order,
//! late, lost or executed twice, and with drifting clocks.
//!
//! Servers restart with their data, with an old dump or with nothing. The schedule grants what the
//! rules assume: a server is greeted before anything else is asked of it, no claim is executed twice,
//! and a run hears one response to each command.

use std::collections::BTreeMap;

use fastrand::Rng;
use redfence_proof::rules::Rules;
use redfence_proto::mutant::{Mutant, Mutants};
use redfence_proto::node::{NodeState, execute_mutated};
use redfence_proto::operation::Operation;
use redfence_proto::rejoin::{Command, Lineage, Response, Server};
use redfence_proto::{Input, Quorum, Reply, Request, Ttl};

use crate::clients::{ATTEMPTS, Client};
use crate::joins::{Joiner, RUNS};
use crate::lists::{Addresses, List};
use crate::mirror::{ASSUMPTION, Mirror, owner};
use crate::trace::{Asker, Deed, Fact, Work};

pub(crate) struct System<'r> {
    /// The token rules, which follow each fact at once and veto the loss of all counters. With them,
    /// keys are also evicted. Without them, the trace is for the exclusion rules.
    pub(crate) tokens: Option<Mirror<'r>>,
    pub(crate) trace: Vec<Fact>,
    pub(crate) dice: Rng,
    pub(crate) mutants: Mutants,
    pub(crate) quorum: Quorum,
    /// The state of each host.
    pub(crate) nodes: Vec<Server>,
    /// The lineage that each host has recorded.
    lineages: BTreeMap<usize, Option<Lineage>>,
    /// The hosts that new clients should use.
    pub(crate) list: List,
    /// `None` if each node has one host.
    pub(crate) addresses: Option<Addresses>,
    /// Some clients use a node's other host.
    pub(crate) lists_differ: bool,
    /// Probes report a wall clock, with arbitrary values.
    pub(crate) has_clocks: bool,
    /// Older states, with which a node may come back.
    dumps: Vec<(usize, Server)>,
    /// An operator vouches that restarts lose nothing.
    pub(crate) trusted: bool,
    /// Every client rejoins nodes at once, even if another already does.
    pub(crate) rivals: bool,
    /// Entries in a page.
    page: usize,
    /// One message in so many is held up for long.
    slowness: u8,
    pub(crate) clients: Vec<Client>,
    pub(crate) joiners: Vec<Joiner>,
    pub(crate) wire: Vec<Message>,
    /// Messages that are held up.
    parked: Vec<Message>,
}

#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) from: Asker,
    pub(crate) node: usize,
    pub(crate) content: Content,
    /// What a command asks the node to record, or what the node had recorded when it responded.
    pub(crate) lineage: Option<Lineage>,
}

impl Message {
    pub(crate) fn new(from: Asker, node: usize, content: Content) -> Self {
        Self { from, node, content, lineage: None }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Content {
    Operation(Operation),
    Reply(Reply),
    Command(Command),
    Response(Response),
}

/// What becomes of a request.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Fate {
    Answered,
    /// The sender gives up. The request may arrive later.
    Late,
    /// It is executed, and the answer is lost.
    Unheard,
    /// It is executed again later.
    Twice,
}

impl<'r> System<'r> {
    /// New nodes.
    pub(crate) fn new(tokens: Option<&'r Rules>, mutants: Mutants, nodes: usize, seed: u64) -> Self {
        let (quorum, mut dice) = (Quorum::of(nodes), Rng::with_seed(seed));
        Self {
            tokens: tokens.map(|rules| Mirror::new(rules, quorum, ATTEMPTS, RUNS)),
            trace: Vec::new(),
            trusted: dice.u8(..12) == 0,
            rivals: dice.u8(..3) == 0,
            page: dice.usize(1..4),
            slowness: [4, 12, 60][dice.usize(..3)],
            dice,
            mutants,
            quorum,
            nodes: vec![Server::default(); nodes],
            lineages: BTreeMap::new(),
            list: (0..nodes).collect(),
            addresses: None,
            lists_differ: false,
            has_clocks: false,
            dumps: Vec::new(),
            clients: Vec::new(),
            joiners: Vec::new(),
            wire: Vec::new(),
            parked: Vec::new(),
        }
    }

    /// So many things happen, in most executions after a first bootstrap.
    pub(crate) fn run(&mut self, happenings: usize) -> Result<(), String> {
        if self.dice.u8(..8) > 0 {
            self.join_at_once()?;
        }
        (0..happenings).try_for_each(|_| self.happen())
    }

    fn happen(&mut self) -> Result<(), String> {
        let node = self.dice.usize(..self.nodes.len());
        match self.dice.u16(..1_000) {
            0..20 => self.begin_if_one_more_may(),
            20..35 => self.act_by_owner(),
            35..53 => self.tell_a_client(Input::Wake),
            53..55 => self.tell_a_client(Input::raise_ttl()),
            55..59 => self.tell_a_client(Input::Release),
            59..75 => {
                let ttl = self.any_ttl();
                self.tell_a_client(Input::Extend { ttl })
            }
            75..115 => self.join_if_called_for(),
            115..130 => self.wake_a_joiner(),
            130..132 => {
                self.a_joiner_dies();
                Ok(())
            }
            132..148 | 185..191 if self.skips_a_fault() => Ok(()),
            132..136 => self.restart(node),
            136..141 => self.wipe(node),
            141..146 => self.return_with_a_dump(),
            146..148 => self.power_cut(),
            148..165 => {
                self.dumps.push((node, self.nodes[node].clone()));
                Ok(())
            }
            165..185 => self.any_tick(),
            185..195 if self.tokens.is_some() => self.key_ends(node),
            195..203 if self.tokens.is_some() => self.neighbour(node),
            185..191 if self.addresses.is_some() => self.move_node(self.position(node).index()),
            203..230 if !self.parked.is_empty() => {
                let message = self.parked.swap_remove(self.dice.usize(..self.parked.len()));
                self.deliver(message, Fate::Answered)
            }
            _ => self.deliver_any(),
        }
    }

    fn deliver_any(&mut self) -> Result<(), String> {
        if self.wire.is_empty() {
            return Ok(());
        }
        // Mostly one of those that have waited for long.
        let last = self.dice.usize(..self.wire.len());
        let message = self.wire.remove(self.dice.usize(..=last));
        // A run sends many messages and waits for each, so it would rarely end.
        let is_run = matches!(message.from, Asker::Join(_));
        if self.dice.u8(..self.slowness * if is_run { 4 } else { 1 }) == 0 {
            self.parked.push(message);
            return Ok(());
        }
        let fate = match self.dice.u8(..if is_run { 100 } else { 30 }) {
            0 => Fate::Late,
            1 => Fate::Unheard,
            2 => Fate::Twice,
            _ => Fate::Answered,
        };
        self.deliver(message, fate)
    }

    pub(crate) fn record(&mut self, fact: Fact) -> Result<(), String> {
        if let Some(tokens) = &mut self.tokens {
            tokens.observe(&fact)?;
        }
        self.trace.push(fact);
        Ok(())
    }

    /// Records the fact unless it would lose all counters; says which.
    fn record_if_assumed(&mut self, fact: Fact) -> Result<bool, String> {
        match self.record(fact) {
            Err(rule) if rule.ends_with(ASSUMPTION) => Ok(false),
            other => other.map(|()| true),
        }
    }

    fn any_tick(&mut self) -> Result<(), String> {
        let most = match self.dice.u8(..40) {
            0 => 100_000,
            1..12 => 100 * self.dice.u64(1..12),
            _ => self.dice.u64(1..50),
        };
        self.tick(most)
    }

    /// Most clocks run at the limit of what the rules allow: the nodes' fast, and the clients' slow.
    fn tick(&mut self, most: u64) -> Result<(), String> {
        let mut dice = self.dice.fork();
        let mut slack = || if dice.u8(..8) == 0 { dice.u64(..=most / 8) } else { 0 };
        self.nodes.iter_mut().for_each(|node| node.advance(most - slack()));
        let clients: Vec<_> = self.clients.iter().map(|_| (most * 99).div_ceil(100) + slack()).collect();
        self.clients.iter_mut().zip(&clients).for_each(|(client, millis)| client.now += millis);
        self.record(Fact::Ticks { most, clients, after: self.nodes.clone() })
    }

    pub(crate) fn key_ends(&mut self, node: usize) -> Result<(), String> {
        self.nodes[node].state.expire();
        self.record(Fact::Evicts { node })
    }

    /// The server starts again and has all its data, which nobody can know.
    pub(crate) fn restart(&mut self, node: usize) -> Result<(), String> {
        self.comes_back(node, self.nodes[node].clone(), true).map(drop)
    }

    pub(crate) fn wipe(&mut self, node: usize) -> Result<(), String> {
        self.returns_with(node, Server::default()).map(drop)
    }

    /// All servers start again, and some or all have lost their data.
    fn power_cut(&mut self) -> Result<(), String> {
        // With copied servers, nothing is proved once a quorum has lost its data.
        let losses = self.dice.u8(..=if self.addresses.is_some() { 1 } else { 3 });
        (0..self.nodes.len()).try_for_each(|node| {
            if self.dice.u8(..3) < losses { self.wipe(node) } else { self.restart(node) }
        })
    }

    /// The server starts again with older data, as from a snapshot or as a replica that was behind.
    fn return_with_a_dump(&mut self) -> Result<(), String> {
        if self.dumps.is_empty() || self.trusted {
            return Ok(());
        }
        let (node, dump) = self.dumps[self.dice.usize(..self.dumps.len())].clone();
        self.returns_with(node, dump).map(drop)
    }

    /// Says whether the assumption about losses allows it.
    pub(crate) fn returns_with(&mut self, node: usize, dump: Server) -> Result<bool, String> {
        self.comes_back(node, dump, false)
    }

    fn comes_back(&mut self, node: usize, mut after: Server, is_intact: bool) -> Result<bool, String> {
        after.state.restarted = true;
        let allowed = self.record_if_assumed(Fact::Returns { node, is_intact, after: after.clone() })?;
        if allowed {
            self.nodes[node] = after;
        }
        Ok(allowed)
    }

    /// Another resource is granted at the node, of the same slot or of another.
    fn neighbour(&mut self, node: usize) -> Result<(), String> {
        let own = self.nodes[node].state;
        if own.restarted || own.record.epoch.is_none() {
            return Ok(());
        }
        let same_slot = self.dice.bool();
        let number_there = if same_slot { own.number } else { own.record.high.unwrap_or(0) };
        let mut other = NodeState { lock: None, number: number_there, ..own };
        let request = Request::Acquire { owner: owner(ATTEMPTS), ttl: Ttl::MIN, hint: self.dice.u64(..9) };
        let _ = execute_mutated(&mut other, request, self.mutants);
        let own = &mut self.nodes[node].state;
        own.record = other.record;
        own.number = if same_slot { other.number } else { own.number };
        self.record(Fact::Counts { node, after: self.nodes[node].clone() })
    }

    /// Delivers these messages, and what follows of their kind.
    pub(crate) fn deliver_all(&mut self, are_these: impl Fn(&Message) -> bool) -> Result<(), String> {
        while let Some(place) = self.wire.iter().position(&are_these) {
            let message = self.wire.remove(place);
            self.deliver(message, Fate::Answered)?;
        }
        Ok(())
    }

    pub(crate) fn deliver(&mut self, message: Message, fate: Fate) -> Result<(), String> {
        let Message { from, node, ref content, ref lineage } = message;
        let silence = match (from, content) {
            (Asker::Client(client, round), &Content::Reply(reply)) => {
                return self.hear(client, Input::Reply { node: self.position(node), round, reply });
            }
            (Asker::Join(run), Content::Response(response)) => {
                return self.tell_joiner(run, self.position(node), response.clone(), lineage.clone());
            }
            (_, Content::Reply(_) | Content::Response(_)) => return Ok(()),
            (_, Content::Operation(_)) => Content::Reply(Reply::Unknown),
            (_, Content::Command(_)) => Content::Response(Response::Failed),
        };
        // A session knows which request a reply belongs to. A run hears one response to each.
        let unheard = if matches!(from, Asker::Join(_)) { Asker::Nobody } else { from };
        let node = self.route(node);
        let before = self.nodes[node].state.record.epoch;
        let answer = match fate {
            Fate::Late => None,
            Fate::Unheard => self.execute(node, unheard, content)?.and(None),
            Fate::Answered | Fate::Twice => self.execute(node, from, content)?,
        };
        if self.nodes[node].state.record.epoch.is_some_and(|epoch| before != Some(epoch)) {
            self.lineages.insert(node, lineage.clone());
        }
        if let (Fate::Twice, Asker::Client(client, round)) = (fate, from)
            && round.sets_key()
        {
            self.hear(client, Input::resent(self.position(node)))?;
        }
        let is_claim =
            matches!(content, Content::Command(Command::Join { request: Request::Claim { .. }, .. }));
        if fate == Fate::Late || (fate == Fate::Twice && !is_claim) {
            self.parked.push(Message { from: unheard, ..message });
        }
        let lineage = self.lineages.get(&node).cloned().flatten();
        self.wire.push(Message { from, node, content: answer.unwrap_or(silence), lineage });
        Ok(())
    }

    /// Executes a request at a node. One that would take the last counters away is lost.
    fn execute(&mut self, node: usize, from: Asker, request: &Content) -> Result<Option<Content>, String> {
        // A restarted server has no connections. Whoever connects greets it first.
        let greets =
            matches!(request, Content::Operation(_)) && self.mutants != Mutants::only(Mutant::UngreetedVotes);
        if self.nodes[node].state.restarted && greets {
            self.execute(node, Asker::Nobody, &Content::Command(Command::Probe))?;
        }
        let mut after = self.nodes[node].clone();
        let (work, answer) = match *request {
            Content::Operation(operation) => {
                let reply = after.perform(operation, self.mutants);
                (Work::Operation(operation, reply), Content::Reply(reply.unwrap_or(Reply::Refused)))
            }
            Content::Command(ref command) => {
                let mut response = after.execute(command, self.page, self.mutants);
                if let (Response::Probed(probe), true) = (&mut response, self.has_clocks) {
                    probe.time = self.dice.u64(1 << 50..1 << 51);
                }
                (Work::Command(command.clone(), response.clone()), Content::Response(response))
            }
            Content::Reply(_) | Content::Response(_) => return Ok(None),
        };
        let done = self.record_if_assumed(Fact::Does(Deed { node, from, work, after: after.clone() }));
        let before = &self.nodes[node];
        if !done.map_err(|rule| format!("{rule}\n  node {node}: {before:?}\n  {request:?}\n  {after:?}"))? {
            return Ok(None);
        }
        self.nodes[node] = after;
        Ok(Some(answer))
    }
}
