//! Queries and checks the members of an etcd or ZooKeeper cluster.

#[cfg(feature = "etcd")]
mod etcd;
mod status;
mod versions;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use redfence::DistributedLock;
use redfence::lock::ByteStream;
use redfence::lock::clock::{Clock as _, SystemClock};
use redfence_proto::NodeId;

use super::finding::{Finding, Severity, finding};
use crate::nodes::Service;
#[cfg(feature = "etcd")]
use etcd::status as etcd_status;
pub(super) use status::Member;
use status::{History, MemberStatus};

/// The threshold for a warning. ZooKeeper throttles its clients at 1000 outstanding requests.
const OVERLOAD_THRESHOLD: u64 = 100;

/// etcd's default quota lasts for about ten million revisions. A new cluster has not had the time to compact.
const MAX_UNCOMPACTED_REVISIONS: i64 = 1000;

/// Queries each member separately. The lock client uses any member that responds, which hides failures.
pub(super) async fn collect(locks: &DistributedLock, service: &Service, timeout: Duration) -> Vec<Member> {
    let members: Vec<String> = match service {
        Service::Etcd(urls) => urls.clone(),
        Service::ZooKeeper(connect) => {
            let servers = connect.split('/').next().unwrap_or_default();
            let port = |server: &str| if server.contains(':') { "" } else { ":2181" };
            servers.split(',').map(str::trim).map(|server| format!("{server}{}", port(server))).collect()
        }
    };
    let clock = SystemClock::default();
    let query_member = async |node: NodeId, address: &str, only: Option<SocketAddr>| {
        let stream = locks.admin().connect_to_member(node, only, timeout).await;
        let started_at = clock.now();
        let request = async {
            let stream = stream.map_err(|error| error.to_string())?;
            match service {
                Service::Etcd(_) => etcd_status(stream, address).await,
                Service::ZooKeeper(_) => zookeeper_status(stream).await,
            }
        };
        let status = tokio::time::timeout(timeout, request).await;
        let status = status.unwrap_or_else(|_| Err(format!("no answer within {timeout:?}")));
        let name = address.rsplit(['/', '@']).next().unwrap_or_default();
        let address = only.map_or_else(|| name.to_owned(), |only| format!("{name} ({})", only.ip()));
        Member { address, round_trip: clock.now().since(started_at), status }
    };
    let query_name = async |(index, name): (usize, String)| {
        let node = NodeId::new(index);
        let addresses = locks.admin().member_addresses(node).await;
        if addresses.is_empty() {
            return vec![query_member(node, &name, None).await];
        }
        join_all(addresses.into_iter().map(|address| query_member(node, &name, Some(address)))).await
    };
    join_all(members.into_iter().enumerate().map(query_name)).await.into_iter().flatten().collect()
}

#[cfg(not(feature = "etcd"))]
async fn etcd_status(_: Box<dyn ByteStream>, _: &str) -> Result<MemberStatus, String> {
    Err("this build has no etcd".to_owned())
}

/// Sends `srvr`, the only four-letter command that ZooKeeper allows by default.
async fn zookeeper_status(mut server: Box<dyn ByteStream>) -> Result<MemberStatus, String> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let exchange = async {
        server.write_all(b"srvr").await?;
        let mut reply = String::new();
        server.read_to_string(&mut reply).await?;
        Ok::<_, std::io::Error>(reply)
    };
    let reply = exchange.await.map_err(|error| error.to_string())?;
    let field = |name: &str| reply.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    if reply.contains("not currently serving") {
        return Ok(MemberStatus {
            server: "ZooKeeper".to_owned(),
            has_leader: Some(false),
            ..MemberStatus::default()
        });
    }
    let version =
        field("Zookeeper version").ok_or("it does not answer srvr: allow 4lw.commands.whitelist=srvr")?;
    Ok(MemberStatus {
        server: format!("ZooKeeper {}", version.split(['-', ',']).next().unwrap_or_default()),
        has_leader: Some(true),
        is_standalone: field("Mode") == Some("standalone"),
        outstanding_requests: field("Outstanding").and_then(|number| number.parse().ok()).unwrap_or(0),
        ..MemberStatus::default()
    })
}

pub(super) fn check(members: &[Member]) -> Vec<Finding> {
    let mut findings: Vec<_> =
        members.iter().filter_map(|member| check_member(member, members.len())).collect();
    findings.extend(versions::check(members));
    findings.extend(members.iter().find_map(|member| check_history(&member.status.as_ref().ok()?.history)));
    let clusters: BTreeSet<_> =
        members.iter().filter_map(|member| member.status.as_ref().ok()?.cluster_id).collect();
    if clusters.len() > 1 {
        let what = format!("the list has members of {} clusters", clusters.len());
        let why = "each cluster grants locks by itself, so there can be two holders";
        findings.push(finding(Severity::Problem, "clusters", what, why, "name the members of one cluster"));
    }
    if members.len().is_multiple_of(2) || members.len() == 1 {
        let what = format!("{} member(s) tolerate {} failure(s)", members.len(), (members.len() - 1) / 2);
        let why = "a single member tolerates no failure, and an even number tolerates no more than one \
                   member fewer would";
        let next = "add members to the existing cluster one at a time, by its own procedure, until there are three or five; \
                    then name all of them. Members that start with a new list form a second cluster";
        findings.push(finding(Severity::Warning, "size", what, why, next));
    }
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    findings
}

fn check_history(history: &History) -> Option<Finding> {
    let why =
        "without compaction, every lock uses up space for good, until etcd refuses all writes of all clients";
    let next = "start every member with --auto-compaction-retention=1h; if it has that option, this finding ends \
                with the first compaction";
    match *history {
        History::Whole { revisions } if revisions > MAX_UNCOMPACTED_REVISIONS => {
            let what = format!("etcd has never compacted its history of {revisions} revisions");
            Some(finding(Severity::Warning, "compaction", what, why, next))
        }
        History::Unreadable => {
            let what = "whether etcd compacts its history cannot be seen without a login";
            let next = "check that every member has --auto-compaction-retention";
            Some(finding(Severity::Unknown, "compaction", what, why, next))
        }
        _ => None,
    }
}

fn check_member(member: &Member, members: usize) -> Option<Finding> {
    let found = match &member.status {
        Err(why) => finding(
            Severity::Problem,
            "unreachable",
            why.clone(),
            "the cluster tolerates fewer further failures",
            "start the member, and check that no firewall blocks it",
        ),
        Ok(MemberStatus { has_leader: None, .. }) => finding(
            Severity::Unknown,
            "members",
            "reports its status only to an authenticated user",
            "its version, leader, alarms and compaction were not checked",
            "run etcdctl endpoint status as root, and compare the version with docs/backends.md",
        ),
        Ok(status) if status.is_standalone && members > 1 => finding(
            Severity::Problem,
            "alone",
            "runs as a standalone server beside others",
            "it grants locks by itself, so there can be two holders",
            "stop all clients and servers. Keep one server's data, and move version-2 out of the others' data directories, \
             which discards their znodes. Give all the same list of server.N=.., and start the kept server with one other \
             before the rest",
        ),
        Ok(status) if status.has_leader == Some(false) => finding(
            Severity::Problem,
            "no-leader",
            "has no leader",
            "no lock can be acquired without a majority of the members",
            "start the other members, and check that they can reach each other",
        ),
        Ok(status) if !status.alarms.is_empty() => finding(
            Severity::Problem,
            "alarm",
            status.alarms.join("; "),
            "a member with an alarm refuses writes, and so locks",
            "for NOSPACE: etcdctl compact REVISION, which discards every application's history before that revision, \
             etcdctl defrag, then etcdctl alarm disarm",
        ),
        Ok(status) if status.outstanding_requests >= OVERLOAD_THRESHOLD => finding(
            Severity::Warning,
            "overloaded",
            format!("{} requests are outstanding", status.outstanding_requests),
            "sessions expire when their pings are delayed, and their locks are lost",
            "find out what else uses these servers",
        ),
        Ok(_) => return None,
    };
    Some(Finding { nodes: vec![member.address.clone()], ..found })
}
