//! Waiters in separate processes: their order, shares and longest wait, and the cost of many waiters.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use redfence::lock::Mode;
use redfence::lock::clock::{Clock, SystemClock};

use crate::candidates::Candidate;
use crate::cost::{cost, median_of};
use crate::support::{Cluster, Options, Proxy};

const NODES: usize = 3;
const LOCK_NAME: &str = "shared";

/// The network delay of the distant process, each way.
const ONE_WAY_DELAY: Duration = Duration::from_millis(20);

/// The number of acquisitions over all clients in each measurement.
const ACQUISITIONS: u32 = 3_000;

/// One acquisition. Times are microseconds since 1970.
struct Acquisition {
    process: usize,
    requested: u64,
    acquired: u64,
}

pub(crate) fn report(rounds: usize) {
    println!("\nProcesses that hold one lock for 5 to 50 ms and ask again at once, {NODES} nodes:\n");
    println!(
        "| processes | turns | same holder again | shares | worst wait | in turns | scripts per turn and node |"
    );
    println!("|---|---|---|---|---|---|---|");
    for (processes, distant, seconds) in [(3, false, 10), (30, false, 30), (30, true, 30)] {
        compete(processes, distant, Duration::from_secs(seconds));
    }
    println!(
        "\nClients with their own connections take {ACQUISITIONS} turns without holding, {NODES} nodes:\n"
    );
    println!("| clients | time per turn | scripts per turn and node |\n|---|---|---|");
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    runtime.block_on(many_clients(rounds));
}

fn scripts(nodes: &Cluster) -> f64 {
    nodes.iter().map(|node| node.calls("evalsha") + node.calls("eval")).sum::<u64>() as f64 / NODES as f64
}

fn now() -> u64 {
    SystemClock::default().unix_micros()
}

fn compete(processes: usize, distant: bool, span: Duration) {
    let nodes = Cluster::with(NODES, &Options::new().append_only(false));
    let proxies: Vec<_> = nodes.iter().map(Proxy::unwatched).collect();
    proxies.iter().for_each(|proxy| proxy.delay(ONE_WAY_DELAY, ONE_WAY_DELAY));
    let start = |process: usize| {
        let urls =
            if distant && process == 1 { proxies.iter().map(Proxy::url).collect() } else { nodes.urls() };
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.arg("--waiter").arg(urls.join(",")).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("a process");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        lines.next().expect("it is ready").expect("a line");
        (child, lines)
    };
    let mut children: Vec<_> = (0..processes).map(start).collect();
    let (before, end) = (scripts(&nodes), now() + span.as_micros() as u64);
    for (seed, (child, _)) in children.iter_mut().enumerate() {
        writeln!(child.stdin.as_mut().expect("piped"), "{seed} {end}").expect("it listens");
    }
    let mut acquisitions = Vec::new();
    for (process, (mut child, lines)) in children.into_iter().enumerate() {
        acquisitions.extend(lines.map(|line| {
            let (requested, acquired) = two_numbers(&line.expect("a line"));
            Acquisition { process, requested, acquired }
        }));
        assert!(child.wait().expect("it has ended").success());
    }
    acquisitions.sort_by_key(|acquisition| acquisition.acquired);
    let total = acquisitions.len() as f64;
    let same_holder_share =
        acquisitions.windows(2).filter(|pair| pair[0].process == pair[1].process).count() as f64 / total;
    let share = |process| {
        acquisitions.iter().filter(|acquisition| acquisition.process == process).count() as f64
            * processes as f64
            / total
    };
    let (min_share, max_share) =
        (0..processes).map(share).fold((f64::MAX, 0.0_f64), |(a, b), x| (a.min(x), b.max(x)));
    let worst = Duration::from_micros(
        acquisitions
            .iter()
            .map(|acquisition| acquisition.acquired - acquisition.requested)
            .max()
            .unwrap_or(0),
    );
    let served_ahead = |(index, acquisition): (usize, &Acquisition)| {
        index - acquisitions.partition_point(|other| other.acquired < acquisition.requested)
    };
    let max_served_ahead = acquisitions.iter().enumerate().map(served_ahead).max().unwrap_or(0);
    let label = if distant {
        format!("{processes}, one {:?} away", ONE_WAY_DELAY * 2)
    } else {
        processes.to_string()
    };
    println!(
        "| {label} | {total} | {:.1}% | {min_share:.2} to {max_share:.2} | {worst:.2?} | {max_served_ahead} | {:.2} |",
        same_holder_share * 100.0,
        (scripts(&nodes) - before) / total
    );
}

fn two_numbers(line: &str) -> (u64, u64) {
    let (first, second) = line.trim().split_once(' ').expect("two words");
    (first.parse().expect("a number"), second.parse().expect("a number"))
}

/// Runs one competing process: it reads its seed and the end time, and prints its acquisitions.
pub(crate) fn wait_in_this_process(urls: &[String]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let locks = redfence::DistributedLock::builder().nodes(urls).build().expect("a lock");
        locks.acquire("warm-up").await.expect("all nodes are there").release().await;
        println!("ready");
        let (seed, end) = two_numbers(&std::io::stdin().lines().next().expect("an order").expect("a line"));
        let (mut rng, mut acquisitions) = (fastrand::Rng::with_seed(seed), Vec::new());
        while now() < end {
            let requested = now();
            let guard = locks.acquire(LOCK_NAME).await.expect("all nodes are there");
            acquisitions.push((requested, now()));
            tokio::time::sleep(Duration::from_millis(rng.u64(5..=50))).await;
            guard.release().await;
        }
        locks.drain(Duration::from_secs(1)).await;
        acquisitions.iter().for_each(|(requested, acquired)| println!("{requested} {acquired}"));
    });
}

async fn many_clients(rounds: usize) {
    let nodes = Cluster::with(NODES, &Options::new().append_only(false));
    let clients: Vec<_> =
        (0..1_000).map(|_| Arc::new(Candidate::redfence(&nodes.urls(), Mode::Fenced))).collect();
    let sizes = [1, 3, 10, 100, 1_000];
    let mut measured = sizes.map(|_| Vec::new());
    for round in 0..=rounds {
        for (size, measured) in sizes.iter().zip(&mut measured) {
            let spawn_client = |client: &Arc<Candidate>| {
                let (client, each) = (Arc::clone(client), ACQUISITIONS / size);
                tokio::spawn(async move {
                    for _ in 0..each {
                        client.release(LOCK_NAME, client.acquire(LOCK_NAME).await).await;
                    }
                })
            };
            let before = scripts(&nodes);
            let all = async {
                let ended = join_all(clients[..*size as usize].iter().map(spawn_client)).await;
                ended.into_iter().for_each(|ended| ended.expect("no panic"));
            };
            let time = cost(&nodes, ACQUISITIONS, all).await.time;
            // The first round connects and loads scripts.
            if round > 0 {
                measured.push((time, (scripts(&nodes) - before) as u32));
            }
        }
    }
    let base = median_of(measured[0].iter().map(|(time, _)| *time));
    for (size, measured) in sizes.iter().zip(&measured) {
        let time = median_of(measured.iter().map(|(time, _)| *time));
        let scripts =
            f64::from(median_of(measured.iter().map(|(_, scripts)| *scripts))) / f64::from(ACQUISITIONS);
        println!("| {size} | {time:.1?} ({:.2}) | {scripts:.2} |", time.div_duration_f64(base));
    }
}
