//! Letting a voter catch up with an existing epoch (`R26`).
//!
//! If voters in different epochs were always united in a new one, two clients that each cannot
//! reach a different node would create epochs for ever: each leaves behind a node that the other
//! needs. But a voter cannot be moved to just any epoch. In an earlier one, it could complete a
//! round whose lease a rejoin did not copy.
//!
//! Each epoch therefore records some epochs that preceded it, and any client may raise a voter from one of
//! those. Nothing is copied, since that voter has kept its data.

use core::fmt;
use core::num::ParseIntError;
use core::str::FromStr;

/// The length limit of a lineage. A voter that is further behind needs a new epoch.
const MAX_PREDECESSORS: usize = 16;

/// An epoch, and some of those that preceded it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Lineage {
    /// The epoch that this lineage describes. It can differ from the node's epoch, because release 0.4.0 does
    /// not update the lineage when it raises a node.
    pub epoch: u64,
    /// The epochs that the rejoin saw before its first raise, and their predecessors. The latest come first.
    pub earlier: Vec<u64>,
}

/// What a node reports of its past, in addition to a [`Probe`](super::Probe).
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct History {
    /// The lineage that a raise or an admission recorded last.
    pub lineage: Option<Lineage>,
    /// The node lost its vote because its replication id changed, and has not restarted since.
    pub same_process: bool,
}

impl Lineage {
    /// The lineage of a new epoch, given the lineages of the voters that are raised into it.
    pub(super) fn after(epoch: u64, lineages: impl Iterator<Item = Self>) -> Self {
        // Order the epochs by their distance from the new one, so that the limit drops the most distant.
        let mut by_distance = Vec::new();
        for lineage in lineages {
            let epochs = [lineage.epoch].into_iter().chain(lineage.earlier);
            by_distance.extend(epochs.enumerate());
        }
        by_distance.sort_unstable();
        let mut earlier = Vec::new();
        for (_, predecessor) in by_distance {
            if earlier.len() < MAX_PREDECESSORS && !earlier.contains(&predecessor) {
                earlier.push(predecessor);
            }
        }
        Self { epoch, earlier }
    }
}

impl fmt::Display for Lineage {
    /// As the node record holds it: the epoch and its predecessors, separated by spaces.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.epoch)?;
        self.earlier.iter().try_for_each(|epoch| write!(f, " {epoch}"))
    }
}

impl FromStr for Lineage {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut epochs = text.split(' ').map(str::parse).collect::<Result<Vec<_>, _>>()?;
        // `split` yields at least one word, even for an empty text.
        let epoch = epochs.remove(0);
        Ok(Self { epoch, earlier: epochs })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r26_a_lineage_keeps_the_nearest_epochs_once_each() {
        let seen = ["8 7 3", "7 3 2"].map(|text| text.parse().unwrap());
        assert_eq!(Lineage::after(9, seen.into_iter()).to_string(), "9 7 8 3 2");
        let long = Lineage { epoch: 40, earlier: (1..40).rev().collect() };
        assert_eq!(Lineage::after(41, [long].into_iter()).earlier, Vec::from_iter((25..=40).rev()));
        assert!("".parse::<Lineage>().is_err() && "9 x".parse::<Lineage>().is_err());
    }
}
