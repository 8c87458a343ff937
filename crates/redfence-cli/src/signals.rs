//! Ctrl-C and SIGTERM.

use crate::exit::Exit;

/// Waits for SIGINT or SIGTERM. The handlers are installed by this call, before the first poll.
#[cfg(unix)]
pub(crate) fn stop() -> impl Future<Output = Exit> {
    use tokio::signal::unix::{SignalKind, signal};
    let listeners = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()));
    async move {
        // Without a handler, the signal's default action terminates the process.
        let (Ok(mut interrupt), Ok(mut terminate)) = listeners else { return std::future::pending().await };
        tokio::select! {
            _ = interrupt.recv() => Exit::Interrupted,
            _ = terminate.recv() => Exit::Terminated,
        }
    }
}

/// Waits for Ctrl-C.
#[cfg(not(unix))]
pub(crate) async fn stop() -> Exit {
    let _ = tokio::signal::ctrl_c().await;
    Exit::Interrupted
}
