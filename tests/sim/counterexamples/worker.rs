//! A worker that performs the client actions of a counterexample on command.

use std::time::Duration;

use redfence::lock::LockGuard;
use redfence_proto::FencingToken;
use redfence_testing::trace::Fence;
use tokio::sync::mpsc;

use super::LOCK_NAME;
use crate::world::Host;
use crate::world::counter_store::{StoreReply, StoreRequest};
use crate::world::worker::Worker;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Command {
    /// Acquires and releases another lock, to connect, load the scripts and bootstrap the nodes.
    WarmUp,
    Begin,
    Read,
    Check,
    Write,
    Release,
}

/// Executes commands until the channel closes.
pub(super) async fn run_commands(
    mut worker: Worker,
    mut commands: mpsc::UnboundedReceiver<Command>,
    fence: Fence,
) {
    let mut held: Option<LockGuard> = None;
    let mut token: Option<FencingToken> = None;
    let mut read = (0, 0);
    let switch = worker.clock.switch.clone();
    loop {
        let lost = async {
            match &held {
                Some(guard) => guard.lost().await,
                None => std::future::pending().await,
            }
        };
        let command = tokio::select! {
            biased;
            command = commands.recv() => command,
            reason = lost => {
                worker.log.note(worker.host, format!("lost: {reason}"));
                // Drop the guard but keep the token, so that a pending write is still sent.
                held = None;
                continue;
            }
        };
        switch.wait_until_resumed().await;
        match command {
            None => return,
            Some(Command::WarmUp) => {
                match worker.locks.acquire_timeout("warm-up", Duration::from_secs(20)).await {
                    Ok(guard) => {
                        guard.release().await;
                        worker.log.note(worker.host, "warm");
                    }
                    Err(error) => worker.log.note(worker.host, format!("not warm: {error}")),
                }
            }
            Some(Command::Begin) => match worker.locks.try_acquire(LOCK_NAME).await {
                Ok(guard) => (token, held) = (guard.token(), Some(guard)),
                Err(error) => worker.log.note(worker.host, format!("not acquired: {error}")),
            },
            Some(Command::Read) => {
                let read_token = fence.on_read(token);
                if let StoreReply::Value { value, version } =
                    worker.store.send(LOCK_NAME, read_token, &StoreRequest::Read).await
                {
                    read = (value, version);
                }
            }
            Some(Command::Check) => {
                let held = held.as_ref().is_some_and(|guard| guard.is_held());
                worker.log.note(worker.host, format!("looks at its lease: held {held}"));
            }
            Some(Command::Write) => {
                let Host::Worker(index) = worker.host else { return };
                let write =
                    StoreRequest::Write { value: read.0 + 1, base: read.1, operation_id: index.into() };
                worker.store.send(LOCK_NAME, fence.on_write(token), &write).await;
            }
            Some(Command::Release) => held = None,
        }
    }
}
