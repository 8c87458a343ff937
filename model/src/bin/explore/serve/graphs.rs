//! A cache of state graphs and of the verdicts of questions, which background threads search on demand. No request
//! waits for them.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use redfence_model::checker::{AnyState, Control, StateGraph, System, now};
use redfence_model::world::question;
use redfence_model::world::scenario::Scenario;

use super::run::Runs;

/// The limit of one search, which takes a few seconds.
const MAX_STATES: usize = 250_000;
const MAX_GRAPHS: usize = 8;
/// The limits of the search for a question's verdicts, which keeps no transitions.
const MAX_VERDICT_STATES: u64 = 2_000_000;
const MAX_VERDICT_TIME: Duration = Duration::from_secs(30);

/// What the server knows about the states of scenarios.
pub(super) struct Knowledge<'a> {
    pub(super) graphs: &'a Graphs,
    pub(super) runs: &'a Runs,
}

impl Knowledge<'_> {
    /// The invariants that are known to hold in every state of a question; `None` while they are searched.
    pub(super) fn holding_invariants(&self, scenario: &Scenario) -> Option<Vec<&'static str>> {
        if !question::is_question(scenario.name) {
            return Some(Vec::new());
        }
        let answered = self.runs.holding_invariants(scenario.name);
        if answered.is_empty() { self.graphs.holding_invariants(scenario) } else { Some(answered) }
    }
}

#[derive(Default)]
pub(super) struct Graphs(Mutex<Cache>);

#[derive(Default)]
struct Cache {
    /// The latest first.
    finished: VecDeque<CachedGraph>,
    running: Option<JoinHandle<CachedGraph>>,
    /// The invariants that hold in each question.
    verdicts: HashMap<&'static str, Vec<&'static str>>,
    running_question: Option<(&'static str, JoinHandle<Vec<&'static str>>)>,
}

struct CachedGraph {
    scenario: &'static str,
    root: AnyState,
    graph: Arc<StateGraph>,
}

impl Graphs {
    /// The graph of the states after `state`. If there is none yet, this starts its search, unless another is
    /// running.
    pub(super) fn after(&self, scenario: &Scenario, state: &AnyState) -> Option<Arc<StateGraph>> {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Ok(graph)) = cache.running.take_if(|search| search.is_finished()).map(JoinHandle::join) {
            cache.finished.push_front(graph);
            cache.finished.truncate(MAX_GRAPHS);
        }
        let answers = |cached: &&CachedGraph| {
            cached.scenario == scenario.name
                && (cached.root == *state || cached.graph.is_complete_after(state))
        };
        if let Some(cached) = cache.finished.iter().find(answers) {
            return Some(Arc::clone(&cached.graph));
        }
        cache.running.get_or_insert_with(|| start_search(scenario, state));
        None
    }

    /// If the question has not been searched yet, this starts its search, unless another is running.
    fn holding_invariants(&self, scenario: &Scenario) -> Option<Vec<&'static str>> {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((name, search)) = cache.running_question.take_if(|(_, search)| search.is_finished()) {
            cache.verdicts.insert(name, search.join().unwrap_or_default());
        }
        if let Some(holding) = cache.verdicts.get(scenario.name) {
            return Some(holding.clone());
        }
        cache.running_question.get_or_insert_with(|| {
            let searched = scenario.clone();
            let deadline = Some(now() + MAX_VERDICT_TIME);
            let control = Control { deadline, max_states: Some(MAX_VERDICT_STATES), ..Control::default() };
            let search = move || question::holding_invariants(&searched, &control);
            (scenario.name, std::thread::spawn(search))
        });
        None
    }
}

/// A small scenario is searched from its start, which answers for all its states.
fn start_search(scenario: &Scenario, state: &AnyState) -> JoinHandle<CachedGraph> {
    let model = scenario.model();
    let is_small = scenario.states.is_some_and(|states| states < MAX_STATES as u64);
    let root = if is_small { model.start() } else { state.clone() };
    let scenario = scenario.name;
    std::thread::spawn(move || {
        let graph = Arc::new(StateGraph::search(&model, &root, MAX_STATES));
        CachedGraph { scenario, root, graph }
    })
}
