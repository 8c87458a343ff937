//! The control channel between an agent and its supervisor.
//!
//! The agent writes one `Message` per line to its stdout. The supervisor writes one line to the agent's stdin
//! for each write that it permits. It withholds two permissions, to kill or freeze an agent exactly between
//! the last check of the lease and the write. It does not coordinate the agents; only the lock does.

use std::io::{BufRead, Write, stdin, stdout};

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::error::AgentsError;
use super::message::{Message, Tally};

/// An agent's end of the channel. An agent that was started by hand has no supervisor.
#[derive(Debug)]
pub struct ControlChannel {
    tally: Tally,
    /// One item for each write that the supervisor permits.
    permits: Option<mpsc::UnboundedReceiver<()>>,
}

impl ControlChannel {
    /// Without a supervisor: every write is permitted.
    pub fn unsupervised() -> Self {
        Self { tally: Tally::default(), permits: None }
    }

    /// Uses the stdin and stdout of this process; nothing else may use them from now on. When the
    /// supervisor ends, by whatever cause, stdin ends too and `stop` is cancelled.
    pub fn to_supervisor(stop: CancellationToken) -> Self {
        let (permit, permits) = mpsc::unbounded_channel();
        // Reading blocks; the thread ends with its pipe, or with the process.
        std::thread::spawn(move || {
            let _ended = stop.drop_guard();
            for _ in stdin().lock().lines().map_while(Result::ok) {
                if permit.send(()).is_err() {
                    break;
                }
            }
        });
        Self { tally: Tally::default(), permits: Some(permits) }
    }

    /// The counts of the messages sent so far.
    pub(super) fn tally(&self) -> Tally {
        self.tally
    }

    pub(super) fn send(&mut self, message: Message) {
        self.tally.count(&message);
        tracing::debug!(?message, "agent");
        if self.permits.is_none() {
            return;
        }
        // A supervisor that no longer reads has ended; then stdin ends as well, and this agent
        // stops.
        if let Ok(text) = serde_json::to_string(&message) {
            let mut stdout = stdout().lock();
            let _ = writeln!(stdout, "{text}").and_then(|()| stdout.flush());
        }
    }

    /// Reports that the write comes next, and waits for the permission.
    pub(super) async fn request_write(&mut self, document: &str, token: u64) -> Result<(), AgentsError> {
        self.send(Message::WriteRequest { document: document.to_owned(), token });
        match &mut self.permits {
            None => Ok(()),
            Some(permits) => permits.recv().await.ok_or(AgentsError::Stopped),
        }
    }
}
