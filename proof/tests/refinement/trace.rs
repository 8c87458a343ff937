//! What happens in an execution of the shipped code, in order. The mirrors map it to the rules.

use redfence_proto::node::Obstacle;
use redfence_proto::operation::Operation;
use redfence_proto::rejoin::{Command, Response, Server, Settings};
use redfence_proto::session::Event;
use redfence_proto::{Owner, Reply, Request, Round, Timestamp};

/// One entry of a trace. Clients and runs are numbered in the order of their beginnings.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "most facts are deeds")]
pub(crate) enum Fact {
    /// A session begins.
    Begins { role: Role, owner: Owner },
    /// It sends the operation to some nodes.
    Sends { client: usize, round: Round, operation: Operation },
    /// It reports an event at this time of its clock.
    Reports { client: usize, event: Event, now: Timestamp },
    /// A run begins.
    Draws(Settings),
    /// It has sent its first raise, or a bootstrap has heard the answers to its claims.
    Closes { run: usize, is_bootstrap: bool },
    /// A node executes a request.
    Does(Deed),
    /// A node restarts, with its latest data or with other data.
    Returns { node: usize, is_intact: bool, after: Server },
    /// Time passes: at most `most` milliseconds at the nodes, and `clients` on each client's clock.
    Ticks { most: u64, clients: Vec<u64>, after: Vec<Server> },
    /// A lock key disappears before its time.
    Evicts { node: usize },
    /// A grant of another lock raises the node's counters.
    Counts { node: usize, after: Server },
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
pub(crate) struct Deed {
    pub(crate) node: usize,
    pub(crate) from: Asker,
    pub(crate) work: Work,
    pub(crate) after: Server,
}

#[derive(Clone, Debug)]
pub(crate) enum Work {
    Operation(Operation, Result<Reply, Obstacle>),
    Command(Command, Response),
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Asker {
    Client(usize, Round),
    /// A run that gets the response.
    Join(usize),
    /// Nobody waits for the answer.
    Nobody,
}

impl Deed {
    /// The request, if it is a step of a join.
    pub(crate) fn join_request(&self) -> Option<Request> {
        if let Work::Command(Command::Join { request, .. }, _) = self.work { Some(request) } else { None }
    }
}

impl Fact {
    /// Whether a node has set a holder's missing key again.
    pub(crate) fn is_restoration(&self) -> bool {
        matches!(
            self,
            Self::Does(Deed { work: Work::Operation(Operation::Restore { .. }, Ok(Reply::Mine(_))), .. })
        )
    }
}
