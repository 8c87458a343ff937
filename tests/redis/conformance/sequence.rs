//! Generates random sequences from seeds, and shrinks one that fails.

use std::fmt::Debug;

use fastrand::Rng;

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is no number")))
}

/// Generates sequences with `draw`, and panics if `run` fails for one. `default_runs` should take a few
/// seconds.
pub(crate) fn check<S: Clone + Debug>(
    default_runs: u64,
    mut draw: impl FnMut(&mut Rng) -> Vec<S>,
    mut run: impl FnMut(&[S]) -> Result<(), String>,
) {
    let first = setting("REDFENCE_CONFORMANCE_SEED").unwrap_or(1);
    let runs = setting("REDFENCE_CONFORMANCE_RUNS").unwrap_or(default_runs);
    for seed in first..first.saturating_add(runs) {
        let steps = draw(&mut Rng::with_seed(seed));
        if run(&steps).is_err() {
            let (steps, problem) = shrink(steps, &mut run);
            let listing: String = steps.iter().map(|step| format!("  {step:?}\n")).collect();
            panic!("REDFENCE_CONFORMANCE_SEED={seed} REDFENCE_CONFORMANCE_RUNS=1\n{listing}{problem}");
        }
    }
}

/// The seed of the first of `runs` sequences that fails.
pub(crate) fn first_difference<S>(
    runs: u64,
    mut draw: impl FnMut(&mut Rng) -> Vec<S>,
    mut run: impl FnMut(&[S]) -> Result<(), String>,
) -> Option<u64> {
    (1..=setting("REDFENCE_CONFORMANCE_RUNS").unwrap_or(runs))
        .find(|seed| run(&draw(&mut Rng::with_seed(*seed))).is_err())
}

/// Removes each step, from last to first, if the sequence still fails without it.
fn shrink<S: Clone>(mut steps: Vec<S>, run: &mut impl FnMut(&[S]) -> Result<(), String>) -> (Vec<S>, String) {
    let mut problem = "it failed once, and then no more".to_owned();
    for at in (0..steps.len()).rev() {
        let mut fewer = steps.clone();
        fewer.remove(at);
        if let Err(text) = run(&fewer) {
            (steps, problem) = (fewer, text);
        }
    }
    if let Err(text) = run(&steps) {
        problem = text;
    }
    (steps, problem)
}

/// Picks an element uniformly at random.
pub(crate) fn pick<T: Copy>(rng: &mut Rng, from: &[T]) -> T {
    *rng.choice(from).expect("something to choose from")
}
