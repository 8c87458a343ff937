//! Slow nodes cost time, not the lock. Rules R31 and R32 of `proto/safety.md`.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use redfence::DistributedLock;
use redfence::lock::error::AcquireError;
use redfence::lock::report::NodeAnswer;
use redfence::lock::{LostReason, ReleaseOutcome};

use crate::live::setup::{NAME, ProxiedNodes, ms, warm_up};
use crate::live::support::{DEADLINE, Proxy, SHORT_DEADLINE, eventually, live};

const TTL: Duration = Duration::from_secs(30);

/// A client with the default node timeout, whose nodes all vote.
async fn default_client(proxied: &ProxiedNodes) -> DistributedLock {
    warm_up(&proxied.locks()).await;
    let locks =
        DistributedLock::builder().nodes(proxied.proxies.iter().map(Proxy::url)).build().expect("a lock");
    warm_up(&locks).await;
    locks
}

#[live]
async fn a_release_by_owner_value_whose_replies_were_lost_reports_no_loss() {
    let proxied = ProxiedNodes::start(3);
    let locks = proxied.locks();
    warm_up(&locks).await;
    let lease = locks.lock(NAME).timeout(SHORT_DEADLINE).acquire_portable().await.expect("free");
    eventually(SHORT_DEADLINE, || proxied.nodes.count_with(NAME, &lease.owner().to_string()) == 3).await;
    proxied.each_proxy(Proxy::hold_replies);
    let lose_replies = async {
        eventually(SHORT_DEADLINE, || !proxied.nodes.exists_anywhere(NAME)).await;
        proxied.each_proxy(Proxy::reset);
        proxied.each_proxy(Proxy::pass);
    };
    let (release, ()) = tokio::join!(lease.release(), lose_replies);
    assert_ne!(release.outcome, ReleaseOutcome::NotHeld, "{}", release.report);
}

#[live]
async fn extensions_wait_for_replies_that_outlast_the_node_timeout() {
    let proxied = ProxiedNodes::start(3);
    let locks = default_client(&proxied).await;
    let request = |name| locks.lock(name).ttl(TTL).timeout(SHORT_DEADLINE);
    let guard = request("guard").acquire().await.expect("free");
    let portable = request("portable").acquire_portable().await.expect("free");
    proxied.each_proxy(|proxy| proxy.delay(ms(0), ms(1_200)));
    let (by_guard, by_owner) = tokio::join!(guard.extend(TTL), portable.extend(TTL));
    let remaining = by_guard.expect("a quorum has answered");
    by_owner.expect("a quorum has answered");
    assert!(remaining.max(portable.remaining()) < TTL - ms(1_200), "validity counts from the request");
}

#[live]
async fn an_acquisition_on_slow_nodes_names_the_node_timeout() {
    let proxied = ProxiedNodes::start(3);
    let locks = default_client(&proxied).await;
    proxied.each_proxy(Proxy::hold_replies);
    let error = locks.try_acquire(NAME).await.expect_err("no reply");
    assert_matches!(error, AcquireError::NoQuorum { .. });
    assert!(error.to_string().contains("--node-timeout"), "{error}");
}

#[live(within = DEADLINE * 15)]
#[ignore = "long"]
async fn twenty_holders_outlast_three_ttls_of_slow_replies_and_learn_of_a_partition() {
    let proxied = ProxiedNodes::start(3);
    let locks = default_client(&proxied).await;
    let mut guards = Vec::new();
    for number in 0..40 {
        let name = format!("job/{number}");
        let request = locks.lock(&name).ttl(TTL).auto_extend(true);
        guards.push(request.timeout(SHORT_DEADLINE).acquire().await.expect("free"));
    }
    proxied.each_proxy(|proxy| proxy.delay(ms(0), ms(2_000)));
    tokio::time::sleep(TTL * 3).await;
    assert!(guards.iter().all(|guard| guard.is_held()), "{guards:?}");
    for release in join_all(guards.drain(..20).map(|guard| guard.release())).await {
        assert_ne!(release.outcome, ReleaseOutcome::NotHeld, "{}", release.report);
    }

    proxied.each_proxy(Proxy::black_hole);
    let losses = guards.iter().map(async |guard| {
        assert_eq!(guard.lost().await, LostReason::Expired);
        assert!(proxied.nodes.count_with(guard.resource(), &guard.owner().to_string()) >= 2);
    });
    tokio::time::timeout(TTL + SHORT_DEADLINE, join_all(losses)).await.expect("every holder is told");
}

#[live]
async fn an_extension_outlasts_a_reset_during_the_login() {
    let proxied = ProxiedNodes::start(3);
    let holder = default_client(&proxied).await;
    let lease = holder.lock(NAME).ttl(TTL).timeout(SHORT_DEADLINE).acquire_portable().await.expect("free");
    let proxies = Proxy::before_each(&proxied.nodes);
    proxies.iter().for_each(Proxy::hold_replies);
    let locks = DistributedLock::builder().nodes(proxies.iter().map(Proxy::url)).build().expect("a lock");
    let reset = async {
        eventually(SHORT_DEADLINE, || proxies.iter().all(|proxy| proxy.requests_of("HELLO") > 0)).await;
        proxies.iter().for_each(Proxy::reset);
        proxies.iter().for_each(Proxy::pass);
    };
    let (report, ()) = tokio::join!(locks.extend_owner(NAME, lease.owner(), TTL), reset);
    let report = report.expect("a valid request");
    assert!(report.count(|answer| *answer == NodeAnswer::Extended) >= 2, "{report}");
}
