//! Waiters in separate processes: their order, shares and longest wait, and the cost of a crowd.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use redfence::lock::Mode;
use redfence::lock::clock::{Clock, SystemClock};

use crate::candidates::Candidate;
use crate::cost::{cost, middle};
use crate::support::{Cluster, Options, Proxy};

const NODES: usize = 3;
const NAME: &str = "shared";

/// The network delay of the distant process, each way.
const DISTANCE: Duration = Duration::from_millis(20);

/// Turns that a crowd takes in each measurement.
const TURNS: u32 = 3_000;

/// One acquisition. Times are microseconds since 1970.
struct Turn {
    process: usize,
    asked: u64,
    acquired: u64,
}

pub(crate) fn make(rounds: usize) {
    println!("\nProcesses that hold one lock for 5 to 50 ms and ask again at once, {NODES} nodes:\n");
    println!(
        "| processes | turns | same holder again | shares | worst wait | in turns | scripts per turn and node |"
    );
    println!("|---|---|---|---|---|---|---|");
    for (processes, distant, seconds) in [(3, false, 10), (30, false, 30), (30, true, 30)] {
        compete(processes, distant, Duration::from_secs(seconds));
    }
    println!("\nClients with their own connections take {TURNS} turns without holding, {NODES} nodes:\n");
    println!("| clients | time per turn | scripts per turn and node |\n|---|---|---|");
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    runtime.block_on(crowds(rounds));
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
    proxies.iter().for_each(|proxy| proxy.delay(DISTANCE, DISTANCE));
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
    let mut turns = Vec::new();
    for (process, (mut child, lines)) in children.into_iter().enumerate() {
        turns.extend(lines.map(|line| {
            let (asked, acquired) = two_numbers(&line.expect("a line"));
            Turn { process, asked, acquired }
        }));
        assert!(child.wait().expect("it has ended").success());
    }
    turns.sort_by_key(|turn| turn.acquired);
    let total = turns.len() as f64;
    let again = turns.windows(2).filter(|pair| pair[0].process == pair[1].process).count() as f64 / total;
    let share = |process| {
        turns.iter().filter(|turn| turn.process == process).count() as f64 * processes as f64 / total
    };
    let (least, most) = (0..processes).map(share).fold((f64::MAX, 0.0_f64), |(a, b), x| (a.min(x), b.max(x)));
    let worst = Duration::from_micros(turns.iter().map(|turn| turn.acquired - turn.asked).max().unwrap_or(0));
    let passed =
        |(index, turn): (usize, &Turn)| index - turns.partition_point(|other| other.acquired < turn.asked);
    let in_turns = turns.iter().enumerate().map(passed).max().unwrap_or(0);
    let who =
        if distant { format!("{processes}, one {:?} away", DISTANCE * 2) } else { processes.to_string() };
    println!(
        "| {who} | {total} | {:.1}% | {least:.2} to {most:.2} | {worst:.2?} | {in_turns} | {:.2} |",
        again * 100.0,
        (scripts(&nodes) - before) / total
    );
}

fn two_numbers(line: &str) -> (u64, u64) {
    let (first, second) = line.trim().split_once(' ').expect("two words");
    (first.parse().expect("a number"), second.parse().expect("a number"))
}

/// The life of one competing process: it reads its seed and the end time, and prints its turns.
pub(crate) fn wait_in_this_process(urls: &[String]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let locks = redfence::DistributedLock::builder().nodes(urls).build().expect("a lock");
        locks.acquire("warm-up").await.expect("all nodes are there").release().await;
        println!("ready");
        let (seed, end) = two_numbers(&std::io::stdin().lines().next().expect("an order").expect("a line"));
        let (mut rng, mut turns) = (fastrand::Rng::with_seed(seed), Vec::new());
        while now() < end {
            let asked = now();
            let guard = locks.acquire(NAME).await.expect("all nodes are there");
            turns.push((asked, now()));
            tokio::time::sleep(Duration::from_millis(rng.u64(5..=50))).await;
            guard.release().await;
        }
        locks.drain(Duration::from_secs(1)).await;
        turns.iter().for_each(|(asked, acquired)| println!("{asked} {acquired}"));
    });
}

async fn crowds(rounds: usize) {
    let nodes = Cluster::with(NODES, &Options::new().append_only(false));
    let clients: Vec<_> =
        (0..1_000).map(|_| Arc::new(Candidate::redfence(&nodes.urls(), Mode::Fenced))).collect();
    let sizes = [1, 3, 10, 100, 1_000];
    let mut measured = sizes.map(|_| Vec::new());
    for round in 0..=rounds {
        for (size, measured) in sizes.iter().zip(&mut measured) {
            let take_turns = |client: &Arc<Candidate>| {
                let (client, each) = (Arc::clone(client), TURNS / size);
                tokio::spawn(async move {
                    for _ in 0..each {
                        client.release(NAME, client.acquire(NAME).await).await;
                    }
                })
            };
            let before = scripts(&nodes);
            let all = async {
                let ended = join_all(clients[..*size as usize].iter().map(take_turns)).await;
                ended.into_iter().for_each(|ended| ended.expect("no panic"));
            };
            let time = cost(&nodes, TURNS, all).await.time;
            // The first round connects and loads scripts.
            if round > 0 {
                measured.push((time, (scripts(&nodes) - before) as u32));
            }
        }
    }
    let base = middle(measured[0].iter().map(|(time, _)| *time));
    for (size, measured) in sizes.iter().zip(&measured) {
        let time = middle(measured.iter().map(|(time, _)| *time));
        let scripts = f64::from(middle(measured.iter().map(|(_, scripts)| *scripts))) / f64::from(TURNS);
        println!("| {size} | {time:.1?} ({:.2}) | {scripts:.2} |", time.div_duration_f64(base));
    }
}
