//! Replays a trace with copied servers as steps of `rules/seats.rules`.
//!
//! Each admission creates a server of the rules, which its host represents until it loses data or is admitted
//! again. A voter's epoch, seat, roster, counter and key must follow the rules, and every lease and token that a
//! session reports must be a win. The replay ends where a bootstrap violates the assumption of the rules.

use std::collections::{BTreeMap, BTreeSet};

use redfence_proof::rules::Rules;
use redfence_proof::world::World;
use redfence_proto::operation::Operation;
use redfence_proto::rejoin::node::NAME;
use redfence_proto::rejoin::{Command, Response, Seating, Server};
use redfence_proto::{Owner, Quorum, Reply, Request};

use crate::clients::ATTEMPTS;
use crate::exclusion::Tally;
use crate::mirror::{self, attempt, ensure, index, number, voting};
use crate::trace::{Asker, Deed, Fact, Role, Work};
use crate::wins::{Win, wins};

/// In the tally: the replay has ended early, because the assumption about bootstraps does not hold.
pub(crate) const UNCOVERED: &str = "uncovered bootstrap";

/// The owner of an absent key, and of the conflict value. It asks for nothing.
const NOBODY: i64 = 0;

/// The trace must begin with a complete bootstrap, which is the first state of the rules.
pub(crate) fn replay(rules: &Rules, quorum: Quorum, trace: &[Fact]) -> Result<Tally, String> {
    let wins = wins(trace, quorum);
    let mut replay = Replay::new(rules, quorum, trace, &wins);
    let start = replay.begin(trace)?;
    for (at, fact) in trace.iter().enumerate().skip(start) {
        replay.follow(at, fact).map_err(|rule| format!("{rule}\n  fact {at}: {fact:?}"))?;
        if replay.tally.contains_key(UNCOVERED) {
            break;
        }
    }
    Ok(replay.tally)
}

struct Replay<'t> {
    world: World<'t>,
    quorum: Quorum,
    wins: &'t [Win],
    /// The epoch of each run.
    epochs: Vec<u64>,
    /// Each server's admission, and its position in the trace.
    births: Vec<(usize, &'t Deed)>,
    /// The server whose data each host has.
    servers: BTreeMap<usize, i64>,
    /// For each run, the hosts that accepted its claim: their servers and their records of the seats.
    claimed: BTreeMap<i64, Vec<(Option<i64>, &'t Seating)>>,
    tally: Tally,
}

impl<'t> Replay<'t> {
    fn new(rules: &'t Rules, quorum: Quorum, trace: &'t [Fact], wins: &'t [Win]) -> Self {
        let (mut epochs, mut births, mut admitted) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (at, fact) in trace.iter().enumerate() {
            if let Fact::Draws(settings) = fact {
                epochs.push(settings.plan.epoch);
            } else if let Fact::Does(deed) = fact
                && let Some(Request::Admit { epoch, .. }) = deed.join_request()
                && deed.after.state.record.epoch == Some(epoch)
                && admitted.insert((deed.node, epoch))
            {
                births.push((at, deed));
            }
        }
        let sizes = [
            ("Node", quorum.nodes()),
            ("Server", births.len()),
            ("Owner", ATTEMPTS + 1),
            ("Round", wins.len()),
            ("Run", epochs.len()),
        ];
        let (servers, claimed, tally) = Default::default();
        Self { world: World::new(rules, &sizes), quorum, wins, epochs, births, servers, claimed, tally }
    }

    /// Sets the fixed functions and the first state. Returns the position after the first bootstrap.
    fn begin(&mut self, trace: &[Fact]) -> Result<usize, String> {
        let mut start = 0;
        for (s, (at, deed)) in (0..).zip(self.births.clone()) {
            let (j, n) = self.membership(&deed.after)?;
            self.world.set("birth", &[s], j);
            self.world.set("seat", &[s], n);
            self.world.set("fills", &[j, n], 1);
            if j == 0 {
                self.set_roster(j, &deed.after);
                self.world.set("admitted", &[s], 1);
                self.world.set("votes", &[s], 1);
                self.world.set("entered", &[s, j], 1);
                self.world.set("counter", &[s], number(deed.after.state.number));
                self.servers.insert(deed.node, s);
                start = at + 1;
            }
        }
        for (r, win) in (0..).zip(self.wins) {
            for &at in &win.replies {
                let Fact::Does(deed) = &trace[at] else { continue };
                let (j, n) = self.membership(&deed.after)?;
                self.world.set("epoch-of", &[r], j);
                self.world.set("quorum", &[r], self.world.value("quorum", &[r]) | 1 << n);
            }
            self.world.set("owner", &[r], owner(win.owner));
            self.world.set("for-token", &[r], i64::from(win.token.is_some()));
            self.world.set("token", &[r], win.token.map_or(0, number));
        }
        ["closed", "established", "bootstrap"].into_iter().for_each(|flag| self.world.set(flag, &[0], 1));
        self.world.set("begun", &[NOBODY], 1);
        self.world.begin().map(|()| start)
    }

    fn follow(&mut self, at: usize, fact: &'t Fact) -> Result<(), String> {
        match *fact {
            Fact::Begins { role: Role::Holder, owner: value } => {
                self.step("begin", &[("O", owner(value))])?
            }
            Fact::Sends {
                operation: Operation::Request(Request::Release { owner }) | Operation::End { owner, .. },
                ..
            } => owners().filter(|o| covers(owner, *o)).try_for_each(|o| self.step("end", &[("O", o)]))?,
            Fact::Closes { run, is_bootstrap } => {
                self.world.set("bootstrap", &[index(run)], i64::from(is_bootstrap))
            }
            Fact::Does(ref deed) => match self.births.iter().position(|(birth, _)| *birth == at) {
                Some(s) => self.admits(index(s), deed)?,
                None => self.executes(deed)?,
            },
            Fact::Returns { node, is_intact, .. } => {
                let server =
                    if is_intact { self.servers.get(&node).copied() } else { self.servers.remove(&node) };
                server.map_or(Ok(()), |s| self.step("stop", &[("S", s)]))?;
            }
            Fact::Ticks { most, .. } => self.step("tick", &[("L", self.now() + number(most))])?,
            Fact::Evicts { .. } | Fact::Counts { .. } => return Err("only the token rules have this".into()),
            Fact::Begins { .. } | Fact::Sends { .. } | Fact::Reports { .. } | Fact::Draws(_) => {}
        }
        (0..).zip(self.wins).try_for_each(|(r, win)| self.advance_round(r, win, at, fact))
    }

    fn advance_round(&mut self, r: i64, win: &Win, at: usize, fact: &Fact) -> Result<(), String> {
        if at == win.start {
            self.world.set("deadline", &[r], self.now() + number(win.ttl));
        } else if at == win.end {
            let has_won = self.is_quorum(self.world.value("quorum", &[r])) && self.world.is("won", &[r])?;
            ensure(has_won, || format!("no quorum of seats has answered {win:?}"))?;
            self.count(if win.token.is_some() { "won token" } else { "won lease" });
        } else if let Fact::Does(deed) = fact
            && win.replies.contains(&at)
        {
            let (s, expiry) = (self.server(deed)?, self.expiry(&deed.after, owner(win.owner)));
            self.step(
                if win.token.is_some() { "vote" } else { "accept" },
                &[("R", r), ("S", s), ("L", expiry)],
            )?;
        }
        Ok(())
    }

    /// Any request but a successful admission.
    fn executes(&mut self, deed: &'t Deed) -> Result<(), String> {
        let after = &deed.after;
        if voting(&after.state).epoch.is_none() {
            return self.executes_without_vote(deed);
        }
        let (s, (j, _)) = (self.server(deed)?, self.membership(after)?);
        let is_own_run = matches!(deed.from, Asker::Join(run) if index(run) == j);
        if self.has_successor(s) {
            self.count("superseded voter");
        }
        self.follow_entries(s, after)?;
        let counter = ("V", number(after.state.number));
        match deed.work {
            Work::Operation(
                Operation::Request(Request::Acquire { owner: value, .. })
                | Operation::Restore { owner: value, .. },
                Ok(Reply::Mine(_)),
            ) => self.step("grant", &[("S", s), ("O", owner(value)), counter])?,
            Work::Operation(Operation::Request(Request::Confirm { .. }), _) => {
                self.step("count", &[("S", s), counter])?
            }
            Work::Command(Command::Join { request: Request::Raise { .. }, .. }, _) => {
                if self.world.value("epoch", &[s]) != j {
                    self.raises(j, s, after)?;
                    if !is_own_run && deed.from != Asker::Nobody {
                        self.count("caught up");
                    }
                }
                if is_own_run {
                    self.step(
                        "report",
                        &[("J", j), ("S", s), ("V", after.state.record.high.map_or(0, number))],
                    )?;
                }
            }
            Work::Command(Command::Read { after: ref cursor, .. }, Response::Page(ref page))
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

    fn executes_without_vote(&mut self, deed: &'t Deed) -> Result<(), String> {
        if let Some(&s) = self.servers.get(&deed.node) {
            if self.holds("votes", &[s]) {
                self.step("stop", &[("S", s)])?;
            }
            // A run has overwritten a key, so the host no longer has that server's data.
            if owners().any(|o| !self.holds("ended", &[o]) && self.is_shortened(s, &deed.after, o)) {
                self.servers.remove(&deed.node);
            }
        }
        if let (Some(Request::Claim { epoch }), Some(seating)) = (deed.join_request(), &deed.after.seating) {
            let j = self.run(epoch)?;
            self.claimed.entry(j).or_default().push((self.servers.get(&deed.node).copied(), seating));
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

    fn raises(&mut self, j: i64, s: i64, after: &Server) -> Result<(), String> {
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

    /// A bootstrap takes all its steps at its first admission, because the claimed servers no longer change.
    fn bootstraps(&mut self, j: i64, after: &Server) -> Result<(), String> {
        self.set_roster(j, after);
        let claimed = self.claimed.remove(&j).unwrap_or_default();
        // The assumption excuses only generations that the run could not know.
        for (n, seat) in claimed.iter().flat_map(|(_, seating)| (0..).zip(&seating.roster)) {
            let is_new = self.world.value("roster", &[j, n]) > number(seat.generation);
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

    fn admits(&mut self, s: i64, Deed { node, after, .. }: &Deed) -> Result<(), String> {
        let (j, n) = self.membership(after)?;
        let is_bootstrap = self.holds("bootstrap", &[j]);
        if is_bootstrap && !self.holds("closed", &[j]) {
            self.bootstraps(j, after)?;
        }
        if (is_bootstrap && !self.holds("established", &[j])) || self.holds("barred", &[j, n]) {
            self.count(UNCOVERED);
            return Ok(());
        }
        let floor = number(after.state.number);
        let below = self.seats(|c| self.holds("heard", &[j, c]) && self.world.value("told", &[j, c]) < floor);
        ensure(self.is_quorum(below), || format!("no quorum of seats has reported less than {floor}"))?;
        owners().for_each(|o| self.world.set("Copy", &[o], self.expiry(after, o)));
        let key = after.state.lock.map_or(NOBODY, |(value, _)| owner(value));
        self.step("admit", &[("J", j), ("S", s), ("O", key), ("Q", below), ("V", floor)])?;
        self.count(if is_bootstrap { "admitted by a bootstrap" } else { "admitted by a rejoin" });
        self.servers.insert(*node, s);
        self.compare(s, after)
    }

    /// Takes the run's roster from the first node that records it. The run knows every epoch that this allows.
    fn set_roster(&mut self, j: i64, node: &Server) {
        generations(node).for_each(|(n, generation)| self.world.set("roster", &[j, n], generation));
        for e in 0..index(self.epochs.len()) {
            let needed = |n| self.world.value("roster", &[e, n]) + self.world.value("fills", &[j, n]);
            let inherits = generations(node).all(|(n, generation)| generation >= needed(n));
            self.world.set("Known", &[e], i64::from(inherits && self.holds("closed", &[e])));
        }
    }

    fn compare(&self, s: i64, voter: &Server) -> Result<(), String> {
        let same = |what: &str, point: &[i64], is: i64| {
            let should = self.world.value(what, point);
            ensure(is == should, || format!("`{what}` of {point:?} is {is}, should be {should}"))
        };
        let (j, n) = self.membership(voter)?;
        let values = [("votes", 1), ("epoch", j), ("seat", n), ("counter", number(voter.state.number))];
        let key = voter.state.lock.map(|(value, _)| ("key", owner(value)));
        values.into_iter().chain(key).try_for_each(|(what, is)| same(what, &[s], is))?;
        generations(voter).try_for_each(|(n, generation)| same("roster", &[j, n], generation))
    }

    fn step(&mut self, name: &'static str, parameters: &[(&str, i64)]) -> Result<(), String> {
        self.world.step(name, parameters).map(|()| self.count(name))
    }

    fn count(&mut self, what: &'static str) {
        *self.tally.entry(what).or_default() += 1;
    }

    fn holds(&self, function: &str, point: &[i64]) -> bool {
        self.world.value(function, point) != 0
    }

    fn now(&self) -> i64 {
        self.world.value("now", &[])
    }

    fn expiry(&self, node: &Server, o: i64) -> i64 {
        self.now() + number(node.protection(mirror::owner(o as usize - 1)))
    }

    fn is_shortened(&self, s: i64, node: &Server, o: i64) -> bool {
        self.expiry(node, o) < self.world.value("expiry", &[s, o])
    }

    fn has_successor(&self, s: i64) -> bool {
        self.seats(|c| c > s && self.holds("admitted", &[c])) & self.seats(|c| c == s) != 0
    }

    /// The seats of these servers: bit n is seat n.
    fn seats(&self, test: impl Fn(i64) -> bool) -> i64 {
        let servers = (0..index(self.births.len())).filter(|s| test(*s));
        servers.fold(0, |seats, s| seats | 1 << self.world.value("seat", &[s]))
    }

    fn is_quorum(&self, seats: i64) -> bool {
        self.quorum.is_reached_by(seats.count_ones() as usize)
    }

    fn server(&self, deed: &Deed) -> Result<i64, String> {
        self.servers.get(&deed.node).copied().ok_or_else(|| "a host votes without an admission".into())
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
    (0..).zip(node.seating.iter().flat_map(|seating| &seating.roster).map(|seat| number(seat.generation)))
}

fn owners() -> impl Iterator<Item = i64> {
    1..=index(ATTEMPTS)
}

fn owner(value: Owner) -> i64 {
    if value == Owner::CONFLICT { NOBODY } else { attempt(value) + 1 }
}

/// Whether a key with this value is an entry of the owner.
fn covers(value: Owner, o: i64) -> bool {
    value == Owner::CONFLICT || owner(value) == o
}
