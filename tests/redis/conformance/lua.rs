//! Compares other clients' scripts, and the corner cases of Redis's Lua.

use std::assert_matches;

use crate::pair::ServerPair;
use crate::support::live;
use crate::version::require_redis_7_0;
use crate::wire::{RedisReply, Resp};

/// Asserts that both servers give the same reply, including the source location of an error.
#[track_caller]
fn assert_same(pair: &mut ServerPair, words: &[&str]) -> RedisReply {
    let (embedded, real) = pair.request(words);
    assert_eq!(embedded, real, "{words:?}: embedded node, Redis");
    embedded
}

/// The release script of redlock-py and of the Redis documentation.
const UNLOCK: &str = r#"if redis.call("get",KEYS[1]) == ARGV[1] then
        return redis.call("del",KEYS[1])
    else
        return 0
    end"#;

/// The scripts of node-redlock 4 and 5, which lock several keys at once.
const NODE_ACQUIRE: &str = r#"
  -- Return 0 if an entry already exists.
  for i, key in ipairs(KEYS) do
    if redis.call("exists", key) == 1 then
      return 0
    end
  end
  for i, key in ipairs(KEYS) do
    redis.call("set", key, ARGV[1], "PX", ARGV[2])
  end
  return #KEYS
"#;

const NODE_EXTEND: &str = r#"
  for i, key in ipairs(KEYS) do
    if redis.call("get", key) ~= ARGV[1] then
      return 0
    end
  end
  for i, key in ipairs(KEYS) do
    redis.call("set", key, ARGV[1], "PX", ARGV[2])
  end
  return #KEYS
"#;

const NODE_RELEASE: &str = r#"
  local count = 0
  for i, key in ipairs(KEYS) do
    if redis.call("get", key) == ARGV[1] then
      redis.pcall("del", key)
      count = count + 1
    end
  end
  return count
"#;

/// A reentrant lock in a hash, as Redisson keeps it.
const REENTRANT_LOCK: &str = "if ((redis.call('exists', KEYS[1]) == 0) or (redis.call('hexists', KEYS[1], ARGV[2]) == 1)) then \
    redis.call('hincrby', KEYS[1], ARGV[2], 1); redis.call('pexpire', KEYS[1], ARGV[1]); return nil; end; \
    return redis.call('pttl', KEYS[1]) > 0;";
const REENTRANT_UNLOCK: &str = "if (redis.call('hexists', KEYS[1], ARGV[3]) == 0) then return nil; end; \
    local counter = redis.call('hincrby', KEYS[1], ARGV[3], -1); \
    if (counter > 0) then redis.call('pexpire', KEYS[1], ARGV[2]); return 0; \
    else redis.call('del', KEYS[1]); redis.call('publish', KEYS[2], ARGV[1]); return 1; end; return nil;";

#[live]
fn scripts_of_other_redlock_clients_agree() {
    let mut pair = ServerPair::start(Resp::V2);
    let pair = &mut pair;
    for (script, keys, argv) in [
        (NODE_ACQUIRE, &["a", "b"][..], &["me", "600000"][..]),
        (NODE_ACQUIRE, &["b", "c"], &["you", "600000"]),
        (UNLOCK, &["a"], &["you"]),
        (UNLOCK, &["a"], &["me"]),
        (NODE_EXTEND, &["b"], &["me", "900000"]),
        (NODE_EXTEND, &["a", "b"], &["me", "900000"]),
        (NODE_RELEASE, &["a", "b", "c"], &["me"]),
        (REENTRANT_LOCK, &["h"], &["600000", "one"]),
        (REENTRANT_LOCK, &["h"], &["600000", "one"]),
        (REENTRANT_LOCK, &["h"], &["600000", "two"]),
        (REENTRANT_UNLOCK, &["h", "chan"], &["0", "600000", "two"]),
        (REENTRANT_UNLOCK, &["h", "chan"], &["0", "600000", "one"]),
        (REENTRANT_UNLOCK, &["h", "chan"], &["0", "600000", "one"]),
        (REENTRANT_UNLOCK, &["h", "chan"], &["0", "600000", "one"]),
        // An invalid TTL. The calls after this loop use a key of another type.
        (NODE_ACQUIRE, &["l"], &["me", "0"]),
    ] {
        let count = keys.len().to_string();
        let words: Vec<&str> =
            ["EVAL", script, &count].into_iter().chain(keys.iter().chain(argv).copied()).collect();
        assert_same(pair, &words);
    }
    assert_same(pair, &["HSET", "l", "f", "x"]);
    assert_same(pair, &["EVAL", UNLOCK, "1", "l", "me"]);
    assert_same(pair, &["EVAL", NODE_RELEASE, "1", "l", "me"]);
    assert_same(pair, &["KEYS", "*"]);
}

const SCRIPTS: &[&str] = &[
    "return 1",
    "return 3.99",
    "return -3.99",
    "return 'text'",
    "return nil",
    "return",
    "return true",
    "return false",
    "return {1, 2, nil, 4}",
    "return {1.5, 'a', true, false, {ok='fine'}, {err='bad thing'}, {{}}}",
    "return {ok='fine'}",
    "return {err='MY error'}",
    "return {err='bare'}",
    "return redis.error_reply('My Error')",
    "return redis.error_reply('MyError')",
    "return redis.error_reply('-MY x')",
    "return redis.error_reply()",
    "return redis.status_reply('x')",
    "return redis.status_reply()",
    "return redis.call('ping')",
    "return redis.call('set', 'z', 1.5) and redis.call('get', 'z')",
    "redis.call('set', 'z', 2^53); return redis.call('get', 'z')",
    "redis.call('set', 'z', 10^16); return redis.call('get', 'z')",
    "redis.call('set', 'z', 10^17); return redis.call('get', 'z')",
    "redis.call('set', 'z', 0.1); return redis.call('get', 'z')",
    "redis.call('set', 'z', -1/3); return redis.call('get', 'z')",
    "return redis.call('get', 'absent')",
    "return type(redis.call('get', 'absent')) .. type(redis.call('hincrby', 'numbers', 'n', 1))",
    "return redis.call('hmget', 'numbers', 'absent', 'n')",
    "return redis.call('hkeys', 'hash')",
    "return redis.call('set', 'n', 5)",
    "return redis.call('set', 'n', 5).ok",
    "return redis.call('type', 'hash').ok",
    "return redis.call('get', 'hash')",
    "return redis.pcall('get', 'hash')",
    "return redis.pcall('get', 'hash').err",
    "local ok, e = pcall(redis.call, 'get', 'hash'); return {tostring(ok), type(e), e}",
    "local ok, e = pcall(redis.call, 'nope'); return {tostring(ok), type(e), e}",
    "local ok, e = pcall(function() local x = nil; return x.y end); return {tostring(ok), type(e), e}",
    "local ok, e = xpcall(function() return redis.call('get', 'hash') end, function(e) return e end); return {tostring(ok), type(e), e.err}",
    "local ok, e = xpcall(function() error('x') end, function(e) return e .. '!' end); return {tostring(ok), e}",
    "return {pcall(function() return 1, nil, 3 end)}",
    "local ok, e = pcall(error, 'x'); return {tostring(ok), e}",
    "local ok, e = pcall(error, {err='A b'}); return {tostring(ok), type(e), e}",
    "local ok, e = pcall(error, {note='A b'}); return {tostring(ok), type(e), e.note}",
    "return redis.call('nope')",
    "local x = 1\n\nreturn redis.call('get')",
    "return redis.pcall('nope')",
    "return redis.call()",
    "return redis.call({})",
    "return redis.call('get', {})",
    "return redis.call('get', true)",
    "return redis.call('subscribe', 'a')",
    "return redis.call('hello', '3')",
    "return redis.call('eval', 'return 1', 0)",
    "return redis.call('multi')",
    "return redis.call('script', 'flush')",
    "return redis.call('set', 'n')",
    "return redis.call('hincrby', 'hash', 'f', 1)",
    "error('boo')",
    "error({err='A b'})",
    "return nil + 1",
    "return x",
    "x = 1",
    "function f() end",
    "string.foo = 1",
    "redis.call = 1",
    "return _G.x",
    "foo",
    "return return",
    "return #KEYS .. #ARGV",
    "return {KEYS[1] or 'none', ARGV[1] or 'none'}",
    "return string.format('%.0f', 2^53 - 1)",
    "return {tonumber('0x10'), tonumber('1e3'), tostring(tonumber(''))}",
    "return tostring(10^15) .. tostring(2^53)",
    "return unpack({1, 2, 3})",
    "return {select('#', 1, nil, 2), type(next), _VERSION}",
    "local t = setmetatable({}, {__index = function() return 5 end}); return t.x",
    "return type(os) == 'nil'",
    "return io",
    "return require",
    "return loadfile",
    "return dofile",
    "return print",
    "return debug",
];

fn conversions_agree(resp: Resp) {
    let mut pair = ServerPair::start(resp);
    for words in [&["HSET", "hash", "f", "v"][..], &["SET", "text", "abc"]] {
        assert_same(&mut pair, words);
    }
    let mut differences = Vec::new();
    for script in SCRIPTS {
        for words in [&["EVAL", script, "0"][..], &["EVAL", script, "1", "key", "arg"]] {
            let (embedded, real) = pair.request(words);
            if embedded != real {
                differences.push(format!("{words:?}: the embedded node says {embedded:?}, Redis {real:?}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[live(where_possible = require_redis_7_0)]
fn conversions_and_errors_agree_in_resp2() {
    conversions_agree(Resp::V2);
}

#[live(where_possible = require_redis_7_0)]
fn conversions_and_errors_agree_in_resp3() {
    conversions_agree(Resp::V3);
}

#[live]
fn digests_agree() {
    let mut pair = ServerPair::start(Resp::V2);
    let pair = &mut pair;
    let digest = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"; // of "return 1"
    let upper = digest.to_uppercase();
    assert_same(pair, &["EVALSHA", digest, "0"]);
    assert_same(pair, &["EVALSHA", "ffff", "0"]);
    assert_same(pair, &["SCRIPT", "LOAD", "return 1"]);
    assert_same(pair, &["EVALSHA", digest, "0"]);
    assert_same(pair, &["EVALSHA", &upper, "0"]);
    assert_same(pair, &["SCRIPT", "LOAD", "not lua"]);
    assert_same(pair, &["SCRIPT", "FLUSH"]);
    assert_same(pair, &["EVALSHA", digest, "0"]);
    assert_same(pair, &["EVAL", "return 1", "0"]);
    assert_same(pair, &["EVALSHA", digest, "0"]);
    assert_same(pair, &["EVAL", "return 1", "2", "a"]);
    assert_same(pair, &["EVAL", "return 1", "x"]);
    assert_same(pair, &["EVAL", "return 1", "-1"]);
    assert_same(pair, &["EVAL", "return 1"]);
    assert_same(pair, &["SCRIPT", "NOPE"]);
}

/// Tests only the embedded node. Redis would keep running these scripts, and reply BUSY to other clients.
#[live]
fn endless_scripts_are_killed() {
    let mut pair = ServerPair::start(Resp::V2);
    let node = &mut pair.embedded;
    for script in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local function f() return f() end; return f()",
        "redis.call('set', 'kept', 1); while true do end",
    ] {
        let reply = node.request(&["EVAL", script, "0"]);
        assert_matches!(&reply, RedisReply::Error(text) if text.starts_with("ERR Script killed"),
            "{script}: {reply:?}");
    }
    assert_eq!(node.request(&["GET", "kept"]), RedisReply::Bulk(b"1".to_vec()), "what was done stays done");
    for script in [
        "local t = {}; while true do t[#t + 1] = string.rep('x', 1000000) .. #t end",
        "return string.rep('x', 1000000000)",
        "local function f() return 1 + f() end; return f()",
    ] {
        let reply = node.request(&["EVAL", script, "0"]);
        assert_matches!(&reply, RedisReply::Error(_), "{script}: {reply:?}");
    }
    // A table that contains itself is truncated at the depth limit.
    let reply = node.request(&["EVAL", "local t = {}; t[1] = t; return t", "0"]);
    assert_matches!(reply, RedisReply::Array(_));
    assert_eq!(node.request(&["EVAL", "return 1", "0"]), RedisReply::Int(1), "and the node goes on");
}
