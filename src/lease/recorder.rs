//! Records the inputs and outputs of each attempt's state machine, so that the attempt can be replayed.

use std::fmt;

use crate::proto::redlock::{Config, Input, Output};
use crate::proto::{Owner, Timestamp, queue};

/// Receives every step of every attempt. Install one with
/// [`LockBuilder::recorder`](crate::LockBuilder::recorder).
///
/// The state machine is deterministic: given the recorded inputs, a new
/// [`Session`](crate::proto::redlock::Session) produces the same outputs. Use this to diagnose an incident, or
/// to check a driver against the state machine.
///
/// The task that drives an attempt calls the recorder synchronously and in order, so its methods must
/// return quickly.
pub trait Recorder: Send + Sync + fmt::Debug {
    /// Records one step of an attempt on Redis nodes. `owner` identifies the attempt. The default does nothing.
    fn record_session(&self, owner: Owner, step: SessionStep<'_>) {
        let _ = (owner, step);
    }

    /// Records one step of an acquisition on PostgreSQL, etcd or ZooKeeper, whose state machine is
    /// [`QueuedAcquisition`](queue::QueuedAcquisition). The default does nothing.
    fn record_queue(&self, owner: Owner, step: QueueStep<'_>) {
        let _ = (owner, step);
    }
}

/// One step of an attempt on Redis nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(clippy::exhaustive_enums, reason = "hidden")]
pub enum SessionStep<'a> {
    /// The attempt begins.
    Start {
        /// The lock name.
        lock_name: &'a str,
        /// The state machine's settings.
        config: &'a Config,
        /// The lower bound that the client proposes for the token counter, or 0 if it knows none.
        hint: u64,
        /// The time on the client's [`Clock`](super::clock::Clock).
        now: Timestamp,
    },
    /// The state machine receives an input.
    Input {
        /// The time on the client's [`Clock`](super::clock::Clock).
        now: Timestamp,
        /// The input.
        input: Input,
    },
    /// The outputs of the previous step. This step is omitted if there are none.
    Outputs(&'a [Output]),
}

/// One step of an acquisition on PostgreSQL, etcd or ZooKeeper.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(clippy::exhaustive_enums, reason = "hidden")]
pub enum QueueStep<'a> {
    /// The acquisition begins.
    Start {
        /// The lock name.
        resource: &'a str,
        /// The state machine's settings.
        config: &'a queue::Config,
        /// The time on the client's [`Clock`](super::clock::Clock).
        now: Timestamp,
    },
    /// The state machine receives an input.
    Input {
        /// The time on the client's [`Clock`](super::clock::Clock).
        now: Timestamp,
        /// The input.
        input: queue::Input,
    },
    /// The outputs of the previous step. This step is omitted if there are none.
    Outputs(&'a [queue::Output]),
}
