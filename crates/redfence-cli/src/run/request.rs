//! Translates the arguments into the library's request for a lock, a permit, a term or several locks.

use std::path::Path;
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::MinHold;
use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::primitives::Candidate;

use super::args::RunArgs;
use super::held::HeldLocks;
use crate::holder;

/// The maximum hold that is passed to the library. The supervisor enforces `--max-hold` itself, with a grace
/// period.
const MAX_HOLD: Duration = Duration::from_hours(365 * 24);

pub(super) struct Request<'a> {
    locks: &'a DistributedLock,
    args: &'a RunArgs,
    hold: &'a MinHold,
    label: String,
}

impl<'a> Request<'a> {
    pub(super) fn new(locks: &'a DistributedLock, args: &'a RunArgs, hold: &'a MinHold) -> Self {
        // Omit the command's arguments, because every client that can inspect the lock sees the label.
        let program = args.command.first().and_then(|program| Path::new(program).file_name());
        let program = match program {
            Some(program) if !args.leader => program.to_string_lossy(),
            _ => "".into(),
        };
        let label = args.value.as_ref().or(args.label.as_ref());
        Self { locks, args, hold, label: label.cloned().unwrap_or_else(|| holder::process_label(&program)) }
    }

    /// The election candidate that `--leader` uses instead of acquiring a lock directly.
    pub(super) fn candidate(&self) -> Result<Candidate, ConfigError> {
        let mut election = self.locks.election(&self.args.resource).ttl(self.args.ttl);
        if let Some(timeout) = self.args.timeout {
            election = election.timeout(timeout);
        }
        election.candidate(&self.label)
    }

    pub(super) async fn try_acquire(&self) -> Result<HeldLocks, AcquireError> {
        self.acquire_within(Some(Duration::ZERO)).await
    }

    /// Waits until `--timeout`. Starts again if one lock is lost during the wait for another.
    pub(super) async fn acquire(&self) -> Result<HeldLocks, AcquireError> {
        let clock = SystemClock::default();
        let started_at = clock.now();
        let mut left = self.args.timeout;
        loop {
            let result = self.acquire_within(left).await;
            left = self.args.timeout.map(|timeout| timeout.saturating_sub(clock.now().since(started_at)));
            if left == Some(Duration::ZERO) || !matches!(result, Err(AcquireError::LostWhileWaiting { .. })) {
                return result;
            }
        }
    }

    async fn acquire_within(&self, timeout: Option<Duration>) -> Result<HeldLocks, AcquireError> {
        let Self { locks, args, hold, label } = self;
        // The library's request types have the same methods.
        macro_rules! acquire {
            ($request:expr) => {{
                let request = $request.ttl(hold.ttl()).label(label);
                match timeout {
                    Some(Duration::ZERO) => request.try_acquire().await?,
                    Some(timeout) => request.timeout(timeout).acquire().await?,
                    None => request.acquire().await?,
                }
            }};
        }
        let name = &args.resource;
        if !args.also.is_empty() {
            return Ok(HeldLocks::all(acquire!(
                locks.lock_all(args.also.iter().chain([name])).max_hold(MAX_HOLD)
            )));
        }
        if args.read {
            return Ok(HeldLocks::Read(acquire!(locks.read(name).max_hold(MAX_HOLD))));
        }
        Ok(HeldLocks::One(match args.permits {
            Some(permits) => acquire!(locks.semaphore(name, permits).max_hold(MAX_HOLD)),
            None if args.write => acquire!(locks.write(name).max_hold(MAX_HOLD)).into_inner(),
            None => acquire!(locks.lock(name).max_hold(MAX_HOLD)),
        }))
    }
}
