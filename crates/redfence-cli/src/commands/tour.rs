//! `redfence tour`: a series of experiments that show what a lock prevents.

use redfence_demo::tour::{self, Tour};

use super::experiment::run_with_progress;
use crate::args::TourArgs;
use crate::clock::random_seed;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::note;
use crate::workload::{Experiment, Strategy};
use crate::{nodes, output, telemetry};

pub(crate) async fn run(global: &GlobalArgs, args: TourArgs) -> Result<Exit, Failure> {
    global.reject_mode("omit --mode: the tour shows both modes; redfence simulate --strategy shows one")?;
    telemetry::serve_metrics(global)?;
    let (nodes, cluster) = nodes::urls_or_embedded(global).await?;
    let base = Experiment {
        workers: args.workers,
        ops: args.ops,
        seed: args.seed.unwrap_or_else(random_seed),
        prefix: global.prefix.clone(),
        allow_weak_quorum: global.allow_weak_quorum,
        ..Experiment::new(Strategy::None, nodes)
    };
    let stops = tour::stops(&base.nodes, cluster.is_some());
    let mut tour = Tour::new(base.seed);
    note!("{}", tour::introduction(&base, cluster.is_some()));
    for (number, stop) in stops.iter().enumerate() {
        note!("{} of {}: {} ..", number + 1, stops.len(), stop.title);
        let summary = run_with_progress(&stop.experiment(&base), cluster.as_ref()).await?;
        note!("        {}", tour.record(stop, summary));
    }
    note!();
    match global.json {
        true => output::json(&tour)?,
        false => output::line(output::table(&Tour::COLUMNS).add_rows(tour.rows())),
    }
    Ok(if tour.is_as_expected() { Exit::Ok } else { Exit::LostUpdates })
}
