//! A leader stays visible, and its observers share a poll.

use std::io::Write;
use std::net::TcpStream;

use serde_json::{Value, json};

use super::Daemon;
use crate::support::{
    EtcdCluster, PostgresServer, RedisServer, SHORT_DEADLINE, live, require_postgres, wait_until,
};
use crate::{command, require_etcd_backend};

fn serve(options: &[&str]) -> Daemon {
    Daemon::start_as(command(&["serve"]), options)
}

fn campaign(server: &Daemon) -> Value {
    let request =
        json!({ "resource": "r", "mode": "leader", "value": "a:1", "ttl_ms": 300_000, "wait_ms": 60_000 });
    server.post("/v1/leases", &request).expect(201).json()
}

#[track_caller]
fn assert_leads(server: &Daemon, term: &Value) {
    let leader = server.get("/v1/leaders/r").expect(200).json()["leader"].take();
    assert!(leader["token"] == term["token"] && leader["value"] == "a:1", "{leader}");
}

#[live]
fn any_server_restores_the_value_of_a_leader() {
    let nodes = [(); 3].map(|()| RedisServer::start());
    let urls = nodes.each_ref().map(RedisServer::url).join(",");
    let (granting, other) = (serve(&["--nodes", &urls]), serve(&["--nodes", &urls]));
    let term = campaign(&granting);
    let labels = |node: &RedisServer| node.ask::<Vec<String>>(&["KEYS", "*label:*"]);
    let renew = |server: &Daemon| {
        wait_until(SHORT_DEADLINE, || {
            server.heartbeat(term["lease_id"].as_str().expect("an id")).expect(200);
            nodes.iter().all(|node| !labels(node).is_empty())
        });
    };
    renew(&granting);
    drop(granting);
    let lose = |node: &RedisServer| node.ask::<()>(&["DEL", &labels(node)[0]]);
    for losing in [&nodes[..2], &nodes[1..]] {
        losing.iter().for_each(lose);
        renew(&other);
        assert_leads(&other, &term);
    }
}

#[live(needs = require_postgres)]
fn no_leader_is_elected_without_its_value() {
    let database = PostgresServer::start();
    let server =
        serve(&["--backend", &PostgresServer::url_at(database.addr(), "postgres"), "--store", "in-process"]);
    server.lease("creates the schema", 300_000);
    // The first write of the value is lost.
    database.sql(
        "CREATE SEQUENCE public.writes; GRANT ALL ON public.writes TO PUBLIC;
         CREATE FUNCTION public.lose() RETURNS trigger LANGUAGE plpgsql AS
           $$ BEGIN IF nextval('public.writes') = 1 THEN RETURN NULL; END IF; RETURN NEW; END $$;
         CREATE TRIGGER lose BEFORE UPDATE OF label ON redfence_lock.entry FOR EACH ROW
           WHEN (NEW.label NOT LIKE '%anybody') EXECUTE FUNCTION public.lose()",
    );
    assert_leads(&server, &campaign(&server));
    assert_eq!(database.sql("SELECT last_value > 1 FROM public.writes").trim(), "t");
}

#[live(needs = require_etcd_backend)]
fn a_leader_on_etcd_is_visible_from_its_grant() {
    let cluster = EtcdCluster::start(1);
    let server = serve(&["--backend", &cluster.urls()[0].replace("http:", "etcd:")]);
    assert_leads(&server, &campaign(&server));
}

/// Compares the reads of 30 observers with those of a single one on another server.
#[live]
fn observers_share_a_poll() {
    let reads = |node: &RedisServer| {
        let stats = node.ask::<String>(&["INFO", "commandstats"]);
        let calls =
            stats.split_once("cmdstat_get:calls=").and_then(|(_, rest)| rest.split(',').next()?.parse().ok());
        calls.unwrap_or(0_u64)
    };
    let [(single, cost, _one), (crowd, _, _many)] = [1, 30].map(|observers| {
        let node = RedisServer::start();
        crate::redfence(&["init", "--nodes", &node.url(), "--allow-weak-quorum"]).expect(0);
        let server = serve(&["--nodes", &node.url(), "--allow-weak-quorum"]);
        let [before, after] = [(); 2].map(|()| {
            server.get("/v1/leaders/r").expect(200);
            reads(&node)
        });
        let observe = |_| {
            let mut stream =
                TcpStream::connect(server.url.trim_start_matches("http://")).expect("a connection");
            let request = b"GET /v1/leaders/r?known=0&wait_ms=60000 HTTP/1.1\r\nhost: localhost\r\n\r\n";
            stream.write_all(request).expect("a request");
            stream
        };
        let (streams, cost): (Vec<_>, _) = ((0..observers).map(observe).collect(), after - before);
        wait_until(SHORT_DEADLINE, || reads(&node) >= after + observers * cost);
        (node, cost, (server, streams))
    });
    wait_until(SHORT_DEADLINE, || {
        let before = (reads(&single), reads(&crowd));
        wait_until(SHORT_DEADLINE, || reads(&single) >= before.0 + 4 * cost);
        (cost..3 * (reads(&single) - before.0)).contains(&(reads(&crowd) - before.1))
    });
}
