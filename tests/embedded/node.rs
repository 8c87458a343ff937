//! The embedded node as the real Redis client sees it.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use redfence::lock::error::{AcquireError, ConfigError};
use redfence::lock::report::NodeAnswer;
use redfence::lock::{
    ByteStream, ConnectFuture, Connector, FirstStart, JoinOutcome, ReleaseOutcome, RunError,
};
use redfence::node::{EmbeddedNode, NodeHandle, NodeOptions};
use redfence::{DistributedLock, LockBuilder};
use redfence_proto::node::keys::{Keys, NODE_RECORD};
use redfence_proto::node::lua::{INDEX, Script, TOMBSTONE_PREFIX};
use redfence_proto::values::MAX_COUNTER;
use redfence_proto::{Drift, FencingToken};
use redfence_testing::SHORT_DEADLINE;
use redis::aio::MultiplexedConnection;
use redis::{
    AsyncCommands, AsyncConnectionConfig, Client, IntoConnectionInfo, ProtocolVersion, PushKind, Value,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

async fn within_deadline<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(SHORT_DEADLINE, future).await.expect("an end in time")
}

async fn start_node() -> NodeHandle {
    EmbeddedNode::default().listen("127.0.0.1:0").await.expect("a free port")
}

/// The client's default timeouts of a second or less are too short for a busy machine.
fn long_timeouts() -> AsyncConnectionConfig {
    AsyncConnectionConfig::new()
        .set_connection_timeout(Some(SHORT_DEADLINE))
        .set_response_timeout(Some(SHORT_DEADLINE))
}

async fn client(node: &NodeHandle) -> MultiplexedConnection {
    let client = Client::open(node.url()).expect("a URL");
    within_deadline(client.get_multiplexed_async_connection_with_config(&long_timeouts()))
        .await
        .expect("a connection")
}

/// Connects through an in-memory stream.
async fn over_duplex(node: &EmbeddedNode, protocol: ProtocolVersion) -> MultiplexedConnection {
    let (client_end, server_end) = tokio::io::duplex(1024);
    let node = node.clone();
    tokio::spawn(async move { node.serve(server_end).await });
    let info = "redis://embedded"
        .into_connection_info()
        .expect("a URL")
        .redis_settings()
        .clone()
        .set_protocol(protocol);
    let (connection, driver) =
        within_deadline(MultiplexedConnection::new_with_config(&info, client_end, long_timeouts()))
            .await
            .expect("a handshake");
    tokio::spawn(driver);
    connection
}

#[tokio::test]
async fn the_client_works_over_any_stream_in_resp2_and_resp3() {
    for protocol in [ProtocolVersion::RESP2, ProtocolVersion::RESP3] {
        let node = EmbeddedNode::default();
        let mut one = over_duplex(&node, protocol).await;
        let mut other = over_duplex(&node, protocol).await;
        let (): () = one.set("key", "value").await.unwrap();
        let got: String = other.get("key").await.unwrap();
        assert_eq!(got, "value");
        let new: u8 = one.hset("hash", "a", 1).await.unwrap();
        let all: (Option<i64>, Option<i64>) = other.hmget("hash", &["a", "b"]).await.unwrap();
        assert_eq!((new, all), (1, (Some(1), None)));
        let missing: Option<String> = other.get("nothing").await.unwrap();
        assert_eq!(missing, None);
    }
}

#[tokio::test]
async fn a_script_is_sent_once_and_then_called_by_its_digest() {
    let node = start_node().await;
    let mut connection = client(&node).await;
    let script = redis::Script::new("return redis.call('HINCRBY', KEYS[1], 'n', ARGV[1])");
    let (first, second): (i64, i64) = (
        script.key("n").arg(2).invoke_async(&mut connection).await.unwrap(),
        script.key("n").arg(3).invoke_async(&mut connection).await.unwrap(),
    );
    assert_eq!((first, second), (2, 5));
    let (): () = redis::cmd("SCRIPT").arg("FLUSH").query_async(&mut connection).await.unwrap();
    let third: i64 = script.key("n").arg(1).invoke_async(&mut connection).await.unwrap();
    assert_eq!(third, 6, "an unknown digest makes the client send the text");
}

#[tokio::test]
async fn our_scripts_lock_and_release_through_the_client() {
    let node = start_node().await;
    let mut connection = client(&node).await;
    let keys = Keys::new("", "res");
    let owner = format!("{:032x}", 7);
    let acquire = redis::Script::new(Script::Acquire.text());
    let mut call = acquire.prepare_invoke();
    let slot = keys.slot.to_string();
    call.key(&keys.lock).key(NODE_RECORD).arg(&owner).arg(60_000).arg(slot).arg(0);
    let non_voting: Vec<i64> = call.invoke_async(&mut connection).await.unwrap();
    assert_eq!(non_voting, [-1], "an empty node does not vote");
    let join = redis::Script::new(Script::Join.text());
    for step in ["claim 1", "admit 1 41 9 3 50 checked "] {
        let mut call = join.prepare_invoke();
        call.key(NODE_RECORD).arg("upgrade");
        for word in step.split(' ') {
            call.arg(word);
        }
        let reply: Vec<Option<String>> = call.invoke_async(&mut connection).await.unwrap();
        assert!(reply.len() == 14 && reply[7].is_some(), "{step}: {reply:?}");
    }
    let vote: String = call.invoke_async(&mut connection).await.unwrap();
    assert_eq!(vote, "42 1");
    let taken: Vec<i64> = call.invoke_async(&mut connection).await.unwrap();
    assert!(taken[..2] == [0, 42] && (1..=60_000).contains(&taken[2]) && taken[3] == 1, "{taken:?}");
    let release = redis::Script::new(Script::Release.text());
    let released: i64 =
        release.key(&keys.lock).arg(&owner).arg(&keys.channel).invoke_async(&mut connection).await.unwrap();
    assert_eq!(released, 1);
}

#[tokio::test]
async fn messages_reach_subscribers_in_resp2_and_resp3() {
    let node = start_node().await;
    let url = Client::open(node.url()).unwrap();
    let mut by_stream = url.get_async_pubsub().await.unwrap();
    by_stream.subscribe("news").await.unwrap();

    let (sender, mut pushes) = tokio::sync::mpsc::unbounded_channel();
    let config = long_timeouts().set_push_sender(sender);
    let resp3 = Client::open(format!("{}?protocol=resp3", node.url())).unwrap();
    let mut by_push = resp3.get_multiplexed_async_connection_with_config(&config).await.unwrap();
    by_push.subscribe("news").await.unwrap();

    let mut publisher = client(&node).await;
    let receivers: usize = publisher.publish("news", "hello").await.unwrap();
    assert_eq!(receivers, 2);
    let mut messages = by_stream.on_message();
    let message = within_deadline(messages.next()).await.unwrap();
    let payload: String = message.get_payload().unwrap();
    assert_eq!((message.get_channel_name(), payload.as_str()), ("news", "hello"));
    let message = within_deadline(async {
        loop {
            let push = pushes.recv().await.unwrap();
            if push.kind == PushKind::Message {
                return push.data;
            }
        }
    });
    let bulk = |text: &str| Value::BulkString(text.as_bytes().to_vec());
    assert_eq!(message.await, [bulk("news"), bulk("hello")]);
    // In RESP3, a subscribed connection can still run commands.
    let answer: String = redis::cmd("PING").query_async(&mut by_push).await.unwrap();
    assert_eq!(answer, "PONG");
}

#[tokio::test]
async fn a_dropped_subscriber_is_forgotten() {
    let node = start_node().await;
    let mut publisher = client(&node).await;
    let mut subscriber = Client::open(node.url()).unwrap().get_async_pubsub().await.unwrap();
    subscriber.subscribe("news").await.unwrap();
    drop(subscriber);
    within_deadline(async {
        while publisher.publish::<_, _, usize>("news", "hello").await.unwrap() > 0 {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

#[tokio::test]
async fn pipelines_larger_than_every_buffer_are_answered_in_order() {
    let node = EmbeddedNode::default();
    let (client_end, server_end) = tokio::io::duplex(512);
    tokio::spawn(async move { node.serve(server_end).await });
    let (mut reader, mut writer) = tokio::io::split(client_end);
    let count = 20_000;
    let sending = async move {
        for number in 0..count {
            let digits = number.to_string();
            let request = format!("*2\r\n$4\r\nPING\r\n${}\r\n{digits}\r\n", digits.len());
            writer.write_all(request.as_bytes()).await.unwrap();
        }
        writer.write_all(b"*1\r\n$4\r\nQUIT\r\n").await.unwrap();
        writer
    };
    let receiving = async move {
        let mut reply = String::new();
        reader.read_to_string(&mut reply).await.unwrap();
        reply
    };
    let (_, reply) = within_deadline(async { tokio::join!(sending, receiving) }).await;
    let expected: String =
        (0..count).map(|n: u32| n.to_string()).map(|n| format!("${}\r\n{n}\r\n", n.len())).collect();
    assert!(reply == expected + "+OK\r\n", "20 000 answers, in order, and then the end");
}

#[tokio::test]
async fn commands_of_one_script_are_seen_together_or_not_at_all() {
    let node = start_node().await;
    let script = "redis.call('HINCRBY', 'h', 'a', 1); for i = 1, 2000 do redis.call('HGET', 'h', 'a') end; redis.call('HINCRBY', 'h', 'b', 1)";
    let mut writer = client(&node).await;
    let writing = tokio::spawn(async move {
        for _ in 0..50 {
            let (): () = redis::cmd("EVAL").arg(script).arg(0).query_async(&mut writer).await.unwrap();
        }
    });
    let mut reader = client(&node).await;
    while !writing.is_finished() {
        let (a, b): (Option<u32>, Option<u32>) =
            redis::cmd("HMGET").arg(&["h", "a", "b"]).query_async(&mut reader).await.unwrap();
        assert_eq!(a, b);
    }
    writing.await.unwrap();
}

#[tokio::test]
async fn a_script_leaves_no_state_for_the_next() {
    let node = start_node().await;
    let mut connection = client(&node).await;
    for (tamper, probe) in [
        ("rawset(_G, 'left', 1)", "return left"),
        ("rawset(string, 'left', 1)", "return string.left"),
        ("table.insert(table, 1)", "return table[1]"),
        ("rawset(redis, 'call', 1)", "return type(redis.call) == 'function'"),
        ("rawset(getmetatable('') or {}, '__index', nil)", "return ('x'):upper() == 'X'"),
        ("setmetatable(string, {})", "return string.upper('x') == 'X'"),
        ("KEYS[1] = 'x'", "return KEYS[1]"),
        ("math.floor = nil", "return type(math.floor) == 'function'"),
    ] {
        let run = |text: &str| redis::cmd("EVAL").arg(text).arg(0).clone();
        let fresh: Result<Value, _> = run(probe).query_async(&mut connection).await;
        let _: Result<Value, _> = run(tamper).query_async(&mut connection).await;
        let after: Result<Value, _> = run(probe).query_async(&mut connection).await;
        assert_eq!(fresh, after, "{tamper}");
        let clean = matches!(&after, Err(_) | Ok(Value::Nil)) || after == Ok(Value::Int(1));
        assert!(clean, "{probe}: {after:?}");
    }
}

#[tokio::test]
async fn keys_expire_by_the_injected_clock() {
    let time = Arc::new(AtomicU64::new(1_000_000));
    let clock_time = Arc::clone(&time);
    let node =
        EmbeddedNode::new(&NodeOptions::new().clock(move || clock_time.load(Ordering::SeqCst))).unwrap();
    let mut connection = over_duplex(&node, ProtocolVersion::RESP2).await;
    let (): () =
        redis::cmd("SET").arg(&["key", "x", "PX", "500"]).query_async(&mut connection).await.unwrap();
    for (now, remaining_ms) in
        [(1_000_000, 500), (1_000_499, 1), (1_000_500, 0), (1_000_501, -2), (1_000_000, -2)]
    {
        time.store(now, Ordering::SeqCst);
        let reply: i64 = redis::cmd("PTTL").arg("key").query_async(&mut connection).await.unwrap();
        assert_eq!(reply, remaining_ms, "at {now}");
    }
}

#[tokio::test]
async fn shutting_down_closes_connections_and_keeps_the_data() {
    let port = redfence_testing::Port::reserve();
    let node = EmbeddedNode::default().listen(port.addr()).await.unwrap();
    let mut connection = client(&node).await;
    let (): () = connection.set("key", "value").await.unwrap();
    let (embedded, address) = (node.node().clone(), node.address());
    within_deadline(node.shutdown()).await;
    assert!(connection.get::<_, String>("key").await.is_err(), "the connection is closed");
    assert!(tokio::net::TcpStream::connect(address).await.is_err(), "nobody listens");
    let again = embedded.listen(address).await.unwrap();
    let value: String = client(&again).await.get("key").await.unwrap();
    assert_eq!(value, "value");
}

#[tokio::test]
async fn a_wiped_node_has_no_keys_and_a_new_run_id() {
    let node = start_node().await;
    let mut connection = client(&node).await;
    let (): () = connection.set("key", "value").await.unwrap();
    let run_id = |info: String| info.lines().find(|line| line.starts_with("run_id:")).unwrap().to_owned();
    let before: String = redis::cmd("INFO").arg("server").query_async(&mut connection).await.unwrap();
    node.node().wipe().unwrap();
    let mut connection = client(&node).await;
    let keys: Vec<String> = connection.keys("*").await.unwrap();
    let after: String = redis::cmd("INFO").arg("server").query_async(&mut connection).await.unwrap();
    assert_eq!(keys, [""; 0]);
    assert_ne!(run_id(before), run_id(after));
}

#[tokio::test]
async fn a_growing_log_is_compacted_without_losing_data() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("log");
    let options = NodeOptions::new().aof(&path);
    let node = EmbeddedNode::new(&options).unwrap().listen("127.0.0.1:0").await.unwrap();
    let mut connection = client(&node).await;
    let (): () = connection.hset("record", "high", 7).await.unwrap();
    let (): () =
        redis::cmd("SET").arg(&["lock", "owner", "EX", "600"]).query_async(&mut connection).await.unwrap();
    for round in 0..18_u8 {
        let (): () = connection.set("large", vec![round; 1 << 20]).await.unwrap();
    }
    assert!(std::fs::metadata(&path).unwrap().len() < 4 << 20);
    EmbeddedNode::new(&options).expect_err("the new file is locked too");
    within_deadline(node.shutdown()).await;

    let node = EmbeddedNode::new(&options).unwrap().listen("127.0.0.1:0").await.unwrap();
    let mut connection = client(&node).await;
    let mut read = redis::pipe();
    read.hget("record", "high").pttl("lock").get("large");
    let (high, remaining_ms, large): (u64, i64, Vec<u8>) = read.query_async(&mut connection).await.unwrap();
    assert_eq!((high, large[0], large.len()), (7, 17, 1 << 20));
    assert!((1..=600_000).contains(&remaining_ms), "{remaining_ms}");
}

#[tokio::test]
async fn acknowledged_writes_are_in_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let options = NodeOptions::new().aof(folder.path().join("log"));
    for start in 0..3 {
        let node = EmbeddedNode::new(&options).unwrap().listen("127.0.0.1:0").await.unwrap();
        let mut connections = Vec::new();
        for _ in 0..4 {
            connections.push(client(&node).await);
        }
        let found: Vec<String> = connections[0].keys("*").await.unwrap();
        assert_eq!(found.len(), start * 80);
        let writers = connections.into_iter().enumerate().map(|(index, mut connection)| async move {
            for number in 0..20 {
                let key = format!("{start} {index} {number}");
                let (): () = connection
                    .set_options(
                        key,
                        "x",
                        redis::SetOptions::default().with_expiration(redis::SetExpiry::EX(600)),
                    )
                    .await
                    .unwrap();
            }
        });
        within_deadline(futures_util::future::join_all(writers)).await;
        // The keys written in this run have their TTL.
        let remaining_ms: i64 = client(&node).await.pttl(format!("{start} 0 0")).await.unwrap();
        assert!((500_000..=600_000).contains(&remaining_ms), "{remaining_ms}");
        within_deadline(node.shutdown()).await;
    }
}

#[tokio::test]
async fn the_log_keeps_the_index_of_leases_and_tombstones() {
    let folder = tempfile::tempdir().unwrap();
    let options = NodeOptions::new().aof(folder.path().join("log"));
    let node = EmbeddedNode::new(&options).unwrap().listen("127.0.0.1:0").await.unwrap();
    let mut connection = client(&node).await;
    let (a, b) = (format!("{:032x}", 0xA), format!("{:032x}", 0xB));
    for (script, arguments) in [
        (Script::Join, format!("1 {NODE_RECORD} upgrade claim 1")),
        (Script::Join, format!("1 {NODE_RECORD} upgrade admit 1 41 9 3 50 checked ")),
        (Script::Acquire, format!("2 held {NODE_RECORD} {a} 600000 n1 0")),
        (Script::Acquire, format!("2 ended {NODE_RECORD} {b} 600000 n1 0")),
        (Script::End, format!("2 ended {NODE_RECORD} {b} channel 7 600000 broken always")),
    ] {
        let arguments: Vec<_> = arguments.split(' ').collect();
        redis::cmd("EVAL").arg(script.text()).arg(arguments).exec_async(&mut connection).await.unwrap();
    }
    within_deadline(node.shutdown()).await;

    let node = EmbeddedNode::new(&options).unwrap().listen("127.0.0.1:0").await.unwrap();
    let (mut connection, tombstone) = (client(&node).await, format!("{TOMBSTONE_PREFIX}{b}"));
    let mut read = redis::pipe();
    read.zrange(INDEX, 0, -1).get("held").get(&tombstone);
    let found: (Vec<String>, String, String) = read.query_async(&mut connection).await.unwrap();
    assert_eq!(found, (vec!["held".to_owned(), tombstone], a, "broken".to_owned()));
}

#[tokio::test]
async fn several_nodes_live_in_one_process() {
    let nodes = [start_node().await, start_node().await, start_node().await];
    for (index, node) in nodes.iter().enumerate() {
        let (): () = client(node).await.set("who", index).await.unwrap();
    }
    for (index, node) in nodes.iter().enumerate() {
        let stored: usize = client(node).await.get("who").await.unwrap();
        assert_eq!(stored, index);
    }
}

/// Connects to embedded nodes through in-memory streams, as a simulation does. The first node's URL is
/// `redis://node-0:1`.
#[derive(Debug)]
struct InProcessConnector(Vec<EmbeddedNode>);

impl InProcessConnector {
    fn start(nodes: usize) -> Arc<Self> {
        Arc::new(Self((0..nodes).map(|_| EmbeddedNode::default()).collect()))
    }

    fn builder(self: &Arc<Self>) -> LockBuilder {
        let urls = (0..self.0.len()).map(|index| format!("redis://node-{index}:1"));
        DistributedLock::builder().nodes(urls).connector(self.clone()).node_timeout(SHORT_DEADLINE)
    }
}

impl Connector for InProcessConnector {
    fn connect<'a>(&'a self, address: &'a str) -> ConnectFuture<'a> {
        Box::pin(async move {
            let index: usize = address["node-".len()..].trim_end_matches(":1").parse().expect("an index");
            let (client_end, server_end) = tokio::io::duplex(1024);
            let node = self.0[index].clone();
            tokio::spawn(async move { node.serve(server_end).await });
            Ok(Box::new(client_end) as Box<dyn ByteStream>)
        })
    }
}

#[tokio::test]
async fn the_lock_runs_over_any_streams_and_outlives_the_loss_of_all_data() {
    let nodes = InProcessConnector::start(3);
    let locks = nodes.builder().max_rejoin_wait(Duration::from_secs(2)).build().unwrap();
    let guard = within_deadline(locks.acquire_timeout("job", SHORT_DEADLINE)).await.unwrap();
    let debug_output = format!("{guard:?}");
    assert!(
        debug_output.contains("job") && !debug_output.contains(&guard.owner().to_string()),
        "{debug_output}"
    );
    let other = locks.clone();
    let waiting = tokio::spawn(async move { other.acquire_timeout("job", SHORT_DEADLINE).await });
    within_deadline(guard.extend(Duration::from_secs(20))).await.unwrap();
    let first = guard.token();
    assert_eq!(within_deadline(guard.release()).await.outcome, ReleaseOutcome::Released);
    let guard = within_deadline(waiting).await.unwrap().unwrap();
    let second = guard.token();
    assert!(second > first);
    within_deadline(guard.release()).await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    // All nodes lose their data at once. After the quarantine, tokens continue from the clock.
    nodes.0.iter().for_each(|node| node.wipe().unwrap());
    let third = within_deadline(locks.acquire_timeout("job", SHORT_DEADLINE)).await.unwrap();
    assert!(third.token() > second, "{third:?} after {second:?}");
}

#[tokio::test]
async fn without_auto_join_nodes_vote_only_after_init() {
    let nodes = InProcessConnector::start(3);
    let drift = Drift { rate_ppm: 0, fixed: Duration::from_secs(4) };
    let locks =
        nodes.builder().auto_join(false).drift(drift).max_hold(Duration::from_secs(20)).build().unwrap();
    let error = within_deadline(locks.run_timeout("job", Duration::ZERO, async |_| ())).await.unwrap_err();
    let non_voting = error.report().unwrap().count(|answer| *answer == NodeAnswer::Empty);
    assert!(matches!(error, RunError::Acquire(AcquireError::NoQuorum { .. })) && non_voting >= 2, "{error}");
    let first = |floor| FirstStart { floor, trust_restarts: false };
    assert_matches!(locks.admin().init(first(MAX_COUNTER)).await, Err(ConfigError::Floor { .. }));
    let started = within_deadline(locks.admin().init(first(500))).await.unwrap();
    assert_eq!(started.outcome, JoinOutcome::Started { floor: 501 });
    let guard = within_deadline(locks.try_acquire("job")).await.unwrap();
    assert_eq!(guard.token(), Some(FencingToken::from_wire(502)));
    assert!(guard.remaining() <= Duration::from_secs(6), "{guard:?}");
}

#[tokio::test]
async fn channels_without_waiters_are_unsubscribed() {
    const NAMES: usize = 300;
    let nodes = InProcessConnector::start(3);
    let (holder, waiter) = (nodes.builder().build().unwrap(), nodes.builder().build().unwrap());
    for i in 0..NAMES {
        let name = format!("job/{i}");
        let guard = within_deadline(holder.try_acquire(&name)).await.unwrap();
        within_deadline(waiter.acquire_timeout(&name, Duration::from_millis(1))).await.unwrap_err();
        within_deadline(guard.release()).await;
    }
    assert!(waiter.drain(SHORT_DEADLINE).await);
    let mut admin = over_duplex(&nodes.0[0], ProtocolVersion::RESP2).await;
    let channels: Vec<String> = redis::cmd("PUBSUB").arg("CHANNELS").query_async(&mut admin).await.unwrap();
    assert!(channels.len() < NAMES / 2, "{} channels are still heard", channels.len());
}
