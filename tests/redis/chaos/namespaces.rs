//! Partitions in the kernel: each node has its own network namespace and veth link, which is taken down.
//!
//! The test runs in a temporary namespace, so the machine's network is untouched. Unlike the proxy, it covers
//! connections that survive a partition, and whose packets are retransmitted afterwards.

use std::io::{BufRead, BufReader, Write as _};
use std::process::{Child, Command, Stdio};

use crate::strategy::Strategy;
use fastrand::Rng;

use crate::nodes::{expect_no_acquisitions, minority, random_nodes};
use crate::run::{DEADLINE, NODES, Plan, Run, ms};
use crate::support::{
    KillOnDrop, live, redis_binary, remove_at_the_end, require_redis, scratch_folder, wait_until,
};
use crate::table;

/// The variable that marks the child process, which runs this binary in a new network namespace.
const NAMESPACE_VAR: &str = "REDFENCE_CHAOS_NAMESPACE";

const FAULT: &str = "cables_pulled";

fn require_namespaces() -> Result<(), String> {
    require_redis()?;
    let script = "ip link set lo up && ip link add name here type veth peer name there && unshare -n true";
    let tried = Command::new("unshare").args(["-n", "sh", "-c", script]).output();
    match tried {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            Err(format!("no network namespaces here: {}", String::from_utf8_lossy(&output.stderr).trim()))
        }
        Err(error) => Err(format!("no network namespaces here: unshare cannot be run ({error})")),
    }
}

/// Runs the experiment in a child process, and takes over its row of the table.
#[live(name = "fenced::cables_pulled", where_possible = require_namespaces)]
#[ignore = "long"]
fn veth_links_down() {
    let this = std::env::current_exe().expect("a path");
    let mut command = Command::new("unshare");
    command.arg("-n").arg(this).env(NAMESPACE_VAR, "1").stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = KillOnDrop::spawn(&mut command).expect("unshare starts");
    let output = BufReader::new(child.child().stdout.take().expect("piped"));
    let row = output.lines().map_while(Result::ok).find_map(|line| serde_json::from_str(&line).ok());
    assert!(child.child().wait().expect("our own child").success(), "see above");
    table::add(row.expect("the child reports its row"));
}

/// In the child process, runs the experiment and exits. Otherwise does nothing.
pub(crate) fn run_if_child() {
    if std::env::var_os(NAMESPACE_VAR).is_none() {
        return;
    }
    let report = |row: &table::Row| println!("{}", serde_json::to_string(row).expect("plain values"));
    report(&in_namespace());
    std::process::exit(0);
}

fn in_namespace() -> table::Row {
    ip("link set lo up");
    let folder = tempfile::tempdir_in(scratch_folder()).expect("a temporary folder");
    remove_at_the_end(folder.path());
    let nodes: Vec<_> = (0..NODES).map(|node| Node::start(node, folder.path())).collect();
    nodes.iter().for_each(Node::wait_until_ready);
    let run = Run::start_on(Plan::new(FAULT, Strategy::Fenced), nodes.iter().map(Node::url).collect());
    let mut rng = Rng::with_seed(7);
    let injections = 3;
    for index in 0..injections {
        run.wait_for_share(index + 1, injections + 2);
        let minority_nodes = minority(&mut rng);
        minority_nodes.iter().for_each(|&node| link_down(node));
        run.count("cables of a minority pulled", minority_nodes.len() as u64);
        run.expect_progress(20);
        minority_nodes.iter().for_each(|&node| link_up(node));
        let majority_nodes = random_nodes(&mut rng, 3);
        majority_nodes.iter().for_each(|&node| link_down(node));
        run.count("cables of a majority pulled", 1);
        expect_no_acquisitions(&run);
        majority_nodes.iter().for_each(|&node| link_up(node));
        run.expect_progress(5);
    }
    let result = run.finish();
    result.assert_injected("cables of a minority pulled", injections);
    result.assert_injected("cables of a majority pulled", injections);
    result.assert_exact();
    result.assert_without("mutual-exclusion");
    result.row
}

/// A Redis server in its own network namespace.
struct Node {
    index: usize,
    _process: KillOnDrop,
}

impl Node {
    fn start(index: usize, folder: &std::path::Path) -> Self {
        let data = folder.join(index.to_string());
        std::fs::create_dir(&data).expect("a folder for the data");
        let script = format!(
            "echo there; read cable; ip addr add {}/24 dev n{index}; ip link set n{index} up; exec {} --port 7000 \
             --bind {} --protected-mode no --save '' --appendonly yes --appendfsync always --dir {}",
            address(index),
            redis_binary().display(),
            address(index),
            data.display()
        );
        let mut command = Command::new("unshare");
        command.args(["-n", "sh", "-c", &script]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = KillOnDrop::spawn(&mut command).expect("unshare starts");
        wait_for_line(process.child());
        let pid = process.id();
        ip(&format!("link add name c{index} type veth peer name n{index} netns {pid}"));
        ip(&format!("addr add 10.77.{index}.1/24 dev c{index}"));
        link_up(index);
        let stdin = process.child().stdin.as_mut().expect("piped");
        writeln!(stdin, "the cable").expect("it reads");
        Self { index, _process: process }
    }

    fn url(&self) -> String {
        format!("redis://{}:7000", address(self.index))
    }

    fn wait_until_ready(&self) {
        let client = redis::Client::open(self.url()).expect("a URL");
        wait_until(DEADLINE, || {
            let connection = client.get_connection_with_timeout(ms(500));
            connection.is_ok_and(|mut connection| redis::cmd("PING").query::<String>(&mut connection).is_ok())
        });
    }
}

/// Waits for the line that the process prints once it is in its namespace, and discards further output.
fn wait_for_line(child: &mut Child) {
    let mut output = BufReader::new(child.stdout.take().expect("piped"));
    let mut line = String::new();
    output.read_line(&mut line).expect("it speaks");
    assert_eq!(line, "there\n");
    std::thread::spawn(move || std::io::copy(&mut output, &mut std::io::sink()));
}

fn address(index: usize) -> String {
    format!("10.77.{index}.2")
}

fn link_down(node: usize) {
    ip(&format!("link set c{node} down"));
}

fn link_up(node: usize) {
    ip(&format!("link set c{node} up"));
}

fn ip(arguments: &str) {
    let done = Command::new("ip").args(arguments.split(' ')).output().expect("ip runs");
    assert!(done.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&done.stderr));
}
