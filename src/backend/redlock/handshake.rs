//! The handshake that detects a new incarnation of a server (`R10`).
//!
//! The scripts read the incarnation from `INFO`, atomically with their checks. Where a service keeps `INFO`
//! from scripts, the client reads it before each handshake, and a prelude answers the scripts' calls.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use redis::{InfoDict, RedisError, Value};

use super::connection::Connection;
use super::layout::Layout;
use super::wire::{self, Greeting};
use crate::lease::Incarnation;
use crate::lease::report::NodeError;
use crate::proto::Ttl;
use crate::proto::scripts::{PEEK, Script, info_prelude};

/// How one connection sees its server's incarnation.
#[derive(Debug, Default)]
pub(super) struct Sight {
    /// Scripts cannot read it.
    blind: AtomicBool,
    /// The client cannot either. It does not ask again, because Redis logs every denial.
    hidden: AtomicBool,
    prelude: Mutex<Option<String>>,
}

impl Sight {
    pub(super) fn is_blind(&self) -> bool {
        self.blind.load(Ordering::Acquire)
    }

    pub(super) fn incarnation(&self) -> Incarnation {
        match (self.is_blind(), self.hidden.load(Ordering::Acquire)) {
            (false, _) => Incarnation::ReadByScripts,
            (true, false) => Incarnation::ReadByClient,
            (true, true) => Incarnation::Hidden,
        }
    }

    /// The text to send for a script that reads the incarnation.
    pub(super) fn script<'a>(&self, text: &'a str) -> Cow<'a, str> {
        match &*self.prelude.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(prelude) => Cow::Owned([prelude, text].concat()),
            None => Cow::Borrowed(text),
        }
    }

    /// Reads the incarnation outside a script. Returns whether it can be seen there.
    async fn read(&self, mut connection: Connection) -> Result<bool, RedisError> {
        if self.hidden.load(Ordering::Acquire) {
            return Ok(false);
        }
        // The default sections, because some services reject the names of others.
        let info: Option<InfoDict> = match redis::cmd("INFO").query_async(&mut connection).await {
            Err(error) if matches!(error.code(), Some("NOPERM" | "ERR")) => None,
            info => Some(info?),
        };
        let field = |name| info.as_ref()?.get::<String>(name);
        let is_replica = field("role").is_some_and(|role| role == "slave");
        let prelude = info_prelude(field("run_id").as_deref(), field("master_replid").as_deref(), is_replica);
        let seen = prelude.is_some();
        *self.prelude.lock().unwrap_or_else(PoisonError::into_inner) = prelude;
        self.hidden.store(!seen, Ordering::Release);
        Ok(seen)
    }
}

type Greeted = Result<Result<Greeting, NodeError>, RedisError>;

/// Greets a node: first on every connection, before anything else is asked of it.
pub(super) async fn greet(connection: &mut Connection, layout: &Arc<Layout>, longest: Ttl) -> Greeted {
    handshake(connection, layout, Script::Join.text(), longest.as_millis()).await
}

/// What a greeting would return, without its writes.
pub(super) async fn peek(connection: &mut Connection, layout: &Arc<Layout>) -> Greeted {
    handshake(connection, layout, PEEK, 0).await
}

async fn handshake(connection: &mut Connection, layout: &Arc<Layout>, script: &str, longest: u64) -> Greeted {
    let own = connection.clone();
    let sight = own.sight();
    if !sight.is_blind() {
        let greeting = run(connection, layout, script, longest).await?;
        if !matches!(greeting, Ok(Greeting { life: None, .. })) {
            return Ok(greeting);
        }
        sight.blind.store(true, Ordering::Release);
        if !sight.read(own.clone()).await? {
            return Ok(greeting);
        }
    } else {
        // Behind a proxy, the server can change while the connection stays.
        sight.read(own.clone()).await?;
    }
    run(connection, layout, &sight.script(script), longest).await
}

async fn run(connection: &mut Connection, layout: &Arc<Layout>, script: &str, longest: u64) -> Greeted {
    let command = redis::cmd("EVAL").arg(script).arg(1).arg(&layout.record).arg(longest).get_packed_command();
    match connection.ask(&command).await.and_then(Value::extract_error) {
        Err(error) if wire::is_wrong_type(&error) => {
            Ok(Err(wire::which_key(connection, &layout.no_resource(), &error).await))
        }
        answer => {
            let value = answer?;
            Ok(wire::greeting(&value).ok_or_else(|| wire::damaged(&value)))
        }
    }
}
