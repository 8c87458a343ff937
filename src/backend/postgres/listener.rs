//! A connection outside the pool that receives the notifications of hand-overs.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};
use tokio_postgres::Notification;
use tokio_postgres::types::Type;

use super::client::Session;
use super::errors;
use super::link::Link;
use super::watches::EntryId;
use crate::lease::report::NodeError;

const LISTEN: &str = "LISTEN redfence_lock";

/// How often [`LISTEN`] is repeated to test the connection, since a dead one is silent too.
const PING: Duration = Duration::from_secs(10);

/// Whether the server received our own startup packet. A pooler logs in by itself, and applies the
/// client's `application_name` with `SET`.
const IS_DIRECT: &str =
    "SELECT source = 'client' AND setting = $1 FROM pg_settings WHERE name = 'application_name'";

pub(super) struct Listener {
    link: Arc<Link>,
    session: Session,
    inbox: UnboundedReceiver<Notification>,
    pings: Interval,
}

impl Listener {
    /// Returns `None` behind a pooler. `LISTEN` would stay on a server connection that other clients
    /// use next, and its notifications would not come here.
    pub(super) async fn open(link: &Arc<Link>) -> Result<Option<Self>, NodeError> {
        let (connector, limit) = (link.connector(), link.setup_timeout());
        let failed = |error| errors::of_statement(&error);
        let opening = async {
            let (sender, inbox) = unbounded_channel();
            let session =
                connector.dial(Some(&sender)).await.map_err(|error| errors::of_connection(&error))?;
            let direct =
                session.client.query_typed_one(IS_DIRECT, &[(&connector.application, Type::TEXT)]).await;
            if !direct.and_then(|row| row.try_get::<_, bool>(0)).map_err(failed)? {
                return Ok(None);
            }
            session.client.batch_execute(LISTEN).await.map_err(failed)?;
            let mut pings = interval(PING);
            pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
            pings.reset();
            Ok(Some(Self { link: Arc::clone(link), session, inbox, pings }))
        };
        let late = |_| NodeError::Unreachable(format!("no connection within {limit:?}"));
        timeout(limit, opening).await.map_err(late)?
    }

    /// The next entry whose turn has come, or `None` if the connection is no longer of use.
    pub(super) async fn next(&mut self) -> Option<EntryId> {
        loop {
            tokio::select! {
                biased;
                notification = self.inbox.recv() => {
                    if let Some(entry) = parse(notification?.payload()) {
                        return Some(entry);
                    }
                }
                _ = self.pings.tick() => {
                    self.session.primary_id.as_ref().filter(|id| self.link.connector().primary.is(id))?;
                    timeout(PING, self.session.client.batch_execute(LISTEN)).await.ok()?.ok()?;
                }
            }
        }
    }

    /// Whether any notification arrives within `limit`.
    pub(super) async fn hears(&mut self, limit: Duration) -> bool {
        matches!(timeout(limit, self.inbox.recv()).await, Ok(Some(_)))
    }
}

fn parse(payload: &str) -> Option<EntryId> {
    let (slot, token) = payload.split_once(' ')?;
    Some(EntryId { slot: slot.parse().ok()?, token: token.parse().ok()? })
}
