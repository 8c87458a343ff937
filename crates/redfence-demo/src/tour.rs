//! The tour: the counter workload under each kind of protection, with and without faults.
//!
//! `cargo demo` and `redfence tour` both run [`stops`] in order and print a [`Tour`].

use serde::Serialize;

use crate::workload::{Experiment, Fault, RunReport, Strategy, Summary};

/// One experiment of the tour.
#[derive(Clone, Copy, Debug)]
pub struct Stop {
    /// The name that the table shows.
    pub title: &'static str,
    strategy: Strategy,
    faults: &'static [Fault],
}

const fn stop(title: &'static str, strategy: Strategy, faults: &'static [Fault]) -> Stop {
    Stop { title, strategy, faults }
}

const ON_ANY_NODES: [Stop; 5] = [
    stop("no lock", Strategy::None, &[]),
    stop("classic Redlock", Strategy::Classic, &[]),
    stop("fenced Redlock", Strategy::Fenced, &[]),
    stop("classic Redlock, with a pause", Strategy::Classic, &[Fault::Pause]),
    stop("fenced Redlock, with a pause", Strategy::Fenced, &[Fault::Pause]),
];

const PARTITIONS: Stop =
    stop("fenced Redlock, with partitions", Strategy::Fenced, &[Fault::PartitionMajority]);

const PARTITIONS_AND_RESTARTS: Stop = stop(
    "fenced Redlock, with partitions and restarts",
    Strategy::Fenced,
    &[Fault::PartitionMajority, Fault::NodeRestart],
);

/// The stops that can run on the nodes with these URLs.
///
/// The last stop cuts connections, which needs plain TCP. It also restarts nodes if they are `embedded`
/// and have a minority to lose.
pub fn stops(nodes: &[String], embedded: bool) -> Vec<Stop> {
    let plain_tcp = nodes.iter().all(|url| url.trim().starts_with("redis://"));
    let restarts = embedded && nodes.len() >= Fault::NodeRestart.min_nodes();
    let last = if restarts { PARTITIONS_AND_RESTARTS } else { PARTITIONS };
    ON_ANY_NODES.into_iter().chain(plain_tcp.then_some(last)).collect()
}

impl Stop {
    /// Applies this stop's strategy and faults to `base`, which supplies the nodes and the size.
    pub fn experiment(&self, base: &Experiment) -> Experiment {
        let ttl = self.faults.iter().map(|fault| fault.default_ttl()).max().unwrap_or(base.ttl);
        Experiment { strategy: self.strategy, faults: self.faults.to_vec(), ttl, ..base.clone() }
    }
}

/// The lines that explain the workload before the first stop.
pub fn introduction(base: &Experiment, embedded: bool) -> String {
    let Experiment { workers, ops, seed, nodes, .. } = base;
    format!(
        "{workers} workers share one counter. Each reads it, adds 1 and writes it back, {ops} times.\n\
         If no update is lost, the counter ends at {}.\n\
         {} {}Redis nodes keep the lock. (seed {seed})\n",
        base.expected(),
        nodes.len(),
        if embedded { "embedded " } else { "" },
    )
}

/// The results of a tour. In JSON it has the schema `redfence.tour/1`.
#[derive(Debug, Serialize)]
pub struct Tour {
    schema: &'static str,
    seed: u64,
    stops: Vec<StopReport>,
}

impl Tour {
    /// The column headings for [`rows`](Self::rows).
    pub const COLUMNS: [&str; 6] = ["run", "result", "lost", "time", "acquired in", "what happened"];

    /// A tour without results.
    pub const fn new(seed: u64) -> Self {
        Self { schema: "redfence.tour/1", seed, stops: Vec::new() }
    }

    /// Adds the result of a stop, and returns it in a few words.
    pub fn record(&mut self, stop: &Stop, summary: Summary) -> String {
        let report = StopReport { title: stop.title, fault: summary.fault.clone(), summary };
        let brief = format!("{} in {}", report.result(), report.time());
        self.stops.push(report);
        brief
    }

    /// One table row for each stop.
    pub fn rows(&self) -> impl Iterator<Item = [String; 6]> {
        self.stops.iter().map(StopReport::row)
    }

    /// Whether updates were lost only where the tour expects it.
    pub fn is_as_expected(&self) -> bool {
        self.stops.iter().all(|stop| stop.summary.kept_its_promise() || stop.may_lose_updates())
    }
}

#[derive(Debug, Serialize)]
struct StopReport {
    title: &'static str,
    fault: Option<String>,
    summary: Summary,
}

impl StopReport {
    fn row(&self) -> [String; 6] {
        let acquire = match self.summary.acquire_us.p50 {
            0 => "-".to_owned(),
            micros => format!("{:.1} ms", micros as f64 / 1e3),
        };
        [
            self.title.to_owned(),
            self.result(),
            self.lost().to_string(),
            self.time(),
            acquire,
            self.explanation(),
        ]
    }

    fn result(&self) -> String {
        format!("{:.0} of {}", self.summary.mean_final, self.summary.expected)
    }

    fn time(&self) -> String {
        format!("{:.1} s", self.total(|run| run.wall_ms) as f64 / 1e3)
    }

    fn lost(&self) -> i64 {
        self.summary.runs.iter().map(|run| run.lost).sum()
    }

    fn total(&self, of: impl Fn(&RunReport) -> u64) -> u64 {
        self.summary.runs.iter().map(of).sum()
    }

    fn injected(&self, fault: Fault) -> u64 {
        self.total(|run| run.faults_injected.get(fault.name()).copied().unwrap_or(0))
    }

    fn pauses(&self) -> bool {
        self.fault.as_deref() == Some(Fault::Pause.name())
    }

    fn may_lose_updates(&self) -> bool {
        self.pauses() && self.summary.strategy == Strategy::Classic.name()
    }

    /// What happened, in a sentence for a newcomer.
    fn explanation(&self) -> String {
        let unprotected = self.summary.strategy == Strategy::None.name();
        let rejected = self.total(|run| run.fenced_rejections);
        let sentence = match self.lost() {
            0 if unprotected => "Nothing was lost this time, but only by luck.",
            _ if unprotected => {
                "Whenever two workers read the same number and both write the next one, an update is lost."
            }
            0 if self.fault.is_none() => "One worker at a time: no update is lost.",
            0 if !self.pauses() => return self.describe_faults(),
            0 if rejected > 0 => {
                return format!(
                    "The same pause. The counter had recorded a newer holder's token and rejected the late \
                     write ({rejected}x); the worker tried again."
                );
            }
            0 => "A worker slept past its lease, but no other worker wrote in between: no harm this time.",
            _ if self.may_lose_updates() => {
                "A worker with the lock slept past its lease, woke up, and overwrote newer updates with its old number."
            }
            _ => "Updates were lost. This is a bug; please report it.",
        };
        sentence.to_owned()
    }

    /// Reports the faults that occurred: a short run can end before all of them are injected.
    fn describe_faults(&self) -> String {
        let partitions = self.injected(Fault::PartitionMajority);
        let restarts = match self.injected(Fault::NodeRestart) {
            0 => String::new(),
            restarts => format!(", and a minority restarted ({restarts}x)"),
        };
        match partitions {
            0 => "The work ended before the first fault.".to_owned(),
            _ => format!("A majority of the nodes was cut off ({partitions}x){restarts}. No update is lost."),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_stop_has_the_faults_that_the_nodes_allow() {
        let last =
            |url: &str, count, embedded| stops(&vec![url.to_owned(); count], embedded).pop().unwrap().faults;
        assert_eq!(last("redis://node", 5, true), [Fault::PartitionMajority, Fault::NodeRestart]);
        assert_eq!(last("redis://node", 1, true), [Fault::PartitionMajority]);
        assert_eq!(last("redis://node", 5, false), [Fault::PartitionMajority]);
        assert_eq!(last("rediss://node", 5, false), [Fault::Pause]);
    }
}
