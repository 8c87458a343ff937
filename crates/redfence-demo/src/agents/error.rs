//! Why a run of agents failed.

use std::error::Error;
use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use crate::range::OutOfRange;
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::memory::recipes::TaskError;
use redfence::memory::{StoreError, UpdateError};

/// Why a run of agents failed.
#[derive(Debug, thiserror::Error)]
pub enum AgentsError {
    /// A number is out of range.
    #[error(transparent)]
    OutOfRange(#[from] OutOfRange),
    /// No agent could take over from the frozen one.
    #[error("freezing an agent needs a second one to take over: use --agents 2 or more, or --no-freeze")]
    NoneToTakeOver,
    /// A line of the user's file is not valid.
    #[error("--vectors, line {line}: {problem}")]
    Vectors {
        /// The number of the line, from 1.
        line: usize,
        /// What is wrong with it.
        problem: String,
    },
    /// The store holds the documents of another run.
    #[error("the store already holds the documents of an earlier run")]
    AlreadyThere,
    /// The store holds no run.
    #[error("the store holds no documents to add")]
    NotFilled,
    /// The configuration of the lock cannot work.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The lock could not be acquired.
    #[error(transparent)]
    Acquire(#[from] AcquireError),
    /// The store failed.
    #[error("the store failed")]
    Memory(#[source] Box<dyn Error + Send + Sync>),
    /// The locks have no tokens, so the store could not reject a late write.
    #[error("classic locks have no tokens; use fenced locks")]
    NoToken,
    /// An agent process cannot be started, read or signalled.
    #[error("the process of agent {name} cannot be {what}")]
    Process {
        /// The agent.
        name: String,
        /// What was attempted, as a participle.
        what: &'static str,
        /// Why it failed.
        #[source]
        source: io::Error,
    },
    /// An agent failed.
    #[error("agent {name} exited with {status}; see its output above")]
    Exited {
        /// The agent.
        name: String,
        /// Its exit status.
        status: ExitStatus,
    },
    /// No agent sends messages any more.
    #[error("no agent has reported anything for {0:?}")]
    Silent(Duration),
    /// The user stopped the run.
    #[error("the agents were stopped")]
    Stopped,
}

impl From<StoreError> for AgentsError {
    fn from(error: StoreError) -> Self {
        Self::Memory(error.into())
    }
}

impl From<TaskError> for AgentsError {
    fn from(error: TaskError) -> Self {
        Self::Memory(error.into())
    }
}

impl From<UpdateError<serde_json::Error>> for AgentsError {
    fn from(error: UpdateError<serde_json::Error>) -> Self {
        Self::Memory(error.into())
    }
}

/// A value in the store is not what this program writes.
impl From<serde_json::Error> for AgentsError {
    fn from(error: serde_json::Error) -> Self {
        Self::Memory(error.into())
    }
}
