//! Validates the node URLs, and builds the client from them without connecting.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use redis::{ConnectionAddr, ConnectionInfo};
use tokio_util::task::TaskTracker;

use super::leases::{Drivers, Redlock};
use super::nodes::{ClientContext, Cluster, Identities, Node};
use super::transport::{Dialer, Limits};
use super::wire::layout::Layout;
use crate::backend::config::{BackendConfig, Endpoint};
use crate::lease::Topology;
use crate::lease::clock::{Clock, Entropy};
use crate::lease::error::ConfigError;
use crate::net::connect::Network;
use crate::net::tls_settings::Tls;
use crate::net::topology::{Access, Group, Target, regroup_urls};
use crate::proto::node::keys::NODE_RECORD;
use crate::proto::node::namespace::{Namespace, hash_tag};
use crate::proto::redlock::Mode;
use crate::proto::values::tally::MAX_NODES;
use crate::proto::{NodeId, Quorum};

impl Redlock {
    /// The lock on the nodes of this configuration. Connects to nothing.
    pub(crate) fn build(
        config: BackendConfig,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Self, ConfigError> {
        let targets = parse(&config.nodes, &config.node_infos)?;
        check_tls(&targets, &config.tls)?;
        let is_one_group = matches!(&targets[..], [only] if only.topology != Topology::Standalone);
        let quorum = quorum(targets.len(), config.allow_weak_quorum || is_one_group)?;
        let layout = layout(&targets, &config)?;
        let limits = Limits {
            connect: config.node_timeout.max(Duration::from_millis(200)),
            stall: (config.node_timeout * 2).max(Duration::from_secs(1)),
            idle_reply: config.node_timeout / 2,
        };
        let tasks = TaskTracker::new();
        tasks.close();
        #[cfg(feature = "tls-no-provider")]
        let tls = tls_client(&targets, &config.tls)?;
        let identities = Identities::new(targets.iter().map(Target::address).collect(), config.mutants);
        let context = Arc::new(ClientContext {
            upgrade_nodes: config.upgrade_nodes,
            settings: config,
            quorum,
            limits,
            tasks,
            executor: Arc::default(),
            layout,
            notifications: Default::default(),
            counters: Default::default(),
            clock,
            entropy,
            max_ttl_ms: AtomicU64::new(1),
            counter_bound: AtomicU64::new(0),
            identities,
            #[cfg(feature = "metrics")]
            votes: crate::metrics::Votes::new(quorum),
        });
        let drivers = Drivers::new(Arc::clone(&context));
        let node = |(index, target): (usize, Target)| {
            let access = Access {
                network: Network::new(
                    limits.connect,
                    Arc::clone(&context.executor),
                    Arc::clone(&context.clock),
                ),
                credentials: context.settings.credentials.clone(),
                #[cfg(feature = "tls-no-provider")]
                tls: tls.clone(),
                discovery_timeout: limits.connect * 2,
                confirmation_timeout: limits.connect * 3 / 4,
                tcp_user_timeout: Some(Duration::from_secs(10)),
            };
            let group = Group::new(&target, context.layout.namespace.as_str(), access.clone());
            let dialer = Dialer { target, group, connector: context.settings.connector.clone(), access };
            Node::new(NodeId::new(index), dialer, &context, drivers.clone())
        };
        let nodes = targets.into_iter().enumerate().map(node).collect();
        Ok(Self::new(Cluster::new(context, nodes), drivers))
    }
}

fn parse(entries: &[Endpoint], infos: &[Endpoint<ConnectionInfo>]) -> Result<Vec<Target>, ConfigError> {
    let urls = regroup_urls(entries.iter().map(|Endpoint(entry)| entry.as_str()));
    let given = urls.len() + infos.len();
    if given > MAX_NODES {
        return Err(ConfigError::TooManyNodes { given, max: MAX_NODES });
    }
    let mut seen = HashMap::new();
    let mut targets = Vec::with_capacity(given);
    let urls = urls.iter().map(|url| (is_tls(url), Target::parse(url)));
    let infos = infos
        .iter()
        .map(|Endpoint(info)| (matches!(info.addr(), ConnectionAddr::TcpTls { .. }), Target::of(info)));
    for (place, (encrypts, target)) in (1..).zip(urls.chain(infos)) {
        if cfg!(not(feature = "tls-no-provider")) && encrypts {
            return Err(ConfigError::TlsNotCompiled { place });
        }
        let target = target.map_err(|reason| ConfigError::BadNode { place, reason })?;
        let address = target.address();
        if let Some(first) = seen.insert(address.clone(), place) {
            return Err(ConfigError::DuplicateNode { address, first, second: place });
        }
        targets.push(target);
    }
    Ok(targets)
}

fn layout(targets: &[Target], config: &BackendConfig) -> Result<Arc<Layout>, ConfigError> {
    if config.connector.is_some() && targets.iter().any(|target| target.topology != Topology::Standalone) {
        return Err(ConfigError::Unsupported {
            what: "a connector with Sentinel or Cluster",
            backend: "redlock",
        });
    }
    let is_clustered = targets.iter().any(|target| target.topology == Topology::Cluster);
    // Reject this prefix. It lets a `redis://` URL work on a cluster, but with other keys than a
    // `redis+cluster://` URL uses, so the two kinds of client would not exclude each other.
    if is_clustered && hash_tag(&config.prefix) == Some(NODE_RECORD) {
        let reason = "redis+cluster:// does not share locks with redis:// clients that use the prefix {redfence:node}; \
                      stop those clients, and remove the prefix";
        return Err(ConfigError::Namespace { reason });
    }
    let namespace = Namespace::new(&config.namespace, is_clustered)
        .map_err(|reason| ConfigError::Namespace { reason })?;
    let mut layout = Layout::new(namespace, is_clustered, targets.len());
    layout.is_fenced = config.mode == Mode::Fenced;
    Ok(Arc::new(layout))
}

/// Schemes that mean TLS to the Redis client.
fn is_tls(url: &str) -> bool {
    let scheme = url.split_once("://").and_then(|(scheme, _)| scheme.split('+').next());
    scheme.is_some_and(|scheme| ["rediss", "valkeys"].iter().any(|tls| scheme.eq_ignore_ascii_case(tls)))
}

/// A caller that gives certificates expects encryption: nodes that would be reached without it are
/// a mistake.
fn check_tls(targets: &[Target], tls: &Tls) -> Result<(), ConfigError> {
    match targets.iter().map(Target::first).find(|info| matches!(info.addr(), ConnectionAddr::Tcp(..))) {
        Some(plain) if tls.is_given() => Err(ConfigError::PlainNode { address: plain.addr().to_string() }),
        _ => Ok(()),
    }
}

fn quorum(nodes: usize, allow_weak: bool) -> Result<Quorum, ConfigError> {
    let quorum = Quorum::of(nodes);
    if !allow_weak && (nodes == 1 || nodes.is_multiple_of(2)) {
        return Err(ConfigError::WeakQuorum { nodes, spare: quorum.spare() });
    }
    Ok(quorum)
}

/// The TLS client, if any node needs one. It is built once, because loading the system's authorities is slow.
#[cfg(feature = "tls-no-provider")]
fn tls_client(targets: &[Target], tls: &Tls) -> Result<Option<crate::net::tls::Client>, ConfigError> {
    let mut client = None;
    for (index, target) in targets.iter().enumerate() {
        let bad = |reason| ConfigError::BadNode { place: index + 1, reason };
        if target.encrypts().map_err(bad)? && client.is_none() {
            client = Some(crate::net::tls::Client::new(tls).map_err(bad)?);
        }
    }
    Ok(client)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_of_a_tls_node_is_recognised_by_its_scheme() {
        assert!(is_tls("rediss://host:1") && is_tls("valkeys://host"));
        assert!(!is_tls("redis://host:1") && !is_tls("unix:///rediss://") && !is_tls("host:1"));
    }

    #[test]
    #[cfg(not(feature = "tls-no-provider"))]
    fn a_build_without_tls_names_the_feature_that_is_missing() {
        let error = parse(&[Endpoint("rediss://u:secret@host:1".to_owned())], &[]).err().unwrap();
        std::assert_matches!(error, ConfigError::TlsNotCompiled { .. });
        let text = error.to_string();
        assert!(text.contains("\"tls\"") && !text.contains("secret"), "{text}");
    }
}
