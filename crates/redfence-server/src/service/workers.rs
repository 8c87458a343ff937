//! Threads for work on stored values, which can compute or block for long.
//!
//! Heartbeats, timers and all sockets stay on the caller's runtime, so such work cannot starve a lease.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

/// The runtime is `None` only while it is dropped.
pub(crate) struct StoreWorkers(Option<Runtime>);

impl StoreWorkers {
    /// Starts as many threads as there are cores, and at least two.
    pub(crate) fn start() -> Self {
        let threads = std::thread::available_parallelism().map_or(2, usize::from).max(2);
        let runtime =
            Builder::new_multi_thread().worker_threads(threads).thread_name("redfence-store").build();
        Self(Some(runtime.expect("only the I/O driver can fail to start, and it is disabled")))
    }

    /// Polls `work` on these threads. Dropping the future cancels it. Returns `None` if it panics.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let work = OnCallerRuntime {
            caller_runtime: Handle::current(),
            work: Some(Box::pin(work.in_current_span())),
        };
        AbortOnDropHandle::new(self.0.as_ref()?.spawn(work)).await.ok()
    }
}

impl Drop for StoreWorkers {
    fn drop(&mut self) {
        // An ordinary drop blocks, which is not allowed within a runtime.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// A future whose tasks, timers and sockets belong to the caller's runtime, wherever it is polled or dropped.
/// This matters because a fenced request may open a connection to a lock node, which heartbeats then use too.
struct OnCallerRuntime<T> {
    caller_runtime: Handle,
    work: Option<Pin<Box<dyn Future<Output = T> + Send>>>,
}

impl<T> Future for OnCallerRuntime<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let Self { caller_runtime, work } = self.get_mut();
        let _entered = caller_runtime.enter();
        work.as_mut().map_or(Poll::Pending, |work| work.as_mut().poll(context))
    }
}

impl<T> Drop for OnCallerRuntime<T> {
    fn drop(&mut self) {
        let _entered = self.caller_runtime.enter();
        self.work = None;
    }
}
