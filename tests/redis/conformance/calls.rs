//! Calls the lock's scripts, and normalizes their replies and effects so that two servers can be compared.

use redfence_proto::node::keys::{NODE_RECORD, info_prelude};
use redfence_proto::node::lua::Script;

use crate::pair::{ServerPair, TTL_TOLERANCE};
use crate::wire::{Client, RedisReply};

/// TTLs are multiples of this many milliseconds, plus the margin of a tombstone.
pub(crate) const TTL_UNIT: u64 = 600_000;

/// How a script is sent.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SendMode {
    Text,
    /// By digest; the text follows if it is not known.
    Digest,
    /// As if the ACL denied this command to `redis.pcall`.
    Denied(&'static str),
    /// As if the ACL denied the key `other`, and this command unless it is empty. See [`PREFIXED_PRELUDE`].
    Prefixed(&'static str),
    /// As if the server were a replica.
    Replica,
}

/// The script prelude for [`SendMode::Prefixed`]. It also gives both servers the incarnation `a.b`, a memory
/// limit, and a `SCAN` whose cursor is a position among the sorted keys.
const PREFIXED_PRELUDE: &str = "
local function pcall(name, first, ...)
  if name == DENIED or first == 'other' then return {err = 'NOPERM'} end
  if name == 'INFO' then return 'run_id:a master_replid:b maxmemory:1 maxmemory_policy:volatile-lru' end
  if name == 'TIME' then return redis.pcall(name) end
  if name ~= 'SCAN' then return redis.pcall(name, first, ...) end
  local keys, last = redis.call('KEYS', '*'), first + select(2, ...)
  table.sort(keys)
  return {last < #keys and tostring(last) or '0', {unpack(keys, first + 1, math.min(last, #keys))}}
end
local redis = {call = redis.call, error_reply = redis.error_reply, pcall = pcall}
";

#[derive(Clone, Debug)]
pub(crate) enum Call {
    Command(Vec<String>),
    /// The number of keys, the keys, then the arguments.
    Script(Script, SendMode, Vec<String>),
}

/// The words of a line. `_` stands for an empty word.
pub(crate) fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(|word| if word == "_" { String::new() } else { word.to_owned() }).collect()
}

impl Call {
    pub(crate) fn command(line: &str) -> Self {
        Self::Command(words(line))
    }

    pub(crate) fn script(script: Script, line: &str) -> Self {
        Self::Script(script, SendMode::Text, words(line))
    }

    fn lua(text: &str) -> Self {
        Self::Command(["EVAL", text, "0", NODE_RECORD].map(str::to_owned).into())
    }

    /// Shortens every TTL by [`TTL_UNIT`], as if that time had passed.
    pub(crate) fn advance_time() -> Self {
        Self::lua(&format!(
            "for _, key in ipairs(redis.call('KEYS', '*')) do local left = redis.call('PTTL', key) \
             if left > 0 then redis.call('PEXPIRE', key, string.format('%.0f', left - {TTL_UNIT})) end end"
        ))
    }

    /// Simulates a new incarnation by changing the run ID in the node record, or the replication ID if
    /// `is_same_process`.
    pub(crate) fn restart(is_same_process: bool) -> Self {
        let pattern = if is_same_process { "%w$" } else { "^%w" };
        Self::lua(&format!(
            "local known = redis.pcall('HGET', ARGV[1], 'incarnation') if type(known) == 'string' then \
             redis.call('HSET', ARGV[1], 'incarnation', (string.gsub(known, '{pattern}', 'z'))) end"
        ))
    }

    /// Lists every key's contents for [`Contents`].
    fn dump() -> Self {
        Self::lua(
            "local rows = {}
             for _, key in ipairs(redis.call('KEYS', '*')) do
               local kind, left = redis.call('TYPE', key).ok, redis.call('PTTL', key)
               if kind == 'string' then rows[#rows + 1] = {key, '', redis.call('GET', key), left} end
               if kind == 'hash' then
                 local fields = redis.call('HKEYS', key)
                 for at, value in ipairs(redis.call('HMGET', key, unpack(fields))) do
                   rows[#rows + 1] = {key, fields[at], value, left}
                 end
               end
               local members = kind == 'zset' and redis.call('ZRANGE', key, 0, -1, 'WITHSCORES') or {}
               for at = 1, #members, 2 do rows[#rows + 1] = {key, members[at], members[at + 1], left} end
             end
             return rows",
        )
    }

    fn request(&self, may_use_digest: bool) -> Vec<String> {
        let (script, send_mode, rest) = match self {
            Self::Command(words) => return words.clone(),
            Self::Script(script, send_mode, rest) => (script.text(), *send_mode, rest),
        };
        let (name, body) = match send_mode {
            SendMode::Digest if may_use_digest => {
                ("EVALSHA", sha1_smol::Sha1::from(script).digest().to_string())
            }
            SendMode::Digest | SendMode::Text => ("EVAL", script.to_owned()),
            SendMode::Replica => {
                ("EVAL", info_prelude(Some("a"), Some("b"), true).expect("a prelude") + script)
            }
            SendMode::Prefixed(command) => {
                ("EVAL", format!("local DENIED = '{command}'{PREFIXED_PRELUDE}{script}"))
            }
            SendMode::Denied(command) => {
                let prelude = format!(
                    "local redis = {{call = redis.call, error_reply = redis.error_reply, pcall = function(name, ...) \
                     if name == '{command}' then return {{err = 'NOPERM'}} end return redis.pcall(name, ...) end}}\n"
                );
                ("EVAL", prelude + script)
            }
        };
        [name.to_owned(), body].into_iter().chain(rest.iter().cloned()).collect()
    }

    /// Rounds the TTLs in a reply, and masks the time, the incarnation and the source location of an error.
    pub(crate) fn normalize(&self, mut reply: RedisReply) -> RedisReply {
        let script = if let Self::Script(script, ..) = self { Some(*script) } else { None };
        match (script, &mut reply) {
            (_, RedisReply::Error(text)) => text.truncate(text.find(" script: ").unwrap_or(text.len())),
            (Some(Script::AcquireMany | Script::RenewMany), RedisReply::Array(parts)) => {
                let single = Self::script(script.and_then(Script::member).expect("a batch"), "");
                parts.iter_mut().skip(2).step_by(2).for_each(|one| *one = single.normalize(one.clone()));
            }
            (Some(Script::Acquire | Script::Renew), RedisReply::Array(parts)) => {
                parts.iter_mut().skip(2).for_each(round)
            }
            (Some(Script::Inspect | Script::Copy), parts) => round(parts),
            (Some(Script::Renew | Script::End), RedisReply::Bulk(parts)) => {
                if let Some((ttl, epoch)) = String::from_utf8_lossy(&parts.clone()).split_once(' ') {
                    *parts = format!("{} {epoch}", ttl.parse().map_or(-1, rounded)).into_bytes();
                }
            }
            (Some(Script::Join), RedisReply::Array(parts)) => {
                if let Some(RedisReply::Bulk(incarnation)) = parts.get_mut(7) {
                    incarnation.fill(b'x');
                }
                parts.get_mut(11).into_iter().for_each(round);
                if let Some(RedisReply::Int(micros @ 1..)) = parts.get_mut(12) {
                    let now = std::time::UNIX_EPOCH.elapsed().expect("a time").as_micros();
                    if u128::from(micros.unsigned_abs()).abs_diff(now) < 60_000_000 {
                        *micros = i64::MAX;
                    }
                }
            }
            _ => {}
        }
        reply
    }
}

pub(crate) fn rounded(ttl: i64) -> i64 {
    if ttl > TTL_TOLERANCE {
        ttl.saturating_add(TTL_TOLERANCE) / (2 * TTL_TOLERANCE) * (2 * TTL_TOLERANCE)
    } else {
        ttl
    }
}

fn round(reply: &mut RedisReply) {
    match reply {
        RedisReply::Int(ttl) => *ttl = rounded(*ttl),
        RedisReply::Array(parts) => parts.iter_mut().for_each(round),
        _ => {}
    }
}

/// A string, a field of a hash or a member of a sorted set.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Row {
    pub(crate) key: String,
    /// Empty for a string.
    pub(crate) field: String,
    pub(crate) value: String,
    pub(crate) ttl: i64,
}

/// All that a server holds, in order.
pub(crate) type Contents = Vec<Row>;

pub(crate) fn text(reply: &RedisReply) -> String {
    match reply {
        RedisReply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => format!("{other:?}"),
    }
}

fn contents(dump: &RedisReply) -> Contents {
    let RedisReply::Array(rows) = dump else { panic!("no contents: {dump:?}") };
    let row = |row: &RedisReply| {
        let RedisReply::Array(parts) = row else { panic!("no row: {row:?}") };
        let [key, field, mut value, ttl] = [0, 1, 2, 3].map(|at| text(&parts[at]));
        if field == "incarnation" || field == "process" {
            value.retain(|char| !char.is_ascii_hexdigit());
        }
        Row { key, field, value, ttl: rounded(ttl.parse().expect("a life")) }
    };
    let mut rows: Vec<_> = rows.iter().map(row).collect();
    rows.sort();
    rows
}

pub(crate) fn contents_of(server: &mut Client) -> Contents {
    contents(&server.request(&Call::dump().request(false)))
}

fn check_equal<T: PartialEq + std::fmt::Debug>(call: &Call, embedded: T, real: T) -> Result<T, String> {
    if embedded == real {
        return Ok(real);
    }
    Err(format!("{call:?}: the embedded node has {embedded:?}, Redis {real:?}"))
}

/// The answer to a call and the contents after it, on which both servers must agree.
pub(crate) fn compare_call(pair: &mut ServerPair, call: &Call) -> Result<(RedisReply, Contents), String> {
    let mut request =
        |may_use_digest| pair.request_all(&[&call.request(may_use_digest), &Call::dump().request(false)]);
    let mut replies = request(true);
    if matches!(&replies[0], (one @ RedisReply::Error(text), other) if text.starts_with("NOSCRIPT") && one == other)
    {
        replies = request(false);
    }
    let ((embedded, real), dumps) = (replies.remove(0), replies.remove(0));
    let reply = check_equal(call, call.normalize(embedded), call.normalize(real))?;
    Ok((reply, check_equal(call, contents(&dumps.0), contents(&dumps.1))?))
}

/// Sends the calls as one pipeline, scripts as text. Compares all answers, and the contents at the end.
pub(crate) fn compare_pipelined(pair: &mut ServerPair, calls: &[Call]) -> Result<(), String> {
    let dump = Call::dump();
    let requests: Vec<_> = calls.iter().chain([&dump]).map(|call| call.request(false)).collect();
    let mut replies = pair.request_all(&requests.iter().map(Vec::as_slice).collect::<Vec<_>>());
    let dumps = replies.pop().expect("the dump");
    for (call, (embedded, real)) in calls.iter().zip(replies) {
        check_equal(call, call.normalize(embedded), call.normalize(real))?;
    }
    check_equal(&dump, contents(&dumps.0), contents(&dumps.1)).map(drop)
}
