//! The graph of the states that follow one state, with the distance from each to a violation.
//!
//! stateright keeps only the states that it has visited. This search also keeps the transitions, so that it
//! answers for every state at once.

use std::collections::{HashMap, VecDeque};

use super::any_model::{AnyModel, AnyProperty, AnyState};
use super::system::{Specification, System};
use crate::world::Kind;

/// The distance of a state from which no target can be reached.
const UNREACHABLE: u32 = u32::MAX;

/// Whether an invariant can be violated after a state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reachability {
    /// The shortest way to a violation has this many steps. It has none if the state itself is one.
    Violation(usize),
    /// A way has this many steps. The search was cut short, and could have missed a shorter one.
    ViolationWithin(usize),
    /// No violation can be reached within the model's bounds.
    NoViolation,
    /// The search was cut short before it found a violation.
    Unknown,
}

/// The states that can be reached from a root, up to a limit.
pub struct StateGraph {
    /// The number of each state, by its digest.
    numbers: HashMap<u64, usize>,
    /// For each invariant, the distance from each state to a violation.
    to_violation: Vec<(&'static str, Vec<u32>)>,
    /// The distance from each state to one whose successors are unknown.
    to_frontier: Vec<u32>,
}

impl StateGraph {
    /// Searches breadth first from `root`, until it has found all states or at least `max_states`.
    pub fn search(model: &AnyModel, root: &AnyState, max_states: usize) -> Self {
        let invariants: Vec<AnyProperty> =
            model.properties().iter().copied().filter(|property| property.kind == Kind::Always).collect();
        let mut violations = vec![Vec::new(); invariants.len()];
        let mut note_violations = |number: usize, state: &AnyState| {
            for (invariant, found) in invariants.iter().zip(&mut violations) {
                if model.is_discovery(*invariant, state) {
                    found.push(number);
                }
            }
        };
        let mut numbers = HashMap::from([(root.digest(), 0)]);
        let mut predecessors = vec![Vec::new()];
        let mut frontier = VecDeque::from([(0, root.clone())]);
        note_violations(0, root);
        let mut successors = Vec::new();
        while numbers.len() < max_states
            && let Some((number, state)) = frontier.pop_front()
        {
            model.enabled(&state, &mut successors);
            for (_, successor) in successors.drain(..) {
                let next = *numbers.entry(successor.digest()).or_insert(predecessors.len());
                if next == predecessors.len() {
                    predecessors.push(Vec::new());
                    note_violations(next, &successor);
                    frontier.push_back((next, successor));
                }
                predecessors[next].push(number);
            }
        }
        let unexpanded = frontier.into_iter().map(|(number, _)| number).collect();
        let names = invariants.iter().map(|invariant| invariant.name);
        let to_violation = names.zip(violations.into_iter().map(|found| distances(&predecessors, found)));
        Self {
            numbers,
            to_violation: to_violation.collect(),
            to_frontier: distances(&predecessors, unexpanded),
        }
    }

    /// The number of states found, up to symmetry.
    pub fn states(&self) -> usize {
        self.numbers.len()
    }

    /// Whether the graph has every state that can follow this one.
    pub fn is_complete_after(&self, state: &AnyState) -> bool {
        self.numbers.get(&state.digest()).is_some_and(|number| self.to_frontier[*number] == UNREACHABLE)
    }

    /// For each invariant, whether it can be violated after this state.
    pub fn reachability(&self, state: &AnyState) -> Vec<(&'static str, Reachability)> {
        let number = self.numbers.get(&state.digest());
        let of =
            |distances: &[u32]| match number.map(|number| (distances[*number], self.to_frontier[*number])) {
                Some((UNREACHABLE, UNREACHABLE)) => Reachability::NoViolation,
                None | Some((UNREACHABLE, _)) => Reachability::Unknown,
                // A way through unknown states takes at least one step beyond the frontier.
                Some((steps, frontier)) if steps <= frontier.saturating_add(1) => {
                    Reachability::Violation(steps as usize)
                }
                Some((steps, _)) => Reachability::ViolationWithin(steps as usize),
            };
        self.to_violation.iter().map(|(name, distances)| (*name, of(distances))).collect()
    }

    /// The shortest known way from this state to a violation of an invariant, as the index of each action.
    pub fn shortest_way(&self, model: &AnyModel, state: &AnyState, invariant: &str) -> Option<Vec<usize>> {
        let (_, distances) = self.to_violation.iter().find(|(name, _)| *name == invariant)?;
        let distance = |state: &AnyState| Some(distances[*self.numbers.get(&state.digest())?]);
        let steps = distance(state)?;
        if steps == UNREACHABLE {
            return None;
        }
        let mut current = state.clone();
        let mut way = Vec::new();
        // A symmetric state has the same distance, but other indexes, so each step is looked up again.
        for left in (0..steps).rev() {
            let mut enabled = Vec::new();
            model.enabled(&current, &mut enabled);
            let (action, next) = enabled.into_iter().find(|(_, next)| distance(next) == Some(left))?;
            way.push(action);
            current = next;
        }
        Some(way)
    }
}

/// The distance from each state to the nearest of `targets`.
fn distances(predecessors: &[Vec<usize>], targets: Vec<usize>) -> Vec<u32> {
    let mut distances = vec![UNREACHABLE; predecessors.len()];
    targets.iter().for_each(|target| distances[*target] = 0);
    let mut queue = VecDeque::from(targets);
    while let Some(state) = queue.pop_front() {
        for &earlier in &predecessors[state] {
            if distances[earlier] == UNREACHABLE {
                distances[earlier] = distances[state] + 1;
                queue.push_back(earlier);
            }
        }
    }
    distances
}
