//! The parameters of a rejoin.

use super::plan::Plan;
use crate::mutant::mutated;
use crate::{NodeSet, Quorum, Ttl};

/// The parameters of one run of a rejoin.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Settings {
    /// The size of the cluster.
    pub quorum: Quorum,
    /// The parameters of the join. With a `courtesy` of zero, it never waits for another client's rejoin.
    pub plan: Plan,
    /// The longest quarantine.
    pub cap: Ttl,
    /// The longest TTL that this client knows these nodes to have granted, in milliseconds.
    pub remembered: u64,
    /// Start the counters of new nodes at the plan's floor, instead of the current time.
    pub exact_floor: bool,
    /// The [address digest](place) of each node. If the list is empty, membership is not tracked.
    pub places: Vec<u64>,
    /// The epoch of this client's previous run, whose claims are taken over without waiting.
    pub previous: u64,
    /// Voters that have just refused to enter a new epoch. No other epoch is created just for them.
    pub stragglers: NodeSet,
}

impl Settings {
    /// The quarantine of a bootstrap, in milliseconds.
    pub(super) fn quarantine(&self, max_ttl: u64) -> u64 {
        // A cluster that has granted nothing records the smallest TTL.
        let is_used = max_ttl > Ttl::MIN.as_millis() && !mutated!(self.plan.mutants, NoQuarantine);
        if is_used { max_ttl.min(self.cap.as_millis()) } else { 0 }
    }
}

/// A digest of a node's address that every release computes alike: FNV-1a.
pub fn place(address: &str) -> u64 {
    address
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}
