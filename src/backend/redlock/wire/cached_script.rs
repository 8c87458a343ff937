//! A Lua script that is called by its digest.

use std::borrow::Cow;
use std::sync::OnceLock;

use redis::{RedisError, ToRedisArgs, Value};

use crate::backend::redlock::transport::Connection;

const NO_SCRIPT: &str = "NOSCRIPT";

#[derive(Debug)]
pub(crate) struct CachedScript {
    pub(crate) text: Cow<'static, str>,
    digest: OnceLock<String>,
}

impl CachedScript {
    pub(crate) const fn new(text: Cow<'static, str>) -> Self {
        Self { text, digest: OnceLock::new() }
    }

    /// The first two words of a call. `with_text`: the node lacks the script.
    pub(super) fn name(&self, with_text: bool) -> (&'static str, &str) {
        let digest = || self.digest.get_or_init(|| redis::Script::new(&self.text).get_hash().to_owned());
        if with_text { ("EVAL", &self.text) } else { ("EVALSHA", digest()) }
    }

    /// Calls it with one key, and sends its text if the node does not know it.
    pub(crate) async fn call(
        &self,
        connection: &Connection,
        key: &str,
        arguments: impl ToRedisArgs,
    ) -> Result<Value, RedisError> {
        match connection.query((self.name(false), 1, key, &arguments)).await {
            Err(error) if error.code() == Some(NO_SCRIPT) => {
                connection.query((self.name(true), 1, key, &arguments)).await
            }
            answer => answer,
        }
    }
}

pub(super) fn lacks_script(reply: &Value) -> bool {
    matches!(reply, Value::ServerError(error) if error.code() == NO_SCRIPT)
}
