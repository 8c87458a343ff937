//! Chooses the addresses of a new session.
//!
//! The client library looks a name up for each connection, within its short connection timeout. That lets a
//! session follow a member to a new address, so it receives the names unless their lookups are too slow. A
//! name whose lookup hangs would cost that timeout and a thread at each attempt, so it is left out. The library would
//! connect to only one address of a name, so each address of a name with several is a member.

use std::io;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};

use crate::backend::queue::endpoint::split;
use crate::net::connect::{Addresses, Network, Peer, distinct_servers};

/// The longest lookup that is left to the client library.
pub(super) const MAX_LOOKUP: Duration = Duration::from_secs(2);

/// How long to wait for each further lookup once half have succeeded. This is long enough for the resolver to
/// fall back on a cached answer.
const GRACE_PERIOD: Duration = Duration::from_millis(150);

/// The members that a session can connect to.
#[derive(Debug, Default)]
pub(super) struct Members {
    /// Each member's name, or its addresses separated by commas.
    pub(super) servers: Vec<String>,
    /// The names that have several members. They let a session find members at new addresses.
    pub(super) aliases: Vec<String>,
    /// How many more members there are than names.
    pub(super) additional: usize,
    /// The longest lookup that the client library will repeat.
    pub(super) repeated_lookup: Duration,
    found: Vec<Addresses>,
    peers: Vec<Peer>,
}

impl Members {
    pub(super) async fn look_up(network: &Network, servers: &[String]) -> Self {
        let resolve = |server| {
            let (host, port) = split(server);
            network.resolve(host, port)
        };
        let hangs = |server| network.resolver.pending_for(split(server).0) > Some(MAX_LOOKUP);
        let mut members = Self::default();
        for (server, addresses) in without_hung(servers, resolve, hangs).await {
            members.add(server.to_owned(), addresses);
        }
        members
    }

    fn add(&mut self, mut server: String, addresses: Option<Addresses>) {
        if let Some(addresses) = addresses {
            self.peers.extend(addresses.all.iter().map(|address| addresses.peer(*address)));
            let members = distinct_servers(&addresses.all);
            let is_slow = addresses.lookup_time() > MAX_LOOKUP;
            if is_slow {
                server = addresses.all.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
            } else {
                self.repeated_lookup = self.repeated_lookup.max(addresses.lookup_time());
            }
            self.found.push(addresses);
            if members.len() > 1 {
                self.additional += members.len() - 1;
                self.servers.extend(members.iter().map(ToString::to_string));
                self.aliases.extend((!is_slow).then_some(server));
                return;
            }
        }
        self.servers.push(server);
    }

    pub(super) fn has_moved(&self) -> bool {
        self.peers.iter().any(Peer::has_moved)
    }

    /// The duration of the slowest member's latest lookup. The tasks in `peers` repeat the lookups.
    pub(super) fn lookup_time(&self) -> Duration {
        self.found.iter().map(Addresses::lookup_time).max().unwrap_or_default()
    }

    /// Discards the cached answers that stand in for names. Returns whether there were any.
    pub(super) fn forget(&self) -> bool {
        self.found.iter().filter(|found| found.lookup_time() > MAX_LOOKUP && found.forget()).count() > 0
    }
}

/// The servers whose lookups do not hang, with their answers. A name that does not exist stays, because its
/// member may be restarting. An unfinished lookup is left out only if it `hangs` and a majority has
/// succeeded.
async fn without_hung<'a, T, F: Future<Output = io::Result<T>>>(
    servers: &'a [String],
    resolve: impl Fn(&'a str) -> F,
    hangs: impl Fn(&'a str) -> bool,
) -> Vec<(&'a str, Option<T>)> {
    let mut unfinished: Vec<_> = servers.iter().map(String::as_str).collect();
    let mut lookups = FuturesUnordered::new();
    for &server in &unfinished {
        let lookup = resolve(server);
        lookups.push(async move { (server, lookup.await) });
    }
    let mut kept = Vec::new();
    let mut found = 0;
    loop {
        let limit = if found < servers.len().div_ceil(2) { Duration::MAX } else { GRACE_PERIOD };
        let Ok(Some((server, answer))) = tokio::time::timeout(limit, lookups.next()).await else { break };
        unfinished.retain(|other| *other != server);
        found += usize::from(answer.is_ok());
        if !answer.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
            kept.push((server, answer.ok()));
        }
    }
    unfinished.retain(|server| found <= servers.len() / 2 || !hangs(server));
    kept.extend(unfinished.into_iter().map(|server| (server, None)));
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_name_whose_lookup_hangs_is_left_out() {
        let resolve = |server: &str| {
            let (millis, answer) = match server {
                "missing" => (0, Err(io::ErrorKind::Other.into())),
                "cached" => (100, Ok(())),
                "slow" => (5_000, Ok(())),
                "hung" => (10_000, Err(io::ErrorKind::TimedOut.into())),
                _ => (0, Ok(())),
            };
            async move {
                tokio::time::sleep(Duration::from_millis(millis)).await;
                answer
            }
        };
        for (given, expected) in [
            ("a,b,hung", "a,b"),
            ("hung", ""),
            ("a,hung,slow", "a,slow"),
            ("a,b,missing", "a,b,missing"),
            ("a,b,cached", "a,b,cached"),
            ("a,b,slow", "a,b,slow"),
            ("a,slow", "a,slow"),
        ] {
            let servers: Vec<_> = given.split(',').map(str::to_owned).collect();
            let mut kept: Vec<_> = without_hung(&servers, resolve, |server| server == "hung")
                .await
                .iter()
                .map(|kept| kept.0)
                .collect();
            kept.sort_unstable();
            assert_eq!(kept.join(","), expected, "{given}");
        }
    }
}
