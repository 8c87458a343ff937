//! Reads the state of one lock, and of the nodes themselves. It changes nothing, and converts no node.

use std::sync::Arc;

use futures_util::future::{join, join_all};

use super::cluster::Cluster;
use super::node::Node;
use super::{labels, listing};
use crate::backend::redlock::transport::{Connection, Fault};
use crate::backend::redlock::wire::handshake::HandshakeReply;
use crate::backend::redlock::wire::layout::Keys;
use crate::backend::redlock::wire::reply;
use crate::backend::write_check::WriteCheck;
use crate::lease::report::{NodeError, NodeReport, Report};
use crate::lease::{Inspection, ListFrom};

impl Cluster {
    /// Asks every node for all its locks. Also returns the number of nodes that may have left some out.
    pub(crate) async fn list(
        &self,
        source: ListFrom,
    ) -> (Report<Result<Vec<(String, Inspection)>, NodeError>>, usize) {
        self.connect().await;
        let prefix = &self.settings.prefix;
        let listings = join_all(self.nodes.iter().map(|node| listing::locks(node, prefix, source))).await;
        let unfinished = listings.iter().flatten().filter(|listing| !listing.is_complete).count();
        let names = &listings.iter().flatten().flat_map(|listing| listing.found.keys().cloned()).collect();
        let locks = self
            .nodes
            .iter()
            .zip(listings)
            .map(|(node, listing)| async move { listing::complete(node, prefix, names, listing?).await });
        (self.report(join_all(locks).await), unfinished)
    }

    /// Asks every node what it knows of a lock.
    ///
    /// A node also looks replaced if it has restarted and rejoined while the request waited for another node, so
    /// the nodes are asked once more before one is reported as replaced.
    pub(crate) async fn inspect(
        &self,
        lock_name: &str,
        check: WriteCheck,
    ) -> Report<Result<Inspection, NodeError>> {
        let report = self.inspect_once(lock_name, check).await;
        if report.count(|answer| *answer == Err(NodeError::Replaced)) == 0 {
            return report;
        }
        self.inspect_once(lock_name, check).await
    }

    async fn inspect_once(
        &self,
        lock_name: &str,
        check: WriteCheck,
    ) -> Report<Result<Inspection, NodeError>> {
        let keys = Arc::new(self.keys(lock_name));
        let writable = check != WriteCheck::None;
        let request = |node: Arc<Node>| {
            let keys = Arc::clone(&keys);
            async move {
                let check = async { if writable { node.check_writable(check).await } else { Ok(()) } };
                let (inspection, check) = join(node.inspect(&keys), check).await;
                let check = match node.grant_refusal() {
                    Some(refusal) if writable => Err(refusal),
                    _ => check,
                };
                inspection.and_then(|inspection| check.map(|()| inspection))
            }
        };
        let answers = self.request_all(request).await;
        let survey = self.survey_of(answers.iter().map(|report| Some(&report.answer.as_ref().ok()?.0)));
        let fenced = self.layout.is_fenced;
        let needs_current_format = writable && fenced && !self.upgrade_nodes;
        let mut all = Vec::new();
        for NodeReport { node, address, answer } in answers {
            let rejoin_in = if fenced { survey.remaining(node) } else { None };
            let answer = answer.and_then(|(HandshakeReply { probe, .. }, inspection)| {
                if fenced && survey.replaced().union(survey.superseded()).contains(node) {
                    return Err(NodeError::Replaced);
                }
                let inspection = inspection?;
                if inspection.older_format && needs_current_format {
                    return Err(NodeError::OlderFormat("node record before version 3".into()));
                }
                Ok(Inspection {
                    rejoin_in,
                    may_lack_leases: fenced && survey.may_lack_leases(node),
                    rejoining: probe.quarantine > 0 || probe.record.joining.is_some(),
                    ..inspection
                })
            });
            all.push(NodeReport { node, address, answer });
        }
        mark_other_clusters(&mut all);
        Report::from_iter(all).with_availability(fenced.then(|| survey.availability()))
    }
}

impl Node {
    /// Asks what the node knows of a lock and of itself. Writes nothing.
    async fn inspect(
        self: &Arc<Self>,
        keys: &Arc<Keys>,
    ) -> Result<(HandshakeReply, Result<Inspection, NodeError>), NodeError> {
        let handshake = self.peek().await?;
        let record = handshake.probe.record;
        let restarts_seen = handshake.incarnation.is_some();
        let older_format = handshake.had_older_record();
        self.link.advance();
        let inspecting = |connection: Connection, _| async move {
            self.check_server(&connection).await?;
            let inspection = reply::inspect(&connection, keys).await?;
            let current = match connection.replicas() {
                Some(replicas) => replicas.check_still_primary(&mut connection.clone()).await,
                None => Ok(()),
            };
            let server = Some(self.link.server(&connection));
            Ok::<_, Fault>(current.and(inspection).map(|inspection| Inspection {
                record,
                restarts_seen,
                older_format,
                server,
                ..inspection
            }))
        };
        let mut inspection = self.link.with_connection(inspecting).await?;
        if let Ok(inspection) = &mut inspection {
            let ((), waiters) = join(labels::read(self, keys, inspection), labels::waiters(self, keys)).await;
            inspection.waiters = waiters;
        }
        Ok((handshake, inspection))
    }
}

/// Marks as failed the nodes whose cluster ID differs from the most frequent one.
fn mark_other_clusters(all: &mut [NodeReport<Result<Inspection, NodeError>>]) {
    let cluster = |report: &NodeReport<Result<Inspection, NodeError>>| {
        report.answer.as_ref().ok()?.record.terms.map(|terms| terms.cluster)
    };
    let cluster_ids: Vec<_> = all.iter().filter_map(cluster).collect();
    let most_frequent =
        cluster_ids.iter().max_by_key(|one| (cluster_ids.iter().filter(|other| other == one).count(), **one));
    for report in
        all.iter_mut().filter(|report| cluster(report).is_some_and(|own| Some(&own) != most_frequent))
    {
        report.answer = Err(NodeError::OtherCluster);
    }
}
