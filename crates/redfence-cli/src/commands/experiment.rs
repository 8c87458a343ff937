//! Runs an experiment for the user: shows its progress, stops it at Ctrl-C, and turns its errors
//! into exit codes.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use redfence::memory::UpdateError;
use redfence::node::EmbeddedCluster;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::signals;
use crate::workload::{Experiment, ExperimentError, Summary, Watch};

/// Runs an experiment with its progress on the terminal, and stops it at Ctrl-C, so that no key is
/// left.
pub(crate) async fn run_with_progress(
    experiment: &Experiment,
    cluster: Option<&EmbeddedCluster>,
) -> Result<Summary, Failure> {
    let total = experiment.expected().saturating_mul(u64::from(experiment.runs));
    let template = "  {bar:30} {pos}/{len} increments, {per_sec}, {elapsed}";
    let watch = Watch::default();
    let running = async {
        match cluster {
            None => experiment.run(&watch).await,
            Some(cluster) => experiment.run_on(cluster, &watch).await,
        }
    };
    show_progress(total, template, &watch, running).await
}

/// Shows the progress of some work, and stops it at Ctrl-C.
pub(crate) async fn show_progress<T>(
    total: u64,
    template: &str,
    watch: &Watch,
    running: impl Future<Output = Result<T, ExperimentError>>,
) -> Result<T, Failure> {
    let bar = ProgressBar::with_draw_target(Some(total), ProgressDrawTarget::stderr());
    bar.set_style(ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()));
    tokio::pin!(running);
    let stop = signals::stop();
    tokio::pin!(stop);
    let mut stopped = None;
    let mut tick = tokio::time::interval(Duration::from_millis(100));
    let ended = loop {
        tokio::select! {
            ended = &mut running => break ended,
            exit = &mut stop, if stopped.is_none() => {
                watch.stop();
                stopped = Some(exit);
            }
            _ = tick.tick() => bar.set_position(watch.done()),
        }
    };
    bar.finish_and_clear();
    ended.map_err(|error| {
        let mut failure = Failure::from(error);
        failure.exit = stopped.unwrap_or(failure.exit);
        failure
    })
}

impl From<ExperimentError> for Failure {
    fn from(error: ExperimentError) -> Self {
        let exit = match error {
            ExperimentError::Config(error) => return error.into(),
            ExperimentError::Acquire(error) => return error.into(),
            ExperimentError::Update(error) => match *error {
                UpdateError::Acquire(error) => return error.into(),
                error => {
                    return Self::new(Exit::NoQuorum, error)
                        .next("fix what the store reports, then try again");
                }
            },
            ExperimentError::Memory(ref error) if !error.is_retryable() => Exit::Configuration,
            ExperimentError::Memory(_) | ExperimentError::Listen(_) => Exit::NoQuorum,
            ExperimentError::NotANumber { .. } => Exit::Configuration,
            ExperimentError::Stopped => Exit::Interrupted,
            ExperimentError::Internal(_) => Exit::Internal,
            _ => Exit::Usage,
        };
        let what = Self::new(exit, error);
        match exit {
            Exit::NoQuorum => what.next("check that the server runs and is reachable, then try again"),
            _ => what,
        }
    }
}
