//! An acquisition that does not wait for a holder, but retries a split vote (`R16`).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::StreamExt;

use super::client::Leases;
use crate::backend::Wanted;
use crate::lease::LeaseHandle;
use crate::lease::error::AcquireError;
use crate::lease::report::NodeAnswer;
use crate::proto::session::Mode;
use crate::proto::split::{Next, Shortfall, Sighting, TryOnce, Votes};
use crate::proto::{NodeSet, Owner};

impl Leases {
    pub(crate) async fn try_once(self: &Arc<Self>, wanted: &Wanted) -> Result<LeaseHandle, AcquireError> {
        let (clock, quorum) = (self.cluster.clock(), self.cluster.settings.quorum);
        let (begun, mut call, mut owners, mut attempts) = (clock.now(), TryOnce::default(), Vec::new(), 0);
        loop {
            attempts += 1;
            let error = match self.attempt_noting(wanted, |owner| owners.push(owner)).await {
                Ok(hold) => return Ok(hold),
                Err(error) => error.after(clock.now().since(begun), attempts),
            };
            let (report, skipped) = match error {
                AcquireError::Contended { report, .. } => (report, NodeSet::EMPTY),
                AcquireError::NoQuorum { ref report, .. } => {
                    let silent = report.iter().filter(|node| node.answer == NodeAnswer::Silent);
                    let silent: NodeSet = silent.map(|node| node.node).collect();
                    let warming =
                        silent.iter().filter(|id| self.cluster.nodes[id.index()].link.advanced_since(begun));
                    let votes = Votes {
                        granted: report.count(|answer| matches!(answer, NodeAnswer::Granted { .. })),
                        taken: report.count(|answer| matches!(answer, NodeAnswer::Taken { .. })),
                        silent,
                        warming: warming.collect(),
                    };
                    match votes.judge(quorum, attempts) {
                        Shortfall::Final => return Err(error),
                        Shortfall::Split { skipped } => (report.clone(), skipped),
                        Shortfall::Slow { skipped } => {
                            // Only to let the requests under way finish.
                            self.sight(&wanted.resource, &owners, skipped).await;
                            continue;
                        }
                    }
                }
                _ => return Err(error),
            };
            loop {
                let (seen, round_trip) = self.sight(&wanted.resource, &owners, skipped).await;
                let (resource, waited) = (wanted.resource.clone(), clock.now().since(begun));
                let (needed, nodes) = (quorum.needed(), quorum.nodes());
                match call.judge(quorum, seen, round_trip, self.cluster.entropy().chance()) {
                    Next::Held => return Err(AcquireError::Contended { resource, waited, attempts, report }),
                    Next::Blocked => {
                        return Err(AcquireError::NoQuorum {
                            resource,
                            needed,
                            nodes,
                            waited,
                            attempts,
                            report,
                        });
                    }
                    Next::Read(pause) => clock.sleep(pause).await,
                    Next::Attempt(pause) => break clock.sleep(pause).await,
                }
            }
        }
    }

    /// Reads the lock key at every node but the skipped ones. Also returns how long a quorum took.
    fn sight<'a>(
        &'a self,
        resource: &'a str,
        own: &'a [Owner],
        skipped: NodeSet,
    ) -> BoxFuture<'a, (Vec<Sighting>, Duration)> {
        Box::pin(async move {
            let cluster = &self.cluster;
            let (quorum, begun) = (cluster.settings.quorum, cluster.clock().now());
            let mut read = redis::pipe();
            read.cmd("GET").arg(cluster.keys(resource).lock);
            if cluster.settings.mode == Mode::Fenced {
                read.cmd("HMGET").arg(&cluster.common.layout.record).arg("vote");
            }
            let mut open = cluster.ask(quorum.all().without(skipped), |node| {
                let read = read.clone();
                async move { node.query::<Vec<redis::Value>>(&read).await }
            });
            let (mut seen, mut answers, mut round_trip) =
                (vec![Sighting::Unknown; quorum.nodes()], 0, Duration::ZERO);
            while !TryOnce::is_held(quorum, &seen)
                && let Some((id, answer)) = open.next().await
            {
                let Ok(values) = answer else { continue };
                answers += 1;
                if answers <= quorum.needed() {
                    round_trip = cluster.clock().now().since(begun);
                }
                seen[id.index()] = match values.as_slice() {
                    [redis::Value::BulkString(value), ..]
                        if own.iter().any(|own| own.to_string().as_bytes() == value) =>
                    {
                        Sighting::Own
                    }
                    [redis::Value::BulkString(value), ..] => Sighting::Other(rival(value)),
                    [_, redis::Value::Array(epoch)] if epoch[..] == [redis::Value::Nil] => Sighting::Unknown,
                    _ => Sighting::Free,
                };
            }
            (seen, round_trip)
        })
    }
}

/// While the nodes are upgraded, one lease has two values.
fn rival(value: &[u8]) -> Vec<u8> {
    let owner = std::str::from_utf8(value).ok().and_then(|value| value.parse::<Owner>().ok());
    owner.map_or_else(|| value.to_vec(), |owner| owner.converted().to_string().into_bytes())
}
