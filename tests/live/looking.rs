//! Looking at locks from outside: who holds them, all that are held, and breaking one by hand. Rules
//! R9 and R14 of `docs/safety.md`.

use std::time::SystemTime;

use redfence::DistributedLock;
use redfence::lock::error::ExtendError;
use redfence::lock::{Inspection, Label, LockState, LostReason, Overview};

use crate::live::checker::signed;
use crate::live::setup::{
    LONG, NAME, Proxied, SOON, builder, diskless, hold_everywhere, locks, measured, ms, timed, warm,
};
use crate::live::support::{Cluster, Live, Stopwatch, eventually, live_tests};

pub(crate) fn tests() -> Vec<Live> {
    live_tests![
        current_thread:
            a_holder_says_who_it_is_for_as_long_as_it_holds,
            a_label_outlives_its_holders_program_as_the_lock_does,
            all_locks_are_listed_among_other_data;
        multi_thread:
            a_broken_lock_is_free_and_its_old_holder_has_the_smaller_token,
            what_was_taken_away_stays_free_though_one_node_answers_first,
            a_lock_of_another_client_is_broken_too,
            breaking_what_nobody_holds_changes_nothing
    ]
}

/// Waits until the lock looks like this from outside.
async fn until(locks: &DistributedLock, is_so: impl Fn(&Overview) -> bool) -> Overview {
    let watch = Stopwatch::start();
    loop {
        let seen = look(locks).await;
        if is_so(&seen) {
            return seen;
        }
        assert!(watch.elapsed() < SOON, "still {seen:?}");
        tokio::time::sleep(ms(20)).await;
    }
}

fn is_labelled(text: &str) -> impl Fn(&Overview) -> bool {
    move |seen| seen.label.as_ref().is_some_and(|label| label.text == text)
}

async fn look(locks: &DistributedLock) -> Overview {
    Overview::of(&locks.inspect(NAME).await.expect("a name"), locks.quorum())
}

/// What every node has to say: the slowest is waited for.
async fn labels(locks: &DistributedLock, read: fn(Inspection) -> Option<Label>) -> Vec<Option<String>> {
    let seen = locks.inspect(NAME).await.expect("a name");
    seen.into_iter().map(|node| read(node.answer.expect("it answers")).map(|label| label.text)).collect()
}

async fn a_holder_says_who_it_is_for_as_long_as_it_holds() {
    let nodes = Cluster::start(3);
    let named =
        builder(nodes.urls()).extend_interval(ms(100)).label("import on db-7\n").build().expect("a lock");
    warm(&named).await;
    let before = SystemTime::now();
    let request = named.lock(NAME).auto_extend(true);
    let guard = request.timeout(SOON).acquire().await.expect("free");
    let other = locks(&nodes);
    until(&other, is_labelled("import on db-7")).await;
    let labelled = SystemTime::now();
    eventually(SOON, || signed(&nodes, &guard) == 3).await;
    // Extensions renew the label for as long as the lease.
    let key = format!("redfence:label:{}", guard.owner());
    for _ in 0..2 {
        nodes.each(|node| node.ask::<()>(&["PEXPIRE", &key, "10000"]));
        eventually(SOON, || nodes.iter().all(|node| node.pttl(&key) > 55_000)).await;
    }
    assert_eq!(labels(&other, |seen| seen.label).await, vec![Some("import on db-7".to_owned()); 3]);
    let seen = look(&other).await;
    let since = seen.label.expect("a label").since;
    assert_eq!(seen.state, LockState::Held);
    // Since it was acquired, and not since it was last extended. What is kept counts milliseconds.
    assert!(since + ms(1) >= before && since <= labelled, "{since:?}, began {before:?}");
    guard.release().await;
    assert!(named.drain(SOON).await);
    assert_eq!(look(&other).await.label, None);

    let guard = named.lock(NAME).label("another").timeout(SOON).acquire().await.expect("free");
    until(&other, is_labelled("another")).await;
    drop(guard);
}

async fn a_label_outlives_its_holders_program_as_the_lock_does() {
    let nodes = Cluster::start(3);
    let named = builder(nodes.urls()).label("a script").build().expect("a lock");
    warm(&named).await;
    let guard = named.lock(NAME).ttl(SOON).timeout(SOON).acquire().await.expect("free");
    let owner = guard.keep().owner();
    assert!(named.drain(SOON).await);
    drop(named);
    let other = locks(&nodes);
    assert_eq!(look(&other).await.label.map(|label| label.text).as_deref(), Some("a script"));
    other.extend_owner(NAME, owner, LONG).await.expect("a TTL");
    let key = format!("redfence:label:{owner}");
    eventually(SOON, || nodes.iter().all(|node| node.pttl(&key) > 40_000)).await;
    assert_eq!(look(&other).await.label.map(|label| label.text).as_deref(), Some("a script"));
}

async fn all_locks_are_listed_among_other_data() {
    const OTHERS: usize = 200_000;
    let nodes = diskless(3);
    let here = builder(nodes.urls()).ttl(LONG * 10).prefix("jobs*:").label("me").build().expect("a lock");
    let elsewhere = builder(nodes.urls()).ttl(LONG * 10).prefix("jobsx:").build().expect("a lock");
    warm(&here).await;
    let mut guards = Vec::new();
    for name in ["a", "b/ä", "c"] {
        guards.push(here.acquire_timeout(name, SOON).await.expect("free"));
    }
    guards.push(elsewhere.acquire_timeout("d", SOON).await.expect("free"));
    eventually(SOON, || nodes.iter().all(|node| node.keys("jobs*").len() == 4)).await;
    let fill = format!(
        "for i = 1, {OTHERS} do redis.call('SET', 'cache:' .. i, 'something else') end \
         redis.call('HSET', 'jobs*:hash', 'a', 'b') \
         redis.call('SET', 'jobs*:text', 'of the length of an owner value.') return 0"
    );
    nodes.iter().for_each(|node| {
        node.ask::<i64>(&["EVAL", &fill, "0"]);
    });
    let listing = here.list().await;
    assert!(listing.failed.is_empty(), "{}", listing.failed.len());
    assert_eq!(listing.locks.keys().collect::<Vec<_>>(), ["a", "b/ä", "c"]);
    for lock in listing.locks.values() {
        assert_eq!((lock.state, lock.held_on), (LockState::Held, 3));
        assert!(lock.remaining.is_some_and(|left| left > LONG * 5), "{lock:?}");
    }
    // Without a prefix, all keys are looked at, and nobody else waits for long.
    let all = locks(&nodes);
    nodes.iter().for_each(|node| {
        node.ask::<String>(&["CONFIG", "RESETSTAT"]);
    });
    let (listing, took) = timed(all.list()).await;
    assert_eq!(listing.locks.len(), 4, "{:?}", listing.locks.keys());
    let stats: String = nodes[0].ask(&["INFO", "commandstats"]);
    let per_call = |name: &str| {
        let line = stats.lines().find(|line| line.starts_with(&format!("cmdstat_{name}:")))?;
        line.split("usec_per_call=").nth(1)?.split(',').next()?.parse::<f64>().ok()
    };
    measured("list", "200 000 other keys on each of 3 nodes, all", took);
    measured("list", "us of a node for a step (scan, look)", (per_call("scan"), per_call("eval")));
}

async fn a_broken_lock_is_free_and_its_old_holder_has_the_smaller_token() {
    let nodes = Cluster::start(3);
    let (stuck, ops) = (builder(nodes.urls()).label("stuck").build().expect("a lock"), locks(&nodes));
    let guard = hold_everywhere(&stuck, &nodes, NAME).await;
    until(&ops, is_labelled("stuck")).await;
    let waiter = ops.clone();
    let broken = ops.break_lock(NAME, "ops: it hangs\nsince noon").await.expect("a name");
    assert_eq!(broken.former.label.map(|label| label.text).as_deref(), Some("stuck"));
    assert!(broken.token > guard.token(), "{:?} after {:?}", broken.token, guard.token());
    let next = waiter.acquire_timeout(NAME, SOON).await.expect("free again");
    assert!(next.token() > broken.token);

    // The old holder learns of it when it extends.
    let lost = guard.extend(LONG).await;
    assert!(lost.is_err(), "{lost:?}");
    assert_eq!(guard.lost_reason(), Some(LostReason::QuorumGone), "{lost:?}");
    let reasons = labels(&ops, |seen| seen.broken).await;
    assert_eq!(reasons, vec![Some("ops: it hangs since noon".to_owned()); 3]);
}

/// A holder sets its key again where a node has forgotten it. The first node that denies the key may
/// have done so because somebody took the lock away.
async fn what_was_taken_away_stays_free_though_one_node_answers_first() {
    let site = Proxied::start(3);
    let (holder, ops) = (site.locks(), locks(&site.nodes));
    for by_hand in [false, true] {
        let guard = hold_everywhere(&holder, &site.nodes, NAME).await;
        site.proxies[1..].iter().for_each(|proxy| proxy.delay(ms(0), ms(50)));
        if by_hand {
            ops.release_owner(NAME, guard.owner()).await.expect("a name");
        } else {
            ops.break_lock(NAME, "it hangs").await.expect("a name");
        }
        assert!(ops.drain(SOON).await);
        let extended = guard.extend(LONG).await;
        assert_eq!(extended, Err(ExtendError::Lost(LostReason::QuorumGone)));
        assert!(!site.nodes.exists_anywhere(NAME), "nobody holds it");
        site.proxies.iter().for_each(|proxy| proxy.delay(ms(0), ms(0)));
        guard.release().await;
    }
}

async fn a_lock_of_another_client_is_broken_too() {
    let nodes = Cluster::start(3);
    let ops = locks(&nodes);
    warm(&ops).await;
    nodes.iter().for_each(|node| {
        node.ask::<String>(&["SET", NAME, "another client's random value", "PX", "600000"]);
    });
    let broken = ops.break_lock(NAME, "its host is gone").await.expect("a name");
    assert_eq!(broken.former.state, LockState::Held);
    assert!(broken.token.is_some(), "{:?}", broken.next);
    eventually(SOON, || !nodes.exists_anywhere(NAME)).await;
}

async fn breaking_what_nobody_holds_changes_nothing() {
    let nodes = Cluster::start(3);
    let ops = locks(&nodes);
    warm(&ops).await;
    let broken = ops.break_lock(NAME, "a mistake").await.expect("a name");
    assert_eq!((broken.former.state, broken.token, broken.next), (LockState::Free, None, None));
    assert_eq!(labels(&ops, |seen| seen.broken).await, vec![None; 3]);
    // What is no lock is not touched.
    nodes.iter().for_each(|node| {
        node.ask::<i64>(&["HSET", NAME, "a", "b"]);
    });
    let broken = ops.break_lock(NAME, "a mistake").await.expect("a name");
    assert_eq!(broken.former.state, LockState::NotALock);
    assert!(nodes.iter().all(|node| node.ask::<bool>(&["HEXISTS", NAME, "a"])));
}
