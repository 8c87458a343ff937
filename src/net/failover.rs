//! Follows a failover in which the old primary falls silent instead of closing its connections.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};

use crate::sync::Mutex;

const PROBE_PAUSE: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Opens a new connection and reports its server to [`Primary::observe`].
type Dial<'a, T, E> = dyn Fn() -> BoxFuture<'a, Result<T, E>> + Sync + 'a;

/// The server process that most recently answered at the configured address as a primary.
#[derive(Debug, Default)]
pub(crate) struct Primary {
    id: Mutex<String>,
    probing: tokio::sync::Mutex<()>,
}

impl Primary {
    pub(crate) fn observe(&self, id: &str) {
        id.clone_into(&mut self.id.lock());
    }

    pub(crate) fn is(&self, id: &str) -> bool {
        *self.id.lock() == id
    }

    /// Resolves with the reason to stop waiting for a reply from the server `id`: the time is up, or
    /// the address leads to another primary. Waiting requests share one probe.
    pub(crate) async fn give_up<T, E>(
        &self,
        id: Option<&str>,
        limit: Duration,
        dial: &Dial<'_, T, E>,
    ) -> String {
        let replaced = async {
            let Some(id) = id else { return std::future::pending().await };
            sleep(PROBE_PAUSE).await;
            let _turn = self.probing.lock().await;
            while self.is(id) {
                let _ = timeout(PROBE_TIMEOUT, dial()).await;
                if self.is(id) {
                    sleep(PROBE_PAUSE).await;
                }
            }
        };
        match timeout(limit, replaced).await {
            Ok(()) => "no answer, and another server has taken over the address".to_owned(),
            Err(_) => format!("no answer within {limit:?}"),
        }
    }
}
