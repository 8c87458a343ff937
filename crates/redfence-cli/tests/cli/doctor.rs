//! `redfence doctor` on real servers that are set up wrong, each in one way: it finds that, and
//! nothing else.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use crate::support::{
    Cluster, EtcdCluster, Options, RedisServer, Restart, ZooKeeperEnsemble, live_required, require_etcd,
    require_own_clock, require_redis, require_zookeeper, wait_until,
};
use crate::{CommandOutput, command, finish};

fn sane() -> Options {
    Options::new().in_memory()
}

/// One server set up in this way, and two sane ones; none where there is no Redis server, unless live
/// tests are required.
fn with_one(options: Options) -> Option<[RedisServer; 3]> {
    match require_redis() {
        Ok(()) => Some([options.start(), sane().start(), sane().start()]),
        Err(reason) if live_required() => panic!("REDFENCE_REQUIRE_LIVE is set, but {reason}"),
        Err(reason) => {
            eprintln!("not tested: {reason}");
            None
        }
    }
}

fn urls(nodes: &[RedisServer]) -> Vec<String> {
    nodes.iter().map(RedisServer::url).collect()
}

fn doctor(urls: &[String], more: &[&str]) -> CommandOutput {
    let mut doctor = command(&["doctor", "--json", "--watch", "300ms"]);
    doctor.args(more).env("REDFENCE_NODES", urls.join(","));
    finish(doctor)
}

/// Lets all nodes vote, as any client does.
fn begin(urls: &[String]) {
    let mut acquire = command(&["acquire", "first", "--ttl", "1s"]);
    acquire.env("REDFENCE_NODES", urls.join(","));
    finish(acquire).expect(0);
}

/// These checks, each at these nodes by their places, and the exit code.
#[track_caller]
fn finds(urls: &[String], more: &[&str], code: i32, expected: &[(&str, &[usize])]) -> Value {
    let found = doctor(urls, more).expect(code).json();
    let address = |place: &usize| {
        let url = urls[*place].rsplit('@').next().expect("an address");
        url.trim_start_matches("redis://").to_owned()
    };
    let expected: BTreeSet<(String, Vec<String>)> =
        expected.iter().map(|(check, at)| ((*check).to_owned(), at.iter().map(address).collect())).collect();
    let text = |value: &Value| value.as_str().expect("a text").to_owned();
    let findings = found["findings"].as_array().expect("findings");
    let seen = findings.iter().map(|finding| {
        assert!(["what", "why", "next"].iter().all(|part| text(&finding[part]).len() > 5), "{finding}");
        (text(&finding["check"]), finding["nodes"].as_array().expect("nodes").iter().map(text).collect())
    });
    assert_eq!(seen.collect::<BTreeSet<_>>(), expected, "{found:#}");
    found
}

#[test]
fn sane_nodes_give_no_finding_whatever_they_keep_on_disk() {
    let Some(nodes) = with_one(sane().append_only(false)) else { return };
    let urls = urls(&nodes);
    begin(&urls);
    let found = finds(&urls, &[], 0, &[]);
    let first = &found["nodes"][0];
    assert!(first["server"].as_str().is_some_and(|server| server.contains(' ')), "{first}");
    assert_eq!((&first["persistence"], &first["votes"]), (&"none, or snapshots".into(), &true.into()));
    assert!(first["round_trip_ms"].as_f64().is_some() && found["trial_ms"].as_f64().is_some(), "{found}");
}

#[test]
fn a_node_that_cannot_serve_is_found_with_the_reason() {
    let Some(nodes) = with_one(sane().cluster()) else { return };
    finds(&urls(&nodes), &[], 2, &[("unusable", &[0])]);

    let user = "agent on >secret ~* &* +@all -eval -evalsha";
    let Some(nodes) = with_one(sane().user(user)) else { return };
    let mut list = urls(&nodes);
    begin(&list);
    list[0] = nodes[0].url_as("agent", "secret");
    let found = finds(&list, &[], 2, &[("unusable", &[0])]);
    assert!(found["findings"][0]["what"].as_str().is_some_and(|what| what.contains("denied")), "{found}");

    nodes[1].ask::<String>(&["REPLICAOF", "127.0.0.1", &nodes[2].addr().port().to_string()]);
    let list = urls(&nodes);
    let replica = doctor(&list, &[]).expect(2).json();
    assert!(
        replica["findings"][0]["what"].as_str().is_some_and(|what| what.contains("replica")),
        "{replica}"
    );
}

#[test]
fn a_node_that_is_away_and_one_that_lost_its_data_are_told_apart() {
    let Some(nodes) = with_one(sane()) else { return };
    let urls = urls(&nodes);
    begin(&urls);
    nodes[0].restart(Restart::Empty);
    finds(&urls, &[], 1, &[("empty", &[0])]);
    nodes[0].kill();
    finds(&urls, &[], 2, &[("unreachable", &[0])]);
}

/// Each of them would split the lock in two, or keep a node from voting.
#[test]
fn nodes_that_do_not_belong_together_are_found() {
    let Some(nodes) = with_one(sane()) else { return };
    let Some(others) = with_one(sane()) else { return };
    let (urls, others) = (urls(&nodes), urls(&others));
    begin(&urls);
    begin(&others);
    let mixed = [&urls[..2], &others[..1]].concat();
    let found = finds(&mixed, &[], 2, &[("unusable", &[2])]);
    assert!(
        found["findings"][0]["what"].as_str().is_some_and(|what| what.contains("another cluster")),
        "{found}"
    );
    let longer = [&urls[..], &others[..2]].concat();
    let found = doctor(&longer, &[]).expect(2).json();
    assert!(
        found["findings"][0]["what"].as_str().is_some_and(|what| what.contains("this list has 5")),
        "{found}"
    );
    nodes[0].ask::<u64>(&["HINCRBY", "redfence:node", "vote", "-1"]);
    finds(&urls, &[], 1, &[("epochs", &[])]);
}

#[test]
fn a_replaced_node_is_found_with_the_old_list() {
    let Some(nodes) = with_one(sane()) else { return };
    let (old, successor) = (urls(&nodes), sane().start());
    let new = [&old[..2], &[successor.url()]].concat();
    let on =
        |list: &[String], args: &[&str]| finish(command(&[args, &["--nodes", &list.join(",")]].concat()));
    on(&old, &["init"]).expect(0);
    on(&new, &["join"]).expect(0);
    finds(&new, &[], 0, &[]);
    finds(&old, &[], 2, &[("replaced", &[2])]);
    assert!(on(&old, &["status", "r"]).expect(0).stdout.contains("was replaced"));
    for args in [&["ready", "--all"][..], &["join"]] {
        on(&old, args).expect(69).reports("was replaced").reports("next: give this client the current list");
    }
}

#[test]
fn an_acl_without_sorted_sets_is_found() {
    let Some(nodes) = with_one(sane().user("agent on >secret ~app:* &* +@all -@sortedset")) else { return };
    let (mut list, namespace) = (urls(&nodes), ["--namespace", "app:"]);
    list[0] = nodes[0].url_as("agent", "secret");
    finish(command(&["init", "--namespace", "app:", "--nodes", &list.join(",")])).expect(0);
    let found = finds(&list, &namespace, 1, &[("index", &[0])]);
    let advice = found["findings"][0]["next"].as_str().and_then(|next| next.split_once("NAME ")).unwrap().1;
    nodes[0].ask::<()>(&["ACL", "SETUSER", "agent"].into_iter().chain(advice.split(' ')).collect::<Vec<_>>());
    finds(&list, &namespace, 0, &[]);
    assert!(nodes.iter().all(|node| !node.exists("app:redfence:index:{redfence:node}")));
}

#[test]
fn new_nodes_are_no_problem() {
    let Some(nodes) = with_one(sane()) else { return };
    let found = finds(&urls(&nodes), &[], 0, &[]);
    assert!(found["notes"][0].as_str().is_some_and(|note| note.contains("the nodes are new")), "{found}");
    assert!(nodes.iter().all(|node| !node.votes()));
}

#[test]
fn a_new_store_is_no_problem_unless_it_cannot_be_created() {
    let user = "app on >secret ~* &* +@all -hsetnx";
    let Some([server, other, _]) = with_one(sane().user(user)) else { return };
    let (url, folder) = (server.url(), tempfile::tempdir().unwrap());
    let one = |store: &str, code| {
        let found = doctor(std::slice::from_ref(&url), &["--allow-weak-quorum", "--store", store]);
        let found = found.expect(code).json();
        found["findings"]
            .as_array()
            .unwrap()
            .iter()
            .map(|found| found["check"].to_string())
            .collect::<String>()
    };
    let file = |name: &str| format!("sqlite:{}", folder.path().join(name).display());
    assert_eq!([one(&url, 0), one(&file("new.db"), 0)], ["", ""]);
    assert_eq!(one(&file("missing/new.db"), 2), r#""store-schema""#);
    assert_eq!((server.keys("memory:*").len(), std::fs::read_dir(&folder).unwrap().count()), (0, 0));

    other.ask::<()>(&["CONFIG", "SET", "appendfsync", "everysec"]);
    assert_eq!(one(&other.url(), 1), r#""store-fsync""#);
    if !server.ask::<String>(&["INFO", "server"]).contains("redis_version:6") {
        assert_eq!(one(&server.url_as("app", "secret"), 2), r#""store-schema""#);
    }
    other.ask::<()>(&["REPLICAOF", "127.0.0.1", &server.addr().port().to_string()]);
    one(&other.url(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_store_on_an_embedded_node_is_no_problem() {
    let nodes = redfence::node::EmbeddedCluster::start(1).await.unwrap();
    let found = finish(command(&["doctor", "--json", "--store", &nodes.urls()[0]])).json();
    assert!(found["store"]["notes"][0].to_string().contains("does not exist yet"), "{found}");
}

#[test]
fn one_server_under_two_addresses_is_found() {
    let Some(nodes) = with_one(sane()) else { return };
    let mut list = urls(&nodes);
    list[1] = list[0].replace("127.0.0.1", "localhost");
    let found = doctor(&list, &[]).expect(2).json();
    let findings = found["findings"].as_array().expect("findings");
    assert!(
        findings[0]["what"].as_str().is_some_and(|what| what.contains("is the server behind")),
        "{found}"
    );
    assert!(findings.iter().all(|finding| finding["check"] == "unusable"), "{found:#}");
}

#[test]
fn settings_that_lose_locks_are_found() {
    let evicting = sane().maxmemory_policy("allkeys-lru").config("maxmemory", "100mb");
    let Some(nodes) = with_one(evicting) else { return };
    let urls = urls(&nodes);
    begin(&urls);
    finds(&urls, &[], 2, &[("eviction", &[0])]);

    // Without a limit nothing is evicted.
    nodes[0].ask::<String>(&["CONFIG", "SET", "maxmemory", "0"]);
    finds(&urls, &[], 0, &[]);

    nodes[0].ask::<String>(&["CONFIG", "SET", "maxmemory-policy", "noeviction"]);
    // Beside this value, the buffers of clients that come and go are negligible.
    nodes[0].ask::<u64>(&["SETRANGE", "ballast", "16000000", "x"]);
    let info: String = nodes[0].ask(&["INFO", "memory"]);
    let used = info.lines().find_map(|line| line.strip_prefix("used_memory:")).expect("a number");
    let limit = used.trim().parse::<u64>().expect("a number") / 20 * 21;
    nodes[0].ask::<String>(&["CONFIG", "SET", "maxmemory", &limit.to_string()]);
    finds(&urls, &[], 1, &[("memory", &[0])]);
}

#[test]
fn trust_in_restarts_that_lose_something_is_found() {
    let Some(nodes) = with_one(sane().append_fsync("everysec")) else { return };
    let urls = urls(&nodes);
    let mut init = command(&["init", "--trust-restarts"]);
    init.env("REDFENCE_NODES", urls.join(","));
    finish(init).expect(0);
    finds(&urls, &[], 2, &[("trusted-restarts", &[0])]);
    nodes[0].ask::<String>(&["CONFIG", "SET", "appendfsync", "always"]);
    finds(&urls, &[], 0, &[]);
}

#[test]
fn what_a_node_does_not_tell_is_unknown_and_not_well() {
    let user = "agent on >secret ~* &* +@all -config";
    let Some(nodes) = with_one(sane().user(user)) else { return };
    let mut list = urls(&nodes);
    begin(&list);
    list[0] = nodes[0].url_as("agent", "secret");
    // INFO has the eviction policy too.
    finds(&list, &[], 0, &[]);
    nodes[0].ask::<String>(&["ACL", "SETUSER", "agent", "-info"]);
    finds(&list, &[], 1, &[("restarts", &[0]), ("settings", &[0])]);
    nodes[0].ask::<String>(&["ACL", "SETUSER", "agent", "+config", "-info"]);
    finds(&list, &[], 1, &[("restarts", &[0])]);
}

#[test]
fn snapshots_that_fail_are_found_before_somebody_needs_a_lock() {
    let Some(nodes) = with_one(sane().config("save", "3600 1")) else { return };
    let urls = urls(&nodes);
    begin(&urls);
    std::fs::create_dir(nodes[0].data_folder().join("dump.rdb")).expect("a folder in the way");
    std::fs::write(nodes[0].data_folder().join("dump.rdb/full"), "x").expect("a file");
    nodes[0].ask::<String>(&["BGSAVE"]);
    let failed = || nodes[0].ask::<String>(&["INFO", "persistence"]).contains("rdb_last_bgsave_status:err");
    wait_until(Duration::from_secs(20), failed);
    finds(&urls, &[], 2, &[("disk", &[0])]);
}

#[test]
fn a_clock_that_is_wrong_is_found() {
    match require_own_clock() {
        Ok(()) => {}
        Err(reason) if live_required() => panic!("REDFENCE_REQUIRE_LIVE is set, but {reason}"),
        Err(reason) => return eprintln!("not tested: {reason}"),
    }
    let Some(nodes) = with_one(sane().own_clock()) else { return };
    let urls = urls(&nodes);
    begin(&urls);
    nodes[0].shift_clock(300_000);
    let found = finds(&urls, &[], 1, &[("clocks", &[])]);
    assert!(found["findings"][0]["what"].as_str().is_some_and(|what| what.contains("300.0 s")), "{found}");
}

#[test]
fn a_list_that_tolerates_too_little_is_found() {
    if require_redis().is_err() && !live_required() {
        return;
    }
    let nodes = Cluster::with(2, &sane());
    begin_weak(&nodes.urls());
    finds(&nodes.urls(), &["--allow-weak-quorum"], 1, &[("size", &[])]);
}

fn begin_weak(urls: &[String]) {
    let mut acquire = command(&["acquire", "first", "--allow-weak-quorum", "--ttl", "1s"]);
    acquire.env("REDFENCE_NODES", urls.join(","));
    finish(acquire).expect(0);
}

/// The members of a service, each away or not what it should be.
#[test]
fn members_of_etcd_and_zookeeper_are_asked_one_by_one() {
    let doctor = |backend: &str, code: i32| {
        let output = finish(command(&["doctor", "--json", "--backend", backend]));
        let found = output.json();
        // The installed etcd may deserve a warning about its version.
        let all = found["findings"].as_array().expect("findings");
        let (outdated, findings): (Vec<_>, Vec<_>) =
            all.iter().partition(|finding| finding["check"] == "version");
        output.expect(code.max(i32::from(!outdated.is_empty())));
        let seen = findings.iter().map(|finding| {
            let at = finding["nodes"].as_array().expect("nodes").len();
            (finding["check"].as_str().expect("a name").to_owned(), at)
        });
        (found["nodes"].as_array().expect("nodes").len(), seen.collect::<Vec<_>>())
    };
    let found = |check: &str, at: usize| (check.to_owned(), at);
    let backend = |urls: &[String]| format!("etcd://{}", urls.join(",").replace("http://", ""));

    match require_etcd() {
        Ok(()) if cfg!(feature = "etcd") => {
            let (etcd, other) = (EtcdCluster::start(3), EtcdCluster::start(1));
            let mut urls = etcd.urls();
            assert_eq!(doctor(&backend(&urls), 0), (3, Vec::new()));
            urls[2] = other.urls().remove(0);
            assert_eq!(doctor(&backend(&urls), 2), (3, vec![found("clusters", 0)]));
            urls[2] = "http://127.0.0.1:1".to_owned();
            assert_eq!(doctor(&backend(&urls), 2), (3, vec![found("unreachable", 1)]));
            assert_eq!(doctor(&backend(&other.urls()), 1), (1, vec![found("size", 0)]));
        }
        Err(reason) if live_required() => panic!("REDFENCE_REQUIRE_LIVE is set, but {reason}"),
        _ => eprintln!("etcd was not tested"),
    }
    match require_zookeeper() {
        Ok(()) if cfg!(feature = "zookeeper") => {
            let (alone, other) = (ZooKeeperEnsemble::start(1), ZooKeeperEnsemble::start(1));
            let one = format!("zookeeper://{}", alone.connect_string());
            assert_eq!(doctor(&one, 1), (1, vec![found("size", 0)]));
            // Both would grant the same lock.
            let two = format!("{one},{},127.0.0.1:1", other.connect_string());
            let (members, findings) = doctor(&two, 2);
            let expected = vec![found("alone", 1), found("alone", 1), found("unreachable", 1)];
            assert_eq!((members, findings), (3, expected));
        }
        Err(reason) if live_required() => panic!("REDFENCE_REQUIRE_LIVE is set, but {reason}"),
        _ => eprintln!("ZooKeeper was not tested"),
    }
}
