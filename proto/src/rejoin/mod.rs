//! Giving a vote to nodes that are new, that restarted, or that lost their data (`R10`, `R15`).
//!
//! Such a node may have forgotten a lease, and could grant that lock a second time. Waiting for the longest
//! TTL would keep it out for that long. Simply copying the other nodes' leases is unsafe: a round that has
//! already counted the lost key can reach those nodes after they were read, and still win. A rejoin therefore
//! moves them to a new epoch before it reads them:
//!
//! ```text
//! probe -> claim -> probe again -> raise a quorum into a new epoch -> copy its entries -> admit
//! ```
//!
//! Every round counts only voters of one epoch. A round that counted the lost data therefore either reached
//! the other nodes before their raise, and is copied, or meets the new epoch and fails. Nothing waits for a
//! TTL, and no step depends on a clock.
//!
//! Where no quorum votes, a *bootstrap* claims all nodes and gives each the entries of all. Leases that
//! every node lost cannot be copied, so it also sets a *quarantine*, during which only new locks are refused.
//! If nobody remembers a TTL, as after `FLUSHALL` on every node, the bootstrap [waits](Rejoin::calls_roll) for connected holders instead.
//!
//! `join` decides the claims, raises and admissions, `transfer` what is copied, `roster` which servers belong
//! to the cluster, and `lineage` when voters need no new epoch.
//!
//! One execution of these steps is a *run*. Runs may overlap, and abandoning one is safe. [`Series`] decides
//! whether another run follows, and [`Schedule`] when a client begins a series by itself.

mod conflict;
pub(crate) mod floor;
pub(crate) mod join;
mod knowledge;
mod lineage;
mod message;
mod moves;
pub mod node;
pub(crate) mod plan;
mod roll_call;
mod roster;
mod schedule;
mod seat;
mod series;
mod server;
mod settings;
pub(crate) mod signs;
mod survey;
mod symmetry;
#[cfg(test)]
mod tests;
mod transfer;

use core::time::Duration;
use std::collections::BTreeMap;

pub use conflict::Owners;
pub use knowledge::{KnownEpoch, LongestTtl};
pub use lineage::{History, Lineage};
pub use message::{Command, Entry, Kind, Page, Probe, Response};
pub use moves::Destination;
pub use plan::{JoinOutcome, Plan, Start, Step};
pub use roll_call::{RollCall, Subscribers};
pub use schedule::{Goal, Schedule, Seen};
pub use seat::{Seat, Seating};
pub use series::{Sequel, Series};
pub use server::Server;
pub use settings::{Settings, place};
pub use signs::Signs;
pub use survey::{Availability, Survey};

use crate::mutant::mutated;
use crate::values::Record;
use crate::values::tally::MAX_NODES;
use crate::{NodeId, NodeSet, Request, Timestamp, Ttl};
use floor::Floor;
use join::Join;
use survey::Commands;
use transfer::Transfer;

/// The default for the longest quarantine.
pub const DEFAULT_CAP: Ttl = Ttl::from_millis(30_000).expect("within the bounds of a TTL");

/// The longest time between two probes.
pub const POLL: Duration = Duration::from_millis(500);

/// The shortest pause after a roll call that somebody has received. A client without a lease unsubscribes meanwhile.
const ROLL_CALL_PAUSE: Duration = Duration::from_millis(20);

/// Until then, a subscriber may be a client that has just released its last lease, so callers keep waiting.
const ROLL_CALL_GRACE: Duration = Duration::from_millis(200);

/// After this many pauses and round trips without progress, another client's rejoin is presumed dead.
const TAKEOVER_PAUSES: u32 = 4;

/// The most pauses before a takeover. Their number grows with each page that the other rejoin has copied.
const MAX_TAKEOVER_PAUSES: u32 = 24;

/// One run, on up to `MAX` nodes. Repeat it with a new epoch until it ends with [`JoinOutcome::NotNeeded`],
/// which it does once all nodes that respond vote together and have left any quarantine.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Rejoin<const MAX: usize = MAX_NODES> {
    /// The latest complete probe.
    survey: Survey,
    phase: Phase,
    /// `None` until a probe shows that there is something to do.
    join: Option<Join<MAX>>,
    pending: NodeSet,
    floor: Floor,
    /// A digest of other rejoins' claims and progress, and since when it is unchanged.
    other_rejoins: Option<(u64, Timestamp)>,
    /// The quarantine of the admitted nodes, once the copy is complete.
    copied_quarantine: Option<u64>,
    /// The votes of servers without a seat are revoked only once, so that a faulty one cannot block the run.
    has_revoked: bool,
    /// The epoch that voters were asked to catch up with since the last pause.
    catch_up_epoch: Option<u64>,
    /// The lineage to send with the current raises or admissions.
    lineage: Option<Lineage>,
    /// Whether the roll call of the latest probe may have reached a holder.
    has_found_holder: bool,
    /// When this run began to wait for such a client.
    awaits_holder_since: Option<Timestamp>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Phase {
    Probing {
        probes: Vec<Option<Probe>>,
        histories: BTreeMap<NodeId, History>,
        nodes: NodeSet,
        start: Timestamp,
        round_trip: Option<Duration>,
    },
    Waiting(Timestamp),
    /// Before the join, voters without a seat give up their vote, or voters catch up. A probe follows.
    Preparing(Commands),
    /// A claim, raise or admission is in flight.
    Joining,
    /// Leases are being copied. The admission of these nodes waits for that.
    Transferring(Box<Transfer>, NodeSet),
    Done,
}

impl<const MAX: usize> Rejoin<MAX> {
    /// Begins by probing every node.
    pub fn new(settings: Settings, now: Timestamp) -> (Self, Step) {
        let all = settings.quorum.all();
        let mut rejoin = Self {
            survey: Survey::new(settings, vec![None; all.len()]),
            phase: Phase::Done,
            join: None,
            pending: all,
            floor: Floor::default(),
            other_rejoins: None,
            copied_quarantine: None,
            has_revoked: false,
            catch_up_epoch: None,
            lineage: None,
            has_found_holder: false,
            awaits_holder_since: None,
        };
        let step = rejoin.probe(now, all);
        (rejoin, step)
    }

    /// What to send to this node for [`Step::Ask`].
    pub fn command(&self, node: NodeId) -> Command {
        let probed_epoch = self.survey.probes[node.index()].as_ref().and_then(|probe| probe.record.epoch);
        match (&self.phase, &self.join) {
            (Phase::Preparing(commands), _) => commands.get(&node).cloned().unwrap_or(Command::Probe),
            (Phase::Joining, Some(join)) => {
                let request = join.request(node);
                debug_assert!(
                    self.copied_quarantine.is_some() || !matches!(request, Request::Admit { .. }),
                    "an admission before the copy: {self:?}"
                );
                let seating = match request {
                    Request::Raise { .. } | Request::Admit { .. } => self.survey.roster.seating(node),
                    _ => None,
                };
                Command::Join { request, seating }
            }
            (Phase::Transferring(transfer, _), _) => {
                let mut command = transfer.command(node);
                if mutated!(self.plan().mutants, CopyBeforeRaise)
                    && let Command::Read { epoch, .. } = &mut command
                    && let Some(probed_epoch) = probed_epoch
                {
                    *epoch = probed_epoch;
                }
                command
            }
            _ => Command::Probe,
        }
    }

    /// The lineage to send with the current raises or admissions. A node records it if they change its epoch.
    pub fn lineage(&self) -> Option<Lineage> {
        self.lineage.clone()
    }

    /// Whether the host should reconnect to each node after its current command. The server may have a
    /// successor, to which its address now leads.
    pub fn reconnects(&self) -> bool {
        matches!(self.phase, Phase::Preparing(_)) && self.lineage.is_none()
    }

    /// Supplies the history that came with a node's response to a probe. Call it before
    /// [`handle`](Self::handle). Without histories, no voter catches up.
    pub fn learn(&mut self, node: NodeId, history: History) {
        if let Phase::Probing { histories, .. } = &mut self.phase
            && self.pending.contains(node)
        {
            histories.insert(node, history);
        }
    }

    /// Whether the host must send a *roll call* with each current probe: a message on the channel to which a client
    /// subscribes while it holds a lease. A subscription outlasts the loss of a running server's data.
    ///
    /// It can only delay a bootstrap, and only one that would set no quarantine.
    pub fn calls_roll(&self) -> bool {
        let settings = &self.survey.settings;
        let is_first_probe = self.join.is_none() && matches!(self.phase, Phase::Probing { .. });
        is_first_probe && settings.quarantine(settings.remembered) == 0
    }

    /// Takes the answers to the roll call. Call it before the last [`handle`](Self::handle) of the probe.
    pub fn note_roll_call(&mut self, roll_call: RollCall) {
        if self.calls_roll() && !mutated!(self.plan().mutants, NoRollCall) {
            self.has_found_holder |= roll_call.may_have_holder();
        }
    }

    /// Supplies the wall clock in microseconds, and the largest token that this client has seen. Call it
    /// before each [`handle`](Self::handle): a bootstrap starts above the latest values. Without it, a
    /// bootstrap starts above the nodes' counters and the plan's floor.
    pub fn observe(&mut self, unix_micros: u64, token: u64) {
        self.floor.observe(unix_micros, token);
    }

    /// Takes one node's response. Pass exactly one for each command, and drop any that comes later.
    pub fn handle(&mut self, now: Timestamp, node: NodeId, response: Response) -> Option<Step> {
        let was_pending = self.pending.remove(node);
        if !was_pending {
            return None;
        }
        let all_responded = self.pending.is_empty();
        match (&mut self.phase, response) {
            (Phase::Probing { probes, histories, nodes, start, round_trip }, response) => {
                if let Response::Probed(probe) = response {
                    if round_trip.is_none() {
                        *round_trip = Some(now.since(*start));
                    }
                    probes[node.index()] = Some(probe);
                }
                if !all_responded {
                    return None;
                }
                let nodes = *nodes;
                let round_trip = round_trip.unwrap_or_default();
                let probes = core::mem::take(probes);
                let histories = core::mem::take(histories);
                let survey = Survey::with_histories(self.survey.settings.clone(), probes, histories);
                let previous = core::mem::replace(&mut self.survey, survey);
                if let Some(stop) = self.take_seats(&previous.roster.seats) {
                    return Some(stop);
                }
                self.after_probe(now, nodes, round_trip)
            }
            (Phase::Preparing(_), _) if all_responded => {
                Some(self.probe(now, self.survey.settings.quorum.all()))
            }
            (Phase::Preparing(_), _) => None,
            (Phase::Joining, response) => {
                let reply = if let Response::Probed(probe) = response { Some(probe.record) } else { None };
                self.advance_join(now, [(node, reply)])
            }
            (Phase::Transferring(transfer, _), response) => {
                transfer.note(node, response);
                if all_responded { self.transfer(now) } else { None }
            }
            (Phase::Waiting(_) | Phase::Done, _) => {
                debug_assert!(false, "a command was pending although none was sent");
                None
            }
        }
    }

    /// Continues after the time that a [`Step::Wait`] named.
    pub fn wake(&mut self, now: Timestamp) -> Option<Step> {
        match self.phase {
            Phase::Waiting(until) if now < until => Some(Step::Wait(until)),
            Phase::Waiting(_) => Some(self.probe(now, self.survey.settings.quorum.all())),
            _ => None,
        }
    }

    /// The latest complete probe of the nodes.
    pub const fn survey(&self) -> &Survey {
        &self.survey
    }

    /// The quarantine of the nodes that this run admitted.
    pub fn quarantine(&self) -> Duration {
        Duration::from_millis(self.copied_quarantine.unwrap_or(0))
    }

    /// Whether the nodes' counters are ahead of every clock. After a bootstrap from old data, tokens can
    /// then repeat.
    pub const fn is_ahead_of_clocks(&self) -> bool {
        self.floor.lead() > 0
    }

    const fn plan(&self) -> &Plan {
        &self.survey.settings.plan
    }

    /// After the second probe, chooses the generations of the claimed nodes. `before` has the seats as they
    /// were before the claims. Returns a step only if the run must stop.
    fn take_seats(&mut self, before: &[Seat]) -> Option<Step> {
        let join = self.join.as_ref()?;
        if join.phase != join::Phase::ProbingAgain {
            return None;
        }
        let Survey { settings, probes, roster, .. } = &mut self.survey;
        // Check all nodes, because the join also admits a node whose reply to the claim was lost.
        for node in settings.quorum.all().iter() {
            let Some(probe) = &probes[node.index()] else { continue };
            if probe.record.joining != Some(join.plan.epoch) {
                continue;
            }
            let Some(index) = roster.seat_of(node) else { continue };
            // Stop if the seat has a new generation that may be more recent than this node's reply.
            // Another run may have taken over, and a still greater generation would displace the
            // server that it admits.
            let seat = roster.seats[index];
            let has_new_generation = before.get(index).is_some_and(|old| old.generation < seat.generation);
            if has_new_generation && !seat.precedes(probe.time) {
                let at = join.claimed;
                return Some(self.done(JoinOutcome::Stopped { at }));
            }
            roster.admit(node, probe, &settings.places, join.is_bootstrap(), settings.plan.mutants);
        }
        None
    }

    fn after_probe(&mut self, now: Timestamp, nodes: NodeSet, round_trip: Duration) -> Option<Step> {
        if self.join.is_none() {
            if let Some(step) = self.step_before_join(now, round_trip) {
                return Some(step);
            }
            self.join = Some(self.survey.join());
        }
        if self.floor.has_clock() {
            for probe in self.survey.probes.iter().flatten() {
                self.floor.note(probe.record, probe.time);
            }
            let floor = self.floor.value(self.survey.settings.exact_floor);
            self.join.as_mut()?.raise_floor(floor);
        }
        let replies: Vec<_> = nodes.iter().map(|node| (node, self.survey.reply(node))).collect();
        self.advance_join(now, replies)
    }

    /// The step to take if the join should not begin now.
    fn step_before_join(&mut self, now: Timestamp, round_trip: Duration) -> Option<Step> {
        let survey = &self.survey;
        if !survey.revocations.is_empty() && !self.has_revoked {
            self.has_revoked = true;
            return Some(self.prepare(survey.revocations.clone()));
        }
        // Voters that can enter an existing epoch need no new one (`R26`).
        if self.catch_up_epoch.is_none()
            && let Some((lineage, raises)) = survey.catch_up()
        {
            self.catch_up_epoch = Some(lineage.epoch);
            self.lineage = Some(lineage);
            return Some(self.prepare(raises));
        }
        let stragglers = survey.settings.stragglers.intersection(survey.voters());
        let must_join = survey.outside_main_epoch().without(stragglers);
        if survey.is_united() && must_join.is_empty() {
            let shortest_quarantine =
                survey.responded().iter().filter_map(|node| survey.remaining(node)).min();
            return match shortest_quarantine {
                Some(quarantine) => Some(self.wait(now + quarantine.min(POLL))),
                // Only stragglers are outside the epoch, and a join would create a new one just for them.
                None if survey.needs_rejoin() => Some(self.done(JoinOutcome::NotNeeded)),
                // Let the join run, so that it reports any node of another cluster.
                None => None,
            };
        }
        self.wait_for_holder(now).or_else(|| self.wait_for_other_rejoin(now, round_trip))
    }

    /// A pause, if the nodes look unused although a client holds a lease. It lasts at most the longest quarantine.
    fn wait_for_holder(&mut self, now: Timestamp) -> Option<Step> {
        if !self.has_found_holder || !self.survey.starts_unguarded() {
            return None;
        }
        let waited = now.since(*self.awaits_holder_since.get_or_insert(now));
        let left = self.survey.settings.cap.as_duration().saturating_sub(waited);
        if left.is_zero() {
            return None;
        }
        if waited >= ROLL_CALL_GRACE {
            self.survey.holder_wait = left;
        }
        Some(self.wait(now + waited.clamp(ROLL_CALL_PAUSE, POLL).min(left)))
    }

    /// A pause, if another client's rejoin seems to be making progress. `None` lets this run take over.
    fn wait_for_other_rejoin(&mut self, now: Timestamp, round_trip: Duration) -> Option<Step> {
        let base_pause = self.plan().courtesy;
        if base_pause.is_zero() {
            return None;
        }
        let digest = self.survey.other_rejoins_digest()?;
        let unchanged_since = match self.other_rejoins {
            Some((known, since)) if known == digest => since,
            _ => now,
        };
        self.other_rejoins = Some((digest, unchanged_since));
        // Taking over restarts the copy, so the other rejoin gets more time with each page. If nothing is
        // claimed, the epochs may differ only because a raise is in progress, which one more probe shows.
        let pages = self.survey.probes.iter().flatten().map(|probe| probe.progress).max().unwrap_or(0);
        let pauses =
            u32::try_from(pages).unwrap_or(u32::MAX).saturating_add(TAKEOVER_PAUSES).min(MAX_TAKEOVER_PAUSES);
        let (pause, takeover_timeout) = match digest {
            0 => (base_pause, base_pause),
            _ => (base_pause * (pauses / 6).max(1), base_pause * pauses + round_trip * TAKEOVER_PAUSES),
        };
        if now.since(unchanged_since) >= takeover_timeout {
            return None;
        }
        Some(self.wait(now + pause))
    }

    /// Passes replies to the join, and carries out its next step.
    fn advance_join(
        &mut self,
        now: Timestamp,
        replies: impl IntoIterator<Item = (NodeId, Option<Record>)>,
    ) -> Option<Step> {
        let join = self.join.as_mut()?;
        // Only the reply that completes the join's phase yields a step.
        let step = replies.into_iter().find_map(|(node, reply)| join.handle(node, reply))?;
        let nodes = match step {
            Step::Ask(nodes) => nodes,
            Step::Done(outcome) => return Some(self.done(self.survey.report_replaced(outcome))),
            Step::Wait(_) => unreachable!("a join never waits"),
        };
        let Settings { quorum, plan, .. } = self.survey.settings;
        if join.phase == join::Phase::Raising && !self.survey.histories.is_empty() {
            let lineages = nodes.iter().filter_map(|node| self.survey.lineage(node));
            self.lineage = Some(Lineage::after(plan.epoch, lineages));
        }
        let copies_early = mutated!(plan.mutants, CopyBeforeRaise) && self.copied_quarantine.is_none();
        // Every node gets the same kind of request. An admission waits until the leases are copied (`R15`).
        let transfer = match join.request(NodeId::new(0)) {
            Request::Handshake { .. } => return Some(self.probe(now, nodes)),
            Request::Admit { epoch, terms, .. } if join.is_bootstrap() => {
                let quarantine = self.survey.settings.quarantine(terms.longest);
                Transfer::new(quorum, epoch, nodes, nodes, quarantine, plan.mutants)
            }
            Request::Admit { epoch, .. } if self.copied_quarantine.is_none() => {
                Transfer::new(quorum, epoch, join.raised(), nodes, 0, plan.mutants)
            }
            Request::Raise { epoch, .. } if copies_early && self.survey.responded() != nodes => {
                let targets = self.survey.responded().without(nodes);
                Transfer::new(quorum, epoch, nodes, targets, 0, plan.mutants)
            }
            _ => {
                self.phase = Phase::Joining;
                return Some(self.send_to(nodes));
            }
        };
        self.phase = Phase::Transferring(Box::new(transfer), nodes);
        self.transfer(now)
    }

    /// Continues the copy. Afterwards, only the targets that completed it are admitted.
    fn transfer(&mut self, now: Timestamp) -> Option<Step> {
        let Phase::Transferring(transfer, postponed) = &mut self.phase else { return None };
        let next = transfer.advance();
        if !next.is_empty() {
            return Some(self.send_to(next));
        }
        let postponed = *postponed;
        let ready = transfer.targets;
        self.copied_quarantine = Some(transfer.quarantine);
        if ready.is_empty() {
            return Some(self.done(JoinOutcome::Stopped { at: postponed }));
        }
        let failed = if mutated!(self.plan().mutants, CopyBeforeRaise) {
            NodeSet::EMPTY
        } else {
            postponed.without(ready)
        };
        self.phase = Phase::Joining;
        // The join awaits a reply from every postponed node, so report those that are not asked as silent.
        if let Some(step) = self.advance_join(now, failed.iter().map(|node| (node, None))) {
            return Some(step);
        }
        Some(self.send_to(postponed.without(failed)))
    }

    fn probe(&mut self, now: Timestamp, nodes: NodeSet) -> Step {
        let probes = vec![None; self.survey.probes.len()];
        self.lineage = None;
        self.has_found_holder = false;
        self.phase =
            Phase::Probing { probes, histories: BTreeMap::new(), nodes, start: now, round_trip: None };
        self.send_to(nodes)
    }

    fn prepare(&mut self, commands: Commands) -> Step {
        let nodes = commands.keys().copied().collect();
        self.phase = Phase::Preparing(commands);
        self.send_to(nodes)
    }

    fn send_to(&mut self, nodes: NodeSet) -> Step {
        debug_assert!(nodes.without(self.survey.settings.quorum.all()).is_empty(), "unknown nodes: {nodes}");
        debug_assert!(
            !nodes.is_empty() || mutated!(self.plan().mutants),
            "no response would continue the run: {self:?}"
        );
        debug_assert!(
            self.join.is_some() || !matches!(self.phase, Phase::Joining | Phase::Transferring(..)),
            "a step of a join without one: {self:?}"
        );
        self.pending = nodes;
        Step::Ask(nodes)
    }

    fn wait(&mut self, until: Timestamp) -> Step {
        self.phase = Phase::Waiting(until);
        self.pending = NodeSet::EMPTY;
        self.catch_up_epoch = None;
        Step::Wait(until)
    }

    fn done(&mut self, outcome: JoinOutcome) -> Step {
        self.phase = Phase::Done;
        self.pending = NodeSet::EMPTY;
        // A catch-up leaves nothing for the join to do, but the run has still moved voters to a common epoch.
        if outcome == JoinOutcome::NotNeeded
            && let Some(epoch) = self.catch_up_epoch
        {
            let counter_bounds = self.survey.probes.iter().flatten().filter_map(|probe| probe.record.high);
            let floor = counter_bounds.max().unwrap_or(0);
            return Step::Done(JoinOutcome::Joined { admitted: NodeSet::EMPTY, epoch, floor });
        }
        Step::Done(outcome)
    }
}
