//! `cargo demo`: the tour on five embedded nodes, without the dependencies of the `redfence` command.

use std::error::Error;
use std::io::{self, IsTerminal, Write};
use std::num::NonZero;
use std::process::ExitCode;

use comfy_table::{ContentArrangement, Table, presets};
use redfence::lock::clock::{Entropy, SystemEntropy};
use redfence::node::EmbeddedCluster;
use redfence_demo::tour::{self, Tour};
use redfence_demo::workload::{Experiment, Strategy, Summary, Watch};
use tokio::runtime::Builder;
use tokio::task::spawn_blocking;

const NODES: usize = 5;
const USAGE: u8 = 64;

const NOTE_ON_TIMES: &str = "These are the times of an unoptimized build, about seven times slower than a release build.\n\
    Each core runs one stop at a time, so they overlap.";

type AnyError = Box<dyn Error + Send + Sync>;

fn main() -> ExitCode {
    if std::env::args_os().len() > 1 {
        eprintln!(
            "The demo takes no arguments. For other sizes or real nodes, see: cargo run --release -p redfence-cli -- tour --help"
        );
        return ExitCode::from(USAGE);
    }
    match run() {
        Ok(tour) if tour.is_as_expected() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            let causes = std::iter::successors(Some(&*error as &dyn Error), |&error| error.source());
            eprintln!("error: {}", causes.map(ToString::to_string).collect::<Vec<_>>().join(": "));
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<Tour, AnyError> {
    // The stops are independent, so each core runs one at a time.
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    let runtime = Builder::new_current_thread().max_blocking_threads(cores).build()?;
    let tour = runtime.block_on(run_stops());
    // After an error, do not wait for the remaining stops.
    runtime.shutdown_background();
    let tour = tour?;
    writeln!(io::stdout(), "\n{}\n{NOTE_ON_TIMES}", table(&tour))?;
    Ok(tour)
}

async fn run_stops() -> Result<Tour, AnyError> {
    let seed = (SystemEntropy::default().chance() * f64::from(u32::MAX)) as u64;
    // Each stop replaces these URLs with those of its own nodes.
    let nodes = vec!["redis://embedded".to_owned(); NODES];
    let base = Experiment { seed, ..Experiment::new(Strategy::None, nodes) };
    let stops = tour::stops(&base.nodes, true);
    writeln!(io::stderr(), "{}", tour::introduction(&base, true))?;

    let experiments = stops.iter().map(|stop| stop.experiment(&base));
    let running: Vec<_> =
        experiments.map(|experiment| spawn_blocking(move || run_alone(&experiment))).collect();
    let mut tour = Tour::new(seed);
    for (index, (stop, running)) in stops.iter().zip(running).enumerate() {
        writeln!(io::stderr(), "{} of {}: {} ..", index + 1, stops.len(), stop.title)?;
        let summary = running.await??;
        writeln!(io::stderr(), "        {}", tour.record(stop, summary))?;
    }
    Ok(tour)
}

/// Runs an experiment and its nodes on this thread. They take turns, so a second thread would only add wake-ups.
fn run_alone(experiment: &Experiment) -> Result<Summary, AnyError> {
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let cluster = EmbeddedCluster::start(NODES).await?;
        Ok(experiment.run_on(&cluster, &Watch::default()).await?)
    })
}

fn table(tour: &Tour) -> Table {
    let mut table = Table::new();
    table.load_style(if io::stdout().is_terminal() { presets::UTF8_FULL } else { presets::ASCII_FULL });
    table.set_content_arrangement(ContentArrangement::Dynamic).set_width(100);
    table.set_header(Tour::COLUMNS).add_rows(tour.rows());
    table
}
