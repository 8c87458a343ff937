//! Chooses the Tokio runtime that serves a client's connections.
//!
//! While one runtime uses a client, it serves them itself, which saves two thread switches per request. Once
//! a second one does, they move to a background thread, so that a blocked runtime cannot stop the others.

use std::io;
use std::sync::OnceLock;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::sync::Mutex;

#[derive(Debug, Default)]
pub(crate) struct Executor {
    /// The only runtime that has used the client so far, apart from those that have shut down.
    only_runtime: Mutex<Option<Handle>>,
    background: OnceLock<Handle>,
}

impl Executor {
    /// Whether connections belong on the background thread. Records that the caller's runtime uses the
    /// client.
    pub(crate) fn is_shared(&self) -> bool {
        self.background().is_some()
    }

    /// Whether the caller runs on the background thread.
    pub(crate) fn is_background(&self) -> bool {
        self.background.get().is_some_and(|background| background.id() == Handle::current().id())
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.background().cloned().unwrap_or_else(Handle::current).spawn(work)
    }

    /// Runs work that other callers may wait for, on the background thread if that is in use. Dropping the
    /// returned future cancels the work.
    pub(crate) fn run<T: Send + 'static>(&self, work: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
        let Some(background) = self.background() else { return work };
        let task = AbortOnDropHandle::new(background.spawn(work));
        // The background runtime never shuts down, so only a panic ends the task early.
        task.map(|output| output.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())))
            .boxed()
    }

    /// Runs the application's code so that it cannot block the background thread.
    pub(crate) async fn isolate<T: Send + 'static>(
        &self,
        work: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        if !self.is_background() {
            return work.await;
        }
        let runtime = Handle::current();
        let stop = CancellationToken::new();
        let _cancel_on_drop = stop.clone().drop_guard();
        let output =
            tokio::task::spawn_blocking(move || runtime.block_on(stop.run_until_cancelled(work))).await?;
        output.ok_or(io::ErrorKind::Interrupted)?
    }

    fn background(&self) -> Option<&Handle> {
        if self.background.get().is_none() {
            let current = Handle::try_current().ok()?;
            let mut only_runtime = self.only_runtime.lock();
            match &*only_runtime {
                Some(only_runtime) if only_runtime.id() == current.id() => {}
                Some(only_runtime) if !has_shut_down(only_runtime) => {
                    _ = self.background.set(background_runtime()?)
                }
                _ => *only_runtime = Some(current),
            }
        }
        self.background.get()
    }
}

/// A runtime that has shut down cancels a new task at once.
fn has_shut_down(runtime: &Handle) -> bool {
    matches!(runtime.spawn(async {}).now_or_never(), Some(Err(_)))
}

/// The runtime of the process's one background thread. It must have no second thread: the Redis driver notes
/// a request as queued and queues it in one poll, and nothing may run in between (`R10`, `R12`).
fn background_runtime() -> Option<Handle> {
    static RUNTIME: OnceLock<Option<Handle>> = OnceLock::new();
    let start = || {
        let (started, handle) = std::sync::mpsc::channel();
        std::thread::Builder::new().name("redfence-io".to_owned()).spawn(move || {
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let _ = started.send(Ok(runtime.handle().clone()));
                    runtime.block_on(std::future::pending())
                }
                Err(error) => _ = started.send(Err(error)),
            }
        })?;
        handle.recv().map_err(io::Error::other)?
    };
    let warn = |error| {
        tracing::warn!(%error, "cannot start a thread for connections that runtimes share");
    };
    RUNTIME.get_or_init(|| start().map_err(warn).ok()).clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_runtimes_that_exist_together_share_a_client() {
        let (executor, runtime) = (Executor::default(), || Builder::new_current_thread().build().unwrap());
        let is_shared = async || executor.is_shared();
        assert!(!runtime().block_on(is_shared()));
        let kept = runtime();
        assert!(!kept.block_on(is_shared()));
        assert!(runtime().block_on(is_shared()) && kept.block_on(is_shared()));
    }

    #[tokio::test]
    async fn the_applications_code_may_block() {
        let executor = std::sync::Arc::new(Executor {
            background: background_runtime().unwrap().into(),
            ..Executor::default()
        });
        let blocking = async { Ok(tokio::task::block_in_place(|| 7)) };
        let task = executor.clone().spawn(async move { executor.isolate(blocking).await });
        assert_eq!(task.await.unwrap().unwrap(), 7);
    }
}
