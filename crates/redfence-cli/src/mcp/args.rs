//! The arguments of `redfence mcp`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use redfence::lock::DEFAULT_TTL;
use redfence::memory::StoreUrl;

use crate::parse::{duration, duration_text, store, ttl};

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE, after_long_help = AFTER_HELP)]
pub(crate) struct McpArgs {
    /// Store for the shared memory: in-process, sqlite:PATH, redis://HOST:PORT or postgres://HOST/DB.
    /// The default is that of --shared or of a PostgreSQL --backend, or in-process with --embedded. Without a store,
    /// only the tools for locks and files work.
    #[arg(long, value_parser = store, env = "REDFENCE_STORE", hide_env_values = true, value_name = "URL")]
    pub(super) store: Option<StoreUrl>,
    #[command(flatten)]
    pub(super) embeddings: crate::embeddings::EmbeddingsArgs,
    #[command(flatten)]
    pub(super) history: crate::history_args::HistoryArgs,
    /// Tools to serve in addition to those for locks and memory.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "KIND,..")]
    pub(super) tools: Vec<Tools>,
    /// Treat lock names as paths in this directory, so that src/app.py, ./src/app.py and its absolute path
    /// are one lock.
    #[arg(long, value_parser = directory, value_name = "DIR")]
    pub(super) project: Option<PathBuf>,
    /// Let the model read and change this text file of the --project, or those in this directory except
    /// for .git, without losing the changes of other writers. Repeat it for more paths.
    #[arg(long, requires = "project", value_name = "PATH")]
    pub(super) allow_path: Vec<String>,
    /// How long a lock or a renewed claim is held unless the model extends it.
    #[arg(long, value_parser = duration, default_value = "5m", value_name = "DURATION", hide_short_help = true)]
    pub(super) max_hold: Duration,
    /// How long others wait for a lock if this process is killed.
    #[arg(long, value_parser = ttl, default_value = duration_text(DEFAULT_TTL), value_name = "DURATION", hide_short_help = true)]
    pub(super) ttl: Duration,
    /// Start this many Redis nodes inside this process instead of using --nodes, for testing. The locks
    /// are then private to this process.
    #[arg(long, value_name = "N", hide_short_help = true)]
    pub(crate) embedded: Option<usize>,
}

fn directory(text: &str) -> Result<PathBuf, String> {
    let path = std::fs::canonicalize(text).map_err(|error| error.to_string())?;
    if path.is_dir() { Ok(path) } else { Err("it is not a directory".to_owned()) }
}

/// Optional groups of tools.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Tools {
    /// Add and claim tasks, each of which is completed once.
    Tasks,
    /// Reserve before you spend.
    Budget,
}

impl From<Tools> for redfence_server::mcp::Tools {
    fn from(tools: Tools) -> Self {
        match tools {
            Tools::Tasks => Self::Tasks,
            Tools::Budget => Self::Budget,
        }
    }
}

const EXAMPLE: &str = "\
Example client configuration:
  {\"mcpServers\": {\"redfence\": {\"command\": \"redfence\", \"args\": [\"mcp\", \"--shared\", \"my-app\"]}}}";

const AFTER_HELP: &str = "\
Example client configurations, in the format that many MCP clients use. For the agents of one machine:
  {\"mcpServers\": {\"redfence\": {\"command\": \"redfence\", \"args\": [\"mcp\", \"--shared\", \"my-app\"]}}}

With Redis nodes:
  {\"mcpServers\": {\"redfence\": {
    \"command\": \"redfence\",
    \"args\": [\"mcp\", \"--store\", \"sqlite:/var/lib/agents/memory.sqlite\"],
    \"env\": {\"REDFENCE_NODES\": \"redis://10.0.0.1:6379,redis://10.0.0.2:6379,redis://10.0.0.3:6379\"}}}}";
