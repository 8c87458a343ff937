//! Rounds by owner value: heartbeats, checks, portable releases and breaks.
//!
//! These rounds are run by *agents*, the last [`Settings::agents`](super::Settings::agents) clients, and all
//! concern client A's first lease. Each round is a new session.

use redfence_proto::redlock::{Config, Output, Session};
use redfence_proto::values::Ending;
use redfence_proto::{Timestamp, Ttl};
use serde::{Deserialize, Serialize};

use super::faults::Fault;
use super::owner::Signer;

/// The client whose lease agents act on, which is A.
pub(super) const LEASE_HOLDER: usize = 0;

/// The owner of the lease that agents act on: that client's first attempt.
pub const LEASE: Signer = Signer::new(0, 1);

/// A round by owner value.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stateless {
    /// Extends the lease to this many ticks.
    Renew(u8),
    /// Asks how long the lease is valid.
    Check,
    /// Releases the lease.
    Release,
    /// Breaks the lease.
    Break,
}

impl Stateless {
    /// The budget that this round counts against.
    pub const fn budget(self) -> Fault {
        match self {
            Self::Renew(_) => Fault::Renew,
            Self::Check => Fault::Verify,
            Self::Release => Fault::End,
            Self::Break => Fault::Break,
        }
    }

    pub(super) fn begin<const N: usize>(
        self,
        config: &Config,
        now: Timestamp,
        out: &mut Vec<Output>,
    ) -> Session<N> {
        let owner = LEASE.owner();
        match self {
            Self::Renew(ticks) => {
                let ttl = Ttl::from_millis(ticks.into()).unwrap_or(config.ttl);
                Session::renew(&Config { ttl, ..*config }, owner, now, out)
            }
            Self::Check => Session::check(config, owner, now, out),
            Self::Release => Session::end(config, owner, Ending::Released, now, out),
            Self::Break => Session::end(config, owner, Ending::Broken, now, out),
        }
    }
}

/// The state of the agents' lease, as reported to callers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Lease {
    /// The phase of the lease's lifecycle.
    pub stage: Stage,
    /// The remaining validity, in ticks, that an agent's round or the original holder has reported.
    pub promised: u8,
}

/// The phase of the lease's lifecycle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum Stage {
    /// The lease has not been acquired, or there are no agents.
    #[default]
    Unknown,
    /// The lease was acquired, and the agents know its owner value.
    Granted,
    /// A release or a break has been sent, so the lease no longer counts for mutual exclusion.
    Ending,
    /// A release or a break by owner value has succeeded, or has left tombstones on a quorum of one epoch.
    Ended,
}

impl Lease {
    /// Records that the lease was reported valid for this many more ticks.
    pub(super) fn promise(&mut self, ticks: i16) {
        self.promised = self.promised.max(u8::try_from(ticks).unwrap_or(0));
    }

    /// Voids the reported validity, because a release or a break was sent.
    pub(super) fn give_up(&mut self) {
        if self.stage == Stage::Granted {
            *self = Self { stage: Stage::Ending, promised: 0 };
        }
    }
}
