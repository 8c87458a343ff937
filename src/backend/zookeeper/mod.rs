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
mod pool;
mod session;
mod sessions;
mod timeouts;
mod znodes;

use std::sync::Arc;
use std::time::Duration;

use zookeeper_client::Error;

use self::contender::ZooKeeperContender;
use self::errors::node_error;
use self::session::Session;
use self::sessions::Sessions;
use self::znodes::{Znode, in_order};
use super::config::BackendConfig;
use super::connect::{Connecting, Network};
use super::queue::endpoint::Form;
use super::queue::{ExtendOutcome, Queue, QueueError, Service, Settings, first_error, names};
use crate::lease::clock::{Clock, Entropy};
use crate::lease::error::ConfigError;
use crate::lease::report::{NodeError, Report};
use crate::lease::{Capabilities, Inspection};
use crate::proto::{Drift, Owner, Ttl};

const FORM: Form = Form { backend: "zookeeper", expected: "host[:port][,host[:port]..][/chroot]" };

const PORT: u16 = 2181;

/// Selects the session for calls that hold no lock, such as `inspect`.
const LOOKING: Ttl = match Ttl::from_millis(10_000) {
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
    let (drift, prefix) = (config.drift, config.prefix);
    let (recorder, mutants) = (config.recorder, config.mutants);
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
        let (servers, chroot) = read(connect)?;
        Ok(Self { sessions: Arc::new(Sessions::new(servers, &chroot, node_timeout, clock)) })
    }

    pub(super) fn connect_to(&self, member: usize) -> Option<(&Network, Connecting<'_>)> {
        self.sessions.connect_to(member)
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
        let session = self.sessions.get(LOOKING, self.sessions.end(Duration::MAX)).await.map_err(first)?;
        let listed = self.sessions.first_read(session, path, self.sessions.end(Duration::MAX)).await;
        listed.map_err(|error| node_error(&error, &self.sessions.absolute(path)))
    }

    /// The znodes of a queue in order, and the session for the rest of the call.
    async fn znodes(&self, queue: &str) -> Result<(Arc<Session>, Vec<Znode>), NodeError> {
        let folder = folder(queue);
        let (session, names) = self.children(&folder).await?;
        Ok((session, in_order(&folder, names)))
    }
}

impl Service for ZooKeeper {
    type Contender = ZooKeeperContender;

    fn contender(&self, queue: &str, owner: Owner, ttl: Ttl) -> ZooKeeperContender {
        ZooKeeperContender::new(Arc::clone(&self.sessions), folder(queue), owner, ttl)
    }

    fn endpoints(&self) -> Vec<String> {
        self.sessions.servers().to_vec()
    }

    async fn connect(&self, ttl: Option<Ttl>, limit: Duration) -> Result<(), Report> {
        self.sessions.connect(ttl.unwrap_or(LOOKING), limit).await
    }

    async fn list(&self) -> Result<Vec<(String, Inspection)>, NodeError> {
        let (_, queues) = self.children(&format!("/{}", names::ROOT)).await?;
        let mut held = Vec::new();
        for queue in queues {
            let seen = self.inspect(&queue).await?;
            if seen.holder.is_some() {
                held.push((queue, seen));
            }
        }
        Ok(held)
    }

    async fn inspect(&self, queue: &str) -> Result<Inspection, NodeError> {
        let (session, znodes) = self.znodes(queue).await?;
        for znode in znodes {
            let end = self.sessions.end(Duration::MAX);
            match self.sessions.within(end, session.client.get_data(&znode.path)).await {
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
        let end = self.sessions.end(Duration::MAX);
        match self.sessions.within(end, session.client.delete(&znode.path, None)).await {
            Ok(()) => Ok(true),
            Err(Error::NoNode) => Ok(false),
            Err(error) => Err(node_error(&error, &self.sessions.absolute(&znode.path))),
        }
    }

    async fn prolong(&self, _: &str, _: Owner, _: Duration) -> ExtendOutcome {
        ExtendOutcome::Impossible
    }
}

/// The znode that holds a queue.
fn folder(queue: &str) -> String {
    format!("/{}/{queue}", names::ROOT)
}

fn first(trouble: QueueError) -> NodeError {
    match trouble {
        QueueError::Gone => NodeError::NoAnswer("the session has ended".to_owned()),
        QueueError::Failed(report) => first_error(report),
    }
}

/// Splits a connection string into the servers and the chroot.
fn read(connect: &str) -> Result<(Vec<String>, String), ConfigError> {
    let connect = connect.trim();
    // The client library's TLS would add a second cryptography library, and does not report why a handshake
    // failed.
    let asks_for_tls = |server: &str| ["tls://", "ssl://"].iter().any(|scheme| server.contains(scheme));
    if let Some(place) = connect.split(',').position(asks_for_tls) {
        let reason = "TLS to ZooKeeper is not supported: use a network that you trust, or a tunnel";
        return Err(FORM.bad(place + 1, reason));
    }
    let (servers, chroot) = match connect.find('/') {
        Some(slash) => connect.split_at(slash),
        None => (connect, ""),
    };
    let servers: Vec<_> = servers
        .split(',')
        .zip(1..)
        .map(|(server, place)| FORM.host_and_port(place, server.trim(), Some(PORT)))
        .collect::<Result<_, _>>()?;
    Form::distinct(&servers)?;
    let chroot = chroot.strip_suffix('/').unwrap_or(chroot);
    let steps = chroot.split('/').skip(1);
    for step in steps {
        if matches!(step, "" | "." | "..") || step.contains(char::is_control) {
            return Err(FORM.bad(servers.len(), "the chroot is not a valid znode path"));
        }
    }
    Ok((servers, chroot.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::queue::Liveness;

    #[test]
    fn a_connect_string_is_servers_and_perhaps_a_chroot() {
        let servers = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        assert_eq!(read("a").unwrap(), (servers(&["a:2181"]), String::new()));
        assert_eq!(read(" a:1, b:2/locks/x/ ").unwrap(), (servers(&["a:1", "b:2"]), "/locks/x".to_owned()));
        for wrong in ["", ",", "a,,b", "a:1//x", "a:1/x/../y", "a:0", "a b"] {
            assert!(matches!(read(wrong), Err(ConfigError::BadEndpoint { .. })), "{wrong:?}");
        }
        assert!(matches!(read("a,a:2181"), Err(ConfigError::DuplicateNode { .. })));
    }

    #[test]
    fn the_shortest_ttl_leaves_validity() {
        let drift = Drift::default();
        let least = ZooKeeper::capabilities(drift).min_ttl;
        assert!(Liveness::Session.margin(least, drift) < least);
    }
}
