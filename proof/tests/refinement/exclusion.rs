//! Replays a trace of the shipped code as steps of `rules/exclusion.rules`.
//!
//! After every fact, each node's vote, epoch, claim and entries must equal those of the rules. Whenever a
//! session reports a win, a round of the rules must have won and must stay valid for at least as long.
//!
//! The owners of the rules are the quarantine (0), the leases (odd) and their tombstones (even). The
//! conflict value is an entry of each lease that it lists.

use std::collections::{BTreeMap, BTreeSet};

use redfence_proof::rules::Rules;
use redfence_proof::world::World;
use redfence_proto::lua::TOMBSTONE_PREFIX;
use redfence_proto::operation::Operation;
use redfence_proto::rejoin::node::NAME;
use redfence_proto::rejoin::{Command, Entry, Kind, Page, Response, Server, Settings};
use redfence_proto::session::Event;
use redfence_proto::{Owner, Quorum, Reply, Request, Round, Timestamp};

use crate::mirror::{attempt, ensure, index, number, owner, voting};
use crate::rounds::{Guess, guess};
use crate::trace::{Asker, Deed, Fact, Role, Work};

const QUARANTINE: i64 = 0;

/// How often each step was taken, and how often other things of interest occurred.
pub(crate) type Tally = BTreeMap<&'static str, u64>;

pub(crate) fn replay(rules: &Rules, quorum: Quorum, trace: &[Fact]) -> Result<Tally, String> {
    let rounds = guess(trace, quorum);
    let mut replay = Replay::new(rules, quorum, trace, &rounds)?;
    for (at, fact) in trace.iter().enumerate() {
        replay.follow(at, fact).map_err(|rule| format!("{rule}\n  fact {at}: {fact:?}"))?;
    }
    Ok(replay.tally)
}

struct Replay<'t> {
    world: World<'t>,
    rounds: &'t [Guess],
    runs: Vec<&'t Settings>,
    attempts: usize,
    /// The longest TTL that each node has accepted since it last lost data.
    longest: Vec<u64>,
    /// For each client, the round with the latest end of validity among those that it has won.
    best: BTreeMap<usize, i64>,
    /// The leases whose tombstones each run has read.
    buried: BTreeSet<(i64, i64)>,
    tally: Tally,
}

impl<'t> Replay<'t> {
    fn new(rules: &'t Rules, quorum: Quorum, trace: &'t [Fact], rounds: &'t [Guess]) -> Result<Self, String> {
        let runs = trace.iter().filter_map(|fact| if let Fact::Draws(run) = fact { Some(run) } else { None });
        let runs: Vec<_> = runs.collect();
        let attempts =
            trace.iter().filter(|fact| matches!(fact, Fact::Begins { role: Role::Holder, .. })).count();
        let sizes = [
            ("Node", quorum.nodes()),
            ("Owner", 2 * attempts + 1),
            ("Round", rounds.len()),
            ("Run", runs.len() + 1),
        ];
        let (world, origin, longest) =
            (World::new(rules, &sizes), index(runs.len()), vec![0; quorum.nodes()]);
        let (best, buried, tally) = Default::default();
        let mut replay = Self { world, rounds, runs, attempts, longest, best, buried, tally };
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
        for (r, guess) in (0..).zip(rounds) {
            let is_break = guess.role == Role::End;
            let values = [
                ("owner", lease(guess.owner) + i64::from(is_break)),
                ("ttl", number(guess.ttl)),
                ("quorum", guess.quorum),
                ("epoch-of", guess.epoch.map_or(Ok(origin), |epoch| replay.run(epoch))?),
                ("grants", i64::from(guess.round == Round::Grant)),
                ("extends", i64::from(matches!(guess.round, Round::Extend(_)))),
                ("timely", i64::from(guess.role == Role::Holder && guess.win.is_some())),
            ];
            values.into_iter().for_each(|(function, value)| replay.world.set(function, &[r], value));
        }
        replay.world.begin()?;
        Ok(replay)
    }

    fn follow(&mut self, at: usize, fact: &Fact) -> Result<(), String> {
        match *fact {
            Fact::Begins { .. } | Fact::Draws(_) => Ok(()),
            Fact::Sends { operation, .. } => self.sends(at, operation),
            Fact::Reports { event, now, .. } => self.reports(at, event, now),
            Fact::Closes { run, is_bootstrap: false } => self.step("close", &[("J", index(run))]),
            Fact::Closes { run, is_bootstrap: true } => {
                // The quarantine covers every TTL that a node or the client still knows of, up to the cap.
                let Settings { cap, remembered, .. } = self.runs[run];
                let span =
                    self.longest.iter().chain([remembered]).max().map_or(0, |ttl| cap.as_millis().min(*ttl));
                self.world.set("span", &[index(run)], number(span));
                self.step("bootstrap", &[("J", index(run))])
            }
            Fact::Does(ref deed) => {
                match deed.work {
                    Work::Operation(operation, Ok(reply)) => self.performs(at, deed, operation, reply)?,
                    Work::Operation(_, Err(_)) => {}
                    Work::Command(ref command, ref response) => self.executes(deed, command, response)?,
                }
                self.compare(deed.node, &deed.after)
            }
            Fact::Returns { node, is_intact, ref after } => {
                let is_trusted = after.state.record.terms.is_some_and(|terms| terms.trusts_restarts);
                if !is_intact {
                    self.longest[node] = 0;
                    self.owners().for_each(|o| self.world.set("Lives", &[o], life(after, o)));
                    self.step("crash", &[("N", index(node))])?;
                } else if !is_trusted {
                    self.step("restart", &[("N", index(node))])?;
                }
                self.compare(node, after)
            }
            Fact::Ticks { most, ref clients, ref after } => {
                for (n, node) in (0..).zip(after) {
                    self.owners().for_each(|o| self.world.set("Aged", &[n, o], life(node, o)));
                }
                for (r, guess) in (0..).zip(self.rounds) {
                    let passed = clients.get(guess.client).unwrap_or(&most);
                    self.world.set("Clock", &[r], self.world.value("elapsed", &[r]) + number(*passed));
                }
                self.step("tick", &[("D", number(most))])
            }
            Fact::Evicts { .. } => Err("the rules have no eviction".into()),
            Fact::Counts { node, ref after } => self.compare(node, after),
        }
    }

    fn sends(&mut self, at: usize, operation: Operation) -> Result<(), String> {
        if let Operation::Request(Request::Release { owner }) | Operation::End { owner, .. } = operation {
            self.meant(owner).try_for_each(|o| self.step("end", &[("O", o)]))?;
        }
        let Some((r, guess)) = self.round(|guess| guess.start == at) else { return Ok(()) };
        self.world.set("parent", &[r], self.best.get(&guess.client).copied().unwrap_or(r));
        self.step("start", &[("R", r)])
    }

    fn reports(&mut self, at: usize, event: Event, now: Timestamp) -> Result<(), String> {
        let Some((r, guess)) = self.round(|guess| guess.win == Some(at)) else { return Ok(()) };
        ensure(self.world.is("won", &[r])?, || format!("no quorum of one epoch has accepted {guess:?}"))?;
        let remaining = |r| self.world.apply("remaining", &[r]);
        let earlier = self.best.get(&guess.client).copied().unwrap_or(r);
        let best = if remaining(earlier)? > remaining(r)? { earlier } else { r };
        if let Event::Acquired { valid_until, .. } | Event::Extended { valid_until, .. } = event {
            // From here on, the session and the rules count down by the same clock.
            let (believed, proved) =
                (number(valid_until.since(now).as_micros() as u64), 10 * remaining(best)?);
            let is_over = believed == 0 && guess.role != Role::Holder;
            ensure(is_over || (proved > 0 && believed <= proved), || {
                format!("the lease is believed valid for {believed} us, and proved for {proved} us")
            })?;
        }
        self.best.insert(guess.client, best);
        self.count(match (guess.role, guess.round) {
            (Role::Holder, Round::Grant) => "won grant",
            (Role::Holder, _) => "won extension",
            (Role::Renew, _) => "won renewal",
            (Role::Check, _) => "won check",
            (Role::End, _) => "won break",
        });
        Ok(())
    }

    fn performs(&mut self, at: usize, deed: &Deed, operation: Operation, reply: Reply) -> Result<(), String> {
        let n = index(deed.node);
        match (operation, reply) {
            (Operation::Request(Request::Release { owner }) | Operation::End { owner, .. }, _) => {
                for o in self.meant(owner).filter(|o| life(&deed.after, *o) == 0) {
                    if self.world.value("life", &[n, o]) > 0 {
                        self.step("erase", &[("N", n), ("O", o)])?;
                        if deed.after.state.lock.is_some() {
                            self.count("left conflict");
                        }
                    }
                }
            }
            (
                Operation::Request(Request::Acquire { ttl, .. })
                | Operation::Restore { ttl, .. }
                | Operation::Renew { ttl, .. },
                Reply::Mine(_),
            ) if ttl.as_millis() > 1 => {
                self.longest[deed.node] = self.longest[deed.node].max(ttl.as_millis())
            }
            _ => {}
        }
        if let Some((r, guess)) = self.round(|guess| guess.replies.contains(&at)) {
            if guess.role == Role::Holder && guess.round != Round::Grant && guess.win.is_some() {
                let parent = [self.world.value("parent", &[r])];
                ensure(self.world.is("believed", &parent)?, || "a holder extends after its validity".into())?;
                // Only a break, or a quarantine that was too short, takes a holder out of that theorem.
                if !self.world.is("unbroken", &parent)? {
                    self.world.set("timely", &[r], 0);
                }
            }
            self.step("reply", &[("R", r), ("N", n)])?;
        }
        self.owners().try_for_each(|o| self.lengthen(n, o, &deed.after))
    }

    fn executes(&mut self, deed: &Deed, command: &Command, response: &Response) -> Result<(), String> {
        let n = index(deed.node);
        let heard_by = if let Asker::Join(run) = deed.from { Some(index(run)) } else { None };
        let record = voting(&deed.after.state);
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
                    if heard_by.is_some_and(|run| run != j) {
                        self.count("caught up");
                    }
                }
                Request::Admit { epoch, .. } if moved => self.admits(self.run(epoch)?, n, &deed.after)?,
                Request::Forget { .. } if moved => self.step("restart", &[("N", n)])?,
                _ => {}
            },
            (Command::Read { after, .. }, Response::Page(page)) => {
                heard_by.map_or(Ok(()), |j| self.reads(j, n, after.as_deref(), page))?;
            }
            (&Command::Write { epoch, quarantine, ref entries }, Response::Written) => {
                self.writes(self.run(epoch)?, n, quarantine, entries, &deed.after)?;
            }
            _ => {}
        }
        match heard_by.filter(|j| self.world.value("closed", &[*j]) == 0) {
            Some(j) if record.epoch.is_some() => self.step("look", &[("J", j), ("N", n)]),
            _ => Ok(()),
        }
    }

    fn reads(&mut self, j: i64, n: i64, after: Option<&str>, page: &Page) -> Result<(), String> {
        let ended = page.entries.iter().filter(|entry| matches!(entry.kind, Kind::Tombstone(_)));
        self.buried.extend(
            ended.filter(|entry| entry.owner != Owner::CONFLICT).map(|entry| (j, lease(entry.owner))),
        );
        // A rejoin reads its targets only to find what it can delete.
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

    fn writes(
        &mut self,
        j: i64,
        n: i64,
        quarantine: u64,
        entries: &[Entry],
        after: &Server,
    ) -> Result<(), String> {
        let mut page = Vec::from_iter((quarantine > 0).then_some(QUARANTINE));
        for Entry { kind, owner, life } in entries {
            match kind {
                // The lock key is one value, so writing it decides the entries of all leases.
                Kind::Lease(_) => page.extend(self.leases()),
                Kind::Tombstone(_) if *owner == Owner::CONFLICT => {}
                Kind::Tombstone(_) => page.push(lease(*owner) + 1),
            }
            self.count(match kind {
                Kind::Tombstone(_) => "copied tombstone",
                Kind::Lease(_) if *life == 0 => "pruned lease",
                Kind::Lease(_) if *owner == Owner::CONFLICT => "copied conflict",
                Kind::Lease(_) => "copied lease",
            });
        }
        if page.is_empty() {
            return Ok(());
        }
        self.read_if_alone(j, n)?;
        for o in self.owners() {
            let is_written = page.contains(&o) && !self.buries(j, n, o, life(after, o), after)?;
            self.world.set("Page", &[o], i64::from(is_written));
            self.world.set("Lives", &[o], life(after, o));
        }
        self.step("write", &[("J", j), ("N", n)])
    }

    fn admits(&mut self, j: i64, n: i64, after: &Server) -> Result<(), String> {
        if self.read_if_alone(j, n)? {
            for o in self.owners() {
                self.world.set(
                    "Page",
                    &[o],
                    i64::from(o != QUARANTINE || self.world.value("wrote", &[j, n, o]) == 0),
                );
                self.world.set("Lives", &[o], life(after, o));
            }
            self.step("write", &[("J", j), ("N", n)])?;
        }
        for o in self.leases() {
            if self.world.value("wrote", &[j, n, o]) == 0 {
                self.buries(j, n, o, 0, after)?;
            }
        }
        self.step("admit", &[("J", j), ("N", n)])
    }

    /// A single node keeps its entries, which equals reading them and writing them back at once.
    fn read_if_alone(&mut self, j: i64, n: i64) -> Result<bool, String> {
        let is_alone = self.longest.len() == 1;
        if is_alone {
            self.owners().for_each(|o| self.world.set("Page", &[o], 1));
            self.step("read", &[("J", j), ("N", n)])?;
        }
        Ok(is_alone)
    }

    /// Takes the step `bury` if the run has read the lease's tombstone and gives it less than it needs.
    fn buries(&mut self, j: i64, n: i64, o: i64, given: i64, after: &Server) -> Result<bool, String> {
        let buries = self.buried.contains(&(j, o)) && !self.world.is("enough", &[j, n, o, given])?;
        if buries {
            self.step("bury", &[("J", j), ("N", n), ("O", o)])?;
            self.lengthen(n, o, after)?;
        }
        Ok(buries)
    }

    fn lengthen(&mut self, n: i64, o: i64, after: &Server) -> Result<(), String> {
        let is_longer = life(after, o) > self.world.value("life", &[n, o]);
        if is_longer { self.step("stray", &[("N", n), ("O", o), ("L", life(after, o))]) } else { Ok(()) }
    }

    fn compare(&self, node: usize, state: &Server) -> Result<(), String> {
        let (n, record) = (index(node), voting(&state.state));
        let same = |what: &str, point: &[i64], is: i64| {
            let should = self.world.value(what, point);
            ensure(is == should, || format!("`{what}` of {point:?} is {is}, should be {should}"))
        };
        for (flag, function, epoch) in
            [("votes", "epoch", record.epoch), ("joining", "claim", record.joining)]
        {
            same(flag, &[n], i64::from(epoch.is_some()))?;
            epoch.map_or(Ok(()), |epoch| same(function, &[n], self.run(epoch)?))?;
        }
        self.owners().try_for_each(|o| same("life", &[n, o], life(state, o)))
    }

    fn step(&mut self, name: &'static str, parameters: &[(&str, i64)]) -> Result<(), String> {
        self.count(name);
        self.world.step(name, parameters)
    }

    fn count(&mut self, what: &'static str) {
        *self.tally.entry(what).or_default() += 1;
    }

    fn round(&self, is_it: impl Fn(&Guess) -> bool) -> Option<(i64, &'t Guess)> {
        (0..).zip(self.rounds).find(|(_, guess)| is_it(guess))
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
    fn meant(&self, value: Owner) -> impl Iterator<Item = i64> + use<> {
        self.leases().filter(move |o| value == Owner::CONFLICT || *o == lease(value))
    }
}

fn lease(owner: Owner) -> i64 {
    2 * attempt(owner) + 1
}

/// The state mapping of entries.
fn life(node: &Server, o: i64) -> i64 {
    number(match o {
        QUARANTINE => node.quarantine,
        _ if o % 2 == 0 => node.tombstones.get(&owner(o as usize / 2 - 1)).map_or(0, |(_, life)| *life),
        _ => node.protection(owner(o as usize / 2)),
    })
}
