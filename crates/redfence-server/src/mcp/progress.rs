//! Progress notifications and cancellation for tools that wait.
//!
//! A cancellation is ignored once the call has been answered, because some clients send one while the model
//! is already working. A lock or a claim that the model never received ends when its hold is over.

use std::time::Duration;

use rmcp::RoleServer;
use rmcp::model::ProgressNotificationParam;
use rmcp::service::RequestContext;

/// The longest wait: clients give up on tools that take longer.
pub(super) const MAX_WAIT_S: u64 = 30;

/// The interval between progress notifications.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn capped_wait(wait_s: u64) -> Duration {
    Duration::from_secs(wait_s.min(MAX_WAIT_S))
}

/// Sends progress notifications if the client requested them. Completes when the client cancels the call.
pub(super) async fn progress(context: &RequestContext<RoleServer>, name: &str) {
    let report = async {
        let Some(token) = context.meta.get_progress_token() else { return std::future::pending().await };
        for seconds in 1_u32.. {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let notification = ProgressNotificationParam::new(token.clone(), f64::from(seconds));
            let notification = notification.with_message(format!("waiting for {name}"));
            if context.peer.notify_progress(notification).await.is_err() {
                break;
            }
        }
        std::future::pending().await
    };
    tokio::select! {
        () = context.ct.cancelled() => {}
        () = report => {}
    }
}

/// Reports progress until `event` happens, for at most `wait_s`. Returns `None` if it has not happened by then.
pub(super) async fn wait_for<T>(
    context: &RequestContext<RoleServer>,
    name: &str,
    wait_s: u64,
    event: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        happened = tokio::time::timeout(capped_wait(wait_s), event) => happened.ok(),
        () = progress(context, name) => None,
    }
}

/// Reports progress until `work` ends. `work` continues after a cancellation, because dropping it would leave
/// its outcome unknown.
pub(super) async fn with_progress<T>(
    context: &RequestContext<RoleServer>,
    name: &str,
    work: impl Future<Output = T>,
) -> T {
    let mut work = Box::pin(work);
    tokio::select! {
        result = &mut work => result,
        () = progress(context, name) => work.await,
    }
}
