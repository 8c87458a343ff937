//! Finds and replays paths. A path lists the index of each step among the actions enabled before it.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::Trace;
use super::record::{Recorder, fault};
use crate::check::{Checker, Control, Search};
use crate::scenario::{Scenario, with_world};
use crate::world::{Action, Kind, Move, Property, World};

/// Why there is no trace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Error {
    /// The path has an action index that is out of range.
    Impossible {
        /// The failing step, counted from 1.
        step: usize,
        /// The requested action index.
        action: usize,
        /// The number of enabled actions.
        choices: usize,
    },
    /// A step of a schedule is not possible.
    Unscheduled {
        /// The failing step, counted from 1.
        step: usize,
    },
    /// The search was ended before it found anything.
    Ended,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Impossible { step, choices: 0, .. } => {
                write!(f, "step {step} is not possible: no action is enabled there")
            }
            Self::Impossible { step, action, choices } => write!(
                f,
                "step {step} is not possible: action {action} of {choices} (the first is 0, the last {})",
                choices - 1
            ),
            Self::Unscheduled { step } => write!(f, "step {step} of the schedule is not possible"),
            Self::Ended => write!(f, "the search was interrupted before it found anything"),
        }
    }
}

impl std::error::Error for Error {}

/// An action that is enabled at the end of a path.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Choice {
    /// The action's index, as used in paths.
    pub action: usize,
    /// A description of the step.
    pub sentence: String,
    /// Whether the step is an injected fault.
    pub fault: bool,
    /// Properties that are false afterwards and true before.
    pub violates: Vec<String>,
}

/// Replays a path, and returns its trace.
pub fn record(scenario: &Scenario, path: &[usize]) -> Result<Trace, Error> {
    with_world!(scenario.settings, world => Ok(replay(scenario, &world, path)?.finish()))
}

/// Executes a schedule. Also returns the numbers of the steps that each of its parts took.
pub fn perform(scenario: &Scenario, parts: &[&[Move]]) -> Result<(Trace, Vec<RangeInclusive<usize>>), Error> {
    with_world!(scenario.settings, world => {
        let mut recorder = Recorder::new(scenario, &world);
        let mut numbers = Vec::new();
        for moves in parts {
            let first = recorder.steps() + 1;
            for next in *moves {
                while let Some(action) = next.next(&scenario.settings, &recorder.state) {
                    let index = recorder.enabled().iter().position(|enabled| *enabled == action);
                    let index = index.ok_or(Error::Unscheduled { step: recorder.steps() + 1 })?;
                    recorder.take(index, action);
                    if matches!(next, Move::Do(_)) {
                        break;
                    }
                }
            }
            numbers.push(first..=recorder.steps());
        }
        Ok((recorder.finish(), numbers))
    })
}

/// The actions that are enabled at the end of `path`.
pub fn choices(scenario: &Scenario, path: &[usize]) -> Result<Vec<Choice>, Error> {
    with_world!(scenario.settings, world => Ok(choices_in(scenario, &replay(scenario, &world, path)?)))
}

/// Takes the same steps in another scenario, as far as they are possible there.
pub fn follow(scenario: &Scenario, path: &[usize], other: &Scenario) -> Result<Vec<usize>, Error> {
    let actions = actions(scenario, path)?;
    Ok(with_world!(other.settings, world => {
        let mut recorder = Recorder::new(other, &world);
        let mut followed = Vec::new();
        for action in actions {
            let Some(index) = recorder.enabled().iter().position(|enabled| *enabled == action) else { break };
            recorder.take(index, action);
            followed.push(index);
        }
        followed
    }))
}

/// A shortest path to a violation of the property, or to an instance of it; nothing if there is
/// none.
pub fn shortest(
    scenario: &Scenario,
    property: Property,
    control: &Control,
) -> Result<Option<Vec<usize>>, Error> {
    with_world!(scenario.settings, world => {
        let (found, _) = Checker::Native.find(&world, Search::Shortest, control, &[property], &[]);
        match found.path {
            None if found.cut => Err(Error::Ended),
            None => Ok(None),
            Some(trace) => Ok(Some(trace.indices(&world))),
        }
    })
}

fn actions(scenario: &Scenario, path: &[usize]) -> Result<Vec<Action>, Error> {
    with_world!(scenario.settings, world => {
        let mut recorder = Recorder::new(scenario, &world);
        path.iter().map(|&index| step(&mut recorder, index)).collect()
    })
}

fn replay<'a, const N: usize, const C: usize>(
    scenario: &'a Scenario,
    world: &'a Arc<World<N, C>>,
    path: &[usize],
) -> Result<Recorder<'a, N, C>, Error> {
    let mut recorder = Recorder::new(scenario, world);
    for &index in path {
        step(&mut recorder, index)?;
    }
    Ok(recorder)
}

fn step<const N: usize, const C: usize>(
    recorder: &mut Recorder<'_, N, C>,
    index: usize,
) -> Result<Action, Error> {
    let enabled = recorder.enabled();
    let action = *enabled.get(index).ok_or(Error::Impossible {
        step: recorder.steps() + 1,
        action: index,
        choices: enabled.len(),
    })?;
    recorder.take(index, action);
    Ok(action)
}

fn choices_in<const N: usize, const C: usize>(
    scenario: &Scenario,
    recorder: &Recorder<'_, N, C>,
) -> Vec<Choice> {
    let settings = &scenario.settings;
    let always = || {
        let expected = scenario.expect.iter().map(|expect| expect.property);
        expected.filter(|property| property.kind() == Kind::Always)
    };
    let choice = |(index, action)| {
        let (sentence, after) = recorder.preview(action);
        let breaks = |property: &Property| {
            property.is_true(settings, &recorder.state) && !property.is_true(settings, &after)
        };
        let violates = always().filter(breaks).map(Property::name).collect();
        Choice { action: index, sentence, fault: fault(action).is_some(), violates }
    };
    recorder.enabled().into_iter().enumerate().map(choice).collect()
}
