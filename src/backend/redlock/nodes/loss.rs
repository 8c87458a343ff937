//! Asks the nodes why the keys of a lease are gone, and logs the answer. The holder does not wait for it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;

use super::cluster::Cluster;
use super::node::Node;
use crate::backend::redlock::wire::reply::text;
use crate::lease::Cause;
use crate::proto::values::Ending;
use crate::proto::{Owner, Timestamp};

impl Cluster {
    /// Logs the likely cause of a loss, in the background. The lease was still held `window` ago, so earlier
    /// events are ignored.
    pub(crate) fn explain_loss(self: &Arc<Self>, lock_name: &str, owner: Owner, window: Duration) {
        if !tracing::event_enabled!(tracing::Level::WARN) || tokio::runtime::Handle::try_current().is_err() {
            return;
        }
        let cluster = Arc::clone(self);
        let lock_name = lock_name.to_owned();
        let lost = self.clock.now();
        self.tasks.spawn(async move {
            let request = |node: Arc<Node>| async move {
                let (is_broken, ()) = join(node.has_broken(owner), node.refresh_health(lost)).await;
                Ok(if is_broken { Some(Cause::Broken) } else { node.health.lock().cause(lost, window) })
            };
            let causes = cluster.request_all(request).await;
            let cause = causes.iter().filter_map(|line| *line.answer.as_ref().ok()?).min();
            let witnesses = causes.iter().filter(|line| line.answer == Ok(cause));
            let nodes = cause.map(|_| witnesses.map(|line| &*line.address).collect::<Vec<_>>().join(", "));
            let cause = cause.unwrap_or(Cause::Removed).as_str();
            tracing::warn!(
                resource = lock_name,
                owner = owner.short(),
                cause,
                nodes,
                "likely cause of the loss"
            );
        });
    }
}

impl Node {
    async fn has_broken(&self, owner: Owner) -> bool {
        let tombstones = [owner, owner.converted()].map(|owner| self.context.layout.tombstone(owner));
        let endings = self.get(&tombstones).await.unwrap_or_default();
        endings.iter().any(|ending| text(ending) == Some(Ending::Broken.as_str()))
    }

    /// Checks the node's health, unless that was done after `lost`, so that leases lost together share one
    /// check. If the check fails, earlier observations are used.
    async fn refresh_health(self: &Arc<Self>, lost: Timestamp) {
        let mut refreshed = self.refreshed.lock().await;
        if *refreshed > lost {
            return;
        }
        *refreshed = self.context.clock.now();
        if !self.context.layout.is_fenced || self.peek().await.is_ok() {
            let _ =
                self.link.with_connection(|connection, _| async move { self.audit(&connection).await }).await;
        }
    }
}
