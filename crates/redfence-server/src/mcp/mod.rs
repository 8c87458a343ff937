//! `redfence mcp`: locks and shared memory as tools for a model.
//!
//! `session` has the state of one client. A model cannot change the fencing token of a lock: the
//! server finds it by the `lock_id`, and sends it to the store. `locks`, `memory`, `edit`, `files`, `queues`, `tasks` and
//! `budget` implement the tools, and `result` builds their results. `http` offers them to many clients at
//! once, under `/mcp` of `redfence serve`.
//!
//! # Details of the tools
//!
//! The manual shows the normal use, and each tool describes its arguments. These rules cover the rarer cases.
//!
//! - **Edits.** `memory_edit` needs the rights `read` and `write`, and repeats its update for up to 30 s.
//!   `append` is rejected for JSON other than a string or a list. In a file, it adds an item to the list of a
//!   `*.json`, and otherwise a line; in a valid `*.jsonl` or `*.ndjson`, that must be JSON, and
//!   is put on one line.
//! - **Values.** Over a JSON value other than a list or an object, text that is not JSON is stored as a JSON
//!   string. A value that is not UTF-8 is reported as `"binary": true`, with its size in `bytes`. A listing
//!   cuts only an item that exceeds the limit alone, and gives it `"truncated": true`, `bytes` and a
//!   `next_offset` of its own. A conflict cuts the current value likewise.
//! - **Locks.** `lock_status`, `lock_extend` and memory calls with a `lock_id` first ask the nodes, and so
//!   notice a break at once, except on ZooKeeper. A lock beyond a session's limit gets `busy`. A cancellation
//!   ends a wait, but does not undo a call that has been answered. A lock that a lasting session holds ends with
//!   that session, even if another has extended it. Only that session remembers the reads under it.
//! - **Files.** The tools use the caller's locks, and wait up to 20 s for each lock of another. They reject a
//!   file with hard links, and create no directories. A `.git` can be allowed by its own path.
//! - **Claims.** A renewed claim outlives a killed server by at most its `claim_s`, or else the TTL. One with
//!   `claim_s` alone expires then, whatever happens to the session. Only the session that last resumed a
//!   claim gives it back by ending; after Ctrl-C or SIGTERM, that uses no attempt.
//! - **Agents.** Those without a name, or with the same one, see each other's locks in `locks_held` and as
//!   `yours`, and a loss is reported to whichever calls next. If two make the same call with the same short
//!   idempotency key, both get the first result, and the second also a warning.
//! - **HTTP.** The server's `--max-hold` limits the total time of a lock, and `--max-body` the size of a
//!   call. Without a session, any call but `initialize` gets status 400.

mod arguments;
mod budget;
mod call_size;
mod caller;
mod change;
mod claims;
mod edit;
mod excerpts;
#[cfg(unix)]
mod file_change;
#[cfg(unix)]
mod files;
mod held;
mod hold;
mod holdings;
#[cfg(feature = "serve")]
pub(crate) mod http;
mod lock_ids;
mod lock_use;
mod locks;
mod memory;
mod paths;
mod progress;
mod project;
mod proofs;
mod queues;
mod recipes;
mod replacement;
mod result;
mod results;
#[cfg_attr(not(feature = "serve"), allow(dead_code, reason = "only HTTP sessions keep results"))]
pub(crate) mod retention;
mod session;
mod settings;
mod stdio;
mod tasks;
mod text;
mod writes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redfence::DistributedLock;
use redfence::lock::clock::SystemClock;
use redfence::memory::Store;
use redfence::memory::recipes::History;
use rmcp::ServiceExt;

use crate::service::Service;
use crate::service::client::Client;
#[doc(hidden)]
pub use project::Project;
use session::Session;
pub use settings::{Terms, Tools};

/// Serves one client over standard input and output until it disconnects or `shutdown` completes, then
/// releases its locks and gives back its renewed claims. Those of a client that disconnects after its only call last
/// to the end of their hold instead.
///
/// # Errors
/// Fails if the client does not complete the MCP handshake, or if the session's task panics.
pub async fn serve_stdio(
    locks: DistributedLock,
    store: Arc<dyn Store>,
    terms: Terms,
    tools: &[Tools],
    embedder: Option<crate::Embedder>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let options = StdioOptions { project: None, lock_refusal: None, history: History::DEFAULT_PERIOD };
    serve_stdio_for(options, locks, store, terms, tools, embedder, shutdown).await
}

/// The further settings of `redfence mcp`.
#[doc(hidden)]
pub struct StdioOptions {
    /// With it, lock names are paths, and all spellings of one file get the same name.
    pub project: Option<Project>,
    /// If set, the lock tools fail with this message.
    pub lock_refusal: Option<&'static str>,
    /// How long erased text is kept.
    pub history: Duration,
}

/// Like [`serve_stdio`], with further settings.
#[doc(hidden)]
pub async fn serve_stdio_for(
    options: StdioOptions,
    locks: DistributedLock,
    store: Arc<dyn Store>,
    terms: Terms,
    tools: &[Tools],
    embedder: Option<crate::Embedder>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let service =
        Service::new(locks, store, Arc::new(SystemClock::default()), usize::MAX).with_embedder(embedder);
    let service = Arc::new(service.with_history(options.history));
    let mut session = Session::new(Arc::clone(&service), Client::anonymous(), terms, tools);
    session.lock_refusal = options.lock_refusal;
    session.project = options.project.map(Arc::new);
    #[cfg(unix)]
    if tools.contains(&Tools::Files) {
        session.add_file_tools();
    }
    let has_missed_reply = Arc::new(AtomicBool::new(false));
    let serving = async {
        let service = session.clone().serve(stdio::Stdio::new(Arc::clone(&has_missed_reply))).await?;
        service.waiting().await?;
        Ok(())
    };
    let (ended, is_interrupted) = tokio::select! {
        biased;
        () = shutdown => (Ok(()), true),
        ended = serving => (ended, false),
    };
    if ended.is_ok() && !is_interrupted && !has_missed_reply.load(Ordering::Relaxed) {
        session.holdings.leave_after_single_call(&service).await;
    }
    // The client is gone, so no work continues under its other locks.
    session.holdings.release_all(&service, is_interrupted).await;
    drop(session);
    service.close().await;
    ended
}
