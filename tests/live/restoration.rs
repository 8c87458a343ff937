//! A key that one node lacks is set again, but never for a lease that has ended.

use std::time::Duration;

use redfence::AcquireError;
use redfence::lock::report::NodeAnswer;

use crate::live::checker::{acquires, extends, signed};
use crate::live::clock::TestClock;
use crate::live::setup::{NAME, Proxied, SOON, builder, ms, reach_all, warm};
use crate::live::support::{Cluster, Flow, Live, Proxy, eventually, live_tests};

const LIMIT: Duration = Duration::from_secs(60);
const TTL: Duration = Duration::from_secs(600);

pub(crate) fn tests() -> Vec<Live> {
    live_tests![current_thread:
        a_new_holder_restores_a_missing_key_without_an_extension,
        a_node_refuses_a_restoration_after_the_lease_has_ended,
        an_automatic_holder_restores_its_key_as_soon_as_a_node_is_back,
        a_release_under_another_name_leaves_the_lease_alone,
        an_extension_that_meets_a_tombstone_is_lost_and_a_break_on_a_minority_fails,
    ]
}

async fn a_new_holder_restores_a_missing_key_without_an_extension() {
    for cause in ["a rival's key", "a cut link"] {
        let (site, clock) = (Proxied::start(3), TestClock::start());
        let (nodes, locks) = (&site.nodes, site.builder().clock(clock.clone()).build().expect("a lock"));
        warm(&locks).await;
        let acquire = async {
            match cause {
                "a cut link" => site.proxies[2].cut(),
                _ => nodes[2].ask(&["SET", NAME, "a failed attempt", "EX", "600"]),
            }
            let guard = locks.try_acquire(NAME).await.expect("two nodes grant");
            // It follows the grant on the same connection.
            locks.inspect(NAME).await.expect("a name");
            assert_eq!(signed(nodes, &guard), 2, "{cause}");
            site.proxies[2].pass();
            nodes[2].ask::<()>(&["DEL", NAME]);
            guard
        };
        let guard = clock.paused(acquire).await;
        clock.skip(ms(1_000));
        eventually(SOON, || signed(nodes, &guard) == 3).await;
        assert_eq!(site.proxies.iter().map(extends).sum::<usize>(), 0, "{cause}");
        nodes[0].kill();
        guard.extend(TTL).await.expect("the restored key counts");
    }
}

async fn a_node_refuses_a_restoration_after_the_lease_has_ended() {
    for meanwhile in ["nothing", "release", "break"] {
        let nodes = Cluster::start(3);
        let proxies = Proxy::before_each(&nodes);
        let client = |urls: Vec<String>| builder(urls).ttl(TTL).node_timeout(LIMIT).build().expect("a lock");
        let (ours, theirs) = (client(proxies.iter().map(Proxy::url).collect()), client(nodes.urls()));
        warm(&ours).await;
        let lease = ours.lock(NAME).acquire_portable().await.expect("free");
        eventually(LIMIT, || (0..3).all(|node| nodes[node].exists(NAME))).await;
        // The first extension loads its script.
        lease.extend(TTL).await.expect("held");
        assert!(ours.drain(LIMIT).await);
        nodes[2].ask::<()>(&["DEL", NAME]);

        // The third node answers the extension, and its restoration stays in the proxy.
        proxies[2].hold_replies();
        let executed = nodes[2].calls("get");
        lease.extend(TTL).await.expect("two nodes extend");
        eventually(LIMIT, || nodes[2].calls("get") > executed).await;
        proxies[2].forget();
        proxies[2].set(Flow::Hold, Flow::Pass);
        eventually(LIMIT, || acquires(&proxies[2]) > 0).await;

        match meanwhile {
            "release" => drop(theirs.resume(NAME, TTL, None, |_| true).await.expect("held").release().await),
            "break" => drop(theirs.break_lock(NAME, "stuck").await.expect("a name")),
            _ => {}
        }
        // A break acquires the lock once. Its key would block the restoration without a tombstone.
        assert!(theirs.drain(LIMIT).await);
        proxies[2].pass();
        reach_all(&ours).await;
        assert_eq!(
            nodes[2].get(NAME) == Some(lease.owner().to_string()),
            meanwhile == "nothing",
            "{meanwhile}"
        );
    }
}

async fn an_automatic_holder_restores_its_key_as_soon_as_a_node_is_back() {
    let site = Proxied::start(3);
    let locks = site.builder().ttl(TTL).build().expect("a lock");
    warm(&locks).await;
    let guard = locks.lock(NAME).auto_extend(true).acquire().await.expect("free");
    // From its first extension on, a holder sets no timer for a repair.
    guard.extend(TTL).await.expect("held");
    eventually(SOON, || signed(&site.nodes, &guard) == 3).await;
    site.proxies[2].cut();
    site.nodes[2].ask::<()>(&["DEL", NAME]);
    site.proxies[2].pass();
    eventually(SOON, || signed(&site.nodes, &guard) == 3).await;
}

async fn a_release_under_another_name_leaves_the_lease_alone() {
    let nodes = Cluster::start(3);
    let locks = builder(nodes.urls()).ttl(TTL).build().expect("a lock");
    let guard = locks.try_acquire(NAME).await.expect("free");
    let report = locks.release_owner("another", guard.owner()).await.expect("a name");
    assert_eq!(report.count(|answer| *answer == NodeAnswer::NotMine), 3, "{report}");
    guard.extend(TTL).await.expect("no node has a tombstone");
}

async fn an_extension_that_meets_a_tombstone_is_lost_and_a_break_on_a_minority_fails() {
    let site = Proxied::start(3);
    let (ours, theirs) = (builder(site.nodes.urls()).ttl(TTL), site.builder());
    let (ours, theirs) = (ours.build().expect("a lock"), theirs.build().expect("a lock"));
    warm(&ours).await;
    let owner = ours.lock(NAME).acquire_portable().await.expect("free").owner();
    eventually(LIMIT, || (0..3).all(|node| site.nodes[node].exists(NAME))).await;
    site.proxies[..2].iter().for_each(Proxy::cut);
    let broken = theirs.break_lock(NAME, "stuck").await.expect("a name");
    assert!(matches!(broken.next, Some(AcquireError::NoQuorum { .. })), "{broken:?}");

    let report = ours.extend_owner(NAME, owner, TTL).await.expect("a name");
    assert!(report.count(|answer| *answer == NodeAnswer::Extended) < 2, "{report}");
    eventually(LIMIT, || (0..3).all(|node| !site.nodes[node].exists(NAME))).await;
}
