//! What diagnostic tools can ask of nodes and members, through the lock's own credentials and TLS settings.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::Backend;
use crate::lease::Cause;
use crate::lease::report::NodeError;
use crate::net::connect::Connecting;
use crate::net::topology::SentinelReport;
use crate::proto::{NodeId, NodeSet, Owner};

impl Backend {
    /// Why a lease that was held `window` ago is gone. `None` on Redis, which logs the cause once the nodes answer.
    pub(crate) fn explain_loss(&self, lock_name: &str, owner: Owner, window: Duration) -> Option<Cause> {
        let Some(redlock) = self.as_redlock() else { return Some(Cause::Removed) };
        redlock.cluster.explain_loss(lock_name, owner, window);
        None
    }

    pub(crate) async fn connect_all(&self, nodes: NodeSet) {
        if let Some(redlock) = self.as_redlock() {
            redlock.cluster.connect_all(nodes).await;
        }
    }

    pub(crate) fn connect_to(&self, node: NodeId) -> Connecting<'_> {
        Box::pin(async move {
            let node = self.as_redlock().and_then(|redlock| redlock.cluster.nodes.get(node.index()));
            let node =
                node.ok_or_else(|| NodeError::Unsupported("there is no such Redis node".to_owned()))?;
            let dialer = node.link.dialer();
            Ok(dialer.dial(&dialer.locate().await?.address).await?.0)
        })
    }

    /// The addresses of an etcd or ZooKeeper name that has several members, and otherwise none.
    #[cfg(any(feature = "etcd", feature = "zookeeper"))]
    pub(crate) async fn member_addresses(&self, node: NodeId) -> Vec<SocketAddr> {
        let server = match self {
            #[cfg(feature = "etcd")]
            Self::Etcd(queue) => queue.service.server(node.index()),
            #[cfg(feature = "zookeeper")]
            Self::ZooKeeper(queue) => queue.service.server(node.index()),
            _ => None,
        };
        let Some((network, server)) = server else { return Vec::new() };
        let (host, port) = super::queue::endpoint::split(server);
        let Ok(addresses) = network.resolve(host, port).await else { return Vec::new() };
        let members = crate::net::connect::distinct_servers(&addresses.all);
        if members.len() > 1 { members } else { Vec::new() }
    }

    #[cfg(not(any(feature = "etcd", feature = "zookeeper")))]
    pub(crate) async fn member_addresses(&self, _: NodeId) -> Vec<SocketAddr> {
        Vec::new()
    }

    /// With `only`, connects to that member of an etcd or ZooKeeper name.
    #[cfg_attr(not(any(feature = "etcd", feature = "zookeeper")), allow(unused_variables))]
    pub(crate) fn connect_timeout(
        &self,
        node: NodeId,
        only: Option<SocketAddr>,
        timeout: Duration,
    ) -> Connecting<'_> {
        let index = node.index();
        let missing = || NodeError::Unsupported("there is no such node or member".to_owned());
        Box::pin(async move {
            let (network, mut connecting) = match self {
                Self::Redlock(redlock) => {
                    let dialer = redlock.cluster.nodes.get(index).ok_or_else(missing)?.link.dialer();
                    (&*dialer.access.network, self.connect_to(node))
                }
                #[cfg(feature = "etcd")]
                Self::Etcd(queue) => queue.service.connect_to(index, only).ok_or_else(missing)?,
                #[cfg(feature = "zookeeper")]
                Self::ZooKeeper(queue) => queue.service.connect_to(index, only).ok_or_else(missing)?,
                #[cfg(feature = "postgres-no-provider")]
                Self::Postgres(_) => return Err(missing()),
            };
            let late = |_| {
                NodeError::Unreachable(network.setup.explain(format!("no connection within {timeout:?}")))
            };
            network.setup.timeout(timeout, &mut connecting).await.map_err(late)?
        })
    }

    pub(crate) fn sentinels(&self, node: NodeId, timeout: Duration) -> BoxFuture<'_, Vec<SentinelReport>> {
        Box::pin(async move {
            let node = self.as_redlock().and_then(|redlock| redlock.cluster.nodes.get(node.index()));
            match node.and_then(|node| node.link.dialer().group.as_ref()) {
                Some(group) => SentinelReport::of(group, timeout).await,
                None => Vec::new(),
            }
        })
    }
}
