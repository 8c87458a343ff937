//! stateright searches the model with its two safeguards, without each, and with a wrong token rule.

use std::fmt::Debug;

use redfence_model_redlock::{Action, CLIENTS, NODES, Redlock, State};
use redfence_proto::mutant::Mutants;
use redfence_testing::{print_uncaptured, with_commas};
use stateright::{Checker, HasDiscoveries, Model, Property};

const SAFEGUARDED: Redlock = Redlock { drift_margin: 1, is_fenced: true };

#[test]
fn the_three_properties_hold_under_drift_a_pause_and_a_partition() {
    let checker = SAFEGUARDED.checker().threads(2).spawn_dfs().join();
    checker.assert_properties();
    checker.assert_discovery("partition-delays-write-past-successor", partition_without_a_pause());
    let states = with_commas(checker.unique_state_count() as u64);
    let bounds = format!("{NODES} nodes, {CLIENTS} clients, clock drift, pauses and a partition");
    print_uncaptured(&format!("model: safe: {bounds} (all {states} states)"));
}

#[test]
fn without_the_drift_margin_two_clients_hold_the_lock() {
    let steps = counterexample(Redlock { drift_margin: 0, ..SAFEGUARDED }, "mutual-exclusion");
    assert!(steps.iter().any(|step| matches!(step, Action::Drift(_))), "{steps:?}");
    print_control("without the drift margin, two clients hold the lock", &steps);
}

#[test]
fn without_the_fence_an_update_is_lost() {
    let steps = counterexample(Redlock { is_fenced: false, ..SAFEGUARDED }, "no-lost-update");
    assert!(steps.iter().any(|step| matches!(step, Action::Pause(_) | Action::Partition)), "{steps:?}");
    print_control("without the token check, an update is lost", &steps);
}

#[test]
fn without_the_confirm_round_tokens_are_out_of_order() {
    let steps = counterexample(Mutated("no-write-back"), "token-order");
    print_control("without the confirm round, tokens are out of order", &steps);
}

/// The safeguarded model, whose shipped code has the mutant of this name.
#[derive(Clone, Copy, Debug)]
struct Mutated(&'static str);

impl Model for Mutated {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut states = SAFEGUARDED.init_states();
        for state in &mut states {
            state.mutants = Mutants::named(self.0).expect("a mutant that exists");
        }
        states
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        SAFEGUARDED.actions(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        SAFEGUARDED.next_state(state, action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let holds =
            |_: &Self, state: &State| (SAFEGUARDED.property("token-order").condition)(&SAFEGUARDED, state);
        vec![Property::always("token-order", holds)]
    }
}

/// The first client is cut off with its write under way, and the second commits.
fn partition_without_a_pause() -> Vec<Action> {
    use Action::{Acquire, Partition, Read, Request, Tick, Write};
    let request = |client, node| Request { client, node };
    let first = [Acquire(0), request(0, 0), request(0, 1), request(0, 2), Read(0)];
    let second = [Acquire(1), request(1, 1), request(1, 2), Read(1), Write(1)];
    [&first[..], &[Partition, Tick, Tick, Tick], &second].concat()
}

/// The steps to a violation. `--nocapture` shows them.
fn counterexample<M>(model: M, property: &'static str) -> Vec<Action>
where
    M: Model<State = State, Action = Action> + Copy + Debug + Send + Sync + 'static,
{
    let until_violated = HasDiscoveries::AnyOf([property].into());
    let checker = model.checker().finish_when(until_violated).spawn_bfs().join();
    let steps = checker.assert_any_discovery(property).into_actions();
    println!("{model:?}: {steps:?}");
    steps
}

fn print_control(result: &str, steps: &[Action]) {
    print_uncaptured(&format!("model: control: {result} ({NODES} nodes, {} steps)", steps.len()));
}
