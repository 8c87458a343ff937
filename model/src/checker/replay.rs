//! Finds a run of the whole model for what the reduced model has found. Only such a run is shown or counted.

use crate::checker::Control;
use crate::world::{self, Action, Kind, Property, Settings};

/// A run to a violation or an instance of a property.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    /// The index of each step among the enabled actions.
    pub path: Vec<usize>,
    /// Whether it is known that no run has fewer steps.
    pub is_shortest: bool,
}

impl Run {
    pub(crate) fn shortest(path: Vec<usize>) -> Self {
        Self { path, is_shortest: true }
    }
}

/// What is known about the states that violate an invariant, or reach a goal.
#[derive(Clone, Debug)]
pub(crate) enum Discovery {
    /// This run ends in one.
    Found(Run),
    /// A complete search has met none.
    Absent,
    /// The search was stopped, or has reached its bound.
    Unknown,
}

impl Discovery {
    /// The result of a breadth-first search of the whole model.
    pub(crate) fn of_search(path: Option<Vec<usize>>, is_cut: bool) -> Self {
        match path {
            Some(path) => Self::Found(Run::shortest(path)),
            None if is_cut => Self::Unknown,
            None => Self::Absent,
        }
    }

    pub(crate) fn run(&self) -> Option<&Run> {
        if let Self::Found(run) = self { Some(run) } else { None }
    }
}

/// Searches the sequential runs, which are few, and then all runs. Only a violation is searched without a bound: no
/// verdict depends on a goal, and one that cannot be reached would cost the whole model.
pub(crate) fn find_run(settings: &Settings, property: Property, control: &Control) -> Discovery {
    let max_states = if property.kind() == Kind::Always { u64::MAX } else { short_search(settings) };
    match world::start(settings).sequential_run(property, control) {
        Some(actions) => {
            Discovery::Found(Run { path: replay(settings, property, &actions), is_shortest: false })
        }
        None => search_whole_model(settings, property, max_states, control),
    }
}

/// Replaces the run with a shortest one, if a search of a few seconds finds it.
pub(crate) fn shorten(run: &mut Run, settings: &Settings, property: Property, control: &Control) {
    let max_states = short_search(settings);
    if !run.is_shortest
        && let Discovery::Found(shortest) = search_whole_model(settings, property, max_states, control)
    {
        *run = shortest;
    }
}

/// The states that a few seconds cover. In a larger world, a state costs more, and a deep run is out of reach anyway.
fn short_search(settings: &Settings) -> u64 {
    if settings.nodes * settings.clients <= 6 { 3_000_000 } else { 200_000 }
}

fn search_whole_model(
    settings: &Settings,
    property: Property,
    max_states: u64,
    control: &Control,
) -> Discovery {
    let model = world::start(settings).model(vec![property]);
    let search = model.find_within(max_states, control, &[property.as_str()]);
    Discovery::of_search(search.path, search.cut)
}

/// Takes the actions in the whole model, and returns their path.
///
/// # Panics
/// If an action is not enabled, or the last state is no discovery.
fn replay(settings: &Settings, property: Property, actions: &[Action]) -> Vec<usize> {
    let mut position = world::start(settings);
    let mut path = Vec::new();
    for action in actions {
        let index = position.enabled().iter().position(|enabled| enabled == action);
        path.push(index.expect("a sequential run is a run of the whole model"));
        position = position.after(*action);
    }
    assert_eq!(
        position.satisfies(property),
        property.kind() == Kind::Sometimes,
        "{property:?} after {actions:?}"
    );
    path
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;
    use crate::world::Faults;

    const UNFENCED_PAUSE: Settings =
        Settings { nodes: 1, faults: Faults { pause: 1, ..Faults::NONE }, ..Settings::CLASSIC };

    #[test]
    fn a_violation_that_is_not_replayed_before_a_stop_is_unknown() {
        let control = Control::default();
        assert!(matches!(find_run(&UNFENCED_PAUSE, Property::NoLostUpdate, &control), Discovery::Found(_)));
        control.stop.store(true, Ordering::Relaxed);
        assert!(matches!(find_run(&UNFENCED_PAUSE, Property::NoLostUpdate, &control), Discovery::Unknown));
    }

    #[test]
    fn a_state_that_no_sequential_run_reaches_is_found_among_all_runs() {
        let settings = Settings { nodes: 2, ..UNFENCED_PAUSE };
        let control = Control::default();
        assert_eq!(world::start(&settings).sequential_run(Property::SplitVote, &control), None);
        assert!(matches!(find_run(&settings, Property::SplitVote, &control), Discovery::Found(_)));
    }
}
