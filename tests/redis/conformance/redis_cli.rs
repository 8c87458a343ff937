//! `redis-cli` against the embedded node.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use crate::pair::Embedded;
use crate::support::{KillOnDrop, live, require_redis_cli};

fn redis_cli(node: &Embedded, words: &[&str]) -> Command {
    let mut command = Command::new("redis-cli");
    command.args(["-p", &node.address().port().to_string()]).args(words);
    command
}

#[track_caller]
fn check(node: &Embedded, words: &[&str], expected: &str) {
    let output = redis_cli(node, words).output().expect("redis-cli runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim_end(), expected, "{words:?}");
}

#[live(needs = require_redis_cli)]
fn redis_cli_works() {
    let node = Embedded::start();
    check(&node, &["PING"], "PONG");
    check(&node, &["SET", "a", "b", "NX", "PX", "600000"], "OK");
    check(&node, &["SET", "a", "c", "NX", "PX", "600000"], "");
    check(&node, &["GET", "a"], "b");
    check(&node, &["--no-raw", "GET", "absent"], "(nil)");
    check(&node, &["-3", "HKEYS", "absent"], "");
    check(&node, &["--no-raw", "HINCRBY", "n", "f", "1"], "(integer) 1");
    let unlock =
        "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end";
    check(&node, &["EVAL", unlock, "1", "a", "other"], "0");
    check(&node, &["EVAL", unlock, "1", "a", "b"], "1");
    check(&node, &["KEYS", "*"], "n");
    check(&node, &["NOPE"], "ERR unknown command 'NOPE', with args beginning with:");
    // With commands on its input, redis-cli first sends COMMAND DOCS, and tolerates the error.
    let mut child =
        redis_cli(&node, &[]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("redis-cli runs");
    child.stdin.take().expect("an input").write_all(b"SET typed 1\nGET typed\nINFO server\n").expect("words");
    let output = child.wait_with_output().expect("an end");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("OK\n1\n") && printed.contains("redis_mode:standalone"), "{printed}");
}

#[live(needs = require_redis_cli)]
fn redis_cli_receives_published_messages() {
    let node = Embedded::start();
    let mut command = redis_cli(&node, &["SUBSCRIBE", "news"]);
    let mut subscriber = KillOnDrop::spawn(command.stdout(Stdio::piped())).expect("redis-cli runs");
    let mut lines = BufReader::new(subscriber.child().stdout.take().expect("an output"))
        .lines()
        .map(|line| line.expect("a line"));
    let printed: Vec<String> = lines.by_ref().take(3).collect();
    assert_eq!(printed, ["subscribe", "news", "1"]);
    check(&node, &["PUBLISH", "news", "hello"], "1");
    let printed: Vec<String> = lines.take(3).collect();
    assert_eq!(printed, ["message", "news", "hello"]);
}
