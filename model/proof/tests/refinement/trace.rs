//! The events of an execution, which `token_rules`, `exclusion` and `seats` map to steps of the rules.

use redfence_proto::node::Obstacle;
use redfence_proto::redlock::{Event, Operation, Reply};
use redfence_proto::rejoin::{Command, Response, Server, Settings};
use redfence_proto::{Owner, Request, Round, Timestamp};

/// One entry of a trace. Clients and runs of joins are numbered in the order in which they start.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "most events are executed requests")]
pub(crate) enum TraceEvent {
    /// A session begins.
    SessionStarted { role: Role, owner: Owner },
    /// A session sends an operation to some nodes.
    Sent { client: usize, round: Round, operation: Operation },
    /// A session reports an event, at this time of its clock.
    Reported { client: usize, event: Event, now: Timestamp },
    /// A run of a join begins.
    JoinStarted(Settings),
    /// A rejoin has sent its first raise, or a bootstrap has received the replies to its claims.
    JoinClosed { run: usize, is_bootstrap: bool },
    /// A node executes a request.
    Executed(ExecutedRequest),
    /// A node restarts, with its latest data or with other data.
    Restarted { node: usize, is_intact: bool, after: Server },
    /// Time passes: at most `max_millis` at the nodes, and `clients` on each client's clock.
    TimePassed { max_millis: u64, clients: Vec<u64>, after: Vec<Server> },
    /// A lock key disappears before it expires.
    KeyEvicted { node: usize },
    /// A grant of another lock raises the node's counters.
    CountersRaised { node: usize, after: Server },
}

/// How a session was created.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Role {
    Holder,
    Renew,
    Check,
    End,
}

/// One request, executed at a node.
#[derive(Clone, Debug)]
pub(crate) struct ExecutedRequest {
    pub(crate) node: usize,
    pub(crate) from: Sender,
    pub(crate) exchange: Exchange,
    pub(crate) after: Server,
}

#[derive(Clone, Debug)]
pub(crate) enum Exchange {
    Operation(Operation, Result<Reply, Obstacle>),
    Command(Command, Response),
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Sender {
    Client(usize, Round),
    /// The join with this index, which receives the response.
    Join(usize),
    /// The response is discarded.
    Nobody,
}

impl ExecutedRequest {
    /// The request, if it is a step of a join.
    pub(crate) fn join_request(&self) -> Option<Request> {
        if let Exchange::Command(Command::Join { request, .. }, _) = self.exchange {
            Some(request)
        } else {
            None
        }
    }
}

impl TraceEvent {
    /// Whether a node has set a holder's missing key again.
    pub(crate) fn is_restoration(&self) -> bool {
        matches!(
            self,
            Self::Executed(ExecutedRequest {
                exchange: Exchange::Operation(Operation::Restore { .. }, Ok(Reply::Vote(_))),
                ..
            })
        )
    }
}
