//! Passes a history to the checker of `todc-utils`, which has the algorithm of Wing, Gong and Lowe.
//!
//! That checker needs a deterministic specification, and a reply to every call. Its state is therefore the set of
//! states that the key may be in, and open calls return after the [end](Step::End) of the history.

use todc_utils::{Action, Specification, WGLChecker};

use super::history::{Call, History};
use super::request::{Reply, Request};
use super::specification::{Interval, Key};
use crate::fixture::StoreKind;

/// What a history may show beyond the executable specification.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Allowances {
    /// How far the store's clock may be behind the recorded times, in microseconds.
    pub(super) clock_lag: i64,
}

impl Allowances {
    /// The embedded node counts whole milliseconds, from a reading of the wall clock that a busy machine delays.
    pub(super) fn of(kind: StoreKind) -> Self {
        Self { clock_lag: if kind == StoreKind::Embedded { 1_000_000 } else { 0 } }
    }
}

/// Panics with the shortest beginning of the history that is not linearizable.
pub(super) fn assert_linearizable(history: &History, allowances: Allowances, seed: u64) {
    if is_linearizable(history, allowances) {
        return;
    }
    let mut ends: Vec<_> = history.answered().map(|(_, end, _)| end.position).collect();
    ends.sort_unstable();
    let first = ends[ends.partition_point(|end| is_linearizable(&history.until(*end), allowances))];
    panic!(
        "seed {seed}: no order of these calls explains the reply in event {first}\n{}",
        history.until(first)
    );
}

pub(super) fn is_linearizable(history: &History, allowances: Allowances) -> bool {
    const END: usize = usize::MAX - 1;
    // Each call is a process of its own, because a client continues after an open call.
    let mut actions = Vec::new();
    for (process, call) in history.calls.iter().enumerate() {
        let step = Step::of(call, allowances);
        let end = call.end.map_or(END + 1, |(end, _)| end.position);
        actions.push((call.start.position, process, Action::Call(step)));
        actions.push((end, process, Action::Response(step)));
    }
    actions.push((END, history.calls.len(), Action::Call(Step::End)));
    actions.push((END, history.calls.len(), Action::Response(Step::End)));
    actions.sort_by_key(|(position, ..)| *position);
    let actions = actions.into_iter().map(|(_, process, action)| (process, action)).collect();
    WGLChecker::<PossibleKeys>::is_linearizable(todc_utils::History::from_actions(actions))
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Answered {
        request: Request,
        during: Interval,
        reply: Reply,
    },
    Open {
        request: Request,
        during: Interval,
    },
    /// Follows every reply. The open calls that are ordered after it had no effect.
    End,
}

impl Step {
    fn of(call: &Call, allowances: Allowances) -> Self {
        let request = call.request;
        let earliest = call.start.time - allowances.clock_lag;
        let during = Interval { earliest, latest: call.end.map_or(i64::MAX, |(end, _)| end.time) };
        match call.end {
            Some((_, reply)) => Self::Answered { request, during, reply },
            None => Self::Open { request, during },
        }
    }

    /// The states that this step can lead to from `key`.
    fn successors(self, key: &Key) -> Vec<Key> {
        match self {
            Self::Answered { request, during, reply } => {
                let answer = |mut key: Key| key.answers(request, during, reply).then_some(key);
                key.found(during).filter_map(answer).collect()
            }
            // An open call without an effect is left for the end. Trying it everywhere would double the search.
            Self::Open { request, during } => {
                let change = |found: Key| {
                    let mut changed = found.clone();
                    changed.execute(request, during);
                    (changed != found).then_some(changed)
                };
                key.found(during).filter_map(change).collect()
            }
            Self::End => unreachable!("no state follows the end"),
        }
    }
}

struct PossibleKeys;

impl Specification for PossibleKeys {
    /// `None` after the end.
    type State = Option<Vec<Key>>;
    type Operation = Step;

    fn init() -> Self::State {
        Some(vec![Key::default()])
    }

    fn apply(step: &Step, state: &Self::State) -> (bool, Self::State) {
        let (Step::Answered { .. } | Step::Open { .. }, Some(keys)) = (step, state) else {
            assert!(!matches!(step, Step::Answered { .. }), "every reply precedes the end");
            return (true, None);
        };
        let mut successors = Vec::new();
        for successor in keys.iter().flat_map(|key| step.successors(key)) {
            if !successors.contains(&successor) {
                successors.push(successor);
            }
        }
        (!successors.is_empty(), Some(successors))
    }
}
