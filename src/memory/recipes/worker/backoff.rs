//! The pause of a worker whose tasks keep failing, as in an outage of the model.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
pub(super) const DEFAULT_MAX_PAUSE: Duration = Duration::from_secs(60);

/// How many failed tasks a worker remembers.
const MAX_TASKS: usize = 10_000;

/// The tasks that have failed in a worker. Its loops share this.
///
/// A task that fails both before and after a completed one is no sign of an outage.
#[derive(Debug, Default)]
pub(super) struct Failures {
    completions: u64,
    failures: u64,
    tasks: BTreeMap<String, FailedTask>,
}

#[derive(Debug)]
struct FailedTask {
    /// The number of completions at its first failure.
    completions: u64,
    /// The number of its latest failure, among those of all tasks.
    latest: u64,
}

impl Failures {
    /// Returns whether the failure counts toward a pause.
    pub(super) fn note_failure(&mut self, task: &str) -> bool {
        self.failures += 1;
        let first = FailedTask { completions: self.completions, latest: 0 };
        let failed = self.tasks.entry(task.to_owned()).or_insert(first);
        failed.latest = self.failures;
        let counts = failed.completions == self.completions;
        if self.tasks.len() > MAX_TASKS {
            let oldest = self.tasks.values().map(|failed| failed.latest).min();
            self.tasks.retain(|_, failed| Some(failed.latest) != oldest);
        }
        counts
    }

    /// Forgets the task, whose name can be added again.
    pub(super) fn note_completion(&mut self, task: &str) {
        self.completions += 1;
        self.tasks.remove(task);
    }
}

/// The tasks whose failures have counted since one loop last completed a task. A task counts once, because it has a
/// backoff of its own, and must not delay the others more and more.
pub(super) struct Backoff {
    max_pause: Duration,
    failed: BTreeSet<String>,
}

impl Backoff {
    pub(super) fn new(max_pause: Duration) -> Self {
        Self { max_pause, failed: BTreeSet::new() }
    }

    /// Returns the pause: none after the first task, and then doubling.
    pub(super) fn after_failure(&mut self, task: String) -> Duration {
        if self.pause() < self.max_pause {
            self.failed.insert(task);
        }
        self.pause()
    }

    /// Notes a completed task.
    pub(super) fn reset(&mut self) {
        self.failed.clear();
    }

    fn pause(&self) -> Duration {
        let Some(doublings) = self.failed.len().checked_sub(2) else { return Duration::ZERO };
        let pause = (0..doublings).fold(FIRST_PAUSE, |pause, _| pause.saturating_mul(2));
        pause.min(self.max_pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_task_that_has_not_failed_for_the_longest_time_is_forgotten() {
        let mut failures = Failures::default();
        for task in ["repeated", "forgotten", "repeated"] {
            assert!(failures.note_failure(task));
        }
        for task in 1..MAX_TASKS {
            failures.note_failure(&task.to_string());
        }
        failures.note_completion("good");
        assert_eq!(["repeated", "forgotten"].map(|task| failures.note_failure(task)), [false, true]);
    }

    #[test]
    fn a_completed_task_is_forgotten() {
        let mut failures = Failures::default();
        failures.note_failure("daily");
        failures.note_completion("daily");
        assert!(failures.note_failure("daily"));
    }
}
