//! `Display` of the protocol's types: one compact wording for logs, model, simulation and text
//! histories.
//!
//! ```text
//! acquired token 7 until 9898.000ms
//! ```
//!
//! The wording is stable: the histories under `tests/testdata/` compare it exactly, and users search their
//! logs for it. A vote is written as `counter/epoch`, and an owner as its first eight digits.

use core::fmt;

use crate::node::{NodeState, Obstacle};
use crate::redlock::{AcquireFailure, Event, ExtendFailure, LostReason, Mode, ReleaseOutcome, Round};
use crate::rejoin::{JoinOutcome, Step};
use crate::values::tally::Verdict;
use crate::values::{Record, Request, Vote};

impl fmt::Display for Vote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.counter, self.epoch)
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.epoch {
            Some(epoch) => write!(f, "epoch {epoch}")?,
            None => f.write_str("epoch none")?,
        }
        if let Some(high) = self.high {
            write!(f, " high {high}")?;
        }
        if let Some(epoch) = self.joining {
            write!(f, " joining {epoch}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Handshake { longest } => write!(f, "greet longest {longest}"),
            Self::Claim { epoch } => write!(f, "claim epoch {epoch}"),
            Self::Raise { from, epoch } => write!(f, "raise from {from} epoch {epoch}"),
            Self::Admit { epoch, floor, .. } => write!(f, "admit epoch {epoch} floor {floor}"),
            Self::Begin { epoch } => write!(f, "begin for epoch {epoch}"),
            Self::Forget { from } => write!(f, "forget epoch {from}"),
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WrongType => "a key holds another type",
            Self::NoTtl => "the lock key has no TTL",
            Self::Exhausted => "the numbers are used up",
        })
    }
}

impl core::error::Error for Obstacle {}

impl fmt::Display for NodeState {
    /// The node record, the counter and the lock key: `epoch 1 high 7; number 7; A 500ms`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; number {}", self.record, self.counter)?;
        if self.restarted {
            f.write_str("; restarted")?;
        }
        match self.lock {
            Some((owner, left)) => write!(f, "; {} {left}ms", owner.short()),
            None => f.write_str("; free"),
        }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Fenced => "fenced",
            Self::Classic => "classic",
        })
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pending => "pending",
            Self::Won => "won",
            Self::Lost => "lost",
        })
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Grant => f.write_str("grant"),
            Self::Confirm => f.write_str("confirm"),
            Self::Extend(number) => write!(f, "extend {number}"),
            Self::Restore(number) => write!(f, "restore {number}"),
            Self::Release => f.write_str("release"),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acquired { token: Some(token), valid_until } => {
                write!(f, "acquired token {token} until {valid_until}")
            }
            Self::Acquired { token: None, valid_until } => write!(f, "acquired until {valid_until}"),
            Self::Failed(reason) => write!(f, "failed: {reason}"),
            Self::Extended { round, valid_until } => write!(f, "extended {round} until {valid_until}"),
            Self::NotExtended { round, reason } => write!(f, "not extended {round}: {reason}"),
            Self::Lost(reason) => write!(f, "lost: {reason}"),
            Self::Released(outcome) => write!(f, "release: {outcome}"),
        }
    }
}

impl fmt::Display for AcquireFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Contended => "contended",
            Self::NoQuorum => "no quorum",
            Self::ValidityExhausted => "validity exhausted",
            Self::GivenUp => "given up",
        })
    }
}

impl fmt::Display for ExtendFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoQuorum => "no quorum",
            Self::Superseded => "superseded",
            Self::Lost => "lost",
            Self::Released => "released",
        })
    }
}

impl fmt::Display for LostReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired => "expired",
            Self::QuorumGone => "quorum gone",
            Self::MaxHold => "max hold",
            Self::Released => "released",
            Self::Unattended => "unattended",
        })
    }
}

impl fmt::Display for ReleaseOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Released => "released",
            Self::NotHeld => "not held",
            Self::Unknown => "unknown",
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ask(nodes) => write!(f, "ask {nodes}"),
            Self::Wait(until) => write!(f, "wait until {until}"),
            Self::Done(outcome) => outcome.fmt(f),
        }
    }
}

impl fmt::Display for JoinOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotNeeded => f.write_str("not needed"),
            Self::Joined { admitted, epoch, floor } if admitted.is_empty() => {
                write!(f, "no node was admitted; epoch {epoch}, largest counter {floor}")
            }
            Self::Joined { admitted, epoch, floor } => {
                write!(f, "admitted {admitted} into epoch {epoch}, tokens above {floor}")
            }
            Self::Started { floor } => write!(f, "bootstrapped, tokens above {floor}"),
            Self::Unanswered { silent } => write!(f, "too few nodes vote, and {silent} did not respond"),
            Self::Stopped { at } => write!(f, "stopped at {at}"),
            Self::CountersLost { known } => {
                write!(f, "fewer than a quorum of nodes kept their token counters: {known}")
            }
            Self::OtherSize { at } => write!(f, "nodes {at} belong to a cluster of another size"),
            Self::OtherCluster { at } => write!(f, "nodes {at} belong to another cluster"),
            Self::Replaced { at } => write!(f, "nodes {at} were replaced by other servers"),
            Self::Exhausted => f.write_str("the token counters are exhausted"),
        }
    }
}
