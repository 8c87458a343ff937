//! The replies of individual nodes, as included in errors, logs and the command line's output.

pub(crate) mod advice;

use std::fmt;
use std::time::Duration;

use crate::proto::rejoin::{Availability, DEFAULT_CAP, JoinOutcome};
use crate::proto::{NodeId, NodeSet, Quorum};

const GIVE_CA: &str = "give the CA that signed its certificate, and a client certificate if it asks for one";

/// Why a request failed at one node.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// There was no connection, so the request was not sent.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The connection broke or the reply timed out. The node may have executed the request.
    #[error("no answer: {0}")]
    NoAnswer(String),
    /// The user may not run a command that the lock needs.
    #[error("a command is denied: {0}; grant it to this user")]
    Denied(String),
    /// The user name or the password is wrong, or missing.
    #[error("authentication failed: {0}; {next}", next = advice::for_login(.0))]
    Authentication(String),
    /// The TLS handshake failed: a certificate is not trusted, or one side does not use TLS.
    #[error("TLS failed: {0}; {next}", next = advice::for_tls(.0).unwrap_or(GIVE_CA))]
    Tls(String),
    /// The node is a shard of a Redis Cluster, but its URL is not a `redis+cluster://` URL.
    #[error("a cluster shard: {0}; write redis+cluster://HOST:PORT, which counts as one node{more}", more = advice::for_shard(.0))]
    ClusterShard(String),
    /// The server is too old, uses another protocol, or lacks the requested database.
    #[error("the server cannot be used: {0}; see \"Servers\" in docs/backends.md")]
    Unsupported(String),
    /// The node is a replica.
    #[error("a read-only replica: {0}; give the primary, or a redis+sentinel:// URL")]
    Replica(String),
    /// The key holds data that is not a lock, or another library's lock without a TTL. It was left unchanged.
    #[error("{}", advice::for_occupied_key(.0))]
    NotALock(String),
    /// One of redfence's own keys on the node holds unexpected data, and was left unchanged.
    #[error("damaged bookkeeping: {0}")]
    Damaged(String),
    /// The node belongs to a cluster of a different size: clients have different node lists.
    #[error(
        "it belongs to a cluster of {theirs} nodes, and this list has {ours}; give every client the same list"
    )]
    OtherSize {
        /// The number of nodes in the cluster that the node belongs to.
        theirs: usize,
        /// The number of nodes in this client's list.
        ours: usize,
    },
    /// The node belongs to a different cluster from the other nodes in the list.
    #[error(
        "it belongs to another cluster; correct the list or, if that cluster no longer uses this server, delete only its key redfence:node, within any namespace"
    )]
    OtherCluster,
    /// Two addresses lead to one server.
    #[error("{}", same_server(.0))]
    SameServer(
        /// The other address, if it is known.
        Option<String>,
    ),
    /// A newer release wrote the node record, which was left unchanged.
    #[error("written by a newer release ({0}); upgrade this client")]
    NewerFormat(String),
    /// An older release wrote the node record, and this client is configured not to convert it.
    #[error(
        "written by an older release ({0}); allow this client to upgrade the nodes, which stops older clients"
    )]
    OlderFormat(String),
    /// Another server has taken this node's place in the cluster.
    #[error(
        "it was replaced by another server; use the current list of nodes, or run redfence join --timeout 2m if its address was just corrected"
    )]
    Replaced,
    /// The node's token counter has reached its maximum, 2^53 - 1.
    #[error("fencing tokens exhausted: {0}")]
    Exhausted(String),
    /// The server may evict lock keys, so it grants nothing. It still extends and releases.
    #[error(
        "it may evict locks, so it grants none: maxmemory-policy is {0}, and maxmemory is not known to be 0; on the running \
         server, run CONFIG SET maxmemory-policy noeviction and CONFIG REWRITE, or accept the risk with trust_settings=yes in its URL"
    )]
    Evicts(
        /// The eviction policy.
        String,
    ),
    /// The node returned any other error.
    #[error("error: {0}")]
    Other(String),
}

fn same_server(other: &Option<String>) -> String {
    let other = other.as_deref().unwrap_or("another address of the list");
    format!("it is the server behind {other}; give every server once")
}

impl NodeError {
    /// Whether retrying cannot help until the configuration or the node is changed.
    pub fn is_permanent(&self) -> bool {
        !matches!(self, Self::Unreachable(_) | Self::NoAnswer(_) | Self::Other(_))
    }

    /// Whether the node answered with this error.
    pub(crate) const fn is_refusal(&self) -> bool {
        !matches!(self, Self::Unreachable(_) | Self::NoAnswer(_))
    }

    /// Whether the lock's key is a string without a TTL. Another name would then not exclude the library that may hold it.
    #[doc(hidden)]
    pub fn is_key_without_ttl(&self) -> bool {
        matches!(self, Self::NotALock(cause) if advice::lacks_ttl(cause))
    }

    /// The error's name in spans and metrics.
    pub(crate) const fn kind(&self) -> &'static str {
        match self {
            Self::Unreachable(_) => "unreachable",
            Self::NoAnswer(_) => "no_answer",
            Self::Denied(_) => "denied",
            Self::Authentication(_) => "authentication",
            Self::Tls(_) => "tls",
            Self::ClusterShard(_) => "cluster_shard",
            Self::Unsupported(_) | Self::NewerFormat(_) | Self::OlderFormat(_) | Self::Evicts(_) => {
                "unsupported"
            }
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

/// The last reply of one node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum NodeAnswer {
    /// The node has not replied.
    Silent,
    /// The node granted the lock to this owner.
    Granted {
        /// The node's token counter for this lock; 0 in classic mode.
        counter: u64,
    },
    /// Another owner has the key, or it is a waiter's turn.
    Taken {
        /// The remaining TTL, if the node reported one.
        remaining: Option<Duration>,
    },
    /// The node does not have this owner's key.
    NotMine,
    /// The node votes. In reply to a waiter, it means that no holder or other waiter's turn blocks the lock
    /// on this node. In reply to a check of a lease, the node also has this owner's key.
    Ready,
    /// The node does not grant locks. Either it is new or has restarted, and has not yet rejoined, or
    /// it is in quarantine.
    Empty,
    /// The node extended the key.
    Extended,
    /// The node deleted the key, or keeps it only for another possible owner.
    Released,
    /// The request failed at this node.
    Failed(NodeError),
}

impl NodeAnswer {
    /// Whether the request was sent, and no reply has come.
    pub(crate) fn is_late(&self) -> bool {
        matches!(self, Self::Silent | Self::Failed(NodeError::NoAnswer(_)))
    }
}

impl fmt::Display for NodeAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Silent => f.write_str("no answer yet"),
            Self::Granted { counter: 0 } => f.write_str("granted"),
            Self::Granted { counter } => write!(f, "granted {counter}"),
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

/// One node's entry in a [`Report`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(clippy::exhaustive_structs, reason = "released")]
pub struct NodeReport<A = NodeAnswer> {
    /// The node's position in the configured list.
    pub node: NodeId,
    /// The node's address, without credentials.
    pub address: String,
    /// The node's last reply.
    pub answer: A,
}

/// The last reply of each node, in the configured order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report<A = NodeAnswer>(Vec<NodeReport<A>>, Option<Box<Availability>>);

impl<A> Report<A> {
    /// Iterates over the entries, in the configured order.
    pub fn iter(&self) -> std::slice::Iter<'_, NodeReport<A>> {
        self.0.iter()
    }

    /// The number of entries; 0 if no request was sent.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the report has no entries.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The last reply of `node`, or `None` if the report has no such node.
    pub fn answer(&self, node: NodeId) -> Option<&A> {
        self.iter().find(|report| report.node == node).map(|report| &report.answer)
    }

    /// Counts the replies for which `test` returns true.
    pub fn count(&self, test: impl Fn(&A) -> bool) -> usize {
        self.iter().filter(|report| test(&report.answer)).count()
    }

    /// Whether the Redis nodes can grant fenced locks, and if not, when they will. It is present after
    /// every inspection, and after an acquisition that failed because of non-voting nodes.
    pub fn availability(&self) -> Option<Availability> {
        self.1.as_deref().copied()
    }

    pub(crate) fn nodes_with(&self, answer: &A) -> NodeSet
    where
        A: PartialEq,
    {
        self.iter().filter(|report| report.answer == *answer).map(|report| report.node).collect()
    }

    pub(crate) fn with_availability(self, availability: Option<Availability>) -> Self {
        Self(self.0, availability.map(Box::new))
    }

    /// If no quorum votes, a message that says when one will, or which command restores it.
    pub fn advice(&self) -> Option<String> {
        Some(match self.availability()? {
            Availability::Recovering(Duration::ZERO) => "the nodes can rejoin now".to_owned(),
            Availability::Recovering(wait) if wait > DEFAULT_CAP.as_duration() => format!(
                "the nodes can vote again in {:.1} s, when their quarantine ends. If that exceeds --max-rejoin-wait, a user \
                 that may not read every lock has rejoined them: give each application its own namespace, with its \
                 clients stopped, as under \"Namespaces\" in docs/deployments.md",
                wait.as_secs_f64()
            ),
            Availability::Recovering(wait) => {
                format!("the nodes can vote again in {:.1} s, when their quarantine ends", wait.as_secs_f64())
            }
            Availability::Blocked(JoinOutcome::CountersLost { .. }) => {
                "fewer than a quorum of nodes kept their token counters: run redfence init only if the other \
                 clients have the same list, since a wrong one ends their locks"
                    .to_owned()
            }
            Availability::Blocked(JoinOutcome::Unanswered { silent }) => {
                let down = self.iter().filter(|node| silent.contains(node.node));
                let down = down.map(|node| node.address.as_str()).collect::<Vec<_>>().join(",");
                match Quorum::of(self.len()).is_blocked_by(silent.len()) {
                    true => format!("start or repair {down}"),
                    false => format!(
                        "recovery needs every node: start {down}, or if it is stopped for good, run redfence init \
                         --without {down}"
                    ),
                }
            }
            Availability::Blocked(JoinOutcome::Replaced { .. }) => {
                "this list has a node that was replaced: use the current list, and start its stopped nodes; if that does not help, stop the servers that it no longer leads to and run redfence init".to_owned()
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
    /// Whether a quorum responded to the inspection and can grant locks.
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
    /// The remaining TTLs of other owners' keys, from the nodes that reported one.
    pub(crate) fn remaining_ttls(&self) -> Vec<Duration> {
        let remaining = |report: &NodeReport| match report.answer {
            NodeAnswer::Taken { remaining } => remaining,
            _ => None,
        };
        self.iter().filter_map(remaining).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Group nodes with the same answer, so that a long error is printed once.
        let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
        for report in self {
            let answer = report.answer.to_string();
            match groups.iter_mut().find(|(other, _)| *other == answer) {
                Some((_, nodes)) => nodes.push(&report.address),
                None => groups.push((answer, vec![&report.address])),
            }
        }
        for (i, (answer, nodes)) in groups.iter().enumerate() {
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
    fn only_reported_ttls_are_listed() {
        let ten = Duration::from_millis(10);
        let answers = [
            NodeAnswer::Taken { remaining: Some(ten) },
            NodeAnswer::Taken { remaining: None },
            NodeAnswer::Empty,
            NodeAnswer::Silent,
        ];
        let line = |(i, answer)| NodeReport { node: NodeId::new(i), address: String::new(), answer };
        let report: Report = answers.into_iter().enumerate().map(line).collect();
        assert_eq!(report.remaining_ttls(), [ten]);
    }
}
