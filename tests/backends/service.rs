//! etcd, ZooKeeper or PostgreSQL, started for one test, and direct access to its queues.

use std::net::SocketAddr;
use std::time::Duration;

use redfence::lock::ReleaseReport;
use redfence::{DistributedLock, LockBuilder, LockGuard};

use crate::backends::support::{
    EtcdCluster, PgBouncer, PostgresServer, Proxy, Stopwatch, Traffic, ZooKeeperEnsemble, require_etcd,
    require_pgbouncer, require_postgres, require_zookeeper, wait_until,
};
pub(crate) use crate::live::setup::{NEVER, soon};

/// The resource of a test: every test has a service of its own. Nothing in it needs encoding.
pub(crate) const NAME: &str = "invoices";

/// The bound on everything that should happen at once. Generous: the machine may be busy.
pub(crate) const SOON: Duration = Duration::from_secs(20);

/// The default TTL. It exceeds [`SOON`], so expiry cannot stand in for a release.
pub(crate) const TTL: Duration = Duration::from_secs(60);

/// For a lease that must stay alive at first and expire later.
pub(crate) const SHORT_TTL: Duration = Duration::from_secs(4);

/// Runs `scenario` until it ends once within 4 s. The first poll comes after 5 s, so only a watch can do
/// that. A stall costs a repetition.
pub(crate) async fn by_a_watch(scenario: impl AsyncFn()) {
    let mut times = Vec::new();
    while times.last().is_none_or(|took| *took >= Duration::from_secs(4)) {
        assert!(times.len() < 10, "only polling found out: {times:?}");
        let watch = Stopwatch::start();
        scenario().await;
        times.push(watch.elapsed());
    }
}

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A figure worth seeing beside the verdict of a test.
pub(crate) fn measured(row: &str, kind: Kind, what: &str, figure: impl std::fmt::Debug) {
    eprintln!("measured {row}, {}: {what} {figure:?}", kind.name());
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Etcd,
    ZooKeeper,
    Postgres,
    /// PostgreSQL behind PgBouncer in transaction mode.
    PgBouncer,
}

impl Kind {
    pub(crate) const ALL: [Self; 4] = [Self::Etcd, Self::ZooKeeper, Self::Postgres, Self::PgBouncer];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::ZooKeeper => "zookeeper",
            Self::Postgres => "postgres",
            Self::PgBouncer => "pgbouncer",
        }
    }

    /// What a test on this service needs.
    pub(crate) fn requirement(self) -> fn() -> Result<(), String> {
        match self {
            Self::Etcd => || {
                built(cfg!(feature = "etcd"), "etcd")?;
                require_etcd()
            },
            Self::ZooKeeper => || {
                built(cfg!(feature = "zookeeper"), "zookeeper")?;
                require_zookeeper()
            },
            Self::Postgres => require_postgres,
            Self::PgBouncer => require_pgbouncer,
        }
    }

    /// A lock at these addresses; `host:port` each.
    pub(crate) fn builder(self, addresses: &[String]) -> LockBuilder {
        // Patient: a busy machine must not decide what a test says.
        let builder = DistributedLock::builder().ttl(TTL).node_timeout(SOON / 2);
        match self {
            Self::Etcd => builder.etcd(addresses.iter().map(|address| format!("http://{address}"))),
            Self::ZooKeeper => builder.zookeeper(addresses.join(",")),
            Self::Postgres | Self::PgBouncer => builder.postgres(postgres_url(addresses)),
        }
    }
}

fn built(is_in: bool, feature: &str) -> Result<(), String> {
    is_in.then_some(()).ok_or_else(|| format!("this build is without the cargo feature {feature}"))
}

/// A place in a queue, as the service tells.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Seen {
    pub(crate) owner: String,
    /// The lease, the path or the owner: what to remove it by.
    handle: String,
}

#[derive(Debug)]
pub(crate) enum Service {
    Etcd(EtcdCluster),
    ZooKeeper(ZooKeeperEnsemble),
    /// Always one member.
    Postgres(Box<PostgresServer>, Option<PgBouncer>),
}

impl Service {
    pub(crate) fn start(kind: Kind, members: usize) -> Self {
        match kind {
            Kind::Etcd => Self::Etcd(EtcdCluster::start(members)),
            Kind::ZooKeeper => Self::ZooKeeper(ZooKeeperEnsemble::start(members)),
            Kind::Postgres | Kind::PgBouncer => {
                let server = PostgresServer::start();
                let pooler =
                    (kind == Kind::PgBouncer).then(|| PgBouncer::start(server.addr(), "transaction", 4));
                Self::Postgres(Box::new(server), pooler)
            }
        }
    }

    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Etcd(_) => Kind::Etcd,
            Self::ZooKeeper(_) => Kind::ZooKeeper,
            Self::Postgres(_, None) => Kind::Postgres,
            Self::Postgres(_, Some(_)) => Kind::PgBouncer,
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
    pub(crate) fn impatient(&self, node_timeout: Duration) -> DistributedLock {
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

    pub(crate) fn leader(&self) -> usize {
        until_some(|| match self {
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

    /// What the only member has exchanged with its clients.
    pub(crate) fn traffic(&self) -> Traffic {
        until_some(|| match self {
            Self::Etcd(etcd) => etcd.traffic(0),
            Self::ZooKeeper(zookeeper) => zookeeper.traffic(0),
            Self::Postgres(..) => panic!("PostgreSQL does not count requests"),
        })
    }

    /// The places in a queue, the first first. `name` is a resource whose name needs no encoding.
    pub(crate) async fn places(&self, name: &str) -> Vec<Seen> {
        match self.kind() {
            Kind::Etcd => etcd_places(&self.addresses(), name).await,
            Kind::ZooKeeper => zookeeper_places(&self.addresses(), name).await,
            Kind::Postgres | Kind::PgBouncer => postgres_places(&self.addresses(), name).await,
        }
    }

    /// Removes a place, as an operator would: revokes its lease, deletes its znode or its row.
    pub(crate) async fn remove(&self, place: &Seen) {
        match self.kind() {
            Kind::Etcd => revoke(&self.addresses(), &place.handle).await,
            Kind::ZooKeeper => delete(&self.addresses(), &place.handle).await,
            Kind::Postgres | Kind::PgBouncer => {
                let statement = format!("DELETE FROM redfence_lock.entry WHERE owner = '{}'", place.handle);
                postgres(&self.addresses()).await.batch_execute(&statement).await.expect("deleted");
            }
        }
    }

    /// Waits until so many are in a queue. Fails after [`SOON`] without progress.
    pub(crate) async fn until_places(&self, name: &str, count: usize) {
        let (mut watch, mut closest) = (Stopwatch::start(), usize::MAX);
        loop {
            let places = self.places(name).await;
            if places.len() == count {
                return;
            }
            let (seen, some) = (places.len(), &places[..places.len().min(5)]);
            if seen.abs_diff(count) < closest {
                (watch, closest) = (Stopwatch::start(), seen.abs_diff(count));
            }
            assert!(watch.elapsed() < SOON, "{count} places expected, {seen} seen after {SOON:?}: {some:?}");
            // Listing a long queue is costly for the service.
            tokio::time::sleep(ms(20 + seen as u64 / 5)).await;
        }
    }
}

/// A member may miss a status request, and there is no leader during an election.
#[track_caller]
fn until_some<T>(ask: impl Fn() -> Option<T>) -> T {
    let mut answer = None;
    wait_until(SOON, || {
        answer = ask();
        answer.is_some()
    });
    answer.expect("waited for")
}

/// The service behind a proxy before its only member.
pub(crate) struct Proxied {
    pub(crate) service: Service,
    pub(crate) proxy: Proxy,
}

impl Proxied {
    pub(crate) fn start(kind: Kind) -> Self {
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

/// Acquires what should be free or become so.
pub(crate) async fn acquire(locks: &DistributedLock) -> LockGuard {
    locks.acquire_timeout(NAME, SOON).await.expect("the lock")
}

/// Opens the connection of a client whose node timeout is too short to count on one release request.
pub(crate) async fn warm_up(locks: &DistributedLock) {
    acquire(locks).await.release().await;
    assert!(locks.drain(SOON).await);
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
async fn etcd_places(addresses: &[String], name: &str) -> Vec<Seen> {
    use etcd_client::{GetOptions, SortOrder, SortTarget};
    let options = GetOptions::new().with_prefix().with_sort(SortTarget::Create, SortOrder::Ascend);
    let listed = etcd(addresses).await.get(format!("redfence/{name}/"), Some(options)).await.expect("a list");
    let seen = |key: &etcd_client::KeyValue| Seen {
        owner: key.value_str().expect("text").to_owned(),
        handle: key.lease().to_string(),
    };
    listed.kvs().iter().map(seen).collect()
}

#[cfg(feature = "etcd")]
async fn revoke(addresses: &[String], handle: &str) {
    let lease = handle.parse().expect("a lease");
    etcd(addresses).await.lease_revoke(lease).await.expect("revoked");
}

#[cfg(not(feature = "etcd"))]
async fn etcd_places(_: &[String], _: &str) -> Vec<Seen> {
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
async fn zookeeper_places(addresses: &[String], name: &str) -> Vec<Seen> {
    let client = zookeeper(addresses).await;
    let folder = format!("/redfence/{name}");
    // What another server has confirmed may not have arrived at this one.
    let _ = client.sync(&folder).await;
    let mut names = match client.list_children(&folder).await {
        Err(zookeeper_client::Error::NoNode) => Vec::new(),
        names => names.expect("a list"),
    };
    let number = |name: &String| name.split_once('-').expect("a sequence number").1.to_owned();
    names.sort_by_key(number);
    let seen = |name: String| Seen {
        owner: name.split_once('-').expect("an owner").0.to_owned(),
        handle: format!("{folder}/{name}"),
    };
    names.into_iter().map(seen).collect()
}

#[cfg(feature = "zookeeper")]
async fn delete(addresses: &[String], handle: &str) {
    zookeeper(addresses).await.delete(handle, None).await.expect("deleted");
}

#[cfg(not(feature = "zookeeper"))]
async fn zookeeper_places(_: &[String], _: &str) -> Vec<Seen> {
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

async fn postgres_places(addresses: &[String], name: &str) -> Vec<Seen> {
    use tokio_postgres::{error::SqlState, types::Type};
    let live = "SELECT owner FROM redfence_lock.entry WHERE name = $1 AND expires > now() ORDER BY token";
    match postgres(addresses).await.query_typed(live, &[(&name, Type::TEXT)]).await {
        Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => Vec::new(),
        rows => {
            rows.expect("a list").iter().map(|row| Seen { owner: row.get(0), handle: row.get(0) }).collect()
        }
    }
}

/// Lists cases, each a function of the kind, once for each given kind: `on![Etcd, Postgres => one, two]`.
macro_rules! on {
    ($($kind:ident),+ => $($case:ident),+ $(,)?) => {{
        use $crate::backends::service::Kind;
        use $crate::backends::support::{Live, test_name};
        [$(Kind::$kind),+]
            .into_iter()
            .flat_map(|kind| {
                [$({
                    let name = format!("{}::{}", kind.name(), test_name(module_path!(), stringify!($case)));
                    Live::multi_thread(&name, move || $case(kind)).needing(kind.requirement())
                }),+]
            })
            .collect::<Vec<Live>>()
    }};
}
pub(crate) use on;

/// On the services that have members: etcd and ZooKeeper.
macro_rules! on_both {
    ($($case:ident),+ $(,)?) => { $crate::backends::service::on![Etcd, ZooKeeper => $($case),+] };
}
pub(crate) use on_both;

/// On each back end with a queue.
macro_rules! on_each {
    ($($case:ident),+ $(,)?) => { $crate::backends::service::on![Etcd, ZooKeeper, Postgres => $($case),+] };
}
pub(crate) use on_each;
