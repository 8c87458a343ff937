//! The marks of the explorer agree with stateright, from the start and from other states.

use std::sync::Arc;

use redfence_model::checker::{
    AnyModel, AnyProperty, AnyState, Control, Reachability, Search, Specification, StateGraph, System, Trace,
};
use redfence_model::world::{Kind, scenario};

const SMALL_PAIR: [&str; 2] = ["s10-pause-one-node", "s10-pause-one-node-repaired"];

/// A model with another initial state.
struct StartingAt(Arc<AnyModel>, AnyState);

impl System for StartingAt {
    type State = AnyState;
    type Action = (usize, AnyState);

    fn start(&self) -> AnyState {
        self.1.clone()
    }

    fn enabled(&self, state: &AnyState, actions: &mut Vec<Self::Action>) {
        self.0.enabled(state, actions);
    }

    fn step(&self, state: &AnyState, action: Self::Action) -> AnyState {
        self.0.step(state, action)
    }
}

impl Specification for StartingAt {
    type Property = AnyProperty;

    fn name(property: AnyProperty) -> &'static str {
        property.name
    }

    fn kind(property: AnyProperty) -> Kind {
        property.kind
    }

    fn satisfies(&self, property: AnyProperty, state: &AnyState) -> bool {
        self.0.satisfies(property, state)
    }
}

fn by_stateright(model: &Arc<AnyModel>, state: &AnyState, invariant: &str) -> Reachability {
    let system = Arc::new(StartingAt(Arc::clone(model), state.clone()));
    let moved = Arc::new(AnyModel::new(system, model.properties().to_vec()));
    let found = moved.find(Search::Shortest, &Control::default(), &[invariant], &[]);
    found.path.map_or(Reachability::NoViolation, |path| Reachability::Violation(path.len()))
}

/// Every choice along the shortest way to the lost update, which the fenced scenario follows as far as it can.
fn states_to_compare(model: &AnyModel, name: &str) -> Vec<AnyState> {
    let [unfenced, chosen] = [SMALL_PAIR[0], name].map(|name| scenario::find(name).expect("a scenario"));
    let way = crate::shortest::shortest(unfenced.name, "no-lost-update").path().expect("a path");
    let path = redfence_model::explorer::trace::follow(&unfenced, &way, &chosen).expect("a possible path");
    let mut states = vec![model.start()];
    for (_, state) in Trace::replay(model, &path).steps {
        let mut enabled = Vec::new();
        model.enabled(&state, &mut enabled);
        states.extend(enabled.into_iter().map(|(_, next)| next));
    }
    states
}

#[test]
fn a_complete_graph_has_the_states_and_the_verdicts_of_stateright() {
    for name in SMALL_PAIR {
        let scenario = scenario::find(name).expect("a scenario");
        let model = Arc::new(scenario.model());
        let graph = StateGraph::search(&model, &model.start(), usize::MAX);
        assert!(graph.is_complete_after(&model.start()));
        assert_eq!(Some(graph.states() as u64), scenario.states);
        for state in states_to_compare(&model, name) {
            for (invariant, reachability) in graph.reachability(&state) {
                assert_eq!(reachability, by_stateright(&model, &state, invariant), "{name}: {invariant}");
                let Some(way) = graph.shortest_way(&model, &state, invariant) else { continue };
                assert_eq!(reachability, Reachability::Violation(way.len()));
                let end = Trace::replay(&StartingAt(Arc::clone(&model), state.clone()), &way);
                assert!(
                    graph.reachability(end.last_state()).contains(&(invariant, Reachability::Violation(0)))
                );
            }
        }
    }
}

#[test]
fn a_graph_that_was_cut_short_claims_nothing_false() {
    let model = scenario::find(SMALL_PAIR[0]).expect("a scenario").model();
    let complete = StateGraph::search(&model, &model.start(), usize::MAX);
    let states = states_to_compare(&model, SMALL_PAIR[0]);
    let mut unknown = 0;
    for tenths in 1..10 {
        let partial = StateGraph::search(&model, &model.start(), complete.states() * tenths / 10);
        for state in &states {
            for ((_, claimed), (_, right)) in
                partial.reachability(state).into_iter().zip(complete.reachability(state))
            {
                match (claimed, right) {
                    (Reachability::Unknown, _) => unknown += 1,
                    (Reachability::ViolationWithin(bound), Reachability::Violation(steps)) => {
                        assert!(steps <= bound)
                    }
                    _ => assert_eq!(claimed, right),
                }
            }
        }
    }
    assert!(unknown > 0);
}
