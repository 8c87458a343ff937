//! Checks a node's settings in the background, and warns once about each [`Risk`].

use std::collections::BTreeMap;
use std::sync::Arc;

use redis::{FromRedisValue, RedisError};

use super::node::Node;
use crate::backend::redlock::transport::{Connection, InfoAccess};
use crate::backend::redlock::wire::handshake::HandshakeReply;
use crate::lease::risk::{RedisSettings, Risk};

impl Node {
    /// Starts a check of the node's settings if one is due. `handshake` is the one just performed, or `None`
    /// in classic mode. Requests do not wait for the check, but a drain does, so that a short program logs
    /// the result too.
    pub(super) fn audit_if_due(
        self: &Arc<Self>,
        connection: &Connection,
        handshake: Option<&HandshakeReply>,
    ) {
        let now = self.context.clock.now();
        let mut health = self.health.lock();
        if let Some(handshake) = handshake {
            health.note_handshake(handshake, now);
        }
        let is_due = health.begin_check(now);
        drop(health);
        if is_due && Risk::is_logged() {
            let node = Arc::clone(self);
            let connection = connection.clone();
            self.context.tasks.spawn(async move {
                if node.audit(&connection).await.is_err() {
                    node.health.lock().checked = None;
                }
            });
        }
    }

    pub(super) async fn audit(&self, connection: &Connection) -> Result<(), RedisError> {
        if *connection.info_access() == InfoAccess::Hidden {
            return Ok(());
        }
        let asked = self.context.clock.now();
        // Ask for the default sections, because some services reject the names of others.
        let Some(info) = self.if_permitted(connection, "INFO", &[]).await? else { return Ok(()) };
        let mut settings = RedisSettings { info: Some(info), config: None };
        let round_trip = (asked, self.context.clock.now());
        let clock = self.health.lock().note_info(&settings, round_trip, self.context.settings.drift);
        let trusts_restarts = self.health.lock().trusts_restarts;
        if trusts_restarts {
            settings.config = match settings.field("aof_enabled") {
                Some("0") => Some(BTreeMap::from([("appendonly".to_owned(), "no".to_owned())])),
                _ => self.if_permitted(connection, "CONFIG", &["GET", "append*"]).await?,
            };
        }
        let may_have_limit =
            settings.number("maxmemory") != Some(0) && settings.field("redfence_version").is_none();
        if may_have_limit
            && settings.eviction_policy().is_none()
            && self.health.lock().warned.insert("settings")
        {
            let node = &self.address;
            tracing::warn!(target: crate::lease::risk::TARGET, %node, "evictions cannot be ruled out: INFO has no maxmemory_policy");
        }
        for risk in settings.risks(&self.link.server(connection), trusts_restarts).into_iter().chain(clock) {
            // A handshake refuses such a node, unless the user has accepted the risk.
            if risk.check != "eviction" && self.health.lock().warned.insert(risk.check) {
                risk.log(&self.address);
            }
        }
        Ok(())
    }

    async fn if_permitted<T: FromRedisValue>(
        &self,
        connection: &Connection,
        command: &'static str,
        arguments: &[&str],
    ) -> Result<Option<T>, RedisError> {
        if self.health.lock().denied.contains(command) {
            return Ok(None);
        }
        match connection.query((command, arguments)).await {
            Err(error) if matches!(error.code(), Some("NOPERM" | "ERR")) => {
                self.health.lock().denied.insert(command);
                Ok(None)
            }
            reply => Ok(redis::from_redis_value(reply?).ok()),
        }
    }
}
