//! The command line on etcd and ZooKeeper: one process acquires a lock, others inspect and release
//! it.

use std::assert_matches;
use std::io::{BufRead, BufReader};
use std::ops::Deref;
use std::process::{Command, Stdio};

use serde_json::Value;

use redfence_testing::{
    DEADLINE, EtcdCluster, KillOnDrop, Members, Variant, ZooKeeperEnsemble, live, wait_until,
};

use crate::common::CONFIG;
use crate::{require_etcd_backend, require_zookeeper_backend};

#[derive(Clone, Copy, PartialEq, Debug)]
enum Backend {
    Etcd,
    ZooKeeper,
}

impl Variant for Backend {
    fn test_name(self, _: &str, function: &str) -> String {
        format!("{self:?}::{function}").to_lowercase()
    }

    fn require(self) -> Result<(), String> {
        match self {
            Self::Etcd => require_etcd_backend(),
            Self::ZooKeeper => require_zookeeper_backend(),
        }
    }
}

impl Backend {
    /// Starts one member, and returns it after its URL.
    fn start(self) -> (String, Box<dyn Deref<Target = Members>>) {
        match self {
            Self::Etcd => {
                let service = EtcdCluster::start(1);
                (service.urls()[0].replace("http:", "etcd:"), Box::new(service))
            }
            Self::ZooKeeper => {
                let service = ZooKeeperEnsemble::start(1);
                (format!("zookeeper://{}", service.connect_string()), Box::new(service))
            }
        }
    }
}

const NAME: &str = "invoices";

fn command(backend_url: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redfence"));
    command.env_remove("REDFENCE_NODES").env("REDFENCE_BACKEND", backend_url).arg("--json").args(arguments);
    command.env("REDFENCE_CONFIG", CONFIG);
    command
}

/// Runs `redfence`; the exit code and what it printed.
fn redfence(backend_url: &str, arguments: &[&str]) -> (Option<i32>, Value) {
    let output = command(backend_url, arguments).output().expect("it runs");
    let printed = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
    (output.status.code(), printed)
}

#[live(on = [Backend::Etcd, Backend::ZooKeeper])]
fn a_lock_is_handed_from_command_to_command(backend: Backend) {
    let (backend_url, _service) = &backend.start();
    let redfence = |arguments: &[&str]| redfence(backend_url, arguments);
    let (code, handle) = redfence(&["acquire", NAME, "--ttl", "60s", "--nowait"]);
    assert_eq!(code, Some(0), "{handle}");
    let owner = handle["owner"].as_str().expect("an owner").to_owned();
    assert!(handle["token"].as_u64().is_some_and(|token| token > 0), "{handle}");
    assert!(handle["validity_ms"].as_u64().is_some_and(|left| left > 1_000), "{handle}");
    // The process is gone; the lock stays.
    assert_eq!(redfence(&["acquire", NAME, "--ttl", "60s", "--nowait"]).0, Some(75));
    let (code, status) = redfence(&["status", NAME]);
    assert_eq!(
        (code, status["state"].as_str(), status["owner"].as_str()),
        (Some(0), Some("held"), Some(&*owner))
    );
    let extended = redfence(&["extend", NAME, "--owner", &owner, "--ttl", "60s"]).0;
    assert_eq!(extended, Some(if backend == Backend::Etcd { 0 } else { 2 }));
    assert_eq!(redfence(&["release", NAME, "--owner", &owner]).0, Some(0));
    assert_eq!(redfence(&["release", NAME, "--owner", &owner]).0, Some(79));
    assert_eq!(redfence(&["status", NAME]).1["state"].as_str(), Some("free"));
    assert_eq!(redfence(&["--nodes", "redis://a:1", "status", NAME]).0, Some(78));
}

#[live(on = [Backend::Etcd, Backend::ZooKeeper])]
fn a_command_runs_under_a_lock_and_no_longer(backend: Backend) {
    let (backend_url, service) = &backend.start();
    let run = |script: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_redfence"));
        command.env_remove("REDFENCE_NODES").env("REDFENCE_BACKEND", backend_url);
        command
            .args(["run", NAME, "--ttl", "6s", "--grace", "100ms", "--", "sh", "-c", script])
            .stdout(Stdio::piped());
        KillOnDrop::spawn(command.stdin(Stdio::piped())).expect("it runs")
    };
    // The command runs for longer than the TTL, so the lock must be extended.
    let mut first = run("echo $REDFENCE_TOKEN $REDFENCE_BACKEND_ID; sleep 7; read line; exit 42");
    let mut line = String::new();
    let output = first.child().stdout.take().expect("stdout is piped");
    BufReader::new(output).read_line(&mut line).expect("output is text");
    let (token, backend) = line.trim().split_once(' ').expect("two words");
    assert!(token.parse::<u64>().is_ok_and(|token| token > 0) && backend_url.starts_with(backend), "{line}");
    assert_eq!(redfence(backend_url, &["acquire", NAME, "--ttl", "6s", "--nowait"]).0, Some(75));
    drop(first.child().stdin.take());
    assert_eq!(first.child().wait().expect("it ends").code(), Some(42));

    let mut second = run("trap '' TERM; echo ready; while :; do sleep 0.1; done");
    let mut output = BufReader::new(second.child().stdout.take().expect("stdout is piped"));
    output.read_line(&mut line).expect("output is text");
    service.kill(0);
    wait_until(DEADLINE, || second.has_ended());
    assert_eq!(second.child().wait().expect("it ends").code(), Some(79));
}

#[cfg(feature = "etcd")]
mod etcd {
    use super::*;

    fn administer(url: &str, work: impl AsyncFnOnce(etcd_client::Client) -> Result<(), etcd_client::Error>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime
            .block_on(async { work(etcd_client::Client::connect([url], None).await?).await })
            .expect("done");
    }

    #[live(on = [Backend::Etcd])]
    fn break_names_a_foreign_key_and_fails(backend: Backend) {
        let (backend_url, _service) = &backend.start();
        let key = format!("redfence/{NAME}/note");
        administer(&backend_url.replace("etcd:", "http:"), async |mut etcd| {
            etcd.put(&*key, "x", None).await.map(drop)
        });
        for arguments in
            [&["break", NAME, "--yes", "--reason", "stuck"][..], &["acquire", NAME, "--timeout", "30s"]]
        {
            let output = command(backend_url, arguments).output().expect("it runs");
            let message = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.code() == Some(78) && message.contains(&key), "{output:?}");
        }
        assert_eq!(redfence(backend_url, &["status", NAME]).1["owner"], key);
    }

    #[live(name = "etcd::doctor_reports_a_history_that_was_never_compacted", needs = require_etcd_backend)]
    fn compaction() {
        let cluster = EtcdCluster::start(1);
        let url = &cluster.urls()[0];
        let is_reported = || {
            let (_, found) = redfence(&url.replace("http:", "etcd:"), &["doctor"]);
            found["findings"]
                .as_array()
                .expect("findings")
                .iter()
                .any(|finding| finding["check"] == "compaction")
        };
        assert!(!is_reported());
        administer(url, async |etcd| {
            let mut writes = tokio::task::JoinSet::new();
            for _ in 0..1000 {
                let mut keys = etcd.kv_client();
                writes.spawn(async move { keys.put("other", "", None).await.map(drop) });
            }
            writes.join_all().await.into_iter().collect()
        });
        assert!(is_reported());
        administer(url, async |mut etcd| etcd.compact(500, None).await.map(drop));
        assert!(!is_reported());
    }

    #[live(name = "etcd::doctor_checks_the_version_also_over_tls", needs = require_etcd_backend)]
    fn doctor() {
        let folder = tempfile::tempdir().expect("a folder");
        let files = redfence_testing::Certificates::create(folder.path());
        let encrypted = EtcdCluster::encrypted(&files);
        let backend_url = encrypted.urls()[0].replace("https:", "etcds:");
        let [ca, chain, key] =
            [&files.authority, &files.certificate, &files.key].map(|file| file.to_str().expect("text"));
        let (code, found) = redfence(
            &backend_url,
            &["doctor", "--node-ca", ca, "--node-certificate", chain, "--node-key", key],
        );
        let server = found["nodes"][0]["server"].as_str().expect("a server");
        assert!(code == Some(1) && server.starts_with("etcd 3."), "{found}");
        let findings = found["findings"].as_array().expect("findings");
        let warning = findings.iter().find(|finding| finding["check"] == "version");
        // The versions of Debian 12 and 13.
        assert!(warning.is_some() || !["etcd 3.4.23", "etcd 3.5.16"].contains(&server), "{found}");

        let guarded = EtcdCluster::start(1);
        administer(&guarded.urls()[0], async |mut etcd| {
            etcd.user_add("root", "se,cret", None).await?;
            etcd.user_grant_role("root", "root").await?;
            etcd.auth_enable().await.map(drop)
        });
        let (code, found) =
            redfence(&guarded.urls()[0].replace("http://", "etcd://root:se%2Ccret@"), &["doctor"]);
        assert!(
            code == Some(1) && found["trial_ms"].is_number() && !found.to_string().contains("cret"),
            "{found}"
        );
    }
}

#[cfg(feature = "serve")]
mod serve {
    use super::*;

    /// A server, and the URL of its leases.
    fn start(options: &[&str]) -> (KillOnDrop, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_redfence"));
        command.env_remove("REDFENCE_NODES").stdout(Stdio::piped());
        command.args(["serve", "--listen", "127.0.0.1:0", "--node-timeout", "20s"]).args(options);
        let (mut server, mut url) = (KillOnDrop::spawn(&mut command).expect("it runs"), String::new());
        BufReader::new(server.child().stdout.take().expect("stdout is piped"))
            .read_line(&mut url)
            .expect("a URL");
        (server, format!("{}/v1/leases", url.trim()))
    }

    /// Acquires a lock, and returns the lease's ID and TTL.
    fn acquire(leases: &str) -> (String, u64) {
        let request = serde_json::json!({ "resource": NAME, "ttl_ms": 300_000, "wait_ms": 60_000 });
        let lease: Value =
            ureq::post(leases).send_json(request).expect("a lease").body_mut().read_json().expect("JSON");
        (lease["lease_id"].as_str().expect("an id").to_owned(), lease["ttl_ms"].as_u64().expect("a TTL"))
    }

    fn heartbeat(leases: &str, id: &str) -> Result<(), ureq::Error> {
        ureq::post(format!("{leases}/{id}/heartbeat")).send_empty().map(drop)
    }

    #[live(name = "redis::a_server_is_not_ready_while_its_store_refuses_writes")]
    fn readiness() {
        let store = redfence_testing::RedisServer::start();
        let (_server, leases) = start(&["--embedded", "3", "--store", &store.url()]);
        let probe = || ureq::get(leases.replace("v1/leases", "readyz")).call();
        wait_until(DEADLINE, || probe().is_ok());
        store.ask::<()>(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
        assert_matches!(probe(), Err(ureq::Error::StatusCode(503)));
        store.ask::<()>(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
        wait_until(DEADLINE, || probe().is_ok());
    }

    #[live(on = [Backend::Etcd])]
    fn another_server_continues_a_lease(backend: Backend) {
        let (backend_url, _service) = &backend.start();
        check_lease_on_two_servers(backend_url);
    }

    #[live(name = "postgres::another_server_continues_a_lease", needs = redfence_testing::require_postgres)]
    fn another_server_continues_a_lease_on_postgres() {
        let server = redfence_testing::PostgresServer::start();
        check_lease_on_two_servers(&format!("postgres://tester@{}/postgres", server.addr()));
    }

    fn check_lease_on_two_servers(backend_url: &str) {
        let ((_first, first), (_second, second)) =
            (start(&["--backend", backend_url]), start(&["--backend", backend_url]));
        let (id, _) = acquire(&first);
        ureq::delete(format!("{second}/{id}")).call().expect("a release");
        assert_matches!(ureq::get(format!("{first}/{id}/events")).call(), Err(ureq::Error::StatusCode(410)));
        let mut metrics = ureq::get(first.replace("v1/leases", "metrics")).call().expect("metrics");
        let metrics = metrics.body_mut().read_to_string().expect("text");
        let counts_a_loss =
            |line: &&str| line.starts_with("redfence_locks_lost_total") && !line.ends_with(" 0");
        assert_eq!(metrics.lines().find(counts_a_loss), None, "a release is no loss");

        let (id, _) = acquire(&first);
        heartbeat(&second, &id).expect("an extension");
        heartbeat(&first, &id).expect("an extension");
        ureq::delete(format!("{second}/{id}")).call().expect("a release");
        assert_matches!(heartbeat(&first, &id), Err(ureq::Error::StatusCode(410)));
        acquire(&first);
    }

    #[cfg(feature = "etcd")]
    #[live(on = [Backend::Etcd])]
    fn a_store_is_reset_for_a_rebuilt_cluster(backend: Backend) {
        let (backend_url, _service) = &backend.start();
        let folder = tempfile::tempdir().expect("a folder");
        let store = format!("sqlite:{}", folder.path().join("store").display());
        let write = |leases: &str, id: &str| {
            let request = ureq::put(leases.replace("leases", "memory/k")).header("redfence-lease", id);
            let mut response =
                request.config().http_status_as_error(false).build().send("v").expect("an answer");
            response.body_mut().read_json::<Value>().expect("JSON")
        };
        let (old_server, leases) = start(&["--backend", backend_url, "--store", &store]);
        // An earlier holder raises the old cluster's token above the first one of the new cluster.
        ureq::delete(format!("{leases}/{}", acquire(&leases).0)).call().expect("a release");
        assert_eq!(write(&leases, &acquire(&leases).0)["version"], 1);
        drop(old_server);

        let new = EtcdCluster::start(1);
        let (_server, leases) =
            start(&["--backend", &new.urls()[0].replace("http:", "etcd:"), "--store", &store]);
        let (id, _) = acquire(&leases);
        let refusal = write(&leases, &id);
        assert!(refusal["code"] == "fenced" && refusal["reason"] == "tokens_behind", "{refusal}");
        assert!(refusal["detail"].as_str().is_some_and(|text| text.contains("redfence memory reset-tokens")));
        assert_eq!(redfence(backend_url, &["memory", "--store", &store, "reset-tokens"]).0, Some(0));
        assert_eq!(write(&leases, &id)["version"], 2);
    }

    #[live(on = [Backend::ZooKeeper])]
    fn a_server_uses_the_ttl_that_was_granted(backend: Backend) {
        let (backend_url, _service) = &backend.start();
        let (_server, leases) = start(&["--backend", backend_url]);
        let (id, ttl_ms) = acquire(&leases);
        assert!(ttl_ms < 300_000, "ZooKeeper's longest session is shorter");
        heartbeat(&leases, &id).expect("an extension");
    }
}
