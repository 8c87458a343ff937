//! The commands on Sentinel, on a cluster and in a namespace.

use redfence::lock::DEFAULT_TTL;

use crate::support::{
    Certificates, Issued, Options, RedisCluster, RedisServer, Restart, SentinelGroup, live,
};
use crate::{CommandOutput, SHORT_NODE_TIMEOUT, redfence};

fn doctor(url: &str, more: &[&str]) -> CommandOutput {
    redfence(&[&["doctor", "--json", "--watch", "1ms", "--ttl", "10m", "--nodes", url], more].concat())
}

fn checks(report: &serde_json::Value) -> Vec<&str> {
    report["findings"]
        .as_array()
        .expect("a list of findings")
        .iter()
        .map(|finding| finding["check"].as_str().expect("a list of findings"))
        .collect()
}

#[live]
fn one_url_serves_locks_and_memory_in_a_namespace_and_doctor_names_the_deployment() {
    let (group, cluster) = (SentinelGroup::start(1, 1), RedisCluster::start(&Options::new()));
    let deployments = [
        (group.url(), group.primary(), "redis-sentinel"),
        (cluster.url(), &cluster.servers[0], "redis-cluster"),
    ];
    for (url, primary, kind) in deployments {
        let run = |args: &[&str]| redfence(&[&["--namespace", "app:", "--nodes", &url], args].concat());
        doctor(&url, &["--namespace", "app:", "--store", &url]).expect(0);
        run(&["run", "job", "--timeout", "1m", "--", "true"]).expect(0);
        run(&["memory", "--store", &url, "upgrade"]).expect(0);
        assert_eq!(primary.keys("*"), primary.keys("app:*"));
        assert!(!primary.keys("app:memory:*").is_empty());

        let report = doctor(&url, &["--namespace", "app:", "--store", &url]).json();
        assert_eq!(report["deployment"]["kind"], kind);
        assert_eq!(report["nodes"][0]["primary"], primary.addr().to_string());
        assert_eq!(checks(&report), [""; 0], "{report}");
        // The Sentinel waits 60 s and the cluster 15 s. The default TTL outlasts neither.
        let is_sentinel = kind == "redis-sentinel";
        let setting =
            if is_sentinel { "down-after-milliseconds is 60s" } else { "cluster-node-timeout is 15s" };
        let plain = run(&["doctor", "--watch", "1ms"]).expect(1).stdout;
        assert!(plain.contains(setting), "{plain}");
        run(&["doctor", "--watch", "1ms", "--ttl", "31s"]).expect(is_sentinel.into());
        let short = run(&["doctor", "--watch", "1ms", "--ttl", "25s"]).expect(1).stdout;
        assert!(short.contains(setting), "{short}");
        run(&["simulate"]).expect(2).expect_stderr("the demos do not support");
        redfence(&["--namespace", "a b", "--nodes", &url, "status", "x"])
            .expect(78)
            .expect_stderr("invalid namespace");
    }
    if cfg!(all(feature = "serve", feature = "mcp")) {
        for (server, advice) in
            [(&group.sentinels[0], "redis+sentinel://"), (&cluster.servers[0], "redis+cluster://")]
        {
            for command in [&["serve", "--listen", "127.0.0.1:0"][..], &["mcp"]] {
                redfence(&[command, &["--allow-weak-quorum", "--nodes", &server.url()]].concat())
                    .expect(78)
                    .expect_stderr(advice);
            }
        }
    }
}

#[live]
fn the_certificates_of_the_nodes_reach_a_store_and_the_doctor() {
    let (server, own) = (Options::new().tls().start(), Issued::authority("server", &["127.0.0.1"]));
    let files = Certificates::write(server.certificates().authority.parent().unwrap(), &own, &own);
    server.append_config("tls-auth-clients yes");
    server.restart(Restart::KeepData);
    let url = server.tls_url();
    let [ca, chain, key] =
        [&files.authority, &files.certificate, &files.key].map(|file| file.to_str().unwrap());
    let tls = ["--allow-weak-quorum", "--node-ca", ca, "--node-certificate", chain, "--node-key", key];

    let put = ["memory", "--store", &url, "put", "k", "v"];
    redfence(&put).expect(78);
    let anonymous = redfence(&[&["--node-ca", ca][..], &put].concat()).expect(78);
    assert_eq!(anonymous.stderr.matches("CertificateRequired").count(), 1, "{anonymous:?}");
    anonymous.expect_stderr("--node-certificate");
    redfence(&[&tls[..], &put].concat()).expect(0);
    let report = doctor(&url, &[&tls[..], &["--store", &url]].concat()).expect(0).json();
    assert!(report["nodes"][0]["server"].is_string(), "{report}");
    if cfg!(feature = "serve") {
        let serve =
            ["serve", "--listen", "127.0.0.1:0", "--stop-with-stdin", "--nodes", &url, "--store", &url];
        let result = redfence(&[&tls[..], &serve].concat()).expect(0);
        assert!(!result.stderr.contains("serving only locks"), "{result:?}");
    }

    // A store with a certificate from a system CA keeps working when the nodes use a private CA.
    let other = Options::new().tls().start();
    let mut put = crate::command(&["--node-ca", ca, "memory", "--store", &other.tls_url(), "put", "k", "v"]);
    put.env("SSL_CERT_FILE", &other.certificates().authority);
    crate::finish(put).expect(0);
}

#[live]
fn doctor_distinguishes_deployments_with_a_single_address() {
    let server = Options::new()
        .user("blind on >secret ~* &* +@all -info")
        .user("managed on >secret ~* &* +@all -config");
    let server: RedisServer = server.start();
    redfence(&["init", "--allow-weak-quorum", "--nodes", &server.url()]).expect(0);
    let diagnose = |url: &str| doctor(url, &["--allow-weak-quorum"]).json();
    assert_eq!(diagnose(&server.url())["deployment"]["kind"], "redis-single");
    assert_eq!(diagnose(&server.url_as("blind", "secret"))["deployment"]["kind"], "redis-hidden");

    server.ask::<()>(&["CONFIG", "SET", "maxmemory", "1gb", "maxmemory-policy", "volatile-lru"]);
    assert!(checks(&diagnose(&server.url_as("managed", "secret"))).contains(&"eviction"));

    let _replica = server.replica(&Options::new());
    for (query, warned) in [("", true), ("?wait=1", false)] {
        let report = diagnose(&format!("{}{query}", server.url()));
        assert_eq!(report["deployment"]["kind"], "redis-replicated");
        assert_eq!(checks(&report).contains(&"replicas"), warned, "{report}");
    }
}

#[live]
fn a_group_that_cannot_grant_is_not_ready_and_keeps_no_key() {
    let group = SentinelGroup::with(1, 3, &Options::new().append_only(false), |sentinel| sentinel);
    let (url, primary) = (group.url(), group.primary());
    redfence(&["--nodes", &url, "run", "job", "--timeout", "1m", "--", "true"]).expect(0);
    let report = doctor(&url, &[]).json();
    assert_eq!(checks(&report), ["persistence"]);
    crate::append_only::assert_gives_the_procedure(&report["findings"][0]["next"].to_string());
    redfence(&["--nodes", &format!("{url}?wait=2"), "--node-timeout=4s", "ready"])
        .expect(69)
        .expect_stderr("1 of 2 replicas");

    group.sentinels[2].kill();
    let report = doctor(&url, &[]).expect(1).json();
    assert_eq!(checks(&report), ["persistence", "sentinel"]);
    assert!(report["findings"][1]["what"].to_string().contains(&group.sentinels[2].addr().to_string()));

    group.sentinels[1].stop();
    for _ in 0..3 {
        redfence(&["--nodes", &url, SHORT_NODE_TIMEOUT, "run", "job", "--ttl", "10m", "-n", "--", "true"])
            .expect(69);
        assert!(!primary.exists("job"));
    }
    redfence(&["--nodes", &url, "--node-timeout=4s", "ready"])
        .expect(69)
        .expect_stderr("no majority of the Sentinels");
}

/// Checks that `doctor` warns of a detection time of 15 s, and that each of its two remedies ends the
/// warning.
fn failover_advice_is_followed(url: &str, configure: impl Fn(&[&str])) {
    let advice = |options: &[&str]| {
        let report = redfence(&[&["doctor", "--json", "--watch", "1ms", "--nodes", url], options].concat());
        let report = report.json();
        let mut findings = report["findings"].as_array().expect("findings").iter();
        let finding = findings.find(|finding| finding["check"] == "failover-time");
        finding.map(|finding| finding["next"].as_str().expect("advice").to_owned())
    };
    let plain = advice(&[]).expect("a warning for the default TTL");
    assert_eq!(advice(&["--ttl", &format!("{DEFAULT_TTL:?}")]).as_ref(), Some(&plain));

    let (longer, command) = plain.split_once(": ").expect("a command");
    let ttl = longer.split([' ', ',']).find(|word| word.starts_with(char::is_numeric)).expect("a TTL");
    assert_eq!(advice(&["--ttl", ttl]), None, "{plain}");
    configure(&command.replace("NAME", SentinelGroup::NAME).split(' ').collect::<Vec<_>>());
    assert_eq!(advice(&[]), None, "{plain}");

    let short = advice(&["--ttl", "3s"]).expect("a warning");
    assert!(!short.contains(" SET "), "no setting is short enough: {short}");
}

#[live]
fn doctor_checks_sentinel_against_the_default_ttl_and_its_advice_works() {
    let group = SentinelGroup::start(1, 1);
    let configure = |command: &[&str]| group.sentinels[0].ask::<()>(command);
    configure(&["SENTINEL", "SET", SentinelGroup::NAME, "down-after-milliseconds", "15000"]);
    failover_advice_is_followed(&group.url(), configure);
}

#[live]
fn doctor_checks_a_cluster_against_the_default_ttl_and_its_advice_works() {
    let cluster = RedisCluster::start(&Options::new());
    failover_advice_is_followed(&cluster.url(), |command| {
        cluster.servers.iter().for_each(|server| server.ask::<()>(command));
    });
}
