//! Converting the leases of release 0.3.0, after the handshake has converted the node record.
//!
//! That release did not index its keys, and extends them without looking at the record. One `SCAN` finds
//! them by their mark, indexes them and gives them the current mark, which its clients do not recognize.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use redis::{RedisError, ToRedisArgs, Value};

use super::node::Node;
use crate::backend::redis_error::explain;
use crate::backend::redlock::transport::Connection;
use crate::backend::redlock::wire::layout::Keys;
use crate::lease::report::NodeError;
use crate::proto::Owner;
use crate::proto::lua::Script;
use crate::proto::scripts::Slot;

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

    /// Completes the scan, which any number of clients may continue. Returns whether there was one.
    pub(crate) async fn convert(&self) -> Result<bool, NodeError> {
        let waited = self.converting.try_lock().is_err();
        let _alone = self.converting.lock().await;
        // A cursor is valid on one connection only, because the server may restart.
        let converting = |mut connection: Connection, _| async move {
            let mut cursor = match self.greet(&mut connection).await? {
                Ok(greeting) => greeting.scan,
                Err(error) => return Ok(Err(error)),
            };
            let incomplete = cursor.is_some();
            while let Some(from) = cursor {
                cursor = self.convert_page(&mut connection, from).await?;
            }
            Ok(Ok(waited || incomplete))
        };
        self.link.with_connection(converting).await?
    }

    /// Converts one lease ahead of the scan, if the node has it.
    pub(crate) async fn convert_lease(&self, keys: &Keys, owner: Owner) -> Result<(), NodeError> {
        let converting = |mut connection: Connection, _| async move {
            if let Err(error) = self.greet(&mut connection).await? {
                return Ok(Err(error));
            }
            self.convert_keys(&mut connection, (owner.to_string(), ""), std::slice::from_ref(&keys.lock))
                .await?;
            Ok(Ok(()))
        };
        self.link.with_connection(converting).await?
    }

    async fn convert_page(&self, connection: &mut Connection, from: u64) -> Result<Option<u64>, RedisError> {
        let (layout, mut scan) = (&self.common.layout, redis::cmd("SCAN"));
        scan.arg(from).arg("COUNT").arg(PAGE).arg("TYPE").arg("string").arg("MATCH").arg(layout.pattern(""));
        let converted = match scan.query_async::<(u64, Vec<Vec<u8>>)>(connection).await {
            Ok((to, names)) => {
                let names = names.into_iter().filter(|name| layout.is_lock(name));
                let names: Vec<_> = names.filter_map(|name| String::from_utf8(name).ok()).collect();
                match self.convert_keys(connection, (from, to), &names).await {
                    // A user that is limited to a prefix sees the names of all keys.
                    Err(error) if matches!(explain(&error, true), NodeError::Denied(_)) => {
                        let names = permitted(connection, names).await?;
                        self.convert_keys(connection, (from, to), &names).await
                    }
                    converted => converted,
                }
            }
            Err(error) => Err(error),
        };
        match converted {
            Err(error)
                if matches!(explain(&error, true), NodeError::Denied(_) | NodeError::Unsupported(_)) =>
            {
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
        connection: &mut Connection,
        cursors: impl ToRedisArgs,
        names: &[String],
    ) -> Result<Option<u64>, RedisError> {
        let (layout, mut command) = (&self.common.layout, redis::cmd("EVAL"));
        command
            .arg(&*layout.get(Script::Convert).text)
            .arg(names.len() + 1)
            .arg(&layout.record)
            .arg(names)
            .arg(cursors);
        for name in names {
            command.arg(Slot::of(layout.namespace.lock_name(name).unwrap_or(name)).to_string());
        }
        command.query_async(connection).await
    }
}

/// The keys that this user may touch.
async fn permitted(connection: &Connection, names: Vec<String>) -> Result<Vec<String>, RedisError> {
    let commands: Vec<_> =
        names.iter().flat_map(|name| redis::cmd("PTTL").arg(name).get_packed_command()).collect();
    let answers = connection.ask_all(&commands, names.len()).await?;
    Ok(names
        .into_iter()
        .zip(answers)
        .filter(|(_, answer)| matches!(answer, Value::Int(_)))
        .map(|(name, _)| name)
        .collect())
}
