//! Opens sessions and probes members. No other module connects to an address.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use zookeeper_client::{Client, Error};

use super::lookup::Members;
use super::session::Session;
use super::timeouts;
use crate::backend::queue::endpoint::split;
use crate::lease::report::NodeError;
use crate::net::connect::Network;

/// Opening a session takes a connection, a quorum write, and perhaps a search for a running server.
const MIN_OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens a session whose requested timeout is `class`.
pub(super) async fn open(
    network: Arc<Network>,
    servers: Vec<String>,
    chroot: String,
    class: Duration,
    node_timeout: Duration,
) -> Result<Arc<Session>, Error> {
    let mut may_repeat = true;
    let (root, members) = loop {
        let members = Members::look_up(&network, &servers).await;
        match connect_to(&network, &members, servers.len() + members.additional, class, node_timeout).await {
            Err(_) if std::mem::take(&mut may_repeat) && members.forget() => {}
            root => break (root?, members),
        }
    };
    tracing::debug!(session = %root.session_id(), timeout = ?root.session_timeout(), "ZooKeeper session");
    Session::new(root, &chroot, class, members).map(Arc::new)
}

/// Opens a session on one of `members`. `size` is the size of the whole ensemble.
///
/// The client tries the members one at a time in random order, so a silent one can take all of the caller's
/// time. A slow attempt is therefore raced by one among the members that respond.
async fn connect_to(
    network: &Network,
    members: &Members,
    size: usize,
    class: Duration,
    node_timeout: Duration,
) -> Result<Client, Error> {
    let servers = &members.servers;
    let lookup = members.repeated_lookup;
    if servers.is_empty() {
        return Err(Error::NoHosts);
    }
    let connect = |members: String| async move {
        // If no member is up, report that at once instead of retrying for the session timeout.
        let mut connector = Client::connector().with_session_timeout(class).with_fail_eagerly();
        if let Some(timeout) = timeouts::connection(class, node_timeout + lookup) {
            connector = connector.with_connection_timeout(timeout);
        }
        connector.connect(&members).await
    };
    let second = async {
        tokio::time::sleep(node_timeout / 8).await;
        connect(responsive(network, servers, size).await?.join(",")).await.ok()
    };
    tokio::select! {
        biased;
        root = connect([&servers[..], &members.aliases].concat().join(",")) => root,
        Some(root) = second, if servers.len() > 1 => Ok(root),
        () = tokio::time::sleep((node_timeout * 2).max(MIN_OPEN_TIMEOUT) + lookup * 2) => Err(Error::Timeout),
    }
}

/// The first members to respond: half of `size`, rounded up. Every quorum includes one of them, so a
/// session that knows only these can still reconnect.
async fn responsive<'a>(network: &Network, servers: &'a [String], size: usize) -> Option<Vec<&'a str>> {
    let mut probes = FuturesUnordered::new();
    for server in servers {
        probes.push(async move {
            for address in server.split(',') {
                if probe(network, address).await.is_none() {
                    return Some(server.as_str());
                }
            }
            None
        });
    }
    let mut members = Vec::new();
    while members.len() < size.div_ceil(2) {
        members.extend(probes.next().await?);
    }
    Some(members)
}

/// Checks a server with the `srvr` command, which needs no session. Returns `None` if it is healthy.
pub(super) async fn probe(network: &Network, server: &str) -> Option<NodeError> {
    let (host, port) = split(server);
    let mut stream = match network.tcp(host, port).await {
        Ok((stream, _)) => stream,
        Err(error) => return Some(NodeError::Unreachable(error.to_string())),
    };
    let mut reply = String::new();
    let exchange = async {
        stream.write_all(b"srvr").await?;
        stream.read_to_string(&mut reply).await
    };
    match exchange.await {
        Ok(1..) if reply.contains("not currently serving") => {
            Some(NodeError::Other("the server is not serving requests: it has no quorum".to_owned()))
        }
        Ok(1..) => None,
        Ok(0) => Some(NodeError::NoAnswer("the server closed the connection".to_owned())),
        Err(error) => Some(NodeError::NoAnswer(error.to_string())),
    }
}
