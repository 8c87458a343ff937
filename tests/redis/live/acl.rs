//! The rights of the Redis user in `docs/backends.md` are sufficient, and each of them is needed.

use std::assert_matches;
use std::collections::BTreeSet;

use redfence::LockBuilder;
use redfence::lock::error::AcquireError;
use redfence::lock::{Overview, ReleaseOutcome};
use redfence_proto::node::lua::QUARANTINE;

use crate::live::setup::{
    LONG_TTL, NAME, builder, hold_everywhere, ms, print_measurement, subscribers, wait_for_all_nodes, warm_up,
};
use crate::live::support::{Cluster, Options, RedisServer, Restart, SHORT_DEADLINE, eventually, live};
use crate::live::tokens::assert_token_rises;

/// The rights that release 0.2.0 documented. Redis 6 accepts a channel pattern only after `resetchannels`.
pub(super) const RIGHTS_0_2_0: &str = "~* resetchannels &redfence:* -@all +hello +info +eval +evalsha +get +set +del \
    +pttl +pexpire +type +hmget +hset +hdel +publish +subscribe +unsubscribe +scan +strlen";

/// The rights that release 0.3.0 added to them.
pub(super) const ADDED_IN_0_3_0: &str = "+time +zadd +zrem +zrange +zrank";

/// The rights in the manual's `ACL SETUSER` line.
fn documented_rights() -> String {
    let page = include_str!("../../../docs/backends.md");
    let line = page.lines().find_map(|line| line.strip_prefix("ACL SETUSER locks on >PASSWORD "));
    line.expect("the line is there").to_owned()
}

/// Uses every feature of the lock that sends commands.
async fn use_every_feature(nodes: &Cluster, client: LockBuilder) {
    let locks = &client.clone().build().expect("a lock");
    warm_up(locks).await;
    let guard = locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    // Use a longer TTL, because a node skips `PEXPIRE` if the remaining TTL is larger.
    guard.extend(LONG_TTL * 2).await.expect("still held");
    assert_matches!(locks.try_acquire(NAME).await, Err(AcquireError::Contended { .. }));
    let waiter = locks.clone();
    let waiting = tokio::spawn(async move { waiter.acquire_timeout(NAME, SHORT_DEADLINE).await.map(drop) });
    // The first waiter soon listens for the releases of older clients, too.
    eventually(SHORT_DEADLINE, || subscribers(nodes) == 3).await;
    assert_eq!(Overview::of(&locks.inspect(NAME).await.expect("a name"), locks.quorum()).waiters.len(), 1);
    assert_eq!(locks.list().await.locks.len(), 1);
    guard.release().await;
    waiting.await.expect("no panic").expect("woken");
    assert_eq!(locks.inspect(NAME).await.expect("a name").count(Result::is_ok), 3);
    let portable = locks.lock("portable").acquire_portable().await.expect("free");
    portable.extend(LONG_TTL * 2).await.expect("still held");
    portable.verify().await.expect("still held");
    assert_eq!(portable.release().await.outcome, ReleaseOutcome::Released);
    let stuck = locks.try_acquire("stuck").await.expect("free");
    assert!(locks.admin().break_lock("stuck", "a test").await.expect("a name").token.is_some());
    drop(stuck);
    // A key of another type.
    nodes.iter().for_each(|node| {
        node.ask::<i64>(&["HSET", "data", "a", "b"]);
    });
    assert_matches!(locks.try_acquire("data").await, Err(AcquireError::NotALock { .. }));
    assert!(locks.drain(SHORT_DEADLINE).await);
    // A node that has restarted joins again, while a lock is held.
    let joiner = client.build().expect("a lock");
    let _held = hold_everywhere(&joiner, nodes, "other").await;
    nodes[2].restart(Restart::KeepData);
    create_user(&nodes[2]);
    wait_for_all_nodes(&joiner).await;
    let joined = joiner.admin().join(|_| {}).await.expect("Redis nodes");
    assert!(nodes[2].votes(), "{joined:?}");
    // The next wait for the same lock cancels the earlier subscription.
    let guard = locks.try_acquire(NAME).await.expect("free");
    assert!(locks.lock(NAME).max_attempts(2).backoff(ms(1), ms(1)).acquire().await.is_err());
    eventually(SHORT_DEADLINE, || subscribers(nodes) == 0).await;
    drop(guard);
    assert!(locks.drain(SHORT_DEADLINE).await);
}

fn create_user(node: &RedisServer) {
    let rights = documented_rights();
    let command: Vec<_> =
        ["ACL", "SETUSER", "locks", "on", ">PASSWORD"].into_iter().chain(rights.split(' ')).collect();
    node.ask::<String>(&command);
    node.ask::<String>(&["ACL", "LOG", "RESET"]);
    node.ask::<String>(&["CONFIG", "RESETSTAT"]);
}

#[live]
async fn the_documented_user_may_do_what_the_lock_needs_and_nothing_else() {
    let released: Vec<_> = RIGHTS_0_2_0.split(' ').chain(ADDED_IN_0_3_0.split(' ')).collect();
    for right in documented_rights().split(' ') {
        assert!(released.contains(&right), "the user of release 0.3.0 lacks {right}");
    }
    let nodes = Cluster::start(3);
    nodes.iter().for_each(create_user);
    let urls: Vec<_> = nodes.iter().map(|node| node.url_as("locks", "PASSWORD")).collect();
    use_every_feature(&nodes, builder(urls).label("a user")).await;

    // Collect the commands that the nodes have executed.
    let mut executed = BTreeSet::new();
    for node in nodes.iter() {
        // The client library sends CLIENT SETINFO, and continues if that is denied. Redis 6 logs no
        // subcommand.
        let is_setinfo = |entry: &str| entry.contains("client|setinfo") || entry.contains("\"client\"");
        let refused: Vec<redis::Value> = node.ask(&["ACL", "LOG"]);
        let denied: Vec<_> = refused.iter().filter(|entry| !is_setinfo(&format!("{entry:?}"))).collect();
        assert!(denied.is_empty(), "{denied:?}");
        let stats: String = node.ask(&["INFO", "commandstats"]);
        let name = |line: &str| Some(line.strip_prefix("cmdstat_")?.split(':').next()?.to_owned());
        executed.extend(stats.lines().filter_map(name));
    }
    let rights = documented_rights();
    let granted: BTreeSet<_> =
        rights.split(' ').filter_map(|right| right.strip_prefix('+')).map(str::to_owned).collect();
    let unused: Vec<_> = granted.difference(&executed).collect();
    print_measurement("user", "rights that were not used", &unused);
    assert!(unused.is_empty(), "{unused:?} of {executed:?}");
}

/// Without sorted sets there is no index, so a node that rejoins waits out the leases that it cannot copy.
#[live]
async fn the_user_of_release_0_2_0_locks_and_is_safe_through_a_restart() {
    let nodes = Cluster::with(3, &Options::new().user(&format!("app on >secret {RIGHTS_0_2_0}")));
    let client = builder(nodes.iter().map(|node| node.url_as("app", "secret")));
    let [holder, rival] = [(); 2].map(|()| client.clone().build().expect("a lock"));
    let mut last_token = 0;
    assert_token_rises(&holder, &mut last_token).await;
    let guard = hold_everywhere(&holder, &nodes, "held").await;
    guard.extend(LONG_TTL * 2).await.expect("still held");
    wait_for_all_nodes(&holder).await;

    // Two nodes are without the key, and would grant it again.
    nodes[2].ask::<()>(&["DEL", "held"]);
    nodes[0].restart(Restart::Empty);
    for _ in 0..2 {
        rival.try_acquire("held").await.expect_err("two holders");
        rival.admin().finish_rejoin().await;
    }
    assert!(nodes[0].votes() && nodes[0].pttl(QUARANTINE) > 60_000, "it outlasts the extended lease");
    rival.try_acquire("held").await.expect_err("two holders");
    assert_token_rises(&rival, &mut last_token).await;

    guard.release().await;
    assert!(holder.drain(SHORT_DEADLINE).await && rival.drain(SHORT_DEADLINE).await);
    // The quarantine has run out, and now a quorum needs this node.
    nodes[0].ask::<()>(&["DEL", QUARANTINE]);
    nodes[1].kill();
    assert_token_rises(&rival, &mut last_token).await;
}
