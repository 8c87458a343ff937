//! Rejoins, of which each may die at any moment: many at once in whole executions, and single ones
//! between whose commands anything happens.

use std::time::Duration;

use fastrand::Rng;
use redfence_proof::rules::Rules;
use redfence_proto::join::{JoinOutcome, Plan, Start, Step};
use redfence_proto::message::{Record, Terms};
use redfence_proto::mutant::Mutants;
use redfence_proto::node::NodeState;
use redfence_proto::rejoin::{Command, DEFAULT_CAP, History, Lineage, Rejoin, Response, Server, Settings};
use redfence_proto::{Drift, NodeId, NodeSet, Quorum, Request, Timestamp, Ttl};

use crate::lists::List;
use crate::mirror::{Mirror, ensure, number};
use crate::system::{Content, Message, System};
use crate::trace::{Asker, Deed, Fact, Work};

/// Runs in one whole execution.
pub(crate) const RUNS: usize = 16;

/// One shipped rejoin, and the place that it has in the description.
pub(crate) struct Joiner {
    rejoin: Rejoin<5>,
    run: usize,
    epoch: u64,
    list: List,
    /// The position whose responses it never gets, and which it therefore leaves behind.
    unreachable: Option<usize>,
    /// It has claimed all nodes: a bootstrap.
    claims_all: bool,
    is_closed: bool,
    /// Its own clock, on which nobody else's depends.
    now: Timestamp,
    pub(crate) state: State,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum State {
    Asking,
    Waiting(Timestamp),
    Done(JoinOutcome),
    Dead,
}

impl Joiner {
    fn new(run: usize, settings: Settings, list: List, dice: &mut Rng) -> (Self, Step) {
        let (epoch, now) = (settings.plan.epoch, Timestamp::ORIGIN);
        let (mut rejoin, step) = Rejoin::new(settings, now);
        if dice.bool() {
            rejoin.observe(dice.u64(1..9), dice.u64(..9));
        }
        (
            Self {
                rejoin,
                run,
                epoch,
                list,
                unreachable: None,
                claims_all: false,
                is_closed: false,
                now,
                state: State::Asking,
            },
            step,
        )
    }

    pub(crate) fn is_under_way(&self) -> bool {
        matches!(self.state, State::Asking | State::Waiting(_))
    }

    fn hear(&mut self, node: NodeId, response: Response) -> Option<Step> {
        let step = self.is_under_way().then(|| self.rejoin.handle(self.now, node, response));
        step.flatten()
    }

    /// The time has come that it waits for, if it does.
    fn wake(&mut self) -> Option<Step> {
        let State::Waiting(until) = self.state else { return None };
        self.now = until;
        self.rejoin.wake(until)
    }

    /// Says what is asked of the nodes, and whether the run closes with it.
    fn go_on(&mut self, step: Step) -> Result<(Vec<Message>, Option<Fact>), String> {
        let nodes;
        (self.state, nodes) = match step {
            Step::Ask(nodes) => (State::Asking, nodes),
            Step::Wait(until) => (State::Waiting(until), NodeSet::EMPTY),
            Step::Done(outcome) => (State::Done(outcome), NodeSet::EMPTY),
        };
        let (mut asked, mut claims, mut raises) = (Vec::new(), 0, 0);
        for node in nodes.iter() {
            let command = self.rejoin.command(node);
            if let Command::Join { request, .. } = command {
                if let Request::Claim { epoch } | Request::Admit { epoch, .. } = request {
                    ensure(epoch == self.epoch, || format!("{request:?} is not of this run's epoch"))?;
                }
                claims += usize::from(matches!(request, Request::Claim { .. }));
                // A raise into another run's epoch is a catch-up, and closes nothing.
                raises += usize::from(matches!(request, Request::Raise { epoch, .. } if epoch == self.epoch));
            }
            asked.push(Message {
                from: Asker::Join(self.run),
                node: self.list[node.index()],
                content: Content::Command(command),
                lineage: self.rejoin.lineage(),
            });
        }
        let closes = self.is_under_way() && !self.is_closed && (self.claims_all || raises > 0);
        let fact = closes.then_some(Fact::Closes { run: self.run, is_bootstrap: self.claims_all });
        self.is_closed |= closes;
        self.claims_all |= claims == self.list.len();
        Ok((asked, fact))
    }
}

fn settings(quorum: Quorum, epoch: u64, mutants: Mutants, dice: &mut Rng) -> Settings {
    let is_polite = dice.u8(..6) == 0;
    let plan = Plan {
        epoch,
        longest: Ttl::from_millis(50).expect("a TTL"),
        drift: Drift::default(),
        floor: dice.u64(..9),
        courtesy: Duration::from_millis(if is_polite { 20 } else { 0 }),
        start: if dice.u8(..4) > 0 { Start::Always } else { Start::UnlessLost },
        trust_restarts: false,
        mutants,
    };
    Settings {
        quorum,
        plan,
        cap: DEFAULT_CAP,
        remembered: 0,
        exact_floor: dice.bool(),
        places: Vec::new(),
        previous: 0,
        stragglers: NodeSet::EMPTY,
    }
}

// ---------------------------------------------------------------- in whole runs

impl System<'_> {
    /// Somebody finds nodes that should join; sometimes where none should.
    pub(crate) fn join_if_called_for(&mut self) -> Result<(), String> {
        let first = self.nodes[self.list[0]].state.record.epoch;
        let votes =
            |node: &Server| !node.state.restarted && node.state.record.epoch == first && first.is_some();
        let is_settled = self.list.iter().all(|host| votes(&self.nodes[*host]));
        let is_under_way = self.joiners.iter().any(Joiner::is_under_way);
        let is_unlikely = is_settled || (is_under_way && !self.rivals);
        if (is_unlikely && self.dice.u8(..if is_settled { 30 } else { 6 }) > 0) || self.joiners.len() == RUNS
        {
            return Ok(());
        }
        let run = self.join()?;
        self.joiners[run].unreachable = (self.dice.u8(..4) == 0).then(|| self.dice.usize(..self.list.len()));
        // A run that is much faster than the clients overtakes their rounds.
        if self.dice.u8(..3) == 0 { self.finish(run).map(drop) } else { Ok(()) }
    }

    pub(crate) fn join(&mut self) -> Result<usize, String> {
        let run = self.joiners.len();
        // The order of epochs means nothing.
        let epoch = self.dice.u64(1 << 20..1 << 53);
        let mut settings = settings(self.quorum, epoch, self.mutants, &mut self.dice);
        settings.plan.trust_restarts = self.trusted;
        let list = self.any_list();
        settings.places = list.iter().map(|host| self.place(*host)).collect();
        if !self.clients.is_empty() && self.dice.bool() {
            (settings.cap, settings.remembered) = (self.any_ttl(), self.any_ttl().as_millis());
        }
        self.record(Fact::Draws(settings.clone()))?;
        let (joiner, step) = Joiner::new(run, settings, list, &mut self.dice);
        self.joiners.push(joiner);
        self.joiner_goes_on(run, Some(step))?;
        Ok(run)
    }

    pub(crate) fn a_joiner_dies(&mut self) {
        let living = self.joiners.iter_mut().find(|joiner| joiner.is_under_way());
        if let Some(joiner) = living {
            joiner.state = State::Dead;
        }
    }

    pub(crate) fn tell_joiner(
        &mut self,
        run: usize,
        node: NodeId,
        response: Response,
        lineage: Option<Lineage>,
    ) -> Result<(), String> {
        let joiner = &mut self.joiners[run];
        let response = if joiner.unreachable == Some(node.index()) { Response::Failed } else { response };
        if matches!(response, Response::Probed(_)) {
            // Safety must not depend on `same_process`.
            joiner
                .rejoin
                .learn(node, History { lineage, same_process: self.lists_differ && self.dice.bool() });
        }
        let step = joiner.hear(node, response);
        self.joiner_goes_on(run, step)
    }

    /// The time has come that one of them waits for.
    pub(crate) fn wake_a_joiner(&mut self) -> Result<(), String> {
        let waiting = self.joiners.iter().position(|joiner| matches!(joiner.state, State::Waiting(_)));
        waiting.map_or(Ok(()), |run| self.wake_joiner(run))
    }

    pub(crate) fn wake_joiner(&mut self, run: usize) -> Result<(), String> {
        let step = self.joiners[run].wake();
        self.joiner_goes_on(run, step)
    }

    fn joiner_goes_on(&mut self, run: usize, step: Option<Step>) -> Result<(), String> {
        let Some(step) = step else { return Ok(()) };
        let (asked, fact) = self.joiners[run].go_on(step)?;
        self.wire.extend(asked);
        fact.map_or(Ok(()), |fact| self.record(fact))
    }

    /// A run from its beginning to its end, while nothing else happens.
    pub(crate) fn join_at_once(&mut self) -> Result<JoinOutcome, String> {
        let run = self.join()?;
        self.finish(run)
    }

    fn finish(&mut self, run: usize) -> Result<JoinOutcome, String> {
        loop {
            match self.joiners[run].state {
                State::Done(outcome) => return Ok(outcome),
                State::Dead => return Err("the run has died".into()),
                State::Waiting(_) if self.joiners[run].rejoin.survey().needs_rejoin() => {
                    self.wake_joiner(run)?
                }
                // It waits for the end of a quarantine.
                State::Waiting(_) => self.joiners[run].state = State::Done(JoinOutcome::NotNeeded),
                State::Asking => self.deliver_all(|message| message.from == Asker::Join(run))?,
            }
        }
    }
}

// ---------------------------------------------------------------- alone among nodes that do anything

/// The epoch of the run; smaller ones are others'.
const OWN: u64 = 4;

/// Runs so many joins. Between any two requests of a join, a node may get into any state that the
/// join has not brought it to. Says how many have given a node an epoch.
pub(crate) fn check(rules: &Rules, mutants: Mutants, seed: u64, joins: usize) -> Result<usize, String> {
    let mut dice = Rng::with_seed(seed);
    let mut successes = 0;
    for join in 0..joins {
        let success =
            check_one(rules, mutants, &mut dice).map_err(|error| format!("join {join}: {error}"))?;
        successes += usize::from(success);
    }
    Ok(successes)
}

fn check_one(rules: &Rules, mutants: Mutants, dice: &mut Rng) -> Result<bool, String> {
    let quorum = Quorum::of([3, 4, 5][dice.usize(..3)]);
    let mut mirror = Mirror::new(rules, quorum, 0, 5);
    mirror.runs = (1..=OWN).map(|epoch| (epoch, number(epoch))).collect();
    let mut nodes = vec![Server::default(); quorum.nodes()];
    // Without others the join gets far more often.
    let (disturbance, is_new) = (dice.u8(2..40), dice.u8(..3) == 0);
    for (node, state) in nodes.iter_mut().enumerate().filter(|_| !is_new) {
        mirror.stand_beside(node, replace(&mut state.state, dice));
    }
    let (mut joiner, step) =
        Joiner::new(OWN as usize, settings(quorum, OWN, mutants, dice), (0..nodes.len()).collect(), dice);
    let mut wire: Vec<Message> = Vec::new();
    let mut next = Some(step);
    loop {
        if let Some(step) = next.take() {
            let (asked, fact) = joiner.go_on(step)?;
            wire.extend(asked);
            fact.map_or(Ok(()), |fact| mirror.observe(&fact))?;
        }
        if wire.is_empty() && !matches!(joiner.state, State::Waiting(_)) {
            return Ok(nodes.iter().any(|node| node.state.record.epoch == Some(OWN)));
        }
        if wire.is_empty() || dice.u8(..20) == 0 {
            next = joiner.wake();
            continue;
        }
        let Message { from, node, content, .. } = wire.swap_remove(dice.usize(..wire.len()));
        match content {
            Content::Response(response) if from != Asker::Nobody => {
                next = joiner.hear(NodeId::new(node), response)
            }
            // The command is given up, and arrives all the same.
            Content::Command(_) if dice.u8(..40) == 0 => {
                wire.push(Message::new(Asker::Nobody, node, content));
                wire.push(Message::new(from, node, Content::Response(Response::Failed)));
            }
            Content::Command(command) => {
                if dice.u8(..disturbance) == 0 {
                    mirror.stand_beside(node, replace(&mut nodes[node].state, dice));
                }
                let response = nodes[node].execute(&command, 1, mutants);
                let work = Work::Command(command, response.clone());
                let deed = Deed { node, from, work, after: nodes[node].clone() };
                mirror.follow(&deed).map_err(|rule| format!("{rule}\n  {deed:?}"))?;
                wire.push(Message::new(from, node, Content::Response(response)));
            }
            _ => {}
        }
    }
}

/// Other runs, losses and restarts have done something to a node: it shows nothing of this run.
fn replace<'n>(node: &'n mut NodeState, dice: &mut Rng) -> &'n NodeState {
    let epoch = (dice.u8(..4) > 0).then(|| 1 + dice.u64(..6) / 4);
    let joining = (epoch.is_none() && dice.bool()).then(|| dice.u64(1..OWN));
    let own = dice.u64(..9);
    let terms = Some(Terms { cluster: 1, nodes: 0, longest: 0, trusts_restarts: false });
    let record = Record { epoch, joining, high: Some(own + dice.u64(..3)), terms };
    *node = NodeState { record, number: own, lock: None, restarted: false };
    node
}
