//! Tools that wait.
//!
//! A cancellation counts only until the call is answered. Some clients send one later, while the model is already
//! working. A grant that the model never saw ends with its hold.

use std::time::Duration;

use rmcp::RoleServer;
use rmcp::model::ProgressNotificationParam;
use rmcp::service::RequestContext;

/// The longest wait: clients give up on tools that take longer.
pub(super) const MAX_WAIT_S: u64 = 30;

/// How often a client that waits is told so.
const PROGRESS: Duration = Duration::from_secs(1);

pub(super) fn limited(wait_s: u64) -> Duration {
    Duration::from_secs(wait_s.min(MAX_WAIT_S))
}

/// Tells a client that asked for it that the tool still waits. Ends when the client cancels the call.
pub(super) async fn progress(context: &RequestContext<RoleServer>, resource: &str) {
    let report = async {
        let Some(token) = context.meta.get_progress_token() else { return std::future::pending().await };
        for seconds in 1_u32.. {
            tokio::time::sleep(PROGRESS).await;
            let told = ProgressNotificationParam::new(token.clone(), f64::from(seconds));
            let told = told.with_message(format!("waiting for {resource}"));
            if context.peer.notify_progress(told).await.is_err() {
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

/// Reports progress until `work` ends. It is not dropped at a cancellation, which would leave its outcome unknown.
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
