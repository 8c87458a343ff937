//! A lock service and a store behind proxies, and their faults.

use redfence_testing::{
    Cluster, EtcdCluster, Options, PostgresServer, Proxy, RedisCluster, RedisServer, Restart, SentinelGroup,
    ZooKeeperEnsemble, require_etcd, require_postgres, require_redis, require_zookeeper,
};
use serde_json::json;

use crate::request::Request;

/// Checks that the servers of this back end are installed.
pub(crate) fn require(kind: &str) -> Result<(), String> {
    match kind {
        "postgres" => require_postgres(),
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
        "one-redis" => {
            let server = RedisServer::start();
            serve_without_proxies(&server.url(), std::slice::from_ref(&server));
        }
        "sentinel" => {
            let group = SentinelGroup::start(1, 3);
            serve_without_proxies(&group.url(), &group.servers);
        }
        "cluster" => {
            let cluster = RedisCluster::start(&Options::new());
            serve_without_proxies(&cluster.url(), &cluster.servers);
        }
        "postgres" => {
            let database = PostgresServer::start();
            let proxy = Proxy::to(database.addr());
            let url = PostgresServer::url_at(proxy.addr(), "postgres");
            serve_with_proxies(&url, &url, &[proxy], |_| database.crash_and_restart());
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
    let server = RedisServer::start();
    let proxy = Proxy::unwatched(&server);
    let store = proxy.url();
    proxies.push(proxy);
    serve_with_proxies(locks, &store, &proxies, restart);
}

fn serve_with_proxies(locks: &str, store: &str, proxies: &[Proxy], restart: impl Fn(usize)) {
    for request in Request::all() {
        match request.text("op") {
            "connect" => proxies.iter().for_each(Proxy::pass),
            "cut" => proxies.iter().for_each(Proxy::cut),
            "reset" => proxies.iter().for_each(Proxy::reset),
            "restart" => restart(request.number("node") as usize),
            op => panic!("unknown operation {op}"),
        }
        request.reply(json!([locks, store]));
    }
}
