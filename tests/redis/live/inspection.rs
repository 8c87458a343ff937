//! Inspecting, listing and breaking locks. Rules R9 and R14 of `proto/safety.md`.

use std::time::SystemTime;

use redfence::DistributedLock;
use redfence::lock::error::ExtendError;
use redfence::lock::{Inspection, Label, LockState, LostReason, Mode, Overview};
use redfence_proto::node::lua::{INDEX, UNLISTED};

use crate::live::checker::nodes_holding;
use crate::live::setup::{
    LONG_TTL, NAME, ProxiedNodes, builder, diskless, hold_everywhere, locks, ms, print_measurement, timed,
    warm_up,
};
use crate::live::support::{Cluster, SHORT_DEADLINE, eventually, eventually_async, live};

/// Waits until the holder's label is visible.
async fn wait_for_label(locks: &DistributedLock, text: &str) {
    eventually_async(SHORT_DEADLINE, async || match overview(locks).await.label {
        Some(label) if label.text == text => Ok(()),
        other => Err(other),
    })
    .await;
}

async fn overview(locks: &DistributedLock) -> Overview {
    Overview::of(&locks.inspect(NAME).await.expect("a name"), locks.quorum())
}

/// Reads a label from every node, including the slowest.
async fn labels(locks: &DistributedLock, read: fn(Inspection) -> Option<Label>) -> Vec<Option<String>> {
    let inspection = locks.inspect(NAME).await.expect("a name");
    inspection
        .into_iter()
        .map(|node| read(node.answer.expect("it answers")).map(|label| label.text))
        .collect()
}

#[live]
async fn a_holders_label_is_visible_while_it_holds_the_lock() {
    let nodes = Cluster::start(3);
    let holder =
        builder(nodes.urls()).extend_interval(ms(100)).label("import on db-7\n").build().expect("a lock");
    warm_up(&holder).await;
    let before = SystemTime::now();
    let request = holder.lock(NAME).auto_extend(true);
    let guard = request.timeout(SHORT_DEADLINE).acquire().await.expect("free");
    let other = locks(&nodes);
    wait_for_label(&other, "import on db-7").await;
    let labelled_at = SystemTime::now();
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
    // Extensions renew the label for as long as the lease.
    let key = format!("redfence:label:{}", guard.owner());
    for _ in 0..2 {
        nodes.each(|node| node.ask::<()>(&["PEXPIRE", &key, "10000"]));
        eventually(SHORT_DEADLINE, || nodes.iter().all(|node| node.pttl(&key) > 50_000)).await;
    }
    assert_eq!(
        labels(&other, |inspection| inspection.label).await,
        vec![Some("import on db-7".to_owned()); 3]
    );
    let inspection = overview(&other).await;
    let since = inspection.label.expect("a label").since;
    assert_eq!(inspection.state, LockState::Held);
    // `since` is the time of the acquisition, not of the last extension. It is stored in milliseconds.
    assert!(since + ms(1) >= before && since <= labelled_at, "{since:?}, began {before:?}");
    guard.release().await;
    assert!(holder.drain(SHORT_DEADLINE).await);
    assert_eq!(overview(&other).await.label, None);

    let guard = holder.lock(NAME).label("another").timeout(SHORT_DEADLINE).acquire().await.expect("free");
    wait_for_label(&other, "another").await;
    drop(guard);
}

#[live]
async fn the_label_of_a_kept_lock_outlives_its_client() {
    let nodes = Cluster::start(3);
    let holder = builder(nodes.urls()).label("a script").build().expect("a lock");
    warm_up(&holder).await;
    let guard = holder.lock(NAME).ttl(ms(20_000)).timeout(SHORT_DEADLINE).acquire().await.expect("free");
    let owner = guard.keep().owner();
    assert!(holder.drain(SHORT_DEADLINE).await);
    drop(holder);
    let other = locks(&nodes);
    assert_eq!(overview(&other).await.label.map(|label| label.text).as_deref(), Some("a script"));
    other.extend_owner(NAME, owner, LONG_TTL).await.expect("a TTL");
    let key = format!("redfence:label:{owner}");
    eventually(SHORT_DEADLINE, || nodes.iter().all(|node| node.pttl(&key) > 40_000)).await;
    assert_eq!(overview(&other).await.label.map(|label| label.text).as_deref(), Some("a script"));
}

#[live]
async fn all_locks_are_listed_among_other_data() {
    const OTHER_KEYS: usize = 200_000;
    let nodes = diskless(3);
    let prefixed =
        builder(nodes.urls()).ttl(LONG_TTL * 10).prefix("jobs*:").label("me").build().expect("a lock");
    let other_prefix = builder(nodes.urls()).ttl(LONG_TTL * 10).prefix("jobsx:").build().expect("a lock");
    warm_up(&prefixed).await;
    let mut guards = Vec::new();
    for name in ["a", "b/ä", "c"] {
        guards.push(prefixed.acquire_timeout(name, SHORT_DEADLINE).await.expect("free"));
    }
    guards.push(other_prefix.acquire_timeout("d", SHORT_DEADLINE).await.expect("free"));
    eventually(SHORT_DEADLINE, || nodes.iter().all(|node| node.keys("jobs*").len() == 4)).await;
    let fill = format!(
        "for i = 1, {OTHER_KEYS} do redis.call('SET', 'cache:' .. i, 'something else') end \
         redis.call('HSET', 'jobs*:hash', 'a', 'b') \
         redis.call('SET', 'jobs*:text', 'of the length of an owner value.') return 0"
    );
    nodes.iter().for_each(|node| {
        node.ask::<i64>(&["EVAL", &fill, "0"]);
    });
    let listing = prefixed.list().await;
    assert!(listing.failed.is_empty(), "{}", listing.failed.len());
    assert_eq!(listing.locks.keys().collect::<Vec<_>>(), ["a", "b/ä", "c"]);
    for lock in listing.locks.values() {
        assert_eq!((lock.state, lock.held_on), (LockState::Held, 3));
        assert!(lock.remaining.is_some_and(|remaining| remaining > LONG_TTL * 5), "{lock:?}");
    }
    // Without a prefix, the listing covers all keys. Measure how long each step blocks a node.
    let unprefixed = locks(&nodes);
    nodes.iter().for_each(|node| {
        node.ask::<String>(&["CONFIG", "RESETSTAT"]);
    });
    let indexed = prefixed.list_indexed().await;
    assert_eq!(indexed.locks.keys().collect::<Vec<_>>(), ["a", "b/ä", "c"]);
    assert!(indexed.may_omit_classic && !listing.may_omit_classic);
    let stats: String = nodes[0].ask(&["INFO", "commandstats"]);
    assert!(stats.contains("cmdstat_scan:calls=8,"), "a short scan follows the index: {stats}");
    let (listing, elapsed) = timed(unprefixed.list()).await;
    assert_eq!(listing.locks.len(), 4, "{:?}", listing.locks.keys());
    let stats: String = nodes[0].ask(&["INFO", "commandstats"]);
    let per_call = |name: &str| {
        let line = stats.lines().find(|line| line.starts_with(&format!("cmdstat_{name}:")))?;
        line.split("usec_per_call=").nth(1)?.split(',').next()?.parse::<f64>().ok()
    };
    print_measurement("list", "200 000 other keys on each of 3 nodes, all", elapsed);
    print_measurement("list", "us of a node for a step (scan, look)", (per_call("scan"), per_call("eval")));
}

#[live(multi_thread)]
async fn a_listing_scans_the_keys_if_the_index_may_lack_a_lease() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    let _guard = hold_everywhere(&locks, &nodes, NAME).await;
    for node in nodes.iter() {
        node.ask::<i64>(&["DEL", INDEX]);
        node.ask::<()>(&["EVAL", FILL_CACHE, "0"]);
    }
    assert!(locks.list_indexed().await.may_omit_classic);
    for node in nodes.iter() {
        node.ask::<String>(&["SET", UNLISTED, "1"]);
    }
    let listing = locks.list_indexed().await;
    assert_eq!(listing.locks.keys().collect::<Vec<_>>(), [NAME]);
    assert!(!listing.may_omit_classic);
}

/// More keys than the short scan of a listing reads.
const FILL_CACHE: &str = "for n = 1, 10000 do redis.call('SET', 'cache:' .. n, 'x') end";

#[live(multi_thread)]
async fn a_listing_has_the_locks_of_classic_mode_or_says_that_it_may_not() {
    let nodes = Cluster::start(3);
    let locks = locks(&nodes);
    let _guard = hold_everywhere(&locks, &nodes, NAME).await;
    let classic = builder(nodes.urls()).mode(Mode::Classic).build().expect("a lock");
    let _classic_guard = hold_everywhere(&classic, &nodes, "nightly").await;
    // One node that finishes its scan is too few to know all locks, but the others are asked about those that it finds.
    for (crowded, node) in nodes.iter().enumerate() {
        let listing = locks.list_indexed().await;
        assert_eq!((listing.locks["nightly"].held_on, listing.may_omit_classic), (3, crowded == 2));
        node.ask::<()>(&["EVAL", FILL_CACHE, "0"]);
    }
    for node in nodes.iter() {
        node.ask::<()>(&["ACL", "SETUSER", "default", "-scan"]);
    }
    let listing = locks.list_indexed().await;
    assert_eq!(listing.locks.keys().collect::<Vec<_>>(), [NAME]);
    assert!(listing.may_omit_classic && listing.failed.is_empty());
}

#[live(multi_thread)]
async fn a_broken_lock_is_free_and_its_old_holder_has_the_smaller_token() {
    let nodes = Cluster::start(3);
    let (stuck, operator) = (builder(nodes.urls()).label("stuck").build().expect("a lock"), locks(&nodes));
    let guard = hold_everywhere(&stuck, &nodes, NAME).await;
    wait_for_label(&operator, "stuck").await;
    let waiter = operator.clone();
    let broken = operator.admin().break_lock(NAME, "ops: it hangs\nsince noon").await.expect("a name");
    assert_eq!(broken.former.label.map(|label| label.text).as_deref(), Some("stuck"));
    assert!(broken.token > guard.token(), "{:?} after {:?}", broken.token, guard.token());
    let next = waiter.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free again");
    assert!(next.token() > broken.token);

    // The old holder learns of the break when it extends.
    let lost = guard.extend(LONG_TTL).await;
    assert!(lost.is_err(), "{lost:?}");
    assert_eq!(guard.lost_reason(), Some(LostReason::QuorumGone), "{lost:?}");
    let reasons = labels(&operator, |inspection| inspection.broken).await;
    assert_eq!(reasons, vec![Some("ops: it hangs since noon".to_owned()); 3]);
}

/// A holder restores its key on a node that lacks it. It must not do so on the first such reply, because the
/// key may be missing after a break or a release by owner value.
#[live(multi_thread)]
async fn a_broken_lock_is_not_restored_when_one_node_replies_first() {
    let proxied = ProxiedNodes::start(3);
    let (holder, operator) = (proxied.locks(), locks(&proxied.nodes));
    for by_owner in [false, true] {
        let guard = hold_everywhere(&holder, &proxied.nodes, NAME).await;
        proxied.proxies[1..].iter().for_each(|proxy| proxy.delay(ms(0), ms(50)));
        if by_owner {
            operator.release_owner(NAME, guard.owner()).await.expect("a name");
        } else {
            operator.admin().break_lock(NAME, "it hangs").await.expect("a name");
        }
        assert!(operator.drain(SHORT_DEADLINE).await);
        let extended = guard.extend(LONG_TTL).await;
        assert_eq!(extended, Err(ExtendError::Lost(LostReason::QuorumGone)));
        assert!(!proxied.nodes.exists_anywhere(NAME), "nobody holds it");
        proxied.proxies.iter().for_each(|proxy| proxy.delay(ms(0), ms(0)));
        guard.release().await;
    }
}

#[live(multi_thread)]
async fn a_lock_of_another_client_is_broken_too() {
    let nodes = Cluster::start(3);
    let operator = locks(&nodes);
    warm_up(&operator).await;
    nodes.iter().for_each(|node| {
        node.ask::<String>(&["SET", NAME, "another client's random value", "PX", "600000"]);
    });
    let broken = operator.admin().break_lock(NAME, "its host is gone").await.expect("a name");
    assert_eq!(broken.former.state, LockState::Held);
    assert!(broken.token.is_some(), "{:?}", broken.next);
    eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME)).await;
}

#[live(multi_thread)]
async fn breaking_a_free_lock_changes_nothing() {
    let nodes = Cluster::start(3);
    let operator = locks(&nodes);
    warm_up(&operator).await;
    let broken = operator.admin().break_lock(NAME, "a mistake").await.expect("a name");
    assert_eq!((broken.former.state, broken.token, broken.next), (LockState::Free, None, None));
    assert_eq!(labels(&operator, |inspection| inspection.broken).await, vec![None; 3]);
    // A key that is not a lock is left untouched.
    nodes.iter().for_each(|node| {
        node.ask::<i64>(&["HSET", NAME, "a", "b"]);
    });
    let broken = operator.admin().break_lock(NAME, "a mistake").await.expect("a name");
    assert_eq!(broken.former.state, LockState::NotALock);
    assert!(nodes.iter().all(|node| node.ask::<bool>(&["HEXISTS", NAME, "a"])));
}
