//! Calls the lock's scripts, and normalizes their replies and effects so that two servers can be compared.

use redfence_proto::lua::Script;
use redfence_proto::scripts::{NODE_RECORD, info_prelude};

use crate::pair::{Pair, SLACK};
use crate::wire::{Answer, Wire};

/// TTLs are multiples of this many milliseconds, plus the margin of a tombstone.
pub(crate) const UNIT: u64 = 600_000;

/// How a script is sent.
#[derive(Clone, Copy, Debug)]
pub(crate) enum By {
    Text,
    /// By digest; the text follows if it is not known.
    Digest,
    /// As if the ACL denied this command to `redis.pcall`.
    Denied(&'static str),
    /// As if the ACL denied the key `other`, and this command unless it is empty. See [`PREFIXED`].
    Prefixed(&'static str),
    /// As if the server were a replica.
    Replica,
}

/// The script prelude for [`SendMode::Prefixed`]. It also gives both servers the incarnation `a.b`, and a
/// `SCAN` whose cursor is a position among the sorted keys.
const PREFIXED: &str = "
local function pcall(name, first, ...)
  if name == DENIED or first == 'other' then return {err = 'NOPERM'} end
  if name == 'INFO' then return 'run_id:a master_replid:b' end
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
    Script(Script, By, Vec<String>),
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
        Self::Script(script, By::Text, words(line))
    }

    fn lua(text: &str) -> Self {
        Self::Command(["EVAL", text, "0", NODE_RECORD].map(str::to_owned).into())
    }

    /// Shortens every TTL by [`TTL_UNIT`], as if that time had passed.
    pub(crate) fn age() -> Self {
        Self::lua(&format!(
            "for _, key in ipairs(redis.call('KEYS', '*')) do local left = redis.call('PTTL', key) \
             if left > 0 then redis.call('PEXPIRE', key, string.format('%.0f', left - {UNIT})) end end"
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
        let (script, by, rest) = match self {
            Self::Command(words) => return words.clone(),
            Self::Script(script, by, rest) => (script.text(), *by, rest),
        };
        let (name, body) = match by {
            By::Digest if may_use_digest => ("EVALSHA", sha1_smol::Sha1::from(script).digest().to_string()),
            By::Digest | By::Text => ("EVAL", script.to_owned()),
            By::Replica => ("EVAL", info_prelude(Some("a"), Some("b"), true).expect("a prelude") + script),
            By::Prefixed(command) => ("EVAL", format!("local DENIED = '{command}'{PREFIXED}{script}")),
            By::Denied(command) => {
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
    pub(crate) fn comparable(&self, mut answer: Answer) -> Answer {
        let script = if let Self::Script(script, ..) = self { Some(*script) } else { None };
        match (script, &mut answer) {
            (_, Answer::Error(text)) => text.truncate(text.find(" script: ").unwrap_or(text.len())),
            (Some(Script::AcquireMany | Script::RenewMany), Answer::Array(told)) => {
                let single = Self::script(script.and_then(Script::member).expect("a batch"), "");
                told.iter_mut().skip(2).step_by(2).for_each(|one| *one = single.comparable(one.clone()));
            }
            (Some(Script::Acquire | Script::Renew), Answer::Array(told)) => {
                told.iter_mut().skip(2).for_each(round)
            }
            (Some(Script::Inspect | Script::Copy), told) => round(told),
            (Some(Script::Renew | Script::End), Answer::Bulk(told)) => {
                if let Some((life, epoch)) = String::from_utf8_lossy(&told.clone()).split_once(' ') {
                    *told = format!("{} {epoch}", life.parse().map_or(-1, rounded)).into_bytes();
                }
            }
            (Some(Script::Join), Answer::Array(told)) => {
                if let Some(Answer::Bulk(incarnation)) = told.get_mut(7) {
                    incarnation.fill(b'x');
                }
                told.get_mut(11).into_iter().for_each(round);
                if let Some(Answer::Int(micros @ 1..)) = told.get_mut(12) {
                    let now = std::time::UNIX_EPOCH.elapsed().expect("a time").as_micros();
                    if u128::from(micros.unsigned_abs()).abs_diff(now) < 60_000_000 {
                        *micros = i64::MAX;
                    }
                }
            }
            _ => {}
        }
        answer
    }
}

pub(crate) fn rounded(life: i64) -> i64 {
    if life > SLACK { life.saturating_add(SLACK) / (2 * SLACK) * (2 * SLACK) } else { life }
}

fn round(answer: &mut Answer) {
    match answer {
        Answer::Int(life) => *life = rounded(*life),
        Answer::Array(parts) => parts.iter_mut().for_each(round),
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
    pub(crate) life: i64,
}

/// All that a server holds, in order.
pub(crate) type Contents = Vec<Row>;

pub(crate) fn text(answer: &Answer) -> String {
    match answer {
        Answer::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => format!("{other:?}"),
    }
}

fn contents(dump: &Answer) -> Contents {
    let Answer::Array(rows) = dump else { panic!("no contents: {dump:?}") };
    let row = |row: &Answer| {
        let Answer::Array(parts) = row else { panic!("no row: {row:?}") };
        let [key, field, mut value, life] = [0, 1, 2, 3].map(|at| text(&parts[at]));
        if field == "incarnation" || field == "process" {
            value.retain(|char| !char.is_ascii_hexdigit());
        }
        Row { key, field, value, life: rounded(life.parse().expect("a life")) }
    };
    let mut rows: Vec<_> = rows.iter().map(row).collect();
    rows.sort();
    rows
}

pub(crate) fn contents_of(server: &mut Wire) -> Contents {
    contents(&server.ask(&Call::dump().request(false)))
}

fn same<T: PartialEq + std::fmt::Debug>(call: &Call, embedded: T, real: T) -> Result<T, String> {
    if embedded == real {
        return Ok(real);
    }
    Err(format!("{call:?}: the embedded node has {embedded:?}, Redis {real:?}"))
}

/// The answer to a call and the contents after it, on which both servers must agree.
pub(crate) fn agree(pair: &mut Pair, call: &Call) -> Result<(Answer, Contents), String> {
    let mut ask =
        |may_use_digest| pair.ask_all(&[&call.request(may_use_digest), &Call::dump().request(false)]);
    let mut answers = ask(true);
    if matches!(&answers[0], (one @ Answer::Error(text), other) if text.starts_with("NOSCRIPT") && one == other)
    {
        answers = ask(false);
    }
    let ((embedded, real), dumps) = (answers.remove(0), answers.remove(0));
    let answer = same(call, call.comparable(embedded), call.comparable(real))?;
    Ok((answer, same(call, contents(&dumps.0), contents(&dumps.1))?))
}

/// Sends the calls as one pipeline, scripts as text. Compares all answers, and the contents at the end.
pub(crate) fn agree_pipelined(pair: &mut Pair, calls: &[Call]) -> Result<(), String> {
    let dump = Call::dump();
    let requests: Vec<_> = calls.iter().chain([&dump]).map(|call| call.request(false)).collect();
    let mut answers = pair.ask_all(&requests.iter().map(Vec::as_slice).collect::<Vec<_>>());
    let dumps = answers.pop().expect("the dump");
    for (call, (embedded, real)) in calls.iter().zip(answers) {
        same(call, call.comparable(embedded), call.comparable(real))?;
    }
    same(&dump, contents(&dumps.0), contents(&dumps.1)).map(drop)
}
