//! The connections on which a group's Sentinels and servers are asked for the primary.

use std::collections::HashMap;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use redis::{
    AsyncConnectionConfig, Cmd, ConnectionAddr, FromRedisValue, RedisConnectionInfo, RedisError, Value,
};

use super::Target;
use super::access::{Access, Connected, with_tls_hint};
use crate::lease::Topology;
use crate::lease::report::NodeError;
use crate::net::connect::{Dial, Open, Slot};
use crate::net::redis_error::Fault;
use crate::proto::Timestamp;
use crate::proto::connection::patience::IDLE;
use crate::sync::Mutex;

pub(super) struct Connections {
    pub(super) target: Target,
    access: Access,
    slots: Mutex<HashMap<String, Arc<Slot<Dialer>>>>,
}

struct Dialer {
    target: Target,
    access: Access,
    address: ConnectionAddr,
}

struct Member {
    server: Connected,
    /// A Sentinel's own ID. Empty for other servers, and if it is unavailable.
    id: String,
    /// When the reply is due to the first request since the last reply.
    reply_due: Mutex<Option<Timestamp>>,
}

impl Connections {
    pub(super) fn new(target: Target, access: Access) -> Self {
        Self { target, access, slots: Mutex::default() }
    }

    /// Sends a command that changes nothing. Also returns the member's ID. The caller bounds the wait.
    pub(super) async fn query<T: FromRedisValue>(
        &self,
        address: &ConnectionAddr,
        command: &Cmd,
    ) -> Result<(String, T), Fault> {
        let (id, value) = self.request(address, command).await?;
        Ok((id, redis::from_redis_value(value).map_err(RedisError::from)?))
    }

    /// An address that a member reported, to be reached like the ones in the URL.
    pub(super) fn address(&self, host: String, port: u16) -> ConnectionAddr {
        match self.target.first().addr() {
            ConnectionAddr::TcpTls { .. } => {
                ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None }
            }
            _ => ConnectionAddr::Tcp(host, port),
        }
    }

    /// Closes the connections to the members that `is_kept` rejects.
    pub(super) fn retain(&self, is_kept: impl Fn(&ConnectionAddr) -> bool) {
        self.slots.lock().retain(|_, slot| is_kept(&slot.dialer.address));
    }

    fn request<'a>(
        &'a self,
        address: &'a ConnectionAddr,
        command: &'a Cmd,
    ) -> BoxFuture<'a, Result<(String, Value), Fault>> {
        let new = || {
            let dialer =
                Dialer { target: self.target.clone(), access: self.access.clone(), address: address.clone() };
            Slot::new(dialer, Arc::clone(&self.access.network), self.access.discovery_timeout)
        };
        let slot = Arc::clone(self.slots.lock().entry(address.to_string()).or_insert_with(new));
        Box::pin(async move {
            let slot = &slot;
            let send = |member: Arc<Open<Member>>| async move {
                // A connection that hangs must not be used again. A request that is dropped before its reply is due
                // says nothing about that, and the next one would have to connect again.
                let clock = &self.access.network.clock;
                let own_due = clock.now() + slot.latest_round_trip.allowance();
                let due = *member.reply_due.lock().get_or_insert(own_due);
                let unanswered = DropGuard::new(member.generation, |generation| {
                    if clock.now() >= due {
                        slot.close(generation);
                    }
                });
                let reply = command.query_async(&mut member.server.connection.clone()).await;
                DropGuard::dismiss(unanswered);
                *member.reply_due.lock() = None;
                if reply.is_err() {
                    slot.close(member.generation);
                }
                Ok((member.id.clone(), reply?))
            };
            // A silent connection is replaced only if it counts as idle by then.
            let now = self.access.network.clock.now();
            let until_idle =
                slot.current().map_or(Duration::ZERO, |open| (open.activity.latest() + IDLE).since(now));
            let silence_timeout = until_idle.max(self.access.confirmation_timeout / 3);
            // Retry on a new connection after any error, because the old one may have outdated credentials.
            slot.request(silence_timeout, |_| true, send).await
        })
    }
}

impl Dialer {
    fn is_sentinel(&self) -> bool {
        self.target.topology == Topology::Sentinel
            && self.target.seeds.iter().any(|seed| *seed.addr() == self.address)
    }

    async fn open(&self, login: RedisConnectionInfo) -> Result<Member, RedisError> {
        // Naming the client library costs a round trip. With TLS it is needed: only a read during the login shows
        // that the server has rejected the client's certificate.
        let uses_tls = matches!(self.address, ConnectionAddr::TcpTls { .. });
        let login = if uses_tls { login } else { login.set_skip_set_lib_name() };
        let mut server =
            self.access.connect(&self.target, &self.address, &login, AsyncConnectionConfig::new()).await?;
        if !self.is_sentinel() {
            return Ok(Member { server, id: String::new(), reply_due: Mutex::default() });
        }
        match redis::cmd("SENTINEL").arg("MYID").query_async(&mut server.connection).await {
            Err(error) if matches!(error.code(), None | Some("NOAUTH")) => Err(error),
            // Redis 6.0 lacks MYID, and an ACL may deny it.
            id => Ok(Member { server, id: id.unwrap_or_default(), reply_due: Mutex::default() }),
        }
    }
}

impl Dial for Dialer {
    type Connection = Member;
    type Error = Fault;

    fn dial(&self) -> BoxFuture<'_, Result<Member, Fault>> {
        Box::pin(async move {
            if self.is_sentinel() {
                match self.open(self.target.sentinel_login.clone().unwrap_or_default()).await {
                    // Try the data servers' credentials next, because Sentinels often share their password.
                    Err(error) if error.code() == Some("NOAUTH") => {}
                    member => return Ok(member?),
                }
            }
            Ok(self.open(self.access.login(&self.target, &self.address).await?.set_db(0)).await?)
        })
    }

    fn is_usable(&self, member: &Open<Member>) -> bool {
        member.server.is_usable()
    }

    fn timed_out(&self, message: String) -> Fault {
        NodeError::Unreachable(with_tls_hint(message)).into()
    }
}
