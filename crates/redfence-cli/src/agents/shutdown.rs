//! Ctrl-C and SIGTERM while agents work.

use std::sync::{Arc, OnceLock};

use redfence_demo::agents::error::AgentsError;
use tokio_util::sync::CancellationToken;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::signals;

/// Cancels `token` on a signal, for a graceful shutdown, and records the signal's exit code.
#[derive(Clone, Debug, Default)]
pub(super) struct Shutdown {
    pub(super) token: CancellationToken,
    exit: Arc<OnceLock<Exit>>,
}

impl Shutdown {
    /// Listens for signals from now on.
    pub(super) fn listen() -> Self {
        let shutdown = Self::default();
        let listener = shutdown.clone();
        let stop = signals::stop();
        tokio::spawn(async move {
            let exit = stop.await;
            let _ = listener.exit.set(exit);
            listener.token.cancel();
        });
        shutdown
    }

    /// Runs `work`, and drops it if a shutdown is requested first.
    pub(super) async fn run_until_cancelled<T>(
        &self,
        work: impl Future<Output = Result<T, AgentsError>>,
    ) -> Result<T, Failure> {
        let done = tokio::select! {
            biased;
            () = self.token.cancelled() => Err(AgentsError::Stopped),
            done = work => done,
        };
        done.map_err(|error| self.failure(error))
    }

    /// Converts an error to a failure. If a signal stopped the work, the exit code is that of the signal.
    pub(super) fn failure(&self, error: AgentsError) -> Failure {
        let stopped = matches!(error, AgentsError::Stopped);
        let mut failure = Failure::from(error);
        if let (true, Some(exit)) = (stopped, self.exit.get()) {
            failure.exit = *exit;
        }
        failure
    }
}
