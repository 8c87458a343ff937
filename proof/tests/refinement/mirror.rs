//! What the shipped code does, as steps of `rules/version-2.rules`.

use std::collections::BTreeMap;

use redfence_proof::rules::Rules;
use redfence_proof::world::World;
use redfence_proto::message::Record;
use redfence_proto::node::NodeState;
use redfence_proto::operation::Operation;
use redfence_proto::rejoin::{Command, Kind, Response};
use redfence_proto::session::Event;
use redfence_proto::{Owner, Quorum, Reply, Request, Stand};

use crate::attempts::has_won;
use crate::trace::{Asker, Deed, Fact, Role, Work};

/// The conflict value is the key of an attempt that has begun and asks for nothing.
const CONFLICT: i64 = -1;

/// The one assumption of the description about losses, by its name there.
pub(crate) const ASSUMPTION: &str = "not-all-lost";

/// A state of the description beside one of the code.
pub(crate) struct Mirror<'r> {
    pub(crate) world: World<'r>,
    /// The runs of joins by their epochs: the description knows an epoch by its run.
    pub(crate) runs: BTreeMap<u64, i64>,
    /// How often each step was taken.
    pub(crate) taken: BTreeMap<&'static str, u64>,
    /// How often a run has raised a node into the epoch of another.
    pub(crate) catch_ups: u64,
    quorum: Quorum,
    /// Each client's owner value, and the largest token that was won before it began.
    clients: Vec<(Owner, u64)>,
    pub(crate) wins: Vec<u64>,
}

impl<'r> Mirror<'r> {
    pub(crate) fn new(rules: &'r Rules, quorum: Quorum, attempts: usize, runs: usize) -> Self {
        let mut world =
            World::new(rules, &[("Node", quorum.nodes()), ("Attempt", attempts), ("Epoch", runs)]);
        for node in (0..quorum.nodes()).map(index) {
            world.set("empty", &[node], 1);
        }
        world.set("begun", &[CONFLICT], 1);
        Self {
            world,
            runs: BTreeMap::new(),
            taken: BTreeMap::new(),
            catch_ups: 0,
            quorum,
            clients: Vec::new(),
            wins: Vec::new(),
        }
    }

    /// Takes the steps that the fact means. An error that ends with [`ASSUMPTION`] has changed nothing.
    pub(crate) fn observe(&mut self, fact: &Fact) -> Result<(), String> {
        match *fact {
            Fact::Begins { role, owner } => {
                self.clients.push((owner, self.wins.iter().copied().max().unwrap_or(0)));
                if role == Role::Holder { self.step("begin", &[("A", attempt(owner))]) } else { Ok(()) }
            }
            Fact::Reports { client, event: Event::Acquired { token, .. }, .. } => {
                self.won(client, token.ok_or("won without a token")?.get())
            }
            Fact::Sends { .. } | Fact::Reports { .. } => Ok(()),
            Fact::Draws(ref settings) => {
                let is_new = self.runs.insert(settings.plan.epoch, index(self.runs.len())).is_none();
                ensure(is_new, || "an epoch was drawn twice".into())
            }
            Fact::Closes { run, is_bootstrap } => self
                .step(if is_bootstrap { "claims-of-all-done" } else { "claims-done" }, &[("R", index(run))]),
            Fact::Does(ref deed) => self.follow(deed),
            Fact::Returns { node, is_intact: false, ref after } => {
                self.returns("wipe", index(node), &after.state)
            }
            Fact::Returns { node, is_intact: true, ref after } => {
                let is_trusted = after.state.record.terms.is_some_and(|terms| terms.trusts_restarts);
                if is_trusted { Ok(()) } else { self.returns("distrust", index(node), &after.state) }
            }
            Fact::Ticks { ref after, .. } => (0..)
                .zip(after)
                .filter(|(_, node)| node.state.lock.is_none())
                .try_for_each(|(n, _)| self.step("end", &[("N", n)])),
            Fact::Evicts { node } => self.step("end", &[("N", index(node))]),
            Fact::Counts { node, ref after } => {
                let (own, high) = (number(after.state.number), after.state.record.high.map_or(0, number));
                self.step("neighbour", &[("N", index(node)), ("V", own), ("H", high)])
            }
        }
    }

    /// A win is what the description calls one, and what it claims of wins is true.
    fn won(&mut self, client: usize, token: u64) -> Result<(), String> {
        let (owner, before) = self.clients[client];
        let won =
            has_won(&self.world, self.quorum, attempt(owner) as usize, token, self.runs.values().copied())?;
        ensure(won, || {
            format!("client {client} believes that it has won {token}, which no quorum has told it")
        })?;
        ensure(!self.wins.contains(&token), || format!("T1: {token} was won before"))?;
        ensure(token > before, || format!("T2: {token} after {before}"))?;
        self.wins.push(token);
        Ok(())
    }

    pub(crate) fn step(&mut self, name: &'static str, parameters: &[(&str, i64)]) -> Result<(), String> {
        self.world.step(name, parameters)?;
        *self.taken.entry(name).or_default() += 1;
        Ok(())
    }

    /// The node is in this state, whatever it was in before.
    pub(crate) fn stand_beside(&mut self, node: usize, state: &NodeState) {
        let n = index(node);
        let Record { epoch, joining, high, .. } = voting(state);
        let run = |epoch: Option<u64>| epoch.map_or(0, |epoch| self.runs[&epoch]);
        let values = [
            ("empty", i64::from(epoch.is_none())),
            ("epoch", run(epoch)),
            ("joining", i64::from(joining.is_some())),
            ("claim", run(joining)),
            ("number", number(state.number)),
            ("high", number(high.unwrap_or(0))),
            ("locked", i64::from(state.lock.is_some())),
            ("key", state.lock.map_or(0, |(owner, _)| attempt(owner))),
        ];
        values.into_iter().for_each(|(function, value)| self.world.set(function, &[n], value));
    }

    /// The run whose epoch this is.
    pub(crate) fn run(&self, epoch: u64) -> Result<i64, String> {
        self.runs.get(&epoch).copied().ok_or_else(|| format!("epoch {epoch} is of no run"))
    }

    /// The node comes back with this state and notices before it answers: `wipe` or `distrust`.
    fn returns(&mut self, step: &'static str, n: i64, state: &NodeState) -> Result<(), String> {
        let [locked, key] = key(state);
        let numbers = [("V", number(state.number)), ("H", number(state.record.high.unwrap_or(0)))];
        self.step(step, &[("N", n), locked, key, numbers[0], numbers[1]])
    }

    /// Takes the step that this answer means, or finds that there is none.
    pub(crate) fn follow(&mut self, deed: &Deed) -> Result<(), String> {
        let (n, after) = (index(deed.node), &deed.after.state);
        match deed.work {
            Work::Operation(operation, Ok(reply)) => self.performs(n, operation, reply, after)?,
            Work::Command(ref command, Response::Probed(ref probe)) => {
                let request = if let Command::Join { request, .. } = *command { Some(request) } else { None };
                let before = self.world.value("epoch", &[n]);
                request.map_or(Ok(()), |request| self.joins(n, request, probe.record, after))?;
                if let Asker::Join(run) = deed.from {
                    self.catch_ups +=
                        u64::from(![before, index(run)].contains(&self.world.value("epoch", &[n])));
                    self.hears(index(run), n, request, probe.record)?;
                }
            }
            Work::Command(Command::Write { ref entries, .. }, Response::Written)
                if entries.iter().any(|entry| matches!(entry.kind, Kind::Lease(_))) =>
            {
                let [locked, key] = key(after);
                self.step("copy", &[("N", n), locked, key])?;
            }
            _ => {}
        }
        self.compare(deed.node, after)
    }

    fn performs(
        &mut self,
        n: i64,
        operation: Operation,
        reply: Reply,
        after: &NodeState,
    ) -> Result<(), String> {
        let high = after.record.high.map_or(0, number);
        match (operation, reply) {
            (
                Operation::Request(Request::Acquire { owner, .. }) | Operation::Restore { owner, .. },
                Reply::Mine(stand),
            ) => {
                self.tells_its_epoch(n, stand)?;
                let told = number(stand.number);
                self.step("grant", &[("A", attempt(owner)), ("N", n), ("V", told), ("H", high)])?;
            }
            (Operation::Request(Request::Confirm { owner, number: asked }), Reply::Mine(stand)) => {
                self.tells_its_epoch(n, stand)?;
                // Where it is asked for far more than it knows, it goes only so far, and says it.
                let asked = number(asked.min(stand.number));
                self.step("confirm", &[("A", attempt(owner)), ("N", n), ("V", asked), ("H", high)])?;
                let kept = self.world.value("number", &[n]);
                ensure(kept == number(stand.number), || format!("tells {} and keeps {kept}", stand.number))?;
            }
            // The description lets anybody end a key and has no extension. Here both need the owner
            // (R5).
            (Operation::Renew { owner, .. }, Reply::Mine(_)) => self.signed(n, owner)?,
            (
                Operation::Request(Request::Release { owner }) | Operation::End { owner, .. },
                Reply::Released | Reply::Mine(Stand { number: 1.., .. }),
            ) => {
                // The exclusion rules check which owners a conflict value stands for.
                self.signed(n, owner).or_else(|_| self.signed(n, Owner::CONFLICT))?;
                self.step("end", &[("N", n)])?;
            }
            _ => {}
        }
        Ok(())
    }

    /// One step of a join, if the node went along with it.
    fn joins(&mut self, n: i64, request: Request, told: Record, after: &NodeState) -> Result<(), String> {
        let epoch = told.epoch.map(|epoch| self.run(epoch)).transpose()?;
        let voted = (self.world.value("empty", &[n]) == 0).then(|| self.world.value("epoch", &[n]));
        match request {
            Request::Claim { epoch } if told.joining == Some(epoch) => {
                self.step("claim", &[("R", self.run(epoch)?), ("N", n)])
            }
            _ if epoch == voted => Ok(()),
            Request::Raise { epoch, .. } => self.step("raise", &[("R", self.run(epoch)?), ("N", n)]),
            Request::Admit { epoch, floor, .. } => self.admits(self.run(epoch)?, n, number(floor) - 1),
            // The node is told to distrust itself.
            Request::Forget { .. } => self.returns("distrust", n, after),
            _ => Ok(()),
        }
    }

    fn admits(&mut self, run: i64, n: i64, floor: i64) -> Result<(), String> {
        if self.world.value("first", &[run]) != 0 {
            return self.step("start", &[("R", run), ("N", n), ("V", floor)]);
        }
        let world = &self.world;
        let below = |node: &i64| {
            world.value("raised", &[run, *node]) != 0 && world.value("told", &[run, *node]) <= floor
        };
        let nodes =
            (0..index(self.quorum.nodes())).filter(below).fold(0_i64, |nodes, node| nodes | 1 << node);
        ensure(self.quorum.is_reached_by(nodes.count_ones() as usize), || {
            format!("run {run} admits above {floor}, and no quorum that it has raised told so little")
        })?;
        self.step("admit", &[("R", run), ("N", n), ("V", floor), ("Q", nodes)])
    }

    /// What a run learns from the answer to a request or a probe. It names what it learnt in its raises.
    fn hears(&mut self, run: i64, n: i64, request: Option<Request>, told: Record) -> Result<(), String> {
        let is = |function| self.world.value(function, &[run]) != 0;
        let (closed, first) = (is("closed"), is("first"));
        let claim = told.joining.map(|epoch| self.run(epoch)).transpose()?;
        match request {
            None if first && claim == Some(run) => self.step("second-look", &[("R", run), ("N", n)]),
            None | Some(Request::Claim { .. } | Request::Forget { .. })
                if !closed && told.epoch.is_some() =>
            {
                self.step("look", &[("R", run), ("N", n)])
            }
            _ => Ok(()),
        }
    }

    /// Whether the node of the code is the one of the description.
    pub(crate) fn compare(&self, node: usize, state: &NodeState) -> Result<(), String> {
        let value = |function: &str| self.world.value(function, &[index(node)]);
        let same = |what: &str, is: i64| {
            let should = value(what);
            ensure(is == should, || format!("`{what}` of node {node} is {is}, should be {should}"))
        };
        let Record { epoch, joining, high, .. } = voting(state);
        same("empty", i64::from(epoch.is_none()))?;
        if let Some(epoch) = epoch {
            same("epoch", self.run(epoch)?)?;
        }
        same("joining", i64::from(joining.is_some()))?;
        if let Some(claim) = joining {
            same("claim", self.run(claim)?)?;
        }
        same("locked", i64::from(state.lock.is_some()))?;
        if let Some((owner, _)) = state.lock {
            same("key", attempt(owner))?;
        }
        same("number", number(state.number))?;
        same("high", number(high.unwrap_or(0)))
    }

    fn tells_its_epoch(&self, node: i64, stand: Stand) -> Result<(), String> {
        let is_there = self.world.value("empty", &[node]) == 0
            && self.runs.get(&stand.epoch) == Some(&self.world.value("epoch", &[node]));
        ensure(is_there, || format!("node {node} tells {stand:?} with an epoch that it is not in"))
    }

    fn signed(&self, node: i64, owner: Owner) -> Result<(), String> {
        let value = |function| self.world.value(function, &[node]);
        ensure(value("locked") != 0 && value("key") == attempt(owner), || "another's key was touched".into())
    }
}

/// What the node says of itself once it has noticed that it was restarted.
pub(crate) fn voting(state: &NodeState) -> Record {
    let Record { epoch, joining, terms, .. } = state.record;
    let notices = state.restarted && !terms.is_some_and(|terms| terms.trusts_restarts);
    let kept = |value: Option<u64>| value.filter(|_| !notices);
    Record { epoch: kept(epoch), joining: kept(joining), ..state.record }
}

pub(crate) fn ensure(is_true: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if is_true { Ok(()) } else { Err(otherwise()) }
}

pub(crate) fn index(index: usize) -> i64 {
    i64::try_from(index).expect("a small index")
}

pub(crate) fn number(number: u64) -> i64 {
    i64::try_from(number).expect("a number of the protocol")
}

/// Attempt 0 signs with 1.
pub(crate) fn owner(attempt: usize) -> Owner {
    Owner::from_bits(attempt as u128 + 1)
}

/// The parameters that describe the node's key.
fn key(state: &NodeState) -> [(&'static str, i64); 2] {
    [("L", i64::from(state.lock.is_some())), ("A", state.lock.map_or(0, |(owner, _)| attempt(owner)))]
}

pub(crate) fn attempt(owner: Owner) -> i64 {
    if owner == Owner::CONFLICT {
        return CONFLICT;
    }
    i64::try_from(owner.to_bits()).expect("an owner of this test") - 1
}
