//! Manual extension, and the loss of a lease (field reports, section C). Rules R7, R11 of `proto/safety.md`.

use std::time::Duration;

use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::error::ExtendError;
use redfence::lock::report::NodeAnswer;
use redfence::lock::{LostReason, ReleaseOutcome};
use redfence_proto::node::keys::NODE_RECORD;
use redfence_proto::node::lua::Script;

use crate::live::checker::{TtlBounds, count_extensions, count_releases, nodes_holding};
use crate::live::child;
use crate::live::clock::TestClock;
use crate::live::setup::{
    LONG_TTL, NAME, NODE_TIMEOUT, ProxiedNodes, builder, locks, ms, print_measurement, wait_for_all_nodes,
    wait_for_key_expiry, warm_up,
};
use crate::live::support::{Cluster, DEADLINE, Deadline, SHORT_DEADLINE, Stopwatch, eventually, live};

#[live(multi_thread)]
async fn b28_an_extension_slower_than_the_ttl_fails() {
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    warm_up(&client).await;
    let ttl = ms(1_500);
    let stopwatch = Stopwatch::start();
    let guard = client.lock(NAME).auto_extend(false).ttl(ttl).acquire().await.expect("the lock is free");
    let valid_until = guard.valid_until();
    wait_for_all_nodes(&client).await;
    let granted = Stopwatch::start();
    nodes[0].stop();
    nodes[1].stop();
    let outcome = guard.extend(LONG_TTL).await;
    print_measurement(
        "B28",
        "an extension that two of three nodes do not answer ends after",
        stopwatch.elapsed(),
    );
    assert_eq!(outcome, Err(ExtendError::Lost(LostReason::Expired)));
    assert!(stopwatch.elapsed() >= ttl * 83 / 100, "lost although the lease had not ended");
    eventually(SHORT_DEADLINE, || granted.elapsed() >= ttl + ms(200)).await;
    nodes[0].cont();
    nodes[1].cont();
    // The late answers are read, and change nothing.
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
    assert!(client.drain(SHORT_DEADLINE).await && !nodes.exists_anywhere(NAME), "{:?}", nodes.pttl(NAME));
    let next = client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock is free");
    assert!(next.valid_until() > valid_until);
}

#[live(multi_thread)]
async fn b29_extend_and_release_after_a_deletion_say_not_held() {
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    warm_up(&client).await;
    let guard = client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock is free");
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
    nodes.each(|node| node.ask::<()>(&["DEL", NAME]));
    assert_eq!(guard.extend(LONG_TTL).await, Err(ExtendError::Lost(LostReason::QuorumGone)));
    assert!(!guard.is_held() && guard.remaining() == Duration::ZERO);
    assert!(guard.cancellation_token().is_cancelled());
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
    assert!(client.drain(SHORT_DEADLINE).await && !nodes.exists_anywhere(NAME));

    // A release also notices the loss without a preceding extension.
    let guard = client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock is free");
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
    nodes.each(|node| node.ask::<()>(&["SET", NAME, "another", "PX", "60000"]));
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
    assert_eq!(nodes.count_with(NAME, "another"), 3, "another's keys were deleted");
}

#[live]
async fn b31_a_failed_extension_leaves_the_lock_ours() {
    let nodes = Cluster::start(3);
    let clock = TestClock::start();
    let client = builder(nodes.urls()).clock(clock.clone()).build().expect("a lock");
    warm_up(&client).await;
    let guard = client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock is free");
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
    nodes[0].stop();
    nodes[2].stop();
    let time_out = async {
        eventually(SHORT_DEADLINE, || nodes[1].pttl(NAME) > 60_000).await;
        clock.skip(NODE_TIMEOUT);
    };
    let (outcome, ()) = tokio::join!(guard.extend(LONG_TTL * 2), time_out);
    let Err(ExtendError::NoQuorum { remaining, report }) = outcome else { panic!("{outcome:?}") };
    assert!(ms(1_000) < remaining && remaining < LONG_TTL, "{remaining:?}");
    assert!(report.count(|reply| *reply == NodeAnswer::Extended) <= 1, "{report}");
    nodes[0].cont();
    nodes[2].cont();
    assert!(guard.is_held() && guard.lost_reason().is_none());
    assert_eq!(nodes_holding(&nodes, &guard), 3, "a failed extension has released the lock");

    let deadline = Deadline::after(SHORT_DEADLINE);
    while let Err(error) = guard.extend(LONG_TTL * 3).await {
        assert!(!deadline.has_passed() && guard.is_held(), "{error}");
    }
    assert!(guard.remaining() > LONG_TTL * 2 && nodes_holding(&nodes, &guard) == 3);
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
}

#[live(multi_thread)]
async fn b35_a_release_stays_behind_the_extension_on_the_wire() {
    let proxied = ProxiedNodes::start(3);
    let client = proxied.builder().node_timeout(DEADLINE).build().expect("a lock");
    warm_up(&client).await;
    let guard = client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock is free");
    assert!(client.inspect(NAME).await.is_ok(), "all nodes have answered");
    eventually(SHORT_DEADLINE, || nodes_holding(&proxied.nodes, &guard) == 3).await;
    // This loads the script. Otherwise its text would follow the release, which is then sent again.
    guard.extend(LONG_TTL * 2).await.expect("all nodes are there");
    eventually(SHORT_DEADLINE, || proxied.nodes.iter().all(|node| node.pttl(NAME) > 60_000)).await;
    proxied.each_proxy(|proxy| proxy.forget());
    proxied.each_proxy(|proxy| proxy.hold_requests());
    // Cancel the call while the extension is in flight.
    let cancelled = tokio::time::timeout(ms(20), guard.extend(LONG_TTL * 2)).await;
    assert!(cancelled.is_err(), "{cancelled:?}");
    eventually(SHORT_DEADLINE, || proxied.proxies.iter().all(|proxy| count_extensions(proxy) == 1)).await;
    let deliver = async {
        eventually(SHORT_DEADLINE, || proxied.proxies.iter().all(|proxy| count_releases(proxy) == 1)).await;
        proxied.each_proxy(|proxy| proxy.pass());
    };
    let (released, ()) = tokio::join!(guard.release(), deliver);
    assert_eq!(released.outcome, ReleaseOutcome::Released, "{}", released.report);
    assert!(client.drain(SHORT_DEADLINE).await);

    let stopwatch = Stopwatch::start();
    while stopwatch.elapsed() < ms(1_000) {
        assert!(!proxied.nodes.exists_anywhere(NAME), "a late extension has made a key");
        tokio::time::sleep(ms(50)).await;
    }
    for proxy in &proxied.proxies {
        assert_eq!((count_extensions(proxy), count_releases(proxy)), (1, 1));
        let last_call =
            proxy.seen().into_iter().rfind(|command| command.name == "EVALSHA").expect("requests");
        assert_eq!(last_call.arguments[1..3], ["2", NAME], "{last_call:?}");
        assert!(
            last_call.arguments[5].starts_with("redfence:released:"),
            "the release did not come last: {last_call:?}"
        );
    }
}

#[live(multi_thread)]
async fn b35_unsent_extensions_do_not_pile_up_before_the_release() {
    let proxied = ProxiedNodes::start(3);
    let client = proxied.builder().node_timeout(DEADLINE).build().expect("a lock");
    warm_up(&client).await;
    let guard = client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock is free");
    eventually(SHORT_DEADLINE, || nodes_holding(&proxied.nodes, &guard) == 3).await;
    // This loads the script. Otherwise its text would follow the release, which is then sent again.
    guard.extend(LONG_TTL * 2).await.expect("all nodes are up");
    eventually(SHORT_DEADLINE, || {
        proxied.nodes.pttl(NAME).iter().all(|remaining_ms| *remaining_ms > Some(60_000))
    })
    .await;
    // Replies arrive in order, so after this every node's reply to the extension has arrived.
    client.inspect(NAME).await.expect("a name");
    proxied.each_proxy(|proxy| proxy.forget());
    proxied.proxies[2].hold_requests();
    for i in 1..=5 {
        guard.extend(LONG_TTL * (i + 1)).await.expect("two of three extend");
    }
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
    proxied.proxies[2].pass();
    assert!(client.drain(SHORT_DEADLINE).await && !proxied.nodes.exists_anywhere(NAME));
    let request_counts: Vec<_> =
        proxied.proxies.iter().map(|proxy| (count_extensions(proxy), count_releases(proxy))).collect();
    // The delayed node receives only the extension that was in flight, and then the release.
    assert_eq!(request_counts, [(5, 1), (5, 1), (1, 1)]);
}

#[live]
fn b37_a_holder_that_was_frozen_reports_the_loss_at_its_first_check() {
    let nodes = Cluster::start(3);
    let mut child = child::holder(&nodes.urls());
    // While the child runs, it extends its lease beyond the TTL of one second.
    let stopwatch = Stopwatch::start();
    while stopwatch.elapsed() < ms(1_500) {
        std::thread::sleep(ms(100));
        if child.believes() == "lost" {
            // The machine stalled for so long that the lease expired. Start another holder.
            child = child::holder(&nodes.urls());
        }
    }
    child.freeze();
    std::thread::sleep(ms(2_000));
    nodes.iter().for_each(|node| node.stop());
    child.ask_while_frozen();
    child.thaw();
    let first = child.next_line();
    assert_eq!(first, "lost", "the first check after two TTLs, with no node to ask");
    assert_eq!(child.believes(), "lost");
}

#[live(multi_thread)]
async fn b38_extending_an_expired_lock_returns_an_error() {
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    warm_up(&client).await;
    let guard =
        client.lock(NAME).auto_extend(false).ttl(ms(1_000)).acquire().await.expect("the lock is free");
    assert_eq!(guard.lost().await, LostReason::Expired);
    wait_for_key_expiry(&client, &nodes).await;
    for _ in 0..3 {
        assert_eq!(guard.extend(LONG_TTL).await, Err(ExtendError::Lost(LostReason::Expired)));
    }
    assert!(!nodes.exists_anywhere(NAME), "an extension has made a key");
    let next = client.try_acquire(NAME).await.expect("the lock is free");
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::NotHeld);
    assert!(next.is_held() && nodes_holding(&nodes, &next) >= 2);
}

#[live]
async fn b43_a_reused_request_does_not_keep_an_earlier_ttl() {
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    warm_up(&client).await;
    let request = client.lock(NAME);
    for ttl in [ms(300_000), ms(30_000), ms(200_000), ms(20_000)] {
        let ttl_bounds = TtlBounds::start(ttl);
        let guard = request.clone().auto_extend(false).ttl(ttl).acquire().await.expect("the lock is free");
        eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
        assert_eq!(ttl_bounds.check(&nodes, NAME), 3);
        assert!(guard.remaining() < ttl);
        guard.release().await;
        assert!(client.drain(SHORT_DEADLINE).await);
    }
}

#[live]
async fn b44_an_extension_beyond_the_first_ttl_is_kept() {
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    warm_up(&client).await;
    let guard =
        client.lock(NAME).auto_extend(false).ttl(ms(10_000)).acquire().await.expect("the lock is free");
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
    let token = guard.token();
    for _ in 0..3 {
        // The extension script calls GET once.
        let executed = nodes.each(|node| node.calls("get") + 1);
        let ttl_bounds = TtlBounds::start(ms(30_000));
        guard.extend(ms(30_000)).await.expect("all nodes are up");
        assert!(ms(10_000) < guard.remaining() && guard.remaining() < ms(30_000));
        eventually(SHORT_DEADLINE, || nodes.each(|node| node.calls("get")) == executed).await;
        assert!(nodes.pttl(NAME).iter().all(|remaining_ms| *remaining_ms <= Some(30_000)));
        assert_eq!(ttl_bounds.check(&nodes, NAME), 3);
        assert_eq!(guard.token(), token, "an extension keeps the token");
    }
}

#[live(multi_thread)]
async fn b45b_a_stale_holder_does_not_prolong_its_successors_lock() {
    let nodes = Cluster::start(3);
    let (client, rival) = (locks(&nodes), locks(&nodes));
    warm_up(&client).await;
    let stale = client
        .lock(NAME)
        .auto_extend(false)
        .ttl(ms(500))
        .timeout(SHORT_DEADLINE)
        .acquire()
        .await
        .expect("the lock is free");
    wait_for_key_expiry(&client, &nodes).await;
    let ttl_bounds = TtlBounds::start(ms(20_000));
    let next = rival
        .lock(NAME)
        .auto_extend(false)
        .ttl(ms(20_000))
        .timeout(SHORT_DEADLINE)
        .acquire()
        .await
        .expect("it expires");
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &next) == 3).await;
    // The guard refuses by its own clock. The nodes refuse too, as an extension by owner value shows.
    assert_eq!(stale.extend(LONG_TTL).await, Err(ExtendError::Lost(LostReason::Expired)));
    let report = client.extend_owner(NAME, stale.owner(), LONG_TTL).await.expect("a name and a TTL");
    assert_eq!(report.count(|reply| *reply == NodeAnswer::NotMine), 3, "{report}");
    assert_eq!(ttl_bounds.check(&nodes, NAME), 3);
    assert!(next.is_held() && next.token() > stale.token());
    assert!(SystemClock::default().now() > stale.valid_until());
}

/// `WAIT` covers only the writes of its own connection, so an extension that writes nothing would count without a replica.
#[live(multi_thread)]
async fn extensions_within_one_millisecond_each_write_their_ttl() {
    const REPEATS: u64 = 200;
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    let _guard =
        client.lock(NAME).auto_extend(false).ttl(LONG_TTL).acquire().await.expect("the lock is free");
    wait_for_all_nodes(&client).await;
    let owner = nodes[0].get(NAME).expect("the key");
    for script in [Script::Renew, Script::RenewMany] {
        let mut pipeline = redis::pipe();
        for _ in 0..REPEATS {
            pipeline.cmd("EVAL").arg((
                script.text(),
                2,
                NAME,
                NODE_RECORD,
                &owner,
                2 * LONG_TTL.as_millis() as u64,
            ));
        }
        let before = nodes[0].calls("pexpire");
        pipeline.exec(&mut nodes[0].connection()).expect("the script runs");
        assert!(nodes[0].calls("pexpire") - before >= REPEATS, "{script:?}");
    }
}
