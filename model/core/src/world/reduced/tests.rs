//! The reduced model follows random runs of the whole model, and fails to if a reduction omits more than it may.
//!
//! Equal verdicts would not show that: a reduction can lose runs without losing the last violation.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::fmt::Write;
use std::sync::Arc;

use redfence_proto::redlock::Mode;

use super::leftovers::Leftover;
use super::state::{ReducedState, Step};
use super::{Reduced, dead_variables, is_reducible};
use crate::check::System;
use crate::world::{
    Action, App, Client, Faults, Guard, Hint, Node, Property, Settings, Slot, State, Time, Workload, World,
};

const MAX_STEPS: usize = 200;

const DRIFT: Settings = Settings {
    time: Time::Timed { ttl: 3, margin: 1, fast: 1, slow: 0 },
    faults: Faults { pause: 1, partition: 1, ..Faults::NONE },
    abandon: false,
    ..Settings::BASIC.plain()
};
const UNEQUAL_COUNTERS: Settings = Settings { numbers: [2, 0, 0, 0, 0], ..DRIFT };
const SMALL_MARGIN: Settings =
    Settings { time: Time::Timed { ttl: 3, margin: 0, fast: 2, slow: 1 }, ..UNEQUAL_COUNTERS };
const LOST_KEYS: Settings =
    Settings { faults: Faults { jump: 1, evict: 1, ..DRIFT.faults }, ..UNEQUAL_COUNTERS };
const CLIENT_FAULTS: Settings = Settings {
    faults: Faults { stop: 1, clock_back: 1, crash: 1, delay: 1, ..DRIFT.faults },
    ..UNEQUAL_COUNTERS
};
const ONLY_PAUSE: Settings = Settings { faults: Faults { pause: 2, ..Faults::NONE }, ..DRIFT };
const NO_PAUSE: Settings =
    Settings { faults: Faults { partition: 2, ..Faults::NONE }, abandon: true, ..DRIFT };
const NO_STORE: Settings = Settings { workload: Workload::Nothing, ..LOST_KEYS };
const CLASSIC: Settings =
    Settings { mode: Mode::Classic, hint: Hint::None, workload: Workload::Update(Guard::Open), ..LOST_KEYS };
const FENCED_WRITES: Settings = Settings { workload: Workload::Update(Guard::Writes), ..UNEQUAL_COUNTERS };
const LOST_KEYS_AND_BAD_CLOCKS: Settings =
    Settings { faults: Faults { stop: 1, clock_back: 1, ..LOST_KEYS.faults }, ..SMALL_MARGIN };
const BOTH_DRIFT: Settings = Settings {
    time: Time::Timed { ttl: 5, margin: 2, fast: 1, slow: 1 },
    release: false,
    ..UNEQUAL_COUNTERS
};
const ALL_SETTINGS: [Settings; 11] = [
    DRIFT,
    ONLY_PAUSE,
    NO_PAUSE,
    UNEQUAL_COUNTERS,
    BOTH_DRIFT,
    SMALL_MARGIN,
    LOST_KEYS,
    CLIENT_FAULTS,
    NO_STORE,
    CLASSIC,
    FENCED_WRITES,
];

/// The runs on three nodes. Each sabotage is noticed within them.
const RUNS: u64 = 2_000;

#[test]
fn the_reduced_model_follows_runs_of_five_nodes_and_three_clients() {
    for settings in ALL_SETTINGS {
        assert_follows::<5, 3>(Settings { nodes: 5, clients: 3, ..settings }, 100);
    }
}

#[test]
fn the_reduced_model_follows_runs_with_every_fault_that_it_accepts() {
    for settings in ALL_SETTINGS {
        assert_follows::<3, 2>(settings, RUNS);
    }
    // No request is merged with its reply here, so five nodes would take a minute.
    assert_follows::<3, 2>(LOST_KEYS_AND_BAD_CLOCKS, RUNS);
}

#[test]
#[ignore = "long"]
fn the_reduced_model_follows_many_more_runs() {
    for settings in ALL_SETTINGS {
        assert_follows::<3, 2>(settings, 30_000);
        assert_follows::<5, 3>(Settings { nodes: 5, clients: 3, ..settings }, 3_000);
    }
}

#[test]
fn a_reduction_that_omits_more_misses_a_run() {
    for (sabotage, settings) in [
        (Sabotage::ResetNodesEarly, DRIFT),
        (Sabotage::ResetLateWriter, DRIFT),
        (Sabotage::OmitPauses, ONLY_PAUSE),
        (Sabotage::OmitPartitions, NO_PAUSE),
        (Sabotage::OmitFailures, DRIFT),
        (Sabotage::ForgetLateGrants, DRIFT),
        (Sabotage::ForgetLateConfirms, UNEQUAL_COUNTERS),
        (Sabotage::MergeDespiteKeyLoss, LOST_KEYS),
        (Sabotage::MergeDespiteShortKey, SMALL_MARGIN),
    ] {
        let missed = Simulation::<3, 2>::new(settings, Some(sabotage)).follow_runs(RUNS);
        assert!(missed.is_err(), "{sabotage:?} went unnoticed");
    }
}

/// A search expands one state per fingerprint, which omits the numbering of nodes and clients, and dead sessions.
#[test]
fn reduced_states_with_one_fingerprint_have_equivalent_successors() {
    let mut random = fastrand::Rng::with_seed(0);
    for settings in ALL_SETTINGS {
        let settings = Settings { nodes: 5, clients: 3, symmetric: true, ..settings };
        let reduced = Reduced::<5, 3>(Arc::new(World::new(settings)));
        let mut first_met = HashMap::new();
        let mut compared = 0;
        for _ in 0..300 {
            let mut next = Some(reduced.start());
            while let Some(state) = next {
                let mut steps = Vec::new();
                reduced.enabled(&state, &mut steps);
                let successors: BTreeSet<u64> =
                    steps.iter().map(|step| reduced.step(&state, *step).fingerprint()).collect();
                let (twin, expected) = first_met
                    .entry(state.fingerprint())
                    .or_insert_with(|| (state.clone(), successors.clone()));
                assert_eq!(successors, *expected, "{state:#?}\nand its twin\n{twin:#?}");
                compared += usize::from(state != *twin);
                // Other steps than requests mostly end an attempt, so they are chosen less often.
                if steps.iter().any(|step| matches!(step, Step::Request { .. })) && random.usize(..4) > 0 {
                    steps.retain(|step| matches!(step, Step::Request { .. }));
                }
                next = random.choice(steps).map(|step| reduced.step(&state, step));
            }
        }
        assert!(compared > 300, "only {compared} states had a twin in {settings:?}");
    }
}

#[test]
fn settings_and_invariants_without_an_argument_are_not_reducible() {
    let mutants = redfence_proto::mutant::Mutants::named("no-write-back").expect("a mutant");
    assert!(is_reducible(&DRIFT, Property::TokenOrder));
    assert!(!is_reducible(&DRIFT, Property::ReleaseSafety));
    for settings in [
        Settings { attempts: 2, ..DRIFT },
        Settings { time: Time::Untimed, ..DRIFT },
        Settings { node_timeout: 1, ..DRIFT },
        Settings { hint: Hint::Any(2), ..DRIFT },
        Settings { mutants, ..DRIFT },
        Settings { faults: Faults { wipe: 1, ..Faults::NONE }, ..DRIFT },
        Settings { faults: Faults { restart: 1, ..Faults::NONE }, ..DRIFT },
        Settings { faults: Faults { loss: 1, ..Faults::NONE }, ..DRIFT },
        Settings { faults: Faults { extend: 1, ..Faults::NONE }, ..DRIFT },
    ] {
        assert!(!is_reducible(&settings, Property::TokenOrder), "{settings:?}");
    }
}

fn assert_follows<const N: usize, const C: usize>(settings: Settings, runs: u64) {
    println!("{runs} runs of {settings:?}");
    match Simulation::<N, C>::new(settings, None).follow_runs(runs) {
        Ok(contended) => {
            assert!(contended > runs / 20, "two clients won in only {contended} runs")
        }
        Err(missed) => panic!("{missed}"),
    }
}

/// An error in one reduction.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Sabotage {
    /// Dead variables: the nodes count as dead between two attempts.
    ResetNodesEarly,
    /// Dead variables: a write counts as dead once its lease has ended.
    ResetLateWriter,
    /// Stuttering: no client pauses, even before its write.
    OmitPauses,
    /// Stuttering: no client is cut off, even before its write.
    OmitPartitions,
    /// Abstraction: an attempt fails only at its deadline.
    OmitFailures,
    /// Abstraction: a grant is lost with its attempt.
    ForgetLateGrants,
    /// Abstraction: a confirm is lost with its attempt.
    ForgetLateConfirms,
    /// Transactions: a reply arrives at once although a fault can delete the key first.
    MergeDespiteKeyLoss,
    /// Transactions: a reply arrives at once although the key can expire first.
    MergeDespiteShortKey,
}

struct Simulation<const N: usize, const C: usize> {
    whole: Arc<World<N, C>>,
    reduced: Reduced<N, C>,
    sabotage: Option<Sabotage>,
}

/// An action is taken once in this many draws.
#[derive(Clone, Copy)]
struct Odds {
    begin: usize,
    other: usize,
}

/// A run of the whole model.
struct Run {
    actions: Vec<Action>,
    /// Each observation that differs from the one before, with the number of actions that lead to it.
    observations: Vec<(String, usize)>,
    winners: usize,
}

impl<const N: usize, const C: usize> Simulation<N, C> {
    fn new(settings: Settings, sabotage: Option<Sabotage>) -> Self {
        assert!(is_reducible(&settings, Property::TokenOrder));
        let whole = Arc::new(World::new(settings));
        Self { reduced: Reduced(whole.clone()), whole, sabotage }
    }

    /// Returns the number of runs in which two clients won, or describes the first run that was not followed.
    fn follow_runs(&self, runs: u64) -> Result<u64, String> {
        let mut contended = 0;
        for seed in 0..runs {
            let run = self.random_run(seed);
            if let Err(missed) = self.follow(&run) {
                let (observation, steps) = &run.observations[missed];
                return Err(format!("seed {seed}: {:?}\nleads to {observation}", &run.actions[..*steps]));
            }
            contended += u64::from(run.winners > 1);
        }
        Ok(contended)
    }

    fn random_run(&self, seed: u64) -> Run {
        let mut random = fastrand::Rng::with_seed(seed);
        let other = random.usize(1..=12);
        // In some runs the attempts overlap, and in others they begin after earlier keys have expired.
        let odds = Odds { begin: other << random.usize(..=4), other };
        let mut state = self.whole.start();
        let mut run = Run { actions: Vec::new(), observations: vec![(self.observe(&state), 0)], winners: 0 };
        while run.actions.len() < MAX_STEPS
            && let Some(action) = self.choose(&state, odds, &mut random)
        {
            let next = self.whole.step(&state, action);
            let clients = state.clients.iter().zip(&next.clients);
            run.winners += clients.filter(|(old, new)| !old.holds() && new.holds()).count();
            run.actions.push(action);
            run.observations.push((self.observe(&next), run.actions.len()));
            state = next;
        }
        run.observations.dedup_by(|(later, _), (earlier, _)| later == earlier);
        run
    }

    /// A random action. Messages and a holder's steps are always taken when drawn. Otherwise most attempts would time
    /// out, and the faults would be spent at once.
    fn choose(&self, state: &State<N, C>, odds: Odds, random: &mut fastrand::Rng) -> Option<Action> {
        let mut actions = Vec::new();
        self.whole.enabled(state, &mut actions);
        loop {
            let action = *random.choice(&actions)?;
            let draws = match action {
                Action::Execute { .. } | Action::Deliver { .. } => 1,
                Action::Read(_) | Action::Check(_) | Action::Write(_) => 1,
                Action::Begin { .. } => odds.begin,
                _ => odds.other,
            };
            if random.usize(..draws) == 0 {
                return Some(action);
            }
        }
    }

    /// Searches for a run of the reduced model that makes the same observations, each after no more steps. The error
    /// is the index of the first observation that no such run makes.
    fn follow(&self, run: &Run) -> Result<(), usize> {
        // For each observation, the states that make it, with their steps. The furthest are expanded first.
        let mut pending = vec![VecDeque::from([(self.reduced.start(), 0)])];
        let mut fewest_steps = HashMap::new();
        while pending.len() < run.observations.len() {
            let index = pending.iter().rposition(|states| !states.is_empty()).ok_or(pending.len())?;
            let (state, steps) = pending[index].pop_front().expect("the queue is not empty");
            let max_steps = run.observations[index + 1].1;
            if steps == max_steps {
                continue;
            }
            for next in self.successors(&state, &run.actions[..max_steps]) {
                let seen = self.observe(&next.whole);
                let Some(at) = (index..=index + 1).find(|at| run.observations[*at].0 == seen) else {
                    continue;
                };
                let fewest = fewest_steps.entry((at, next.fingerprint())).or_insert(usize::MAX);
                if steps + 1 < *fewest {
                    *fewest = steps + 1;
                    pending.resize(pending.len().max(at + 1), VecDeque::new());
                    pending[at].push_back((next, steps + 1));
                }
            }
        }
        Ok(())
    }

    /// The reduced model may postpone or omit the actions of `run`, and add only the failure of an attempt.
    fn successors(&self, state: &ReducedState<N, C>, run: &[Action]) -> Vec<ReducedState<N, C>> {
        let mut steps = Vec::new();
        self.reduced.enabled(state, &mut steps);
        steps.retain(|step| match *step {
            Step::Request { client, node, early, key_loss, .. } => {
                run.contains(&Action::Execute { client, node, early })
                    && key_loss.is_none_or(|fault| run.contains(&fault))
            }
            Step::Other(action) => matches!(action, Action::Abandon(_)) || run.contains(&action),
        });
        steps.retain(|step| match self.sabotage {
            Some(Sabotage::OmitPauses) => !matches!(step, Step::Other(Action::Pause(_))),
            Some(Sabotage::OmitPartitions) => !matches!(step, Step::Other(Action::Isolate(_))),
            Some(Sabotage::OmitFailures) => !matches!(step, Step::Other(Action::Abandon(_))),
            Some(Sabotage::MergeDespiteKeyLoss) => !matches!(step, Step::Request { key_loss: Some(_), .. }),
            _ => true,
        });
        steps.into_iter().map(|step| self.damage(step, self.reduced.step(state, step))).collect()
    }

    /// Applies the sabotage to the state after a step.
    fn damage(&self, step: Step<C>, mut state: ReducedState<N, C>) -> ReducedState<N, C> {
        let Some(sabotage) = self.sabotage else { return state };
        let whole = &mut state.whole;
        let leftovers = state.leftovers.iter_mut().flat_map(|leftovers| &mut leftovers.0);
        match (sabotage, step) {
            (Sabotage::ResetNodesEarly, _)
                if whole.clients.iter().all(|client| client.app != App::Waiting) =>
            {
                whole.nodes = [Node::member(self.whole.settings(), 0); N];
            }
            (Sabotage::ResetLateWriter, _) => {
                for client in whole.clients.iter_mut().filter(|client| client.session.is_none()) {
                    client.token = 0;
                }
            }
            (Sabotage::ForgetLateGrants, _) => {
                leftovers
                    .filter(|leftover| leftover.has_grant)
                    .for_each(|leftover| *leftover = Leftover::NONE);
            }
            (Sabotage::ForgetLateConfirms, _) => leftovers.for_each(|leftover| leftover.confirms.fill(0)),
            (Sabotage::MergeDespiteShortKey, Step::Request { client, node, .. })
                if matches!(whole.links[usize::from(client)][usize::from(node)].slot, Slot::Answered(..)) =>
            {
                return self.reduced.step(&state, Step::Other(Action::Deliver { client, node }));
            }
            _ => {}
        }
        state.whole.digest_with(None, dead_variables::needs_only_lease);
        state
    }

    /// What the two models must agree on: the issued tokens, the store, the violations and each client's progress.
    fn observe(&self, state: &State<N, C>) -> String {
        let violations = (state.breaches.token, state.breaches.lost_update);
        let mut text = format!("tokens {:b}, store {}, {violations:?}", state.issued, state.resource.mark);
        for client in &state.clients {
            let lease = client.in_validity().then_some(client.clock);
            let Client { app, clock, before, token, outdated, .. } = client;
            let _ = match app {
                App::Idle => write!(text, "; idle"),
                App::Waiting if !self.is_past_deadline(client) => {
                    write!(text, "; waits at {clock} after token {before} with {}", votes(client))
                }
                App::Holding | App::Read if lease.is_some() => {
                    write!(text, "; {app:?} {lease:?} {token} {outdated}")
                }
                App::Checked | App::Sent => write!(text, "; writes {lease:?} {token} {outdated}"),
                _ => write!(text, "; over {lease:?}"),
            };
        }
        text
    }

    /// A paused client can be past its deadline before its session knows.
    fn is_past_deadline(&self, client: &Client<N>) -> bool {
        let deadline = client.session.as_ref().and_then(|session| session.poll_timeout(&self.whole.config));
        deadline.is_none_or(|deadline| deadline <= client.now())
    }
}

/// The votes of an attempt. They are private to the session, so this takes them from its debug output.
fn votes<const N: usize>(client: &Client<N>) -> String {
    let session = format!("{:?}", client.session);
    let (_, rest) = session.split_once("latest_votes: ").expect("an attempt has votes");
    let (votes, _) = rest.split_once(']').expect("the votes are an array");
    format!("{votes}]")
}
