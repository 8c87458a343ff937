//! The option `--history`, which `serve`, `mcp` and `memory restore` share.

use std::time::Duration;

use clap::Args;
use redfence::memory::recipes::History;

use crate::parse::{duration, duration_text};

/// The longest expiry that a store accepts.
const MAX_PERIOD: Duration = Duration::from_hours(100 * 365 * 24);

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// How long to keep what an MCP tool, a restore or an update with history=True erases from a value. 0 keeps nothing.
    #[arg(long = "history", id = "history", env = "REDFENCE_HISTORY", value_parser = period, value_name = "DURATION")]
    #[arg(default_value = duration_text(History::DEFAULT_PERIOD), hide_short_help = true, hide_env_values = true)]
    pub(crate) period: Duration,
}

fn period(text: &str) -> Result<Duration, String> {
    if text.is_empty() {
        return Ok(History::DEFAULT_PERIOD);
    }
    let period = duration(text)?;
    if period > MAX_PERIOD {
        return Err("it must be at most 100 years".to_owned());
    }
    Ok(period)
}
