//! Replays a trace with copied servers as steps of `rules/seats.rules`.
//!
//! Each admission of a host creates a new `Server` in the rules. The host represents that server until it
//! loses data or is admitted again. A voter's epoch, seat, roster, counter and key must follow the rules, and
//! every lease and token that a session reports must be a win. The replay ends at a bootstrap that violates
//! the assumption in `model/proof/README.md`.

use std::collections::{BTreeMap, BTreeSet};

use redfence_proof::rules::Rules;
use redfence_proof::world::World;
use redfence_proto::redlock::{Operation, Reply};
use redfence_proto::rejoin::node::NAME;
use redfence_proto::rejoin::{Command, Response, Seating, Server};
use redfence_proto::{Owner, Quorum, Request};

use crate::clients::MAX_ATTEMPTS;
use crate::exclusion::StepCounts;
use crate::token_rules::{self, attempt, ensure, index, record_after_handshake, to_i64};
use crate::trace::{Exchange, ExecutedRequest, Role, Sender, TraceEvent};
use crate::wins::{Win, wins};

/// The key in `StepCounts` for replays that ended early at a bootstrap which the proof does not cover.
pub(crate) const UNCOVERED_BOOTSTRAP: &str = "uncovered bootstrap";

/// The owner of an absent key, and of the conflict value. It sends no requests.
const NO_OWNER: i64 = 0;

/// The trace must begin with a complete bootstrap, which is the initial state of the rules.
pub(crate) fn replay(rules: &Rules, quorum: Quorum, trace: &[TraceEvent]) -> Result<StepCounts, String> {
    let wins = wins(trace, quorum);
    let mut replay = Replay::new(rules, quorum, trace, &wins);
    let start = replay.begin(trace)?;
    for (at, trace_event) in trace.iter().enumerate().skip(start) {
        replay.follow(at, trace_event).map_err(|rule| format!("{rule}\n  fact {at}: {trace_event:?}"))?;
        if replay.counts.contains_key(UNCOVERED_BOOTSTRAP) {
            break;
        }
    }
    Ok(replay.counts)
}

struct Replay<'t> {
    world: World<'t>,
    quorum: Quorum,
    wins: &'t [Win],
    /// The epoch of each run.
    epochs: Vec<u64>,
    /// Each server's admission, and its position in the trace.
    admissions: Vec<(usize, &'t ExecutedRequest)>,
    /// The server whose data each host has.
    servers: BTreeMap<usize, i64>,
    /// For each run, the hosts that accepted its claim: their servers and their records of the seats.
    claimed: BTreeMap<i64, Vec<(Option<i64>, &'t Seating)>>,
    counts: StepCounts,
}

impl<'t> Replay<'t> {
    fn new(rules: &'t Rules, quorum: Quorum, trace: &'t [TraceEvent], wins: &'t [Win]) -> Self {
        let mut epochs = Vec::new();
        let mut admissions = Vec::new();
        let mut admitted = BTreeSet::new();
        for (at, trace_event) in trace.iter().enumerate() {
            if let TraceEvent::JoinStarted(settings) = trace_event {
                epochs.push(settings.plan.epoch);
            } else if let TraceEvent::Executed(executed) = trace_event
                && let Some(Request::Admit { epoch, .. }) = executed.join_request()
                && executed.after.state.record.epoch == Some(epoch)
                && admitted.insert((executed.node, epoch))
            {
                admissions.push((at, executed));
            }
        }
        let sizes = [
            ("Node", quorum.nodes()),
            ("Server", admissions.len()),
            ("Owner", MAX_ATTEMPTS + 1),
            ("Round", wins.len()),
            ("Run", epochs.len()),
        ];
        let (servers, claimed, counts) = Default::default();
        Self { world: World::new(rules, &sizes), quorum, wins, epochs, admissions, servers, claimed, counts }
    }

    /// Sets the fixed functions and the initial state. Returns the position after the first bootstrap.
    fn begin(&mut self, trace: &[TraceEvent]) -> Result<usize, String> {
        let mut start = 0;
        for (s, (at, executed)) in (0..).zip(self.admissions.clone()) {
            let (j, n) = self.membership(&executed.after)?;
            self.world.set("birth", &[s], j);
            self.world.set("seat", &[s], n);
            self.world.set("fills", &[j, n], 1);
            if j == 0 {
                self.set_roster(j, &executed.after);
                self.world.set("admitted", &[s], 1);
                self.world.set("votes", &[s], 1);
                self.world.set("entered", &[s, j], 1);
                self.world.set("counter", &[s], to_i64(executed.after.state.counter));
                self.servers.insert(executed.node, s);
                start = at + 1;
            }
        }
        for (r, win) in (0..).zip(self.wins) {
            for &at in &win.replies {
                let TraceEvent::Executed(executed) = &trace[at] else { continue };
                let (j, n) = self.membership(&executed.after)?;
                self.world.set("epoch-of", &[r], j);
                self.world.set("quorum", &[r], self.world.value("quorum", &[r]) | 1 << n);
            }
            self.world.set("owner", &[r], owner(win.owner));
            self.world.set("for-token", &[r], i64::from(win.token.is_some()));
            self.world.set("token", &[r], win.token.map_or(0, to_i64));
        }
        ["closed", "established", "bootstrap"].into_iter().for_each(|flag| self.world.set(flag, &[0], 1));
        self.world.set("begun", &[NO_OWNER], 1);
        self.world.begin().map(|()| start)
    }

    fn follow(&mut self, at: usize, trace_event: &'t TraceEvent) -> Result<(), String> {
        match *trace_event {
            TraceEvent::SessionStarted { role: Role::Holder, owner: value } => {
                self.step("begin", &[("O", owner(value))])?
            }
            TraceEvent::Sent {
                operation: Operation::Release { owner } | Operation::End { owner, .. },
                ..
            } => owners().filter(|o| covers(owner, *o)).try_for_each(|o| self.step("end", &[("O", o)]))?,
            TraceEvent::JoinClosed { run, is_bootstrap } => {
                self.world.set("bootstrap", &[index(run)], i64::from(is_bootstrap))
            }
            TraceEvent::Executed(ref executed) => {
                match self.admissions.iter().position(|(position, _)| *position == at) {
                    Some(s) => self.on_admission(index(s), executed)?,
                    None => self.on_request(executed)?,
                }
            }
            TraceEvent::Restarted { node, is_intact, .. } => {
                let server =
                    if is_intact { self.servers.get(&node).copied() } else { self.servers.remove(&node) };
                server.map_or(Ok(()), |s| self.step("stop", &[("S", s)]))?;
            }
            TraceEvent::TimePassed { max_millis, .. } => {
                self.step("tick", &[("L", self.now() + to_i64(max_millis))])?
            }
            TraceEvent::KeyEvicted { .. } | TraceEvent::CountersRaised { .. } => {
                return Err("only the token rules have this".into());
            }
            TraceEvent::SessionStarted { .. }
            | TraceEvent::Sent { .. }
            | TraceEvent::Reported { .. }
            | TraceEvent::JoinStarted(_) => {}
        }
        (0..).zip(self.wins).try_for_each(|(r, win)| self.advance_round(r, win, at, trace_event))
    }

    fn advance_round(
        &mut self,
        r: i64,
        win: &Win,
        at: usize,
        trace_event: &TraceEvent,
    ) -> Result<(), String> {
        if at == win.start {
            self.world.set("deadline", &[r], self.now() + to_i64(win.ttl));
        } else if at == win.end {
            let has_won = self.is_quorum(self.world.value("quorum", &[r])) && self.world.is("won", &[r])?;
            ensure(has_won, || format!("no quorum of seats has answered {win:?}"))?;
            self.count(if win.token.is_some() { "won token" } else { "won lease" });
        } else if let TraceEvent::Executed(executed) = trace_event
            && win.replies.contains(&at)
        {
            let s = self.server(executed)?;
            let expiry = self.expiry(&executed.after, owner(win.owner));
            self.step(
                if win.token.is_some() { "vote" } else { "accept" },
                &[("R", r), ("S", s), ("L", expiry)],
            )?;
        }
        Ok(())
    }

    /// Follows any request other than a successful admission.
    fn on_request(&mut self, executed: &'t ExecutedRequest) -> Result<(), String> {
        let after = &executed.after;
        if record_after_handshake(&after.state).epoch.is_none() {
            return self.on_request_without_vote(executed);
        }
        let s = self.server(executed)?;
        let (j, _) = self.membership(after)?;
        let is_own_run = matches!(executed.from, Sender::Join(run) if index(run) == j);
        if self.has_successor(s) {
            self.count("superseded voter");
        }
        self.follow_entries(s, after)?;
        let counter = ("V", to_i64(after.state.counter));
        match executed.exchange {
            Exchange::Operation(
                Operation::Acquire { owner: value, .. } | Operation::Restore { owner: value, .. },
                Ok(Reply::Vote(_)),
            ) => self.step("grant", &[("S", s), ("O", owner(value)), counter])?,
            Exchange::Operation(Operation::Confirm { .. }, _) => self.step("count", &[("S", s), counter])?,
            Exchange::Command(Command::Join { request: Request::Raise { .. }, .. }, _) => {
                if self.world.value("epoch", &[s]) != j {
                    self.on_raise(j, s, after)?;
                    if !is_own_run && executed.from != Sender::Nobody {
                        self.count("caught up");
                    }
                }
                if is_own_run {
                    self.step(
                        "report",
                        &[("J", j), ("S", s), ("V", after.state.record.high.map_or(0, to_i64))],
                    )?;
                }
            }
            Exchange::Command(Command::Read { after: ref cursor, .. }, Response::Page(ref page))
                if is_own_run
                    && cursor.as_deref().is_none_or(|cursor| cursor < NAME)
                    && page.next.as_deref().is_none_or(|next| NAME <= next) =>
            {
                self.step("read", &[("J", j), ("S", s)])?;
            }
            _ => {}
        }
        self.compare(s, after)
    }

    fn on_request_without_vote(&mut self, executed: &'t ExecutedRequest) -> Result<(), String> {
        if let Some(&s) = self.servers.get(&executed.node) {
            if self.holds("votes", &[s]) {
                self.step("stop", &[("S", s)])?;
            }
            // A run has overwritten a key, so the host no longer has that server's data.
            if owners().any(|o| !self.holds("ended", &[o]) && self.is_shortened(s, &executed.after, o)) {
                self.servers.remove(&executed.node);
            }
        }
        if let (Some(Request::Claim { epoch }), Some(seating)) =
            (executed.join_request(), &executed.after.seating)
        {
            let j = self.run(epoch)?;
            self.claimed.entry(j).or_default().push((self.servers.get(&executed.node).copied(), seating));
        }
        Ok(())
    }

    fn follow_entries(&mut self, s: i64, after: &Server) -> Result<(), String> {
        for o in owners() {
            if self.is_shortened(s, after, o) {
                self.step("erase", &[("S", s), ("O", o)])?;
            }
            let expiry = self.expiry(after, o);
            if expiry > self.world.value("expiry", &[s, o]).max(self.now()) {
                self.step("stray", &[("S", s), ("O", o), ("L", expiry)])?;
            }
        }
        Ok(())
    }

    fn on_raise(&mut self, j: i64, s: i64, after: &Server) -> Result<(), String> {
        if !self.holds("closed", &[j]) {
            self.set_roster(j, after);
            self.step("close", &[("J", j)])?;
        }
        self.step("raise", &[("J", j), ("S", s)])?;
        self.establish(j)
    }

    fn establish(&mut self, j: i64) -> Result<(), String> {
        let raised = self.seats(|s| self.holds("entered", &[s, j]));
        let is_due = self.is_quorum(raised) && !self.holds("established", &[j]);
        if is_due { self.step("establish", &[("J", j), ("Q", raised)]) } else { Ok(()) }
    }

    /// Takes all of a bootstrap's earlier steps at its first admission. They can be deferred because the
    /// claimed servers do not change meanwhile.
    fn on_bootstrap(&mut self, j: i64, after: &Server) -> Result<(), String> {
        self.set_roster(j, after);
        let claimed = self.claimed.remove(&j).unwrap_or_default();
        // Check that the new generations exceed all that the claimed nodes had recorded. The proof's
        // assumption covers only generations that the bootstrap could not read.
        for (n, seat) in claimed.iter().flat_map(|(_, seating)| (0..).zip(&seating.roster)) {
            let is_new = self.world.value("roster", &[j, n]) > to_i64(seat.generation);
            ensure(is_new, || format!("a bootstrap takes no new generation of seat {n}"))?;
        }
        if !self.holds("Known", &[0]) {
            return Ok(());
        }
        self.step("close", &[("J", j)])?;
        for s in claimed.into_iter().filter_map(|(server, _)| server) {
            let parameters = [("J", j), ("S", s), ("V", self.world.value("counter", &[s]))];
            if self.step("take-over", &parameters).is_ok() {
                self.step("report", &parameters)?;
                self.step("read", &parameters)?;
            }
        }
        self.establish(j)
    }

    fn on_admission(
        &mut self,
        s: i64,
        ExecutedRequest { node, after, .. }: &ExecutedRequest,
    ) -> Result<(), String> {
        let (j, n) = self.membership(after)?;
        let is_bootstrap = self.holds("bootstrap", &[j]);
        if is_bootstrap && !self.holds("closed", &[j]) {
            self.on_bootstrap(j, after)?;
        }
        if (is_bootstrap && !self.holds("established", &[j])) || self.holds("barred", &[j, n]) {
            self.count(UNCOVERED_BOOTSTRAP);
            return Ok(());
        }
        let floor = to_i64(after.state.counter);
        let below = self.seats(|c| self.holds("heard", &[j, c]) && self.world.value("told", &[j, c]) < floor);
        ensure(self.is_quorum(below), || format!("no quorum of seats has reported less than {floor}"))?;
        owners().for_each(|o| self.world.set("Copy", &[o], self.expiry(after, o)));
        let key = after.state.lock.map_or(NO_OWNER, |(value, _)| owner(value));
        self.step("admit", &[("J", j), ("S", s), ("O", key), ("Q", below), ("V", floor)])?;
        self.count(if is_bootstrap { "admitted by a bootstrap" } else { "admitted by a rejoin" });
        self.servers.insert(*node, s);
        self.compare(s, after)
    }

    /// Takes the run's roster from the first node that records it, and marks as `Known` every closed epoch
    /// whose roster it could have inherited.
    fn set_roster(&mut self, j: i64, node: &Server) {
        generations(node).for_each(|(n, generation)| self.world.set("roster", &[j, n], generation));
        for e in 0..index(self.epochs.len()) {
            let needed = |n| self.world.value("roster", &[e, n]) + self.world.value("fills", &[j, n]);
            let inherits = generations(node).all(|(n, generation)| generation >= needed(n));
            self.world.set("Known", &[e], i64::from(inherits && self.holds("closed", &[e])));
        }
    }

    fn compare(&self, s: i64, voter: &Server) -> Result<(), String> {
        let ensure_equal = |name: &str, point: &[i64], actual: i64| {
            let expected = self.world.value(name, point);
            ensure(actual == expected, || format!("`{name}` of {point:?} is {actual}, should be {expected}"))
        };
        let (j, n) = self.membership(voter)?;
        let values = [("votes", 1), ("epoch", j), ("seat", n), ("counter", to_i64(voter.state.counter))];
        let key = voter.state.lock.map(|(value, _)| ("key", owner(value)));
        values.into_iter().chain(key).try_for_each(|(name, actual)| ensure_equal(name, &[s], actual))?;
        generations(voter).try_for_each(|(n, generation)| ensure_equal("roster", &[j, n], generation))
    }

    fn step(&mut self, name: &'static str, parameters: &[(&str, i64)]) -> Result<(), String> {
        self.world.step(name, parameters).map(|()| self.count(name))
    }

    fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    fn holds(&self, function: &str, point: &[i64]) -> bool {
        self.world.value(function, point) != 0
    }

    fn now(&self) -> i64 {
        self.world.value("now", &[])
    }

    fn expiry(&self, node: &Server, o: i64) -> i64 {
        self.now() + to_i64(node.protection(token_rules::owner(o as usize - 1)))
    }

    fn is_shortened(&self, s: i64, node: &Server, o: i64) -> bool {
        self.expiry(node, o) < self.world.value("expiry", &[s, o])
    }

    fn has_successor(&self, s: i64) -> bool {
        self.seats(|c| c > s && self.holds("admitted", &[c])) & self.seats(|c| c == s) != 0
    }

    /// The seats of these servers: bit n is seat n.
    fn seats(&self, test: impl Fn(i64) -> bool) -> i64 {
        let servers = (0..index(self.admissions.len())).filter(|s| test(*s));
        servers.fold(0, |seats, s| seats | 1 << self.world.value("seat", &[s]))
    }

    fn is_quorum(&self, seats: i64) -> bool {
        self.quorum.is_reached_by(seats.count_ones() as usize)
    }

    fn server(&self, executed: &ExecutedRequest) -> Result<i64, String> {
        self.servers.get(&executed.node).copied().ok_or_else(|| "a host votes without an admission".into())
    }

    /// A voter's run and seat.
    fn membership(&self, voter: &Server) -> Result<(i64, i64), String> {
        let epoch = voter.state.record.epoch.ok_or("a node without a vote has answered")?;
        Ok((self.run(epoch)?, index(voter.seating.as_ref().ok_or("a voter has no seat")?.seat)))
    }

    fn run(&self, epoch: u64) -> Result<i64, String> {
        let run = self.epochs.iter().position(|drawn| *drawn == epoch);
        run.map(index).ok_or_else(|| format!("epoch {epoch} is of no run"))
    }
}

/// Each seat, and its generation in the node's roster.
fn generations(node: &Server) -> impl Iterator<Item = (i64, i64)> {
    (0..).zip(node.seating.iter().flat_map(|seating| &seating.roster).map(|seat| to_i64(seat.generation)))
}

fn owners() -> impl Iterator<Item = i64> {
    1..=index(MAX_ATTEMPTS)
}

fn owner(value: Owner) -> i64 {
    if value == Owner::CONFLICT { NO_OWNER } else { attempt(value) + 1 }
}

/// Whether a key with this value is an entry of the owner.
fn covers(value: Owner, o: i64) -> bool {
    value == Owner::CONFLICT || owner(value) == o
}
