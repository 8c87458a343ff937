//! Derives the configuration of a run from its seed: size, timing, workload and fault rates.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use redfence::lock::Mode;
use redfence_proto::Drift;
use redfence_proto::mutant::Mutants;
use redfence_testing::marks::Mark;

use super::shared_leases::LeaseSharing;
use crate::world::pause::PauseRates;
use crate::world::worker::{LockSettings, MAX_REJOIN_WAIT};
use crate::world::{NodeLists, WorldConfig};

/// What protects the counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Strategy {
    /// No lock.
    None,
    /// Classic Redlock. The store checks no tokens.
    Classic,
    /// Fencing tokens, which the store checks on reads and writes.
    Fenced,
}

impl fmt::Display for Strategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Classic => "classic",
            Self::Fenced => "fenced",
        })
    }
}

/// Whether and how a worker extends its lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ExtensionMode {
    Never,
    Manual,
    Automatic,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ClockAccuracy {
    Exact,
    /// Clocks drift within the lock's allowance.
    WithinDrift,
    /// Clocks can exceed the allowance and jump, and that of a paused client can stop.
    Faulty,
}

/// The configuration of one run. It depends only on the seed and the strategy.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct RunConfig {
    pub(crate) world: WorldConfig,
    pub(crate) strategy: Strategy,
    pub(crate) updates_per_worker: u64,
    pub(crate) lock_count: u8,
    pub(crate) think_time: Duration,
    pub(crate) extension_mode: ExtensionMode,
    pub(crate) clocks: ClockAccuracy,
    /// The maximum initial drift of a clock in either direction, in parts per million.
    pub(crate) max_drift_ppm: i64,
    /// For how long faults are injected.
    pub(crate) fault_phase: Duration,
    /// The enabled faults, and their mean rates per second.
    pub(crate) faults: BTreeMap<Mark, f64>,
    pub(crate) max_fault_duration: Duration,
    pub(crate) pause_rates: PauseRates,
    /// The TTL of a manual extension.
    pub(crate) extension_ttl: Duration,
    /// Workers with an odd index multiply the TTL by this.
    pub(crate) ttl_factor: u32,
    /// The limit of automatic extension.
    pub(crate) max_hold: Duration,
    /// The number of additional tasks per worker, each of which acquires `counter-0` once.
    pub(crate) extra_waiters: u32,
    /// The number of locks that each worker repeatedly acquires at once, so that its requests form batches.
    pub(crate) bulk_locks: u32,
    /// If set, every worker also has a task that shares leases with the others.
    pub(crate) lease_sharing: Option<LeaseSharing>,
    /// If set, the nodes restart in turn, each at most this long after the one before.
    pub(crate) rolling_restart_gap: Option<Duration>,
}

/// The faults from which [`RunConfig::basic`] chooses.
const BASIC_FAULTS: [Mark; 14] = [
    Mark::LinkCut,
    Mark::LinkCutOneWay,
    Mark::LinkHeld,
    Mark::OldRequestLate,
    Mark::MessagesLost,
    Mark::NodeSlow,
    Mark::NodeStopped,
    Mark::NodeRestartedIntact,
    Mark::NodeRestartedOlder,
    Mark::NodeRestartedEmpty,
    Mark::ClientPaused,
    Mark::ClientCrashed,
    Mark::MemoryRestarted,
    Mark::MemoryAnswersLost,
];

/// The faults from which [`RunConfig::add_extra_faults`] chooses.
const EXTRA_FAULTS: [Mark; 9] = [
    Mark::ConnectionDead,
    Mark::NotificationLost,
    Mark::NotificationLate,
    Mark::ReplicaPromoted,
    Mark::KeyEvicted,
    Mark::RecordEvicted,
    Mark::BothEvicted,
    Mark::ClientSuspended,
    Mark::JoinerCrashed,
];

/// Additional faults of runs with [`ClockAccuracy::Faulty`].
const CLOCK_FAULTS: [Mark; 3] = [Mark::NodeClockForward, Mark::NodeClockBack, Mark::ClientClockStopped];

impl RunConfig {
    pub(crate) fn new(seed: u64, strategy: Strategy) -> Self {
        let mut config = Self::extended(seed, strategy);
        // Most of the cost of a run is per step, so a TTL lasts 125 steps at most.
        let world = &mut config.world;
        let tick = world.tick.max(Duration::from_millis(world.lock.ttl.as_millis() as u64 / 125));
        (world.tick, world.latency) = (tick, world.latency + tick - world.tick);
        // Updates that remain after the fault phase test little, so their number is limited.
        let max_updates = (config.fault_phase * 4).div_duration_f64(world.lock.ttl * world.workers as u32);
        config.updates_per_worker = config.updates_per_worker.min(max_updates as u64).max(3);
        if strategy == Strategy::Fenced {
            config.add_rejoin_stress(seed);
        }
        config
    }

    /// Like [`new`](Self::new), but with short steps and without [`Self::add_rejoin_stress`].
    pub(crate) fn extended(seed: u64, strategy: Strategy) -> Self {
        let mut config = Self::basic(seed, strategy);
        config.add_extra_faults(seed);
        config.vary_ttls(seed);
        config
    }

    /// Adds what stresses a rejoin: TTLs above the quarantine's cap, node timeouts above the TTL, rounds by
    /// owner value, breaks, old dumps and rolling restarts.
    fn add_rejoin_stress(&mut self, seed: u64) {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0xdee9);
        let (rng, lock) = (&mut rng, &mut self.world.lock);
        let ttl = lock.ttl;
        lock.max_rejoin_wait =
            (*one_of(rng, &[ttl / 2, ttl * 2, MAX_REJOIN_WAIT])).max(Duration::from_millis(100));
        if rng.f64() < 0.25 {
            lock.node_timeout = ttl * *one_of(rng, &[2, 4]);
        }
        let lease_sharing = LeaseSharing {
            max_ttl_factor: *one_of(rng, &[1, 4, 20]),
            revoke_probability: *one_of(rng, &[0.0, 0.1, 0.3]),
        };
        self.lease_sharing = (rng.f64() < 0.6 && self.extra_waiters == 0).then_some(lease_sharing);
        self.rolling_restart_gap = (rng.f64() < 0.25).then(|| ttl.mul_f64(*one_of(rng, &[0.5, 2.0])));
        if self.lease_sharing.is_some() && rng.f64() < 0.4 {
            self.faults.insert(Mark::NodeRestartedOlder, 1.0 + 4.0 * rng.f64());
        }
        self.bulk_locks = *one_of(rng, &[0, 0, 0, 0, 3, 5]);
    }

    /// Varies the TTLs and the maximum hold, using a separate random generator.
    fn vary_ttls(&mut self, seed: u64) {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x5a17);
        let (rng, ttl) = (&mut rng, self.world.lock.ttl);
        self.ttl_factor = *one_of(rng, &[1, 1, 3]);
        self.max_hold = *one_of(rng, &[self.max_hold, ttl * 5 / 4]);
        if rng.f64() < 0.25 {
            self.extension_ttl = ttl / 2;
        }
    }

    /// The TTL that a worker asks for.
    pub(crate) fn ttl(&self, worker: u8) -> Duration {
        self.world.lock.ttl * if worker % 2 == 1 { self.ttl_factor } else { 1 }
    }

    /// Adds further faults, differing node lists and waiters. It uses a separate random generator, so that
    /// [`basic`](Self::basic) keeps reproducing the pinned seeds.
    fn add_extra_faults(&mut self, seed: u64) {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x71de);
        let rng = &mut rng;
        let intensity = rng.f64();
        for fault in EXTRA_FAULTS {
            let (enabled, rate) = (rng.f64() < 0.4 * intensity, 0.1 + 1.4 * rng.f64());
            if enabled {
                self.faults.insert(fault, rate);
            }
        }
        self.world.node_lists =
            match *one_of(rng, &[NodeLists::Same, NodeLists::Rotated, NodeLists::Outdated]) {
                NodeLists::Outdated if self.world.nodes < 5 || self.strategy != Strategy::Fenced => {
                    NodeLists::Rotated
                }
                node_lists => node_lists,
            };
        self.extension_ttl = self.world.lock.ttl * *one_of(rng, &[1, 1, 2, 3]);
        if rng.f64() < 0.06 {
            self.extra_waiters = rng.u32(110..=300) / self.world.workers as u32;
            // The waiters acquire the lock one at a time, which takes too long with a high latency.
            self.world.latency = self.world.latency.min(self.world.tick + Duration::from_millis(5));
        }
    }

    /// The configuration that the other constructors start from.
    pub(crate) fn basic(seed: u64, strategy: Strategy) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let rng = &mut rng;
        let millis = |millis: u64| Duration::from_millis(millis);
        let ttl = millis(*one_of(rng, &[150, 300, 600, 1_000, 2_000]));
        let tick = millis(*one_of(rng, &[1, 2, 2, 4]));
        let latency = (tick + millis(*one_of(rng, &[1, 5, 20, 60]))).min(ttl / 20).max(tick);
        let clocks = *one_of(
            rng,
            &[
                ClockAccuracy::Exact,
                ClockAccuracy::WithinDrift,
                ClockAccuracy::WithinDrift,
                ClockAccuracy::Faulty,
            ],
        );
        let world = WorldConfig {
            seed: rng.u64(..),
            executes_lua: crate::world::is_lua_seed(seed),
            nodes: *one_of(rng, &[3, 3, 5]),
            workers: rng.usize(2..=4),
            lock: LockSettings {
                mode: if strategy == Strategy::Classic { Mode::Classic } else { Mode::Fenced },
                ttl,
                // Enough for a few round trips of the slowest messages, or no attempt ever
                // succeeds.
                node_timeout: ttl.div_f64(*one_of(rng, &[2.0, 4.0])).max(millis(60)).max(latency * 5),
                drift: Drift::default(),
                max_rejoin_wait: MAX_REJOIN_WAIT,
                auto_join: true,
                mutants: Mutants::NONE,
            },
            tick,
            latency,
            latency_curve: *one_of(rng, &[1.0, 5.0, 20.0]),
            node_lists: NodeLists::Same,
        };
        let clock_faults: &[Mark] = if clocks == ClockAccuracy::Faulty { &CLOCK_FAULTS } else { &[] };
        let intensity = rng.f64();
        let mut faults = BTreeMap::new();
        for &fault in BASIC_FAULTS.iter().chain(clock_faults) {
            let (enabled, rate) = (rng.f64() < 0.15 + 0.5 * intensity, 0.1 + 1.4 * rng.f64());
            if enabled {
                faults.insert(fault, rate);
            }
        }
        let pause_rates = PauseRates {
            clock_read: *one_of(rng, &[0.0, 0.0, 0.002, 0.01]),
            critical_section: *one_of(rng, &[0.0, 0.02, 0.1]),
            max_micros: crate::world::clock::micros(ttl.mul_f64(*one_of(rng, &[0.5, 1.5, 3.0]))),
            stops_clock: if clocks == ClockAccuracy::Faulty { *one_of(rng, &[0.0, 0.5]) } else { 0.0 },
        };
        Self {
            world,
            strategy,
            updates_per_worker: rng.u64(3..=16),
            lock_count: *one_of(rng, &[1, 1, 1, 2]),
            think_time: ttl.mul_f64(*one_of(rng, &[0.02, 0.2, 0.8])),
            extension_mode: *one_of(
                rng,
                &[ExtensionMode::Never, ExtensionMode::Manual, ExtensionMode::Automatic],
            ),
            clocks,
            max_drift_ppm: match clocks {
                ClockAccuracy::Exact => 0,
                // chrony's limit. The slowest clock then has 11/13 of the rate of the fastest.
                ClockAccuracy::WithinDrift => 83_333,
                ClockAccuracy::Faulty => *one_of(rng, &[0, 20_000, 400_000]),
            },
            fault_phase: millis(rng.u64(1_500..=8_000)),
            faults,
            max_fault_duration: ttl.mul_f64(*one_of(rng, &[0.5, 2.0, 4.0])),
            pause_rates,
            extension_ttl: ttl,
            ttl_factor: 1,
            max_hold: Duration::from_secs(3_600),
            extra_waiters: 0,
            bulk_locks: 0,
            lease_sharing: None,
            rolling_restart_gap: None,
        }
    }

    /// The sum of all counters if no update is lost.
    pub(crate) fn expected_total(&self) -> u64 {
        self.world.workers as u64 * self.updates_per_worker
    }

    fn loses_data(&self) -> bool {
        let all = [
            Mark::NodeRestartedOlder,
            Mark::NodeRestartedEmpty,
            Mark::ReplicaPromoted,
            Mark::KeyEvicted,
            Mark::BothEvicted,
        ];
        self.rolling_restart_gap.is_some() || all.iter().any(|fault| self.faults.contains_key(fault))
    }

    /// Describes the faults of this run that violate an assumption of Redlock without fencing.
    pub(crate) fn violated_assumptions(&self) -> String {
        let enabled = |fault: Mark| self.faults.contains_key(&fault);
        // A write can be late because its writer is paused, or because the store is unreachable.
        let has_pauses = self.pause_rates.critical_section > 0.0 || self.pause_rates.clock_read > 0.0;
        let all = [
            (has_pauses || enabled(Mark::ClientPaused) || enabled(Mark::ClientSuspended), "pauses"),
            (enabled(Mark::MemoryAnswersLost) || enabled(Mark::MemoryRestarted), "a memory that is away"),
            (self.clocks == ClockAccuracy::Faulty, "wild clocks"),
            (self.loses_data(), "nodes that lose data"),
        ];
        let named: Vec<&str> =
            all.into_iter().filter(|(applies, _)| *applies).map(|(_, name)| name).collect();
        if named.is_empty() { "none of these hardships".to_owned() } else { named.join(" + ") }
    }

    /// The properties whose assumptions this run's faults exceed, each with the reason.
    pub(crate) fn tolerated_violations(&self) -> BTreeMap<&'static str, &'static str> {
        let mut tolerated = BTreeMap::new();
        if self.clocks == ClockAccuracy::Faulty {
            tolerated.insert("mutual-exclusion", "clocks beyond the drift");
            tolerated.insert("orphan", "clocks beyond the drift");
        }
        if self.faults.contains_key(&Mark::KeyEvicted) {
            tolerated.entry("mutual-exclusion").or_insert("a node that dropped a lock votes on");
        }
        if self.loses_data() && self.strategy == Strategy::Classic {
            tolerated.entry("mutual-exclusion").or_insert("a node that forgot a lock votes within a TTL");
        }
        if self.strategy != Strategy::Fenced {
            tolerated.insert("no-lost-update", "nothing checks the writes");
        }
        tolerated
    }
}

fn one_of<'a, T>(rng: &mut fastrand::Rng, all: &'a [T]) -> &'a T {
    &all[rng.usize(..all.len())]
}

impl fmt::Display for RunConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            world,
            strategy,
            updates_per_worker,
            lock_count,
            think_time,
            extension_mode,
            clocks,
            max_drift_ppm,
            ..
        } = self;
        let WorldConfig { nodes, workers, lock, tick, latency, latency_curve, .. } = world;
        writeln!(
            f,
            "{strategy}: {workers} workers x {updates_per_worker} updates of {lock_count} counters, {nodes} nodes"
        )?;
        writeln!(
            f,
            "ttl {:?}, node timeout {:?}, held {extension_mode:?}, thinking up to {think_time:?}",
            lock.ttl, lock.node_timeout
        )?;
        writeln!(
            f,
            "tick {tick:?}, messages up to {latency:?} (curve {latency_curve}), clocks {clocks:?} {max_drift_ppm} ppm"
        )?;
        writeln!(
            f,
            "lists of nodes {:?}, {} waiters more at each worker",
            world.node_lists, self.extra_waiters
        )?;
        writeln!(
            f,
            "every other TTL times {}, extended to {:?}, held for {:?} at most",
            self.ttl_factor, self.extension_ttl, self.max_hold
        )?;
        writeln!(f, "{} more locks at once at each worker", self.bulk_locks)?;
        writeln!(
            f,
            "cap {:?}, {:?}, rolling restarts {:?}",
            lock.max_rejoin_wait, self.lease_sharing, self.rolling_restart_gap
        )?;
        writeln!(f, "trouble for {:?}, each up to {:?}", self.fault_phase, self.max_fault_duration)?;
        let faults: Vec<_> = self.faults.iter().map(|(fault, rate)| format!("{fault} {rate:.1}/s")).collect();
        writeln!(f, "faults: {}", faults.join(", "))?;
        write!(f, "pauses at marked points: {:?}", self.pause_rates)
    }
}
