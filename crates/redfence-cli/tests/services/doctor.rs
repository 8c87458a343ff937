//! `redfence doctor` on real servers that each have one misconfiguration. It must report that one and no
//! other.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::support::{
    Cluster, EtcdCluster, Options, RedisServer, Restart, SHORT_DEADLINE, ZooKeeperEnsemble, live,
    require_own_clock, require_redis_7, wait_until,
};
use crate::{CommandOutput, command, finish, require_etcd_backend, require_zookeeper_backend};

fn healthy() -> Options {
    Options::new()
}

/// Starts one server with these options, and two healthy ones.
fn start_with_first_node(options: Options) -> [RedisServer; 3] {
    [options.start(), healthy().start(), healthy().start()]
}

fn urls(nodes: &[RedisServer]) -> Vec<String> {
    nodes.iter().map(RedisServer::url).collect()
}

fn doctor(urls: &[String], more: &[&str]) -> CommandOutput {
    let mut doctor = command(&["doctor", "--json", "--watch", "300ms"]);
    doctor.args(more).env("REDFENCE_NODES", urls.join(","));
    finish(doctor)
}

/// Bootstraps the nodes by acquiring a lock.
fn bootstrap(urls: &[String]) {
    let mut acquire = command(&["acquire", "first", "--ttl", "1s"]);
    acquire.env("REDFENCE_NODES", urls.join(","));
    finish(acquire).expect(0);
}

/// Asserts the exit code and the exact findings. Each is a check's name with the indexes of its nodes.
#[track_caller]
fn assert_findings(urls: &[String], more: &[&str], code: i32, expected: &[(&str, &[usize])]) -> Value {
    let found = doctor(urls, more).expect(code).json();
    let address = |index: &usize| {
        let url = urls[*index].rsplit('@').next().expect("an address");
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

#[live]
fn sane_nodes_give_no_finding_whatever_they_keep_on_disk() {
    let nodes = start_with_first_node(healthy().append_only(false));
    let urls = urls(&nodes);
    bootstrap(&urls);
    let found = assert_findings(&urls, &[], 0, &[]);
    let first = &found["nodes"][0];
    assert!(first["server"].as_str().is_some_and(|server| server.contains(' ')), "{first}");
    assert_eq!((&first["persistence"], &first["votes"]), (&"none, or snapshots".into(), &true.into()));
    assert!(first["round_trip_ms"].as_f64().is_some() && found["trial_ms"].as_f64().is_some(), "{found}");
}

#[live]
fn a_node_that_cannot_serve_is_found_with_the_reason() {
    let nodes = start_with_first_node(healthy().cluster());
    assert_findings(&urls(&nodes), &[], 2, &[("unusable", &[0])]);

    let user = "agent on >secret ~* &* +@all -eval -evalsha";
    let nodes = start_with_first_node(healthy().user(user));
    let mut list = urls(&nodes);
    bootstrap(&list);
    list[0] = nodes[0].url_as("agent", "secret");
    let found = assert_findings(&list, &[], 2, &[("unusable", &[0])]);
    assert!(found["findings"][0]["what"].as_str().is_some_and(|what| what.contains("denied")), "{found}");

    nodes[1].ask::<String>(&["REPLICAOF", "127.0.0.1", &nodes[2].addr().port().to_string()]);
    let list = urls(&nodes);
    let replica = doctor(&list, &[]).expect(2).json();
    assert!(
        replica["findings"][0]["what"].as_str().is_some_and(|what| what.contains("replica")),
        "{replica}"
    );
}

#[live]
fn an_unreachable_node_is_distinguished_from_one_that_lost_its_data() {
    let nodes = start_with_first_node(healthy());
    let urls = urls(&nodes);
    bootstrap(&urls);
    nodes[0].restart(Restart::Empty);
    assert_findings(&urls, &[], 1, &[("empty", &[0])]);
    nodes[0].kill();
    assert_findings(&urls, &[], 2, &[("unreachable", &[0])]);
}

/// Each of these mistakes would allow two holders, or keep a node from voting.
#[live]
fn nodes_that_do_not_belong_together_are_found() {
    let nodes = start_with_first_node(healthy());
    let others = start_with_first_node(healthy());
    let (urls, others) = (urls(&nodes), urls(&others));
    bootstrap(&urls);
    bootstrap(&others);
    let mixed = [&urls[..2], &others[..1]].concat();
    let found = assert_findings(&mixed, &[], 2, &[("unusable", &[2])]);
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
    assert_findings(&urls, &[], 1, &[("epochs", &[])]);
}

#[live]
fn a_replaced_node_is_found_with_the_old_list() {
    let nodes = start_with_first_node(healthy());
    let (old, successor) = (urls(&nodes), healthy().start());
    let new = [&old[..2], &[successor.url()]].concat();
    let run_on =
        |list: &[String], args: &[&str]| finish(command(&[args, &["--nodes", &list.join(",")]].concat()));
    run_on(&old, &["init"]).expect(0);
    run_on(&new, &["join"]).expect(0);
    assert_findings(&new, &[], 0, &[]);
    assert_findings(&old, &[], 2, &[("replaced", &[2])]);
    assert!(run_on(&old, &["status", "r"]).expect(0).stdout.contains("was replaced"));
    for args in [&["ready", "--all"][..], &["join"]] {
        run_on(&old, args)
            .expect(69)
            .expect_stderr("was replaced")
            .expect_stderr("next: give this client the current list");
    }
}

#[live]
fn an_acl_without_sorted_sets_is_found() {
    let nodes = start_with_first_node(healthy().user("agent on >secret ~app:* &* +@all -@sortedset"));
    let (mut list, namespace) = (urls(&nodes), ["--namespace", "app:"]);
    list[0] = nodes[0].url_as("agent", "secret");
    finish(command(&["init", "--namespace", "app:", "--nodes", &list.join(",")])).expect(0);
    let found = assert_findings(&list, &namespace, 1, &[("index", &[0])]);
    let advice = found["findings"][0]["next"].as_str().and_then(|next| next.split_once("NAME ")).unwrap().1;
    nodes[0].ask::<()>(&["ACL", "SETUSER", "agent"].into_iter().chain(advice.split(' ')).collect::<Vec<_>>());
    assert_findings(&list, &namespace, 0, &[]);
    assert!(nodes.iter().all(|node| !node.exists("app:redfence:index:{redfence:node}")));
}

#[live]
fn an_index_that_is_shared_between_prefixes_is_found() {
    let nodes = start_with_first_node(healthy().user("shop on >secret ~shop:* ~redfence:* &* +@all"));
    let (mut list, all) = (urls(&nodes), urls(&nodes).join(","));
    list[0] = nodes[0].url_as("shop", "secret");
    finish(command(&["acquire", "shop:cart", "--ttl", "1h", "--nodes", &all])).expect(0);
    assert_findings(&list, &["--prefix", "shop:"], 0, &[]);
    finish(command(&["acquire", "billing:invoice", "--ttl", "1h", "--nodes", &all])).expect(0);
    assert_findings(&list, &["--prefix", "shop:"], 1, &[("shared-index", &[0])]);
}

#[live]
fn new_nodes_are_no_problem() {
    let nodes = start_with_first_node(healthy());
    let found = assert_findings(&urls(&nodes), &[], 0, &[]);
    assert!(found["notes"][0].as_str().is_some_and(|note| note.contains("the nodes are new")), "{found}");
    assert!(nodes.iter().all(|node| !node.votes()));
}

/// The names of the findings about one node and a store, each in quotes.
#[track_caller]
fn store_checks(node: &RedisServer, store: &str, code: i32) -> String {
    let found = doctor(&[node.url()], &["--allow-weak-quorum", "--store", store]).expect(code).json();
    found["findings"].as_array().unwrap().iter().map(|found| found["check"].to_string()).collect()
}

#[live(where_possible = require_redis_7)]
fn a_user_who_cannot_create_the_store_is_found() {
    let server = healthy().user("app on >secret ~* &* +@all -hsetnx").start();
    assert_eq!(store_checks(&server, &server.url_as("app", "secret"), 2), r#""store-schema""#);
}

#[live]
fn a_new_store_is_no_problem_unless_it_cannot_be_created() {
    let (server, other) = (healthy().start(), healthy().start());
    let (url, folder) = (server.url(), tempfile::tempdir().unwrap());
    let checks_of = |store: &str, code| store_checks(&server, store, code);
    let file = |name: &str| format!("sqlite:{}", folder.path().join(name).display());
    assert_eq!([checks_of(&url, 0), checks_of(&file("new.db"), 0)], ["", ""]);
    assert_eq!(checks_of(&file("missing/new.db"), 2), r#""store-schema""#);
    assert_eq!((server.keys("memory:*").len(), std::fs::read_dir(&folder).unwrap().count()), (0, 0));

    other.ask::<()>(&["CONFIG", "SET", "appendfsync", "everysec"]);
    assert_eq!(checks_of(&other.url(), 2), r#""store-fsync""#);
    other.ask::<()>(&["REPLICAOF", "127.0.0.1", &server.addr().port().to_string()]);
    checks_of(&other.url(), 2);
}

#[live]
fn one_server_under_two_addresses_is_found() {
    let nodes = start_with_first_node(healthy());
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

#[live]
fn settings_that_lose_locks_are_found() {
    let evicting = healthy().maxmemory_policy("allkeys-lru").config("maxmemory", "100mb");
    let nodes = start_with_first_node(evicting);
    let urls = urls(&nodes);
    bootstrap(&urls);
    assert_findings(&urls, &[], 2, &[("eviction", &[0])]);
    let run = || finish(command(&["run", "job", "--nodes", &urls.join(","), "--", "true"])).expect(0).stderr;
    assert_eq!(run().matches("may evict locks").count(), 1, "a short run warns too");

    // Without a limit nothing is evicted.
    nodes[0].ask::<String>(&["CONFIG", "SET", "maxmemory", "0"]);
    assert_eq!(run(), "");
    assert_findings(&urls, &[], 0, &[]);

    nodes[0].ask::<String>(&["CONFIG", "SET", "maxmemory-policy", "noeviction"]);
    // Compared with this large value, the varying size of client buffers is negligible.
    nodes[0].ask::<u64>(&["SETRANGE", "ballast", "16000000", "x"]);
    let info: String = nodes[0].ask(&["INFO", "memory"]);
    let used = info.lines().find_map(|line| line.strip_prefix("used_memory:")).expect("a number");
    let limit = used.trim().parse::<u64>().expect("a number") / 20 * 21;
    nodes[0].ask::<String>(&["CONFIG", "SET", "maxmemory", &limit.to_string()]);
    assert_findings(&urls, &[], 1, &[("memory", &[0])]);
}

#[live]
fn trusted_restarts_without_fsync_are_found() {
    let nodes = start_with_first_node(healthy().append_fsync("everysec"));
    let urls = urls(&nodes);
    let mut init = command(&["init", "--trust-restarts"]);
    init.env("REDFENCE_NODES", urls.join(","));
    finish(init).expect(0);
    let report = assert_findings(&urls, &[], 2, &[("trusted-restarts", &[0])]);
    crate::append_only::assert_gives_the_procedure(&report["findings"][0]["next"].to_string());
    nodes[0].ask::<String>(&["CONFIG", "SET", "appendfsync", "always"]);
    assert_findings(&urls, &[], 0, &[]);
}

#[live]
fn unreadable_settings_are_reported_as_unknown() {
    let user = "agent on >secret ~* &* +@all -config";
    let nodes = start_with_first_node(healthy().user(user));
    let mut list = urls(&nodes);
    bootstrap(&list);
    list[0] = nodes[0].url_as("agent", "secret");
    // INFO has the eviction policy too.
    assert_findings(&list, &[], 0, &[]);
    nodes[0].ask::<String>(&["ACL", "SETUSER", "agent", "-info"]);
    assert_findings(&list, &[], 1, &[("restarts", &[0]), ("settings", &[0])]);
    nodes[0].ask::<String>(&["ACL", "SETUSER", "agent", "+config", "-info"]);
    assert_findings(&list, &[], 1, &[("restarts", &[0])]);
}

#[live]
fn snapshots_that_fail_are_found_before_somebody_needs_a_lock() {
    let nodes = start_with_first_node(healthy().config("save", "3600 1"));
    let urls = urls(&nodes);
    bootstrap(&urls);
    std::fs::create_dir(nodes[0].data_folder().join("dump.rdb")).expect("a folder in the way");
    std::fs::write(nodes[0].data_folder().join("dump.rdb/full"), "x").expect("a file");
    nodes[0].ask::<String>(&["BGSAVE"]);
    let failed = || nodes[0].ask::<String>(&["INFO", "persistence"]).contains("rdb_last_bgsave_status:err");
    wait_until(SHORT_DEADLINE, failed);
    assert_findings(&urls, &[], 2, &[("disk", &[0])]);
}

#[live(needs = require_own_clock)]
fn a_clock_that_is_wrong_is_found() {
    let nodes = start_with_first_node(healthy().own_clock());
    let urls = urls(&nodes);
    bootstrap(&urls);
    nodes[0].shift_clock(300_000);
    let found = assert_findings(&urls, &[], 1, &[("clocks", &[])]);
    assert!(found["findings"][0]["what"].as_str().is_some_and(|what| what.contains("300.0 s")), "{found}");
}

#[live]
fn an_even_number_of_nodes_is_found() {
    let nodes = Cluster::with(2, &healthy());
    bootstrap_weak_quorum(&nodes.urls());
    assert_findings(&nodes.urls(), &["--allow-weak-quorum"], 1, &[("size", &[])]);
}

fn bootstrap_weak_quorum(urls: &[String]) {
    let mut acquire = command(&["acquire", "first", "--allow-weak-quorum", "--ttl", "1s"]);
    acquire.env("REDFENCE_NODES", urls.join(","));
    finish(acquire).expect(0);
}

/// The number of members of a service, and each finding with the number of members that it names.
#[track_caller]
fn members(backend: &str, code: i32) -> (usize, Vec<(String, usize)>) {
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
    (found["nodes"].as_array().expect("nodes").len(), seen.collect())
}

fn found(check: &str, at: usize) -> (String, usize) {
    (check.to_owned(), at)
}

#[live(needs = require_etcd_backend)]
fn each_etcd_member_is_checked() {
    let backend = |urls: &[String]| format!("etcd://{}", urls.join(",").replace("http://", ""));
    let (etcd, other) = (EtcdCluster::start(3), EtcdCluster::start(1));
    let mut urls = etcd.urls();
    assert_eq!(members(&backend(&urls), 0), (3, Vec::new()));
    urls[2] = other.urls().remove(0);
    assert_eq!(members(&backend(&urls), 2), (3, vec![found("clusters", 0)]));
    urls[2] = "http://127.0.0.1:1".to_owned();
    assert_eq!(members(&backend(&urls), 2), (3, vec![found("unreachable", 1)]));
    assert_eq!(members(&backend(&other.urls()), 1), (1, vec![found("size", 0)]));
}

#[live(needs = require_zookeeper_backend)]
fn each_zookeeper_member_is_checked() {
    let (alone, other) = (ZooKeeperEnsemble::start(1), ZooKeeperEnsemble::start(1));
    let checks_of = format!("zookeeper://{}", alone.connect_string());
    assert_eq!(members(&checks_of, 1), (1, vec![found("size", 0)]));
    // Two standalone servers would both grant the same lock.
    let two = format!("{checks_of},{},127.0.0.1:1", other.connect_string());
    let expected = vec![found("alone", 1), found("alone", 1), found("unreachable", 1)];
    assert_eq!(members(&two, 2), (3, expected));
}
