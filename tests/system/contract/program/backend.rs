//! A lock service and a store behind proxies, and their faults.

use std::time::Duration;

use redfence_testing::{
    Cluster, EtcdCluster, Options, PostgresServer, Proxy, RedisCluster, RedisServer, Restart, SentinelGroup,
    ZooKeeperEnsemble, require_etcd, require_postgres, require_redis, require_zookeeper,
};
use serde_json::json;

use crate::request::Request;
use crate::store_server::{self, StoreServer};

/// Checks that the servers of this back end are installed, and that this build has their client.
pub(crate) fn require(kind: &str) -> Result<(), String> {
    match kind {
        "postgres" | "durable-postgres" => require_postgres(),
        "etcd" if !cfg!(feature = "etcd") => {
            Err("built without the Cargo feature etcd, which needs protoc".into())
        }
        "zookeeper" if !cfg!(feature = "zookeeper") => {
            Err("built without the Cargo feature zookeeper".into())
        }
        "etcd" => require_etcd().and(require_redis()),
        "zookeeper" => require_zookeeper().and(require_redis()),
        _ => require_redis(),
    }
}

pub(crate) fn serve(kind: &str) {
    match kind {
        "redis" => {
            let nodes = Cluster::start(3);
            let proxies: Vec<_> = nodes.iter().map(Proxy::unwatched).collect();
            let locks = proxies.iter().map(Proxy::url).collect::<Vec<_>>().join(",");
            serve_with_redis_store(&locks, proxies, |node| nodes[node].restart(Restart::Empty));
        }
        "sentinel" => {
            let group = SentinelGroup::start(1, 3);
            serve_without_proxies(&group.url(), &group.servers);
        }
        "cluster" => {
            let cluster = RedisCluster::start(&Options::new());
            serve_without_proxies(&cluster.url(), &cluster.servers);
        }
        "postgres" | "durable-postgres" => {
            let database =
                if kind == "postgres" { PostgresServer::start() } else { PostgresServer::durable() };
            let proxy = Proxy::to(database.addr());
            let url = PostgresServer::url_at(proxy.addr(), "postgres");
            let restart = |_, store: &StoreServer| store.restart();
            serve_with_proxies(&url, &url, StoreServer::Postgres(database.into()), &[proxy], restart);
        }
        "etcd" => {
            let cluster = EtcdCluster::start(1);
            let proxies: Vec<_> = cluster.addresses().map(Proxy::to).collect();
            serve_with_redis_store(&format!("etcd://{}", proxies[0].addr()), proxies, |node| {
                cluster.restart(node)
            });
        }
        "zookeeper" => {
            let ensemble = ZooKeeperEnsemble::start(1);
            let proxies: Vec<_> = ensemble.addresses().map(Proxy::to).collect();
            let locks = format!("zookeeper://{}", proxies[0].addr());
            serve_with_redis_store(&locks, proxies, |node| ensemble.restart(node));
        }
        _ => panic!("unknown back end {kind}"),
    }
}

/// Serves requests for one Redis server. Each setting is a line of its configuration.
pub(crate) fn serve_one_redis(settings: &[&str]) {
    let server = settings.iter().copied().fold(Options::new(), configure).start();
    let mut replicas = Vec::new();
    for request in Request::all() {
        match request.text("op") {
            "connect" => {}
            "cut" => server.kill(),
            "replicate" => replicas.push(server.replica(&Options::new())),
            "pid" => {
                request.reply(server.pid());
                continue;
            }
            op => panic!("unknown operation {op}"),
        }
        request.reply(json!([server.url(), server.url()]));
    }
}

fn configure(options: Options, line: &str) -> Options {
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["sentinel", "monitor", group, host, port, quorum] => {
            let primary = format!("{host}:{port}").parse().expect("an address");
            options.sentinel(group, primary, quorum.parse().expect("a quorum"))
        }
        [name, value] => options.config(name, value),
        _ => panic!("unknown setting {line}"),
    }
}

/// Serves requests for one deployment that holds both the locks and the store. It has no proxies, because
/// clients discover the servers' real addresses.
fn serve_without_proxies(url: &str, servers: &[RedisServer]) {
    for request in Request::all() {
        match request.text("op") {
            "connect" => {}
            "cut" => servers.iter().for_each(RedisServer::kill),
            op => panic!("unknown operation {op}"),
        }
        request.reply(json!([url, url]));
    }
}

fn serve_with_redis_store(locks: &str, mut proxies: Vec<Proxy>, restart: impl Fn(usize)) {
    let server = store_server::durable_redis();
    let proxy = Proxy::unwatched(&server);
    let store = proxy.url();
    proxies.push(proxy);
    serve_with_proxies(locks, &store, StoreServer::Redis(server.into()), &proxies, |node, _| restart(node));
}

/// The last proxy is that of the store.
fn serve_with_proxies(
    locks: &str,
    store: &str,
    mut server: StoreServer,
    proxies: &[Proxy],
    restart: impl Fn(usize, &StoreServer),
) {
    let store_proxy = proxies.last().expect("a proxy");
    for request in Request::all() {
        match request.text("op") {
            "connect" => proxies.iter().for_each(Proxy::pass),
            "cut" => proxies.iter().for_each(Proxy::cut),
            "black-hole" => proxies.iter().for_each(Proxy::black_hole),
            "delay" => {
                let delay = Duration::from_millis(request.number("ms"));
                proxies.iter().for_each(|proxy| proxy.delay(Duration::ZERO, delay));
            }
            "cut-node" => proxies[request.number("node") as usize].cut(),
            "cut-store" => store_proxy.cut(),
            "drop-store-replies" => store_proxy.drop_replies(),
            "direct-store" => {
                request.reply(server.url());
                continue;
            }
            "abandon" => proxies.iter().for_each(Proxy::abandon),
            "reset" => proxies.iter().for_each(Proxy::reset),
            "restart" => restart(request.number("node") as usize, &server),
            "restart-store" => server.restart(),
            "fail-over-store" => server.fail_over(store_proxy),
            op => panic!("unknown operation {op}"),
        }
        request.reply(json!([locks, store]));
    }
}
