//! How long the Redis and PostgreSQL stores wait for a connection.

use std::time::Duration;

use tokio::time::error::Elapsed;

use crate::backend::connect::Network;

/// After this much silence from a new or an idle connection, another one is opened.
pub(super) fn patience(timeout: Duration) -> Duration {
    (timeout / 2).min(Duration::from_secs(1))
}

/// Slow steps of connecting extend the default timeout, but not a strict one, which the application has chosen.
pub(super) async fn connecting<T>(
    network: &Network,
    timeout: Duration,
    is_strict: bool,
    work: impl Future<Output = T>,
) -> Result<T, Elapsed> {
    let work = Box::pin(work);
    if is_strict {
        tokio::time::timeout(timeout, work).await
    } else {
        network.setup.timeout(timeout, work).await
    }
}
