//! A single address that follows a failover, as managed Redis services provide.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use redfence::LockBuilder;
use redfence::lock::Mode;
use redfence::lock::{ByteStream, ConnectFuture, Connector, Incarnation};
use tokio::io::AsyncWrite;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;

use crate::deployments::setup::builder;
use crate::deployments::support::{DEADLINE, Options, Proxy, RedisServer, live, wait_until};

/// Makes `INFO` an unknown command in every script that it sends.
#[derive(Debug)]
struct NoInfoInScripts;

struct RewritingWriter(OwnedWriteHalf);

impl Connector for NoInfoInScripts {
    fn connect<'a>(&'a self, address: &'a str) -> ConnectFuture<'a> {
        Box::pin(async move {
            let (read, write) = TcpStream::connect(address).await?.into_split();
            Ok(Box::new(tokio::io::join(read, RewritingWriter(write))) as Box<dyn ByteStream>)
        })
    }
}

impl AsyncWrite for RewritingWriter {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let text = std::str::from_utf8(bytes).expect("the lock sends text").replace("'INFO'", "'NONE'");
        Pin::new(&mut self.0).poll_write(context, text.as_bytes())
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

struct ManagedRedis {
    primary: RedisServer,
    replica: RedisServer,
    address: Proxy,
}

impl ManagedRedis {
    fn start() -> Self {
        let options = Options::new().user("blind on >secret ~* &* +@all -info");
        let primary = options.clone().start();
        Self { replica: primary.replica(&options), address: Proxy::to(primary.addr()), primary }
    }

    fn client(&self, login: &str, query: &str) -> LockBuilder {
        builder(&format!("redis://{login}{}{query}", self.address.addr())).allow_weak_quorum(true)
    }

    /// Promotes the replica, which then misses every write to the old primary.
    fn promote(&self) {
        wait_until(DEADLINE, || self.primary.replicas() == 1);
        self.replica.ask::<()>(&["REPLICAOF", "NO", "ONE"]);
    }

    /// Takes a lock that the replica never sees, fails over, and takes it again. Returns the replica's epochs
    /// before and after.
    async fn lose_a_grant(&self, client: LockBuilder, expected: Incarnation) -> [u64; 2] {
        let [first, second] = [(); 2].map(|()| client.clone().build().expect("a lock"));
        first.acquire_timeout("x", DEADLINE).await.expect("free").release().await;
        let report = first.inspect("x").await.expect("a name").into_iter().next().expect("a node");
        assert_eq!(report.answer.expect("an answer").server.expect("a Redis server").incarnation, expected);
        self.promote();
        let epoch = || self.replica.ask::<u64>(&["HGET", "redfence:node", "vote"]);
        let (lost, before) = (first.acquire_timeout("x", DEADLINE).await.expect("free"), epoch());
        self.primary.kill();
        self.address.redirect(&self.replica);
        assert!(second.acquire_timeout("x", DEADLINE).await.expect("free").token() > lost.token());
        [before, epoch()]
    }
}

#[live(multi_thread)]
async fn a_failover_is_seen_where_only_scripts_may_not_call_info() {
    let service = ManagedRedis::start();
    let client = service.client("", "").connector(Arc::new(NoInfoInScripts));
    let [before, after] = service.lose_a_grant(client, Incarnation::ReadByClient).await;
    assert_ne!(before, after, "the new primary has rejoined");
    assert!(service.replica.votes(), "scripts that can call INFO see the same incarnation");
}

#[live(multi_thread)]
async fn tokens_grow_by_the_clock_where_nobody_may_call_info() {
    let service = ManagedRedis::start();
    let [before, after] =
        service.lose_a_grant(service.client("blind:secret@", ""), Incarnation::Hidden).await;
    assert_eq!(before, after, "the failover went unnoticed");
}

#[live(multi_thread)]
async fn a_primary_that_has_lost_its_replica_grants_nothing_with_wait_1() {
    let service = ManagedRedis::start();
    let locks = service.client("", "?wait=1").node_timeout(Duration::from_secs(1)).build().expect("a lock");
    let guard = locks.acquire_timeout("held", DEADLINE).await.expect("free");
    assert!(service.replica.exists("held"));
    service.promote();
    assert!(guard.extend(Duration::from_secs(3000)).await.is_err());
    assert!(guard.remaining() <= Duration::from_secs(300));
    let error = locks.lock("x").timeout(Duration::from_secs(2)).acquire().await.expect_err("no replica");
    assert!(error.is_retryable(), "{error}");
}

#[live(multi_thread)]
async fn verification_ignores_an_extension_that_no_replica_has() {
    let service = ManagedRedis::start();
    let locks = service.client("", "?wait=1").node_timeout(Duration::from_secs(1)).build().expect("a lock");
    let lease = locks.lock("held").timeout(DEADLINE).acquire_portable().await.expect("free");
    lease.verify().await.expect("the replica has the key");
    service.promote();
    assert!(lease.extend(Duration::from_secs(3000)).await.is_err());
    assert!(service.primary.pttl("held") > 300_000, "the old primary has executed it");
    assert!(lease.verify().await.is_err());
    assert!(lease.remaining() <= Duration::from_secs(300));
}

/// `WAIT` covers only the writes of its own connection, so each extension must make one.
#[live(multi_thread)]
async fn an_extension_that_finds_a_longer_ttl_still_writes_before_it_waits_for_replicas() {
    for mode in [Mode::Fenced, Mode::Classic] {
        let service = ManagedRedis::start();
        let builder = service.client("", "?wait=1").mode(mode).node_timeout(Duration::from_secs(1));
        let locks = builder.build().expect("a lock");
        let guard = locks.acquire_timeout("held", DEADLINE).await.expect("free");
        guard.extend(Duration::from_secs(3000)).await.expect("held");
        let before = service.primary.calls("set");
        guard.extend(Duration::from_secs(1000)).await.expect("held");
        assert_eq!(service.primary.calls("set"), before + 1, "{mode:?}");
    }
}
