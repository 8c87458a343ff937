//! `Display` of a session's inputs and outputs, for logs and traces.
//!
//! ```text
//! send {0,1,2} grant: acquire a1b2c3d4 ttl 10000ms hint 5        reply 0 grant vote 7/1
//! ```

use core::fmt;

use super::{Input, Operation, Output, Reply};
use crate::values::Vote;

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owner = self.owner().short();
        match self {
            Self::Acquire { ttl, hint, .. } => write!(f, "acquire {owner} ttl {ttl} hint {hint}"),
            Self::AcquireClassic { ttl, .. } => write!(f, "acquire {owner} ttl {ttl}"),
            Self::Restore { ttl, .. } => write!(f, "restore {owner} ttl {ttl}"),
            Self::Confirm { counter, .. } => write!(f, "confirm {owner} counter {counter}"),
            Self::Renew { ttl, .. } | Self::Extend { ttl, .. } => write!(f, "extend {owner} ttl {ttl}"),
            Self::Check { .. } | Self::CheckClassic { .. } => write!(f, "check {owner}"),
            Self::Release { .. } => write!(f, "release {owner}"),
            Self::End { tombstone, .. } => {
                write!(f, "release {owner}, tombstone {} {}", tombstone.ending.as_str(), tombstone.ttl)?;
                if let Some(epoch) = tombstone.unless {
                    write!(f, " unless epoch {epoch}")?;
                }
                Ok(())
            }
        }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Vote(Vote::CLASSIC) => f.write_str("vote"),
            Self::Vote(vote) => write!(f, "vote {vote}"),
            Self::Held { remaining_ttl, epoch } => {
                write!(f, "held {remaining_ttl}ms")?;
                write_epoch(f, epoch)
            }
            Self::Extended => f.write_str("extended"),
            Self::Released => f.write_str("released"),
            Self::Ended { remaining_ttl, epoch } => {
                f.write_str("ended")?;
                if let Some(remaining_ttl) = remaining_ttl {
                    write!(f, " {remaining_ttl}ms")?;
                }
                write_epoch(f, epoch)
            }
            Self::Taken { counter } => write!(f, "taken {counter}"),
            Self::NotMine => f.write_str("not mine"),
            Self::Tombstone => f.write_str("tombstone"),
            Self::NoVote => f.write_str("no vote"),
            Self::Refused => f.write_str("refused"),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

fn write_epoch(f: &mut fmt::Formatter<'_>, epoch: Option<u64>) -> fmt::Result {
    match epoch {
        Some(epoch) => write!(f, " epoch {epoch}"),
        None => Ok(()),
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reply { node, round, reply } => write!(f, "reply {node} {round} {reply}"),
            Self::Resent(node) => write!(f, "resent {node}"),
            Self::Voided(node) => write!(f, "voided {node}"),
            Self::NewEpoch(node) => write!(f, "new-epoch {node}"),
            Self::Wake => f.write_str("wake"),
            Self::Extend { ttl } => write!(f, "extend ttl {ttl}"),
            Self::RaiseTtl => f.write_str("raise-ttl"),
            Self::ReleaseUnderWay(is_under_way) => write!(f, "release-under-way {is_under_way}"),
            Self::Release => f.write_str("release"),
        }
    }
}

impl fmt::Display for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Send { to, round, operation } => write!(f, "send {to} {round}: {operation}"),
            Self::Event(event) => event.fmt(f),
        }
    }
}
