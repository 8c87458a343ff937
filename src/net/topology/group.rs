//! Finds the primary of a Sentinel group or of a cluster's slot, by asking all known members at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redis::ConnectionAddr;

use super::access::{Access, with_tls_hint};
use super::members::Connections;
use super::view::{Members, Server, View};
use super::{Target, cluster, sentinel};
use crate::lease::Topology;
use crate::lease::report::NodeError;
use crate::proto::Timestamp;
use crate::proto::connection::primary::{self, Elected, Electorate, Purpose, Undecided};
use crate::proto::node::keys::Slot;
use crate::proto::node::namespace::hash_tag;
use crate::sync::Mutex;

/// How long the remaining members may take once enough have named a primary.
const GRACE_PERIOD: Duration = Duration::from_millis(50);

/// The replies that an extension can need until its primary is confirmed, or a new connection has found it.
const REPLIES_PER_EXTENSION: u32 = 5;

/// A Sentinel group or a cluster.
pub(crate) struct Group {
    pub(super) target: Target,
    pub(super) access: Access,
    /// On a cluster, the slot of all keys.
    slot: usize,
    /// The members in the latest slot map. They keep discovery working if those in the URL fail.
    known_members: Mutex<Members>,
    /// The primary that was found last.
    last_primary: Mutex<Option<ConnectionAddr>>,
    pub(super) connections: Connections,
    /// Until when an extension may depend on the members' replies, in microseconds.
    patient_until: AtomicU64,
}

type Election = primary::Election<ConnectionAddr, Members>;

struct FoundPrimary {
    primary: Server,
    /// Whether it is the server that was to be confirmed.
    is_known: bool,
    by_majority: bool,
}

impl Group {
    /// `None` for a single server. Every key begins with `prefix`, which has a hash tag on a cluster.
    pub(crate) fn new(target: &Target, prefix: &str, access: Access) -> Option<Arc<Self>> {
        let slot = Slot::of(hash_tag(prefix).unwrap_or_default()).index();
        (target.topology != Topology::Standalone).then(|| {
            Arc::new(Self {
                target: target.clone(),
                connections: Connections::new(target.clone(), access.clone()),
                access,
                slot,
                known_members: Mutex::default(),
                last_primary: Mutex::default(),
                patient_until: AtomicU64::new(0),
            })
        })
    }

    /// Announces an extension whose replies may each take `patience` (`R32`). Until it can have ended, silence does not
    /// fail a search for the primary, whoever has begun it: all requests share the connection that it would fail.
    pub(crate) fn expect_slow_replies(&self, patience: Duration) {
        let until = self.access.network.clock.now() + patience * REPLIES_PER_EXTENSION;
        self.patient_until.fetch_max(until.as_micros(), Ordering::Relaxed);
    }

    /// Finds the current primary.
    pub(crate) async fn locate(&self) -> Result<Server, NodeError> {
        Ok(self.find(None, true).await??.primary)
    }

    /// Succeeds if the members name this primary and report no failover. Without `by_majority`, also if
    /// none answers.
    pub(super) async fn confirm(&self, primary: &Server, by_majority: bool) -> Result<(), NodeError> {
        let found = match self.find(Some(primary), by_majority).await {
            Err(_) if !by_majority => return Ok(()),
            found => found??,
        };
        let primary = &primary.address;
        if !found.is_known {
            return Err(NodeError::Unreachable(format!(
                "{} has replaced the primary {primary}",
                found.primary.address
            )));
        }
        if by_majority && !found.by_majority {
            return Err(NodeError::Unreachable(format!(
                "no majority of the Sentinels or of the cluster's primaries confirms that {primary} is the primary"
            )));
        }
        Ok(())
    }

    /// The outer error means that no member named a server. `known` has just answered as a primary. Without
    /// `needs_replies`, the caller accepts silence, so slow members are not waited for.
    fn find<'a>(
        &'a self,
        known: Option<&'a Server>,
        needs_replies: bool,
    ) -> BoxFuture<'a, Result<Result<FoundPrimary, NodeError>, NodeError>> {
        Box::pin(async move {
            let seeds: Vec<_> = self.target.seeds.iter().map(|seed| seed.addr().clone()).collect();
            let Members { primaries, replicas } = self.known_members.lock().clone();
            let electorate = match self.target.topology {
                Topology::Sentinel => Electorate::Sentinels,
                _ => Electorate::Cluster,
            };
            let purpose = if known.is_some() { Purpose::Confirmation } else { Purpose::Discovery };
            let mut election = Election::new(electorate, purpose, &seeds, &primaries, &replicas);
            let error = self.collect_views(&mut election, known, needs_replies).await;
            let dispute = match election.result() {
                Ok(Elected { primary, detail, by_majority }) => {
                    *self.known_members.lock() = detail.clone();
                    *self.last_primary.lock() = Some(primary.address.clone());
                    let members = [&seeds, &detail.primaries, &detail.replicas];
                    self.connections.retain(|address| members.iter().any(|list| list.contains(address)));
                    let is_known = known.is_some_and(|known| election.are_one(known, primary));
                    return Ok(Ok(FoundPrimary { primary: primary.clone(), is_known, by_majority }));
                }
                Err(Undecided::Silence) => return Err(error),
                Err(Undecided::Failover) => "a failover is under way".to_owned(),
                Err(Undecided::Rivals(one, other)) => {
                    format!("both {one} and {other} are reported as the primary")
                }
            };
            Ok(Err(NodeError::Unreachable(dispute)))
        })
    }

    /// Passes the views that arrive in time to `election`. Returns an error of another member, preferably a
    /// permanent one, or else a timeout.
    async fn collect_views(
        &self,
        election: &mut Election,
        known: Option<&Server>,
        needs_replies: bool,
    ) -> NodeError {
        let last_primary = self.last_primary.lock().clone();
        let likely = last_primary.as_ref().filter(|_| known.is_none());
        let query = |member: ConnectionAddr| async move {
            let view = match self.target.topology {
                Topology::Sentinel => sentinel::query(&self.connections, &member, known, likely).await,
                _ => cluster::query(&self.connections, &member, self.slot)
                    .await
                    .map(|view| (String::new(), view)),
            };
            (member, view)
        };
        let mut open: FuturesUnordered<_> = election.members().iter().cloned().map(query).collect();
        let limit =
            if known.is_some() { self.access.confirmation_timeout } else { self.access.discovery_timeout };
        let mut error = None::<NodeError>;
        let setup = &self.access.network.setup;
        let answering = receive(&mut open, election, &mut error, |election, _| !election.has_enough());
        let _ = match known {
            Some(_) => tokio::time::timeout(limit, answering).await,
            None => setup.timeout(limit, answering).await,
        };
        let patient_until = Timestamp::from_micros(self.patient_until.load(Ordering::Relaxed));
        let patience = patient_until.since(self.access.network.clock.now());
        if needs_replies && is_only_slow(election, known, open.len()) && !patience.is_zero() {
            let answering = receive(&mut open, election, &mut error, |election, silent| {
                is_only_slow(election, known, silent)
            });
            let _ = tokio::time::timeout(patience, answering).await;
        }
        let timed_out = || {
            NodeError::Unreachable(with_tls_hint(
                setup.explain(format!("no primary was found within {limit:?}")),
            ))
        };
        error.unwrap_or_else(timed_out)
    }
}

/// A member's address, and its own ID with its view.
type MemberReply = (ConnectionAddr, Result<(String, View), NodeError>);

/// Whether only the replies of the `silent` members are missing. A reported failover or failure ends a search instead.
fn is_only_slow(election: &Election, known: Option<&Server>, silent: usize) -> bool {
    match election.result() {
        Ok(elected) => {
            known.is_some_and(|known| election.are_one(known, elected.primary)) && !election.has_enough()
        }
        Err(Undecided::Silence) => silent * 2 > election.members().len(),
        Err(Undecided::Failover | Undecided::Rivals(..)) => false,
    }
}

/// Passes replies to `election` while it `needs_more` of so many silent members, and for a grace period after that.
async fn receive(
    open: &mut FuturesUnordered<impl Future<Output = MemberReply>>,
    election: &mut Election,
    error: &mut Option<NodeError>,
    needs_more: impl Fn(&Election, usize) -> bool,
) {
    let mut record = |election: &mut Election, (address, view): MemberReply| match view {
        Ok((id, view)) => election.hear(Server { address, id }, view),
        Err(new) if error.as_ref().is_none_or(|old| !old.is_permanent()) => *error = Some(new),
        Err(_) => {}
    };
    while needs_more(election, open.len())
        && let Some(reply) = open.next().await
    {
        record(election, reply);
    }
    let rest = async {
        while let Some(reply) = open.next().await {
            record(election, reply);
        }
    };
    let _ = tokio::time::timeout(GRACE_PERIOD, rest).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(port: u16) -> Server {
        Server::at(ConnectionAddr::Tcp("127.0.0.1".to_owned(), port))
    }

    #[test]
    fn silent_sentinels_are_waited_for_only_while_none_reports_a_failover() {
        let sentinels = [1, 2, 3].map(|port| server(port).address);
        let known = server(4);
        let waits_after = |view| {
            let mut election =
                Election::new(Electorate::Sentinels, Purpose::Confirmation, &sentinels, &[], &[]);
            assert!(is_only_slow(&election, Some(&known), 3));
            election.hear(server(1), view);
            is_only_slow(&election, Some(&known), 2)
        };
        assert!(waits_after(View::Primary(known.clone(), Members::default())));
        assert!(!waits_after(View::Primary(server(5), Members::default())));
        assert!(!waits_after(View::Replacing(known.clone())));
    }
}
