//! Compares the plain data commands, in RESP2 and RESP3.

use fastrand::Rng;

use crate::pair::{ServerPair, same_ttl};
use crate::sequence::{check, pick};
use crate::support::live;
use crate::wire::{RedisReply, Resp};

type Words = Vec<String>;

const KEYS: [&str; 4] = ["a", "b", "c", "some key"];
const VALUES: [&str; 9] =
    ["x", "", "5", "-3", "007", "9223372036854775807", "longer text\r\nwith lines", "1.5", "+1"];
/// No key may expire during a sequence: the two servers would not see it at the same step.
const TTLS: [&str; 12] = [
    "600000",
    "120000",
    "-1",
    "0",
    "x",
    "1.5",
    "",
    "-9223372036854775808",
    "9223372036854775807",
    "99999999999999",
    "60000",
    "300000",
];

/// Expands one word of [`PATTERNS`]. A word that starts with `@` stands for a random value.
fn word(rng: &mut Rng, pattern: &str) -> String {
    match pattern {
        "@key" => pick(rng, &KEYS),
        "@value" => pick(rng, &VALUES),
        "@span" => pick(rng, &TTLS),
        "@field" => pick(rng, &["f", "g", ""]),
        "@small" => pick(rng, &["0", "1", "-1", "2", "-3", "x", "100"]),
        "@set" => pick(rng, &["NX", "EX", "PX", "PXAT", "nx", "FOO", "60000", "600000"]),
        "@past" => pick(rng, &["1", "1000", "4102444800000", "4102444800", "0", "-1"]),
        literal => literal,
    }
    .to_owned()
}

const PATTERNS: [&str; 38] = [
    "GET @key",
    "SET @key @value",
    "SET @key @value PX @span",
    "SET @key @value EX 600",
    "SET @key @value NX PX 600000",
    "SET @key @value PXAT @past",
    "SET @key @value @set",
    "SET @key @value @set @set",
    "SET @key @value @set @set @set",
    "DEL @key",
    "DEL @key @key",
    "EXISTS @key @key",
    "TYPE @key",
    "PTTL @key",
    "PEXPIRE @key @span",
    "PEXPIREAT @key @past",
    "KEYS *",
    "KEYS [a-b]",
    "SCAN 0 COUNT 100",
    "SCAN 0 MATCH [a-b] COUNT 100 TYPE string",
    "SCAN 0 TYPE hash COUNT 100",
    "SCAN 0 COUNT 0",
    "SCAN 0 COUNT x",
    "SCAN 0 MATCH",
    "SCAN x",
    "STRLEN @key",
    "MGET @key @key",
    "HSET @key @field @value",
    "HSET @key @field @value @field @value",
    "HSET @key @field @value @field",
    "HSETNX @key @field @value",
    "HGET @key @field",
    "HMGET @key @field @field",
    "HKEYS @key",
    "HEXISTS @key @field",
    "HDEL @key @field",
    "HINCRBY @key @field @small",
    "HINCRBY @key @field @value",
];

fn draw(rng: &mut Rng) -> Vec<Words> {
    (0..rng.usize(5..60)).map(|_| draw_words(rng)).collect()
}

fn draw_words(rng: &mut Rng) -> Words {
    let pattern = pick(rng, &PATTERNS);
    let mut words: Words = pattern.split(' ').map(|part| word(rng, part)).collect();
    match rng.u8(0..40) {
        0 if words.len() > 1 => {
            words.pop();
        }
        1 => words.push("more".to_owned()),
        2 => words[0].make_ascii_lowercase(),
        3 => words[0].push('Q'),
        _ => {}
    }
    words
}

/// Sorts keys and fields, whose order Redis does not specify.
fn sort_unordered(name: &str, reply: RedisReply) -> RedisReply {
    match (name, reply) {
        ("KEYS" | "HKEYS", reply) => reply.sorted(),
        ("SCAN", RedisReply::Array(parts)) => {
            RedisReply::Array(parts.into_iter().map(RedisReply::sorted).collect())
        }
        (_, reply) => reply,
    }
}

fn replies_agree(words: &Words, embedded: &RedisReply, real: &RedisReply) -> bool {
    match (words[0].to_ascii_uppercase().as_str(), embedded, real) {
        ("PTTL", RedisReply::Int(one), RedisReply::Int(other)) => same_ttl(*one, *other),
        _ => embedded == real,
    }
}

fn run(pair: &mut ServerPair, steps: &[Words]) -> Result<(), String> {
    pair.reset();
    for words in steps {
        let (embedded, real) = pair.request(words);
        let name = words[0].to_ascii_uppercase();
        let (embedded, real) = (sort_unordered(&name, embedded), sort_unordered(&name, real));
        if !replies_agree(words, &embedded, &real) {
            return Err(format!("{words:?}: the embedded node says {embedded:?}, Redis {real:?}"));
        }
    }
    Ok(())
}

#[live]
fn commands_agree_in_resp2() {
    let mut pair = ServerPair::start(Resp::V2);
    check(500, draw, |steps| run(&mut pair, steps));
}

#[live]
fn commands_agree_in_resp3() {
    let mut pair = ServerPair::start(Resp::V3);
    check(300, draw, |steps| run(&mut pair, steps));
}
