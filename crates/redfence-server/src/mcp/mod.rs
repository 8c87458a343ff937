//! `redfence mcp`: locks and shared memory as tools for a model.
//!
//! `session` has the state of one client. The fencing token of a lock never passes through the model: the
//! server looks it up by `lock_id`, and sends it to the store. `locks`, `memory`, `edit`, `files`, `queues`, `tasks` and
//! `budget` implement the tools, and `result` builds their results. `http` offers them to many clients at
//! once, under `/mcp` of `redfence serve`.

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
#[cfg(feature = "serve")]
pub(crate) mod http;
mod locks;
mod memory;
mod partial_reads;
mod paths;
mod progress;
mod project;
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

use redfence::DistributedLock;
use redfence::lock::clock::SystemClock;
use redfence::memory::Store;
use rmcp::ServiceExt;

use crate::service::Service;
use crate::service::client::Client;
#[doc(hidden)]
pub use project::Project;
use session::Session;
pub use settings::{Terms, Tools};

/// Serves one client over standard input and output until it disconnects or `shutdown` completes, then
/// releases its locks and gives back its renewed claims.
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
    serve_stdio_for(None, locks, store, terms, tools, embedder, shutdown).await
}

/// Like [`serve_stdio`]. With a `project`, lock names are paths, and all spellings of one file get the same name.
#[doc(hidden)]
pub async fn serve_stdio_for(
    project: Option<Project>,
    locks: DistributedLock,
    store: Arc<dyn Store>,
    terms: Terms,
    tools: &[Tools],
    embedder: Option<crate::Embedder>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let service =
        Service::new(locks, store, Arc::new(SystemClock::default()), usize::MAX).with_embedder(embedder);
    let service = Arc::new(service);
    let mut session = Session::new(Arc::clone(&service), Client::anonymous(), terms, tools);
    session.project = project.map(Arc::new);
    #[cfg(unix)]
    if tools.contains(&Tools::Files) {
        session.add_file_tools();
    }
    let serving = async {
        let service = session.clone().serve(stdio::Stdio::new()).await?;
        service.waiting().await?;
        Ok(())
    };
    let (ended, is_interrupted) = tokio::select! {
        biased;
        () = shutdown => (Ok(()), true),
        ended = serving => (ended, false),
    };
    // The client is gone, so no work continues under its locks.
    session.release_all(is_interrupted).await;
    drop(session);
    service.close().await;
    ended
}
