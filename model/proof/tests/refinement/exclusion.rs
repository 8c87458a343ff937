//! Replays a trace of the production code as steps of `rules/exclusion.rules`.
//!
//! After every trace event, each node's vote, epoch, claim and entries must equal those of the rules.
//! Whenever a session reports a win, a round of the rules must have won and must stay valid for at least as
//! long.
//!
//! The rules treat every entry at a node as belonging to an `Owner`, numbered as follows: 0 is the
//! quarantine, each odd number is a lease, and the next even number is that lease's tombstone. A key with the
//! conflict value counts as an entry of each lease that it lists.
//!
//! As in the rules, `n` is a node, `o` such an owner number, `r` a round, and `j` a run of a join.

use std::collections::{BTreeMap, BTreeSet};

use redfence_proof::rules::Rules;
use redfence_proof::world::World;
use redfence_proto::node::lua::TOMBSTONE_PREFIX;
use redfence_proto::redlock::{Event, Operation, Reply};
use redfence_proto::rejoin::node::NAME;
use redfence_proto::rejoin::{Command, Entry, Kind, Page, Response, Server, Settings};
use redfence_proto::{Owner, Quorum, Request, Round, Timestamp};

use crate::rounds::{InferredRound, infer_rounds};
use crate::token_rules::{attempt, ensure, index, owner, record_after_handshake, to_i64};
use crate::trace::{Exchange, ExecutedRequest, Role, Sender, TraceEvent};

const QUARANTINE: i64 = 0;

/// How often each step was taken and each coverage mark was reached.
pub(crate) type StepCounts = BTreeMap<&'static str, u64>;

pub(crate) fn replay(rules: &Rules, quorum: Quorum, trace: &[TraceEvent]) -> Result<StepCounts, String> {
    let rounds = infer_rounds(trace, quorum);
    let mut replay = Replay::new(rules, quorum, trace, &rounds)?;
    for (at, trace_event) in trace.iter().enumerate() {
        replay.follow(at, trace_event).map_err(|rule| format!("{rule}\n  fact {at}: {trace_event:?}"))?;
    }
    Ok(replay.counts)
}

struct Replay<'t> {
    world: World<'t>,
    rounds: &'t [InferredRound],
    runs: Vec<&'t Settings>,
    attempts: usize,
    /// The longest TTL that each node has accepted since it last lost data.
    max_ttls: Vec<u64>,
    /// For each client, the round with the latest end of validity among those that it has won.
    best_round: BTreeMap<usize, i64>,
    /// The leases whose tombstones each run has read.
    tombstones_read: BTreeSet<(i64, i64)>,
    counts: StepCounts,
}

impl<'t> Replay<'t> {
    fn new(
        rules: &'t Rules,
        quorum: Quorum,
        trace: &'t [TraceEvent],
        rounds: &'t [InferredRound],
    ) -> Result<Self, String> {
        let runs = trace.iter().filter_map(|trace_event| {
            if let TraceEvent::JoinStarted(run) = trace_event { Some(run) } else { None }
        });
        let runs: Vec<_> = runs.collect();
        let attempts = trace
            .iter()
            .filter(|trace_event| {
                matches!(trace_event, TraceEvent::SessionStarted { role: Role::Holder, .. })
            })
            .count();
        let sizes = [
            ("Node", quorum.nodes()),
            ("Owner", 2 * attempts + 1),
            ("Round", rounds.len()),
            ("Run", runs.len() + 1),
        ];
        let world = World::new(rules, &sizes);
        let origin = index(runs.len());
        let max_ttls = vec![0; quorum.nodes()];
        let (best_round, tombstones_read, counts) = Default::default();
        let mut replay =
            Self { world, rounds, runs, attempts, max_ttls, best_round, tombstones_read, counts };
        replay.world.set("origin", &[], origin);
        replay.world.set("closings", &[], 1);
        replay.world.set("closed", &[origin], 1);
        (0..quorum.nodes()).for_each(|node| replay.world.set("epoch", &[index(node)], origin));
        for one in replay.leases() {
            replay
                .leases()
                .for_each(|other| replay.world.set("excludes", &[one, other], i64::from(one != other)));
            replay.world.set("excludes", &[one + 1, one], 1);
        }
        for (r, round) in (0..).zip(rounds) {
            let is_break = round.role == Role::End;
            let values = [
                ("owner", lease(round.owner) + i64::from(is_break)),
                ("ttl", to_i64(round.ttl)),
                ("quorum", round.quorum),
                ("epoch-of", round.epoch.map_or(Ok(origin), |epoch| replay.run(epoch))?),
                ("grants", i64::from(round.round == Round::Grant)),
                ("extends", i64::from(matches!(round.round, Round::Extend(_)))),
                ("timely", i64::from(round.role == Role::Holder && round.win.is_some())),
            ];
            values.into_iter().for_each(|(function, value)| replay.world.set(function, &[r], value));
        }
        replay.world.begin()?;
        Ok(replay)
    }

    fn follow(&mut self, at: usize, trace_event: &TraceEvent) -> Result<(), String> {
        match *trace_event {
            TraceEvent::SessionStarted { .. } | TraceEvent::JoinStarted(_) => Ok(()),
            TraceEvent::Sent { operation, .. } => self.on_send(at, operation),
            TraceEvent::Reported { event, now, .. } => self.on_report(at, event, now),
            TraceEvent::JoinClosed { run, is_bootstrap: false } => self.step("close", &[("J", index(run))]),
            TraceEvent::JoinClosed { run, is_bootstrap: true } => {
                // The quarantine covers every TTL that a node or the client still knows of, up to the cap.
                let Settings { cap, remembered, .. } = self.runs[run];
                let span =
                    self.max_ttls.iter().chain([remembered]).max().map_or(0, |ttl| cap.as_millis().min(*ttl));
                self.world.set("span", &[index(run)], to_i64(span));
                self.step("bootstrap", &[("J", index(run))])
            }
            TraceEvent::Executed(ref executed) => {
                match executed.exchange {
                    Exchange::Operation(operation, Ok(reply)) => {
                        self.on_operation(at, executed, operation, reply)?
                    }
                    Exchange::Operation(_, Err(_)) => {}
                    Exchange::Command(ref command, ref response) => {
                        self.on_command(executed, command, response)?
                    }
                }
                self.compare(executed.node, &executed.after)
            }
            TraceEvent::Restarted { node, is_intact, ref after } => {
                let is_trusted = after.state.record.terms.is_some_and(|terms| terms.trusts_restarts);
                if !is_intact {
                    self.max_ttls[node] = 0;
                    self.owners().for_each(|o| self.world.set("Lives", &[o], remaining_ttl(after, o)));
                    self.step("crash", &[("N", index(node))])?;
                } else if !is_trusted {
                    self.step("restart", &[("N", index(node))])?;
                }
                self.compare(node, after)
            }
            TraceEvent::TimePassed { max_millis, ref clients, ref after } => {
                for (n, node) in (0..).zip(after) {
                    self.owners().for_each(|o| self.world.set("Aged", &[n, o], remaining_ttl(node, o)));
                }
                for (r, round) in (0..).zip(self.rounds) {
                    let passed = clients.get(round.client).unwrap_or(&max_millis);
                    self.world.set("Clock", &[r], self.world.value("elapsed", &[r]) + to_i64(*passed));
                }
                self.step("tick", &[("D", to_i64(max_millis))])
            }
            TraceEvent::KeyEvicted { .. } => Err("the rules have no eviction".into()),
            TraceEvent::CountersRaised { node, ref after } => self.compare(node, after),
        }
    }

    fn on_send(&mut self, at: usize, operation: Operation) -> Result<(), String> {
        if let Operation::Release { owner } | Operation::End { owner, .. } = operation {
            self.released_leases(owner).try_for_each(|o| self.step("end", &[("O", o)]))?;
        }
        let Some((r, round)) = self.round(|round| round.start == at) else { return Ok(()) };
        self.world.set("parent", &[r], self.best_round.get(&round.client).copied().unwrap_or(r));
        self.step("start", &[("R", r)])
    }

    fn on_report(&mut self, at: usize, event: Event, now: Timestamp) -> Result<(), String> {
        let Some((r, round)) = self.round(|round| round.win == Some(at)) else { return Ok(()) };
        ensure(self.world.is("won", &[r])?, || format!("no quorum of one epoch has accepted {round:?}"))?;
        let remaining = |r| self.world.apply("remaining", &[r]);
        let earlier = self.best_round.get(&round.client).copied().unwrap_or(r);
        let best_round = if remaining(earlier)? > remaining(r)? { earlier } else { r };
        if let Event::Acquired { valid_until, .. } | Event::Extended { valid_until, .. } = event {
            // One comparison of the validities suffices, because both now count down on the client's clock.
            let believed = to_i64(valid_until.since(now).as_micros() as u64);
            let proved = 10 * remaining(best_round)?;
            let is_over = believed == 0 && round.role != Role::Holder;
            ensure(is_over || (proved > 0 && believed <= proved), || {
                format!("the lease is believed valid for {believed} us, and proved for {proved} us")
            })?;
        }
        self.best_round.insert(round.client, best_round);
        self.count(match (round.role, round.round) {
            (Role::Holder, Round::Grant) => "won grant",
            (Role::Holder, _) => "won extension",
            (Role::Renew, _) => "won renewal",
            (Role::Check, _) => "won check",
            (Role::End, _) => "won break",
        });
        Ok(())
    }

    fn on_operation(
        &mut self,
        at: usize,
        executed: &ExecutedRequest,
        operation: Operation,
        reply: Reply,
    ) -> Result<(), String> {
        let n = index(executed.node);
        match (operation, reply) {
            (Operation::Release { owner } | Operation::End { owner, .. }, _) => {
                for o in self.released_leases(owner).filter(|o| remaining_ttl(&executed.after, *o) == 0) {
                    if self.world.value("life", &[n, o]) > 0 {
                        self.step("erase", &[("N", n), ("O", o)])?;
                        if executed.after.state.lock.is_some() {
                            self.count("left conflict");
                        }
                    }
                }
            }
            (
                Operation::Acquire { ttl, .. }
                | Operation::Restore { ttl, .. }
                | Operation::Renew { ttl, .. },
                Reply::Vote(_) | Reply::Held { .. },
            ) if ttl.as_millis() > 1 => {
                self.max_ttls[executed.node] = self.max_ttls[executed.node].max(ttl.as_millis())
            }
            _ => {}
        }
        if let Some((r, round)) = self.round(|round| round.replies.contains(&at)) {
            if round.role == Role::Holder && round.round != Round::Grant && round.win.is_some() {
                let parent = [self.world.value("parent", &[r])];
                ensure(self.world.is("believed", &parent)?, || "a holder extends after its validity".into())?;
                // Exempt the round from the Quarantine theorem only if a break, or too short a quarantine,
                // has already interrupted its lease.
                if !self.world.is("unbroken", &parent)? {
                    self.world.set("timely", &[r], 0);
                }
            }
            self.step("reply", &[("R", r), ("N", n)])?;
        }
        self.owners().try_for_each(|o| self.follow_longer_ttl(n, o, &executed.after))
    }

    fn on_command(
        &mut self,
        executed: &ExecutedRequest,
        command: &Command,
        response: &Response,
    ) -> Result<(), String> {
        let n = index(executed.node);
        let recipient = if let Sender::Join(run) = executed.from { Some(index(run)) } else { None };
        let record = record_after_handshake(&executed.after.state);
        let voted = (self.world.value("votes", &[n]) != 0).then(|| self.world.value("epoch", &[n]));
        let moved = record.epoch.map(|epoch| self.run(epoch)).transpose()? != voted;
        match (command, response) {
            (&Command::Join { request, .. }, _) => match request {
                Request::Claim { epoch } if record.joining == Some(epoch) => {
                    self.step("claim", &[("J", self.run(epoch)?), ("N", n)])?;
                }
                Request::Raise { epoch, .. } if moved => {
                    let j = self.run(epoch)?;
                    self.step("raise", &[("J", j), ("N", n)])?;
                    if recipient.is_some_and(|run| run != j) {
                        self.count("caught up");
                    }
                }
                Request::Admit { epoch, .. } if moved => {
                    self.on_admission(self.run(epoch)?, n, &executed.after)?
                }
                Request::Forget { .. } if moved => self.step("restart", &[("N", n)])?,
                _ => {}
            },
            (Command::Read { after, .. }, Response::Page(page)) => {
                recipient.map_or(Ok(()), |j| self.on_read(j, n, after.as_deref(), page))?;
            }
            (&Command::Write { epoch, quarantine, ref entries }, Response::Written) => {
                self.on_write(self.run(epoch)?, n, quarantine, entries, &executed.after)?;
            }
            _ => {}
        }
        match recipient.filter(|j| self.world.value("closed", &[*j]) == 0) {
            Some(j) if record.epoch.is_some() => self.step("look", &[("J", j), ("N", n)]),
            _ => Ok(()),
        }
    }

    fn on_read(&mut self, j: i64, n: i64, after: Option<&str>, page: &Page) -> Result<(), String> {
        let ended = page.entries.iter().filter(|entry| matches!(entry.kind, Kind::Tombstone(_)));
        self.tombstones_read.extend(
            ended.filter(|entry| entry.owner != Owner::CONFLICT).map(|entry| (j, lease(entry.owner))),
        );
        // Take no `read` step at a rejoining node, which is read only to find keys to delete.
        if self.world.value("first", &[j]) == 0 && self.world.is("ours", &[j, n])? {
            return Ok(());
        }
        let covers = |name: &str| {
            after.is_none_or(|after| name > after) && page.next.as_deref().is_none_or(|next| name <= next)
        };
        self.world.set("Page", &[QUARANTINE], 1);
        for owner in (0..self.attempts).map(owner) {
            self.world.set("Page", &[lease(owner)], i64::from(covers(NAME)));
            self.world.set(
                "Page",
                &[lease(owner) + 1],
                i64::from(covers(&format!("{TOMBSTONE_PREFIX}{owner}"))),
            );
        }
        if page.next.is_some() {
            self.count("partial page");
        }
        self.step("read", &[("J", j), ("N", n)])
    }

    fn on_write(
        &mut self,
        j: i64,
        n: i64,
        quarantine: u64,
        entries: &[Entry],
        after: &Server,
    ) -> Result<(), String> {
        let mut page = Vec::from_iter((quarantine > 0).then_some(QUARANTINE));
        for Entry { kind, owner, remaining_ttl: ttl } in entries {
            match kind {
                // Include all leases, because they share one lock key, which this write replaces.
                Kind::Lease(_) => page.extend(self.leases()),
                Kind::Tombstone(_) if *owner == Owner::CONFLICT => {}
                Kind::Tombstone(_) => page.push(lease(*owner) + 1),
            }
            self.count(match kind {
                Kind::Tombstone(_) => "copied tombstone",
                Kind::Lease(_) if *ttl == 0 => "pruned lease",
                Kind::Lease(_) if *owner == Owner::CONFLICT => "copied conflict",
                Kind::Lease(_) => "copied lease",
            });
        }
        if page.is_empty() {
            return Ok(());
        }
        self.read_if_single_node(j, n)?;
        for o in self.owners() {
            let is_written = page.contains(&o) && !self.try_bury(j, n, o, remaining_ttl(after, o), after)?;
            self.world.set("Page", &[o], i64::from(is_written));
            self.world.set("Lives", &[o], remaining_ttl(after, o));
        }
        self.step("write", &[("J", j), ("N", n)])
    }

    fn on_admission(&mut self, j: i64, n: i64, after: &Server) -> Result<(), String> {
        if self.read_if_single_node(j, n)? {
            for o in self.owners() {
                self.world.set(
                    "Page",
                    &[o],
                    i64::from(o != QUARANTINE || self.world.value("wrote", &[j, n, o]) == 0),
                );
                self.world.set("Lives", &[o], remaining_ttl(after, o));
            }
            self.step("write", &[("J", j), ("N", n)])?;
        }
        for o in self.leases() {
            if self.world.value("wrote", &[j, n, o]) == 0 {
                self.try_bury(j, n, o, 0, after)?;
            }
        }
        self.step("admit", &[("J", j), ("N", n)])
    }

    /// Takes a `read` step if the cluster has one node, and returns whether it did. The code leaves that
    /// node's entries in place, which the rules express as reading them and writing them back.
    fn read_if_single_node(&mut self, j: i64, n: i64) -> Result<bool, String> {
        let is_alone = self.max_ttls.len() == 1;
        if is_alone {
            self.owners().for_each(|o| self.world.set("Page", &[o], 1));
            self.step("read", &[("J", j), ("N", n)])?;
        }
        Ok(is_alone)
    }

    /// Takes the step `bury`, which drops an ended lease, if the run has read the lease's tombstone and the
    /// TTL `given` to the node is too short to protect the lease. Returns whether it took the step.
    fn try_bury(&mut self, j: i64, n: i64, o: i64, given: i64, after: &Server) -> Result<bool, String> {
        let should_bury =
            self.tombstones_read.contains(&(j, o)) && !self.world.is("enough", &[j, n, o, given])?;
        if should_bury {
            self.step("bury", &[("J", j), ("N", n), ("O", o)])?;
            self.follow_longer_ttl(n, o, after)?;
        }
        Ok(should_bury)
    }

    fn follow_longer_ttl(&mut self, n: i64, o: i64, after: &Server) -> Result<(), String> {
        let is_longer = remaining_ttl(after, o) > self.world.value("life", &[n, o]);
        if is_longer {
            self.step("stray", &[("N", n), ("O", o), ("L", remaining_ttl(after, o))])
        } else {
            Ok(())
        }
    }

    fn compare(&self, node: usize, state: &Server) -> Result<(), String> {
        let n = index(node);
        let record = record_after_handshake(&state.state);
        let ensure_equal = |name: &str, point: &[i64], actual: i64| {
            let expected = self.world.value(name, point);
            ensure(actual == expected, || format!("`{name}` of {point:?} is {actual}, should be {expected}"))
        };
        for (flag, function, epoch) in
            [("votes", "epoch", record.epoch), ("joining", "claim", record.joining)]
        {
            ensure_equal(flag, &[n], i64::from(epoch.is_some()))?;
            epoch.map_or(Ok(()), |epoch| ensure_equal(function, &[n], self.run(epoch)?))?;
        }
        self.owners().try_for_each(|o| ensure_equal("life", &[n, o], remaining_ttl(state, o)))
    }

    fn step(&mut self, name: &'static str, parameters: &[(&str, i64)]) -> Result<(), String> {
        self.count(name);
        self.world.step(name, parameters)
    }

    fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    fn round(&self, predicate: impl Fn(&InferredRound) -> bool) -> Option<(i64, &'t InferredRound)> {
        (0..).zip(self.rounds).find(|(_, round)| predicate(round))
    }

    fn run(&self, epoch: u64) -> Result<i64, String> {
        let run = self.runs.iter().position(|run| run.plan.epoch == epoch);
        run.map(index).ok_or_else(|| format!("epoch {epoch} is of no run"))
    }

    fn owners(&self) -> impl Iterator<Item = i64> + use<> {
        0..=2 * index(self.attempts)
    }

    fn leases(&self) -> impl Iterator<Item = i64> + use<> {
        self.owners().filter(|o| o % 2 == 1)
    }

    /// The leases that a release of this value ends.
    fn released_leases(&self, value: Owner) -> impl Iterator<Item = i64> + use<> {
        self.leases().filter(move |o| value == Owner::CONFLICT || *o == lease(value))
    }
}

fn lease(owner: Owner) -> i64 {
    2 * attempt(owner) + 1
}

/// The milliseconds left on one of the node's entries, or 0 if it is absent (`life` in the rules). `o`
/// selects the entry: the quarantine if it is 0, a lease if it is odd, and otherwise a tombstone.
fn remaining_ttl(node: &Server, o: i64) -> i64 {
    to_i64(match o {
        QUARANTINE => node.quarantine,
        _ if o % 2 == 0 => node.tombstones.get(&owner(o as usize / 2 - 1)).map_or(0, |(_, ttl)| *ttl),
        _ => node.protection(owner(o as usize / 2)),
    })
}
