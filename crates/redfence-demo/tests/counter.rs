//! The demo at its full size, and its workload on five real Redis nodes that restart.

use std::process::Command;

use redfence_testing::{live, require_nothing, run_live};

fn main() {
    run_live();
}

#[live(needs = require_nothing)]
fn the_demo_ends_at_3000_only_with_fencing() {
    let demo = Command::new(env!("CARGO_BIN_EXE_tour")).output().expect("the demo starts");
    let progress = String::from_utf8_lossy(&demo.stderr);
    let table = String::from_utf8_lossy(&demo.stdout);
    assert!(demo.status.success(), "{progress}{table}");
    let count = |title: &str| -> u64 {
        let (_, result) = progress.split_once(&format!(": {title} ..")).expect("a stop of this title");
        result.split_whitespace().next().and_then(|count| count.parse().ok()).expect("a count")
    };
    let explanations = last_column(&table);

    assert!(count("classic Redlock, with a pause") < 3000, "{table}");
    assert_eq!(count("fenced Redlock, with a pause"), 3000);

    assert_eq!(count("fenced Redlock, with partitions and restarts"), 3000);
    assert!(explanations.contains("was cut off (3x), and a minority restarted"), "{table}");

    assert!(count("classic Redlock, with partitioned workers") < 3000, "{table}");
    assert_eq!(count("fenced Redlock, with partitioned workers"), 3000);
    assert_eq!(explanations.matches("The network split the workers").count(), 2, "{table}");
    assert!(explanations.contains("The counter rejected the late write"), "{table}");

    assert!(table.contains("unoptimized build"), "{table}");
}

/// The text of a table's last column, on one line.
fn last_column(table: &str) -> String {
    let cells = table.lines().filter_map(|line| line.rsplit('|').nth(1));
    cells.map(str::trim).collect::<Vec<_>>().join(" ")
}

#[live(needs = require_nothing)]
fn the_demo_refuses_arguments() {
    let demo = Command::new(env!("CARGO_BIN_EXE_tour")).arg("--ops=5").output().expect("the demo starts");
    assert_eq!(demo.status.code(), Some(64));
    assert!(String::from_utf8_lossy(&demo.stderr).contains("tour --help"));
}

/// The test servers need Unix.
#[cfg(unix)]
mod real_nodes {
    use redfence_demo::workload::{Experiment, Fault, Strategy, Watch};
    use redfence_testing::{Cluster, DEADLINE, Options, Restart, live, wait_until};

    /// The experiment cuts the connections. The test restarts the servers, without their data.
    #[live(multi_thread)]
    async fn the_count_is_3000_through_outages_and_empty_restarts() {
        let nodes = Cluster::with(5, &Options::new().append_only(false));
        let experiment = Experiment {
            faults: vec![Fault::PartitionMajority],
            ttl: Fault::PartitionMajority.default_ttl(),
            ..Experiment::new(Strategy::Fenced, nodes.urls())
        };
        let watch = Watch::default();
        let restarts = tokio::task::spawn_blocking({
            let watch = watch.clone();
            move || (restart_in_turn(&nodes, &watch), nodes)
        });

        let summary = experiment.run(&watch).await.expect("the experiment runs");
        let (restarts, _nodes) = restarts.await.expect("the nodes restart");

        let run = &summary.runs[0];
        assert_eq!(run.final_value, 3000, "{run:?}");
        assert!(
            run.faults_injected[Fault::PartitionMajority.name()] > 0 && restarts > 0,
            "{restarts}; {run:?}"
        );
    }

    /// Restarts each node once, after the previous one has rejoined. Returns how many restarted during the work.
    fn restart_in_turn(nodes: &Cluster, watch: &Watch) -> usize {
        let finished = || watch.done() == 3000;
        let mut restarts = 0;
        for (node, after) in nodes.iter().zip((100..).step_by(500)) {
            wait_until(DEADLINE * 2, || watch.done() >= after);
            node.kill();
            restarts += usize::from(!finished());
            node.restart(Restart::Empty);
            wait_until(DEADLINE * 2, || node.votes() || finished());
        }
        restarts
    }
}
