//! The servers of one column of the table, each behind a proxy that has a host name.

use std::net::SocketAddr;
use std::time::Duration;

use redfence_testing::{
    Certificates, EtcdCluster, Members, Options, PostgresServer, Proxy, RedisCluster, RedisServer, Restart,
    ZooKeeperEnsemble, wait_until,
};
use tempfile::TempDir;

use super::resolver;

/// The bound on everything that should happen soon. The machine may be busy.
pub(crate) const SOON: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Redis,
    Sentinel,
    Cluster,
    Postgres,
    Etcd,
    ZooKeeper,
    RedisStore,
    PostgresStore,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    Smallest,
    Encrypted,
    /// Three nodes, Sentinels, members or hosts. Those of the Redis store are Sentinels.
    ThreeMembers,
}

enum Servers {
    /// The members come first.
    Redis(Vec<RedisServer>),
    Postgres(PostgresServer),
    Etcd(EtcdCluster),
    ZooKeeper(ZooKeeperEnsemble),
}

pub(crate) struct Deployment {
    pub(crate) kind: Kind,
    shape: Shape,
    servers: Servers,
    /// Those in the URL.
    pub(crate) members: Vec<Proxy>,
    /// The primary that Sentinels report.
    primary: Option<Proxy>,
    pub(crate) authorities: Vec<u8>,
    pub(crate) identity: Option<(Certificates, TempDir)>,
}

impl Deployment {
    pub(crate) fn start(kind: Kind, shape: Shape) -> Self {
        let (tls, size) = (shape == Shape::Encrypted, if shape == Shape::ThreeMembers { 3 } else { 1 });
        let options = || if tls { Options::new().tls() } else { Options::new() };
        let address = |server: &RedisServer| match tls {
            true => server.tls_url().trim_start_matches("rediss://").parse().expect("an address"),
            false => server.addr(),
        };
        let (mut primary, mut identity) = (None, None);
        let servers = match (kind, size) {
            (Kind::Redis, _) => Servers::Redis((0..3).map(|_| options().start()).collect()),
            (Kind::RedisStore, 1) => Servers::Redis(vec![options().start()]),
            (Kind::Sentinel | Kind::RedisStore, _) => {
                let server = options().start();
                let sentinel =
                    options().sentinel("main", primary.insert(Proxy::to(address(&server))).addr(), 2);
                let sentinel = sentinel.config("sentinel down-after-milliseconds main", "600000");
                Servers::Redis((0..size).map(|_| sentinel.clone().start()).chain([server]).collect())
            }
            (Kind::Cluster, 1) => Servers::Redis(vec![
                options().cluster().config("tls-cluster", if tls { "yes" } else { "no" }).start(),
            ]),
            (Kind::Cluster, _) => {
                // The shard with the locks stays available while the others are away.
                let mut servers =
                    RedisCluster::start(&options().config("cluster-require-full-coverage", "no")).servers;
                servers.rotate_left(1);
                Servers::Redis(servers)
            }
            (Kind::Postgres | Kind::PostgresStore, _) if tls => {
                Servers::Postgres(PostgresServer::start_with_tls())
            }
            (Kind::Postgres | Kind::PostgresStore, _) => Servers::Postgres(PostgresServer::start()),
            (Kind::Etcd, _) if tls => {
                let folder = tempfile::tempdir().expect("a folder");
                Servers::Etcd(EtcdCluster::encrypted(
                    &identity.insert((Certificates::create(folder.path()), folder)).0,
                ))
            }
            (Kind::Etcd, _) => Servers::Etcd(EtcdCluster::start(size)),
            (Kind::ZooKeeper, _) => Servers::ZooKeeper(ZooKeeperEnsemble::start(size)),
        };
        let addresses: Vec<SocketAddr> = match &servers {
            Servers::Redis(all) => {
                all.iter().take(if kind == Kind::Redis { 3 } else { size }).map(address).collect()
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
        let deployment = Self { kind, shape, servers, members, primary, authorities, identity };
        deployment.resolve_after(Duration::ZERO);
        if (kind, size) == (Kind::Cluster, 1) {
            deployment.announce(&deployment.members[0]);
            let server = &deployment.redis()[0];
            let slots: Vec<u16> = (0..16_384).collect();
            redis::cmd("CLUSTER")
                .arg("ADDSLOTS")
                .arg(slots)
                .exec(&mut server.connection())
                .expect("free slots");
            wait_until(SOON, || server.ask::<String>(&["CLUSTER", "INFO"]).contains("cluster_state:ok"));
        }
        deployment
    }

    /// A cluster of one server reports this port and no host, so that clients keep the name in their URL.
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

    /// Points every name to its own member.
    pub(crate) fn resolve_after(&self, delay: Duration) {
        self.members.iter().for_each(|proxy| point_to(proxy, delay));
    }

    pub(crate) fn fail_lookups(&self) {
        self.members.iter().for_each(|proxy| resolver::fail(&name(proxy)));
    }

    pub(crate) fn url(&self) -> String {
        let tls = self.shape == Shape::Encrypted;
        // The certificates are for the address.
        let host = |proxy: &Proxy| {
            if tls { proxy.addr().to_string() } else { format!("{}:{}", name(proxy), proxy.addr().port()) }
        };
        let list = |prefix: &str| {
            self.members.iter().map(|proxy| format!("{prefix}{}", host(proxy))).collect::<Vec<_>>().join(",")
        };
        let (s, hosts) = (if tls { "s" } else { "" }, list(""));
        match &self.servers {
            _ if self.primary.is_some() => format!("redis{s}+sentinel://{hosts}/main"),
            _ if self.kind == Kind::Cluster => format!("redis{s}+cluster://{hosts}"),
            Servers::Redis(_) => list(&format!("redis{s}://")),
            Servers::Postgres(server) => {
                let url = PostgresServer::url_at(server.addr(), "postgres")
                    .replace(&server.addr().to_string(), &hosts);
                format!(
                    "{}?sslmode={}",
                    url.split('?').next().expect("a URL"),
                    if tls { "verify-full" } else { "disable" }
                )
            }
            Servers::Etcd(_) => list(&format!("http{s}://")),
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

/// Points the name that a proxy shares with its twin to it.
pub(crate) fn point_to(proxy: &Proxy, delay: Duration) {
    resolver::point(&name(proxy), proxy.addr().ip(), delay);
}

fn name(proxy: &Proxy) -> String {
    format!("member-{}.test", proxy.addr().port())
}
