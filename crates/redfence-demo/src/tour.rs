//! The tour: the counter workload under each kind of protection, with and without faults.
//!
//! `cargo demo` and `redfence tour` both run [`stops`] and print a [`Tour`].

use serde::Serialize;

use crate::workload::{Experiment, Fault, RunReport, Strategy, Summary};

const NO_FAULT: &str = "The work ended before the first fault.";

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
/// The last three cut connections, which needs plain TCP. The first of those also restarts nodes if they are
/// `embedded` and have a minority to lose. The other two run the same partitions, without and with tokens.
pub fn stops(nodes: &[String], embedded: bool) -> Vec<Stop> {
    let mut stops = ON_ANY_NODES.to_vec();
    if !nodes.iter().all(|url| url.trim().starts_with("redis://")) {
        return stops;
    }
    let restarts = embedded && nodes.len() >= Fault::NodeRestart.min_nodes();
    stops.push(if restarts { PARTITIONS_AND_RESTARTS } else { PARTITIONS });
    let partitions: &[Fault] = match nodes.len() >= Fault::PartitionWorkers.min_nodes() {
        true => &[Fault::PartitionWorkers, Fault::PartitionHolder],
        false => &[Fault::PartitionHolder],
    };
    stops.push(stop("classic Redlock, with partitioned workers", Strategy::Classic, partitions));
    stops.push(stop("fenced Redlock, with partitioned workers", Strategy::Fenced, partitions));
    stops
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

    fn has(&self, fault: Fault) -> bool {
        self.fault.as_deref().is_some_and(|faults| faults.split(',').any(|name| name == fault.name()))
    }

    fn may_lose_updates(&self) -> bool {
        let delays_a_write = self.has(Fault::Pause) || self.has(Fault::PartitionHolder);
        delays_a_write && self.summary.strategy == Strategy::Classic.name()
    }

    /// What happened, in a sentence for a newcomer.
    fn explanation(&self) -> String {
        let unprotected = self.summary.strategy == Strategy::None.name();
        let sentence = match self.lost() {
            0 if unprotected => "Nothing was lost this time, but only by luck.",
            _ if unprotected => {
                "Whenever two workers read the same number and both write the next one, an update is lost."
            }
            lost if lost != 0 && !self.may_lose_updates() => {
                "Updates were lost. This is a bug; please report it."
            }
            _ if self.fault.is_none() => "One worker at a time: no update is lost.",
            _ if self.has(Fault::Pause) => return self.describe_pause(),
            _ if self.has(Fault::PartitionHolder) => return self.describe_partitioned_workers(),
            _ => return self.describe_outages(),
        };
        sentence.to_owned()
    }

    fn describe_pause(&self) -> String {
        let rejected = self.total(|run| run.fenced_rejections);
        if self.lost() != 0 {
            "A worker with the lock slept past its lease, woke up, and overwrote newer updates with its old number."
                .to_owned()
        } else if rejected > 0 {
            format!(
                "The same pause. The counter had recorded a newer holder's token and rejected the late write \
                 ({rejected}x); the worker tried again."
            )
        } else {
            "A worker slept past its lease, but no other worker wrote in between: no harm this time."
                .to_owned()
        }
    }

    fn describe_partitioned_workers(&self) -> String {
        let rejected = self.total(|run| run.fenced_rejections);
        let isolations = self.injected(Fault::PartitionHolder);
        let splits = match self.injected(Fault::PartitionWorkers) {
            0 => String::new(),
            splits => format!("The network split the workers ({splits}x). "),
        };
        let outcome = if self.lost() != 0 {
            "The write arrived late, and overwrote newer updates.".to_owned()
        } else if rejected > 0 {
            format!("The counter rejected the late write ({rejected}x); the worker tried again.")
        } else {
            "No other worker wrote in between: no harm this time.".to_owned()
        };
        match isolations {
            0 => NO_FAULT.to_owned(),
            _ => format!("{splits}A holder was cut off with its write in flight ({isolations}x). {outcome}"),
        }
    }

    /// Reports the faults that occurred: a short run can end before all of them are injected.
    fn describe_outages(&self) -> String {
        let partitions = self.injected(Fault::PartitionMajority);
        let restarts = match self.injected(Fault::NodeRestart) {
            0 => String::new(),
            restarts => format!(", and a minority restarted ({restarts}x)"),
        };
        match partitions {
            0 => NO_FAULT.to_owned(),
            _ => format!(
                "A majority of the nodes was cut off ({partitions}x){restarts}. All workers waited; no update is lost."
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The faults of the stops after the first five.
    fn network_faults(url: &str, nodes: usize, embedded: bool) -> Vec<&'static [Fault]> {
        let stops = stops(&vec![url.to_owned(); nodes], embedded);
        stops[ON_ANY_NODES.len()..].iter().map(|stop| stop.faults).collect()
    }

    #[test]
    fn the_last_stops_have_the_faults_that_the_nodes_allow() {
        let outage: &[Fault] = &[Fault::PartitionMajority];
        let with_restarts: &[Fault] = &[Fault::PartitionMajority, Fault::NodeRestart];
        let holder: &[Fault] = &[Fault::PartitionHolder];
        let both: &[Fault] = &[Fault::PartitionWorkers, Fault::PartitionHolder];
        assert_eq!(network_faults("redis://node", 5, true), [with_restarts, both, both]);
        assert_eq!(network_faults("redis://node", 1, true), [outage, holder, holder]);
        assert_eq!(network_faults("redis://node", 5, false), [outage, both, both]);
        assert!(network_faults("rediss://node", 5, false).is_empty());
    }
}
