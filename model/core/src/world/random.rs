//! Random runs of the whole model, by stateright's simulation. They find violations, and never show that none exists.

use std::hash::{Hash, Hasher};
use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use stateright::{Checker, Chooser, Model};

use super::{Action, Kind, Position, Property, hash_with};
use crate::check::{Control, Progress};

/// The length at which a run is abandoned for the next.
const MAX_STEPS: usize = 200;

/// How unequal the weights of a run are. Each number but the first counts doublings.
#[derive(Clone, Copy)]
struct Bias {
    /// The weights last for this many steps on average.
    period: u64,
    /// The advantage of a step that makes progress over a fault or a tick.
    of_message: u64,
    /// The largest random advantage of one kind of action, such as all replies.
    max_of_kind: u64,
    /// The largest random advantage of one action, such as the reply of one node to one client.
    max_of_action: u64,
}

/// The first finds more interleavings. Only the second keeps a connection silent for a whole rejoin of five nodes.
const BIASES: [Bias; 2] = [
    Bias { period: 20, of_message: 4, max_of_kind: 5, max_of_action: 5 },
    Bias { period: 200, of_message: 8, max_of_kind: 5, max_of_action: 15 },
];

/// The result of a simulation.
#[derive(Default)]
pub struct RandomRuns {
    /// The number of runs that have ended without a discovery.
    pub count: u64,
    /// A property, and a run that ends in its violation or instance.
    pub found: Option<(Property, Vec<Action>)>,
}

/// Takes seeded random runs until one has a discovery, `max_steps` steps are taken, or `control` ends them.
pub fn random_runs(
    start: Box<dyn Position>,
    properties: &[Property],
    max_steps: usize,
    control: &Control,
) -> RandomRuns {
    let begun = &control.progress.random_runs;
    begun.store(0, Ordering::Relaxed);
    let model = Runs { start: start.into(), properties: properties.to_vec(), control: control.clone() };
    let builder = model.checker().target_max_depth(MAX_STEPS).target_state_count(max_steps);
    let checker = builder.spawn_simulation(0, Biased(control.progress.clone())).join();
    let count = begun.swap(0, Ordering::Relaxed);
    let Some(path) = checker.discovery(FOUND) else { return RandomRuns { count, found: None } };
    let end = &*path.last_state().0;
    let property = properties.iter().copied().find(|property| is_discovery(end, *property));
    // The last run has ended in this discovery. If it names no property, `control` has ended the search.
    RandomRuns { count: count - 1, found: property.map(|property| (property, path.into_actions())) }
}

/// Removes steps from a run for as long as it still reaches a discovery of the property.
pub fn shrink(start: &dyn Position, property: Property, mut run: Vec<Action>) -> Vec<Action> {
    // Replays the run without one step, and without the later ones that it had enabled.
    let without = |run: &[Action], omitted: usize| {
        let mut position: Option<Box<dyn Position>> = None;
        let mut taken = Vec::new();
        for (_, &action) in run.iter().enumerate().filter(|(index, _)| *index != omitted) {
            let before = position.as_deref().unwrap_or(start);
            if let Some(action) = before.enabled().into_iter().find(|it| is_alike(*it, action)) {
                taken.push(action);
                if is_discovery(&**position.insert(before.after(action)), property) {
                    return Some(taken);
                }
            }
        }
        None
    };
    while let Some(shorter) = (0..run.len()).rev().find_map(|omitted| without(&run, omitted)) {
        run = shorter;
    }
    run
}

/// A hint follows from the earlier attempts, so it changes when one is removed.
fn is_alike(one: Action, other: Action) -> bool {
    match (one, other) {
        (Action::Begin { client, slow, .. }, Action::Begin { hint, .. }) => {
            other == Action::Begin { client, hint, slow }
        }
        _ => one == other,
    }
}

fn is_discovery(position: &dyn Position, property: Property) -> bool {
    position.satisfies(property) == (property.kind() == Kind::Sometimes)
}

/// The name of the only property that stateright sees.
const FOUND: &str = "found";

struct Runs {
    start: Arc<dyn Position>,
    properties: Vec<Property>,
    control: Control,
}

/// A position, identified by its number of steps. stateright compares only the states of one run.
#[derive(Clone)]
struct Reached(Arc<dyn Position>, usize);

impl PartialEq for Reached {
    fn eq(&self, other: &Self) -> bool {
        self.1 == other.1
    }
}

impl Hash for Reached {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.1.hash(hasher);
    }
}

impl Model for Runs {
    type State = Reached;
    type Action = Action;

    fn init_states(&self) -> Vec<Reached> {
        vec![Reached(self.start.clone(), 0)]
    }

    fn actions(&self, state: &Reached, actions: &mut Vec<Action>) {
        actions.extend(state.0.enabled());
    }

    fn next_state(&self, state: &Reached, action: Action) -> Option<Reached> {
        Some(Reached(state.0.after(action).into(), state.1 + 1))
    }

    fn properties(&self) -> Vec<stateright::Property<Self>> {
        // The end of the search counts as a discovery, because stateright cannot cancel a simulation.
        vec![stateright::Property::sometimes(FOUND, |runs: &Self, state: &Reached| {
            runs.control.has_ended()
                || runs.properties.iter().any(|property| is_discovery(&*state.0, *property))
        })]
    }
}

/// Gives each action a weight that lasts for many steps, so that one connection is slow and another fast. With equal
/// weights, the faults are spent at once and the attempts time out. It counts the runs.
#[derive(Clone)]
struct Biased(Arc<Progress>);

impl Chooser<Runs> for Biased {
    /// The generator, the seed of the weights, and their bias.
    type State = (fastrand::Rng, u64, Bias);

    fn new_state(&self, seed: u64) -> Self::State {
        let is_odd = self.0.random_runs.fetch_add(1, Ordering::Relaxed) % 2 == 1;
        (fastrand::Rng::with_seed(seed), seed, BIASES[usize::from(is_odd)])
    }

    fn choose_initial_state(&self, _: &mut Self::State, _: &[Reached]) -> usize {
        0
    }

    fn choose_action(
        &self,
        (random, seed, bias): &mut Self::State,
        _: &Reached,
        actions: &[Action],
    ) -> usize {
        if random.u64(..bias.period) == 0 {
            *seed = random.u64(..);
        }
        let weight = |action: &Action| {
            let is_progress = matches!(
                action,
                Action::Execute { .. }
                    | Action::ExecuteEnded { .. }
                    | Action::Deliver { .. }
                    | Action::DeliverTogether { .. }
                    | Action::Read(_)
                    | Action::Joiner(..)
            );
            let of_kind =
                hash_with(|hasher| (*seed, discriminant(action)).hash(hasher)) % (bias.max_of_kind + 1);
            let of_action = hash_with(|hasher| (*seed, action).hash(hasher)) % (bias.max_of_action + 1);
            1u64 << (u64::from(is_progress) * bias.of_message + of_kind + of_action)
        };
        let mut left = random.u64(..actions.iter().map(weight).sum::<u64>());
        for (index, action) in actions.iter().enumerate() {
            if left < weight(action) {
                return index;
            }
            left -= weight(action);
        }
        unreachable!("the draw is below the sum of the weights")
    }
}
