//! Checks whether a store can be created on a server.

use std::time::Duration;

use redis::aio::MultiplexedConnection;

use super::transport::{SideEffect, Transport};
use crate::lease::Topology;
use crate::memory::{Finding, StoreError, StoreOptions};
use crate::net::topology::Target;
use crate::proto::node::namespace::in_one_slot;

/// Tests write access without changing anything, since no key contains NUL. A replica refuses the first
/// command. On Redis 7.0 or later, it also checks the ACL for the other commands that create a store.
const CHECK_PERMISSIONS: &str = "redis.call('ZREM', KEYS[1], string.char(0))
local can_ask, may_run = pcall(function() return redis.acl_check_cmd end)
if can_ask and may_run then
  local key = KEYS[1]
  for _, command in ipairs{{'TYPE', key}, {'HSETNX', key, '', ''}, {'HSET', key, '', ''}, {'ZADD', key, '0', ''}} do
    if not may_run(unpack(command)) then return redis.error_reply('NOPERM this user may not run ' .. command[1]) end
  end
end";

pub(in crate::memory) async fn check(
    url: &str,
    prefix: &str,
    options: &StoreOptions,
) -> Result<Vec<Finding>, StoreError> {
    let invalid = |problem: String| StoreError::Address { problem };
    let target = Target::parse(url).map_err(invalid)?;
    let prefix = match target.topology {
        Topology::Cluster => in_one_slot(prefix, "{store}:").map_err(|why| invalid(why.to_owned()))?,
        _ => prefix.to_owned(),
    };
    let transport = Transport::new(target, &prefix, options)?;
    let probe = |mut connection: MultiplexedConnection| async move {
        redis::Script::new(CHECK_PERMISSIONS)
            .key(format!("{prefix}keys"))
            .invoke_async::<()>(&mut connection)
            .await
    };
    transport.request(SideEffect::None, Duration::ZERO, probe).await?;
    Ok(transport.findings(&transport.session().await?.settings.lock()))
}
