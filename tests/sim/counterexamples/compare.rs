//! Compares the simulation with the model after each step.

use redfence_proto::mutant::Mutants;
use redfence_proto::redlock::Output;
use redfence_proto::{Event, FencingToken};
use redfence_testing::counterexample::Action;
use redfence_testing::trace::Moment;

use super::LOCK_NAME;
use super::replay::Replay;
use crate::checker;
use crate::timeline::Timeline;
use crate::world::Host;
use crate::world::counter_store::{StoreReply, StoreRequest};
use crate::world::log::{LogEntry, LogEvent};

pub(super) struct ComparedStep {
    sentence: String,
    model: ComparedState,
    pub(super) simulated: ComparedState,
}

/// The state that is compared. Vectors are indexed by client or by node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ComparedState {
    pub(super) in_validity: Vec<bool>,
    /// The client and the attempt that own each node's key.
    keys: Vec<Option<(usize, u64)>>,
    /// How much each node's counter has grown since the start, or 0 if it has fallen.
    counters: Vec<u64>,
    violated: bool,
}

/// The result of replaying a counterexample.
pub(super) struct ReplayResult {
    pub(super) steps: Vec<ComparedStep>,
    entries: Vec<LogEntry>,
    pub(super) problems: Vec<String>,
}

impl Replay {
    /// Performs all actions of the counterexample, and then those in `afterwards`.
    pub(super) fn finish(mut self, property: &str, afterwards: &[Action]) -> ReplayResult {
        self.perform_all();
        let compared = self.checkpoints.len();
        afterwards.iter().for_each(|action| self.perform(*action));
        let entries = self.world.log.take();
        let findings = checker::check(&entries, &self.world);
        let mut timeline = Timeline::new(&entries, &self.world, LOCK_NAME);
        let mut seen = 0;
        let mut simulated: Vec<(Moment, bool)> = Vec::new();
        for &(upto, time) in &self.checkpoints {
            entries[seen..upto].iter().for_each(|entry| timeline.observe(entry));
            seen = upto;
            let broken = checker::check(&entries[..upto], &self.world).by_property().contains_key(property);
            // Sample 1 µs early, because the next step may start with a clock jump at the same instant.
            simulated.push((timeline.at(time - 1), broken));
        }
        let mut steps = Vec::new();
        for (number, (moment, broken)) in simulated.iter().enumerate() {
            let sentence = match number {
                0 => "the start".to_owned(),
                _ if number >= compared => "afterwards".to_owned(),
                _ => self.trace.steps[number - 1].sentence.clone(),
            };
            let model = self.trace.moment(number.min(compared - 1));
            let violated =
                self.trace.moments().take(number + 1).any(|at| at.violated.iter().any(|p| p == property));
            steps.push(ComparedStep {
                sentence,
                model: ComparedState::new(model, &self.trace.start, violated),
                simulated: ComparedState::new(moment, &simulated[0].0, *broken),
            });
        }
        // With a mutant, nodes are expected to break the checker's rules.
        if self.world.config.lock.mutants == Mutants::NONE {
            self.failed_steps.extend(findings.problems);
        }
        ReplayResult { steps, entries, problems: self.failed_steps }
    }
}

impl ComparedState {
    fn new(moment: &Moment, start: &Moment, violated: bool) -> Self {
        let client = |lane: &str| moment.clients.iter().position(|client| client.lane == lane);
        let keys = moment.nodes.iter().map(|node| {
            let key = node.key.as_ref()?;
            Some((client(&key.client)?, key.attempt))
        });
        let growth = |(now, then): (&redfence_testing::trace::Node, &redfence_testing::trace::Node)| {
            now.number.saturating_sub(then.number)
        };
        Self {
            in_validity: moment.clients.iter().map(|client| client.in_validity).collect(),
            keys: keys.collect(),
            counters: moment.nodes.iter().zip(&start.nodes).map(growth).collect(),
            violated,
        }
    }
}

impl ReplayResult {
    /// The number of the first step after which the simulation differs from the model.
    fn first_difference(&self) -> Option<usize> {
        self.steps.iter().position(|step| step.model != step.simulated)
    }

    pub(super) fn is_violated(&self) -> bool {
        self.steps.last().is_some_and(|step| step.simulated.violated)
    }

    /// The token that this client has won with.
    pub(super) fn token_of(&self, client: u8) -> Option<Option<FencingToken>> {
        self.entries.iter().find_map(|entry| match &entry.event {
            LogEvent::Outputs { owner, outputs } if entry.host == Host::Worker(client) => {
                let starts_attempt = |earlier: &LogEntry| match &earlier.event {
                    LogEvent::Start { owner: started_owner, lock_name, .. } => {
                        started_owner == owner && lock_name == LOCK_NAME
                    }
                    _ => false,
                };
                let won = outputs.iter().find_map(|output| match output {
                    Output::Event(Event::Acquired { token, .. }) => Some(*token),
                    _ => None,
                });
                won.filter(|_| self.entries.iter().any(starts_attempt))
            }
            _ => None,
        })
    }

    /// The clients that the store rejected, and whether the rejected request was a read.
    pub(super) fn fenced(&self) -> Vec<(Host, bool)> {
        let fenced = self.entries.iter().filter_map(|entry| match &entry.event {
            LogEvent::StoreAccess(access) if access.reply == StoreReply::Fenced => {
                Some((access.from?, matches!(access.request, StoreRequest::Read)))
            }
            _ => None,
        });
        fenced.collect()
    }

    /// The log and all compared states, for a failure message.
    pub(super) fn report(&self) -> String {
        let entries: Vec<_> = self.entries.iter().map(ToString::to_string).collect();
        let steps =
            self.steps.iter().enumerate().map(|(number, ComparedStep { sentence, model, simulated })| {
                let differs = if model == simulated { "" } else { "   <-- differs" };
                format!("{number} {sentence}{differs}\n    model {model:?}\n    here  {simulated:?}")
            });
        format!("{}\n{}\n{:?}", entries.join("\n"), steps.collect::<Vec<_>>().join("\n"), self.problems)
    }

    /// Asserts that the simulation matches the model after every step, and ends with this verdict.
    pub(super) fn assert_same(&self, violated: bool) {
        assert_eq!(self.problems, Vec::<String>::new(), "{}", self.report());
        assert_eq!(self.first_difference(), None, "{}", self.report());
        assert_eq!(self.is_violated(), violated, "{}", self.report());
    }

    /// Asserts that the simulation first differs from the model at `step`, and does not violate the property.
    pub(super) fn assert_averted_at(&self, step: usize) {
        assert_eq!(self.problems, Vec::<String>::new(), "{}", self.report());
        assert_eq!(self.first_difference(), Some(step), "{}", self.report());
        assert!(!self.is_violated(), "{}", self.report());
    }
}
