//! `cargo demo`: the tour on five embedded nodes, without the dependencies of the `redfence` command.

use std::error::Error;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

use comfy_table::{ContentArrangement, Table, presets};
use redfence::lock::clock::{Entropy, SystemEntropy};
use redfence::node::EmbeddedCluster;
use redfence_demo::tour::{self, Tour};
use redfence_demo::workload::{Experiment, Strategy, Watch};

const NODES: usize = 5;
const USAGE: u8 = 64;

fn main() -> ExitCode {
    if std::env::args_os().len() > 1 {
        eprintln!(
            "The demo takes no arguments. For other sizes or real nodes, see: cargo run --release -- tour --help"
        );
        return ExitCode::from(USAGE);
    }
    // Workers and nodes take turns, so a second thread would only add wake-ups.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.map_err(Box::from).and_then(|runtime| runtime.block_on(run())) {
        Ok(tour) if tour.is_as_expected() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            let causes = std::iter::successors(Some(&*error), |&error| error.source());
            eprintln!("error: {}", causes.map(ToString::to_string).collect::<Vec<_>>().join(": "));
            ExitCode::FAILURE
        }
    }
}

async fn run() -> Result<Tour, Box<dyn Error>> {
    let cluster = EmbeddedCluster::start(NODES).await?;
    let seed = (SystemEntropy::default().chance() * f64::from(u32::MAX)) as u64;
    let base = Experiment { seed, ..Experiment::new(Strategy::None, cluster.urls()) };
    let stops = tour::stops(&base.nodes, true);
    let mut tour = Tour::new(seed);
    writeln!(io::stderr(), "{}", tour::introduction(&base, true))?;
    for (number, stop) in stops.iter().enumerate() {
        writeln!(io::stderr(), "{} of {}: {} ..", number + 1, stops.len(), stop.title)?;
        let summary = stop.experiment(&base).run_on(&cluster, &Watch::default()).await?;
        writeln!(io::stderr(), "        {}", tour.record(stop, summary))?;
    }
    writeln!(io::stdout(), "\n{}", table(&tour))?;
    Ok(tour)
}

fn table(tour: &Tour) -> Table {
    let mut table = Table::new();
    table.load_style(if io::stdout().is_terminal() { presets::UTF8_FULL } else { presets::ASCII_FULL });
    table.set_content_arrangement(ContentArrangement::Dynamic).set_width(100);
    table.set_header(Tour::COLUMNS).add_rows(tour.rows());
    table
}
