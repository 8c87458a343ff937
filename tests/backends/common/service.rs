//! etcd, ZooKeeper or PostgreSQL, started for one test, and direct access to its queues.

use std::net::SocketAddr;
use std::time::Duration;

use redfence::lock::ReleaseReport;
use redfence::{DistributedLock, LockBuilder, LockGuard};

use crate::backends::support::{
    Deadline, EtcdCluster, PgBouncer, PostgresServer, Proxy, SHORT_DEADLINE, Stopwatch, Traffic, Variant,
    ZooKeeperEnsemble, require_etcd, require_feature, require_pgbouncer, require_postgres, require_zookeeper,
    wait_until,
};
pub(crate) use crate::live::setup::{FOREVER, within_deadline};

/// The lock name. Tests can share it, because each has its own service. It needs no percent-encoding.
pub(crate) const NAME: &str = "invoices";

/// The default TTL. It exceeds [`SHORT_DEADLINE`], so an expiry cannot be mistaken for a release.
pub(crate) const TTL: Duration = Duration::from_secs(60);

/// For a lease that must stay alive at first and expire later.
pub(crate) const SHORT_TTL: Duration = Duration::from_secs(4);

/// Checks that a watch, and not polling, detects a change. `scenario` must end within 4 s, because the first
/// poll comes after 5 s. It gets ten tries, in case the machine stalls.
pub(crate) async fn assert_detected_by_watch(scenario: impl AsyncFn()) {
    let mut times = Vec::new();
    while times.last().is_none_or(|elapsed| *elapsed >= Duration::from_secs(4)) {
        assert!(times.len() < 10, "only polling found out: {times:?}");
        let stopwatch = Stopwatch::start();
        scenario().await;
        times.push(stopwatch.elapsed());
    }
}

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Prints a measurement for information.
pub(crate) fn print_measurement(test: &str, kind: ServiceKind, label: &str, value: impl std::fmt::Debug) {
    eprintln!("measured {test}, {}: {label} {value:?}", kind.name());
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ServiceKind {
    Etcd,
    ZooKeeper,
    Postgres,
    /// PostgreSQL behind PgBouncer in transaction mode.
    PgBouncer,
}

impl ServiceKind {
    pub(crate) const ALL: [Self; 4] = [Self::Etcd, Self::ZooKeeper, Self::Postgres, Self::PgBouncer];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::ZooKeeper => "zookeeper",
            Self::Postgres => "postgres",
            Self::PgBouncer => "pgbouncer",
        }
    }

    /// A builder for the service at these `host:port` addresses.
    pub(crate) fn builder(self, addresses: &[String]) -> LockBuilder {
        // A long node timeout, so that a busy machine does not fail the test.
        let builder = DistributedLock::builder().ttl(TTL).node_timeout(SHORT_DEADLINE / 2);
        match self {
            Self::Etcd => builder.etcd(addresses.iter().map(|address| format!("http://{address}"))),
            Self::ZooKeeper => builder.zookeeper(addresses.join(",")),
            Self::Postgres | Self::PgBouncer => builder.postgres(postgres_url(addresses)),
        }
    }
}

impl Variant for ServiceKind {
    fn test_name(self, module: &str, function: &str) -> String {
        let module = module.trim_start_matches("backends::");
        format!("backends::{}::{module}::{function}", self.name())
    }

    fn require(self) -> Result<(), String> {
        match self {
            Self::Etcd => require_feature("etcd", cfg!(feature = "etcd")).and_then(|()| require_etcd()),
            Self::ZooKeeper => {
                require_feature("zookeeper", cfg!(feature = "zookeeper")).and_then(|()| require_zookeeper())
            }
            Self::Postgres => require_postgres(),
            Self::PgBouncer => require_pgbouncer(),
        }
    }
}

/// A queue entry, as read directly from the service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct QueueEntry {
    pub(crate) owner: String,
    /// Identifies the entry for removal: an etcd lease ID, a znode's path, or a row's owner.
    id: String,
}

#[derive(Debug)]
pub(crate) enum Service {
    Etcd(EtcdCluster),
    ZooKeeper(ZooKeeperEnsemble),
    /// A single server, optionally behind a pooler.
    Postgres(Box<PostgresServer>, Option<PgBouncer>),
}

impl Service {
    pub(crate) fn start(kind: ServiceKind, members: usize) -> Self {
        match kind {
            ServiceKind::Etcd => Self::Etcd(EtcdCluster::start(members)),
            ServiceKind::ZooKeeper => Self::ZooKeeper(ZooKeeperEnsemble::start(members)),
            ServiceKind::Postgres | ServiceKind::PgBouncer => {
                let server = PostgresServer::start();
                let pooler = (kind == ServiceKind::PgBouncer)
                    .then(|| PgBouncer::start(server.addr(), "transaction", 4));
                Self::Postgres(Box::new(server), pooler)
            }
        }
    }

    pub(crate) fn kind(&self) -> ServiceKind {
        match self {
            Self::Etcd(_) => ServiceKind::Etcd,
            Self::ZooKeeper(_) => ServiceKind::ZooKeeper,
            Self::Postgres(_, None) => ServiceKind::Postgres,
            Self::Postgres(_, Some(_)) => ServiceKind::PgBouncer,
        }
    }

    /// `host:port` of each member.
    pub(crate) fn addresses(&self) -> Vec<String> {
        match self {
            Self::Etcd(etcd) => etcd.urls().iter().map(|url| url.replace("http://", "")).collect(),
            Self::ZooKeeper(zookeeper) => zookeeper.connect_string().split(',').map(str::to_owned).collect(),
            Self::Postgres(server, pooler) => {
                vec![pooler.as_ref().map_or(server.addr(), PgBouncer::addr).to_string()]
            }
        }
    }

    pub(crate) fn builder(&self) -> LockBuilder {
        self.kind().builder(&self.addresses())
    }

    pub(crate) fn locks(&self) -> DistributedLock {
        self.builder().build().expect("a lock")
    }

    /// A client for tests that wait for its requests to time out.
    pub(crate) fn client_with_node_timeout(&self, node_timeout: Duration) -> DistributedLock {
        self.builder().ttl(ms(3_000)).node_timeout(node_timeout).build().expect("a lock")
    }

    pub(crate) fn freeze_all(&self) {
        (0..self.len()).for_each(|member| match self {
            Self::Etcd(etcd) => etcd.stop(member),
            Self::ZooKeeper(zookeeper) => zookeeper.stop(member),
            Self::Postgres(server, _) => server.freeze(),
        });
    }

    pub(crate) fn thaw_all(&self) {
        (0..self.len()).for_each(|member| match self {
            Self::Etcd(etcd) => etcd.cont(member),
            Self::ZooKeeper(zookeeper) => zookeeper.cont(member),
            Self::Postgres(server, _) => server.thaw(),
        });
    }

    pub(crate) fn freeze(&self, member: usize) {
        match self {
            Self::Etcd(etcd) => etcd.stop(member),
            Self::ZooKeeper(zookeeper) => zookeeper.stop(member),
            Self::Postgres(server, _) => server.freeze(),
        }
    }

    pub(crate) fn kill(&self, member: usize) {
        match self {
            Self::Etcd(etcd) => etcd.kill(member),
            Self::ZooKeeper(zookeeper) => zookeeper.kill(member),
            Self::Postgres(server, _) => server.stop(),
        }
    }

    pub(crate) fn restart(&self, member: usize) {
        match self {
            Self::Etcd(etcd) => etcd.restart(member),
            Self::ZooKeeper(zookeeper) => zookeeper.restart(member),
            Self::Postgres(server, _) => server.crash_and_restart(),
        }
    }

    /// Waits for a leader. There is none during an election, and a member may miss a status request.
    pub(crate) fn leader(&self) -> usize {
        wait_until(SHORT_DEADLINE, || match self {
            Self::Etcd(etcd) => etcd.leader(),
            Self::ZooKeeper(zookeeper) => zookeeper.leader(),
            Self::Postgres(..) => Some(0),
        })
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Etcd(etcd) => etcd.len(),
            Self::ZooKeeper(zookeeper) => zookeeper.len(),
            Self::Postgres(..) => 1,
        }
    }

    /// The client traffic of a service with one member.
    pub(crate) fn traffic(&self) -> Traffic {
        wait_until(SHORT_DEADLINE, || match self {
            Self::Etcd(etcd) => etcd.traffic(0),
            Self::ZooKeeper(zookeeper) => zookeeper.traffic(0),
            Self::Postgres(..) => panic!("PostgreSQL does not count requests"),
        })
    }

    /// The entries of a lock's queue, in order. `name` must already be percent-encoded.
    pub(crate) async fn entries(&self, name: &str) -> Vec<QueueEntry> {
        match self.kind() {
            ServiceKind::Etcd => etcd_entries(&self.addresses(), name).await,
            ServiceKind::ZooKeeper => zookeeper_entries(&self.addresses(), name).await,
            ServiceKind::Postgres | ServiceKind::PgBouncer => postgres_entries(&self.addresses(), name).await,
        }
    }

    /// Removes an entry as an operator would: revokes its lease, or deletes its znode or row.
    pub(crate) async fn remove(&self, entry: &QueueEntry) {
        match self.kind() {
            ServiceKind::Etcd => revoke(&self.addresses(), &entry.id).await,
            ServiceKind::ZooKeeper => delete(&self.addresses(), &entry.id).await,
            ServiceKind::Postgres | ServiceKind::PgBouncer => {
                let statement = format!("DELETE FROM redfence_lock.entry WHERE owner = '{}'", entry.id);
                postgres(&self.addresses()).await.batch_execute(&statement).await.expect("deleted");
            }
        }
    }

    /// Waits until a queue has `count` entries. Fails after [`SHORT_DEADLINE`] without progress.
    pub(crate) async fn wait_for_entries(&self, name: &str, count: usize) {
        let (mut deadline, mut min_distance) = (Deadline::after(SHORT_DEADLINE), usize::MAX);
        loop {
            let entries = self.entries(name).await;
            if entries.len() == count {
                return;
            }
            let (length, head) = (entries.len(), &entries[..entries.len().min(5)]);
            if length.abs_diff(count) < min_distance {
                (deadline, min_distance) = (Deadline::after(SHORT_DEADLINE), length.abs_diff(count));
            }
            deadline.check(format_args!("{length} entries instead of {count}: {head:?}"));
            // Listing a long queue is costly for the service.
            tokio::time::sleep(ms(20 + length as u64 / 5)).await;
        }
    }
}

/// A service with one member, behind a proxy.
pub(crate) struct ProxiedService {
    pub(crate) service: Service,
    pub(crate) proxy: Proxy,
}

impl ProxiedService {
    pub(crate) fn start(kind: ServiceKind) -> Self {
        let service = Service::start(kind, 1);
        let target: SocketAddr = service.addresses()[0].parse().expect("an address");
        Self { service, proxy: Proxy::to(target) }
    }

    pub(crate) fn builder(&self) -> LockBuilder {
        self.service.kind().builder(&[self.proxy.addr().to_string()]).node_timeout(ms(500))
    }

    pub(crate) fn locks(&self) -> DistributedLock {
        self.builder().build().expect("a lock")
    }
}

/// Acquires [`NAME`], which must be free or about to become free.
pub(crate) async fn acquire(locks: &DistributedLock) -> LockGuard {
    locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock")
}

/// Connects a client. The release may outlast a short node timeout, so its outcome is not checked.
pub(crate) async fn warm_up(locks: &DistributedLock) {
    acquire(locks).await.release().await;
    assert!(locks.drain(SHORT_DEADLINE).await);
}

pub(crate) async fn release(guard: LockGuard) {
    let ReleaseReport { outcome, .. } = guard.release().await;
    assert_eq!(outcome, redfence::lock::ReleaseOutcome::Released);
}

pub(crate) fn token(guard: &LockGuard) -> u64 {
    guard.token().expect("a token").get()
}

#[cfg(feature = "etcd")]
async fn etcd(addresses: &[String]) -> etcd_client::Client {
    etcd_client::Client::connect(addresses, None).await.expect("a client")
}

#[cfg(feature = "etcd")]
async fn etcd_entries(addresses: &[String], name: &str) -> Vec<QueueEntry> {
    use etcd_client::{GetOptions, SortOrder, SortTarget};
    let options = GetOptions::new().with_prefix().with_sort(SortTarget::Create, SortOrder::Ascend);
    let listed = etcd(addresses).await.get(format!("redfence/{name}/"), Some(options)).await.expect("a list");
    let to_entry = |key: &etcd_client::KeyValue| QueueEntry {
        owner: key.value_str().expect("text").to_owned(),
        id: key.lease().to_string(),
    };
    listed.kvs().iter().map(to_entry).collect()
}

#[cfg(feature = "etcd")]
async fn revoke(addresses: &[String], id: &str) {
    let lease = id.parse().expect("a lease");
    etcd(addresses).await.lease_revoke(lease).await.expect("revoked");
}

#[cfg(not(feature = "etcd"))]
async fn etcd_entries(_: &[String], _: &str) -> Vec<QueueEntry> {
    unreachable!("such tests are ignored")
}

#[cfg(not(feature = "etcd"))]
async fn revoke(_: &[String], _: &str) {
    unreachable!("such tests are ignored")
}

#[cfg(feature = "zookeeper")]
async fn zookeeper(addresses: &[String]) -> zookeeper_client::Client {
    zookeeper_client::Client::connector()
        .with_session_timeout(TTL)
        .connect(&addresses.join(","))
        .await
        .expect("a client")
}

#[cfg(feature = "zookeeper")]
async fn zookeeper_entries(addresses: &[String], name: &str) -> Vec<QueueEntry> {
    let client = zookeeper(addresses).await;
    let folder = format!("/redfence/{name}");
    // This server may lag behind the one that confirmed the latest write.
    let _ = client.sync(&folder).await;
    let mut names = match client.list_children(&folder).await {
        Err(zookeeper_client::Error::NoNode) => Vec::new(),
        names => names.expect("a list"),
    };
    let sequence = |name: &String| name.split_once('-').expect("a sequence number").1.to_owned();
    names.sort_by_key(sequence);
    let to_entry = |name: String| QueueEntry {
        owner: name.split_once('-').expect("an owner").0.to_owned(),
        id: format!("{folder}/{name}"),
    };
    names.into_iter().map(to_entry).collect()
}

#[cfg(feature = "zookeeper")]
async fn delete(addresses: &[String], id: &str) {
    zookeeper(addresses).await.delete(id, None).await.expect("deleted");
}

#[cfg(not(feature = "zookeeper"))]
async fn zookeeper_entries(_: &[String], _: &str) -> Vec<QueueEntry> {
    unreachable!("such tests are ignored")
}

#[cfg(not(feature = "zookeeper"))]
async fn delete(_: &[String], _: &str) {
    unreachable!("such tests are ignored")
}

fn postgres_url(addresses: &[String]) -> String {
    PostgresServer::url_at(addresses[0].parse().expect("an address"), "postgres")
}

async fn postgres(addresses: &[String]) -> tokio_postgres::Client {
    let connected = tokio_postgres::connect(&postgres_url(addresses), tokio_postgres::NoTls).await;
    let (client, connection) = connected.expect("a client");
    tokio::spawn(connection);
    client
}

async fn postgres_entries(addresses: &[String], name: &str) -> Vec<QueueEntry> {
    use tokio_postgres::{error::SqlState, types::Type};
    let live_entries =
        "SELECT owner FROM redfence_lock.entry WHERE name = $1 AND expires > now() ORDER BY token";
    match postgres(addresses).await.query_typed(live_entries, &[(&name, Type::TEXT)]).await {
        Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => Vec::new(),
        rows => {
            rows.expect("a list").iter().map(|row| QueueEntry { owner: row.get(0), id: row.get(0) }).collect()
        }
    }
}
