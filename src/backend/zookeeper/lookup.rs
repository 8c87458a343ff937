//! Chooses the addresses of a new session.
//!
//! The client library looks a name up for each connection, within its short connection timeout. That lets a
//! session follow a member to a new address, so it receives the names unless their lookups are too slow.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};

use crate::backend::connect::{Network, Peer};
use crate::backend::queue::endpoint::split;

/// The longest lookup that is left to the client library.
pub(super) const MAX_LOOKUP: Duration = Duration::from_secs(2);

/// How long the remaining lookups may take once half have succeeded.
const GRACE: Duration = Duration::from_millis(50);

/// Returns the addresses of each server, separated by commas, the watches on their names, and the longest
/// lookup that the client library will repeat.
pub(super) async fn look_up(network: &Network, servers: &[String]) -> (Vec<String>, Vec<Peer>, Duration) {
    let mut lookups = FuturesUnordered::new();
    for (index, server) in servers.iter().enumerate() {
        let (host, port) = split(server);
        lookups.push(async move { network.resolve(host, port).await.map(|addresses| (index, addresses)) });
    }
    let mut found = Vec::new();
    loop {
        let limit = if found.len() < servers.len().div_ceil(2) { Duration::MAX } else { GRACE };
        let Ok(Some(lookup)) = tokio::time::timeout(limit, lookups.next()).await else { break };
        found.extend(lookup);
    }
    let (mut chosen, mut peers, mut longest) = (servers.to_vec(), Vec::new(), Duration::ZERO);
    for (index, addresses) in found {
        peers.extend(addresses.all.iter().map(|address| addresses.peer(*address)));
        if addresses.lookup_time() > MAX_LOOKUP {
            chosen[index] = addresses.all.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        } else {
            longest = longest.max(addresses.lookup_time());
        }
    }
    (chosen, peers, longest)
}
