//! The name, type, unit, labels and help text of every metric.

use ::metrics::{Key, Label, Level, Metadata, with_recorder};

/// The description of one metric.
#[derive(Clone, Copy, PartialEq, Debug)]
#[non_exhaustive]
pub struct Metric {
    /// Its name in Prometheus.
    pub name: &'static str,
    /// Counter, gauge or histogram.
    pub kind: Kind,
    /// Its labels.
    pub labels: &'static [&'static str],
    /// Whether [`label_classes`](super::label_classes) adds the label `class`.
    pub has_class: bool,
    /// Its help text.
    pub help: &'static str,
}

/// The type of a metric.
#[derive(Clone, Copy, PartialEq, Debug)]
#[non_exhaustive]
pub enum Kind {
    /// A value that only increases.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// Counts observations in buckets. The field lists suitable upper bounds for them.
    Histogram(&'static [f64]),
}

impl Kind {
    /// The name of the type in Prometheus.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram(_) => "histogram",
        }
    }
}

/// Buckets in seconds, from a local round trip to a wait of a minute.
const WAITS: Kind = Kind::Histogram(&[
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
    30.0, 60.0,
]);

/// Buckets in seconds, from one short update to a job of an hour.
const HOLDS: Kind =
    Kind::Histogram(&[0.001, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 10.0, 30.0, 60.0, 300.0, 900.0, 3600.0]);

const RATIOS: Kind = Kind::Histogram(&[0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 1.0]);

const fn of(name: &'static str, kind: Kind, labels: &'static [&'static str], help: &'static str) -> Metric {
    Metric { name, kind, labels, has_class: false, help }
}

const fn by_class(metric: Metric) -> Metric {
    Metric { has_class: true, ..metric }
}

pub(super) const ACQUIRE_DURATION: Metric = by_class(of(
    "redfence_acquire_duration_seconds",
    WAITS,
    &["backend", "outcome", "role"],
    "Duration of lock acquisitions, including waiting. The count includes failed acquisitions.",
));

pub(super) const WAITERS: Metric = by_class(of(
    "redfence_waiters",
    Kind::Gauge,
    &["backend", "role"],
    "Lock acquisitions in progress, including those waiting for a held lock.",
));

pub(super) const HANDOFF_DURATION: Metric = of(
    "redfence_handoff_duration_seconds",
    WAITS,
    &["backend"],
    "Time from a release notification to the acquisition by the notified waiter.",
);

pub(super) const LOCKS_HELD: Metric =
    by_class(of("redfence_locks_held", Kind::Gauge, &["backend"], "Locks currently held by this process."));

pub(super) const HOLD_DURATION: Metric = by_class(of(
    "redfence_hold_duration_seconds",
    HOLDS,
    &["backend", "end"],
    "Time for which a lock was held, by how the hold ended: released, lost or kept.",
));

pub(super) const VALIDITY_LEFT: Metric = of(
    "redfence_validity_left_ratio",
    RATIOS,
    &["backend"],
    "Validity remaining at release, as a fraction of the validity after the last grant or extension. Values near 0 mean that the TTL is too short.",
);

pub(super) const LOCKS_LOST: Metric = by_class(of(
    "redfence_locks_lost_total",
    Kind::Counter,
    &["backend", "reason"],
    "Locks lost while they were held.",
));

pub(super) const EXTENSIONS: Metric = of(
    "redfence_extensions_total",
    Kind::Counter,
    &["backend", "outcome"],
    "Attempts to extend a lock, including automatic ones.",
);

pub(super) const NODE_REQUEST_DURATION: Metric = of(
    "redfence_node_request_duration_seconds",
    WAITS,
    &["backend", "node"],
    "Latency of requests to a node. Failed requests are not included.",
);

pub(super) const NODE_ERRORS: Metric = of(
    "redfence_node_errors_total",
    Kind::Counter,
    &["backend", "node", "error"],
    "Requests to a node that failed or timed out.",
);

pub(super) const NODE_VOTES: Metric = of(
    "redfence_node_votes",
    Kind::Gauge,
    &["node"],
    "1 if the node voted in its last lock request or health check; 0 if it is unreachable, returns errors, or must join first.",
);

pub(super) const QUORUM_MARGIN: Metric = of(
    "redfence_quorum_margin",
    Kind::Gauge,
    &[],
    "Voting nodes minus the quorum size: the number of further node failures tolerated. Below 0, no lock can be acquired.",
);

pub(super) const JOINS: Metric = of(
    "redfence_joins_total",
    Kind::Counter,
    &["outcome"],
    "Attempts to join non-voting nodes, including bootstraps.",
);

pub(super) const CLOCK_SKEW: Metric = of(
    "redfence_clock_skew_seconds",
    Kind::Gauge,
    &["node"],
    "How far the wall clock of a node is ahead of this machine's.",
);

#[cfg(feature = "memory")]
pub(super) const FENCE_REJECTIONS: Metric = of(
    "redfence_fence_rejections_total",
    Kind::Counter,
    &["store"],
    "Reads and writes that a store rejected because it had seen a larger token.",
);

#[cfg(feature = "memory")]
pub(super) const UPDATES: Metric = of(
    "redfence_updates_total",
    Kind::Counter,
    &["store", "strategy", "outcome"],
    "Updates of shared memory.",
);

#[cfg(feature = "memory")]
pub(super) const UPDATE_CONFLICTS: Metric = of(
    "redfence_update_conflicts_total",
    Kind::Counter,
    &["store", "strategy"],
    "Update attempts that conflicted with a concurrent write.",
);

#[cfg(feature = "memory")]
pub(super) const UPDATE_RETRIES: Metric = of(
    "redfence_update_retries_total",
    Kind::Counter,
    &["store", "reason"],
    "Restarted updates and retried store requests.",
);

#[cfg(feature = "memory")]
pub(super) const DUPLICATES: Metric = of(
    "redfence_duplicates_total",
    Kind::Counter,
    &["kind"],
    "Duplicate work avoided: tasks that already existed, and values that another caller had computed.",
);

pub(super) const LOCKS_AVAILABLE: Metric = of(
    "redfence_locks_available",
    Kind::Gauge,
    &["backend"],
    "1 if the last health check found that locks can be acquired, otherwise 0.",
);

#[cfg(feature = "memory")]
pub(super) const STORE_AVAILABLE: Metric = of(
    "redfence_store_available",
    Kind::Gauge,
    &[],
    "1 if the last health check found that the store accepts writes, otherwise 0.",
);

#[cfg(feature = "memory")]
pub(super) const UNFINISHED_IMPORTS: Metric = of(
    "redfence_unfinished_imports",
    Kind::Gauge,
    &[],
    "Imports into the store that are running or were interrupted.",
);

pub(super) const BUILD_INFO: Metric =
    of("redfence_build_info", Kind::Gauge, &["version"], "Always 1; the label is the version of redfence.");

/// Every metric of this build. Those of shared memory need the feature `memory`.
pub const ALL: &[Metric] = &[
    ACQUIRE_DURATION,
    WAITERS,
    HANDOFF_DURATION,
    LOCKS_HELD,
    HOLD_DURATION,
    VALIDITY_LEFT,
    LOCKS_LOST,
    EXTENSIONS,
    NODE_REQUEST_DURATION,
    NODE_ERRORS,
    NODE_VOTES,
    QUORUM_MARGIN,
    JOINS,
    CLOCK_SKEW,
    #[cfg(feature = "memory")]
    FENCE_REJECTIONS,
    #[cfg(feature = "memory")]
    UPDATES,
    #[cfg(feature = "memory")]
    UPDATE_CONFLICTS,
    #[cfg(feature = "memory")]
    UPDATE_RETRIES,
    #[cfg(feature = "memory")]
    DUPLICATES,
    LOCKS_AVAILABLE,
    #[cfg(feature = "memory")]
    STORE_AVAILABLE,
    #[cfg(feature = "memory")]
    UNFINISHED_IMPORTS,
    BUILD_INFO,
];

const METADATA: Metadata<'static> = Metadata::new("redfence", Level::INFO, Some("redfence"));

impl Metric {
    /// The unit that the metric's name ends with: `seconds`, `ratio`, or none for a count.
    pub fn unit(&self) -> &'static str {
        let ends = |end| self.name.ends_with(end);
        match () {
            () if ends("_seconds") => "seconds",
            () if ends("_ratio") => "ratio",
            () => "",
        }
    }

    /// The values are those of the labels, in their order. A label with an empty value is left out.
    fn key(&self, values: &[&'static str], class: Option<&str>) -> Key {
        debug_assert_eq!(self.labels.len(), values.len(), "labels of {}", self.name);
        let labels = self.labels.iter().zip(values).filter(|(_, value)| !value.is_empty());
        let labels = labels.map(|(name, value)| Label::from_static_parts(name, value));
        let class =
            if self.has_class { class.map(|class| Label::new("class", class.to_owned())) } else { None };
        Key::from_parts(self.name, labels.chain(class).collect::<Vec<_>>())
    }

    pub(super) fn count(&self, values: &[&'static str], class: Option<&str>) {
        let key = self.key(values, class);
        with_recorder(|recorder| recorder.register_counter(&key, &METADATA).increment(1));
    }

    pub(super) fn record(&self, value: f64, values: &[&'static str], class: Option<&str>) {
        let key = self.key(values, class);
        with_recorder(|recorder| recorder.register_histogram(&key, &METADATA).record(value));
    }

    pub(super) fn set(&self, value: f64, values: &[&'static str], class: Option<&str>) {
        let key = self.key(values, class);
        with_recorder(|recorder| recorder.register_gauge(&key, &METADATA).set(value));
    }

    /// Adds to a gauge.
    pub(super) fn add(&self, by: f64, values: &[&'static str], class: Option<&str>) {
        let key = self.key(values, class);
        with_recorder(|recorder| recorder.register_gauge(&key, &METADATA).increment(by));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_follow_the_conventions_of_prometheus() {
        let names: BTreeSet<_> = ALL.iter().map(|metric| metric.name).collect();
        assert_eq!(names.len(), ALL.len());
        for metric in ALL {
            let Metric { name, kind, help, .. } = metric;
            assert!(name.starts_with("redfence_") && help.ends_with('.'), "{name}");
            assert_eq!(name.ends_with("_total"), *kind == Kind::Counter, "{name}");
            if let Kind::Histogram(buckets) = kind {
                assert!(buckets.is_sorted() && !metric.unit().is_empty(), "{name}");
            }
        }
    }
}
