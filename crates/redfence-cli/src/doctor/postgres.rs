//! PostgreSQL as the lock's back end: its settings, and what they mean for locks.

use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::report::NodeError;
use redfence::lock::{PostgresDeployment, PostgresReplication};

use super::finding::{Finding, Severity, finding};
use super::node_row::NodeRow;

/// An open transaction is reported once this many others have followed it, unless it is known to be short.
const OLD_TRANSACTION_AGE: u64 = 1000;
const SHORT_TRANSACTION: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Server {
    address: String,
    deployment: Result<PostgresDeployment, NodeError>,
}

/// Returns `None` on other back ends.
pub(super) async fn inspect(locks: &DistributedLock) -> Option<Server> {
    Some(Server {
        deployment: locks.admin().postgres_deployment().await?,
        address: locks.addresses().join(","),
    })
}

impl Server {
    /// `None` if the query failed.
    pub(super) fn replication(&self) -> Option<PostgresReplication> {
        self.deployment.as_ref().ok().map(|server| server.replication)
    }

    pub(super) fn is_new(&self) -> bool {
        self.deployment.as_ref().is_ok_and(|server| !server.has_schema)
    }

    pub(super) fn row(&self) -> NodeRow<'_> {
        let deployment = self.deployment.as_ref().ok();
        let server = |server: &PostgresDeployment| {
            let waiting = match (server.pooled, server.notifications) {
                (true, _) => "through a pooler, polling",
                (false, true) => "notifications arrive",
                (false, false) => "polling",
            };
            format!("PostgreSQL {}, {waiting}", server.version)
        };
        let persistence = |server: &PostgresDeployment| {
            let standbys = match self.replication() {
                Some(PostgresReplication::Synchronous) => {
                    format!("{} standby(s), synchronous", server.standbys)
                }
                Some(PostgresReplication::Asynchronous) => {
                    format!("{} standby(s), asynchronous", server.standbys)
                }
                _ => "no standby".to_owned(),
            };
            let fsync = if server.fsync { "on" } else { "off" };
            format!("fsync {fsync}, synchronous_commit {}, {standbys}", server.synchronous_commit)
        };
        NodeRow {
            node: &self.address,
            primary: None,
            server: deployment.map(server),
            round_trip_ms: None,
            clock_ahead_ms: None,
            persistence: deployment.map(persistence),
            votes: deployment.map(|_| true),
        }
    }

    /// Describes a long-running transaction. It may be intended, as in a backup, so it is only a note.
    pub(super) fn note(&self) -> Option<String> {
        let oldest = self.deployment.as_ref().ok()?.oldest_transaction.as_ref()?;
        (oldest.age >= OLD_TRANSACTION_AGE && oldest.open_for.is_none_or(|time| time > SHORT_TRANSACTION)).then(|| {
            let time = oldest.open_for.map(|time| format!("{time:?} and ")).unwrap_or_default();
            format!(
                "the transaction of process {} (role {}, application {:?}) has been open for {time}{} later \
                 transactions; locks get slower until it ends",
                oldest.pid, oldest.user, oldest.application, oldest.age
            )
        })
    }

    /// In descending order of severity.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let findings = match &self.deployment {
            Ok(server) => check(server),
            Err(error) => vec![finding(
                Severity::Problem,
                "unreachable",
                error.to_string(),
                "no lock can be acquired now",
                "check --backend, and that its server is running and is the primary",
            )],
        };
        findings.into_iter().map(|found| Finding { nodes: vec![self.address.clone()], ..found }).collect()
    }
}

fn check(server: &PostgresDeployment) -> Vec<Finding> {
    let mut findings: Vec<_> = server.risks().into_iter().map(Finding::from).collect();
    if !server.pooled && !server.notifications {
        let what = "a test notification did not arrive";
        let why = "a waiter can take half a second to learn of a release";
        let next = "check for a connection pooler or proxy between this machine and the server";
        findings.push(finding(Severity::Warning, "notifications", what, why, next));
    }
    findings
}
