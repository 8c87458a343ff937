//! Describes the steps of the wait list model.

use std::fmt;

use super::Lane;
use super::action::Action;
use super::network::Kind;
use super::settings::CLIENTS;

const NAMES: [char; CLIENTS] = ['A', 'B', 'C'];

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let client = NAMES[usize::from(self.client)];
        let node = self.node.index();
        match self.kind {
            Kind::ListRequests => write!(f, "{client}'s list request to node {node}"),
            Kind::LockRequests => write!(f, "{client}'s lock request to node {node}"),
            Kind::Replies => write!(f, "node {node}'s reply to {client}"),
            Kind::Notices => write!(f, "node {node}'s notice to {client}"),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Try(client) => write!(f, "{} begins with an attempt", NAMES[client]),
            Self::Enter(client) => write!(f, "{} begins by entering the lists", NAMES[client]),
            Self::Release(client) => write!(f, "{} releases the lock", NAMES[client]),
            Self::Deliver(lane) => write!(f, "{lane} arrives"),
            Self::Delay(lane) => write!(f, "{lane} is delayed"),
            Self::Wake(client) => write!(f, "{}'s timer fires", NAMES[client]),
            Self::ExpireTurn(node) => write!(f, "the turn expires at node {}", node.index()),
            Self::ExpireKey(node) => write!(f, "the key expires at node {}", node.index()),
            Self::Resume(client) => write!(f, "{} resumes", NAMES[client]),
            Self::Lose(lane) => write!(f, "{lane} is lost"),
            Self::Kill(client) => write!(f, "{} crashes", NAMES[client]),
            Self::Pause(client) => write!(f, "{} pauses", NAMES[client]),
            Self::Cancel(client) => write!(f, "{} gives up waiting", NAMES[client]),
            Self::Hint(client) => write!(f, "{} hears that a lease of its process has ended", NAMES[client]),
            Self::LoseList(node) => write!(f, "node {} loses its list", node.index()),
        }
    }
}
