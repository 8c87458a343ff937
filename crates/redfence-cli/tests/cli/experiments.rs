//! The results of `simulate` and `tour`. Rule R9 of `proto/safety.md`: the counter checks tokens on reads and
//! on writes.

use std::collections::HashSet;

use crate::servers::Servers;
use crate::support::{SHORT_DEADLINE, wait_until};
use crate::{assert_fields, command, finish, redfence};

/// The faults that `--help` lists, except `mix`.
const FAULTS: [&str; 10] = [
    "pause",
    "node-restart",
    "node-empty",
    "node-hang",
    "partition-minority",
    "partition-majority",
    "clock-jump",
    "delay",
    "partition-workers",
    "partition-holder",
];

#[test]
fn repeated_runs_report_their_variation_and_one_csv_row_each() {
    let simulate = ["simulate", "--strategy", "none", "--runs", "3", "--ops", "400", "--csv"];
    let output = redfence(&simulate).expect(0).stdout;
    let lines: Vec<Vec<_>> = output.lines().map(|line| line.split(',').collect()).collect();
    assert_eq!(lines.len(), 4, "{output}");
    assert!(lines.iter().all(|line| line.len() == lines[0].len()), "{output}");
    let column = |name| lines[0].iter().position(|column| *column == name).expect("a column");
    let number = |line: &[&str], name| line[column(name)].parse::<i64>().expect("a number");
    for line in &lines[1..] {
        assert_eq!(number(line, "final") + number(line, "lost"), number(line, "expected"), "{output}");
    }
    redfence(&[&simulate[..], &["--json"]].concat()).expect(2).expect_stderr("--json and --csv");
    let json = redfence(&["simulate", "--strategy", "none", "--runs", "4", "--ops", "400", "--json"]);
    let report = json.expect(0).json();
    let lost = |name: &str| report[name].as_f64().expect("a number");
    assert!(lost("min_lost") <= lost("mean_lost") && lost("mean_lost") <= lost("max_lost"), "{report}");
    assert_eq!(lost("stddev_lost") == 0.0, lost("min_lost") == lost("max_lost"), "{report}");
    assert_eq!(lost("min_final") + lost("max_lost"), lost("expected"), "{report}");
}

#[test]
fn without_a_lock_updates_are_lost_and_the_exit_code_is_zero() {
    let mut simulate = command(&["simulate", "--strategy", "none", "--runs", "3", "--ops", "400", "--json"]);
    // On one thread the workers alternate. On several, preemption allows any result from 2 to 1200.
    simulate.args(["--seed", "1"]).env("TOKIO_WORKER_THREADS", "1");
    let report = finish(simulate).expect(0).json();
    let names = [
        "schema",
        "strategy",
        "workers",
        "ops_per_worker",
        "expected",
        "fault",
        "runs",
        "mean_final",
        "mean_lost",
        "mean_lost_pct",
        "stddev_final",
        "min_final",
        "max_final",
        "stddev_lost",
        "min_lost",
        "max_lost",
        "acquire_us",
        "ops_per_s",
    ];
    assert_fields(&report, &names);
    let run = &report["runs"][0];
    let names = [
        "final",
        "lost",
        "wall_ms",
        "acquisitions",
        "retries",
        "conflicts",
        "fenced_rejections",
        "faults_injected",
    ];
    assert_fields(run, &names);
    assert!(report["fault"].is_null() && run["faults_injected"].as_object().unwrap().is_empty(), "{report}");
    assert_fields(&report["acquire_us"], &["p50", "p99"]);
    assert_eq!((&report["expected"], report["runs"].as_array().unwrap().len()), (&1200.into(), 3));
    for run in report["runs"].as_array().unwrap() {
        let (last, lost) = (run["final"].as_i64().unwrap(), run["lost"].as_i64().unwrap());
        assert!(lost > 0 && last + lost == 1200, "{run}");
        assert!(last >= 400, "one worker's own updates cannot all be lost: {run}");
    }
    let runs = report["runs"].as_array().unwrap();
    assert!(runs.iter().any(|run| run["final"] != 400), "nobody ever built on another's update: {report}");
    let lost = report["mean_lost"].as_f64().unwrap();
    let percent = report["mean_lost_pct"].as_f64().unwrap();
    assert!((percent - lost / 12.0).abs() < 0.02, "{report}");
}

#[test]
fn with_a_lock_every_update_counts() {
    for strategy in ["classic", "fenced"] {
        let report = redfence(&["simulate", "--strategy", strategy, "--ops", "100", "--runs", "2", "--json"]);
        let report = report.expect(0).json();
        for run in report["runs"].as_array().unwrap() {
            assert_eq!((&run["final"], &run["lost"]), (&300.into(), &0.into()), "{report}");
            assert!(run["acquisitions"].as_u64().unwrap() >= 300, "{report}");
        }
        assert!(report["acquire_us"]["p50"].as_u64().unwrap() > 0, "{report}");
    }
}

#[test]
fn a_pause_costs_classic_redlock_updates_and_fenced_redlock_none() {
    assert_late_write_needs_fencing("pause");
}

#[test]
fn a_partitioned_holder_costs_classic_redlock_updates_and_fenced_redlock_none() {
    assert_late_write_needs_fencing("partition-holder");
}

/// A write that arrives after its lease overwrites what others did, unless the counter checks tokens.
fn assert_late_write_needs_fencing(fault: &str) {
    let run = |strategy: &str, code: i32| {
        let args = ["simulate", "--strategy", strategy, "--fault", fault, "--ops", "60", "--json"];
        redfence(&args).expect(code).json()["runs"][0].clone()
    };
    let classic = run("classic", 1);
    assert!(classic["lost"].as_i64() > Some(0), "{classic}");
    let fenced = run("fenced", 0);
    assert_eq!(fenced["final"], 180, "{fenced}");
    assert!(fenced["fenced_rejections"].as_u64() > Some(0), "{fenced}");
    assert!(fenced["retries"].as_u64() > Some(0), "{fenced}");
}

/// The nodes grant the lock again while the first lease is still valid by its holder's clock.
#[test]
fn a_clock_jump_costs_classic_redlock_updates_and_fenced_redlock_none() {
    let run = |strategy: &str, code: i32| {
        let args = [
            "simulate",
            "--strategy",
            strategy,
            "--fault",
            "clock-jump",
            "--ttl",
            "20s",
            "--ops",
            "60",
            "--json",
        ];
        redfence(&args).expect(code).json()["runs"][0].clone()
    };
    let classic = run("classic", 1);
    assert!(classic["lost"].as_i64().unwrap() > 0, "{classic}");
    let fenced = run("fenced", 0);
    assert_eq!((&fenced["final"], &fenced["faults_injected"]["clock-jump"]), (&180.into(), &3.into()));
    assert!(fenced["fenced_rejections"].as_u64().unwrap() > 0, "{fenced}");
}

#[test]
#[ignore = "long"]
fn every_fault_is_injected_and_counted_and_fenced_redlock_loses_nothing() {
    let with_fault = |fault: &str, ops: &str| {
        let args = ["simulate", "--fault", fault, "--ops", ops, "--json"];
        redfence(&args).expect(0).json()
    };
    for fault in FAULTS {
        let report = with_fault(fault, "100");
        assert_eq!((&report["fault"], &report["mean_final"]), (&fault.into(), &300.0.into()));
        let injected = report["runs"][0]["faults_injected"][fault].as_u64();
        assert!(injected >= Some(1), "{report}");
    }
    let mix = with_fault("mix", "300");
    assert_eq!(mix["mean_final"], 900.0);
    assert!(mix["runs"][0]["faults_injected"].as_object().unwrap().len() >= 4, "{mix}");
    assert_eq!(with_fault("delay,pause,delay", "5")["fault"], "pause,delay");
}

#[test]
fn external_nodes_support_network_faults_but_not_node_faults() {
    let nodes = Servers::start(3);
    let simulate = |fault: &str| nodes.redfence(&["simulate", "--fault", fault, "--ops", "100", "--json"]);
    for fault in ["partition-majority", "node-hang", "partition-workers", "partition-holder"] {
        let report = simulate(fault).expect(0).json();
        assert_eq!(report["mean_final"], 300.0);
        assert!(report["runs"][0]["faults_injected"][fault].as_u64() >= Some(1), "{report}");
    }
    for fault in ["node-restart", "node-empty", "clock-jump"] {
        simulate(fault).expect(2).expect_stderr("needs nodes inside this process; use --nodes embedded:5");
    }
    let mix = simulate("mix").expect(0).json();
    assert_eq!(mix["fault"], "pause,node-hang,partition-minority,partition-majority,delay");
}

#[test]
fn the_counter_may_be_in_redis_and_is_gone_afterwards() {
    let nodes = Servers::start(3);
    let memory = format!("redis:{}", nodes.0[0].url);
    let simulate = |strategy: &str, code: i32| {
        let args = ["simulate", "--strategy", strategy, "--ops", "60", "--memory", &memory, "--json"];
        nodes.redfence(&args).expect(code).json()
    };
    assert!(simulate("none", 0)["mean_lost"].as_f64().unwrap() > 0.0);
    assert_eq!(simulate("classic", 0)["mean_final"], 180.0);
    assert_eq!(simulate("fenced", 0)["mean_final"], 180.0);
    let left: HashSet<String> = nodes.query(0, &["KEYS", "*"]);
    // The index keeps an empty member, so that its loss can be detected.
    let indexed: Vec<String> = nodes.query(0, &["ZRANGEBYLEX", "redfence-simulation:keys", "-", "+"]);
    assert_eq!(indexed, [""]);
    let expected =
        ["redfence:node", "redfence-simulation:store", "redfence-simulation:keys"].map(String::from);
    assert_eq!(
        left,
        HashSet::from(expected),
        "only what must stay at a node, and whose tokens the counters compare"
    );
}

#[test]
fn no_protected_strategy_loses_updates_in_any_store() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = Servers::start(3);
    let stores = [
        "in-process".to_owned(),
        format!("sqlite:{}", folder.path().join("counter.db").display()),
        format!("redis:{}", nodes.0[0].url),
    ];
    for memory in &stores {
        for strategy in ["optimistic", "adaptive", "fenced"] {
            let args = ["simulate", "--strategy", strategy, "--ops", "40", "--memory", memory, "--json"];
            let summary = nodes.redfence(&args).expect(0).json();
            assert_eq!(summary["mean_final"], 120.0, "{strategy} in {memory}: {summary}");
        }
    }
    // Without a lock or version checks, the same store loses updates.
    let args = ["simulate", "--strategy", "none", "--ops", "200", "--memory", &stores[1], "--json"];
    assert!(nodes.redfence(&args).expect(0).json()["mean_lost"].as_f64().unwrap() > 0.0);
}

#[test]
#[ignore = "long"]
fn a_sweep_measures_every_combination_and_is_exact_in_each() {
    let folder = tempfile::tempdir().unwrap();
    let svg = folder.path().join("sweep.svg");
    let args = ["simulate", "--sweep", "--duration", "5ms", "--svg", svg.to_str().unwrap(), "--json"];
    let report = redfence(&args).expect(0).json();
    assert_eq!(report["schema"], "redfence.sweep/1");
    let cells = report["cells"].as_array().unwrap();
    assert_eq!(cells.len(), 3 * 6 * 4 * 3);
    assert!(cells.iter().all(|cell| cell["lost"] == 0 && cell["updates"].as_u64() > Some(0)), "{report}");
    assert_fields(
        &cells[0],
        &[
            "strategy",
            "workers",
            "keys",
            "work_ms",
            "updates",
            "updates_per_s",
            "conflicts_per_update",
            "locked",
            "p50_ms",
            "p99_ms",
            "lost",
        ],
    );
    let drawn = std::fs::read_to_string(&svg).unwrap();
    assert!(drawn.starts_with("<svg") && drawn.contains("64 keys, work 10 ms"), "{:.200}", drawn);
}

#[test]
fn an_experiment_stops_on_a_signal_and_releases_what_it_holds() {
    let nodes = Servers::start(3);
    let mut long = nodes.command(&["simulate", "--ops", "1000000"]);
    long.stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null());
    let mut long = crate::support::KillOnDrop::spawn(&mut long).unwrap();
    let number = redfence_proto::node::keys::Keys::new("", "simulation/counter").slot.to_string();
    let used = || nodes.query::<bool>(0, &["HEXISTS", "redfence:node", &number]);
    wait_until(SHORT_DEADLINE, used);
    let pid = rustix::process::Pid::from_raw(i32::try_from(long.id()).unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    wait_until(SHORT_DEADLINE, || long.has_ended());
    assert_eq!(long.child().wait().unwrap().code(), Some(130));
    let left = [0, 1, 2].map(|node| nodes.query::<Option<String>>(node, &["GET", "simulation/counter"]));
    assert_eq!(left, [None, None, None], "who still holds the lock at each node");
}

#[test]
fn the_tour_needs_no_server_and_reports_its_results() {
    let result = redfence(&["tour", "--ops", "20", "--seed", "7"]).expect(0);
    for part in ["no lock", "classic Redlock", "fenced Redlock", "60 of 60", "what happened"] {
        assert!(result.stdout.contains(part), "{part:?} is not in {}", result.stdout);
    }
    result.expect_stderr("3 workers share one counter").expect_stderr("seed 7").expect_stderr("8 of 8");
    let mut tour = command(&["tour", "--ops", "20", "--seed", "7", "--json"]);
    // On several threads, one worker may end before the next begins.
    tour.env("TOKIO_WORKER_THREADS", "1");
    let tour = finish(tour).expect(0).json();
    assert_fields(&tour, &["schema", "seed", "stops"]);
    let stops = tour["stops"].as_array().unwrap();
    let seen: Vec<_> = stops.iter().map(|stop| stop["summary"]["strategy"].as_str().unwrap()).collect();
    assert_eq!(seen, ["none", "classic", "fenced", "classic", "fenced", "fenced", "classic", "fenced"]);
    assert!(stops[0]["summary"]["mean_lost"].as_f64().unwrap() > 0.0, "{tour}");
    assert_eq!(
        (&stops[2]["summary"]["mean_lost"], &stops[4]["summary"]["mean_lost"]),
        (&0.0.into(), &0.0.into())
    );
    assert_eq!(stops[4]["fault"], "pause");
    assert_eq!(stops[5]["fault"], "partition-majority,node-restart");
    assert_eq!(stops[5]["summary"]["mean_final"], 60.0);
    assert_eq!(stops[6]["fault"], "partition-workers,partition-holder");
    assert!(stops[6]["summary"]["mean_lost"].as_f64().unwrap() > 0.0, "{tour}");
    assert_eq!(stops[7]["fault"], stops[6]["fault"]);
    assert_eq!(stops[7]["summary"]["mean_final"], 60.0);
    assert!(stops[7]["summary"]["runs"][0]["fenced_rejections"].as_u64().unwrap() > 0, "{tour}");
}

#[test]
fn lock_events_are_logged_only_with_rust_log() {
    let nodes = Servers::start(3);
    let quiet = nodes.redfence(&["acquire", "quiet"]).expect(0);
    assert!(!quiet.stderr.contains("INFO"), "{}", quiet.stderr);
    let mut verbose = command(&["acquire", "loud"]);
    verbose.env("REDFENCE_NODES", nodes.urls()).env("RUST_LOG", "redfence=info");
    let verbose = finish(verbose).expect(0);
    verbose.expect_stderr("acquired").expect_stderr("kept");
    verbose.json();
}
