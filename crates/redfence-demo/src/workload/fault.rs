//! The faults that an experiment can inject: what each needs, and what to expect of it.

use std::fmt;
use std::time::Duration;

/// After a fault all workers wait for the TTL, so it is short, but long enough that leases do not expire
/// merely because the machine is slow.
const SHORT_TTL: Duration = Duration::from_millis(300);

/// Long enough for another worker to acquire the lock while the lease of the first still runs.
const LONG_TTL: Duration = Duration::from_secs(2);

/// A fault. It is injected several times in each run; a pause only once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Fault {
    /// After a third of the work, the worker that holds the lock is paused for two TTLs, between
    /// its last check of the lease and its write, as in a long garbage collection or on a suspended
    /// machine. Then it continues as if nothing had happened.
    Pause,
    /// The servers of a minority of the nodes restart, with their data. In fenced mode these nodes do
    /// not vote until a client has made them rejoin.
    NodeRestart,
    /// A minority of the nodes loses its data. In fenced mode these nodes do not vote until they
    /// have rejoined. In classic mode they vote at once, as if new.
    NodeEmpty,
    /// A minority of the nodes does not answer for a while. Connections stay open, and requests are
    /// served late.
    NodeHang,
    /// A minority of the nodes is unreachable.
    PartitionMinority,
    /// A majority of the nodes is unreachable: all workers wait until it is back.
    PartitionMajority,
    /// While a worker holds the lock, the clocks of a majority of the nodes jump past its TTL. Its
    /// keys expire, it still considers itself the holder, and other workers acquire the lock.
    ClockJump,
    /// Every request and every answer takes up to 20 ms longer.
    Delay,
    /// The network splits. One worker reaches only a minority of the nodes, and the others only the majority.
    PartitionWorkers,
    /// The worker that holds the lock is cut off from the nodes and the counter while its write is in flight.
    /// The write arrives after its successors have written.
    PartitionHolder,
}

impl Fault {
    /// All faults.
    pub const fn all() -> &'static [Self] {
        &[
            Self::Pause,
            Self::NodeRestart,
            Self::NodeEmpty,
            Self::NodeHang,
            Self::PartitionMinority,
            Self::PartitionMajority,
            Self::ClockJump,
            Self::Delay,
            Self::PartitionWorkers,
            Self::PartitionHolder,
        ]
    }

    /// Its name on the command line and in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::NodeRestart => "node-restart",
            Self::NodeEmpty => "node-empty",
            Self::NodeHang => "node-hang",
            Self::PartitionMinority => "partition-minority",
            Self::PartitionMajority => "partition-majority",
            Self::ClockJump => "clock-jump",
            Self::Delay => "delay",
            Self::PartitionWorkers => "partition-workers",
            Self::PartitionHolder => "partition-holder",
        }
    }

    /// A description of the fault and its expected effect, for `--help`.
    pub const fn help(self) -> &'static str {
        match self {
            Self::Pause => {
                "the holder is paused for two TTLs just before its write: classic loses updates, \
                 fenced does not"
            }
            Self::NodeRestart => "a minority of nodes restarts, with its data: no update is lost",
            Self::NodeEmpty => {
                "a minority of nodes loses its data: classic may lose updates (the nodes vote as if new), fenced does not (they join again first)"
            }
            Self::NodeHang => "a minority of nodes does not answer for a while: no update is lost",
            Self::PartitionMinority => "a minority of nodes is unreachable: no update is lost",
            Self::PartitionMajority => {
                "a majority of nodes is unreachable: all workers wait, and no update is lost"
            }
            Self::ClockJump => {
                "the clocks of a majority jump past the TTL of a holder: classic loses updates, fenced does not"
            }
            Self::Delay => "every message takes up to 20 ms longer: no update is lost",
            Self::PartitionWorkers => {
                "one worker reaches only a minority of nodes, and the others the majority: no update is lost"
            }
            Self::PartitionHolder => {
                "the holder is cut off with its write in flight, until others have written: classic loses \
                 updates, fenced does not"
            }
        }
    }

    /// Whether it affects the nodes themselves, which must be in this process then.
    pub const fn needs_embedded_nodes(self) -> bool {
        matches!(self, Self::NodeRestart | Self::NodeEmpty | Self::ClockJump)
    }

    /// Whether it affects connections, which must be plain TCP then.
    pub const fn needs_tcp(self) -> bool {
        match self {
            Self::NodeHang
            | Self::PartitionMinority
            | Self::PartitionMajority
            | Self::Delay
            | Self::PartitionWorkers
            | Self::PartitionHolder => true,
            Self::Pause | Self::NodeRestart | Self::NodeEmpty | Self::ClockJump => false,
        }
    }

    /// The smallest number of nodes: fewer than three have no minority.
    pub const fn min_nodes(self) -> usize {
        match self {
            Self::NodeRestart
            | Self::NodeEmpty
            | Self::NodeHang
            | Self::PartitionMinority
            | Self::PartitionWorkers => 3,
            Self::Pause | Self::PartitionMajority | Self::ClockJump | Self::Delay | Self::PartitionHolder => {
                1
            }
        }
    }

    /// A TTL with which its effect shows within seconds.
    pub const fn default_ttl(self) -> Duration {
        match self {
            Self::ClockJump => LONG_TTL,
            _ => SHORT_TTL,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
