//! The report of an experiment. The names in JSON are fixed, because other tools rely on them.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

use super::error::ExperimentError;
use super::strategy::Strategy;

/// The name and version of [`Summary`] in JSON.
pub const SCHEMA: &str = "redfence.simulate/1";

/// The largest latency that is recorded exactly, in microseconds: an hour.
const MAX_MICROS: u64 = 3_600_000_000;

/// All runs of one experiment.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Summary {
    /// [`SCHEMA`].
    pub schema: &'static str,
    /// The strategy's name.
    pub strategy: &'static str,
    /// The number of concurrent workers.
    pub workers: u32,
    /// Operations of each worker.
    pub ops_per_worker: u64,
    /// The value that the counter must reach in each run.
    pub expected: u64,
    /// The injected faults, separated by commas.
    pub fault: Option<String>,
    /// Every run.
    pub runs: Vec<RunReport>,
    /// Mean of `final`.
    pub mean_final: f64,
    /// Mean of `lost`.
    pub mean_lost: f64,
    /// `mean_lost` as a percentage of `expected`.
    pub mean_lost_pct: f64,
    /// How far `final` varies between runs: the standard deviation, estimated from these runs.
    pub stddev_final: f64,
    /// Smallest `final`.
    pub min_final: u64,
    /// Largest `final`.
    pub max_final: u64,
    /// Standard deviation of `lost`.
    pub stddev_lost: f64,
    /// Smallest `lost`.
    pub min_lost: i64,
    /// Largest `lost`.
    pub max_lost: i64,
    /// How long an acquisition took, over all runs; zeros without a lock.
    pub acquire_us: AcquireMicros,
    /// Operations per second of wall time, over all runs.
    pub ops_per_s: f64,
}

/// The settings that all runs share.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Settings {
    pub(super) strategy: Strategy,
    pub(super) workers: u32,
    /// Operations of each worker.
    pub(super) ops: u64,
    /// What the counter must hold after each run.
    pub(super) expected: u64,
    pub(super) faults: Vec<&'static str>,
}

/// One run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct RunReport {
    /// The value of the counter at the end.
    #[serde(rename = "final")]
    pub final_value: u64,
    /// Updates lost: expected minus final. Below zero if updates were counted twice.
    pub lost: i64,
    /// How long it took, in milliseconds.
    pub wall_ms: u64,
    /// Locks acquired.
    pub acquisitions: u64,
    /// Operations that began again, after the lock was lost or the counter rejected the token.
    pub retries: u64,
    /// Writes that were rejected because another worker wrote in between; only without a lock.
    pub conflicts: u64,
    /// Reads and writes that the counter rejected because it had recorded a larger token.
    pub fenced_rejections: u64,
    /// How often each fault was injected, by its name.
    pub faults_injected: BTreeMap<&'static str, u64>,
}

/// Percentiles of a latency, in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct AcquireMicros {
    /// The median.
    pub p50: u64,
    /// The 99th percentile.
    pub p99: u64,
}

impl Summary {
    pub(super) fn new(setting: Settings, runs: Vec<RunReport>, latencies: &Histogram<u64>) -> Self {
        let Settings { strategy, workers, ops, expected, faults } = setting;
        let mean = |of: fn(&RunReport) -> f64| runs.iter().map(of).sum::<f64>() / runs.len().max(1) as f64;
        let mean_final = mean(|run| run.final_value as f64);
        let mean_lost = mean(|run| run.lost as f64);
        let deviation = |of: fn(&RunReport) -> f64| rounded(stddev(runs.iter().map(of)));
        let finals = || runs.iter().map(|run| run.final_value);
        let losses = || runs.iter().map(|run| run.lost);
        let seconds = runs.iter().map(|run| run.wall_ms as f64).sum::<f64>() / 1e3;
        let operations = expected as f64 * runs.len() as f64;
        Self {
            schema: SCHEMA,
            strategy: strategy.name(),
            workers,
            ops_per_worker: ops,
            expected,
            fault: (!faults.is_empty()).then(|| faults.join(",")),
            mean_final: rounded(mean_final),
            mean_lost: rounded(mean_lost),
            mean_lost_pct: rounded(100.0 * mean_lost / expected as f64),
            stddev_final: deviation(|run| run.final_value as f64),
            min_final: finals().min().unwrap_or_default(),
            max_final: finals().max().unwrap_or_default(),
            stddev_lost: deviation(|run| run.lost as f64),
            min_lost: losses().min().unwrap_or_default(),
            max_lost: losses().max().unwrap_or_default(),
            acquire_us: AcquireMicros {
                p50: latencies.value_at_quantile(0.5),
                p99: latencies.value_at_quantile(0.99),
            },
            // A run may take less than the millisecond it is measured in.
            ops_per_s: rounded(operations / seconds.max(runs.len() as f64 * 1e-3)),
            runs,
        }
    }

    /// Whether every run ended at the expected value.
    pub fn is_exact(&self) -> bool {
        self.runs.iter().all(|run| run.lost == 0)
    }

    /// Whether the counter is exact, or the strategy does not protect it.
    pub fn kept_its_promise(&self) -> bool {
        let protected = Strategy::ALL.iter().any(|s| s.name() == self.strategy && s.is_protected());
        !protected || self.is_exact()
    }
}

/// Rounds to a hundredth: more digits would be noise.
pub(super) fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

/// The sample standard deviation, or 0 for fewer than two values.
fn stddev(values: impl Iterator<Item = f64> + Clone) -> f64 {
    let count = values.clone().count() as f64;
    if count < 2.0 {
        return 0.0;
    }
    let mean = values.clone().sum::<f64>() / count;
    (values.map(|value| (value - mean).powi(2)).sum::<f64>() / (count - 1.0)).sqrt()
}

/// The statistics of one worker, or their sum over all workers.
#[derive(Debug)]
pub(super) struct Tally {
    pub(super) acquisitions: u64,
    pub(super) retries: u64,
    pub(super) conflicts: u64,
    pub(super) fenced_rejections: u64,
    pub(super) acquire_micros: Histogram<u64>,
}

impl Tally {
    pub(super) fn new() -> Result<Self, ExperimentError> {
        let acquire_micros = Histogram::new_with_bounds(1, MAX_MICROS, 3);
        let acquire_micros = acquire_micros.map_err(|error| ExperimentError::Internal(error.to_string()))?;
        Ok(Self { acquisitions: 0, retries: 0, conflicts: 0, fenced_rejections: 0, acquire_micros })
    }

    pub(super) fn acquired(&mut self, took: Duration) {
        self.acquisitions += 1;
        self.acquire_micros.saturating_record(u64::try_from(took.as_micros()).unwrap_or(MAX_MICROS));
    }

    pub(super) fn add(&mut self, other: &Self) -> Result<(), ExperimentError> {
        self.acquisitions += other.acquisitions;
        self.retries += other.retries;
        self.conflicts += other.conflicts;
        self.fenced_rejections += other.fenced_rejections;
        let added = self.acquire_micros.add(&other.acquire_micros);
        added.map_err(|error| ExperimentError::Internal(error.to_string()))
    }

    pub(super) fn report(
        &self,
        expected: u64,
        final_value: u64,
        wall: Duration,
        faults_injected: BTreeMap<&'static str, u64>,
    ) -> RunReport {
        let lost = i128::from(expected) - i128::from(final_value);
        RunReport {
            final_value,
            lost: i64::try_from(lost).unwrap_or(if lost < 0 { i64::MIN } else { i64::MAX }),
            wall_ms: u64::try_from(wall.as_millis()).unwrap_or(u64::MAX),
            acquisitions: self.acquisitions,
            retries: self.retries,
            conflicts: self.conflicts,
            fenced_rejections: self.fenced_rejections,
            faults_injected,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deviation_is_that_of_a_sample() {
        assert_eq!(rounded(stddev([2.0, 4.0, 4.0, 4.0, 5.0, 5.0, 7.0, 9.0].into_iter())), 2.14);
        assert_eq!((stddev([7.0].into_iter()), stddev(std::iter::empty())), (0.0, 0.0));
    }
}
