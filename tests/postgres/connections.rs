//! When connections open, how many there are, and when they close.

use std::time::Duration;

use redfence::memory::{PostgresStore, Store};

use crate::postgres::database::{
    ENTRIES, NAME, SOON, Session, acquire, builder, locks, needing_servers, release, url, wait_for,
};
use crate::postgres::support::{Live, PostgresServer, Proxy, Stopwatch, live_tests};

pub(crate) fn tests() -> Vec<Live> {
    needing_servers(live_tests![
        multi_thread:
            connecting_does_not_count_towards_the_node_timeout,
            a_waiter_uses_one_connection_and_idle_ones_close;
    ])
}

async fn connecting_does_not_count_towards_the_node_timeout() {
    const NODE_TIMEOUT: Duration = Duration::from_secs(3);
    let server = PostgresServer::start();
    release(acquire(&locks(&url(server.addr()))).await).await;
    let slow = Proxy::to(server.addr());
    let [first, second, third] =
        [(); 3].map(|()| builder(&url(slow.addr())).node_timeout(NODE_TIMEOUT).build().expect("a lock"));
    slow.hold_replies();
    let (guard, status, readiness, ()) =
        tokio::join!(first.try_acquire(NAME), second.inspect("other"), third.readiness(), async {
            tokio::time::sleep(NODE_TIMEOUT + Duration::from_millis(200)).await;
            slow.pass();
        });
    assert!(status.as_ref().is_ok_and(|nodes| nodes.iter().all(|node| node.answer.is_ok())), "{status:?}");
    assert!(readiness.is_ready(), "{readiness:?}");
    release(guard.expect("the only attempt succeeds")).await;
}

async fn a_waiter_uses_one_connection_and_idle_ones_close() {
    let server = PostgresServer::start();
    let direct = url(server.addr());
    let (admin, holder) = (Session::open(&direct).await, locks(&direct));
    let open = |name| format!("SELECT count(*) FROM pg_stat_activity WHERE application_name = '{name}'");

    let guard = acquire(&holder).await;
    let waiter = locks(&format!("{direct}?application_name=waiter&pool_idle_timeout=2"));
    let waiting = wait_for(&waiter);
    admin.until(ENTRIES, "2").await;
    admin.until(&format!("{} AND query ~ 'poll'", open("waiter")), "1").await;
    // `redfence run` inspects the lock while it waits. After a stall, a second connection may stay for a while.
    let watch = Stopwatch::start();
    loop {
        let (first, second) = tokio::join!(waiter.inspect(NAME), waiter.inspect(NAME));
        assert!(first.is_ok() && second.is_ok());
        let connections = admin.run(&open("waiter")).await;
        if connections == "1" {
            break;
        }
        assert!(watch.elapsed() < SOON, "{connections} connections");
        admin.until(&open("waiter"), "1").await;
    }
    release(guard).await;
    release(waiting.await.expect("no panic").expect("its turn")).await;

    let store = format!("{direct}?application_name=store&pool_idle_timeout=1");
    let store = PostgresStore::open_within(&store, SOON).await.expect("a store");
    admin.until(&open("store"), "0").await;
    admin.until(&open("waiter"), "0").await;
    store.ready().await.expect("it connects again");
    release(acquire(&waiter).await).await;
}
