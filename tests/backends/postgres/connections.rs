//! When connections open, how many there are, and when they close.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use redfence::memory::{PostgresStore, Store};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::postgres::database::{
    COUNT_ENTRIES, NAME, Session, TTL, acquire, builder, locks, release, spawn_waiter, url,
};
use crate::postgres::support::{
    DEADLINE, Deadline, Port, PostgresServer, Proxy, Stopwatch, live, require_postgres,
};

#[live(multi_thread, needs = require_postgres)]
async fn connecting_does_not_count_towards_the_node_timeout() {
    const NODE_TIMEOUT: Duration = Duration::from_secs(3);
    let server = PostgresServer::start();
    release(acquire(&locks(&url(server.addr()))).await).await;
    let slow = Proxy::to(server.addr());
    let [first, second, third] =
        [(); 3].map(|()| builder(&url(slow.addr())).node_timeout(NODE_TIMEOUT).build().expect("a lock"));
    slow.hold_replies();
    let (guard, status, readiness, ()) =
        tokio::join!(first.try_acquire(NAME), second.inspect("other"), third.admin().readiness(), async {
            tokio::time::sleep(NODE_TIMEOUT + Duration::from_millis(200)).await;
            slow.pass();
        });
    assert!(status.as_ref().is_ok_and(|nodes| nodes.iter().all(|node| node.answer.is_ok())), "{status:?}");
    assert!(readiness.is_ready(), "{readiness:?}");
    release(guard.expect("the only attempt succeeds")).await;
}

#[live(multi_thread, needs = require_postgres)]
async fn a_waiter_uses_one_connection_and_idle_ones_close() {
    let server = PostgresServer::start();
    let direct = url(server.addr());
    let (admin, holder) = (Session::open(&direct).await, locks(&direct));
    let count_connections =
        |name| format!("SELECT count(*) FROM pg_stat_activity WHERE application_name = '{name}'");

    let guard = acquire(&holder).await;
    let waiter = locks(&format!("{direct}?application_name=waiter&pool_idle_timeout=2"));
    let waiting = spawn_waiter(&waiter);
    admin.wait_for_row(COUNT_ENTRIES, "2").await;
    admin.wait_for_row(&format!("{} AND query ~ 'poll'", count_connections("waiter")), "1").await;
    // `redfence run` inspects the lock while it waits. After a stall, a second connection may stay for a
    // while.
    let deadline = Deadline::after(DEADLINE);
    loop {
        let (first, second) = tokio::join!(waiter.inspect(NAME), waiter.inspect(NAME));
        assert!(first.is_ok() && second.is_ok());
        let connections = admin.run(&count_connections("waiter")).await;
        if connections == "1" {
            break;
        }
        deadline.check(format_args!("{connections} connections"));
        admin.wait_for_row(&count_connections("waiter"), "1").await;
    }
    release(guard).await;
    release(waiting.await.expect("no panic").expect("its turn")).await;

    let store = format!("{direct}?application_name=store&pool_idle_timeout=1");
    let store = PostgresStore::open_within(&store, DEADLINE).await.expect("a store");
    admin.wait_for_row(&count_connections("store"), "0").await;
    admin.wait_for_row(&count_connections("waiter"), "0").await;
    store.ready().await.expect("it connects again");
    release(acquire(&waiter).await).await;
}

/// Starts a proxy to `target`. Returns its address, and a count of the connections that it has accepted.
async fn counting_proxy(target: SocketAddr) -> (SocketAddr, Arc<AtomicU32>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (address, count) = (listener.local_addr().expect("an address"), Arc::new(AtomicU32::new(0)));
    let accepted = Arc::clone(&count);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            accepted.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(async move {
                tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(target).await?).await
            });
        }
    });
    (address, count)
}

#[live(multi_thread, needs = require_postgres)]
async fn a_slow_login_is_shared_and_the_holder_extends() {
    let server = PostgresServer::start();
    let (admin, (address, opened)) =
        (Session::open(&url(server.addr())).await, counting_proxy(server.addr()).await);
    let holder = builder(&url(address)).node_timeout(Duration::from_millis(500)).build().expect("a lock");
    let guard = acquire(&holder).await;
    admin.run("ALTER SYSTEM SET pre_auth_delay = 1").await;
    admin.run("SELECT pg_reload_conf()").await;
    admin.wait_for_row("SHOW pre_auth_delay", "1s").await;
    opened.store(0, Ordering::Relaxed);
    admin
        .run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'redfence'")
        .await;
    admin
        .wait_for_row("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'redfence'", "0")
        .await;

    let mut readers = JoinSet::new();
    for reader in vec![holder.clone(); 6] {
        readers.spawn(async move { reader.inspect(NAME).await.is_ok() });
    }
    let deadline = Deadline::after(DEADLINE);
    while let Err(error) = guard.extend(TTL).await {
        assert!(guard.is_held() && !deadline.has_passed(), "{error}");
    }
    assert_eq!(readers.join_all().await, [true; 6]);
    // One connection suffices. A slow reply can add a second, and a third that probes for a failover.
    let opened = opened.load(Ordering::Relaxed);
    assert!(opened <= 3, "{opened} connections");
}

#[live(multi_thread, needs = require_postgres)]
async fn attempts_to_connect_pause_after_a_failure() {
    const MIN_PAUSE: Duration = Duration::from_millis(20);
    let unused_port = Port::reserve();
    let (address, attempts) = counting_proxy(unused_port.addr()).await;
    let (locks, stopwatch) = (locks(&url(address)), Stopwatch::start());
    for _ in 0..10 {
        let nodes = locks.inspect(NAME).await.expect("a report");
        assert!(nodes.iter().all(|node| node.answer.is_err()), "{nodes:?}");
    }
    let (attempts, elapsed) = (attempts.load(Ordering::Relaxed), stopwatch.elapsed());
    assert!(attempts >= 10 && MIN_PAUSE * (attempts - 1) <= elapsed, "{attempts} attempts in {elapsed:?}");
}

#[live(needs = require_postgres)]
async fn concurrent_reads_share_an_attempt_to_connect_in_an_outage() {
    const READERS: u32 = 10;
    let unused_port = Port::reserve();
    let (address, attempts) = counting_proxy(unused_port.addr()).await;
    let locks = locks(&url(address));
    let mut readers = JoinSet::new();
    for reader in vec![locks; READERS as usize] {
        readers.spawn(async move { reader.inspect(NAME).await.expect("a report") });
    }
    for nodes in readers.join_all().await {
        assert!(nodes.iter().all(|node| node.answer.is_err()), "{nodes:?}");
    }
    // One attempt for the first reader, and one for the others. A stalled reader can add its own.
    let attempts = attempts.load(Ordering::Relaxed);
    assert!((1..=READERS / 2).contains(&attempts), "{attempts} attempts");
}
