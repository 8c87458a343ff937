//! Compares key expiry in real time, and the format of the append-only log.

use std::assert_matches;

use redfence::node::NodeOptions;

use crate::pair::{Embedded, ServerPair};
use crate::support::{SHORT_DEADLINE, live, wait_until};
use crate::wire::{Client, RedisReply, Resp};

#[live]
fn keys_expire_in_real_time_on_both_servers() {
    let mut pair = ServerPair::start(Resp::V2);
    for words in [
        &["SET", "a", "x", "PX", "80"][..],
        &["HSET", "b", "f", "x"],
        &["PEXPIRE", "b", "80"],
        &["SET", "c", "x"],
        &["SET", "d", "x", "PX", "600000"],
    ] {
        pair.request(words);
    }
    for key in ["a", "b"] {
        wait_until(SHORT_DEADLINE, || {
            pair.request(&["EXISTS", key]) == (RedisReply::Int(0), RedisReply::Int(0))
        });
    }
    for words in [
        &["PTTL", "a"][..],
        &["TYPE", "b"],
        &["GET", "a"],
        &["SET", "a", "y", "NX"],
        &["HINCRBY", "b", "f", "1"],
        &["PTTL", "b"],
        &["EXISTS", "c", "d"],
    ] {
        let (embedded, real) = pair.request(words);
        assert_eq!(embedded, real, "{words:?}: embedded node, Redis");
    }
}

/// A Redis server that starts on the embedded node's log has the same data.
#[live]
fn redis_reads_the_log_of_the_embedded_node() {
    use crate::support::{Options, Restart};

    let folder = tempfile::tempdir().expect("a folder");
    let log = folder.path().join("appendonly.aof");
    let node = Embedded::with(&NodeOptions::new().aof(&log));
    let mut wire = Client::connect(node.address());
    for words in [
        &["SET", "text", "a\r\nb"][..],
        &["SET", "lock", "owner", "PX", "600000"],
        &["HSET", "hash", "f", "1", "g", "2"],
        &["HDEL", "hash", "f"],
        &["HINCRBY", "number", "n", "7"],
        &["PEXPIRE", "number", "600000"],
        &["SET", "gone", "x"],
        &["DEL", "gone"],
        &["EVAL", "redis.call('SET', 'one', 1) redis.call('SET', 'two', 2)", "0"],
    ] {
        let reply = wire.request(words);
        assert!(!matches!(reply, RedisReply::Error(_) | RedisReply::Other(_)), "{words:?}: {reply:?}");
    }
    let before = content(&mut wire);
    drop((wire, node));

    let restarted = Embedded::with(&NodeOptions::new().aof(&log));
    let mut wire = Client::connect(restarted.address());
    assert_eq!(content(&mut wire), before, "embedded, started again");

    // Redis 7 treats a single file as the log of an older version, and loads it.
    let server = Options::new().append_only(true).start();
    server.kill();
    let data = server.data_folder();
    // Redis 6 has no such folder, and the copy replaces its log.
    let own_log = data.join("appendonlydir");
    if own_log.exists() {
        std::fs::remove_dir_all(own_log).expect("the server's own log can be removed");
    }
    std::fs::copy(&log, data.join("appendonly.aof")).expect("a copy");
    server.restart(Restart::KeepData);
    let mut real = Client::connect(server.addr());
    assert_eq!(content(&mut real), before, "Redis, on the same log");
}

/// Reads the data that the test has written. TTLs vary, so they are only checked for their range.
fn content(wire: &mut Client) -> Vec<RedisReply> {
    for key in ["lock", "number"] {
        let ttl = wire.request(&["PTTL", key]);
        assert_matches!(ttl, RedisReply::Int(ttl) if (1..=600_000).contains(&ttl), "{key} lives {ttl:?}");
    }
    let reads: [&[&str]; 8] = [
        &["KEYS", "*"],
        &["GET", "text"],
        &["HKEYS", "hash"],
        &["HGET", "hash", "g"],
        &["HGET", "number", "n"],
        &["GET", "one"],
        &["GET", "two"],
        &["GET", "lock"],
    ];
    reads.iter().map(|words| wire.request(words).sorted()).collect()
}
