//! Compares the wire protocol, authentication and subscriptions.

use std::assert_matches;

use crate::pair::ServerPair;
use crate::support::live;
use crate::version::require_redis_7_0;
use crate::wire::{RedisReply, Resp};

/// Raw inputs to which both servers must reply with the same bytes.
const RAW_INPUTS: &[&str] = &[
    "*1\r\n$4\r\nPING\r\n*2\r\n$4\r\nPING\r\n$2\r\nhi\r\n",
    "*1\r\n*1\r\n$4\r\nping\r\n",
    "*x\r\nPING\r\n",
    "*1\r\n$-1\r\n",
    "*1\r\n$x\r\n",
    "*-1\r\n*1\r\n$4\r\nping\r\n",
    "*0\r\n*1\r\n$4\r\nping\r\n",
    "*1\r\n$999999999999\r\n",
    "*3\r\n$3\r\nset\r\n$3\r\na b\r\n$4\r\n\r\n'\"\r\n*2\r\n$3\r\nget\r\n$3\r\na b\r\n",
];

/// Like [`RAW_INPUTS`], but with one request per line, and spaces between its words.
const CONVERSATIONS: &[&str] = &[
    "PING",
    "foo a b\nFOO\nget\nset a",
    "PING hi\nPING a b\nQUIT\nPING",
    "MULTI\nSET a 1\nFOO\nEXEC\nMULTI\nMULTI\nGET l\nPING\nEXEC",
    "EXEC\nGET a",
    "MULTI\nHINCRBY a f 1\nGET a\nHINCRBY a f 1\nEXEC\nHGET a f",
    "MULTI\nEVAL return(redis.call('hincrby','a','f',1)) 0\nEXEC",
    "MULTI\nPUBLISH a b\nEXEC",
    "SUBSCRIBE a\nGET x\nPING\nPING x\nUNSUBSCRIBE\nUNSUBSCRIBE\nGET x",
    "SUBSCRIBE a b\nUNSUBSCRIBE a\nUNSUBSCRIBE c b\nPING",
    "SUBSCRIBE a a\nQUIT",
    "HELLO 3\nSUBSCRIBE a\nGET x\nPING\nUNSUBSCRIBE\nUNSUBSCRIBE\nHKEYS nope\nQUIT",
    "HELLO 3\nSET foo bar\nSET foo x NX\nPTTL foo\nHMGET a b c",
    "HELLO 3\nEVAL return{false,true,1.5,'x',{ok='y'}} 0\nHELLO 2\nEVAL return{false} 0",
];

fn requests(conversation: &str) -> String {
    let word = |word: &str| format!("${}\r\n{word}\r\n", word.len());
    let request = |line: &str| {
        let words: Vec<String> = line.split(' ').map(word).collect();
        format!("*{}\r\n{}", words.len(), words.concat())
    };
    conversation.lines().map(request).collect()
}

/// Masks the connection ID, which differs between servers.
fn without_id(text: &str) -> String {
    let mut parts = text.split("\r\n$2\r\nid\r\n");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |received, part| {
        received + " (id) " + part.split_once("\r\n").map_or("", |(_, rest)| rest)
    })
}

#[live(where_possible = require_redis_7_0)]
fn bytes_agree() {
    let mut pair = ServerPair::start(Resp::V2);
    let conversations = CONVERSATIONS.iter().map(|conversation| requests(conversation));
    for conversation in RAW_INPUTS.iter().map(|raw| (*raw).to_owned()).chain(conversations) {
        pair.reset();
        pair.request(&["HSET", "l", "f", "x"]);
        let (mut embedded, mut real) = pair.connect();
        let (embedded, real) = (embedded.exchange_raw(&conversation), real.exchange_raw(&conversation));
        assert_eq!(without_id(&embedded), without_id(&real), "{conversation:?}: embedded node, Redis");
    }
}

#[live]
fn admin_commands_agree() {
    let mut pair = ServerPair::start(Resp::V2);
    for line in [
        "AUTH foo",
        "AUTH a b",
        "AUTH default anything",
        "AUTH a b c",
        "HELLO 4",
        "HELLO x",
        "HELLO 2 FOO",
        "HELLO 2 AUTH a b",
        "SCRIPT",
        "SCRIPT FOO",
        "SCRIPT|LOAD x y",
        "PUBLISH a",
        "PUBLISH a b",
        "PUBSUB CHANNELS",
        "SUBSCRIBE",
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        let (embedded, real) = pair.request(&words);
        assert_eq!(embedded, real, "{line}: embedded node, Redis");
    }
}

#[live]
fn subscribers_receive_the_same_messages() {
    for resp in [Resp::V2, Resp::V3] {
        let mut pair = ServerPair::start(Resp::V2);
        let (embedded, real) = pair.connect();
        let (mut embedded, mut real) = (embedded.upgrade(resp), real.upgrade(resp));
        let mut both = |words: &[&str], replies: usize| {
            let received = [&mut embedded, &mut real].map(|wire| {
                wire.send(words);
                (0..replies).map(|_| wire.read()).collect::<Vec<_>>()
            });
            assert_eq!(received[0], received[1], "{words:?} in {resp:?}: embedded node, Redis");
        };
        both(&["SUBSCRIBE", "news", "other"], 2);
        assert_eq!(pair.request(&["PUBLISH", "news", "hello"]), (RedisReply::Int(1), RedisReply::Int(1)));
        assert_eq!(pair.request(&["PUBLISH", "other", ""]), (RedisReply::Int(1), RedisReply::Int(1)));
        assert_eq!(pair.request(&["PUBLISH", "silence", "hello"]), (RedisReply::Int(0), RedisReply::Int(0)));
        both(&["PING"], 3);
        both(&["UNSUBSCRIBE", "other"], 1);
        assert_eq!(pair.request(&["PUBLISH", "news", "again"]), (RedisReply::Int(1), RedisReply::Int(1)));
        assert_eq!(pair.request(&["PUBLISH", "other", "again"]), (RedisReply::Int(0), RedisReply::Int(0)));
        both(&["PING"], 2);
    }
}

#[live(where_possible = require_redis_7_0)]
fn authentication_replies_agree() {
    use crate::pair::Embedded;
    use crate::support::Options;
    use crate::wire::Client;
    use redfence::node::NodeOptions;

    let node = Embedded::with(&NodeOptions::new().password("secret"));
    let server = Options::new().append_only(false).password("secret").start();
    let (mut embedded, mut real) = (Client::connect(node.address()), Client::connect(server.addr()));
    for line in [
        "PING",
        "GET a",
        "FOO",
        "HELLO 2",
        "HELLO 2 AUTH default wrong",
        "AUTH wrong",
        "AUTH default wrong",
        "AUTH nobody secret",
        "PING",
        "AUTH secret",
        "PING",
        "AUTH default secret",
        "PING",
        "AUTH wrong",
        "PING",
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        assert_eq!(embedded.request(&words), real.request(&words), "{line}: embedded node, Redis");
    }
    let (mut embedded, mut real) = (Client::connect(node.address()), Client::connect(server.addr()));
    for wire in [&mut embedded, &mut real] {
        assert_matches!(wire.request(&["HELLO", "2", "AUTH", "default", "secret"]), RedisReply::Array(_));
        assert_eq!(wire.request(&["PING"]), RedisReply::Status("PONG".to_owned()));
    }
}

#[live(where_possible = require_redis_7_0)]
fn hello_replies_agree() {
    let mut pair = ServerPair::start(Resp::V2);
    let fields = |reply: RedisReply| match reply {
        RedisReply::Array(items) => items
            .chunks(2)
            .map(|pair| format!("{pair:?}"))
            .filter(|pair| !pair.contains("\"id\""))
            .collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    let (embedded, real) = pair.request(&["HELLO"]);
    let (embedded, real) = (fields(embedded), fields(real));
    // The installed server's version may differ from the imitated one.
    let without_version = |received: &[String]| {
        received.iter().filter(|pair| !pair.contains("\"version\"")).cloned().collect::<Vec<_>>()
    };
    assert_eq!(without_version(&embedded), without_version(&real));
}
