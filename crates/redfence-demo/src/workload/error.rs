//! Why an experiment failed.

use super::fault::Fault;
use crate::range::OutOfRange;
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::memory::{StoreError, UpdateError};

/// Why an experiment failed.
#[derive(Debug, thiserror::Error)]
pub enum ExperimentError {
    /// A number is out of range.
    #[error(transparent)]
    OutOfRange(#[from] OutOfRange),
    /// A fault needs a lock that it can affect.
    #[error(
        "--fault {fault} has no effect with --strategy {strategy}; use classic or fenced (etcd and zookeeper support only pause)"
    )]
    NoEffect {
        /// The fault.
        fault: Fault,
        /// The strategy's name.
        strategy: &'static str,
    },
    /// A fault needs nodes inside this process.
    #[error("--fault {0} needs nodes inside this process; use --nodes embedded:5")]
    NeedsEmbeddedNodes(Fault),
    /// A fault needs plain TCP connections.
    #[error(
        "--fault {fault} needs plain TCP connections, and node {node} of --nodes has another kind; use redis://HOST:PORT or embedded:5"
    )]
    NotTcp {
        /// The fault.
        fault: Fault,
        /// The node's position in the list, from 1.
        node: usize,
    },
    /// A fault needs a minority of the nodes, and there is none.
    #[error(
        "--fault {fault} affects a minority of the nodes, and {given} node(s) have none; use at least {min} nodes"
    )]
    TooFewNodes {
        /// The fault.
        fault: Fault,
        /// How many nodes there are.
        given: usize,
        /// How many are needed.
        min: usize,
    },
    /// `--memory` names no store.
    #[error(
        "--memory names no known store; use in-process, sqlite:PATH, redis:URL (redis:redis://127.0.0.1:6379) or postgres:URL (postgres:postgresql://127.0.0.1/db)"
    )]
    UnknownMemory,
    /// The configuration of the lock cannot work.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The lock could not be acquired.
    #[error(transparent)]
    Acquire(#[from] AcquireError),
    /// The counter cannot be read or written.
    #[error("cannot read or write the counter: {0}")]
    Memory(#[from] StoreError),
    /// The counter could not be updated.
    #[error("cannot update the counter: {0}")]
    Update(Box<UpdateError>),
    /// The counter is not a number.
    #[error("the counter holds {found:?}, which is not a number: another program writes to its key")]
    NotANumber {
        /// The beginning of the value.
        found: String,
    },
    /// An embedded node could not be started again.
    #[error("an embedded node cannot listen on its port of 127.0.0.1")]
    Listen(#[from] std::io::Error),
    /// The user stopped the experiment.
    #[error("the experiment was stopped")]
    Stopped,
    /// A bug in the experiment itself.
    #[error("a worker failed: {0}; this is a bug in redfence, please report it")]
    Internal(String),
}

impl From<UpdateError<Self>> for ExperimentError {
    fn from(error: UpdateError<Self>) -> Self {
        match error.split() {
            Ok(own) => own,
            Err(update) => Self::Update(Box::new(update)),
        }
    }
}
