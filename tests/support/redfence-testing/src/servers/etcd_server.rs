//! An etcd cluster of one or three members on loopback.

mod peers;

use std::net::{SocketAddr, TcpStream};
use std::ops::Deref;
use std::sync::OnceLock;

use tempfile::TempDir;

use self::peers::Relays;
use super::member::{self, Member, tcp_request};
use super::{Members, Port, Traffic};
use crate::Certificates;
use crate::waiting::DEADLINE;

const NO_FSYNC: &str = "--unsafe-no-fsync";

/// Checks that etcd can be started on this machine.
pub fn require_etcd() -> Result<(), String> {
    static FOUND: OnceLock<Result<(), String>> = OnceLock::new();
    FOUND.get_or_init(|| member::require(&program(), "--version", "install etcd-server")).clone()
}

fn program() -> String {
    std::env::var("REDFENCE_ETCD_SERVER").unwrap_or_else(|_| "etcd".to_owned())
}

/// A running etcd cluster. Its election timeout is 1 s, so etcd raises TTLs below 1.5 s to 2 s.
#[derive(Debug)]
pub struct EtcdCluster {
    members: Members,
    scheme: &'static str,
    relays: Option<Relays>,
    _peers: Vec<Port>,
    _folder: TempDir,
}

impl EtcdCluster {
    /// Starts members that do not fsync. Panics with a member's log if it fails to start.
    pub fn start(size: usize) -> Self {
        Self::with(size, "http", is_healthy, &[NO_FSYNC], false)
    }

    /// Like [`start`](Self::start), with members that can be [isolated](Self::isolate).
    pub fn partitionable(size: usize) -> Self {
        Self::with(size, "http", is_healthy, &[NO_FSYNC], true)
    }

    /// Starts members that fsync every write before they reply, as in production.
    pub fn durable(size: usize) -> Self {
        Self::with(size, "http", is_healthy, &[], false)
    }

    /// Starts one member that uses TLS, and requires a client certificate from the same authority.
    pub fn encrypted(certificates: &Certificates) -> Self {
        let [authority, certificate, key] =
            [&certificates.authority, &certificates.certificate, &certificates.key]
                .map(|file| member::path_string(file));
        let files = ["--trusted-ca-file", &authority, "--cert-file", &certificate, "--key-file", &key];
        let extra_arguments = [&files[..], &["--client-cert-auth", NO_FSYNC]].concat();
        Self::with(1, "https", |addr| TcpStream::connect(addr).is_ok(), &extra_arguments, false)
    }

    fn with(
        size: usize,
        scheme: &'static str,
        is_serving: fn(SocketAddr) -> bool,
        extra_arguments: &[&str],
        relayed: bool,
    ) -> Self {
        let folder = member::folder("redfence-etcd-", !extra_arguments.contains(&NO_FSYNC));
        let (clients, peers): (Vec<_>, Vec<_>) =
            (0..size).map(|_| (Port::reserve(), Port::reserve())).unzip();
        let url = |port: &Port| format!("http://{}", port.addr());
        let client_url = |port: &Port| format!("{scheme}://{}", port.addr());
        let relays = relayed.then(|| Relays::start(&peers));
        let advertised = relays.as_ref().map_or(&peers, |relays| &relays.ports);
        let initial_cluster: Vec<_> =
            advertised.iter().enumerate().map(|(i, peer)| format!("n{i}={}", url(peer))).collect();
        let initial_cluster = initial_cluster.join(",");
        let member = |(i, (client, peer)): (usize, (Port, &Port))| {
            let data_folder = folder.path().join(format!("n{i}"));
            let (data, log) = (member::path_string(&data_folder), folder.path().join(format!("n{i}.log")));
            let arguments = [
                ("--name", format!("n{i}")),
                ("--data-dir", data),
                ("--listen-client-urls", client_url(&client)),
                ("--advertise-client-urls", client_url(&client)),
                ("--listen-peer-urls", url(peer)),
                ("--initial-advertise-peer-urls", url(&advertised[i])),
                ("--initial-cluster", initial_cluster.clone()),
                ("--heartbeat-interval", "100".to_owned()),
                ("--election-timeout", "1000".to_owned()),
                ("--logger", "zap".to_owned()),
                ("--log-level", "warn".to_owned()),
            ];
            let mut arguments: Vec<_> =
                arguments.into_iter().flat_map(|(name, value)| [name.to_owned(), value]).collect();
            arguments.extend(extra_arguments.iter().map(|&argument| argument.to_owned()));
            (Member::new(program(), arguments, log), client)
        };
        let members = clients.into_iter().zip(&peers).enumerate().map(member).collect();
        let members = Members::start("etcd member", members, is_serving, DEADLINE);
        Self { members, scheme, relays, _peers: peers, _folder: folder }
    }

    pub fn urls(&self) -> Vec<String> {
        self.members.addresses().map(|addr| format!("{}://{addr}", self.scheme)).collect()
    }

    /// A member's client traffic since it started, according to its metrics.
    pub fn traffic(&self, member: usize) -> Option<Traffic> {
        let sum = self.metrics(member)?;
        let (requests, bytes) =
            ("grpc_server_msg_received_total", "etcd_network_client_grpc_sent_bytes_total");
        Some(Traffic { requests: sum(requests), bytes_sent: Some(sum(bytes)) })
    }

    /// How many watches a member serves.
    pub fn watchers(&self, member: usize) -> Option<u64> {
        Some(self.metrics(member)?("etcd_debugging_mvcc_watcher_total"))
    }

    /// Whether a member responds and knows no leader.
    pub fn is_leaderless(&self, member: usize) -> bool {
        self.metrics(member).is_some_and(|sum| sum("etcd_server_has_leader") == 0)
    }

    /// Reads a member's metrics, and returns a function that sums the series of one metric.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "whole numbers from 0 on")]
    fn metrics(&self, member: usize) -> Option<impl Fn(&str) -> u64> {
        let metrics = tcp_request(self.members.running(member)?, "GET /metrics HTTP/1.0\r\n\r\n")?;
        Some(move |name: &str| {
            let series = metrics.lines().filter(|line| line.starts_with(name));
            series.filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok()).sum::<f64>() as u64
        })
    }

    /// Cuts a member off from its peers. Its clients stay connected.
    pub fn isolate(&self, member: usize) {
        let id = self.status(member).and_then(|(id, _)| id.parse().ok()).expect("a member with a leader");
        self.relays.as_ref().expect("a partitionable cluster").isolate(member, id);
    }

    /// The index of the leader, according to the first running member that knows one.
    pub fn leader(&self) -> Option<usize> {
        let ids: Vec<_> = (0..self.len()).map(|i| self.status(i)).collect();
        let leader = ids.iter().flatten().map(|(_, leader)| leader.clone()).find(|leader| leader != "0")?;
        ids.iter().position(|status| status.as_ref().is_some_and(|(id, _)| *id == leader))
    }

    /// A member's own id, and the leader's.
    fn status(&self, member: usize) -> Option<(String, String)> {
        let status = post(self.members.running(member)?, "/v3/maintenance/status")?;
        let status: serde_json::Value = serde_json::from_str(&status).ok()?;
        let id = status["header"]["member_id"].as_str()?.to_owned();
        Some((id, status["leader"].as_str()?.to_owned()))
    }
}

impl Deref for EtcdCluster {
    type Target = Members;

    fn deref(&self) -> &Members {
        &self.members
    }
}

fn is_healthy(addr: SocketAddr) -> bool {
    tcp_request(addr, "GET /health HTTP/1.0\r\n\r\n").is_some_and(|response| response.contains("\"true\""))
}

fn post(addr: SocketAddr, path: &str) -> Option<String> {
    let response = tcp_request(addr, &format!("POST {path} HTTP/1.0\r\nContent-Length: 2\r\n\r\n{{}}"))?;
    response.split_once("\r\n\r\n").map(|(_, body)| body.to_owned())
}
