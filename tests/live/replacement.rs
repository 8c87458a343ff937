//! Replacing a node while clients with the old list are still running (R22).

use redfence::lock::report::{NodeAnswer, NodeError};
use redfence::{DistributedLock, NodeId};

use crate::live::checker::signed;
use crate::live::joins::work_until_it_votes;
use crate::live::nodes_restart::extend;
use crate::live::setup::{
    LONG, NAME, SOON, bootstrap, builder, diskless, epoch, hold_everywhere, locks, reach_all, soon,
};
use crate::live::support::{Cluster, Live, Options, RedisServer, Restart, eventually, live_tests};
use crate::live::tokens::next_token;

pub(crate) fn tests() -> Vec<Live> {
    live_tests![
        current_thread:
            a_replaced_node_never_votes_again,
            the_originals_of_promoted_replicas_grant_nothing,
            a_node_back_from_an_old_dump_at_its_own_address_rejoins
    ]
}

async fn a_replaced_node_never_votes_again() {
    let servers = Cluster::start(4);
    let [a, b, c, d] = [0, 1, 2, 3].map(|at: usize| &servers[at]);
    let connect = |third: &str| builder([a.url(), b.url(), third.to_owned()]).build().expect("a lock");
    let (old, new, mut last) = (connect(&c.url()), connect(&d.url()), 0);
    next_token(&old, &mut last).await;
    let earlier = old.try_acquire("earlier").await.expect("free");
    work_until_it_votes(&new, d, &mut last).await;
    assert_eq!(d.get("earlier"), Some(earlier.owner().to_string()));
    let joined = epoch(d);

    let assert_replaced = async |old: &DistributedLock| {
        // Its connection may have ended with a restart.
        let is_replaced = |node: &Result<_, _>| matches!(node, Err(NodeError::Replaced));
        soon(async { while old.inspect(NAME).await.expect("a name").count(is_replaced) == 0 {} }).await;
        let report = old.join(|_| {}).await.expect("Redis nodes").report;
        assert_eq!(report.answer(NodeId::new(2)), Some(&NodeAnswer::Failed(NodeError::Replaced)), "{report}");
        assert!(!c.votes());
        assert_eq!([a, b, d].map(epoch), [joined; 3]);
    };
    for _ in 0..2 {
        // The old list goes on with the two nodes that it shares with the new one.
        next_token(&old, &mut last).await;
        extend(&earlier, LONG).await;
        assert_replaced(&old).await;
        next_token(&new, &mut last).await;
        c.restart(Restart::KeepData);
        assert_replaced(&connect(&c.url())).await;
    }

    // A and D hold a lock. B and C would be a majority of the old list.
    assert!(new.drain(SOON).await);
    let guard = new.acquire_timeout(NAME, SOON).await.expect("free");
    reach_all(&new).await;
    b.ask::<()>(&["DEL", NAME]);
    a.kill();
    for old in [old, connect(&c.url())] {
        let second = old.try_acquire(NAME).await;
        assert!(second.is_err() && !c.votes(), "two holders: {guard:?} and {second:?}");
    }
}

async fn the_originals_of_promoted_replicas_grant_nothing() {
    let options = Options::new().append_only(false).config("repl-diskless-sync-delay", "0");
    let (originals, copies) = (Cluster::with(3, &options), Cluster::with(3, &options));
    bootstrap(&originals).await;
    let (old, mut urls, mut last) = (locks(&originals), originals.urls(), 0);
    next_token(&old, &mut last).await;
    for (index, (original, copy)) in originals.iter().zip(copies.iter()).enumerate() {
        let address = original.addr();
        copy.ask::<()>(&["REPLICAOF", &address.ip().to_string(), &address.port().to_string()]);
        let is_synchronized =
            || copy.ask::<String>(&["INFO", "replication"]).contains("master_link_status:up");
        eventually(SOON, is_synchronized).await;
        copy.ask::<()>(&["REPLICAOF", "NO", "ONE"]);
        urls[index] = copy.url();
        let new = builder(urls.clone()).build().expect("a lock");
        new.join(|_| {}).await.expect("Redis nodes");
        next_token(&new, &mut last).await;

        let guard = new.acquire_timeout(NAME, SOON).await.expect("free");
        old.join(|_| {}).await.expect("Redis nodes");
        let second = old.try_acquire(NAME).await;
        assert!(second.is_err() && !original.votes(), "node {index}: {guard:?} and {second:?}");
        if index == 0 {
            // The process that sent the replica its data may not have ended yet.
            let persistence = || original.ask::<String>(&["INFO", "persistence"]);
            eventually(SOON, || persistence().contains("rdb_bgsave_in_progress:0")).await;
            original.ask::<()>(&["SAVE"]);
            original.restart(Restart::KeepData);
            let old = locks(&originals);
            old.join(|_| {}).await.expect("Redis nodes");
            assert!(!original.votes(), "the restarted original took its seat back");
            assert_eq!(old.list().await.failed.answer(NodeId::new(0)), Some(&NodeError::Replaced));
        }
        guard.release().await;
        assert!(new.drain(SOON).await && old.drain(SOON).await);
    }
    assert!(copies.iter().all(RedisServer::votes));
}

async fn a_node_back_from_an_old_dump_at_its_own_address_rejoins() {
    let nodes = diskless(3);
    let (locks, mut last) = (locks(&nodes), 0);
    next_token(&locks, &mut last).await;
    nodes[2].keep_snapshot();
    // The empty server takes the seat, so the dump names an earlier generation of it.
    nodes[2].restart(Restart::Empty);
    bootstrap(&nodes).await;
    let guard = hold_everywhere(&locks, &nodes, "held").await;
    nodes[2].restart(Restart::Snapshot);
    work_until_it_votes(&locks, &nodes[2], &mut last).await;
    assert_eq!(signed(&nodes, &guard), 3);
    nodes[0].kill();
    next_token(&locks, &mut last).await;
}
