//! When a write counts at a Redis primary whose replicas can be promoted (`R19`).
//!
//! A primary is not told that it has been replaced, and goes on accepting writes. It does lose the
//! promoted replica, however. A write therefore counts only if every attached replica has it, or if the
//! Sentinels or cluster members, asked **after** the write, still name this primary and report no failover.
//! In the first case the next primary has the write. In the second, no client has reached a next primary
//! yet, so the wait of its new incarnation (`R15`) begins after the write.
//!
//! Writes stop waiting for a replica that lags behind, so its promotion is noticed only when the primary is
//! next confirmed. Under Sentinel, a connection that is in use confirms its primary every second.

/// Which replicas must acknowledge a write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Wait {
    /// This many replicas, which may be zero. If fewer acknowledge the write, it does not count.
    Replicas(u32),
    /// All attached replicas. Fewer are enough if the server is afterwards confirmed to be still the primary.
    All,
}

impl core::fmt::Display for Wait {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Replicas(count) => count.fmt(f),
            Self::All => f.write_str("all"),
        }
    }
}

/// What to do, given how many replicas are attached or have acknowledged a write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[must_use]
pub enum Verdict {
    /// Enough replicas: proceed.
    Proceed,
    /// Go on if the primary is confirmed, and then call [`Replication::confirmed`].
    Confirm,
    /// The write does not count.
    Refuse,
}

/// What one connection knows of its primary's replicas.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Replication {
    wait: Wait,
    /// The number of replicas that keep up. Only a confirmation of the primary lowers it.
    attached: u32,
    /// The replication offset that a lagging replica must reach to be counted again.
    caught_up: u64,
}

impl Replication {
    /// For a new connection, before anything has been observed.
    pub const fn new(wait: Wait) -> Self {
        let attached = match wait {
            // Expect one replica at first, so that a primary without any must be confirmed. Its only replica
            // may just have been promoted.
            Wait::All => 1,
            Wait::Replicas(_) => 0,
        };
        Self { wait, attached, caught_up: 0 }
    }

    /// The argument for `WAIT`.
    pub const fn required(&self) -> u32 {
        match self.wait {
            Wait::Replicas(count) => count,
            Wait::All => self.attached,
        }
    }

    /// Takes the offsets of the attached replicas.
    pub fn observe(&mut self, offsets: &[u64]) -> Verdict {
        let count = self.keeping_up(offsets);
        // A missing replica may have been promoted (R19).
        if count < self.attached {
            return Verdict::Confirm;
        }
        self.attached = count;
        Verdict::Proceed
    }

    /// Takes the reply to `WAIT`.
    pub const fn judge(&self, acknowledged: u32) -> Verdict {
        if acknowledged >= self.required() {
            return Verdict::Proceed;
        }
        match self.wait {
            Wait::All => Verdict::Confirm,
            Wait::Replicas(_) => Verdict::Refuse,
        }
    }

    /// The primary was confirmed after these offsets were read. If a `WAIT` fell short, the replicas
    /// beyond the `acknowledged` ones are not waited for until they advance.
    pub fn confirmed(&mut self, offsets: &[u64], acknowledged: Option<u32>) {
        let mut descending = offsets.to_vec();
        descending.sort_unstable_by(|a, b| b.cmp(a));
        // `WAIT` reports only a count, so assume that it counts the replicas with the largest offsets.
        if let Some(count) = acknowledged
            && let Some(largest_lagging_offset) = descending.get(count as usize)
        {
            self.caught_up = largest_lagging_offset + 1;
        }
        self.attached = self.keeping_up(offsets);
    }

    fn keeping_up(&self, offsets: &[u64]) -> u32 {
        let count = offsets.iter().filter(|offset| **offset >= self.caught_up).count();
        u32::try_from(count).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r19_fewer_replicas_are_enough_only_after_a_confirmation() {
        let mut replication = Replication::new(Wait::All);
        assert_eq!(replication.observe(&[]), Verdict::Confirm);
        assert_eq!(replication.observe(&[5, 5]), Verdict::Proceed);
        assert_eq!((replication.judge(2), replication.judge(1)), (Verdict::Proceed, Verdict::Confirm));
        assert_eq!((replication.observe(&[9]), replication.required()), (Verdict::Confirm, 2));
        replication.confirmed(&[], None);
        assert_eq!((replication.observe(&[]), replication.required()), (Verdict::Proceed, 0));
    }

    #[test]
    fn a_silent_replica_is_not_waited_for_until_it_advances() {
        let mut replication = Replication::new(Wait::All);
        assert_eq!(replication.observe(&[5, 5]), Verdict::Proceed);
        replication.confirmed(&[5, 9], Some(1));
        assert_eq!((replication.observe(&[5, 20]), replication.required()), (Verdict::Proceed, 1));
        assert_eq!((replication.observe(&[20, 20]), replication.required()), (Verdict::Proceed, 2));
    }

    #[test]
    fn a_fixed_number_is_never_lowered() {
        let mut replication = Replication::new(Wait::Replicas(1));
        replication.confirmed(&[], Some(0));
        assert_eq!((replication.judge(0), replication.judge(1)), (Verdict::Refuse, Verdict::Proceed));
    }
}
