//! One seed draws the whole run: how large, how fast, which faults, how often.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use redfence::lock::Mode;
use redfence_proto::Drift;
use redfence_proto::mutant::Mutants;
use redfence_testing::marks::Mark;

use super::keepers::Keeping;
use crate::world::pause::PauseOdds;
use crate::world::worker::{CAP, LockSettings};
use crate::world::{Lists, Shape};

/// What protects the counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Strategy {
    /// Nothing.
    None,
    /// Redlock as the Redis page has it; the memory checks nothing.
    Classic,
    /// Tokens, checked by the memory on reads and writes.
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

/// How a worker holds its lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Holding {
    Plain,
    ExtendedByHand,
    ExtendedAlone,
}

/// How wrong the clocks may be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Clocks {
    /// All alike.
    Good,
    /// Within the drift that the lock allows for.
    WithinDrift,
    /// Beyond it, and they jump; a paused client's may stand still.
    Wild,
}

/// One run, drawn. The same seed and strategy draw the same.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Drawn {
    pub(crate) shape: Shape,
    pub(crate) strategy: Strategy,
    pub(crate) ops: u64,
    pub(crate) resources: u8,
    pub(crate) thinking: Duration,
    pub(crate) holding: Holding,
    pub(crate) clocks: Clocks,
    /// Starting rates are drawn up to this many millionths, either way.
    pub(crate) ppm: i64,
    /// For how long faults are made.
    pub(crate) trouble: Duration,
    /// Faults that are on, and how many come in a second.
    pub(crate) faults: BTreeMap<Mark, f64>,
    /// The longest of them.
    pub(crate) longest: Duration,
    pub(crate) odds: PauseOdds,
    /// The TTL of an extension that a worker asks for.
    pub(crate) extension: Duration,
    /// Workers with an odd number ask for a TTL so many times as long.
    pub(crate) longer: u32,
    /// The longest hold, where locks are extended by themselves.
    pub(crate) max_hold: Duration,
    /// Tasks of every worker that each take the lock of the first counter once.
    pub(crate) crowd: u32,
    /// Every worker also takes so many locks at once, again and again, so that its requests form batches.
    pub(crate) bulk: u32,
    /// If set, every worker also has a task that shares leases with the others.
    pub(crate) keeping: Option<Keeping>,
    /// If set, the nodes restart in turn, each at most this long after the one before.
    pub(crate) rolling: Option<Duration>,
}

/// Faults that come and go by themselves, for any clocks.
const FAULTS: [Mark; 14] = [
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

/// The same, drawn by [`Drawn::widen`].
const MORE_FAULTS: [Mark; 9] = [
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

/// And those of wild clocks.
const WILD: [Mark; 3] = [Mark::NodeClockForward, Mark::NodeClockBack, Mark::ClientClockStopped];

impl Drawn {
    pub(crate) fn new(seed: u64, strategy: Strategy) -> Self {
        let mut drawn = Self::wide(seed, strategy);
        // Most of the cost of a run is per step, so a TTL lasts 125 steps at most.
        let shape = &mut drawn.shape;
        let tick = shape.tick.max(Duration::from_millis(shape.lock.ttl.as_millis() as u64 / 125));
        (shape.tick, shape.latency) = (tick, shape.latency + tick - shape.tick);
        // Updates that are left after the heal meet no fault.
        let turns = (drawn.trouble * 4).div_duration_f64(shape.lock.ttl * shape.workers as u32);
        drawn.ops = drawn.ops.min(turns as u64).max(3);
        if strategy == Strategy::Fenced {
            drawn.deepen(seed);
        }
        drawn
    }

    /// With short steps, and without what [`deepen`](Self::deepen) adds.
    pub(crate) fn wide(seed: u64, strategy: Strategy) -> Self {
        let mut drawn = Self::narrow(seed, strategy);
        drawn.widen(seed);
        drawn.vary(seed);
        drawn
    }

    /// Draws what strains a rejoin: leases longer than the cap, rounds longer than a lease, stateless
    /// rounds, breaks, old dumps and rolling restarts.
    fn deepen(&mut self, seed: u64) {
        let mut dice = fastrand::Rng::with_seed(seed ^ 0xdee9);
        let (dice, lock) = (&mut dice, &mut self.shape.lock);
        let ttl = lock.ttl;
        lock.cap = (*one_of(dice, &[ttl / 2, ttl * 2, CAP])).max(Duration::from_millis(100));
        if dice.f64() < 0.25 {
            lock.node_timeout = ttl * *one_of(dice, &[2, 4]);
        }
        let keeping =
            Keeping { longest: *one_of(dice, &[1, 4, 20]), revoking: *one_of(dice, &[0.0, 0.1, 0.3]) };
        self.keeping = (dice.f64() < 0.6 && self.crowd == 0).then_some(keeping);
        self.rolling = (dice.f64() < 0.25).then(|| ttl.mul_f64(*one_of(dice, &[0.5, 2.0])));
        if self.keeping.is_some() && dice.f64() < 0.4 {
            self.faults.insert(Mark::NodeRestartedOlder, 1.0 + 4.0 * dice.f64());
        }
        self.bulk = *one_of(dice, &[0, 0, 0, 0, 3, 5]);
    }

    /// Draws how workers ask for their locks, again from dice of its own.
    fn vary(&mut self, seed: u64) {
        let mut dice = fastrand::Rng::with_seed(seed ^ 0x5a17);
        let (dice, ttl) = (&mut dice, self.shape.lock.ttl);
        self.longer = *one_of(dice, &[1, 1, 3]);
        self.max_hold = *one_of(dice, &[self.max_hold, ttl * 5 / 4]);
        if dice.f64() < 0.25 {
            self.extension = ttl / 2;
        }
    }

    /// The TTL that a worker asks for.
    pub(crate) fn ttl(&self, worker: u8) -> Duration {
        self.shape.lock.ttl * if worker % 2 == 1 { self.longer } else { 1 }
    }

    /// Draws what came later, from dice of its own: what [`narrow`](Self::narrow) draws from a seed
    /// stays as it was when that seed failed.
    fn widen(&mut self, seed: u64) {
        let mut dice = fastrand::Rng::with_seed(seed ^ 0x71de);
        let dice = &mut dice;
        let busy = dice.f64();
        for fault in MORE_FAULTS {
            let (on, often) = (dice.f64() < 0.4 * busy, 0.1 + 1.4 * dice.f64());
            if on {
                self.faults.insert(fault, often);
            }
        }
        self.shape.lists = match *one_of(dice, &[Lists::Same, Lists::Turned, Lists::Outdated]) {
            Lists::Outdated if self.shape.nodes < 5 || self.strategy != Strategy::Fenced => Lists::Turned,
            lists => lists,
        };
        self.extension = self.shape.lock.ttl * *one_of(dice, &[1, 1, 2, 3]);
        if dice.f64() < 0.06 {
            self.crowd = dice.u32(110..=300) / self.shape.workers as u32;
            // They take the lock one after the other.
            self.shape.latency = self.shape.latency.min(self.shape.tick + Duration::from_millis(5));
        }
    }

    /// Without what [`widen`](Self::widen) adds.
    pub(crate) fn narrow(seed: u64, strategy: Strategy) -> Self {
        let mut dice = fastrand::Rng::with_seed(seed);
        let dice = &mut dice;
        let millis = |millis: u64| Duration::from_millis(millis);
        let ttl = millis(*one_of(dice, &[150, 300, 600, 1_000, 2_000]));
        let tick = millis(*one_of(dice, &[1, 2, 2, 4]));
        let latency = (tick + millis(*one_of(dice, &[1, 5, 20, 60]))).min(ttl / 20).max(tick);
        let clocks = *one_of(dice, &[Clocks::Good, Clocks::WithinDrift, Clocks::WithinDrift, Clocks::Wild]);
        let shape = Shape {
            seed: dice.u64(..),
            nodes: *one_of(dice, &[3, 3, 5]),
            workers: dice.usize(2..=4),
            lock: LockSettings {
                mode: if strategy == Strategy::Classic { Mode::Classic } else { Mode::Fenced },
                ttl,
                // Enough for a few round trips of the slowest messages, or no attempt ever
                // succeeds.
                node_timeout: ttl.div_f64(*one_of(dice, &[2.0, 4.0])).max(millis(60)).max(latency * 5),
                drift: Drift::default(),
                cap: CAP,
                auto_join: true,
                mutants: Mutants::NONE,
            },
            tick,
            latency,
            latency_curve: *one_of(dice, &[1.0, 5.0, 20.0]),
            lists: Lists::Same,
        };
        let wild: &[Mark] = if clocks == Clocks::Wild { &WILD } else { &[] };
        let busy = dice.f64();
        let mut faults = BTreeMap::new();
        for &fault in FAULTS.iter().chain(wild) {
            let (on, often) = (dice.f64() < 0.15 + 0.5 * busy, 0.1 + 1.4 * dice.f64());
            if on {
                faults.insert(fault, often);
            }
        }
        let odds = PauseOdds {
            clock_read: *one_of(dice, &[0.0, 0.0, 0.002, 0.01]),
            critical: *one_of(dice, &[0.0, 0.02, 0.1]),
            longest: crate::world::clock::micros(ttl.mul_f64(*one_of(dice, &[0.5, 1.5, 3.0]))),
            with_clock: if clocks == Clocks::Wild { *one_of(dice, &[0.0, 0.5]) } else { 0.0 },
        };
        Self {
            shape,
            strategy,
            ops: dice.u64(3..=16),
            resources: *one_of(dice, &[1, 1, 1, 2]),
            thinking: ttl.mul_f64(*one_of(dice, &[0.02, 0.2, 0.8])),
            holding: *one_of(dice, &[Holding::Plain, Holding::ExtendedByHand, Holding::ExtendedAlone]),
            clocks,
            ppm: match clocks {
                Clocks::Good => 0,
                // Two clocks that differ by twice this are within 1 % of each other.
                Clocks::WithinDrift => 4_000,
                Clocks::Wild => *one_of(dice, &[0, 20_000, 200_000]),
            },
            trouble: millis(dice.u64(1_500..=8_000)),
            faults,
            longest: ttl.mul_f64(*one_of(dice, &[0.5, 2.0, 4.0])),
            odds,
            extension: ttl,
            longer: 1,
            max_hold: Duration::from_secs(3_600),
            crowd: 0,
            bulk: 0,
            keeping: None,
            rolling: None,
        }
    }

    /// What the counters must show together.
    pub(crate) fn expected(&self) -> u64 {
        self.shape.workers as u64 * self.ops
    }

    fn loses_data(&self) -> bool {
        let all = [
            Mark::NodeRestartedOlder,
            Mark::NodeRestartedEmpty,
            Mark::ReplicaPromoted,
            Mark::KeyEvicted,
            Mark::BothEvicted,
        ];
        self.rolling.is_some() || all.iter().any(|fault| self.faults.contains_key(fault))
    }

    /// What in this run takes away an assumption of Redlock without a fence.
    pub(crate) fn hardships(&self) -> String {
        let on = |fault: Mark| self.faults.contains_key(&fault);
        // A write on its way is late as well if its writer stands still, or the link does.
        let late = self.odds.critical > 0.0 || self.odds.clock_read > 0.0;
        let all = [
            (late || on(Mark::ClientPaused) || on(Mark::ClientSuspended), "pauses"),
            (on(Mark::MemoryAnswersLost) || on(Mark::MemoryRestarted), "a memory that is away"),
            (self.clocks == Clocks::Wild, "wild clocks"),
            (self.loses_data(), "nodes that lose data"),
        ];
        let named: Vec<&str> = all.into_iter().filter(|(is, _)| *is).map(|(_, name)| name).collect();
        if named.is_empty() { "none of these hardships".to_owned() } else { named.join(" + ") }
    }

    /// Properties that this run's faults may break: its assumptions are not theirs.
    pub(crate) fn excuses(&self) -> BTreeMap<&'static str, &'static str> {
        let mut excuses = BTreeMap::new();
        if self.clocks == Clocks::Wild {
            excuses.insert("mutual-exclusion", "clocks beyond the drift");
            excuses.insert("orphan", "clocks beyond the drift");
        }
        if self.faults.contains_key(&Mark::KeyEvicted) {
            excuses.entry("mutual-exclusion").or_insert("a node that dropped a lock votes on");
        }
        if self.loses_data() && self.strategy == Strategy::Classic {
            excuses.entry("mutual-exclusion").or_insert("a node that forgot a lock votes within a TTL");
        }
        if self.strategy != Strategy::Fenced {
            excuses.insert("no-lost-update", "nothing checks the writes");
        }
        excuses
    }
}

fn one_of<'a, T>(dice: &mut fastrand::Rng, all: &'a [T]) -> &'a T {
    &all[dice.usize(..all.len())]
}

impl fmt::Display for Drawn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { shape, strategy, ops, resources, thinking, holding, clocks, ppm, .. } = self;
        let Shape { nodes, workers, lock, tick, latency, latency_curve, .. } = shape;
        writeln!(f, "{strategy}: {workers} workers x {ops} updates of {resources} counters, {nodes} nodes")?;
        writeln!(
            f,
            "ttl {:?}, node timeout {:?}, held {holding:?}, thinking up to {thinking:?}",
            lock.ttl, lock.node_timeout
        )?;
        writeln!(
            f,
            "tick {tick:?}, messages up to {latency:?} (curve {latency_curve}), clocks {clocks:?} {ppm} ppm"
        )?;
        writeln!(f, "lists of nodes {:?}, {} waiters more at each worker", shape.lists, self.crowd)?;
        writeln!(
            f,
            "every other TTL times {}, extended to {:?}, held for {:?} at most",
            self.longer, self.extension, self.max_hold
        )?;
        writeln!(f, "{} more locks at once at each worker", self.bulk)?;
        writeln!(f, "cap {:?}, {:?}, rolling restarts {:?}", lock.cap, self.keeping, self.rolling)?;
        writeln!(f, "trouble for {:?}, each up to {:?}", self.trouble, self.longest)?;
        let faults: Vec<_> = self.faults.iter().map(|(fault, rate)| format!("{fault} {rate:.1}/s")).collect();
        writeln!(f, "faults: {}", faults.join(", "))?;
        write!(f, "pauses at marked points: {:?}", self.odds)
    }
}
