//! Every procedure of `docs/operations.md`, run as written on real servers, and cron through restarts.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::NamedTempFile;

use crate::stalls::{conclusive, watched};
use crate::support::{Cluster, DEADLINE, Live, Options, RedisServer, Restart, live_tests};
use crate::{CommandOutput, finish, needing, require_redis_cli};

pub(crate) fn tests() -> Vec<Live> {
    let groups = [
        needing(
            require_redis_cli,
            live_tests![sync: every_procedure_of_the_operations_page_works_as_written],
        ),
        live_tests![
            sync:
                cron_jobs_alone_bring_the_nodes_back,
                a_leftover_beside_a_holder_is_listed_and_can_be_removed,
                nodes_that_refuse_writes_are_not_ready_and_a_quorum_can_raise_the_floor,
                a_short_job_stays_for_the_rejoin_of_a_distant_node,
                break_can_wait_for_the_old_lease,
                doctor_does_not_lengthen_a_recovery
        ],
        #[cfg(feature = "serve")]
        live_tests![sync: an_idle_server_rejoins_nodes_and_is_ready_only_with_a_quorum],
    ];
    groups.into_iter().flatten().collect()
}

const PAGE: &str = include_str!("../../../../docs/operations.md");

/// The shell blocks of each section.
fn procedures() -> impl Iterator<Item = (&'static str, Vec<&'static str>)> {
    PAGE.split("\n## ").map(|section| {
        let blocks = section.split("```sh\n").skip(1).filter_map(|block| block.split("```").next());
        (section.lines().next().unwrap_or_default(), blocks.collect())
    })
}

struct Site {
    nodes: Cluster,
    config: NamedTempFile,
    token: u64,
    followed: Vec<&'static str>,
}

impl Site {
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

    fn follow(&mut self, heading: &str, block: usize, variables: &str) -> CommandOutput {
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
    fn tick(&mut self, options: &str) -> CommandOutput {
        let ran = finish(self.cron(options));
        self.check(ran)
    }

    /// The job must have run, with a larger token than before.
    #[track_caller]
    fn check(&mut self, ran: CommandOutput) -> CommandOutput {
        let ran = ran.expect(0);
        let token = ran.stdout.trim().parse().expect("the job ran");
        assert!(token > std::mem::replace(&mut self.token, token), "{ran:?}");
        ran
    }
}

fn every_procedure_of_the_operations_page_works_as_written() {
    let mut site = Site::start(&Options::new().in_memory());
    site.follow("Set up nodes", 0, "").expect(0);
    site.tick("");
    assert!(site.token > 1_600_000_000_000_000, "tokens start at the time");
    let handle = site.sh("redfence acquire deploy --ttl 24h").expect(0).json();

    assert_eq!(site.follow("Restart a node", 0, "").expect(0).stderr, "");

    for node in 0..3 {
        let name = format!("NODE={}", site.nodes[node].addr());
        site.follow("Restart a node", 0, "").expect(0);
        site.nodes[node].kill();
        site.sh("redfence join").expect(69).reports("not every node");
        site.nodes[node].restart(Restart::Empty);
        site.follow("Restart a node", 0, "").expect(69);
        site.follow("Restart a node", 2, &name).expect(69).reports("can rejoin now");
        site.follow("Restart a node", 1, "").expect(0);
        site.follow("Restart a node", 2, &name).expect(0);
    }
    site.sh(&format!("redfence extend deploy --ttl 24h --owner {}", handle["owner"])).expect(0);
    site.follow("A lock is stuck", 0, "").expect(0);
    assert!(!site.nodes.exists_anywhere("deploy"));
    site.follow("Back up a node", 0, "").expect(0);
    site.sh("redfence ready --all").expect(0);

    site.nodes.iter().for_each(RedisServer::kill);
    site.sh("redfence break deploy --reason unknown --yes").expect(69);
    site.nodes.iter().for_each(|node| node.restart(Restart::KeepData));
    assert!(
        site.sh("redfence doctor --watch 100ms").expect(2).stdout.contains("the nodes can vote again in")
    );
    site.sh("redfence list").expect(69).reports("may be incomplete");
    site.follow("All nodes were down", 0, "").expect(0);
    site.tick("");

    site.nodes.iter().take(2).for_each(|node| node.restart(Restart::Empty));
    site.sh("redfence run job --nowait -- true").expect(69).reports("run redfence init");
    site.follow("A majority lost its data", 0, "").expect(0);
    site.tick("");

    site.nodes[0].kill();
    site.nodes[1].restart(Restart::KeepData);
    let advice = format!("redfence init --without {}", site.nodes[0].addr());
    site.sh("redfence run job --nowait -- true").expect(69).reports(&advice);
    site.follow("A node is gone for good", 0, "").expect(0);
    site.tick("");
    site.nodes[0].restart(Restart::KeepData);
    site.sh("redfence join").expect(0);

    site.token *= 2;
    site.follow("Tokens are behind a store", 0, &format!("FLOOR={}", site.token)).expect(0);
    site.tick("");

    let added = Cluster::start(2);
    let five = [site.nodes.urls(), added.urls()].concat().join(",");
    site.follow("Change the number of nodes", 0, &format!("NEW_NODES={five}")).expect(0);
    site.tick(&format!("--nodes {five}"));

    let skipped: Vec<_> =
        procedures().flat_map(|(_, blocks)| blocks).filter(|block| !site.followed.contains(block)).collect();
    assert_eq!(skipped, [""; 0]);
}

fn cron_jobs_alone_bring_the_nodes_back() {
    let mut site = Site::start(&Options::new().in_memory());
    site.tick("");
    site.nodes.iter().take(2).for_each(|node| node.restart(Restart::KeepData));
    // Only a quarantine that outlasts the node timeout is announced.
    site.tick("--node-timeout 1500ms --max-rejoin-wait 6s").reports("for restarted nodes to vote again");
    site.nodes.iter().take(2).for_each(|node| node.restart(Restart::Empty));
    site.tick("--restart-after-total-loss");
    site.nodes[2].restart(Restart::Empty);
    crate::support::wait_until(DEADLINE, || site.tick("").stderr.is_empty() && site.nodes[2].votes());
}

fn a_leftover_beside_a_holder_is_listed_and_can_be_removed() {
    let site = Site::start(&Options::new().in_memory());
    let leftover = "b".repeat(32);
    site.nodes[2].ask::<()>(&["SET", "job", &leftover, "EX", "9000"]);
    site.sh("redfence acquire job --ttl 1h").expect(0);
    // The command waits two node timeouts to confirm leftover keys.
    let listed = site.sh("redfence list --stale --node-timeout 2s").expect(0);
    assert!(listed.stdout.contains(&format!("--owner {leftover}")));
    listed.reports("\"job\" is held on only 2 of 3 nodes");
    site.sh(&format!("redfence release job --owner {leftover}")).reports("removed a leftover key");
    // The holder's last key is no leftover while another node may have lost its copy.
    site.nodes[0].restart(Restart::Empty);
    assert_eq!(site.sh("redfence list --stale").expect(0).stdout, "no stale locks\n");
}

fn nodes_that_refuse_writes_are_not_ready_and_a_quorum_can_raise_the_floor() {
    let mut site = Site::start(&Options::new().in_memory());
    site.tick("");
    site.nodes[0].kill();
    site.token *= 2;
    site.sh(&format!("redfence init --floor {}", site.token)).expect(0).reports("missed the change");
    site.tick("");
    site.sh("redfence ready").expect(0);
    site.nodes[1].ask::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
    site.sh("redfence ready").expect(69).reports("maxmemory");
}

fn a_short_job_stays_for_the_rejoin_of_a_distant_node() {
    let scenario = || {
        let site = Site::start(&Options::new().in_memory());
        site.sh("redfence acquire held --ttl 1h").expect(0);
        site.nodes[0].restart(Restart::Empty);
        let far = crate::support::Proxy::before_each(&site.nodes);
        far.iter().for_each(|link| link.delay(Duration::ZERO, Duration::from_millis(300)));
        let urls = far.iter().map(|link| link.url()).collect::<Vec<_>>().join(",");
        // The rejoin takes longer than the two node timeouts by which any command may delay its exit.
        let job = site.cron(&format!("--node-timeout 1500ms --nodes {urls}"));
        let (ran, stalled) = watched(Duration::from_millis(300), move || finish(job));
        let spoiled = stalled && (ran.code != 0 || !site.nodes[0].votes());
        (site, ran, spoiled)
    };
    let (mut site, ran, _) = conclusive(scenario, |(_, _, spoiled)| *spoiled);
    site.check(ran);
    assert!(site.nodes[0].votes() && site.nodes[0].exists("held"));
}

fn break_can_wait_for_the_old_lease() {
    let site = Site::start(&Options::new().in_memory());
    let watch = crate::support::Stopwatch::start();
    site.sh("redfence acquire stuck --ttl 5s; redfence break stuck --reason hangs --yes --wait").expect(0);
    assert!(watch.elapsed().as_secs() >= 5, "the old holder may still be running");
}

fn doctor_does_not_lengthen_a_recovery() {
    let site = Site::start(&Options::new().in_memory());
    site.sh("redfence init; redfence doctor --ttl 6h --node-timeout 5s --watch 100ms").expect(0);
    assert!(site.nodes.iter().all(|node| node.ask::<u64>(&["HGET", "redfence:node", "ttl"]) <= 10_000));
}

#[cfg(feature = "serve")]
fn an_idle_server_rejoins_nodes_and_is_ready_only_with_a_quorum() {
    use crate::support::{KillOnDrop, wait_until};
    use std::io::{Read, Write};

    let mut site = Site::start(&Options::new().in_memory());
    site.tick("");
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("socket");
    let _server = KillOnDrop::spawn(
        &mut site.command(&format!("exec redfence serve --listen unix:{}", socket.display())),
    )
    .unwrap();
    let readyz = || {
        let (mut stream, mut response) =
            (std::os::unix::net::UnixStream::connect(&socket).ok()?, String::new());
        stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").ok()?;
        stream.read_to_string(&mut response).ok().map(|_| response)
    };
    wait_until(DEADLINE, || readyz().is_some_and(|response| response.starts_with("HTTP/1.1 200")));
    site.nodes[0].restart(Restart::Empty);
    wait_until(DEADLINE, || site.nodes[0].votes());
    site.nodes.iter().take(2).for_each(|node| node.ask::<()>(&["FLUSHALL"]));
    let response = readyz().unwrap();
    assert!(response.starts_with("HTTP/1.1 503") && response.contains("\"nodes\":3"), "{response}");
}
