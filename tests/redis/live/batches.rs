//! Simultaneous requests are sent as one script call, and each keeps its own outcome.

use futures_util::future::join_all;
use redfence::lock::ReleaseOutcome;
use redfence::lock::error::AcquireError;
use redfence::{DistributedLock, LockGuard};

use crate::live::acl::{ADDED_IN_0_3_0, RIGHTS_0_2_0};
use crate::live::setup::{LONG_TTL, NAME, bootstrap, builder, diskless, locks, wait_for_all_nodes, warm_up};
use crate::live::support::{Cluster, Options, RedisServer, SHORT_DEADLINE, live};

fn names(count: usize) -> Vec<String> {
    (0..count).map(|index| format!("job/{index}")).collect()
}

async fn acquire_all(locks: &DistributedLock, names: &[String]) -> Vec<Result<LockGuard, AcquireError>> {
    let mut tasks = Vec::new();
    for name in names {
        tasks.push(tokio::spawn(locks.lock(name).try_acquire()));
    }
    join_all(tasks).await.into_iter().map(|ended| ended.expect("no panic")).collect()
}

/// Extends all guards at once, checks their keys, and releases them at once. Returns their tokens.
async fn extend_and_release_all(
    locks: &DistributedLock,
    nodes: &Cluster,
    guards: Vec<LockGuard>,
) -> Vec<u64> {
    for extended in join_all(guards.iter().map(|guard| guard.extend(LONG_TTL * 2))).await {
        assert!(extended.expect("still held") > LONG_TTL);
    }
    wait_for_all_nodes(locks).await;
    for (guard, node) in guards.iter().flat_map(|guard| nodes.iter().map(move |node| (guard, node))) {
        assert_eq!(node.get(guard.resource()), Some(guard.owner().to_string()));
    }
    let tokens = guards.iter().map(|guard| guard.token().expect("fenced").get()).collect();
    let names: Vec<_> = guards.iter().map(|guard| guard.resource().to_owned()).collect();
    for released in join_all(guards.into_iter().map(LockGuard::release)).await {
        assert_eq!(released.outcome, ReleaseOutcome::Released);
    }
    assert!(locks.drain(SHORT_DEADLINE).await);
    assert!(nodes.iter().all(|node| !names.iter().any(|name| node.exists(name))));
    tokens
}

#[live]
async fn sixty_four_locks_share_a_few_script_calls() {
    let (nodes, names) = (diskless(3), names(64));
    bootstrap(&nodes).await;
    let (locks, mut earlier) = (locks(&nodes), vec![0; names.len()]);
    warm_up(&locks).await;
    let calls = |node: &RedisServer| node.calls("evalsha");
    // The first round loads the scripts, and the last finds them flushed.
    for (is_loaded, flushes) in [(false, false), (true, true), (false, false)] {
        let before = calls(&nodes[0]);
        let guards =
            acquire_all(&locks, &names).await.into_iter().map(|guard| guard.expect("free")).collect();
        let tokens = extend_and_release_all(&locks, &nodes, guards).await;
        assert!(tokens.iter().zip(&earlier).all(|(token, earlier)| token > earlier), "{tokens:?}");
        earlier = tokens;
        // Sent singly, they take 192 calls. A slow node can split a flush.
        let call_count = calls(&nodes[0]) - before;
        assert!(!is_loaded || (6..=16).contains(&call_count), "{call_count} calls");
        if flushes {
            nodes.iter().for_each(|node| node.ask::<()>(&["SCRIPT", "FLUSH"]));
        }
    }
}

#[live]
async fn a_bad_key_does_not_fail_its_neighbours() {
    let rights = RIGHTS_0_2_0.replace("~*", &format!("~job/* ~warm-up ~{NAME} ~redfence:*"));
    let user = format!("app on >secret {rights} {ADDED_IN_0_3_0}");
    let nodes = Cluster::with(3, &Options::new().append_only(false).user(&user));
    bootstrap(&nodes).await;
    let locks = builder(nodes.iter().map(|node| node.url_as("app", "secret"))).build().expect("a lock");
    warm_up(&locks).await;
    for node in nodes.iter() {
        node.ask::<()>(&["RPUSH", "job/1", "a list"]);
        node.ask::<()>(&["SET", "job/2", "no TTL"]);
        node.ask::<()>(&["SET", "job/3", "another client", "PX", "600000"]);
    }
    // A key that the ACL denies makes the node refuse the whole call.
    for names in [names(6), [names(6), vec!["denied".to_owned()]].concat()] {
        let (mut guards, mut errors) = (Vec::new(), Vec::new());
        for acquired in acquire_all(&locks, &names).await {
            match acquired {
                Ok(guard) => guards.push(guard),
                Err(AcquireError::NotALock { resource, .. }) => errors.push(format!("{resource}: no lock")),
                Err(AcquireError::Contended { resource, .. }) => errors.push(format!("{resource}: held")),
                Err(AcquireError::Unusable { resource, .. }) => errors.push(format!("{resource}: unusable")),
                Err(error) => panic!("{error}"),
            }
        }
        let expected = ["job/1: no lock", "job/2: no lock", "job/3: held", "denied: unusable"];
        assert_eq!(errors, expected[..names.len() - 3]);
        assert_eq!(extend_and_release_all(&locks, &nodes, guards).await.len(), 3);
    }
    assert_eq!(nodes[0].get("job/2").as_deref(), Some("no TTL"));
}

#[live]
async fn a_batch_that_stops_halfway_grants_nothing_and_names_the_cause() {
    let user = format!("app on >secret {RIGHTS_0_2_0} {ADDED_IN_0_3_0}");
    let nodes = Cluster::with(3, &Options::new().append_only(false).user(&user));
    bootstrap(&nodes).await;
    let locks = builder(nodes.iter().map(|node| node.url_as("app", "secret"))).build().expect("a lock");
    let guards = acquire_all(&locks, &names(4)).await.into_iter().map(|guard| guard.expect("free"));
    extend_and_release_all(&locks, &nodes, guards.collect()).await;
    // The script sets the keys, and then fails to raise their counters.
    nodes.iter().for_each(|node| node.ask::<()>(&["ACL", "SETUSER", "app", "-hset"]));
    for acquired in acquire_all(&locks, &names(4)).await {
        let error = acquired.expect_err("no number was raised");
        assert!(!format!("{error:?}").contains("SameServer"), "{error}");
    }
    assert!(locks.drain(SHORT_DEADLINE).await);
    assert!(nodes.iter().all(|node| !names(4).iter().any(|name| node.exists(name))));
}

#[live]
async fn the_acls_of_earlier_releases_allow_many_locks_at_once() {
    for rights in [RIGHTS_0_2_0.to_owned(), format!("{RIGHTS_0_2_0} {ADDED_IN_0_3_0}")] {
        let nodes =
            Cluster::with(3, &Options::new().append_only(false).user(&format!("app on >secret {rights}")));
        bootstrap(&nodes).await;
        let locks = builder(nodes.iter().map(|node| node.url_as("app", "secret"))).build().expect("a lock");
        let guards = acquire_all(&locks, &names(40)).await.into_iter().map(|guard| guard.expect("free"));
        assert_eq!(extend_and_release_all(&locks, &nodes, guards.collect()).await.len(), 40);
    }
}
