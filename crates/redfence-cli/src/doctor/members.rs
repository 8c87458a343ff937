//! Queries and checks the members of an etcd or ZooKeeper cluster.

#[cfg(feature = "etcd")]
mod etcd;
mod status;
mod versions;

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use redfence::DistributedLock;
use redfence::lock::ByteStream;
use redfence::lock::clock::{Clock as _, SystemClock};
use redfence::proto::NodeId;

use super::finding::{Finding, Severity, finding};
use crate::nodes::Service;
#[cfg(feature = "etcd")]
use etcd::status as etcd_status;
pub(super) use status::Member;
use status::Said;

/// The threshold for a warning. ZooKeeper throttles its clients at 1000 outstanding requests.
const MANY_WAIT: u64 = 100;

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
    let ask = async |(index, address): (usize, String)| {
        let stream = locks.admin().connect_timeout(NodeId::new(index), timeout).await;
        let begun = clock.now();
        let asking = async {
            let stream = stream.map_err(|error| error.to_string())?;
            match service {
                Service::Etcd(_) => etcd_status(stream, &address).await,
                Service::ZooKeeper(_) => zookeeper(stream).await,
            }
        };
        let said = tokio::time::timeout(timeout, asking).await;
        let said = said.unwrap_or_else(|_| Err(format!("no answer within {timeout:?}")));
        let address = address.rsplit(['/', '@']).next().unwrap_or_default().to_owned();
        Member { address, round_trip: clock.now().since(begun), said }
    };
    join_all(members.into_iter().enumerate().map(ask)).await
}

#[cfg(not(feature = "etcd"))]
async fn etcd_status(_: Box<dyn ByteStream>, _: &str) -> Result<Said, String> {
    Err("this build has no etcd".to_owned())
}

/// Sends `srvr`, the only four-letter command that ZooKeeper allows by default.
async fn zookeeper(mut server: Box<dyn ByteStream>) -> Result<Said, String> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let asked = async {
        server.write_all(b"srvr").await?;
        let mut answer = String::new();
        server.read_to_string(&mut answer).await?;
        Ok::<_, std::io::Error>(answer)
    };
    let answer = asked.await.map_err(|error| error.to_string())?;
    let field = |name: &str| answer.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    if answer.contains("not currently serving") {
        return Ok(Said { server: "ZooKeeper".to_owned(), led: Some(false), ..Said::default() });
    }
    let version =
        field("Zookeeper version").ok_or("it does not answer srvr: allow 4lw.commands.whitelist=srvr")?;
    Ok(Said {
        server: format!("ZooKeeper {}", version.split(['-', ',']).next().unwrap_or_default()),
        led: Some(true),
        alone: field("Mode") == Some("standalone"),
        waiting: field("Outstanding").and_then(|number| number.parse().ok()).unwrap_or(0),
        ..Said::default()
    })
}

pub(super) fn judge(members: &[Member]) -> Vec<Finding> {
    let mut findings: Vec<_> = members.iter().filter_map(|member| judge_one(member, members.len())).collect();
    findings.extend(versions::judge(members));
    let clusters: BTreeSet<_> =
        members.iter().filter_map(|member| member.said.as_ref().ok()?.cluster).collect();
    if clusters.len() > 1 {
        let what = format!("the list has members of {} clusters", clusters.len());
        let why = "each cluster grants locks by itself, so there can be two holders";
        findings.push(finding(Severity::Problem, "clusters", what, why, "name the members of one cluster"));
    }
    if members.len().is_multiple_of(2) || members.len() == 1 {
        let what = format!("{} member(s) tolerate {} failure(s)", members.len(), (members.len() - 1) / 2);
        let why = "a single member tolerates no failure, and an even number tolerates no more than one \
                   member fewer would";
        let next = "use three or five members, and name all of them";
        findings.push(finding(Severity::Warning, "size", what, why, next));
    }
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    findings
}

fn judge_one(member: &Member, members: usize) -> Option<Finding> {
    let found = match &member.said {
        Err(why) => finding(
            Severity::Problem,
            "unreachable",
            why.clone(),
            "the cluster tolerates fewer further failures",
            "start the member, and check that no firewall blocks it",
        ),
        Ok(Said { led: None, .. }) => finding(
            Severity::Unknown,
            "members",
            "reports its status only to an authenticated user",
            "its version, leader and alarms were not checked",
            "run etcdctl endpoint status as root, and compare the version with docs/backends.md",
        ),
        Ok(said) if said.alone && members > 1 => finding(
            Severity::Problem,
            "alone",
            "runs as a standalone server beside others",
            "it grants locks by itself, so there can be two holders",
            "give all servers the same list of server.N=.. and restart them",
        ),
        Ok(said) if said.led == Some(false) => finding(
            Severity::Problem,
            "no-leader",
            "has no leader",
            "no lock can be acquired without a majority of the members",
            "start the other members, and check that they can reach each other",
        ),
        Ok(said) if !said.alarms.is_empty() => finding(
            Severity::Problem,
            "alarm",
            said.alarms.join("; "),
            "a member with an alarm refuses writes, and so locks",
            "for NOSPACE: etcdctl compact, etcdctl defrag, then etcdctl alarm disarm",
        ),
        Ok(said) if said.waiting >= MANY_WAIT => finding(
            Severity::Warning,
            "overloaded",
            format!("{} requests are outstanding", said.waiting),
            "sessions expire when their pings are delayed, and their locks are lost",
            "find out what else uses these servers",
        ),
        Ok(_) => return None,
    };
    Some(Finding { nodes: vec![member.address.clone()], ..found })
}
