//! Replacing a node while clients with the old list are still running (R22).

use redfence::lock::report::{NodeAnswer, NodeError};
use redfence::{DistributedLock, NodeId};

use crate::live::checker::nodes_holding;
use crate::live::joins::lock_until_node_votes;
use crate::live::nodes_restart::extend_with_retries;
use crate::live::setup::{
    LONG_TTL, NAME, bootstrap, builder, diskless, epoch, hold_everywhere, locks, wait_for_all_nodes,
};
use crate::live::support::{
    Cluster, Options, RedisServer, Restart, SHORT_DEADLINE, eventually, eventually_async, live,
};
use crate::live::tokens::assert_token_rises;

#[live]
async fn a_replaced_node_never_votes_again() {
    let servers = Cluster::start(4);
    let [a, b, c, d] = [0, 1, 2, 3].map(|index: usize| &servers[index]);
    let connect = |third: &str| builder([a.url(), b.url(), third.to_owned()]).build().expect("a lock");
    let (old, new, mut last_token) = (connect(&c.url()), connect(&d.url()), 0);
    assert_token_rises(&old, &mut last_token).await;
    let earlier = old.try_acquire("earlier").await.expect("free");
    lock_until_node_votes(&new, d, &mut last_token).await;
    assert_eq!(d.get("earlier"), Some(earlier.owner().to_string()));
    let joined = epoch(d);

    let assert_replaced = async |old: &DistributedLock| {
        // Retry, because a restart may have closed the client's connection.
        let is_replaced = |node: &Result<_, _>| matches!(node, Err(NodeError::Replaced));
        eventually_async(SHORT_DEADLINE, async || {
            old.inspect(NAME).await.expect("a name").count(is_replaced) > 0
        })
        .await;
        let report = old.admin().join(|_| {}).await.expect("Redis nodes").report;
        assert_eq!(report.answer(NodeId::new(2)), Some(&NodeAnswer::Failed(NodeError::Replaced)), "{report}");
        assert!(!c.votes());
        assert_eq!([a, b, d].map(epoch), [joined; 3]);
    };
    for _ in 0..2 {
        // The client with the old list keeps working on the two nodes that both lists share.
        assert_token_rises(&old, &mut last_token).await;
        extend_with_retries(&earlier, LONG_TTL).await;
        assert_replaced(&old).await;
        assert_token_rises(&new, &mut last_token).await;
        c.restart(Restart::KeepData);
        assert_replaced(&connect(&c.url())).await;
    }

    // A and D hold a lock. B and C would be a majority of the old list.
    assert!(new.drain(SHORT_DEADLINE).await);
    let guard = new.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
    wait_for_all_nodes(&new).await;
    b.ask::<()>(&["DEL", NAME]);
    a.kill();
    for old in [old, connect(&c.url())] {
        let second = old.try_acquire(NAME).await;
        assert!(second.is_err() && !c.votes(), "two holders: {guard:?} and {second:?}");
    }
}

#[live]
async fn the_originals_of_promoted_replicas_grant_nothing() {
    let options = Options::new().append_only(false).config("repl-diskless-sync-delay", "0");
    let (originals, copies) = (Cluster::with(3, &options), Cluster::with(3, &options));
    bootstrap(&originals).await;
    let (old, mut urls, mut last_token) = (locks(&originals), originals.urls(), 0);
    assert_token_rises(&old, &mut last_token).await;
    for (index, (original, copy)) in originals.iter().zip(copies.iter()).enumerate() {
        let address = original.addr();
        copy.ask::<()>(&["REPLICAOF", &address.ip().to_string(), &address.port().to_string()]);
        let is_synchronized =
            || copy.ask::<String>(&["INFO", "replication"]).contains("master_link_status:up");
        eventually(SHORT_DEADLINE, is_synchronized).await;
        copy.ask::<()>(&["REPLICAOF", "NO", "ONE"]);
        urls[index] = copy.url();
        let new = builder(urls.clone()).build().expect("a lock");
        new.admin().join(|_| {}).await.expect("Redis nodes");
        assert_token_rises(&new, &mut last_token).await;

        let guard = new.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("free");
        old.admin().join(|_| {}).await.expect("Redis nodes");
        let second = old.try_acquire(NAME).await;
        assert!(second.is_err() && !original.votes(), "node {index}: {guard:?} and {second:?}");
        if index == 0 {
            // The process that sent the replica its data may not have ended yet.
            let persistence = || original.ask::<String>(&["INFO", "persistence"]);
            eventually(SHORT_DEADLINE, || persistence().contains("rdb_bgsave_in_progress:0")).await;
            original.ask::<()>(&["SAVE"]);
            original.restart(Restart::KeepData);
            let old = locks(&originals);
            old.admin().join(|_| {}).await.expect("Redis nodes");
            assert!(!original.votes(), "the restarted original took its seat back");
            assert_eq!(old.list().await.failed.answer(NodeId::new(0)), Some(&NodeError::Replaced));
        }
        guard.release().await;
        assert!(new.drain(SHORT_DEADLINE).await && old.drain(SHORT_DEADLINE).await);
    }
    assert!(copies.iter().all(RedisServer::votes));
}

#[live]
async fn a_node_back_from_an_old_dump_at_its_own_address_rejoins() {
    let nodes = diskless(3);
    let (locks, mut last_token) = (locks(&nodes), 0);
    assert_token_rises(&locks, &mut last_token).await;
    nodes[2].keep_snapshot();
    // The empty server takes the seat, so the dump names an earlier generation of it.
    nodes[2].restart(Restart::Empty);
    bootstrap(&nodes).await;
    let guard = hold_everywhere(&locks, &nodes, "held").await;
    nodes[2].restart(Restart::Snapshot);
    lock_until_node_votes(&locks, &nodes[2], &mut last_token).await;
    assert_eq!(nodes_holding(&nodes, &guard), 3);
    nodes[0].kill();
    assert_token_rises(&locks, &mut last_token).await;
}
