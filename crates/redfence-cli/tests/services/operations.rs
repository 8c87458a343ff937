//! Every procedure of `docs/operations.md`, run as written on real servers, and cron through restarts.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::NamedTempFile;

use crate::stalls::{repeat_until_conclusive, with_stall_detection};
use crate::support::{Cluster, DEADLINE, Options, RedisServer, Restart, live, require_redis_cli};
use crate::{CommandOutput, finish};

/// The shell blocks of each section.
fn procedures() -> impl Iterator<Item = (&'static str, Vec<&'static str>)> {
    crate::common::page("docs/operations.md").split("\n## ").map(|section| {
        let blocks = section.split("```sh\n").skip(1).filter_map(|block| block.split("```").next());
        (section.lines().next().unwrap_or_default(), blocks.collect())
    })
}

struct Deployment {
    nodes: Cluster,
    config: NamedTempFile,
    token: u64,
    followed: Vec<&'static str>,
}

impl Deployment {
    fn start(options: &Options) -> Self {
        let config = NamedTempFile::new().expect("a file");
        std::fs::write(&config, "max_rejoin_wait = '3s'\nnode_timeout = '20s'").expect("a file");
        Self { nodes: Cluster::with(3, options), config, token: 0, followed: Vec::new() }
    }

    fn command(&self, script: &str) -> Command {
        let folder = Path::new(env!("CARGO_BIN_EXE_redfence")).parent().expect("a folder");
        let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default());
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).env("PATH", path).env("REDFENCE_CONFIG", self.config.path());
        shell
            .env("REDFENCE_NODES", self.nodes.urls().join(","))
            .env("NODE", self.nodes[0].addr().to_string());
        shell
    }

    fn sh(&self, script: &str) -> CommandOutput {
        finish(self.command(script))
    }

    fn run_procedure(&mut self, heading: &str, block: usize, variables: &str) -> CommandOutput {
        let script = procedures().find(|(name, _)| *name == heading).expect(heading).1[block];
        self.followed.push(script);
        self.sh(&format!("{variables}\n{script}"))
    }

    /// A cron job that prints its token.
    fn cron(&self, options: &str) -> Command {
        self.command(&format!(
            "redfence {options} run job --nowait --conflict-exit-code 0 -- printenv REDFENCE_TOKEN"
        ))
    }

    #[track_caller]
    fn run_cron_job(&mut self, options: &str) -> CommandOutput {
        let result = finish(self.cron(options));
        self.check(result)
    }

    /// The job must have run, with a larger token than before.
    #[track_caller]
    fn check(&mut self, result: CommandOutput) -> CommandOutput {
        let result = result.expect(0);
        let token = result.stdout.trim().parse().expect("the job ran");
        assert!(token > std::mem::replace(&mut self.token, token), "{result:?}");
        result
    }
}

#[live(needs = require_redis_cli)]
fn every_procedure_of_the_operations_page_works_as_written() {
    let mut deployment = Deployment::start(&Options::new());
    deployment.run_procedure("Set up nodes", 0, "").expect(0);
    deployment.run_cron_job("");
    assert!(deployment.token > 1_600_000_000_000_000, "tokens start at the time");
    let handle = deployment.sh("redfence acquire deploy --ttl 24h").expect(0).json();

    assert_eq!(deployment.run_procedure("Restart a node", 0, "").expect(0).stderr, "");

    for node in 0..3 {
        let name = format!("NODE={}", deployment.nodes[node].addr());
        deployment.run_procedure("Restart a node", 0, "").expect(0);
        deployment.nodes[node].kill();
        deployment.sh("redfence join").expect(69).expect_stderr("not every node");
        deployment.nodes[node].restart(Restart::Empty);
        deployment.run_procedure("Restart a node", 0, "").expect(69);
        deployment.run_procedure("Restart a node", 2, &name).expect(69).expect_stderr("can rejoin now");
        deployment.run_procedure("Restart a node", 1, "").expect(0);
        deployment.run_procedure("Restart a node", 2, &name).expect(0);
    }
    deployment.sh(&format!("redfence extend deploy --ttl 24h --owner {}", handle["owner"])).expect(0);
    deployment.run_procedure("A lock is stuck", 0, "").expect(0);
    assert!(!deployment.nodes.exists_anywhere("deploy"));
    deployment.run_procedure("Back up a node", 0, "").expect(0);
    deployment.sh("redfence ready --all").expect(0);

    deployment.nodes.iter().for_each(RedisServer::kill);
    deployment.sh("redfence break deploy --reason unknown --yes").expect(69);
    deployment.nodes.iter().for_each(|node| node.restart(Restart::KeepData));
    assert!(
        deployment
            .sh("redfence doctor --watch 100ms")
            .expect(2)
            .stdout
            .contains("the nodes can vote again in")
    );
    deployment.sh("redfence list").expect(69).expect_stderr("may be incomplete");
    deployment.run_procedure("All nodes were down", 0, "").expect(0);
    deployment.run_cron_job("");

    deployment.nodes.iter().take(2).for_each(|node| node.restart(Restart::Empty));
    deployment.sh("redfence run job --nowait -- true").expect(69).expect_stderr("run redfence init");
    deployment.run_procedure("A majority lost its data", 0, "").expect(0);
    deployment.run_cron_job("");

    deployment.nodes[0].kill();
    deployment.nodes[1].restart(Restart::KeepData);
    let advice = format!("redfence init --without {}", deployment.nodes[0].addr());
    deployment.sh("redfence run job --nowait -- true").expect(69).expect_stderr(&advice);
    deployment.run_procedure("A node is gone for good", 0, "").expect(0);
    deployment.run_cron_job("");
    deployment.nodes[0].restart(Restart::KeepData);
    deployment.sh("redfence join").expect(0);

    deployment.token *= 2;
    deployment
        .run_procedure("Tokens are behind a store", 0, &format!("FLOOR={}", deployment.token))
        .expect(0);
    deployment.run_cron_job("");

    let added = Cluster::start(2);
    let five = [deployment.nodes.urls(), added.urls()].concat().join(",");
    deployment.run_procedure("Change the number of nodes", 0, &format!("NEW_NODES={five}")).expect(0);
    deployment.run_cron_job(&format!("--nodes {five}"));

    let skipped: Vec<_> = procedures()
        .flat_map(|(_, blocks)| blocks)
        .filter(|block| !deployment.followed.contains(block))
        .collect();
    assert_eq!(skipped, [""; 0]);
}

#[live]
fn cron_jobs_alone_bring_the_nodes_back() {
    let mut deployment = Deployment::start(&Options::new());
    deployment.run_cron_job("");
    deployment.nodes.iter().take(2).for_each(|node| node.restart(Restart::KeepData));
    // Only a quarantine that outlasts the node timeout is announced.
    deployment
        .run_cron_job("--node-timeout 1500ms --max-rejoin-wait 6s")
        .expect_stderr("for restarted nodes to vote again");
    deployment.nodes.iter().take(2).for_each(|node| node.restart(Restart::Empty));
    deployment.run_cron_job("--restart-after-total-loss");
    deployment.nodes[2].restart(Restart::Empty);
    crate::support::wait_until(DEADLINE, || {
        deployment.run_cron_job("").stderr.is_empty() && deployment.nodes[2].votes()
    });
}

#[live]
fn a_leftover_beside_a_holder_is_listed_and_can_be_removed() {
    let deployment = Deployment::start(&Options::new());
    let leftover = "b".repeat(32);
    deployment.nodes[2].ask::<()>(&["SET", "job", &leftover, "EX", "9000"]);
    deployment.sh("redfence acquire job --ttl 1h").expect(0);
    // The command waits two node timeouts to confirm leftover keys.
    let listed = deployment.sh("redfence list --stale --node-timeout 2s").expect(0);
    assert!(listed.stdout.contains(&format!("--owner {leftover}")));
    listed.expect_stderr("\"job\" is held on only 2 of 3 nodes");
    deployment
        .sh(&format!("redfence release job --owner {leftover}"))
        .expect_stderr("removed a leftover key");
    // The holder's last key is no leftover while another node may have lost its copy.
    deployment.nodes[0].restart(Restart::Empty);
    assert_eq!(deployment.sh("redfence list --stale").expect(0).stdout, "no stale locks\n");
}

#[live]
fn nodes_that_refuse_writes_are_not_ready_and_a_quorum_can_raise_the_floor() {
    let mut deployment = Deployment::start(&Options::new());
    deployment.run_cron_job("");
    deployment.nodes[0].kill();
    deployment.token *= 2;
    deployment
        .sh(&format!("redfence init --floor {}", deployment.token))
        .expect(0)
        .expect_stderr("missed the change");
    deployment.run_cron_job("");
    deployment.sh("redfence ready").expect(0);
    deployment.nodes[1].ask::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
    deployment.sh("redfence ready").expect(69).expect_stderr("maxmemory");
}

#[live]
fn a_short_job_stays_for_the_rejoin_of_a_distant_node() {
    let scenario = || {
        let deployment = Deployment::start(&Options::new());
        deployment.sh("redfence acquire held --ttl 1h").expect(0);
        deployment.nodes[0].restart(Restart::Empty);
        let proxies = crate::support::Proxy::before_each(&deployment.nodes);
        proxies.iter().for_each(|link| link.delay(Duration::ZERO, Duration::from_millis(300)));
        let urls = proxies.iter().map(|link| link.url()).collect::<Vec<_>>().join(",");
        // The rejoin takes longer than the two node timeouts by which any command may delay its exit.
        let job = deployment.cron(&format!("--node-timeout 1500ms --nodes {urls}"));
        let (result, stalled) = with_stall_detection(Duration::from_millis(300), move || finish(job));
        let inconclusive = stalled && (result.code != 0 || !deployment.nodes[0].votes());
        (deployment, result, inconclusive)
    };
    let (mut deployment, result, _) = repeat_until_conclusive(scenario, |(_, _, inconclusive)| *inconclusive);
    deployment.check(result);
    assert!(deployment.nodes[0].votes() && deployment.nodes[0].exists("held"));
}

#[live]
fn break_can_wait_for_the_old_lease() {
    let deployment = Deployment::start(&Options::new());
    let stopwatch = crate::support::Stopwatch::start();
    deployment
        .sh("redfence acquire stuck --ttl 5s; redfence break stuck --reason hangs --yes --wait")
        .expect(0);
    assert!(stopwatch.elapsed().as_secs() >= 5, "the old holder may still be running");
}

#[live]
fn doctor_does_not_lengthen_a_recovery() {
    let deployment = Deployment::start(&Options::new());
    deployment.sh("redfence init; redfence doctor --ttl 6h --node-timeout 5s --watch 100ms").expect(0);
    assert!(deployment.nodes.iter().all(|node| node.ask::<u64>(&["HGET", "redfence:node", "ttl"]) <= 10_000));
}

#[cfg(feature = "serve")]
#[live]
fn an_idle_server_rejoins_nodes_and_is_ready_only_with_a_quorum() {
    use crate::support::{KillOnDrop, wait_until};
    use std::io::{Read, Write};

    let mut deployment = Deployment::start(&Options::new());
    deployment.run_cron_job("");
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("socket");
    let _server = KillOnDrop::spawn(
        &mut deployment.command(&format!("exec redfence serve --listen unix:{}", socket.display())),
    )
    .unwrap();
    let readyz = || {
        let (mut stream, mut response) =
            (std::os::unix::net::UnixStream::connect(&socket).ok()?, String::new());
        stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").ok()?;
        stream.read_to_string(&mut response).ok().map(|_| response)
    };
    wait_until(DEADLINE, || readyz().is_some_and(|response| response.starts_with("HTTP/1.1 200")));
    deployment.nodes[0].restart(Restart::Empty);
    wait_until(DEADLINE, || deployment.nodes[0].votes());
    deployment.nodes.iter().take(2).for_each(|node| node.ask::<()>(&["FLUSHALL"]));
    let response = readyz().unwrap();
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("\"nodes\":3"), "{response}");
}
