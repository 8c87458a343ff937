//! Receives the notifications of hand-overs on one of the pool's connections.
//!
//! The connection stays in the pool. If it fails or is closed for being idle, the listener ends.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;
use tokio_postgres::Notification;
use tokio_postgres::types::Type;

use super::errors;
use super::link::Link;
use super::request::EntryId;
use crate::lease::report::NodeError;
use crate::net::postgres::InUse;

/// Whether the server received our own startup packet. A pooler logs in by itself, and applies the
/// client's `application_name` with `SET`.
const IS_DIRECT: &str =
    "SELECT source = 'client' AND setting = $1 FROM pg_settings WHERE name = 'application_name'";

pub(super) struct Listener {
    inbox: UnboundedReceiver<Notification>,
}

impl Listener {
    /// Returns `None` behind a pooler. `LISTEN` would stay on a server connection that other clients
    /// use next, and its notifications would not come here.
    pub(super) async fn open(link: &Arc<Link>) -> Result<Option<Self>, NodeError> {
        let connector = link.connector();
        let limit = link.setup_timeout();
        let failed = |error| errors::of_statement(&error);
        let opening = async {
            let (session, _permits) = link.borrow_connection().await?;
            let mut in_use = InUse(None);
            let session = in_use.0.insert(session);
            let direct =
                session.client.query_typed_one(IS_DIRECT, &[(&connector.application, Type::TEXT)]).await;
            let mut listener = None;
            if direct.and_then(|row| row.try_get::<_, bool>(0)).map_err(failed)? {
                // If an earlier listener took the receiver, this error closes the connection, and the next
                // attempt uses another one.
                let taken = || NodeError::Other("the connection's notifications are in use".to_owned());
                listener = Some(Self { inbox: session.notifications.take().ok_or_else(taken)? });
                session.client.batch_execute("LISTEN redfence_lock").await.map_err(failed)?;
            }
            drop(in_use.0.take());
            Ok(listener)
        };
        let timed_out = |_| NodeError::Unreachable(format!("no connection within {limit:?}"));
        timeout(limit, opening).await.map_err(timed_out)?
    }

    /// The next entry that has reached the head of its queue, or `None` if the connection has ended.
    pub(super) async fn next(&mut self) -> Option<EntryId> {
        loop {
            if let Some(entry) = parse(self.inbox.recv().await?.payload()) {
                return Some(entry);
            }
        }
    }

    /// Whether any notification arrives within `limit`.
    pub(super) async fn receives_within(&mut self, limit: Duration) -> bool {
        matches!(timeout(limit, self.inbox.recv()).await, Ok(Some(_)))
    }
}

fn parse(payload: &str) -> Option<EntryId> {
    let (slot, token) = payload.split_once(' ')?;
    Some(EntryId { slot: slot.parse().ok()?, token: token.parse().ok()? })
}
