//! The stable text of queued acquisitions, for logs, histories and the model.

use core::fmt;

use super::config::WaitMode;
use super::message::{AcquireFailure, Enqueued, Event, ExtendFailure, Fault, Input, Output};

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entered(Ok(Some(entry))) => write!(f, "entered {entry}"),
            Self::Entered(Ok(None)) => f.write_str("entered: not free"),
            Self::Entered(Err(fault)) => write!(f, "entered: {fault}"),
            Self::Turn(Ok(())) => f.write_str("turn"),
            Self::Turn(Err(fault)) => write!(f, "turn: {fault}"),
            Self::Renewed { asked, answer: Ok(()) } => write!(f, "renewed {asked}"),
            Self::Renewed { asked, answer: Err(fault) } => write!(f, "renewed {asked}: {fault}"),
            Self::Gone => f.write_str("gone"),
            Self::Left(Ok(true)) => f.write_str("left"),
            Self::Left(Ok(false)) => f.write_str("left: was not there"),
            Self::Left(Err(fault)) => write!(f, "left: {fault}"),
            Self::Wake => f.write_str("wake"),
            Self::Extend { ttl } => write!(f, "extend {ttl:?}"),
            Self::Release => f.write_str("release"),
            Self::Keep => f.write_str("keep"),
        }
    }
}

impl fmt::Display for Enqueued {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let position = if self.first { "first" } else { "behind others" };
        write!(f, "{position} token {} ttl {:?}", self.token, self.granted)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gone => "gone",
            Self::Failed => "failed",
        })
    }
}

impl fmt::Display for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Enter(WaitMode::Queue) => f.write_str("enter"),
            Self::Enter(WaitMode::OnlyIfFree) => f.write_str("enter only if free"),
            Self::AwaitTurn => f.write_str("await turn"),
            Self::Renew { asked } => write!(f, "renew {asked}"),
            Self::Watch => f.write_str("watch"),
            Self::Leave => f.write_str("leave"),
            Self::Tidy => f.write_str("tidy"),
            Self::Event(event) => event.fmt(f),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Acquired { token, valid_until, cap } => {
                write!(f, "acquired token {token} until {valid_until}")?;
                if let Some(cap) = cap {
                    write!(f, ", {cap} at most")?;
                }
                Ok(())
            }
            Self::Failed(failure) => write!(f, "failed: {failure}"),
            Self::Extended { asked, valid_until } => write!(f, "extended {asked} until {valid_until}"),
            Self::NotExtended { asked, reason } => write!(f, "not extended {asked}: {reason}"),
            Self::TooLong { granted } => write!(f, "not extended: longer than {granted:?}"),
            Self::Lost(reason) => write!(f, "lost: {reason}"),
            Self::Released(outcome) => write!(f, "release: {outcome}"),
        }
    }
}

impl fmt::Display for AcquireFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Contended => "contended",
            Self::PlaceLost => "place lost",
            Self::Unavailable => "unavailable",
            Self::ValidityExhausted { .. } => "validity exhausted",
            Self::GivenUp => "given up",
        })
    }
}

impl fmt::Display for ExtendFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unavailable => f.write_str("unavailable"),
            Self::Lost(reason) => write!(f, "lost: {reason}"),
            Self::Released => f.write_str("released"),
        }
    }
}
