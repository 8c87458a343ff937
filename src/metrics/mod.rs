//! Metrics of locks and shared memory, for Prometheus and other monitoring systems.
//!
//! The library records them through the `metrics` crate. Install a recorder for the same version of it,
//! such as `metrics-exporter-prometheus`, and call [`describe`] once:
//!
// The crate `redfence-testing` runs the example, so that the tests of this one need no exporter.
#![cfg_attr(not(doctest), doc = include_str!("example.md"))]
//!
//! [`ALL`] lists every metric. No label holds the name of a resource, because each value of a label
//! costs a time series; [`label_classes`] adds its class. `docs/operations/monitoring.md` in the
//! repository explains the metrics, and
//! `deploy/` there has alerts and a dashboard.
//!
//! `table` names all metrics. The library calls the other modules: `lock` about acquisitions and holds,
//! `node` about nodes and services, `memory` about stores and updates.

mod class;
mod health;
mod lock;
#[cfg(feature = "memory")]
mod memory;
mod node;
mod table;

use std::sync::atomic::{AtomicBool, Ordering};

use ::metrics::Unit;

pub use class::{MAX_CLASSES, label_classes};
pub(crate) use health::locks_checked;
#[cfg(feature = "memory")]
pub(crate) use health::store_checked;
pub(crate) use lock::{Hold, Waiting, acquired, extension, handed_off};
#[cfg(feature = "memory")]
pub(crate) use memory::{conflicted, duplicate, fenced, retried, updated};
pub(crate) use node::{Votes, answered, failed, joined, skewed};
pub use table::{ALL, Kind, Metric};

/// Whether [`describe`] has been called.
static DESCRIBED: AtomicBool = AtomicBool::new(false);

/// Registers the unit and description of every metric with the installed recorder, and records this library's
/// version.
///
/// From then on, a lock client also reads the time of its Redis nodes every few seconds while it uses them,
/// to measure [`redfence_clock_skew_seconds`](ALL).
pub fn describe() {
    for metric in ALL {
        let name = metric.name;
        let help = metric.help;
        let unit = if metric.unit() == "seconds" { Unit::Seconds } else { Unit::Count };
        match metric.kind {
            Kind::Counter => ::metrics::describe_counter!(name, unit, help),
            Kind::Gauge => ::metrics::describe_gauge!(name, unit, help),
            Kind::Histogram(_) => ::metrics::describe_histogram!(name, unit, help),
        }
    }
    table::BUILD_INFO.set(1.0, &[env!("CARGO_PKG_VERSION")], None);
    DESCRIBED.store(true, Ordering::Relaxed);
}

/// Whether nodes are to be asked for their time.
pub(crate) fn measures_skew() -> bool {
    DESCRIBED.load(Ordering::Relaxed)
}
