//! The arguments of `redfence memory`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use redfence::memory::{Filter, checked_key, is_reserved};

use crate::parse::duration;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  redfence memory --store sqlite:agents.db put notes/1 '{\"topic\": \"locks\"}' --embedding '[0.6, 0.8]'
  redfence memory --store sqlite:agents.db search --prefix notes/ --vector '[1, 0]'
  redfence memory --store sqlite:agents.db export dump.jsonl
  redfence memory --store postgres://db/agents import dump.jsonl

Only put, import and upgrade create a missing store.

Under redfence run, a put is refused if the key has changed since the run read it.
Both get and put also use the run's fencing token, if their own settings name its lock service.

Exit codes: 1 no value, another version, or a change during an export, 2 bad input, 69 store unavailable (nothing was written), \
74 output failed, 76 no answer (a write may have been applied), 78 the store refused, \
79 under redfence run, the key has changed or the token was refused.")]
pub(crate) struct MemoryArgs {
    /// The store: sqlite:PATH, redis://HOST:PORT or postgres://HOST/DB. Required, unless it is that of
    /// --shared or the PostgreSQL --backend.
    #[arg(long, global = true, env = "REDFENCE_STORE", hide_env_values = true, value_name = "URL")]
    pub(super) store: Option<String>,
    /// Prefix of the store's keys in a Redis server.
    #[arg(long, global = true, default_value = crate::store::REDIS_PREFIX, value_name = "TEXT")]
    pub(super) redis_prefix: String,
    /// How long to wait for each request to the store [default: the store's own].
    #[arg(long, global = true, value_parser = duration, value_name = "DURATION")]
    pub(super) timeout: Option<Duration>,
    // Replaces the global option, so that a lock prefix from the configuration file does not apply.
    /// For list, search, export and embed: only keys that start with this. forget-removed requires it.
    #[arg(long, global = true, default_value = "", hide_default_value = true, value_parser = unreserved)]
    pub(super) prefix: String,
    #[command(subcommand)]
    pub(super) action: Action,
}

#[derive(Debug, Subcommand)]
pub(super) enum Action {
    /// Print a value. --json adds its version, embeddings and expiry.
    Get {
        /// The key to read.
        #[arg(value_parser = key)]
        key: String,
    },
    /// Replace a value, together with its embeddings and expiry.
    ///
    /// It keeps those with --if-version, and under a redfence run that has read the key.
    Put(PutArgs),
    /// Print keys in byte order.
    List {
        /// Start after this key.
        #[arg(long, value_parser = key, value_name = "KEY")]
        after: Option<String>,
        /// Maximum number of keys to print [default: all].
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
    },
    /// Find values by words, by JSON fields or by the nearest embedding.
    Search(SearchArgs),
    /// Print what MCP's tools and updates with history=True have erased from a value, newest first.
    ///
    /// Each line has the version that was replaced, the time, the writer and the start of the text. --json has
    /// the whole text.
    History {
        /// The key whose history is printed.
        #[arg(value_parser = key)]
        key: String,
        /// Delete the history instead. The value stays.
        #[arg(long)]
        erase: bool,
    },
    /// Write a value from the history again, and record the one that it replaces.
    Restore(RestoreArgs),
    /// Write the store as JSON lines. On Redis, it fails if a value is written or removed meanwhile, so stop writers first.
    Export {
        /// The file to write, or - for stdout.
        #[arg(default_value = "-")]
        file: PathBuf,
        /// Export a Redis store that is in use. The dump can then have one half of a change of several keys.
        #[arg(long)]
        allow_changes: bool,
    },
    /// Read JSON lines or a JSON array, replacing existing keys.
    ///
    /// The whole input is checked first. Up to 5,000 records and 8 MiB are written in one transaction,
    /// and more in batches. If that is interrupted, repeat the command.
    ///
    /// A record has "key", one of "value" (any JSON), "text" and "base64", and optionally "embedding".
    /// Unknown fields are ignored.
    Import {
        /// The file to read, or - for stdin.
        file: PathBuf,
        /// Use one transaction, for up to 1 GiB. This holds the input in memory, and blocks a Redis server.
        #[arg(long)]
        atomic: bool,
    },
    /// Have the values that lack embeddings sent to the embeddings service.
    ///
    /// Use this for values from before the service. It only marks them: a server with --embeddings-url then
    /// computes their embeddings in the background. Values that were written with an empty list of embeddings
    /// are left out.
    Embed {
        /// Also mark the values that have computed embeddings, as after a change of --embeddings-piece-bytes.
        #[arg(long)]
        again: bool,
    },
    /// Print a task's state, attempts and last error.
    TaskStatus {
        /// The queue that the task belongs to.
        #[arg(value_parser = unreserved)]
        queue: String,
        /// The name of the task.
        task: String,
    },
    /// Delete a task that is waiting, claimed or dead. A result of its claim is then refused.
    CancelTask {
        /// The queue that the task belongs to.
        #[arg(value_parser = unreserved)]
        queue: String,
        /// The name of the task.
        task: String,
    },
    /// Reclaim the space of expired values, and of operations that are over an hour old.
    Purge,
    /// Forget the removed and expired keys below --prefix. Only for names that are never used again.
    ///
    /// Such a key keeps its version and fencing tokens, so that a late writer is refused. Forgetting frees
    /// that space. If the name is then used again, a reader of the old key can overwrite the new one,
    /// however long you have waited. So use this for names like those of sessions.
    ///
    /// One run notes the removed keys. The first run at least --removed-for later forgets those that are
    /// unchanged, and makes new notes. Runs in between do nothing, so start it from a timer:
    ///
    ///   redfence memory forget-removed --prefix sessions/ --removed-for 24h
    #[command(verbatim_doc_comment)]
    ForgetRemoved {
        /// How long a key must have stayed removed. It must exceed the longest pause of a writer.
        #[arg(long, value_name = "DURATION", value_parser = crate::parse::duration)]
        removed_for: std::time::Duration,
    },
    /// Build an HNSW index on PostgreSQL. All vector searches of the store then become approximate.
    VectorIndex(super::maintenance::IndexArgs),
    /// Upgrade the store of an earlier release. This cannot be undone.
    ///
    /// Clients of 0.2.0 and earlier cannot use the store afterwards. Stop them and back up the database
    /// first.
    Upgrade,
    /// Move the tasks that 0.2.0 or an earlier release stored under QUEUE/ into that queue.
    ///
    /// Only task names with a slash need this: the key mail/failed/b may belong to the queue mail or to
    /// mail/failed. If both exist, migrate mail/failed first. This cannot be undone.
    MigrateQueue {
        /// The queue that the tasks belong to.
        #[arg(value_parser = unreserved)]
        queue: String,
        /// Only tasks whose names start with this [default: all].
        #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
        task_prefix: String,
    },
    /// Repair: stop reporting interrupted imports. The records that they wrote stay.
    AbandonImport,
    /// Repair: correct task counts, and list and forget the tasks that the store has lost.
    ///
    /// Stop the producers first. Forgotten tasks can be added again.
    RepairQueues,
    /// Repair: delete a key with its history, its version and its recorded fencing tokens.
    ///
    /// The store then accepts any token for this key. Stop the key's writers first.
    Forget {
        /// The key to delete.
        #[arg(value_parser = key)]
        key: String,
    },
    /// Repair: accept the fencing tokens of another lock service.
    ///
    /// Values and versions are kept. Holders under the old service are refused from now on.
    ChangeBackend {
        /// The back end that the store accepts now, such as redlock.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        from: String,
        /// The back end to accept, as the error that refuses its tokens names it.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        to: String,
    },
    /// Repair: forget all recorded fencing tokens, after the lock service was rebuilt.
    ///
    /// Values and versions are kept. Stop the holders under the old service first: their tokens are
    /// accepted again. If this command fails, run it again.
    ResetTokens,
}

#[derive(Debug, Args)]
pub(super) struct PutArgs {
    /// The key to write.
    #[arg(value_parser = key)]
    pub(super) key: String,
    /// The value.
    #[arg(required_unless_present = "file", conflicts_with = "file", allow_negative_numbers = true)]
    pub(super) value: Option<String>,
    /// Read the value from this file, or from stdin with -.
    #[arg(long)]
    pub(super) file: Option<PathBuf>,
    /// Write only if the key has this version; 0 if it was never written. The value keeps its expiry and its
    /// embeddings, unless you give others.
    #[arg(long, value_name = "N")]
    pub(super) if_version: Option<u64>,
    /// Write only if the key has no value: it is new, removed or expired.
    #[arg(long, conflicts_with = "if_version")]
    pub(super) if_absent: bool,
    /// An embedding, as a JSON array of numbers. May be repeated.
    #[arg(long, value_parser = vector, value_name = "JSON")]
    pub(super) embedding: Vec<Vector>,
    /// Remove the value after this time.
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub(super) ttl: Option<Duration>,
}

#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    /// The key to write.
    #[arg(value_parser = key)]
    pub(super) key: String,
    /// The version of a whole value that the history lists.
    #[arg(id = "recorded", value_name = "VERSION")]
    pub(super) version: u64,
    /// The current version, which history prints. Nothing is written if the key has another.
    #[arg(long, value_name = "N")]
    pub(super) if_version: u64,
    #[command(flatten)]
    pub(super) history: crate::history_args::HistoryArgs,
}

#[derive(Debug, Args)]
pub(super) struct SearchArgs {
    /// Words that must all occur in the key or the value, in any case.
    pub(super) words: Vec<String>,
    /// Conditions on JSON values, as in '{"topic": "locks", "year": {"$gte": 2024}}'.
    #[arg(long, value_parser = filter, value_name = "JSON")]
    pub(super) filter: Option<Filter>,
    /// Order by cosine similarity to this JSON array of numbers.
    #[arg(long, value_parser = vector, value_name = "JSON")]
    pub(super) vector: Option<Vector>,
    /// Ignore the store's vector index.
    #[arg(long, requires = "vector")]
    pub(super) exact: bool,
    /// Maximum number of results to print.
    #[arg(long, default_value_t = 20, value_name = "N")]
    pub(super) limit: usize,
    /// Skip this many results.
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub(super) offset: usize,
}

/// The alias makes clap treat a vector as one argument.
type Vector = Vec<f32>;

fn vector(text: &str) -> Result<Vector, String> {
    serde_json::from_str(text).map_err(|error| format!("{error}; use an array of numbers, as in [0.6, 0.8]"))
}

fn filter(text: &str) -> Result<Filter, Box<dyn std::error::Error + Send + Sync>> {
    Ok(Filter::parse(&serde_json::from_str(text)?)?)
}

fn key(text: &str) -> Result<String, String> {
    unreserved(checked_key(text).map_err(|error| error.to_string())?)
}

fn unreserved(text: &str) -> Result<String, String> {
    if is_reserved(text) { Err("this name is reserved".to_owned()) } else { Ok(text.to_owned()) }
}
