//! Maps what the production code does to steps of `rules/version-2.rules`.

use std::collections::BTreeMap;

use redfence_proof::rules::Rules;
use redfence_proof::world::World;
use redfence_proto::node::NodeState;
use redfence_proto::redlock::{Event, Operation, Reply};
use redfence_proto::rejoin::{Command, Kind, Response};
use redfence_proto::values::Record;
use redfence_proto::{Owner, Quorum, Request, Vote};

use crate::attempts::has_won;
use crate::trace::{Exchange, ExecutedRequest, Role, Sender, TraceEvent};

/// The conflict value is represented by an attempt that has begun and sends no requests.
const CONFLICT: i64 = -1;

/// The name of the rules' only assumption about data loss.
pub(crate) const ASSUMPTION: &str = "not-all-lost";

/// A state of the token rules that follows an execution of the code.
pub(crate) struct TokenRules<'r> {
    pub(crate) world: World<'r>,
    /// The run of each epoch. The rules identify an epoch with the run of the join that drew it.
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

impl<'r> TokenRules<'r> {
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

    /// Takes the steps that correspond to an event. An error that ends with [`ASSUMPTION`] has changed
    /// nothing.
    pub(crate) fn observe(&mut self, trace_event: &TraceEvent) -> Result<(), String> {
        match *trace_event {
            TraceEvent::SessionStarted { role, owner } => {
                self.clients.push((owner, self.wins.iter().copied().max().unwrap_or(0)));
                if role == Role::Holder { self.step("begin", &[("A", attempt(owner))]) } else { Ok(()) }
            }
            TraceEvent::Reported { client, event: Event::Acquired { token, .. }, .. } => {
                self.check_win(client, token.ok_or("won without a token")?.get())
            }
            TraceEvent::Sent { .. } | TraceEvent::Reported { .. } => Ok(()),
            TraceEvent::JoinStarted(ref settings) => {
                let is_new = self.runs.insert(settings.plan.epoch, index(self.runs.len())).is_none();
                ensure(is_new, || "an epoch was drawn twice".into())
            }
            TraceEvent::JoinClosed { run, is_bootstrap } => self
                .step(if is_bootstrap { "claims-of-all-done" } else { "claims-done" }, &[("R", index(run))]),
            TraceEvent::Executed(ref executed) => self.follow(executed),
            TraceEvent::Restarted { node, is_intact: false, ref after } => {
                self.on_restart("wipe", index(node), &after.state)
            }
            TraceEvent::Restarted { node, is_intact: true, ref after } => {
                let is_trusted = after.state.record.terms.is_some_and(|terms| terms.trusts_restarts);
                if is_trusted { Ok(()) } else { self.on_restart("distrust", index(node), &after.state) }
            }
            TraceEvent::TimePassed { ref after, .. } => (0..)
                .zip(after)
                .filter(|(_, node)| node.state.lock.is_none())
                .try_for_each(|(n, _)| self.step("end", &[("N", n)])),
            TraceEvent::KeyEvicted { node } => self.step("end", &[("N", index(node))]),
            TraceEvent::CountersRaised { node, ref after } => {
                let counter = to_i64(after.state.counter);
                let high = after.state.record.high.map_or(0, to_i64);
                self.step("neighbour", &[("N", index(node)), ("V", counter), ("H", high)])
            }
        }
    }

    /// Checks that a reported token is a win of the rules, and satisfies T1 and T2.
    fn check_win(&mut self, client: usize, token: u64) -> Result<(), String> {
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

    /// Overwrites a node's state in the rules, without taking a step.
    pub(crate) fn set_node_state(&mut self, node: usize, state: &NodeState) {
        let n = index(node);
        let Record { epoch, joining, high, .. } = record_after_handshake(state);
        let run = |epoch: Option<u64>| epoch.map_or(0, |epoch| self.runs[&epoch]);
        let values = [
            ("empty", i64::from(epoch.is_none())),
            ("epoch", run(epoch)),
            ("joining", i64::from(joining.is_some())),
            ("claim", run(joining)),
            ("number", to_i64(state.counter)),
            ("high", to_i64(high.unwrap_or(0))),
            ("locked", i64::from(state.lock.is_some())),
            ("key", state.lock.map_or(0, |(owner, _)| attempt(owner))),
        ];
        values.into_iter().for_each(|(function, value)| self.world.set(function, &[n], value));
    }

    /// The run whose epoch this is.
    pub(crate) fn run(&self, epoch: u64) -> Result<i64, String> {
        self.runs.get(&epoch).copied().ok_or_else(|| format!("epoch {epoch} is of no run"))
    }

    /// Takes the step `wipe` or `distrust`: the node restarts with this state, and loses its vote.
    fn on_restart(&mut self, step: &'static str, n: i64, state: &NodeState) -> Result<(), String> {
        let [locked, key] = key_parameters(state);
        let numbers = [("V", to_i64(state.counter)), ("H", to_i64(state.record.high.unwrap_or(0)))];
        self.step(step, &[("N", n), locked, key, numbers[0], numbers[1]])
    }

    /// Takes the step that corresponds to an executed request, if any, and compares the resulting states.
    pub(crate) fn follow(&mut self, executed: &ExecutedRequest) -> Result<(), String> {
        let n = index(executed.node);
        let after = &executed.after.state;
        match executed.exchange {
            Exchange::Operation(operation, Ok(reply)) => self.on_operation(n, operation, reply, after)?,
            Exchange::Command(ref command, Response::Probed(ref probe)) => {
                let request = if let Command::Join { request, .. } = *command { Some(request) } else { None };
                let before = self.world.value("epoch", &[n]);
                request.map_or(Ok(()), |request| self.on_join_request(n, request, probe.record, after))?;
                if let Sender::Join(run) = executed.from {
                    self.catch_ups +=
                        u64::from(![before, index(run)].contains(&self.world.value("epoch", &[n])));
                    self.on_join_reply(index(run), n, request, probe.record)?;
                }
            }
            Exchange::Command(Command::Write { ref entries, .. }, Response::Written)
                if entries.iter().any(|entry| matches!(entry.kind, Kind::Lease(_))) =>
            {
                let [locked, key] = key_parameters(after);
                self.step("copy", &[("N", n), locked, key])?;
            }
            _ => {}
        }
        self.compare(executed.node, after)
    }

    fn on_operation(
        &mut self,
        n: i64,
        operation: Operation,
        reply: Reply,
        after: &NodeState,
    ) -> Result<(), String> {
        let high = after.record.high.map_or(0, to_i64);
        match (operation, reply) {
            (Operation::Acquire { owner, .. } | Operation::Restore { owner, .. }, Reply::Vote(vote)) => {
                self.check_vote_epoch(n, vote)?;
                let reported = to_i64(vote.counter);
                self.step("grant", &[("A", attempt(owner)), ("N", n), ("V", reported), ("H", high)])?;
            }
            (Operation::Confirm { owner, counter: requested }, Reply::Vote(vote)) => {
                self.check_vote_epoch(n, vote)?;
                // A node limits how far one request raises its counter, and replies with the value it
                // reached.
                let requested = to_i64(requested.min(vote.counter));
                self.step("confirm", &[("A", attempt(owner)), ("N", n), ("V", requested), ("H", high)])?;
                let kept = self.world.value("number", &[n]);
                ensure(kept == to_i64(vote.counter), || format!("tells {} and keeps {kept}", vote.counter))?;
            }
            // Check that only the owner extends or deletes its key (R5). The token rules do not check that:
            // they let any client delete a key, and have no extension.
            (Operation::Renew { owner, .. } | Operation::Check { owner }, Reply::Held { .. }) => {
                self.check_key_owner(n, owner)?
            }
            (
                Operation::Release { owner } | Operation::End { owner, .. },
                Reply::Released | Reply::Ended { remaining_ttl: Some(_), .. },
            ) => {
                // Let any owner release a conflict value. The exclusion rules check which owners it
                // stands for.
                self.check_key_owner(n, owner).or_else(|_| self.check_key_owner(n, Owner::CONFLICT))?;
                // That value stays until its last owner has released it.
                if !matches!(after.lock, Some((Owner::CONFLICT, _))) {
                    self.step("end", &[("N", n)])?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Takes the step for a join's request, if the node accepted it.
    fn on_join_request(
        &mut self,
        n: i64,
        request: Request,
        reported: Record,
        after: &NodeState,
    ) -> Result<(), String> {
        let epoch = reported.epoch.map(|epoch| self.run(epoch)).transpose()?;
        let voted = (self.world.value("empty", &[n]) == 0).then(|| self.world.value("epoch", &[n]));
        match request {
            Request::Claim { epoch } if reported.joining == Some(epoch) => {
                self.step("claim", &[("R", self.run(epoch)?), ("N", n)])
            }
            _ if epoch == voted => Ok(()),
            Request::Raise { epoch, .. } => self.step("raise", &[("R", self.run(epoch)?), ("N", n)]),
            Request::Admit { epoch, floor, .. } => self.on_admission(self.run(epoch)?, n, to_i64(floor) - 1),
            // `Forget` removes the node's vote, as a restart does.
            Request::Forget { .. } => self.on_restart("distrust", n, after),
            _ => Ok(()),
        }
    }

    fn on_admission(&mut self, run: i64, n: i64, floor: i64) -> Result<(), String> {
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

    /// Records what a join learns from a node's reply, which the rules require for its later steps.
    fn on_join_reply(
        &mut self,
        run: i64,
        n: i64,
        request: Option<Request>,
        reported: Record,
    ) -> Result<(), String> {
        let holds = |function| self.world.value(function, &[run]) != 0;
        let closed = holds("closed");
        let first = holds("first");
        let claim = reported.joining.map(|epoch| self.run(epoch)).transpose()?;
        match request {
            None if first && claim == Some(run) => self.step("second-look", &[("R", run), ("N", n)]),
            None | Some(Request::Claim { .. } | Request::Forget { .. })
                if !closed && reported.epoch.is_some() =>
            {
                self.step("look", &[("R", run), ("N", n)])
            }
            _ => Ok(()),
        }
    }

    /// Checks that a node has the same state in the code and in the rules.
    pub(crate) fn compare(&self, node: usize, state: &NodeState) -> Result<(), String> {
        let value = |function: &str| self.world.value(function, &[index(node)]);
        let ensure_equal = |name: &str, actual: i64| {
            let expected = value(name);
            ensure(actual == expected, || {
                format!("`{name}` of node {node} is {actual}, should be {expected}")
            })
        };
        let Record { epoch, joining, high, .. } = record_after_handshake(state);
        ensure_equal("empty", i64::from(epoch.is_none()))?;
        if let Some(epoch) = epoch {
            ensure_equal("epoch", self.run(epoch)?)?;
        }
        ensure_equal("joining", i64::from(joining.is_some()))?;
        if let Some(claim) = joining {
            ensure_equal("claim", self.run(claim)?)?;
        }
        ensure_equal("locked", i64::from(state.lock.is_some()))?;
        if let Some((owner, _)) = state.lock {
            ensure_equal("key", attempt(owner))?;
        }
        ensure_equal("number", to_i64(state.counter))?;
        ensure_equal("high", to_i64(high.unwrap_or(0)))
    }

    fn check_vote_epoch(&self, node: i64, vote: Vote) -> Result<(), String> {
        let is_in_epoch = self.world.value("empty", &[node]) == 0
            && self.runs.get(&vote.epoch) == Some(&self.world.value("epoch", &[node]));
        ensure(is_in_epoch, || format!("node {node} tells {vote:?} with an epoch that it is not in"))
    }

    fn check_key_owner(&self, node: i64, owner: Owner) -> Result<(), String> {
        let value = |function| self.world.value(function, &[node]);
        ensure(value("locked") != 0 && value("key") == attempt(owner), || "another's key was touched".into())
    }
}

/// The node record as it is after a handshake, which removes the vote and the claim of a restarted node.
pub(crate) fn record_after_handshake(state: &NodeState) -> Record {
    let loses_vote = state.restarted && !state.record.terms.is_some_and(|terms| terms.trusts_restarts);
    if loses_vote { Record { epoch: None, joining: None, ..state.record } } else { state.record }
}

pub(crate) fn ensure(is_true: bool, message: impl FnOnce() -> String) -> Result<(), String> {
    if is_true { Ok(()) } else { Err(message()) }
}

pub(crate) fn index(index: usize) -> i64 {
    i64::try_from(index).expect("a small index")
}

pub(crate) fn to_i64(number: u64) -> i64 {
    i64::try_from(number).expect("a number of the protocol")
}

/// The owner value of an attempt is its index plus one.
pub(crate) fn owner(attempt: usize) -> Owner {
    Owner::from_bits(attempt as u128 + 1)
}

/// The parameters that describe the node's key.
fn key_parameters(state: &NodeState) -> [(&'static str, i64); 2] {
    [("L", i64::from(state.lock.is_some())), ("A", state.lock.map_or(0, |(owner, _)| attempt(owner)))]
}

pub(crate) fn attempt(owner: Owner) -> i64 {
    if owner == Owner::CONFLICT {
        return CONFLICT;
    }
    i64::try_from(owner.to_bits()).expect("an owner of this test") - 1
}
