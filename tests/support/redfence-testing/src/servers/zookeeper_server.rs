//! A ZooKeeper ensemble of one or three servers on loopback.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use tempfile::TempDir;

use super::member::{self, Member, tcp_request};
use super::{Members, Port, Traffic};
use crate::waiting::DEADLINE;

const NO_FSYNC: &str = "-Dzookeeper.forceSync=no";

/// The server's JAR file in Debian's package `zookeeper`.
const JAR: &str = "/usr/share/java/zookeeper.jar";

/// The longest session that the servers grant. The shortest is 2 s, and an ensemble notices a silent
/// server after 4 s.
pub const MAX_SESSION: Duration = Duration::from_secs(60);

/// Checks that ZooKeeper can be started on this machine.
pub fn require_zookeeper() -> Result<(), String> {
    static FOUND: OnceLock<Result<(), String>> = OnceLock::new();
    FOUND.get_or_init(find_zookeeper).clone()
}

fn find_zookeeper() -> Result<(), String> {
    let hint = "install zookeeper (Debian), which brings Java";
    if !Path::new(JAR).exists() {
        return Err(format!("{JAR} is not there: {hint}"));
    }
    member::require("java", "-version", hint)
}

/// A running ensemble.
#[derive(Debug)]
pub struct ZooKeeperEnsemble {
    servers: Members,
    _peer_ports: Vec<Port>,
    _folder: TempDir,
}

impl ZooKeeperEnsemble {
    /// Starts servers that do not fsync. Panics with a server's log if it fails to start.
    pub fn start(size: usize) -> Self {
        Self::with_max_session(size, MAX_SESSION)
    }

    /// Like [`start`](Self::start), with another limit than [`MAX_SESSION`].
    pub fn with_max_session(size: usize, max_session: Duration) -> Self {
        Self::with(size, max_session, &[NO_FSYNC])
    }

    /// Starts servers that fsync every write before they reply, as in production.
    pub fn durable(size: usize) -> Self {
        Self::with(size, MAX_SESSION, &["-Dzookeeper.forceSync=yes"])
    }

    /// One server that serves only clients that have authenticated themselves by SASL.
    pub fn requiring_sasl() -> Self {
        let properties = [
            NO_FSYNC,
            "-Dzookeeper.sessionRequireClientSASLAuth=true",
            "-Dzookeeper.authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider",
        ];
        Self::with(1, MAX_SESSION, &properties)
    }

    fn with(size: usize, max_session: Duration, properties: &[&str]) -> Self {
        let folder = member::folder("redfence-zookeeper-", !properties.contains(&NO_FSYNC));
        let clients: Vec<_> = (0..size).map(|_| Port::reserve()).collect();
        let peer_ports: Vec<_> = (0..2 * size).map(|_| Port::reserve()).collect();
        let mut ensemble = String::new();
        if size > 1 {
            for (i, ports) in peer_ports.chunks(2).enumerate() {
                let [quorum, election] = [ports[0].number(), ports[1].number()];
                writeln!(ensemble, "server.{}=127.0.0.1:{quorum}:{election}", i + 1).expect("a string");
            }
        }
        let server = |(i, client): (usize, Port)| {
            let server_folder = folder.path().join(format!("s{i}"));
            let data = server_folder.join("data");
            std::fs::create_dir_all(&data).expect("a folder");
            std::fs::write(data.join("myid"), (i + 1).to_string()).expect("a file");
            let config = format!(
                "tickTime=200\ninitLimit=50\nsyncLimit=20\nminSessionTimeout=2000\nmaxSessionTimeout={}\n\
                 dataDir={}\nclientPort={}\nclientPortAddress=127.0.0.1\n\
                 admin.enableServer=false\n4lw.commands.whitelist=srvr\nmaxClientCnxns=0\n{ensemble}",
                max_session.as_millis(),
                data.display(),
                client.number()
            );
            let file = server_folder.join("zoo.cfg");
            std::fs::write(&file, config).expect("a file");
            let jvm_options = ["-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"];
            let server = ["-Dzookeeper.admin.enableServer=false", "-cp", JAR];
            let main = ["org.apache.zookeeper.server.quorum.QuorumPeerMain"];
            let arguments = [&jvm_options[..], properties, &server, &main].concat();
            let mut arguments: Vec<_> = arguments.into_iter().map(str::to_owned).collect();
            arguments.push(member::path_string(&file));
            (Member::new("java", arguments, server_folder.join("log")), client)
        };
        let servers = clients.into_iter().enumerate().map(server).collect();
        let is_serving = |addr| mode(addr).is_some();
        let servers = Members::start("ZooKeeper server", servers, is_serving, DEADLINE * 2);
        Self { servers, _peer_ports: peer_ports, _folder: folder }
    }

    /// `host:port,host:port`
    pub fn connect_string(&self) -> String {
        let all: Vec<_> = self.servers.addresses().map(|addr| addr.to_string()).collect();
        all.join(",")
    }

    /// A server's client traffic since it started, according to its own statistics.
    pub fn traffic(&self, server: usize) -> Option<Traffic> {
        let requests = status_field(self.servers.running(server)?, "Received: ")?.parse().ok()?;
        Some(Traffic { requests, bytes_sent: None })
    }

    /// The index of the leader. A standalone server counts as the leader.
    pub fn leader(&self) -> Option<usize> {
        let leads = |addr| matches!(mode(addr).as_deref(), Some("leader" | "standalone"));
        (0..self.len()).find(|&server| self.servers.running(server).is_some_and(leads))
    }
}

impl Deref for ZooKeeperEnsemble {
    type Target = Members;

    fn deref(&self) -> &Members {
        &self.servers
    }
}

/// The mode that a server reports, or `None` if it is not serving yet.
fn mode(addr: SocketAddr) -> Option<String> {
    status_field(addr, "Mode: ")
}

/// Reads the value after `prefix` in the output of the `srvr` command.
fn status_field(addr: SocketAddr, prefix: &str) -> Option<String> {
    let response = tcp_request(addr, "srvr")?;
    response.lines().find_map(|line| line.strip_prefix(prefix).map(str::to_owned))
}
