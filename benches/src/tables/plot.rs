//! Plots the scaling measurements as SVG.

use std::path::Path;

use plotters::prelude::*;

/// One panel of the picture.
pub(crate) struct Series {
    title: &'static str,
    x_label: &'static str,
    y_label: &'static str,
    points: Vec<(f64, f64)>,
}

impl Series {
    pub(crate) const fn new(title: &'static str, x_label: &'static str, y_label: &'static str) -> Self {
        Self { title, x_label, y_label, points: Vec::new() }
    }

    pub(crate) fn push(&mut self, x: usize, y: f64) {
        self.points.push((x as f64, y));
    }
}

/// Draws one panel for each series, in two columns.
pub(crate) fn write(file: &Path, all: &[Series]) -> Result<(), Box<dyn std::error::Error>> {
    let rows = all.len().div_ceil(2);
    let height = 260 * u32::try_from(rows)?;
    let root = SVGBackend::new(file, (840, height)).into_drawing_area();
    root.fill(&WHITE)?;
    for (series, area) in all.iter().zip(root.split_evenly((rows, 2))) {
        let max_x = series.points.iter().map(|point| point.0).fold(1.0, f64::max);
        let max_y = series.points.iter().map(|point| point.1).fold(0.0, f64::max) * 1.15;
        let mut chart = ChartBuilder::on(&area);
        chart.caption(series.title, ("sans-serif", 15)).margin(12);
        chart.x_label_area_size(34).y_label_area_size(56);
        // Both axes start at zero, so proportional growth is a straight line through the origin.
        let mut chart = chart.build_cartesian_2d(0.0..max_x * 1.05, 0.0..max_y)?;
        let mut mesh = chart.configure_mesh();
        mesh.light_line_style(WHITE)
            .x_labels(6)
            .y_labels(5)
            .x_desc(series.x_label)
            .y_desc(series.y_label)
            .draw()?;
        chart.draw_series(LineSeries::new(series.points.iter().copied(), BLUE.stroke_width(2)))?;
        chart.draw_series(series.points.iter().map(|&at| Circle::new(at, 3, BLUE.filled())))?;
    }
    root.present()?;
    Ok(())
}
