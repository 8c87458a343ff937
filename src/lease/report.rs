//! What each node said, for errors, logs and the command line.

use std::fmt;
use std::time::Duration;

use crate::proto::join::JoinOutcome;
use crate::proto::rejoin::Availability;
use crate::proto::{NodeId, Quorum};

/// Why one node did not do what it was asked.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The request never left: no connection.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The connection broke, or the answer did not come: the node may have done it.
    #[error("no answer: {0}")]
    NoAnswer(String),
    /// The user may not run a command that the lock needs.
    #[error("a command is denied: {0}; grant it to this user")]
    Denied(String),
    /// The user name or the password is wrong, or missing.
    #[error("authentication failed: {0}; give user and password in the URL, as user:password@host:port")]
    Authentication(String),
    /// No encrypted connection: one side does not trust the other, or does not speak TLS.
    #[error(
        "TLS failed: {0}; give the CA that signed its certificate, and a client certificate if it \
         asks for one"
    )]
    Tls(String),
    /// The node is a shard of a Redis Cluster, and its URL does not say so.
    #[error("a cluster shard: {0}; write redis+cluster://HOST:PORT, which counts as one node")]
    ClusterShard(String),
    /// The server cannot do what the lock needs: it is too old, speaks another protocol, or has no such
    /// database.
    #[error("the server cannot be used: {0}; see \"Servers\" in docs/backends.md")]
    Unsupported(String),
    /// The node is a replica.
    #[error("a read-only replica: {0}; give the primary, or a redis+sentinel:// URL")]
    Replica(String),
    /// The key holds data that is not a lock. It was not touched.
    #[error("the key is not a lock: {0}; choose another resource name or a prefix")]
    NotALock(String),
    /// The node's own bookkeeping holds something else. It was not touched.
    #[error("damaged bookkeeping: {0}")]
    Damaged(String),
    /// The node belongs to a cluster of another size: two clients have different lists of nodes.
    #[error(
        "it belongs to a cluster of {theirs} nodes, and this list has {ours}; give every client the same list"
    )]
    OtherSize {
        /// The nodes of its cluster.
        theirs: usize,
        /// The nodes of this client's list.
        ours: usize,
    },
    /// The node belongs to another cluster than the others of the list.
    #[error("it belongs to another cluster; remove it from the list, or delete its data")]
    OtherCluster,
    /// Two addresses lead to one server.
    #[error("{}", same_server(.0))]
    SameServer(
        /// The other address, if it is known.
        Option<String>,
    ),
    /// A newer release wrote the node record. It was not touched.
    #[error("written by a newer release ({0}); upgrade this client")]
    NewerFormat(String),
    /// An older release wrote the node record, and this client may not convert it. It was not touched.
    #[error(
        "written by an older release ({0}); allow this client to upgrade the nodes, which stops older clients"
    )]
    OlderFormat(String),
    /// Another server has taken this node's place in the cluster.
    #[error("it was replaced by another server and never votes again; use the current list of nodes")]
    Replaced,
    /// The numbers are used up.
    #[error("fencing tokens exhausted: {0}")]
    Exhausted(String),
    /// The node answered with another error.
    #[error("error: {0}")]
    Other(String),
}

fn same_server(other: &Option<String>) -> String {
    let other = other.as_deref().unwrap_or("another address of the list");
    format!("it is the server behind {other}; give every server once")
}

impl NodeError {
    /// Whether trying again later cannot help: somebody must change something.
    pub fn is_permanent(&self) -> bool {
        !matches!(self, Self::Unreachable(_) | Self::NoAnswer(_) | Self::Other(_))
    }

    /// Which error it is, in a word: for traces and metrics.
    pub(crate) const fn kind(&self) -> &'static str {
        match self {
            Self::Unreachable(_) => "unreachable",
            Self::NoAnswer(_) => "no_answer",
            Self::Denied(_) => "denied",
            Self::Authentication(_) => "authentication",
            Self::Tls(_) => "tls",
            Self::ClusterShard(_) => "cluster_shard",
            Self::Unsupported(_) | Self::NewerFormat(_) | Self::OlderFormat(_) => "unsupported",
            Self::Replica(_) => "replica",
            Self::NotALock(_) => "not_a_lock",
            Self::Damaged(_) => "damaged",
            Self::OtherSize { .. } => "other_size",
            Self::OtherCluster | Self::Replaced => "other_cluster",
            Self::SameServer(_) => "same_server",
            Self::Exhausted(_) => "exhausted",
            Self::Other(_) => "other",
        }
    }
}

/// What one node said last.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum NodeAnswer {
    /// It has not answered.
    Silent,
    /// The key is ours there.
    Granted {
        /// The node's number for the resource; 0 in classic mode.
        number: u64,
    },
    /// The key is another's.
    Taken {
        /// How long it lives still, if the node told.
        remaining: Option<Duration>,
    },
    /// The key is not ours (any more).
    NotMine,
    /// The node has its epoch.
    Ready,
    /// The node is empty: it is new, it has restarted, or it lost its data. It does not vote until it
    /// has joined.
    Empty,
    /// The key lives on.
    Extended,
    /// The key is gone.
    Released,
    /// It could not.
    Failed(NodeError),
}

impl fmt::Display for NodeAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Silent => f.write_str("no answer yet"),
            Self::Granted { number: 0 } => f.write_str("granted"),
            Self::Granted { number } => write!(f, "granted {number}"),
            Self::Taken { remaining: None } => f.write_str("held by another"),
            Self::Taken { remaining: Some(left) } => write!(f, "held by another for {}ms", left.as_millis()),
            Self::NotMine => f.write_str("not ours"),
            Self::Ready => f.write_str("ready"),
            Self::Empty => f.write_str("empty: it does not vote until it has joined"),
            Self::Extended => f.write_str("extended"),
            Self::Released => f.write_str("released"),
            Self::Failed(error) => error.fmt(f),
        }
    }
}

/// One node, and what it answered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeReport<A = NodeAnswer> {
    /// Its place in the configured list.
    pub node: NodeId,
    /// Its address, without credentials.
    pub address: String,
    /// What it answered last.
    pub answer: A,
}

/// What every node answered, in the configured order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report<A = NodeAnswer>(Vec<NodeReport<A>>, Option<Box<Availability>>);

impl<A> Report<A> {
    /// The nodes, in the configured order.
    pub fn iter(&self) -> std::slice::Iter<'_, NodeReport<A>> {
        self.0.iter()
    }

    /// How many nodes it reports on: none if the lock was not asked at all.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether it reports on no node.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// What a node answered last; `None` if there is no such node.
    pub fn answer(&self, node: NodeId) -> Option<&A> {
        self.iter().find(|report| report.node == node).map(|report| &report.answer)
    }

    /// How many nodes gave an answer that passes the test.
    pub fn count(&self, test: impl Fn(&A) -> bool) -> usize {
        self.iter().filter(|report| test(&report.answer)).count()
    }

    /// Whether Redis nodes can grant fenced locks, and when they will. An inspection always has it, and a
    /// failed acquisition has it if nodes without a vote are the reason.
    pub fn availability(&self) -> Option<Availability> {
        self.1.as_deref().copied()
    }

    pub(crate) fn with_availability(self, availability: Option<Availability>) -> Self {
        Self(self.0, availability.map(Box::new))
    }

    /// If no quorum votes: when one will, or the command that restores it.
    pub fn advice(&self) -> Option<String> {
        Some(match self.availability()? {
            Availability::Recovering(Duration::ZERO) => "the nodes can rejoin now".to_owned(),
            Availability::Recovering(wait) => {
                format!("the nodes can vote again in {:.1} s, when their quarantine ends", wait.as_secs_f64())
            }
            Availability::Blocked(JoinOutcome::NumbersLost { .. }) => {
                "fewer than a quorum of nodes kept their token counters: run redfence init".to_owned()
            }
            Availability::Blocked(JoinOutcome::Unanswered { silent }) => {
                let down = self.iter().filter(|node| silent.contains(node.node));
                let down = down.map(|node| node.address.as_str()).collect::<Vec<_>>().join(",");
                match Quorum::of(self.len()).is_blocked_by(silent.len()) {
                    true => format!("start or repair {down}"),
                    false => format!(
                        "recovery needs every node: start {down}, or if that is impossible, run redfence init \
                         --without {down}"
                    ),
                }
            }
            Availability::Blocked(JoinOutcome::Replaced { .. }) => {
                "this list has a node that was replaced: use the current list".to_owned()
            }
            Availability::Blocked(_) => "the nodes cannot rejoin: redfence join shows why".to_owned(),
            _ => return None,
        })
    }

    /// Replaces a node's answer.
    pub(crate) fn set(&mut self, node: NodeId, answer: A) {
        if let Some(report) = self.0.iter_mut().find(|report| report.node == node) {
            report.answer = answer;
        }
    }
}

impl<T> Report<Result<T, NodeError>> {
    /// For an inspection: whether a quorum responded and can grant locks.
    pub fn is_ready(&self) -> bool {
        let votes = self.availability().is_none_or(|availability| availability == Availability::Ready);
        votes && !self.is_empty() && Quorum::of(self.len()).is_reached_by(self.count(Result::is_ok))
    }
}

impl<A> Default for Report<A> {
    fn default() -> Self {
        Self(Vec::new(), None)
    }
}

impl<A> FromIterator<NodeReport<A>> for Report<A> {
    fn from_iter<I: IntoIterator<Item = NodeReport<A>>>(nodes: I) -> Self {
        Self(nodes.into_iter().collect(), None)
    }
}

impl<A> IntoIterator for Report<A> {
    type Item = NodeReport<A>;
    type IntoIter = std::vec::IntoIter<NodeReport<A>>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a, A> IntoIterator for &'a Report<A> {
    type Item = &'a NodeReport<A>;
    type IntoIter = std::slice::Iter<'a, NodeReport<A>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl Report {
    /// How long the keys of other owners live on, at the nodes that said so.
    pub(crate) fn taken_for(&self) -> Vec<Duration> {
        let remaining = |report: &NodeReport| match report.answer {
            NodeAnswer::Taken { remaining } => remaining,
            _ => None,
        };
        self.iter().filter_map(remaining).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Nodes that say the same are named together: a long reason stands there once.
        let mut said: Vec<(String, Vec<&str>)> = Vec::new();
        for report in self {
            let answer = report.answer.to_string();
            match said.iter_mut().find(|(other, _)| *other == answer) {
                Some((_, nodes)) => nodes.push(&report.address),
                None => said.push((answer, vec![&report.address])),
            }
        }
        for (i, (answer, nodes)) in said.iter().enumerate() {
            let comma = if i == 0 { "" } else { "; " };
            write!(f, "{comma}{}: {answer}", nodes.join(", "))?;
        }
        self.advice().map_or(Ok(()), |advice| write!(f, "; {advice}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_that_told_a_remaining_time_count_as_taken_for_it() {
        let ten = Duration::from_millis(10);
        let answers = [
            NodeAnswer::Taken { remaining: Some(ten) },
            NodeAnswer::Taken { remaining: None },
            NodeAnswer::Empty,
            NodeAnswer::Silent,
        ];
        let line = |(i, answer)| NodeReport { node: NodeId::new(i), address: String::new(), answer };
        let report: Report = answers.into_iter().enumerate().map(line).collect();
        assert_eq!(report.taken_for(), [ten]);
    }
}
