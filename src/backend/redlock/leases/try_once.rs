//! An acquisition that does not wait for a holder, but retries a split vote (`R16`).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join};
use futures_util::stream::StreamExt;

use super::client::Redlock;
use crate::backend::AcquireOptions;
use crate::backend::redlock::nodes::Node;
use crate::backend::redlock::wire::Precedence;
use crate::lease::LeaseHandle;
use crate::lease::error::AcquireError;
use crate::lease::report::{NodeAnswer, NodeError, Report};
use crate::proto::wait::split::{Connections, Next, Shortfall, Sighting, TryOnce, Votes};
use crate::proto::{NodeSet, Owner, Timestamp};

impl Redlock {
    pub(crate) async fn try_once(&self, options: &AcquireOptions) -> Result<LeaseHandle, AcquireError> {
        let clock = &*self.cluster.clock;
        let quorum = self.cluster.quorum;
        let started = clock.now();
        let mut machine = TryOnce::default();
        let mut owners = Vec::new();
        let mut attempts = 0;
        let connections = Connections {
            are_open: !self.cluster.needs_connections(),
            has_idle: self.cluster.nodes.iter().any(|node| node.link.is_idle()),
        };
        loop {
            attempts += 1;
            let error = match self.attempt(options, &Precedence::Newcomer, |owner| owners.push(owner)).await {
                Ok(handle) => return Ok(handle),
                Err(error) => error.after(clock.now().since(started), attempts),
            };
            let (report, skipped) = match error {
                AcquireError::Contended { report, .. } => (report, NodeSet::EMPTY),
                AcquireError::NoQuorum { ref report, .. } => {
                    let broken = broken_connections(report);
                    if connections.were_dead(attempts, broken, self.cluster.is_setting_up()) {
                        continue;
                    }
                    match self.votes(report, started).judge(quorum, attempts) {
                        Shortfall::Final => return Err(error),
                        Shortfall::Split { skipped } => (report.clone(), skipped),
                        Shortfall::Slow { skipped } => {
                            // The result is unused: the read only waits for the requests in flight.
                            self.read_keys(&options.lock_name, &owners, skipped).await;
                            continue;
                        }
                    }
                }
                _ => return Err(error),
            };
            // The attempt has met a holder or a split vote. Read the keys until they show which.
            loop {
                let (seen, round_trip) = self.read_keys(&options.lock_name, &owners, skipped).await;
                let lock_name = options.lock_name.clone();
                let waited = clock.now().since(started);
                let needed = quorum.needed();
                let nodes = quorum.nodes();
                match machine.judge(quorum, seen, round_trip, self.cluster.entropy.chance()) {
                    Next::Held => {
                        return Err(AcquireError::Contended {
                            resource: lock_name,
                            waited,
                            attempts,
                            report,
                        });
                    }
                    Next::Blocked => {
                        return Err(AcquireError::NoQuorum {
                            resource: lock_name,
                            needed,
                            nodes,
                            waited,
                            attempts,
                            report,
                        });
                    }
                    Next::Read(pause) => clock.sleep(pause).await,
                    Next::Attempt(pause) => {
                        clock.sleep(pause).await;
                        break;
                    }
                }
            }
        }
    }

    /// Counts the answers to an attempt without a quorum, for a call that began at `started`.
    fn votes(&self, report: &Report, started: Timestamp) -> Votes {
        let silent = report.nodes_with(&NodeAnswer::Silent);
        let warming = silent.iter().filter(|id| self.cluster.nodes[id.index()].link.advanced_since(started));
        Votes {
            granted: report.count(|answer| matches!(answer, NodeAnswer::Granted { .. })),
            taken: report.count(|answer| matches!(answer, NodeAnswer::Taken { .. })),
            silent,
            warming: warming.collect(),
        }
    }

    /// Reads the lock key at every node but the skipped ones. Also returns how long a quorum took.
    fn read_keys<'a>(
        &'a self,
        lock_name: &'a str,
        own_values: &'a [Owner],
        skipped: NodeSet,
    ) -> BoxFuture<'a, (Vec<Sighting>, Duration)> {
        Box::pin(async move {
            let cluster = &self.cluster;
            let quorum = cluster.quorum;
            let started = cluster.clock.now();
            let key = cluster.keys(lock_name).lock;
            let mut pending =
                cluster.request_each(quorum.all().without(skipped), |node| read_key(node, key.clone()));
            let mut seen = vec![Sighting::Unknown; quorum.nodes()];
            let mut answers = 0;
            let mut round_trip = Duration::ZERO;
            while !TryOnce::is_held(quorum, &seen)
                && let Some((id, answer)) = pending.next().await
            {
                let Ok((value, votes)) = answer else { continue };
                answers += 1;
                if answers <= quorum.needed() {
                    round_trip = cluster.clock.now().since(started);
                }
                let is_own = |value: &[u8]| own_values.iter().any(|own| own.to_string().as_bytes() == value);
                seen[id.index()] = match value {
                    Some(value) if is_own(&value) => Sighting::Own,
                    Some(value) => Sighting::Other(normalized_owner(&value)),
                    None if votes => Sighting::Free,
                    // A node without a vote may have lost a holder's key.
                    None => Sighting::Unknown,
                };
            }
            (seen, round_trip)
        })
    }
}

fn broken_connections(report: &Report) -> usize {
    report.count(|answer| matches!(answer, NodeAnswer::Failed(NodeError::NoAnswer(_))))
}

/// The value of a lock key, and whether the node votes.
async fn read_key(node: Arc<Node>, key: String) -> Result<(Option<Vec<u8>>, bool), NodeError> {
    let layout = &node.context.layout;
    let votes = async {
        // Classic locks need no vote.
        if !layout.is_fenced {
            return Ok(true);
        }
        let (vote,) = node.query::<(Option<String>,)>(("HMGET", &layout.record, "vote")).await?;
        Ok(vote.is_some())
    };
    try_join(node.query(("GET", key)), votes).await
}

/// The converted form of an owner value. During an upgrade from 0.3.0, the keys of one lease can have either
/// form, and must compare as equal.
fn normalized_owner(value: &[u8]) -> Vec<u8> {
    let owner = std::str::from_utf8(value).ok().and_then(|value| value.parse::<Owner>().ok());
    match owner {
        Some(owner) => owner.converted().to_string().into_bytes(),
        None => value.to_vec(),
    }
}
