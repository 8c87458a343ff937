//! A key that one node lacks is set again, but never for a lease that has ended.

use std::assert_matches;
use std::time::Duration;

use redfence::AcquireError;
use redfence::lock::report::NodeAnswer;

use crate::live::checker::{count_extensions, count_grants, nodes_holding};
use crate::live::clock::TestClock;
use crate::live::setup::{NAME, ProxiedNodes, builder, ms, wait_for_all_nodes, warm_up};
use crate::live::support::{Cluster, DEADLINE, Flow, Proxy, SHORT_DEADLINE, eventually, live};

const TTL: Duration = Duration::from_secs(600);

#[live]
async fn a_new_holder_restores_a_missing_key_without_an_extension() {
    for cause in ["a rival's key", "a cut link"] {
        let (proxied, clock) = (ProxiedNodes::start(3), TestClock::start());
        let (nodes, locks) =
            (&proxied.nodes, proxied.builder().clock(clock.clone()).build().expect("a lock"));
        warm_up(&locks).await;
        let acquire = async {
            match cause {
                "a cut link" => proxied.proxies[2].cut(),
                _ => nodes[2].ask(&["SET", NAME, "a failed attempt", "EX", "600"]),
            }
            let guard = locks.lock(NAME).auto_extend(false).try_acquire().await.expect("two nodes grant");
            // The inspection follows the grant on each connection, so the grants have been executed when it
            // returns.
            locks.inspect(NAME).await.expect("a name");
            assert_eq!(nodes_holding(nodes, &guard), 2, "{cause}");
            proxied.proxies[2].pass();
            nodes[2].ask::<()>(&["DEL", NAME]);
            guard
        };
        let guard = clock.paused(acquire).await;
        clock.skip(ms(1_000));
        eventually(SHORT_DEADLINE, || nodes_holding(nodes, &guard) == 3).await;
        assert_eq!(proxied.proxies.iter().map(count_extensions).sum::<usize>(), 0, "{cause}");
        nodes[0].kill();
        guard.extend(TTL).await.expect("the restored key counts");
    }
}

#[live]
async fn a_node_refuses_a_restoration_after_the_lease_has_ended() {
    for meanwhile in ["nothing", "release", "break"] {
        let nodes = Cluster::start(3);
        let proxies = Proxy::before_each(&nodes);
        let client =
            |urls: Vec<String>| builder(urls).ttl(TTL).node_timeout(DEADLINE).build().expect("a lock");
        let (holder, operator) = (client(proxies.iter().map(Proxy::url).collect()), client(nodes.urls()));
        warm_up(&holder).await;
        let lease = holder.lock(NAME).acquire_portable().await.expect("free");
        eventually(DEADLINE, || (0..3).all(|node| nodes[node].exists(NAME))).await;
        // The first extension loads its script.
        lease.extend(TTL).await.expect("held");
        assert!(holder.drain(DEADLINE).await);
        nodes[2].ask::<()>(&["DEL", NAME]);

        // The third node replies to the extension, and the proxy holds the request that restores its key.
        proxies[2].hold_replies();
        let executed = nodes[2].calls("get");
        lease.extend(TTL).await.expect("two nodes extend");
        eventually(DEADLINE, || nodes[2].calls("get") > executed).await;
        proxies[2].forget();
        proxies[2].set(Flow::Hold, Flow::Pass);
        eventually(DEADLINE, || count_grants(&proxies[2]) > 0).await;

        match meanwhile {
            "release" => {
                drop(operator.resume(NAME, TTL, None, |_| true).await.expect("held").release().await)
            }
            "break" => drop(operator.admin().break_lock(NAME, "stuck").await.expect("a name")),
            _ => {}
        }
        // A break acquires the lock once. Its key would block the restoration without a tombstone.
        assert!(operator.drain(DEADLINE).await);
        proxies[2].pass();
        wait_for_all_nodes(&holder).await;
        assert_eq!(
            nodes[2].get(NAME) == Some(lease.owner().to_string()),
            meanwhile == "nothing",
            "{meanwhile}"
        );
    }
}

#[live]
async fn an_automatic_holder_restores_its_key_as_soon_as_a_node_is_back() {
    let proxied = ProxiedNodes::start(3);
    let locks = proxied.builder().ttl(TTL).build().expect("a lock");
    warm_up(&locks).await;
    let guard = locks.lock(NAME).auto_extend(true).acquire().await.expect("free");
    // After its first extension, a holder no longer restores keys on a timer.
    guard.extend(TTL).await.expect("held");
    eventually(SHORT_DEADLINE, || nodes_holding(&proxied.nodes, &guard) == 3).await;
    proxied.proxies[2].cut();
    proxied.nodes[2].ask::<()>(&["DEL", NAME]);
    proxied.proxies[2].pass();
    eventually(SHORT_DEADLINE, || nodes_holding(&proxied.nodes, &guard) == 3).await;
}

#[live]
async fn a_release_under_another_name_leaves_the_lease_alone() {
    let nodes = Cluster::start(3);
    let locks = builder(nodes.urls()).ttl(TTL).build().expect("a lock");
    let guard = locks.try_acquire(NAME).await.expect("free");
    let report = locks.release_owner("another", guard.owner()).await.expect("a name");
    assert_eq!(report.count(|answer| *answer == NodeAnswer::NotMine), 3, "{report}");
    guard.extend(TTL).await.expect("no node has a tombstone");
}

#[live]
async fn an_extension_that_meets_a_tombstone_is_lost_and_a_break_on_a_minority_fails() {
    let proxied = ProxiedNodes::start(3);
    let (holder, operator) = (builder(proxied.nodes.urls()).ttl(TTL), proxied.builder());
    let (holder, operator) = (holder.build().expect("a lock"), operator.build().expect("a lock"));
    warm_up(&holder).await;
    let owner = holder.lock(NAME).acquire_portable().await.expect("free").owner();
    eventually(DEADLINE, || (0..3).all(|node| proxied.nodes[node].exists(NAME))).await;
    proxied.proxies[..2].iter().for_each(Proxy::cut);
    let broken = operator.admin().break_lock(NAME, "stuck").await.expect("a name");
    assert_matches!(broken.next, Some(AcquireError::NoQuorum { .. }), "{broken:?}");

    // A round that has won before the tombstone's reply removes no key, so this one must need that reply.
    proxied.nodes[0].kill();
    let report = holder.extend_owner(NAME, owner, TTL).await.expect("a name");
    assert!(report.count(|answer| *answer == NodeAnswer::Extended) < 2, "{report}");
    eventually(DEADLINE, || !proxied.nodes[1].exists(NAME)).await;
}
