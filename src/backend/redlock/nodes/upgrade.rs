//! Converting the leases of release 0.3.0, after the handshake has converted the node record.
//!
//! That release did not index its keys, and extends them without reading the node record. One `SCAN` finds
//! them by their mark, a bit pattern in the owner value. Each key is indexed and given the current mark,
//! which clients of 0.3.0 do not recognize.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use redis::{RedisError, ToRedisArgs, Value};

use super::listing;
use super::node::Node;
use crate::backend::redlock::transport::{Connection, Fault};
use crate::backend::redlock::wire::SessionRequest;
use crate::lease::report::NodeError;
use crate::net::redis_error::explain;
use crate::proto::Owner;
use crate::proto::node::keys::Slot;
use crate::proto::node::lua::Script;

/// Keys per request: a few milliseconds of a node's time.
const PAGE: usize = 1_000;

impl Node {
    pub(crate) fn convert_in_background(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Err(error) = self.convert().await {
                tracing::warn!(node = %self.address, %error, "the leases of older clients are not converted yet");
            }
        })
    }

    /// Completes the scan that converts the leases of 0.3.0; any number of clients may work on it. Returns
    /// whether a scan was unfinished.
    pub(crate) async fn convert(self: &Arc<Self>) -> Result<bool, NodeError> {
        let waited = self.converting.try_lock().is_err();
        let _alone = self.converting.lock().await;
        // A cursor is valid on one connection only, because the server may restart.
        let converting = |connection, _| async move {
            let mut cursor = self.handshake(&connection).await?.scan;
            let incomplete = cursor.is_some();
            while let Some(from) = cursor {
                cursor = self.convert_page(&connection, from).await?;
            }
            Ok::<_, Fault>(waited || incomplete)
        };
        Ok(self.link.with_connection(converting).await?)
    }

    /// Converts one lease ahead of the scan, if the node has it.
    pub(crate) async fn convert_lease(
        self: &Arc<Self>,
        request: &SessionRequest,
        owner: Owner,
    ) -> Result<(), NodeError> {
        let keys = &request.keys;
        let converting = |connection, _| async move {
            self.handshake(&connection).await?;
            self.convert_keys(&connection, (owner.to_string(), ""), std::slice::from_ref(&keys.lock)).await?;
            Ok::<_, Fault>(())
        };
        Ok(self.link.with_connection(converting).await?)
    }

    async fn convert_page(&self, connection: &Connection, from: u64) -> Result<Option<u64>, RedisError> {
        let converting = async {
            let (to, names) = listing::scan(connection, &self.context.layout, "", (from, PAGE)).await?;
            let convert =
                |names: Vec<String>| async move { self.convert_keys(connection, (from, to), &names).await };
            with_readable(connection, names, convert).await
        };
        match converting.await {
            Err(error) if is_unsearchable(&error) => {
                tracing::warn!(
                    node = %self.address,
                    %error,
                    "the leases of older clients cannot be found; until the longest TTL has passed, a node that \
                     rejoins grants no locks"
                );
                self.convert_keys(connection, ("denied", ""), &[]).await
            }
            converted => converted,
        }
    }

    async fn convert_keys(
        &self,
        connection: &Connection,
        cursors: impl ToRedisArgs,
        names: &[String],
    ) -> Result<Option<u64>, RedisError> {
        let layout = &self.context.layout;
        let slot = |name: &String| Slot::of(layout.namespace.lock_name(name).unwrap_or(name)).to_string();
        let script = &*layout.get(Script::Convert).text;
        let slots = Vec::from_iter(names.iter().map(slot));
        connection.query(("EVAL", script, names.len() + 1, &layout.record, names, cursors, slots)).await
    }
}

/// Whether the server or the user's permissions rule out a scan.
fn is_unsearchable(error: &RedisError) -> bool {
    matches!(explain(error, true), NodeError::Denied(_) | NodeError::Unsupported(_))
}

/// Runs a script on those of `keys` that the user may read. `SCAN` returns all key names, even if the ACL
/// limits the user to a prefix.
async fn with_readable<T, F: Future<Output = Result<T, RedisError>>>(
    connection: &Connection,
    mut keys: Vec<String>,
    script: impl Fn(Vec<String>) -> F,
) -> Result<T, RedisError> {
    match script(keys.clone()).await {
        Err(error) if matches!(explain(&error, true), NodeError::Denied(_)) => {}
        result => return result,
    }
    let mut ttls = connection.execute_each("PTTL", &keys).await?.into_iter();
    keys.retain(|_| matches!(ttls.next(), Some(Value::Int(_))));
    script(keys).await
}
