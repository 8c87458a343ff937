//! The servers of one back end or store, each behind a proxy that has a host name.

use std::net::SocketAddr;
use std::time::Duration;

use redfence_testing::{
    Certificates, DEADLINE, EtcdCluster, Members, Options, PostgresServer, Proxy, RedisCluster, RedisServer,
    Restart, Variant, ZooKeeperEnsemble, require_etcd, require_feature, require_postgres, require_redis,
    require_zookeeper, wait_until,
};
use tempfile::TempDir;

use super::resolver;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BackendKind {
    Redis,
    Sentinel,
    Cluster,
    Postgres,
    Etcd,
    ZooKeeper,
    RedisStore,
    PostgresStore,
}

impl BackendKind {
    pub(crate) const ALL: [Self; 8] = [
        Self::Redis,
        Self::Sentinel,
        Self::Cluster,
        Self::Postgres,
        Self::Etcd,
        Self::ZooKeeper,
        Self::RedisStore,
        Self::PostgresStore,
    ];

    pub(crate) fn except(excluded: &[Self]) -> Vec<Self> {
        Self::ALL.into_iter().filter(|kind| !excluded.contains(kind)).collect()
    }
}

impl Variant for BackendKind {
    fn test_name(self, _: &str, function: &str) -> String {
        let backend = match self {
            Self::Redis => "redis",
            Self::Sentinel => "sentinel",
            Self::Cluster => "cluster",
            Self::Postgres => "postgres",
            Self::Etcd => "etcd",
            Self::ZooKeeper => "zookeeper",
            Self::RedisStore => "redis_store",
            Self::PostgresStore => "postgres_store",
        };
        format!("connections::{function}::{backend}")
    }

    fn require(self) -> Result<(), String> {
        match self {
            Self::Redis | Self::Sentinel | Self::Cluster | Self::RedisStore => require_redis(),
            Self::Postgres | Self::PostgresStore => require_postgres(),
            Self::Etcd => require_feature("etcd", cfg!(feature = "etcd")).and_then(|()| require_etcd()),
            Self::ZooKeeper => {
                require_feature("zookeeper", cfg!(feature = "zookeeper")).and_then(|()| require_zookeeper())
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topology {
    Smallest,
    Encrypted,
    /// Three nodes, Sentinels, cluster members or hosts. The Redis store gets three Sentinels.
    ThreeMembers,
}

enum Servers {
    /// The servers that the URL names come first.
    Redis(Vec<RedisServer>),
    Postgres(PostgresServer),
    Etcd(EtcdCluster),
    ZooKeeper(ZooKeeperEnsemble),
}

pub(crate) struct Deployment {
    pub(crate) kind: BackendKind,
    topology: Topology,
    servers: Servers,
    /// The proxies that the URL names.
    pub(crate) members: Vec<Proxy>,
    /// The primary that Sentinels report.
    primary: Option<Proxy>,
    pub(crate) authorities: Vec<u8>,
    pub(crate) identity: Option<(Certificates, TempDir)>,
}

impl Deployment {
    pub(crate) fn start(kind: BackendKind, topology: Topology) -> Self {
        let (tls, size) =
            (topology == Topology::Encrypted, if topology == Topology::ThreeMembers { 3 } else { 1 });
        let options = || if tls { Options::new().tls() } else { Options::new() };
        let address = |server: &RedisServer| match tls {
            true => server.tls_url().trim_start_matches("rediss://").parse().expect("an address"),
            false => server.addr(),
        };
        let (mut primary, mut identity) = (None, None);
        let servers = match (kind, size) {
            (BackendKind::Redis, _) => Servers::Redis((0..3).map(|_| options().start()).collect()),
            (BackendKind::RedisStore, 1) => Servers::Redis(vec![options().start()]),
            (BackendKind::Sentinel | BackendKind::RedisStore, _) => {
                let server = options().start();
                let sentinel =
                    options().sentinel("main", primary.insert(Proxy::to(address(&server))).addr(), 2);
                let sentinel = sentinel.config("sentinel down-after-milliseconds main", "600000");
                Servers::Redis((0..size).map(|_| sentinel.clone().start()).chain([server]).collect())
            }
            (BackendKind::Cluster, 1) => Servers::Redis(vec![
                options().cluster().config("tls-cluster", if tls { "yes" } else { "no" }).start(),
            ]),
            (BackendKind::Cluster, _) => {
                // The shard with the locks stays available while the others are down.
                let mut servers =
                    RedisCluster::start(&options().config("cluster-require-full-coverage", "no")).servers;
                servers.rotate_left(1);
                Servers::Redis(servers)
            }
            (BackendKind::Postgres | BackendKind::PostgresStore, _) if tls => {
                Servers::Postgres(PostgresServer::start_with_tls())
            }
            (BackendKind::Postgres | BackendKind::PostgresStore, _) => {
                Servers::Postgres(PostgresServer::start())
            }
            (BackendKind::Etcd, _) if tls => {
                let folder = tempfile::tempdir().expect("a folder");
                Servers::Etcd(EtcdCluster::encrypted(
                    &identity.insert((Certificates::create(folder.path()), folder)).0,
                ))
            }
            (BackendKind::Etcd, _) => Servers::Etcd(EtcdCluster::start(size)),
            (BackendKind::ZooKeeper, _) => Servers::ZooKeeper(ZooKeeperEnsemble::start(size)),
        };
        let addresses: Vec<SocketAddr> = match &servers {
            Servers::Redis(all) => {
                all.iter().take(if kind == BackendKind::Redis { 3 } else { size }).map(address).collect()
            }
            Servers::Postgres(server) => vec![server.addr(); size],
            Servers::Etcd(cluster) => cluster.addresses().collect(),
            Servers::ZooKeeper(ensemble) => ensemble.addresses().collect(),
        };
        let files = match &servers {
            Servers::Redis(all) if tls => {
                all.iter().map(|server| &*server.certificates().authority).collect()
            }
            Servers::Postgres(server) if tls => vec![server.authority()],
            _ => identity.iter().map(|(files, _)| &*files.authority).collect(),
        };
        let authorities = files.iter().flat_map(|file| std::fs::read(file).expect("a file")).collect();
        let members = addresses.into_iter().map(Proxy::to).collect();
        let deployment = Self { kind, topology, servers, members, primary, authorities, identity };
        deployment.resolve_after(Duration::ZERO);
        if (kind, size) == (BackendKind::Cluster, 1) {
            deployment.announce(&deployment.members[0]);
            let server = &deployment.redis()[0];
            let slots: Vec<u16> = (0..16_384).collect();
            redis::cmd("CLUSTER")
                .arg("ADDSLOTS")
                .arg(slots)
                .exec(&mut server.connection())
                .expect("free slots");
            wait_until(DEADLINE * 2, || {
                server.ask::<String>(&["CLUSTER", "INFO"]).contains("cluster_state:ok")
            });
        }
        deployment
    }

    /// Makes a one-server cluster announce the proxy's port and no host, so that clients keep using the host
    /// name in their URL.
    pub(crate) fn announce(&self, proxy: &Proxy) {
        for setting in ["cluster-announce-port", "cluster-announce-tls-port"] {
            self.redis()[0].ask::<()>(&["CONFIG", "SET", setting, &proxy.addr().port().to_string()]);
        }
    }

    pub(crate) fn redis(&self) -> &[RedisServer] {
        if let Servers::Redis(all) = &self.servers { all } else { &[] }
    }

    pub(crate) fn proxies(&self) -> impl Iterator<Item = &Proxy> {
        self.members.iter().chain(&self.primary)
    }

    /// Makes each host name resolve to its own member, after `delay`.
    pub(crate) fn resolve_after(&self, delay: Duration) {
        self.members.iter().for_each(|proxy| point_to(proxy, delay));
    }

    pub(crate) fn fail_lookups(&self) {
        self.members.iter().for_each(|proxy| resolver::fail(&host_name(proxy)));
    }

    pub(crate) fn url(&self) -> String {
        let tls = self.topology == Topology::Encrypted;
        // The certificates are valid for the IP address, and not for these host names.
        let host = |proxy: &Proxy| {
            if tls {
                proxy.addr().to_string()
            } else {
                format!("{}:{}", host_name(proxy), proxy.addr().port())
            }
        };
        let list = |prefix: &str| {
            self.members.iter().map(|proxy| format!("{prefix}{}", host(proxy))).collect::<Vec<_>>().join(",")
        };
        let (tls_suffix, hosts) = (if tls { "s" } else { "" }, list(""));
        match &self.servers {
            _ if self.primary.is_some() => format!("redis{tls_suffix}+sentinel://{hosts}/main"),
            _ if self.kind == BackendKind::Cluster => format!("redis{tls_suffix}+cluster://{hosts}"),
            Servers::Redis(_) => list(&format!("redis{tls_suffix}://")),
            Servers::Postgres(server) => {
                let url = PostgresServer::url_at(server.addr(), "postgres")
                    .replace(&server.addr().to_string(), &hosts);
                format!(
                    "{}?sslmode={}",
                    url.split('?').next().expect("a URL"),
                    if tls { "verify-full" } else { "disable" }
                )
            }
            Servers::Etcd(_) => list(&format!("http{tls_suffix}://")),
            Servers::ZooKeeper(_) => hosts,
        }
    }

    /// Kills a member, and waits until it serves again.
    pub(crate) fn restart(&self, member: usize) {
        match &self.servers {
            Servers::Redis(all) => all[member].restart(Restart::KeepData),
            Servers::Postgres(server) => server.crash_and_restart(),
            Servers::Etcd(cluster) => Members::restart(cluster, member),
            Servers::ZooKeeper(ensemble) => Members::restart(ensemble, member),
        }
    }
}

/// Makes the proxy's host name resolve to it. A [`Proxy::twin`] has the same name and another address.
pub(crate) fn point_to(proxy: &Proxy, delay: Duration) {
    resolver::point(&host_name(proxy), proxy.addr().ip(), delay);
}

fn host_name(proxy: &Proxy) -> String {
    format!("member-{}.test", proxy.addr().port())
}
