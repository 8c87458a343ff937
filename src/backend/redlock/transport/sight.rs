//! Whether scripts, the client, or neither can read a server's incarnation on one connection (`R10`).

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use redis::aio::ConnectionLike;
use redis::{InfoDict, RedisError};

use crate::lease::Incarnation;
use crate::proto::scripts::info_prelude;

/// How one connection sees its server's incarnation.
#[derive(Debug, Default)]
pub(crate) struct Sight {
    /// Scripts have read it.
    clear: AtomicBool,
    /// Scripts cannot read it.
    blind: AtomicBool,
    /// The client cannot either. It does not ask again, because Redis logs every denial.
    hidden: AtomicBool,
    prelude: Mutex<Option<String>>,
}

impl Sight {
    pub(crate) fn is_clear(&self) -> bool {
        self.clear.load(Ordering::Acquire)
    }

    pub(crate) fn is_blind(&self) -> bool {
        self.blind.load(Ordering::Acquire)
    }

    /// Notes whether a script has read the incarnation.
    pub(crate) fn set_clear(&self, is_clear: bool) {
        self.clear.store(is_clear, Ordering::Release);
    }

    pub(crate) fn set_blind(&self) {
        self.blind.store(true, Ordering::Release);
    }

    pub(crate) fn incarnation(&self) -> Incarnation {
        match (self.is_blind(), self.hidden.load(Ordering::Acquire)) {
            (false, _) => Incarnation::ReadByScripts,
            (true, false) => Incarnation::ReadByClient,
            (true, true) => Incarnation::Hidden,
        }
    }

    /// The text to send for a script that reads the incarnation.
    pub(crate) fn script<'a>(&self, text: &'a str) -> Cow<'a, str> {
        match &*self.prelude.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(prelude) => Cow::Owned([prelude, text].concat()),
            None => Cow::Borrowed(text),
        }
    }

    /// Reads the incarnation outside a script. Returns whether it can be seen there.
    pub(crate) async fn read(&self, mut connection: impl ConnectionLike) -> Result<bool, RedisError> {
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
