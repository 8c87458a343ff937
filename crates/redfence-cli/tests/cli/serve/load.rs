//! Many clients of one server.
//!
//! `REDFENCE_LOAD=full REDFENCE_BIN=target/release/redfence scripts/test --test cli load -- --nocapture`
//! runs it at full size, and prints its rates.

use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Barrier, Mutex};
use std::time::Duration;

use serde_json::json;

use super::daemon::Daemon;
use crate::command;
use crate::support::Stopwatch;

/// Clients that call at the same time.
const CALLERS: usize = 32;

/// Makes the calls on [`CALLERS`] threads, and returns their sorted latencies.
fn measure_latencies(calls: usize, call: impl Fn(usize) + Sync) -> Vec<Duration> {
    let (next, times) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|threads| {
        for _ in 0..CALLERS {
            threads.spawn(|| {
                while let Some(index) =
                    Some(next.fetch_add(1, Ordering::Relaxed)).filter(|next| *next < calls)
                {
                    let stopwatch = Stopwatch::start();
                    call(index);
                    times.lock().expect("no panic").push(stopwatch.elapsed());
                }
            });
        }
    });
    let mut times = times.into_inner().expect("no panic");
    times.sort_unstable();
    times
}

fn report(what: &str, stopwatch: Stopwatch, times: &[Duration]) {
    let rate = times.len() as f64 / stopwatch.elapsed().as_secs_f64();
    let (median, p99) = (times[times.len() / 2], times[times.len() * 99 / 100]);
    println!("{what}: {rate:.0}/s, median {median:.1?}, 99 % within {p99:.1?}");
}

fn memory_of(server: &Daemon) -> String {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.process.id())).unwrap_or_default();
    status.lines().find(|line| line.starts_with("VmRSS")).unwrap_or("unknown").to_owned()
}

#[test]
fn one_server_holds_many_leases_and_lets_many_wait() {
    let full = std::env::var("REDFENCE_LOAD").is_ok_and(|load| load == "full");
    let (leases, waiters) = if full { (10_000, 1_000) } else { (500, 100) };
    let serve = match std::env::var("REDFENCE_BIN") {
        Ok(binary) if full => {
            let mut serve = Command::new(binary);
            serve.args(["serve", "--embedded", "3"]);
            serve
        }
        _ => command(&["serve", "--embedded", "3"]),
    };
    let daemon = Daemon::start_as(serve, &[]);
    println!("at the start: {}", memory_of(&daemon));

    let held = Mutex::new(Vec::new());
    let stopwatch = Stopwatch::start();
    let times = measure_latencies(leases, |index| {
        let lease = daemon.lease(&format!("r/{index}"), 300_000);
        held.lock().unwrap().push(lease);
    });
    report("acquire", stopwatch, &times);
    let held = held.into_inner().unwrap();
    println!("{leases} leases: {}", memory_of(&daemon));

    let stopwatch = Stopwatch::start();
    let times = measure_latencies(leases, |index| drop(daemon.heartbeat(&held[index]).expect(200)));
    report("heartbeat", stopwatch, &times);

    // All clients wait for one lock, and each releases it immediately.
    let (first, ready) = (daemon.lease("one", 300_000), Barrier::new(waiters + 1));
    let (served, stopwatch) = std::thread::scope(|threads| {
        let wait = |_| {
            threads.spawn(|| {
                ready.wait();
                let request = json!({ "resource": "one", "ttl_ms": 60_000, "wait_ms": 60_000 });
                let response = daemon.post("/v1/leases", &request);
                response.status == 201
                    && daemon.release(response.json()["lease_id"].as_str().unwrap()) == "released"
            })
        };
        let waiting: Vec<_> = (0..waiters).map(wait).collect();
        ready.wait();
        daemon.await_gauge("redfence_waiters", waiters);
        println!("{waiters} waiters more: {}", memory_of(&daemon));
        let stopwatch = Stopwatch::start();
        daemon.release(&first);
        (waiting.into_iter().map(|one| usize::from(one.join().unwrap())).sum::<usize>(), stopwatch)
    });
    println!("{served} of {waiters} waiters were served in turn within {:.1?}", stopwatch.elapsed());
    assert_eq!(served, waiters);

    let stopwatch = Stopwatch::start();
    let times = measure_latencies(leases, |index| assert_eq!(daemon.release(&held[index]), "released"));
    report("release", stopwatch, &times);
}
