//! Drives rejoins, which may crash at any time: concurrent ones in whole executions, and single ones on nodes
//! whose state changes arbitrarily.

use std::time::Duration;

use fastrand::Rng;
use redfence_proof::rules::Rules;
use redfence_proto::mutant::Mutants;
use redfence_proto::node::NodeState;
use redfence_proto::rejoin::{
    Command, History, JoinOutcome, Lineage, Plan, Response, Server, Settings, Start, Step,
};
use redfence_proto::values::{Record, Terms};
use redfence_proto::{Drift, NodeId, Quorum, Request, Timestamp};

use crate::lists::HostList;
use crate::pump::{self, Pump};
use crate::system::{Message, Payload, System};
use crate::token_rules::{TokenRules, ensure, to_i64};
use crate::trace::{Exchange, ExecutedRequest, Sender, TraceEvent};

/// The maximum number of joins in one execution.
pub(crate) const MAX_JOINS: usize = 16;

/// A production `Rejoin`, and the index of its run in the rules.
pub(crate) struct Joiner {
    /// Its clock is independent of all others.
    pub(crate) pump: Pump<5>,
    run: usize,
    epoch: u64,
    list: HostList,
    /// The list position of a node whose responses are all lost, so that the join proceeds without it.
    unreachable: Option<usize>,
    /// The join has claimed all nodes, so it is a bootstrap.
    claims_all: bool,
    is_closed: bool,
    /// The join has crashed or was abandoned, and gets no more input.
    is_stopped: bool,
}

impl Joiner {
    fn new(run: usize, settings: Settings, list: HostList, rng: &mut Rng) -> Self {
        let epoch = settings.plan.epoch;
        let mut pump = Pump::new(settings, Timestamp::ORIGIN);
        if rng.bool() {
            pump.rejoin.observe(rng.u64(1..9), rng.u64(..9));
        }
        Self {
            pump,
            run,
            epoch,
            list,
            unreachable: None,
            claims_all: false,
            is_closed: false,
            is_stopped: false,
        }
    }

    pub(crate) fn is_under_way(&self) -> bool {
        !self.is_stopped && !matches!(self.pump.step, Step::Done(_))
    }

    fn is_waiting(&self) -> bool {
        !self.is_stopped && matches!(self.pump.step, Step::Wait(_))
    }

    /// Returns whether the join took a new step.
    fn receive(&mut self, node: NodeId, response: Response) -> bool {
        self.is_under_way() && self.pump.receive(node, response)
    }

    /// Fires the join's timer, if it waits for one. Returns whether the join took a new step.
    fn wake(&mut self) -> bool {
        let is_waiting = self.is_waiting();
        if is_waiting {
            self.pump.wake();
        }
        is_waiting
    }

    /// Returns the latest step's requests, and the trace event if the run closes with this step.
    fn apply_step(&mut self) -> Result<(Vec<Message>, Option<TraceEvent>), String> {
        let mut requests = Vec::new();
        let mut claims = 0;
        let mut raises = 0;
        for (node, command) in self.pump.commands() {
            if let Command::Join { request, .. } = command {
                if let Request::Claim { epoch } | Request::Admit { epoch, .. } = request {
                    ensure(epoch == self.epoch, || format!("{request:?} is not of this run's epoch"))?;
                }
                claims += usize::from(matches!(request, Request::Claim { .. }));
                // Count only raises into this run's own epoch. Any other is a catch-up, which does
                // not close the run.
                raises += usize::from(matches!(request, Request::Raise { epoch, .. } if epoch == self.epoch));
            }
            requests.push(Message {
                from: Sender::Join(self.run),
                node: self.list[node.index()],
                payload: Payload::Command(command),
                lineage: self.pump.rejoin.lineage(),
            });
        }
        let closes = self.is_under_way() && !self.is_closed && (self.claims_all || raises > 0);
        let trace_event =
            closes.then_some(TraceEvent::JoinClosed { run: self.run, is_bootstrap: self.claims_all });
        self.is_closed |= closes;
        self.claims_all |= claims == self.list.len();
        Ok((requests, trace_event))
    }
}

fn settings(quorum: Quorum, epoch: u64, mutants: Mutants, rng: &mut Rng) -> Settings {
    let yields_to_others = rng.u8(..6) == 0;
    let defaults = pump::settings(quorum.nodes(), epoch);
    let plan = Plan {
        drift: Drift::default(),
        floor: rng.u64(..9),
        courtesy: Duration::from_millis(if yields_to_others { 20 } else { 0 }),
        start: if rng.u8(..4) > 0 { Start::Always } else { Start::UnlessLost },
        mutants,
        ..defaults.plan
    };
    Settings { plan, exact_floor: rng.bool(), places: Vec::new(), ..defaults }
}

// Joins in whole executions.

impl System<'_> {
    /// Usually starts a join if a node needs one, and occasionally if none does.
    pub(crate) fn maybe_join(&mut self) -> Result<(), String> {
        let first = self.nodes[self.list[0]].state.record.epoch;
        let votes =
            |node: &Server| !node.state.restarted && node.state.record.epoch == first && first.is_some();
        let is_settled = self.list.iter().all(|host| votes(&self.nodes[*host]));
        let is_under_way = self.joiners.iter().any(Joiner::is_under_way);
        let is_unlikely = is_settled || (is_under_way && !self.concurrent_joins);
        if (is_unlikely && self.rng.u8(..if is_settled { 30 } else { 6 }) > 0)
            || self.joiners.len() == MAX_JOINS
        {
            return Ok(());
        }
        let run = self.join()?;
        self.joiners[run].unreachable = (self.rng.u8(..4) == 0).then(|| self.rng.usize(..self.list.len()));
        // Sometimes finish the join at once, so that it overtakes the clients' rounds in flight.
        if self.rng.u8(..3) == 0 { self.finish(run).map(drop) } else { Ok(()) }
    }

    pub(crate) fn join(&mut self) -> Result<usize, String> {
        let run = self.joiners.len();
        // Choose the epoch at random, to check that the numeric order of epochs does not matter.
        let epoch = self.rng.u64(1 << 20..1 << 53);
        let mut settings = settings(self.quorum, epoch, self.mutants, &mut self.rng);
        settings.plan.trust_restarts = self.trusts_restarts;
        let list = self.random_list();
        settings.places = list.iter().map(|host| self.address_digest(*host)).collect();
        if !self.clients.is_empty() && self.rng.bool() {
            settings.cap = self.random_ttl();
            settings.remembered = self.random_ttl().as_millis();
        }
        self.record(TraceEvent::JoinStarted(settings.clone()))?;
        self.joiners.push(Joiner::new(run, settings, list, &mut self.rng));
        self.advance_joiner(run)?;
        Ok(run)
    }

    pub(crate) fn crash_a_joiner(&mut self) {
        let running = self.joiners.iter_mut().find(|joiner| joiner.is_under_way());
        if let Some(joiner) = running {
            joiner.is_stopped = true;
        }
    }

    pub(crate) fn deliver_to_joiner(
        &mut self,
        run: usize,
        node: NodeId,
        response: Response,
        lineage: Option<Lineage>,
    ) -> Result<(), String> {
        let joiner = &mut self.joiners[run];
        let response = if joiner.unreachable == Some(node.index()) { Response::Failed } else { response };
        if matches!(response, Response::Probed(_)) {
            // Report `same_process` at random, to check that safety does not depend on it.
            let same_process = self.lists_differ && self.rng.bool();
            joiner.pump.rejoin.learn(node, History { lineage, same_process });
        }
        if joiner.receive(node, response) { self.advance_joiner(run) } else { Ok(()) }
    }

    /// Fires the timer of the first waiting join.
    pub(crate) fn wake_a_joiner(&mut self) -> Result<(), String> {
        let waiting = self.joiners.iter().position(Joiner::is_waiting);
        waiting.map_or(Ok(()), |run| self.wake_joiner(run))
    }

    pub(crate) fn wake_joiner(&mut self, run: usize) -> Result<(), String> {
        if self.joiners[run].wake() { self.advance_joiner(run) } else { Ok(()) }
    }

    fn advance_joiner(&mut self, run: usize) -> Result<(), String> {
        let (requests, trace_event) = self.joiners[run].apply_step()?;
        self.in_flight.extend(requests);
        trace_event.map_or(Ok(()), |trace_event| self.record(trace_event))
    }

    /// Runs a whole join without interleaving other events.
    pub(crate) fn run_whole_join(&mut self) -> Result<JoinOutcome, String> {
        let run = self.join()?;
        self.finish(run)
    }

    fn finish(&mut self, run: usize) -> Result<JoinOutcome, String> {
        loop {
            let joiner = &mut self.joiners[run];
            ensure(!joiner.is_stopped, || "the run has died".into())?;
            match joiner.pump.step {
                Step::Done(outcome) => return Ok(outcome),
                Step::Wait(_) if joiner.pump.rejoin.survey().needs_rejoin() => self.wake_joiner(run)?,
                // The join only waits for the end of a quarantine.
                Step::Wait(_) => {
                    joiner.is_stopped = true;
                    return Ok(JoinOutcome::NotNeeded);
                }
                Step::Ask(_) => self.deliver_all(|message| message.from == Sender::Join(run))?,
            }
        }
    }
}

// A single join on nodes that change arbitrarily.

/// The epoch of the join under test. Smaller epochs belong to other joins.
const OWN_EPOCH: u64 = 4;

/// Runs this many joins, and returns how many moved a node into their epoch. Between any two requests, a node
/// may change to any state that does not involve that epoch.
pub(crate) fn check(rules: &Rules, mutants: Mutants, seed: u64, joins: usize) -> Result<usize, String> {
    let mut rng = Rng::with_seed(seed);
    let mut successes = 0;
    for join in 0..joins {
        let success = check_one(rules, mutants, &mut rng).map_err(|error| format!("join {join}: {error}"))?;
        successes += usize::from(success);
    }
    Ok(successes)
}

fn check_one(rules: &Rules, mutants: Mutants, rng: &mut Rng) -> Result<bool, String> {
    let quorum = Quorum::of([3, 4, 5][rng.usize(..3)]);
    let mut token_rules = TokenRules::new(rules, quorum, 0, 5);
    token_rules.runs = (1..=OWN_EPOCH).map(|epoch| (epoch, to_i64(epoch))).collect();
    let mut nodes = vec![Server::default(); quorum.nodes()];
    // Less interference lets the join reach its later steps more often.
    let interfere_one_in = rng.u8(2..40);
    let is_new = rng.u8(..3) == 0;
    if !is_new {
        for (node, state) in nodes.iter_mut().enumerate() {
            token_rules.set_node_state(node, randomize(&mut state.state, rng));
        }
    }
    let settings = settings(quorum, OWN_EPOCH, mutants, rng);
    let mut joiner = Joiner::new(OWN_EPOCH as usize, settings, (0..nodes.len()).collect(), rng);
    let mut in_flight: Vec<Message> = Vec::new();
    let mut has_stepped = true;
    loop {
        if std::mem::take(&mut has_stepped) {
            let (requests, trace_event) = joiner.apply_step()?;
            in_flight.extend(requests);
            trace_event.map_or(Ok(()), |trace_event| token_rules.observe(&trace_event))?;
        }
        if in_flight.is_empty() && !joiner.is_waiting() {
            return Ok(nodes.iter().any(|node| node.state.record.epoch == Some(OWN_EPOCH)));
        }
        if in_flight.is_empty() || rng.u8(..20) == 0 {
            has_stepped = joiner.wake();
            continue;
        }
        let Message { from, node, payload, .. } = in_flight.swap_remove(rng.usize(..in_flight.len()));
        match payload {
            Payload::Response(response) if from != Sender::Nobody => {
                has_stepped = joiner.receive(NodeId::new(node), response)
            }
            // The command times out, but still arrives.
            Payload::Command(_) if rng.u8(..40) == 0 => {
                in_flight.push(Message::new(Sender::Nobody, node, payload));
                in_flight.push(Message::new(from, node, Payload::Response(Response::Failed)));
            }
            Payload::Command(command) => {
                if rng.u8(..interfere_one_in) == 0 {
                    token_rules.set_node_state(node, randomize(&mut nodes[node].state, rng));
                }
                let response = nodes[node].execute(&command, 1, mutants);
                let exchange = Exchange::Command(command, response.clone());
                let executed = ExecutedRequest { node, from, exchange, after: nodes[node].clone() };
                token_rules.follow(&executed).map_err(|rule| format!("{rule}\n  {executed:?}"))?;
                in_flight.push(Message::new(from, node, Payload::Response(response)));
            }
            _ => {}
        }
    }
}

/// Gives a node a random state that other joins, data loss or restarts could leave, without this join's
/// epoch.
fn randomize<'n>(node: &'n mut NodeState, rng: &mut Rng) -> &'n NodeState {
    let epoch = (rng.u8(..4) > 0).then(|| 1 + rng.u64(..6) / 4);
    let joining = (epoch.is_none() && rng.bool()).then(|| rng.u64(1..OWN_EPOCH));
    let counter = rng.u64(..9);
    let terms = Some(Terms { cluster: 1, nodes: 0, longest: 0, trusts_restarts: false });
    let record = Record { epoch, joining, high: Some(counter + rng.u64(..3)), terms };
    *node = NodeState { record, counter, lock: None, restarted: false };
    node
}
