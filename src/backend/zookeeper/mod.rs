//! Locks on ZooKeeper: an ephemeral sequential znode for each acquisition, in order of their sequence
//! numbers.
//!
//! A znode expires with its session. One session per lock would not scale: a server accepts 60 connections
//! from one address by default, and opening a session is a write. Acquisitions with similar TTLs therefore
//! share one. A znode could then outlive its TTL while this process runs, so the driver deletes it. No
//! session adopts another's znode: the name contains the owner value, and the znode counts only for the
//! session that created it (field report B89).
//!
//! `connect` opens sessions, `pool` keeps them, and `sessions` picks one for a call. `contender` is one
//! acquisition, `znodes` orders a queue, and `errors` classifies failures.

mod connect;
mod contender;
mod errors;
mod lookup;
mod path_budget;
mod pool;
mod session;
mod sessions;
mod timeouts;
mod znodes;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{StreamExt, TryStreamExt};
use zookeeper_client::Error;

use self::contender::ZooKeeperContender;
use self::errors::node_error;
use self::session::Session;
use self::sessions::Sessions;
pub(super) use self::timeouts::extend_interval;
use self::znodes::{Znode, in_order};
use super::config::BackendConfig;
use super::queue::endpoint::AddressFormat;
use super::queue::{ExtendOutcome, Queue, QueueError, Service, Settings, first_error, names};
use crate::lease::clock::{Clock, Entropy};
use crate::lease::error::ConfigError;
use crate::lease::report::{NodeError, Report};
use crate::lease::{Capabilities, Inspection};
use crate::net::connect::{Connecting, Network};
use crate::proto::{Drift, Owner, Ttl};

const ADDRESS_FORMAT: AddressFormat =
    AddressFormat { backend: "zookeeper", expected: "host[:port][,host[:port]..][/chroot]" };

const DEFAULT_PORT: u16 = 2181;

/// How many queues `list` reads at once. Servers keep an empty queue for about a minute.
const LIST_CONCURRENCY: usize = 64;

/// Selects the session for calls that hold no lock, such as `inspect`.
const INSPECTION_TTL: Ttl = match Ttl::from_millis(10_000) {
    Some(ttl) => ttl,
    None => Ttl::MAX,
};

/// Creates the ZooKeeper back end, without connecting.
pub(super) fn queue(
    config: BackendConfig,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
) -> Result<Queue<ZooKeeper>, ConfigError> {
    config.reject_redis_settings("zookeeper", false)?;
    let connect = config.zookeeper.as_ref().map_or("", |connect| connect.0.as_str());
    let zookeeper = ZooKeeper::new(connect, config.node_timeout, Arc::clone(&clock))?;
    let drift = config.drift;
    let prefix = config.prefix;
    let recorder = config.recorder;
    let mutants = config.mutants;
    let capabilities = ZooKeeper::capabilities(drift);
    Ok(Queue::new(zookeeper, Settings { drift, prefix, clock, entropy, capabilities, recorder, mutants }))
}

/// One ZooKeeper ensemble.
#[derive(Debug)]
pub(crate) struct ZooKeeper {
    sessions: Arc<Sessions>,
}

impl ZooKeeper {
    fn new(connect: &str, node_timeout: Duration, clock: Arc<dyn Clock>) -> Result<Self, ConfigError> {
        let (servers, chroot) = parse_connect_string(connect)?;
        Ok(Self { sessions: Arc::new(Sessions::new(servers, &chroot, node_timeout, clock)) })
    }

    pub(super) fn server(&self, member: usize) -> Option<(&Network, &str)> {
        self.sessions.server(member)
    }

    pub(super) fn connect_to(
        &self,
        member: usize,
        only: Option<SocketAddr>,
    ) -> Option<(&Network, Connecting<'_>)> {
        self.sessions.connect_to(member, only)
    }

    fn capabilities(drift: Drift) -> Capabilities {
        Capabilities {
            fair: true,
            native_token: true,
            fixed_ttl: true,
            // Renewing a session needs its password, which only the holder has.
            extend_by_owner: false,
            // Only two thirds of the TTL count as validity.
            min_ttl: drift.min_ttl() * 3 / 2 + Duration::from_millis(1),
        }
    }

    /// The children of a znode, and the session for the rest of the call.
    async fn children(&self, path: &str) -> Result<(Arc<Session>, Vec<String>), NodeError> {
        let session = self
            .sessions
            .get(INSPECTION_TTL, self.sessions.deadline(Duration::MAX))
            .await
            .map_err(to_node_error)?;
        let listed = self.sessions.first_read(session, path, self.sessions.deadline(Duration::MAX)).await;
        listed.map_err(|error| node_error(&error, &self.sessions.absolute(path)))
    }

    /// The znodes of a queue in order, and the session for the rest of the call.
    async fn znodes(&self, queue: &str) -> Result<(Arc<Session>, Vec<Znode>), NodeError> {
        let queue_path = queue_path(queue);
        let (session, names) = self.children(&queue_path).await?;
        Ok((session, in_order(&queue_path, names)))
    }
}

impl Service for ZooKeeper {
    type Contender = ZooKeeperContender;

    fn contender(&self, queue: &str, owner: Owner, ttl: Ttl) -> ZooKeeperContender {
        ZooKeeperContender::new(Arc::clone(&self.sessions), queue_path(queue), owner, ttl)
    }

    fn endpoints(&self) -> Vec<String> {
        self.sessions.servers().to_vec()
    }

    async fn connect(&self, ttl: Option<Ttl>, limit: Duration) -> Result<(), Report> {
        self.sessions.connect(ttl.unwrap_or(INSPECTION_TTL), limit).await
    }

    async fn list(&self) -> Result<Vec<(String, Inspection)>, NodeError> {
        let (_, queues) = self.children(&format!("/{}", names::ROOT)).await?;
        let inspect = |queue: String| async move {
            self.inspect(&queue, Duration::ZERO).await.map(|found| (queue, found))
        };
        let mut inspections = futures_util::stream::iter(queues).map(inspect).buffered(LIST_CONCURRENCY);
        let mut held = Vec::new();
        while let Some((queue, inspection)) = inspections.try_next().await? {
            if inspection.holder.is_some() {
                held.push((queue, inspection));
            }
        }
        Ok(held)
    }

    /// No lease is looked up here by its owner value, so no caller has a patience.
    async fn inspect(&self, queue: &str, _: Duration) -> Result<Inspection, NodeError> {
        let (session, znodes) = self.znodes(queue).await?;
        for znode in znodes {
            let deadline = self.sessions.deadline(Duration::MAX);
            match self.sessions.within(deadline, session.client.get_data(&znode.path)).await {
                Ok((data, stat)) => {
                    let path = self.sessions.absolute(&znode.path);
                    return Ok(names::holder(&path, &data, stat.ephemeral_owner != 0, stat.czxid));
                }
                // The znode was deleted after the listing, so the next one is the holder.
                Err(Error::NoNode) => {}
                Err(error) => return Err(node_error(&error, &self.sessions.absolute(&znode.path))),
            }
        }
        Ok(Inspection::free())
    }

    async fn evict(&self, queue: &str, owner: Owner) -> Result<bool, NodeError> {
        let owner = owner.to_string();
        let (session, znodes) = self.znodes(queue).await?;
        let Some(znode) = znodes.into_iter().find(|znode| znode.owner == owner) else { return Ok(false) };
        let deadline = self.sessions.deadline(Duration::MAX);
        match self.sessions.within(deadline, session.client.delete(&znode.path, None)).await {
            Ok(()) => Ok(true),
            Err(Error::NoNode) => Ok(false),
            Err(error) => Err(node_error(&error, &self.sessions.absolute(&znode.path))),
        }
    }

    async fn prolong(&self, _: &str, _: Owner, _: Ttl) -> ExtendOutcome {
        ExtendOutcome::Impossible
    }
}

/// The znode that holds a queue.
fn queue_path(queue: &str) -> String {
    format!("/{}/{queue}", names::ROOT)
}

fn to_node_error(error: QueueError) -> NodeError {
    match error {
        QueueError::Gone => NodeError::NoAnswer("the session has ended".to_owned()),
        QueueError::Failed(report) => first_error(report),
    }
}

/// Splits a connection string into the servers and the chroot.
fn parse_connect_string(connect: &str) -> Result<(Vec<String>, String), ConfigError> {
    let connect = connect.trim();
    // The client library's TLS would add a second cryptography library, and does not report why a handshake
    // failed.
    let asks_for_tls = |server: &str| ["tls://", "ssl://"].iter().any(|scheme| server.contains(scheme));
    if let Some(position) = connect.split(',').position(asks_for_tls) {
        let reason = "TLS to ZooKeeper is not supported: use a network that you trust, or a tunnel";
        return Err(ADDRESS_FORMAT.invalid(position + 1, reason));
    }
    let (servers, chroot) = match connect.find('/') {
        Some(slash) => connect.split_at(slash),
        None => (connect, ""),
    };
    let servers: Vec<_> = servers
        .split(',')
        .zip(1..)
        .map(|(server, position)| ADDRESS_FORMAT.host_and_port(position, server.trim(), Some(DEFAULT_PORT)))
        .collect::<Result<_, _>>()?;
    AddressFormat::check_distinct(&servers)?;
    let chroot = chroot.trim_suffix('/');
    let segments = chroot.split('/').skip(1);
    for segment in segments {
        if matches!(segment, "" | "." | "..") || segment.contains(char::is_control) {
            return Err(ADDRESS_FORMAT.invalid(servers.len(), "the chroot is not a valid znode path"));
        }
    }
    Ok((servers, chroot.to_owned()))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::proto::queue::Liveness;

    #[test]
    fn a_connect_string_is_servers_and_perhaps_a_chroot() {
        let servers = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        assert_eq!(parse_connect_string("a").unwrap(), (servers(&["a:2181"]), String::new()));
        assert_eq!(
            parse_connect_string(" a:1, b:2/locks/x/ ").unwrap(),
            (servers(&["a:1", "b:2"]), "/locks/x".to_owned())
        );
        for wrong in ["", ",", "a,,b", "a:1//x", "a:1/x/../y", "a:0", "a b"] {
            assert_matches!(parse_connect_string(wrong), Err(ConfigError::BadEndpoint { .. }), "{wrong:?}");
        }
        assert_matches!(parse_connect_string("a,a:2181"), Err(ConfigError::DuplicateNode { .. }));
    }

    #[test]
    fn the_shortest_ttl_leaves_validity() {
        let drift = Drift::default();
        let min_ttl = ZooKeeper::capabilities(drift).min_ttl;
        assert!(Liveness::Session.margin(min_ttl, drift) < min_ttl);
    }
}
