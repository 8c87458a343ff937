//! `redfence simulate --sweep`: the table, and the plot.

use std::path::Path;

use crate::workload::{Cell, Experiment, ExperimentError, Strategy, Sweep, SweepReport, Watch};
use plotters::prelude::*;

use super::experiment::show_progress;
use crate::args::SimulateArgs;
use crate::clock::random_seed;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::note;
use crate::{nodes, output};

/// The curves of each plot.
const STRATEGIES: [(&str, RGBColor); 3] = [
    ("locked", RGBColor(31, 87, 163)),
    ("optimistic", RGBColor(200, 80, 30)),
    ("adaptive", RGBColor(40, 130, 70)),
];

pub(crate) async fn run(global: &GlobalArgs, args: SimulateArgs) -> Result<Exit, Failure> {
    let (nodes, cluster) = nodes::urls_or_embedded(global).await?;
    let mut experiment = Experiment::new(Strategy::Adaptive, nodes);
    experiment.memory = args.memory.parse().map_err(|_| ExperimentError::UnknownMemory)?;
    experiment.ttl = args.ttl.unwrap_or(experiment.ttl);
    experiment.prefix = global.prefix.clone();
    experiment.allow_weak_quorum = global.allow_weak_quorum;
    experiment.seed = args.seed.unwrap_or_else(random_seed);
    let mut sweep = Sweep::new(experiment);
    sweep.cell_duration = args.duration;
    if let Some(file) = &args.svg {
        // Fail now rather than after minutes of measuring.
        std::fs::write(file, "").map_err(|error| unwritable(file, &error))?;
    }
    note!("{} combinations, {:?} each, seed {}", sweep.cells(), sweep.cell_duration, sweep.experiment.seed);
    let watch = Watch::default();
    let template = "  {bar:30} {pos}/{len} combinations, {elapsed}, {eta} to go";
    let report = show_progress(sweep.cells() as u64, template, &watch, sweep.run(&watch)).await?;
    drop(cluster);
    if let Some(file) = &args.svg {
        std::fs::write(file, plot(&report)).map_err(|error| unwritable(file, &error))?;
        note!("plotted into {}", file.display());
    }
    match global.json {
        true => output::json(&report)?,
        false => print(&report),
    }
    Ok(if report.is_exact() { Exit::Ok } else { Exit::LostUpdates })
}

fn unwritable(file: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Exit::Usage, format!("cannot write --svg {}: {error}", file.display()))
        .next("use a file in an existing directory")
}

fn print(report: &SweepReport) {
    let mut table = output::table(&[
        "work",
        "keys",
        "workers",
        "locked/s",
        "optimistic/s",
        "adaptive/s",
        "conflicts per update",
        "adaptive locks",
        "faster",
    ]);
    for (work, keys, workers) in combinations(report) {
        let at = |strategy: &str| cell(report, strategy, work, keys, workers);
        let (Some(locked), Some(optimistic), Some(adaptive)) =
            (at("locked"), at("optimistic"), at("adaptive"))
        else {
            continue;
        };
        let faster = match optimistic.updates_per_s >= locked.updates_per_s {
            true => "optimistic",
            false => "locked",
        };
        table.add_row([
            format!("{work} ms"),
            keys.to_string(),
            workers.to_string(),
            format!("{:.0}", locked.updates_per_s),
            format!("{:.0}", optimistic.updates_per_s),
            format!("{:.0}", adaptive.updates_per_s),
            format!("{:.2}", optimistic.conflicts_per_update),
            format!("{:.0} %", adaptive.locked * 100.0),
            faster.to_owned(),
        ]);
    }
    output::line(table);
    let lost: i64 = report.cells.iter().map(|cell| cell.lost).sum();
    let updates: u64 = report.cells.iter().map(|cell| cell.updates).sum();
    output::line(format_args!("{updates} updates, {lost} lost"));
}

/// Every combination of work, keys and workers, in the order measured.
fn combinations(report: &SweepReport) -> Vec<(u64, u32, u32)> {
    let mut combinations = Vec::new();
    for cell in &report.cells {
        let combination = (cell.work_ms, cell.keys, cell.workers);
        if combinations.last() != Some(&combination) {
            combinations.push(combination);
        }
    }
    combinations
}

fn cell<'a>(report: &'a SweepReport, strategy: &str, work: u64, keys: u32, workers: u32) -> Option<&'a Cell> {
    let matches = |cell: &&Cell| {
        cell.strategy == strategy && (cell.work_ms, cell.keys, cell.workers) == (work, keys, workers)
    };
    report.cells.iter().find(matches)
}

/// One panel for each work duration and number of keys: updates per second against workers.
fn plot(report: &SweepReport) -> String {
    let combinations = combinations(report);
    let mut work_durations: Vec<_> = combinations.iter().map(|combination| combination.0).collect();
    let mut keys: Vec<_> = combinations.iter().map(|combination| combination.1).collect();
    work_durations.sort_unstable();
    work_durations.dedup();
    keys.sort_unstable();
    keys.dedup();
    let mut svg = String::new();
    // Drawing into a string does not fail. If it did, the picture would be empty.
    let _ = draw(report, &work_durations, &keys, &mut svg);
    svg
}

fn draw(
    report: &SweepReport,
    work_durations: &[u64],
    keys: &[u32],
    svg: &mut String,
) -> Result<(), Box<dyn std::error::Error>> {
    let width = 280 * keys.len() as u32;
    let height = 240 * work_durations.len() as u32 + 40;
    let root = SVGBackend::with_string(svg, (width, height)).into_drawing_area();
    root.fill(&WHITE)?;
    let (legend, plots) = root.split_vertically(40);
    for (index, (name, colour)) in (0..).zip(STRATEGIES) {
        let left = 12 + 130 * index;
        legend.draw(&Rectangle::new([(left, 14), (left + 22, 20)], colour.filled()))?;
        legend.draw(&Text::new(name, (left + 28, 10), ("sans-serif", 14)))?;
    }
    legend.draw(&Text::new("updates per second over workers", (420, 10), ("sans-serif", 14)))?;
    let areas = plots.split_evenly((work_durations.len(), keys.len()));
    for (row, &work) in work_durations.iter().enumerate() {
        for (column, &key_count) in keys.iter().enumerate() {
            draw_panel(report, work, key_count, &areas[row * keys.len() + column])?;
        }
    }
    root.present()?;
    Ok(())
}

fn draw_panel(
    report: &SweepReport,
    work: u64,
    keys: u32,
    area: &DrawingArea<SVGBackend<'_>, plotters::coord::Shift>,
) -> Result<(), Box<dyn std::error::Error>> {
    let cells: Vec<_> =
        report.cells.iter().filter(|cell| cell.work_ms == work && cell.keys == keys).collect();
    let max = cells.iter().map(|cell| cell.updates_per_s).fold(1.0, f64::max) * 1.6;
    let min = cells.iter().map(|cell| cell.updates_per_s).fold(max, f64::min).max(0.5) / 1.6;
    let workers = cells.iter().map(|cell| cell.workers).max().unwrap_or(1);
    let title = format!("{keys} key{}, work {work} ms", if keys == 1 { "" } else { "s" });
    let mut chart = ChartBuilder::on(area)
        .caption(title, ("sans-serif", 14))
        .margin(8)
        .x_label_area_size(24)
        .y_label_area_size(52)
        .build_cartesian_2d((1..workers.max(2)).log_scale().base(2.0), (min..max).log_scale())?;
    chart.configure_mesh().light_line_style(WHITE).x_labels(6).y_labels(5).draw()?;
    for (name, colour) in STRATEGIES {
        let line: Vec<_> = cells
            .iter()
            .filter(|cell| cell.strategy == name)
            .map(|cell| (cell.workers, cell.updates_per_s))
            .collect();
        chart.draw_series(LineSeries::new(line.iter().copied(), colour.stroke_width(2)))?;
        chart.draw_series(line.iter().map(|&at| Circle::new(at, 3, colour.filled())))?;
    }
    Ok(())
}
