//! The arguments of `redfence agents` and its subcommands.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use redfence_demo::agents::corpus::{Corpus, DEFAULT_QUERY};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::parse::{duration, ttl};

#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Example:\n  redfence agents --agents 5 --documents 100"
)]
pub(crate) struct AgentsArgs {
    #[command(subcommand)]
    pub(crate) part: Option<AgentsCommand>,
    /// Number of agents; each is a process.
    #[arg(long, default_value_t = 3)]
    pub(crate) agents: u32,
    #[command(flatten)]
    pub(crate) corpus: CorpusArgs,
    #[command(flatten)]
    pub(crate) pace: PaceArgs,
    /// SQLite file of the store, which must be new [default: a temporary file].
    #[arg(long, value_parser = parse_sqlite_url, value_name = "sqlite:PATH")]
    pub(crate) memory: Option<PathBuf>,
    /// Do not kill an agent.
    #[arg(long)]
    pub(crate) no_kill: bool,
    /// Do not freeze an agent.
    #[arg(long)]
    pub(crate) no_freeze: bool,
}

/// The steps of `redfence agents`, one by one: for agents in several containers or terminals.
#[derive(Debug, Subcommand)]
pub(crate) enum AgentsCommand {
    /// Add the tasks to a store; repeating it does no harm.
    Fill(FillArgs),
    /// Run one agent until no task is left.
    Work(WorkArgs),
    /// Count the documents in a store, and search it.
    Check(CheckArgs),
}

#[derive(Debug, Args)]
pub(crate) struct CorpusArgs {
    /// Number of documents to add [default: 300].
    #[arg(long, conflicts_with = "vectors")]
    pub(crate) documents: Option<u32>,
    /// Add the documents of this file: JSON objects with the fields "key", "text" and "embedding",
    /// one per line or in an array.
    #[arg(long, value_name = "FILE")]
    pub(crate) vectors: Option<PathBuf>,
    /// Text to search for at the end [default: a sentence about fencing; with --vectors, the first
    /// document].
    #[arg(long, conflicts_with = "vectors", value_name = "TEXT")]
    pub(crate) query: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct PaceArgs {
    /// How long an agent works on a document; a language model takes about 500ms..1s.
    #[arg(long, value_parser = parse_think_time, default_value = "50ms..150ms", value_name = "FROM..TO")]
    pub(crate) think: ThinkTime,
    /// TTL of the locks: how long a killed or frozen agent blocks its document.
    #[arg(long, value_parser = ttl, default_value = "2s")]
    pub(crate) ttl: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct FillArgs {
    #[command(flatten)]
    pub(crate) corpus: CorpusArgs,
    /// SQLite file of the store.
    #[arg(long, value_parser = parse_sqlite_url, value_name = "sqlite:PATH")]
    pub(crate) memory: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct WorkArgs {
    /// Name of the agent.
    #[arg(long, value_parser = parse_agent_name)]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) pace: PaceArgs,
    /// SQLite file of the store.
    #[arg(long, value_parser = parse_sqlite_url, value_name = "sqlite:PATH")]
    pub(crate) memory: PathBuf,
    /// Report to a supervisor on stdout, and wait on stdin for its permission to write.
    #[arg(long, hide = true)]
    pub(crate) supervised: bool,
    /// The back end whose tokens the store compares, if it is not known from the nodes.
    #[arg(long, hide = true)]
    pub(crate) backend_id: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// SQLite file of the store.
    #[arg(long, value_parser = parse_sqlite_url, value_name = "sqlite:PATH")]
    pub(crate) memory: PathBuf,
}

impl CorpusArgs {
    /// Generates the documents, or reads them from the user's file.
    pub(super) fn corpus(&self) -> Result<Corpus, Failure> {
        let Some(file) = &self.vectors else {
            let query = self.query.as_deref().unwrap_or(DEFAULT_QUERY);
            return Ok(Corpus::generated(self.documents.unwrap_or(300), query)?);
        };
        let lines = redfence::text::read(file).map_err(|error| {
            Failure::new(Exit::Usage, format!("cannot read --vectors {}: {error}", file.display()))
        })?;
        Ok(Corpus::from_lines(&lines)?)
    }
}

/// The shortest and the longest time that an agent works on a document.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ThinkTime {
    pub(crate) min: Duration,
    pub(crate) max: Duration,
}

/// An upper bound, so that a wrong unit does not make a run that seems to hang.
const MAX_THINK_TIME: Duration = Duration::from_hours(1);

fn parse_think_time(text: &str) -> Result<ThinkTime, String> {
    let (min, max) = match text.split_once("..") {
        Some((min, max)) => (duration(min)?, duration(max)?),
        None => (duration(text)?, duration(text)?),
    };
    if min > max {
        return Err(format!("{min:?} is more than {max:?}; write the shorter time first"));
    }
    match max <= MAX_THINK_TIME {
        true => Ok(ThinkTime { min, max }),
        false => Err(format!("{max:?} is too long; use at most {MAX_THINK_TIME:?}")),
    }
}

fn parse_sqlite_url(text: &str) -> Result<PathBuf, String> {
    match text.strip_prefix("sqlite:") {
        Some(path) if !["", ":memory:"].contains(&path) => Ok(path.into()),
        _ => Err("the store must be an SQLite file; write sqlite:PATH".to_owned()),
    }
}

fn parse_agent_name(text: &str) -> Result<String, String> {
    let is_valid = (1..=100).contains(&text.len()) && !text.contains(char::is_control);
    if is_valid {
        Ok(text.to_owned())
    } else {
        Err("a name has 1 to 100 bytes and no control characters".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn think_time_is_a_duration_or_a_range() {
        let millis = |min, max| {
            let span = Duration::from_millis;
            Ok(ThinkTime { min: span(min), max: span(max) })
        };
        assert_eq!(parse_think_time("20ms"), millis(20, 20));
        assert_eq!(parse_think_time("500ms..1s"), millis(500, 1_000));
        assert_eq!(parse_think_time("0s"), millis(0, 0));
        for wrong in ["", "1s..", "..1s", "1s..500ms", "5", "2h"] {
            assert!(parse_think_time(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_store_is_an_sqlite_file() {
        assert_eq!(parse_sqlite_url("sqlite:/tmp/a:b"), Ok("/tmp/a:b".into()));
        for wrong in ["", "sqlite:", "sqlite::memory:", "/tmp/a", "redis:redis://x"] {
            assert!(parse_sqlite_url(wrong).is_err(), "{wrong:?}");
        }
    }
}
