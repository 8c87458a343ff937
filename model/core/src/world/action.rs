//! The actions of the main model. `enabled` says when each can occur, and `step` what it does.
//!
//! Saved traces name the variants and their fields, so a new name needs an alias for the old one.

use std::hash::Hash;

use serde::{Deserialize, Serialize};

use super::faults::Fault;
use super::stateless::Stateless;

/// A transition of the model.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// A client begins an attempt.
    Begin {
        /// The client's index.
        client: u8,
        /// The lower bound that the client proposes for the counter.
        hint: u8,
        /// The client's clock will miss this many ticks.
        slow: u8,
    },
    /// A node receives and executes a request.
    Execute {
        /// The client that sent the request.
        client: u8,
        /// The node, by its number in the client's list.
        node: u8,
        /// The key that the request sets will expire this many ticks early.
        early: u8,
    },
    /// A node's key expires just before the node executes a request. Only with partial-order reduction.
    ExecuteEnded {
        /// The client that sent the request.
        client: u8,
        /// The node whose key expires.
        node: u8,
    },
    /// A request of a superseded attempt is lost. Only with partial-order reduction.
    Lose {
        /// The client that sent the request.
        client: u8,
        /// The node to which the request was sent.
        node: u8,
    },
    /// A node in its restart delay refuses the connection.
    Refuse {
        /// The client whose connection is refused.
        client: u8,
        /// The refusing node.
        node: u8,
    },
    /// A node's reply arrives at a client.
    Deliver {
        /// The client that is answered.
        client: u8,
        /// The node that answered.
        node: u8,
    },
    /// Several replies arrive, of which only the last makes the client act. Only with partial-order
    /// reduction.
    #[serde(alias = "hear")]
    DeliverTogether {
        /// The client that is answered.
        client: u8,
        /// The nodes that answered, one bit each.
        nodes: u8,
        /// Selects among the delivery orders that have different results, counted from 0.
        order: u8,
    },
    /// A client gives up waiting for a node and connects anew.
    GiveUp {
        /// The client that times out.
        client: u8,
        /// The node that has not answered.
        node: u8,
    },
    /// An abandoned or duplicate request arrives.
    Late {
        /// The client that had sent the request.
        client: u8,
        /// The node at which it arrives.
        node: u8,
        /// The request's index among the connection's late requests.
        #[serde(default)]
        number: u8,
    },
    /// The caller gives up the attempt.
    Abandon(u8),
    /// The holder begins an extension.
    Extend(u8),
    /// The holder reads the guarded value.
    Read(u8),
    /// The holder checks that its lease is valid, just before it writes.
    Check(u8),
    /// The holder writes.
    Write(u8),
    /// The holder writes, and the write is delayed.
    Delay(u8),
    /// A delayed write arrives. If its client is isolated, the partition ends with this step.
    Arrive(u8),
    /// The holder releases.
    Release(u8),
    /// The lock key expires at a node.
    Expire(u8),
    /// Time passes.
    Tick,
    /// A node's clock jumps forward.
    Jump(u8),
    /// A node's clock jumps back.
    JumpBack(u8),
    /// A node's lock key is evicted.
    Evict(u8),
    /// A node's record is evicted.
    Unrecord(u8),
    /// A node restarts with its data.
    Restart(u8),
    /// A node restarts empty.
    Wipe(u8),
    /// A node's data is saved.
    Save(u8),
    /// A node restarts with its saved data.
    Rollback(u8),
    /// A client pauses.
    Pause(u8),
    /// A client pauses and its clock stops.
    Stop(u8),
    /// A paused client resumes.
    Resume(u8),
    /// A step of the joiner with this index.
    Joiner(u8, JoinerAction),
    /// A lock in another hash slot raises that slot's counter above all others on a node.
    Neighbour(u8),
    /// Another lock in the same hash slot is acquired at a node, which raises the shared counter.
    Slot(u8),
    /// A request is sent a second time.
    Repeat {
        /// The client that sent the request.
        client: u8,
        /// The node that gets it twice.
        node: u8,
    },
    /// A client crashes.
    Die(u8),
    /// A client's clock is set back.
    SetBack(u8),
    /// This node's key, which was set without a TTL, gets its TTL.
    Arm(u8),
    /// The holder hands its lease over to the agents.
    HandOver(u8),
    /// An agent begins a round by owner value.
    Stateless {
        /// The agent, by its number among the clients.
        client: u8,
        /// The kind of round.
        round: Stateless,
        /// The client's clock will miss this many ticks.
        slow: u8,
    },
    /// A partition cuts a client off from the nodes and the resource.
    Isolate(u8),
    /// An isolated holder sends its write, which can arrive only after the partition.
    WriteIsolated(u8),
    /// The partition of a client that has no write under way ends.
    Heal(u8),
}

impl Action {
    /// The fault whose budget this action needs, and spends.
    pub const fn fault(self) -> Option<Fault> {
        Some(match self {
            Self::GiveUp { .. } => Fault::Loss,
            Self::Repeat { .. } => Fault::Repeat,
            Self::Extend(_) => Fault::Extend,
            Self::Stateless { round, .. } => round.budget(),
            Self::Delay(_) => Fault::Delay,
            Self::Isolate(_) => Fault::Partition,
            Self::Pause(_) => Fault::Pause,
            Self::Stop(_) => Fault::Stop,
            Self::SetBack(_) => Fault::ClockBack,
            Self::Die(_) => Fault::Crash,
            Self::Jump(_) => Fault::Jump,
            Self::JumpBack(_) => Fault::JumpBack,
            Self::Evict(_) => Fault::Evict,
            Self::Unrecord(_) => Fault::Unrecord,
            Self::Restart(_) => Fault::Restart,
            Self::Wipe(_) => Fault::Wipe,
            Self::Rollback(_) => Fault::Rollback,
            Self::Neighbour(_) => Fault::Neighbour,
            Self::Slot(_) => Fault::Slot,
            Self::Joiner(_, JoinerAction::AskTwice(_)) => Fault::JoinerRepeat,
            Self::Joiner(_, JoinerAction::GiveUp(_)) => Fault::JoinerLoss,
            Self::Joiner(_, JoinerAction::Die) => Fault::JoinerCrash,
            _ => return None,
        })
    }
}

/// A step of a joiner or of one of its requests.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinerAction {
    /// The joiner starts, and sends its probes.
    Begin,
    /// This node executes the joiner's request, and the reply arrives.
    Ask(u8),
    /// Like `Ask`, but a duplicate of the request may arrive later.
    AskTwice(u8),
    /// The request to this node times out, but may still arrive.
    GiveUp(u8),
    /// All nodes answer a probe or a read atomically, if the scenario enables that.
    Look,
    /// An abandoned or duplicate request arrives at this node.
    ArriveLate(u8),
    /// A joiner crashes. The requests that it has sent may still arrive.
    Die,
}

/// One or more steps of a scripted schedule, such as a scenario's prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Move {
    /// A single action.
    Do(Action),
    /// These nodes execute a client's requests, and it receives the replies, until none is left.
    Serve(u8, &'static [u8]),
    /// A joiner runs to its end.
    Join(u8),
    /// A joiner runs until it has sent a write with entries.
    JoinUntilWrite(u8),
}
