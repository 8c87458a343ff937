//! A set of independent Redis nodes, and queries to all of them.

use std::ops::Index;

use super::{Condition, Options, RedisServer};
use crate::waiting::{DEADLINE, wait_until};

/// Independent Redis nodes. For a Redis Cluster, see [`Cluster::shards`].
///
/// Queries return one entry per node, in order. The entry is `None` for a node that the test has frozen or
/// killed. A query panics if a running node does not reply.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<RedisServer>,
}

impl Cluster {
    pub fn start(nodes: usize) -> Self {
        Self::with(nodes, &Options::default())
    }

    /// Starts the nodes in parallel.
    pub fn with(nodes: usize, options: &Options) -> Self {
        let nodes = std::thread::scope(|scope| {
            let started: Vec<_> =
                (0..nodes).map(|_| scope.spawn(|| RedisServer::with(options.clone()))).collect();
            started
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        });
        Self { nodes }
    }

    /// Starts the primaries of one Redis Cluster, which a client must refuse as independent nodes.
    pub fn shards(nodes: usize) -> Self {
        let cluster = Self::with(nodes, &Options::default().cluster());
        let slots_per_node = 16_384_usize.div_ceil(nodes);
        for (i, node) in cluster.nodes.iter().enumerate() {
            let (first, last) = (i * slots_per_node, ((i + 1) * slots_per_node).min(16_384) - 1);
            node.ask::<()>(&["CLUSTER", "ADDSLOTSRANGE", &first.to_string(), &last.to_string()]);
            let first_node = &cluster.nodes[0];
            let (port, bus) = (first_node.addr().port().to_string(), first_node.bus_port().to_string());
            node.ask::<()>(&["CLUSTER", "MEET", "127.0.0.1", &port, &bus]);
        }
        wait_until(DEADLINE, || {
            cluster
                .nodes
                .iter()
                .all(|node| node.ask::<String>(&["CLUSTER", "INFO"]).contains("cluster_state:ok"))
        });
        cluster
    }

    pub fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(RedisServer::url).collect()
    }

    #[expect(clippy::len_without_is_empty, reason = "it is never empty")]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    pub fn iter(&self) -> std::slice::Iter<'_, RedisServer> {
        self.nodes.iter()
    }

    /// Calls `query` for every running node.
    pub fn each<T>(&self, mut query: impl FnMut(&RedisServer) -> T) -> Vec<Option<T>> {
        self.nodes.iter().map(|node| (node.condition() == Condition::Running).then(|| query(node))).collect()
    }

    /// The value of `key` at every node; an absent key is `None` as well.
    pub fn get(&self, key: &str) -> Vec<Option<String>> {
        self.each(|node| node.get(key)).into_iter().map(Option::flatten).collect()
    }

    /// The remaining TTL of `key` at every node, as [`RedisServer::pttl`] returns it.
    pub fn pttl(&self, key: &str) -> Vec<Option<i64>> {
        self.each(|node| node.pttl(key))
    }

    /// Names of the keys that match `pattern`.
    pub fn keys(&self, pattern: &str) -> Vec<Option<Vec<String>>> {
        self.each(|node| node.keys(pattern))
    }

    /// Whether any running node has `key`.
    pub fn exists_anywhere(&self, key: &str) -> bool {
        self.count(|node| node.exists(key)) > 0
    }

    /// How many running nodes have `value` at `key`.
    pub fn count_with(&self, key: &str, value: &str) -> usize {
        self.count(|node| node.get(key).as_deref() == Some(value))
    }

    fn count(&self, query: impl FnMut(&RedisServer) -> bool) -> usize {
        self.each(query).into_iter().filter(|&matched| matched == Some(true)).count()
    }
}

impl Index<usize> for Cluster {
    type Output = RedisServer;

    fn index(&self, node: usize) -> &RedisServer {
        &self.nodes[node]
    }
}

impl<'a> IntoIterator for &'a Cluster {
    type Item = &'a RedisServer;
    type IntoIter = std::slice::Iter<'a, RedisServer>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}
