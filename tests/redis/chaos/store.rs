//! The counter, in a separate Redis server. Its scripts fence reads and writes, and remember each worker's
//! last operation.
//!
//! A log records, for each accepted write, the version that it was computed from and the version that it
//! replaced. The invariant checker can thus identify the lost updates, and not only count them.

use std::time::Duration;

use redfence_proto::FencingToken;
use redfence_proto::redlock::invariants::Write;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, RedisError, Script};

use crate::support::RedisServer;

const COUNTER: &str = "counter";
const LOG: &str = "counter:writes";

/// KEYS: the counter. ARGV: a token or an empty string. Returns the value and the version, or an empty list
/// if the token is superseded.
const READ: &str = "\
local counter = KEYS[1]
if ARGV[1] ~= '' then
  local fence = redis.call('HGET', counter, 'fence')
  if fence and tonumber(ARGV[1]) < tonumber(fence) then return {} end
  redis.call('HSET', counter, 'fence', ARGV[1])
end
return {redis.call('HGET', counter, 'value') or '0', redis.call('HGET', counter, 'version') or '0'}";

/// KEYS: the counter and the log. ARGV: a token or an empty string, the worker, the operation, the value, and
/// the version that was read. Returns 1 if the operation is applied, and 0 if the token is superseded. With a
/// token, a repeated operation changes nothing.
const WRITE: &str = "\
local counter = KEYS[1]
if ARGV[1] ~= '' then
  local last = redis.call('HGET', counter, 'worker:' .. ARGV[2])
  if last and tonumber(last) >= tonumber(ARGV[3]) then return 1 end
  local fence = redis.call('HGET', counter, 'fence')
  if fence and tonumber(ARGV[1]) < tonumber(fence) then return 0 end
  redis.call('HSET', counter, 'fence', ARGV[1])
end
local version = tonumber(redis.call('HGET', counter, 'version') or '0')
redis.call('HSET', counter, 'value', ARGV[4], 'version', version + 1, 'worker:' .. ARGV[2], ARGV[3])
redis.call('RPUSH', KEYS[2], ARGV[5] .. ' ' .. version)
return 1";

/// The number of accounts. Balances begin at 0, and may be negative.
pub(crate) const ACCOUNTS: usize = 10;

/// KEYS counter, two accounts; ARGV worker, operation, then a token or nothing and a balance for each account.
/// Like `WRITE`, but it checks both tokens, and increments the counter itself.
const TRANSFER: &str = "\
if tonumber(redis.call('HGET', KEYS[1], 'worker:' .. ARGV[1]) or '0') >= tonumber(ARGV[2]) then return 1 end
for i = 2, 3 do
  local fence = redis.call('HGET', KEYS[i], 'fence')
  if fence and tonumber(ARGV[2 * i - 1]) < tonumber(fence) then return 0 end
end
for i = 2, 3 do redis.call('HSET', KEYS[i], 'value', ARGV[2 * i]) end
redis.call('HINCRBY', KEYS[1], 'value', 1)
redis.call('HSET', KEYS[1], 'worker:' .. ARGV[1], ARGV[2])
return 1";

/// The name of an account's key, and of its lock.
pub(crate) fn account(index: usize) -> String {
    format!("chaos/account-{index}")
}

/// The balances of the accounts that were written.
pub(crate) fn balances(server: &RedisServer) -> Vec<i64> {
    (0..ACCOUNTS).filter_map(|index| server.ask::<Option<i64>>(&["HGET", &account(index), "value"])).collect()
}

/// One worker's n-th increment, from 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Operation {
    pub(crate) worker: usize,
    pub(crate) number: u64,
}

/// The counter as it was read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Read {
    pub(crate) value: u64,
    pub(crate) version: u64,
}

/// The store has seen a larger token.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fenced;

/// A worker's connection to the store. It resends every request that gets no reply.
pub(crate) struct Store {
    client: redis::Client,
    connection: Option<MultiplexedConnection>,
    read: Script,
    write: Script,
}

impl Store {
    pub(crate) fn new(url: &str) -> Self {
        let client = redis::Client::open(url).expect("a URL");
        Self { client, connection: None, read: Script::new(READ), write: Script::new(WRITE) }
    }

    /// A worker's last operation that is done; 0 if none is.
    pub(crate) async fn last_operation(&mut self, worker: usize) -> u64 {
        loop {
            let request = async {
                let mut connection = self.connection().await?;
                let field = format!("worker:{worker}");
                redis::cmd("HGET").arg(COUNTER).arg(field).query_async::<Option<u64>>(&mut connection).await
            };
            match request.await {
                Ok(last) => return last.unwrap_or(0),
                Err(error) => self.prepare_retry(&error).await,
            }
        }
    }

    pub(crate) async fn read(&mut self, token: Option<FencingToken>) -> Result<Read, Fenced> {
        let (value, version) = self.read_key(COUNTER, token).await?;
        Ok(Read { value: value.cast_unsigned(), version: version.cast_unsigned() })
    }

    /// The value and the version of the counter or of an account.
    pub(crate) async fn read_key(
        &mut self,
        key: &str,
        token: Option<FencingToken>,
    ) -> Result<(i64, i64), Fenced> {
        loop {
            let request = async {
                let mut connection = self.connection().await?;
                let script = self.read.clone();
                script.key(key).arg(token_argument(token)).invoke_async::<Vec<i64>>(&mut connection).await
            };
            match request.await.as_deref() {
                Ok(&[value, version]) => return Ok((value, version)),
                Ok(_) => return Err(Fenced),
                Err(error) => self.prepare_retry(error).await,
            }
        }
    }

    pub(crate) async fn write(
        &mut self,
        token: Option<FencingToken>,
        operation: Operation,
        seen: Read,
    ) -> Result<(), Fenced> {
        loop {
            let request = async {
                let mut connection = self.connection().await?;
                let mut call = self.write.key(COUNTER);
                call.key(LOG).arg(token_argument(token)).arg(operation.worker).arg(operation.number);
                call.arg(seen.value + 1).arg(seen.version);
                call.invoke_async::<bool>(&mut connection).await
            };
            match request.await {
                Ok(true) => return Ok(()),
                Ok(false) => return Err(Fenced),
                Err(error) => self.prepare_retry(&error).await,
            }
        }
    }

    /// Sets the balances of two accounts, whose tokens have been used to read them.
    pub(crate) async fn transfer(
        &mut self,
        operation: Operation,
        accounts: &[(&String, Option<FencingToken>, i64)],
    ) -> Result<(), Fenced> {
        let script = Script::new(TRANSFER);
        let mut call = script.key(COUNTER);
        call.arg(operation.worker).arg(operation.number);
        for (key, token, balance) in accounts {
            call.key(key.as_str()).arg(token_argument(*token)).arg(*balance);
        }
        loop {
            let request = async { call.invoke_async::<bool>(&mut self.connection().await?).await };
            match request.await {
                Ok(true) => return Ok(()),
                Ok(false) => return Err(Fenced),
                Err(error) => self.prepare_retry(&error).await,
            }
        }
    }

    async fn connection(&mut self) -> Result<MultiplexedConnection, RedisError> {
        if let Some(connection) = &self.connection {
            return Ok(connection.clone());
        }
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(Duration::from_secs(1)))
            .set_response_timeout(Some(Duration::from_millis(500)));
        let connection = self.client.get_multiplexed_async_connection_with_config(&config).await?;
        Ok(self.connection.insert(connection).clone())
    }

    /// Prepares to resend a request with an unknown outcome on a new connection.
    async fn prepare_retry(&mut self, error: &RedisError) {
        let is_connection_error = error.is_io_error() || error.is_timeout() || error.is_connection_dropped();
        assert!(is_connection_error, "the counter refuses: {error}");
        self.connection = None;
        // Report it now, because the worker may be killed before the next reply.
        println!("unanswered");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn token_argument(token: Option<FencingToken>) -> String {
    token.map(|token| token.get().to_string()).unwrap_or_default()
}

/// The final state of the store.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) value: u64,
    /// Each worker's last operation.
    pub(crate) operations: Vec<u64>,
    pub(crate) writes: Vec<Write>,
}

/// Reads the final state, bypassing any proxy.
pub(crate) fn outcome(server: &RedisServer, workers: usize) -> Outcome {
    let field = |name: &str| server.ask::<Option<u64>>(&["HGET", COUNTER, name]).unwrap_or(0);
    let log: Vec<String> = server.ask(&["LRANGE", LOG, "0", "-1"]);
    let write = |line: &String| {
        let (base, current) = line.split_once(' ').expect("two numbers");
        let number = |text: &str| text.parse().expect("a number");
        Write { base: number(base), current: number(current) }
    };
    Outcome {
        value: field("value"),
        operations: (0..workers).map(|worker| field(&format!("worker:{worker}"))).collect(),
        writes: log.iter().map(write).collect(),
    }
}
