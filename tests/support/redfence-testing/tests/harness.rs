//! Tests of the harness itself: each server operation and each proxy fault, on a real Redis.

use redfence_testing as support;

use std::time::Duration;

use support::{
    Cluster, Condition, DEADLINE, Flow, Options, Port, Proxy, RedisServer, Restart, Stopwatch, eventually,
    live, require_own_clock, wait_until,
};

fn main() {
    support::run_live();
}

const SHORT_TIMEOUT: Duration = Duration::from_millis(150);

/// Opens a connection with timeouts, so that a missing reply fails the test instead of hanging it.
fn connect(url: &str) -> redis::Connection {
    let client = redis::Client::open(url).expect("a URL");
    let connection = client.get_connection_with_timeout(DEADLINE).expect("a connection");
    connection.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    connection
}

fn set(connection: &mut redis::Connection, key: &str, value: &str) -> redis::RedisResult<()> {
    redis::cmd("SET").arg(key).arg(value).query(connection)
}

fn get(connection: &mut redis::Connection, key: &str) -> redis::RedisResult<Option<String>> {
    redis::cmd("GET").arg(key).query(connection)
}

fn process_exists(pid: u32) -> bool {
    std::path::Path::new("/proc").join(pid.to_string()).exists()
}

#[live]
fn a_server_answers_at_its_url_and_leaves_nothing_behind() {
    let server = RedisServer::start();
    let mut connection = connect(&server.url());
    set(&mut connection, "key", "value").expect("an answer");
    assert_eq!(server.get("key").as_deref(), Some("value"));

    let (pid, folder) = (server.pid().expect("it runs"), server.data_folder());
    assert!(process_exists(pid) && folder.exists());
    drop(server);
    assert!(!process_exists(pid), "the process is still there");
    assert!(!folder.exists(), "the folder is still there");
}

#[live]
fn a_stopped_server_is_silent_until_it_continues() {
    let server = RedisServer::start();
    let mut connection = connect(&server.url());
    server.stop();
    assert_eq!(server.condition(), Condition::Stopped);
    connection.set_read_timeout(Some(SHORT_TIMEOUT)).expect("a timeout");
    let error = get(&mut connection, "key").expect_err("a frozen process does not answer");
    assert!(error.is_timeout(), "{error}");

    server.cont();
    assert_eq!(server.condition(), Condition::Running);
    assert_eq!(get(&mut connect(&server.url()), "key").expect("an answer"), None);
}

#[live]
fn a_killed_server_refuses_and_comes_back_with_its_data() {
    let server = RedisServer::start();
    server.ask::<()>(&["SET", "key", "value"]);
    let (addr, pid) = (server.addr(), server.pid());
    server.kill();
    assert_eq!((server.condition(), server.pid()), (Condition::Down, None));
    let error = std::net::TcpStream::connect(addr).expect_err("nobody listens");
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);

    server.restart(Restart::KeepData);
    assert_eq!(server.addr(), addr);
    assert_ne!(server.pid(), pid);
    assert_eq!(server.get("key").as_deref(), Some("value"));
}

#[live]
fn a_server_can_come_back_empty() {
    let server = RedisServer::start();
    server.ask::<()>(&["SET", "key", "value"]);
    server.restart(Restart::Empty);
    assert_eq!(server.get("key"), None);
    assert!(server.snapshot().is_empty());
}

#[live]
fn a_server_that_is_shut_down_comes_back() {
    let server = RedisServer::start();
    server.ask::<()>(&["SET", "key", "value"]);
    server.shutdown();
    assert_eq!(server.condition(), Condition::Down);
    server.restart(Restart::KeepData);
    assert_eq!(server.get("key").as_deref(), Some("value"));
}

#[live]
fn without_an_append_only_file_a_crash_loses_everything() {
    let server = Options::new().append_only(false).start();
    server.ask::<()>(&["SET", "key", "value"]);
    server.restart(Restart::KeepData);
    assert_eq!(server.get("key"), None);
}

#[live]
fn passwords_and_acl_users_are_enforced() {
    let server = Options::new().password("secret").user("agent on >word ~agent:* -@all +get").start();
    let anonymous = redis::Client::open(format!("redis://{}", server.addr())).expect("a URL");
    let refused = anonymous.get_connection().and_then(|mut connection| get(&mut connection, "key"));
    assert_eq!(refused.expect_err("no password was given").code(), Some("NOAUTH"));

    assert_eq!(get(&mut connect(&server.url()), "key").expect("an answer"), None);
    let mut agent = connect(&server.url_as("agent", "word"));
    assert_eq!(get(&mut agent, "agent:1").expect("an answer"), None);
    let refused = set(&mut agent, "agent:1", "value").expect_err("not allowed to write");
    assert_eq!(refused.code(), Some("NOPERM"));
}

#[live]
fn a_server_listens_on_a_unix_socket() {
    let server = Options::new().unix_socket().start();
    server.ask::<()>(&["SET", "key", "value"]);
    let mut connection = connect(&server.unix_url());
    assert_eq!(get(&mut connection, "key").expect("an answer").as_deref(), Some("value"));
}

#[live]
fn a_server_talks_tls() {
    let server = Options::new().tls().start();
    server.ask::<()>(&["SET", "key", "value"]);
    let trusting = redis::Client::build_with_tls(server.tls_url(), server.certificates().for_client());
    let mut connection = trusting.and_then(|client| client.get_connection()).expect("a TLS connection");
    assert_eq!(get(&mut connection, "key").expect("an answer").as_deref(), Some("value"));

    let untrusting = redis::Client::open(server.tls_url()).and_then(|client| client.get_connection());
    assert!(untrusting.is_err(), "a stranger's authority was trusted");
}

#[live]
fn configuration_and_statistics_can_be_read() {
    let server = Options::new().append_fsync("everysec").maxmemory_policy("allkeys-lru").start();
    let policy: (String, String) = server.ask(&["CONFIG", "GET", "maxmemory-policy"]);
    let fsync: (String, String) = server.ask(&["CONFIG", "GET", "appendfsync"]);
    assert_eq!((policy.1.as_str(), fsync.1.as_str()), ("allkeys-lru", "everysec"));

    server.ask::<()>(&["EVAL", "redis.call('SET', KEYS[1], 'one')", "1", "key"]);
    let before = server.snapshot();
    server.ask::<()>(&["SET", "key", "two"]);
    assert_eq!((server.calls("set"), server.calls("eval"), server.calls("del")), (2, 1, 0));
    assert_ne!(server.snapshot(), before);
    assert_eq!(server.pttl("key"), -1);
    assert!(server.exists("key"));
    assert!(server.log().contains("Ready to accept connections"));
}

#[live(needs = require_own_clock)]
fn a_server_has_its_own_clock() {
    let server = Options::new().own_clock().start();
    let seconds = |server: &RedisServer| server.ask::<(i64, i64)>(&["TIME"]).0;
    let before = seconds(&server);
    server.ask::<()>(&["SET", "key", "value", "PX", "60000"]);
    server.shift_clock(3_600_000);
    assert!((3_600..3_660).contains(&(seconds(&server) - before)));
    assert_eq!(server.get("key"), None, "an hour has passed for the server");

    server.shift_clock(-3_600_000);
    assert!((-3_600..-3_540).contains(&(seconds(&server) - before)));
    server.ask::<()>(&["SET", "key", "value", "PX", "60000"]);
    server.shift_clock(-3_600_000 - 30_000);
    let remaining_ms = server.pttl("key");
    assert!((80_000..=90_000).contains(&remaining_ms), "the key lives 30 s longer: {remaining_ms}");
    server.restart(Restart::KeepData);
    assert!((-3_660..-3_500).contains(&(seconds(&server) - before)));
}

#[live]
fn reserved_ports_differ() {
    let ports: Vec<_> = (0..100).map(|_| Port::reserve()).collect();
    let numbers: std::collections::BTreeSet<_> = ports.iter().map(Port::number).collect();
    assert_eq!(numbers.len(), ports.len());
}

#[live]
fn a_stopped_server_dies_when_dropped() {
    let server = RedisServer::start();
    let pid = server.pid().expect("it runs");
    server.stop();
    drop(server);
    assert!(!process_exists(pid));
}

/// Runs this binary again as the test process that is killed.
#[live]
fn servers_die_with_a_killed_test_process() {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    const ROLE: &str = "REDFENCE_HARNESS_CHILD";
    if std::env::var_os(ROLE).is_some() {
        let server = RedisServer::start();
        println!("server {} {}", server.pid().expect("it runs"), server.data_folder().display());
        server.stop();
        loop {
            std::thread::park();
        }
    }
    let test_binary = std::env::current_exe().expect("a path");
    let mut child = Command::new(test_binary)
        .args(["--exact", "servers_die_with_a_killed_test_process"])
        .env(ROLE, "1")
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    let lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let report = lines.filter_map(|line| line.strip_prefix("server ").map(str::to_owned)).next();
    child.kill().expect("it can be killed");
    child.wait().expect("it can be reaped");
    let report = report.expect("it names its server");
    let (pid, folder) = report.split_once(' ').expect("pid and folder");
    let pid = pid.parse().expect("a pid");
    wait_until(DEADLINE, || !process_exists(pid) && !std::path::Path::new(folder).exists());
}

#[live]
fn a_test_without_its_server_is_listed_as_ignored_unless_required() {
    for (required, ignored) in [("0", true), ("1", false)] {
        let listing = std::process::Command::new(std::env::current_exe().expect("a path"))
            .args(["--list", "--format", "terse", "--ignored"])
            .env("REDFENCE_REDIS_SERVER", "/nonexistent/redis-server")
            .env("REDFENCE_REQUIRE_LIVE", required)
            .output()
            .expect("it starts");
        assert!(listing.status.success(), "{listing:?}");
        let names = String::from_utf8_lossy(&listing.stdout);
        assert_eq!(names.contains("reserved_ports_differ: test"), ignored, "{names}");
    }
}

#[live]
fn a_cluster_query_returns_one_entry_per_node() {
    let nodes = Cluster::start(3);
    assert_eq!(nodes.urls().len(), nodes.len());
    assert!(!nodes.exists_anywhere("key"));
    nodes[1].ask::<()>(&["SET", "key", "value", "PX", "60000"]);
    assert!(nodes.exists_anywhere("key"));
    assert_eq!(nodes.get("key"), [None, Some("value".into()), None]);
    assert_eq!(nodes.keys("k*"), [Some(vec![]), Some(vec!["key".into()]), Some(vec![])]);
    assert_eq!(nodes.count_with("key", "value"), 1);

    nodes[0].kill();
    nodes[2].stop();
    let remaining_ms = nodes.pttl("key");
    assert!(remaining_ms[0].is_none() && remaining_ms[2].is_none(), "{remaining_ms:?}");
    assert!(remaining_ms[1].is_some_and(|ms| 0 < ms && ms <= 60_000), "{remaining_ms:?}");
}

#[live]
fn shards_of_a_redis_cluster_send_clients_elsewhere() {
    let shards = Cluster::shards(3);
    let replies = shards.each(|node| node.try_ask::<Option<String>>(&["GET", "key"]));
    let moved = replies.iter().flatten().filter_map(|reply| reply.as_ref().err()?.code()).collect::<Vec<_>>();
    assert_eq!(moved, ["MOVED", "MOVED"]);
}

#[live]
fn a_proxy_forwards_and_records_requests() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let mut connection = connect(&proxy.url());
    proxy.forget();
    set(&mut connection, "key", &"value".repeat(100_000)).expect("an answer");
    assert_eq!(get(&mut connection, "key").expect("an answer"), Some("value".repeat(100_000)));
    let seen = proxy.seen();
    let names: Vec<_> = seen.iter().map(|seen| (seen.name.as_str(), seen.arguments[0].as_str())).collect();
    assert_eq!(names, [("SET", "key"), ("GET", "key")]);
    assert_eq!((proxy.requests(), proxy.requests_of("get"), proxy.requests_of("DEL")), (2, 1, 0));
}

#[live]
fn a_proxy_delays_each_direction() {
    let server = Options::new().append_only(false).start();
    let proxy = Proxy::before(&server);
    let mut connection = connect(&proxy.url());
    let delay = Duration::from_millis(200);
    for (requests, replies) in [(delay, Duration::ZERO), (Duration::ZERO, delay), (delay, delay)] {
        proxy.delay(requests, replies);
        let stopwatch = Stopwatch::start();
        set(&mut connection, "key", "value").expect("an answer");
        let elapsed = stopwatch.elapsed();
        assert!(elapsed >= requests + replies, "{elapsed:?} for {requests:?} and {replies:?}");
    }
    // The proxy adds latency without limiting throughput, so a pipeline is delayed only once.
    let stopwatch = Stopwatch::start();
    let mut pipeline = redis::pipe();
    (0..50).for_each(|i| {
        pipeline.set(format!("key {i}"), "value").ignore();
    });
    pipeline.query::<()>(&mut connection).expect("answers");
    assert!(stopwatch.elapsed() < delay * 40, "{:?}", stopwatch.elapsed());

    let forever = Duration::from_secs(3600);
    proxy.delay(forever, forever);
    proxy.pass();
    set(&mut connection, "key", "value").expect("the delay is lifted");
}

#[live]
fn a_black_hole_accepts_and_never_answers() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    proxy.black_hole();
    let client = redis::Client::open(proxy.url()).expect("a URL");
    let error = client.get_connection_with_timeout(SHORT_TIMEOUT).err().expect("no answer");
    assert!(error.is_timeout(), "{error}");
    assert!(std::net::TcpStream::connect(proxy.addr()).is_ok(), "it accepts");

    proxy.pass();
    let mut connection = connect(&proxy.url());
    proxy.black_hole();
    connection.set_read_timeout(Some(SHORT_TIMEOUT)).expect("a timeout");
    assert!(set(&mut connection, "key", "value").expect_err("no answer").is_timeout());
    wait_until(DEADLINE, || proxy.requests_of("SET") == 1);
    assert_eq!(server.get("key"), None);
}

#[live]
fn a_request_is_executed_when_its_reply_is_dropped() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let mut connection = connect(&proxy.url());
    proxy.drop_replies();
    connection.set_read_timeout(Some(SHORT_TIMEOUT)).expect("a timeout");
    assert!(set(&mut connection, "key", "value").expect_err("no answer").is_timeout());
    wait_until(DEADLINE, || server.get("key").as_deref() == Some("value"));
}

#[live]
fn dropped_requests_never_arrive() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let client = redis::Client::open(proxy.url()).expect("a URL");
    let mut subscriber = client.get_connection().expect("a connection");
    let mut subscription = subscriber.as_pubsub();
    subscription.subscribe("channel").expect("an answer");
    let mut connection = connect(&proxy.url());

    proxy.drop_requests();
    connection.set_read_timeout(Some(SHORT_TIMEOUT)).expect("a timeout");
    assert!(set(&mut connection, "key", "value").expect_err("no answer").is_timeout());
    assert_eq!(server.get("key"), None);
    // Messages from the server still arrive.
    server.ask::<()>(&["PUBLISH", "channel", "hello"]);
    subscription.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    assert_eq!(
        subscription.get_message().expect("a message").get_payload::<String>().expect("text"),
        "hello"
    );
    // Dropping the subscription would wait for a reply to UNSUBSCRIBE.
    proxy.reset();
}

/// Otherwise the client would take the answer to a later request for the one that was lost.
#[live]
fn a_gap_in_a_stream_closes_the_connection() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let mut connection = connect(&proxy.url());
    proxy.drop_replies();
    connection.set_read_timeout(Some(SHORT_TIMEOUT)).expect("a timeout");
    // Once the proxy has forwarded the second request, it has dropped the first reply.
    for key in ["key", "second"] {
        set(&mut connection, key, "value").expect_err("no answer");
        wait_until(DEADLINE, || server.exists(key));
    }
    proxy.pass();
    connection.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    let error = get(&mut connection, "key").expect_err("the connection is closed");
    assert!(!error.is_timeout(), "{error}");
    assert_eq!(get(&mut connect(&proxy.url()), "key").expect("an answer").as_deref(), Some("value"));
}

#[live]
fn held_requests_are_delivered_in_order() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let mut connection = connect(&proxy.url());
    proxy.hold_requests();
    let reply = std::thread::spawn(move || {
        let mut pipeline = redis::pipe();
        (0..100).for_each(|i| {
            pipeline.cmd("APPEND").arg("key").arg(i % 10).ignore();
        });
        pipeline.query::<()>(&mut connection)
    });
    wait_until(DEADLINE, || proxy.requests_of("APPEND") == 100);
    assert_eq!(server.get("key"), None);
    proxy.pass();
    reply.join().expect("no panic").expect("answers");
    assert_eq!(server.get("key"), Some("0123456789".repeat(10)));
}

#[live]
fn held_requests_arrive_although_the_client_has_left() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let mut connection = connect(&proxy.url());
    proxy.hold_requests();
    connection.set_read_timeout(Some(SHORT_TIMEOUT)).expect("a timeout");
    assert!(set(&mut connection, "key", "value").expect_err("no answer").is_timeout());
    drop(connection);
    assert_eq!(server.get("key"), None);
    proxy.pass();
    wait_until(DEADLINE, || server.get("key").as_deref() == Some("value"));
}

#[live]
fn held_replies_come_later() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let mut connection = connect(&proxy.url());
    proxy.hold_replies();
    let reply = std::thread::spawn(move || set(&mut connection, "key", "value"));
    wait_until(DEADLINE, || server.get("key").as_deref() == Some("value"));
    std::thread::sleep(SHORT_TIMEOUT);
    assert!(!reply.is_finished(), "the answer was let through");
    proxy.set(Flow::Hold, Flow::Pass);
    reply.join().expect("no panic").expect("the answer");
}

#[live]
fn a_partition_closes_and_refuses_connections_until_it_heals() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let mut connection = connect(&proxy.url());
    for _ in 0..3 {
        proxy.cut();
        let error = get(&mut connection, "key").expect_err("the connection is closed");
        assert!(!error.is_timeout(), "{error}");
        let error = std::net::TcpStream::connect(proxy.addr()).expect_err("nobody listens");
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
        proxy.pass();
        connection = connect(&proxy.url());
        assert_eq!(get(&mut connection, "key").expect("an answer"), None);
    }
}

#[live]
fn a_reset_closes_open_connections_and_accepts_new_ones() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let mut connection = connect(&proxy.url());
    proxy.reset();
    get(&mut connection, "key").expect_err("the connection is closed");
    assert_eq!(get(&mut connect(&proxy.url()), "key").expect("an answer"), None);
}

#[live]
fn a_proxy_survives_its_node() {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let mut connection = connect(&proxy.url());
    server.restart(Restart::KeepData);
    get(&mut connection, "key").expect_err("the node closed the connection");
    assert_eq!(get(&mut connect(&proxy.url()), "key").expect("an answer"), None);
}

#[live]
fn a_reconnecting_proxy_keeps_connections_across_a_restart() {
    let server = RedisServer::start();
    let proxy = Proxy::keeper(&server);
    let mut connection = connect(&proxy.url());
    set(&mut connection, "key", "value").expect("an answer");
    for _ in 0..3 {
        server.restart(Restart::KeepData);
        // A request fails until the proxy has noticed the restart.
        wait_until(DEADLINE, || {
            get(&mut connection, "key").is_ok_and(|value| value.as_deref() == Some("value"))
        });
    }
    // A request in flight fails, and the connection stays open.
    let waiting = std::thread::spawn(move || {
        let blocked: redis::RedisResult<()> = redis::cmd("BLPOP").arg("list").arg(0).query(&mut connection);
        // The restarted server may still be loading its data.
        wait_until(DEADLINE, || get(&mut connection, "key").is_ok());
        blocked.expect_err("the server has ended").to_string()
    });
    wait_until(DEADLINE, || server.ask::<String>(&["INFO", "clients"]).contains("blocked_clients:1"));
    server.restart(Restart::KeepData);
    let error = waiting.join().expect("the connection goes on");
    assert!(error.contains("has ended"), "{error}");
}

#[live]
fn a_proxy_can_be_redirected_to_another_server() {
    let (first, second) = (RedisServer::start(), RedisServer::start());
    second.ask::<()>(&["SET", "key", "of the second"]);
    let proxy = Proxy::before(&first);
    let mut connection = connect(&proxy.url());
    assert_eq!(get(&mut connection, "key").expect("an answer"), None);
    proxy.redirect(&second);
    get(&mut connection, "key").expect_err("the connection was closed");
    assert_eq!(get(&mut connect(&proxy.url()), "key").expect("an answer").as_deref(), Some("of the second"));
}

#[live]
fn a_server_comes_back_from_an_older_snapshot() {
    let server = Options::new().append_only(false).start();
    server.ask::<()>(&["SET", "key", "old"]);
    server.keep_snapshot();
    server.ask::<()>(&["SET", "key", "new"]);
    server.restart(Restart::Snapshot);
    assert_eq!(server.get("key").as_deref(), Some("old"));
}

#[live]
fn a_server_votes_only_in_its_recorded_incarnation() {
    let server = RedisServer::start();
    assert!(!server.votes());
    server.ask::<()>(&["HSET", "redfence:node", "vote", "1"]);
    assert!(server.votes(), "the record names no incarnation");
    server.ask::<()>(&["HSET", "redfence:node", "incarnation", "another"]);
    assert!(!server.votes());
    server.ask::<()>(&["HSET", "redfence:node", "restarts", "trusted"]);
    assert!(server.votes());
}

#[live]
async fn a_proxy_serves_a_current_thread_runtime() -> redis::RedisResult<()> {
    an_async_client_waits_for_a_held_reply().await
}

#[live(multi_thread)]
async fn a_proxy_serves_a_multi_thread_runtime() -> redis::RedisResult<()> {
    an_async_client_waits_for_a_held_reply().await
}

async fn an_async_client_waits_for_a_held_reply() -> redis::RedisResult<()> {
    let server = RedisServer::start();
    let proxy = Proxy::before(&server);
    let config = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(Some(DEADLINE))
        .set_response_timeout(Some(DEADLINE));
    let mut connection =
        redis::Client::open(proxy.url())?.get_multiplexed_async_connection_with_config(&config).await?;
    proxy.hold_replies();
    let reply = tokio::spawn(async move {
        redis::cmd("SET").arg("key").arg("value").query_async::<()>(&mut connection).await
    });
    eventually(DEADLINE, || server.get("key").as_deref() == Some("value")).await;
    assert!(!reply.is_finished(), "the answer was let through");
    proxy.pass();
    reply.await.expect("no panic")
}
