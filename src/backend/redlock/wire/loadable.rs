//! A Lua script that is called by its digest.

use std::borrow::Cow;
use std::sync::OnceLock;

use redis::{ErrorKind, RedisError, ServerErrorKind, ToRedisArgs, Value};

use crate::backend::redlock::transport::Connection;

#[derive(Debug)]
pub(crate) struct Loadable {
    pub(crate) text: Cow<'static, str>,
    digest: OnceLock<String>,
}

impl Loadable {
    pub(crate) const fn new(text: Cow<'static, str>) -> Self {
        Self { text, digest: OnceLock::new() }
    }

    pub(crate) fn digest(&self) -> &str {
        self.digest.get_or_init(|| redis::Script::new(&self.text).get_hash().to_owned())
    }

    /// Calls it with one key, and sends its text if the node does not know it.
    pub(crate) async fn call(
        &self,
        connection: &Connection,
        key: &str,
        arguments: impl ToRedisArgs,
    ) -> Result<Value, RedisError> {
        let command = |name, script: &str| {
            redis::cmd(name).arg(script).arg(1).arg(key).arg(&arguments).get_packed_command()
        };
        match connection.ask(&command("EVALSHA", self.digest())).await?.extract_error() {
            Err(error) if is_unknown_script(&error) => {
                connection.ask(&command("EVAL", &self.text)).await?.extract_error()
            }
            answer => answer,
        }
    }
}

pub(crate) fn is_unknown_script(error: &RedisError) -> bool {
    error.kind() == ErrorKind::Server(ServerErrorKind::NoScript)
}
