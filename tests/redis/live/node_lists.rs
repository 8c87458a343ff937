//! Inconsistent node lists give typed errors with a remedy, and nodes that deny `INFO` give a warning. Rule
//! R10 of `proto/safety.md`.

use std::assert_matches;

use redfence::DistributedLock;
use redfence::lock::JoinOutcome;
use redfence::lock::error::AcquireError;
use redfence::lock::report::{NodeAnswer, NodeError};
use redfence_proto::node::keys::NODE_RECORD;

use crate::live::checker::nodes_replying;
use crate::live::joins::short_ttl_builder;
use crate::live::setup::{NAME, builder, locks, ms, warm_up};
use crate::live::support::{
    Cluster, DEADLINE, Deadline, Options, Proxy, Restart, SHORT_DEADLINE, eventually, live, log,
};
use crate::live::tokens::assert_token_rises;

fn failed_nodes(error: &AcquireError, is_match: fn(&NodeError) -> bool) -> Vec<usize> {
    nodes_replying(error, |reply| matches!(reply, NodeAnswer::Failed(error) if is_match(error)))
}

fn is_other_size(error: &NodeError) -> bool {
    matches!(error, NodeError::OtherSize { theirs: 5, ours: 3 })
}

/// A majority of one list need not overlap with a majority of the other.
#[live]
async fn a_list_of_three_on_nodes_of_five_is_refused() {
    let nodes = Cluster::start(5);
    warm_up(&locks(&nodes)).await;
    let short_list = builder(&nodes.urls()[..3]).build().expect("a lock");
    let error = tokio::time::timeout(SHORT_DEADLINE, short_list.acquire_timeout(NAME, DEADLINE)).await;
    let error = error.expect("the error is permanent").expect_err("lists differ");
    assert_matches!(error, AcquireError::Unusable { .. });
    assert!(failed_nodes(&error, is_other_size).len() >= 2, "{error}");
    assert!(error.to_string().contains("give every client the same list"), "{error}");
    assert!(!nodes.exists_anywhere(NAME), "it was not even asked for");
    let refused = short_list.admin().join(|_| {}).await.expect("Redis nodes").outcome;
    assert!(matches!(refused, JoinOutcome::OtherSize { .. }) && refused.is_permanent(), "{refused}");
    warm_up(&locks(&nodes)).await;
}

/// A handshake with new nodes learns no cluster size, so the size must be checked again after their
/// bootstrap.
#[live]
async fn a_shorter_list_is_refused_if_the_bootstrap_follows_its_first_handshake() {
    let nodes = Cluster::start(5);
    let short_list = builder(&nodes.urls()[..3]).auto_join(false).build().expect("a lock");
    short_list.try_acquire(NAME).await.expect_err("new nodes do not vote");
    assert!(short_list.drain(SHORT_DEADLINE).await);
    warm_up(&locks(&nodes)).await;
    let error = short_list.try_acquire(NAME).await.expect_err("lists differ");
    assert!(failed_nodes(&error, is_other_size).len() >= 2, "{error}");
    eventually(SHORT_DEADLINE, || !nodes.exists_anywhere(NAME)).await;
}

#[live]
async fn a_node_of_another_cluster_is_named() {
    let (ours, theirs) = (Cluster::start(3), Cluster::start(3));
    warm_up(&locks(&ours)).await;
    warm_up(&locks(&theirs)).await;
    let mixed = || [ours[0].url(), ours[1].url(), theirs[0].url()];
    // The two nodes of the same cluster form a quorum.
    let locks = builder(mixed()).build().expect("a lock");
    locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("two of one cluster").release().await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    let refused = locks.admin().join(|_| {}).await.expect("Redis nodes").outcome;
    let JoinOutcome::OtherCluster { at } = refused else { panic!("{refused}") };
    assert_eq!(at.iter().map(|node| node.index()).collect::<Vec<_>>(), [2]);
    assert!(theirs[0].votes(), "nothing was changed");

    ours[1].kill();
    let error = locks.try_acquire(NAME).await.expect_err("one of each");
    assert_eq!(failed_nodes(&error, |error| matches!(error, NodeError::OtherCluster)).len(), 1, "{error}");
    assert!(error.to_string().contains("correct the list"), "{error}");
    assert!(ours[0].votes() && theirs[0].votes(), "nothing was changed");
}

#[live]
async fn one_server_under_two_addresses_is_refused() {
    let nodes = Cluster::start(3);
    let (duplicate, other) = (Proxy::before(&nodes[0]), Proxy::before(&nodes[1]));
    let urls = [nodes[0].url(), duplicate.url(), other.url()];
    for used_before in [false, true] {
        if used_before {
            warm_up(&locks(&nodes)).await;
        }
        let (lines, _log_guard) = log::listen();
        let locks = builder(urls.clone()).build().expect("two addresses");
        // The two distinct servers form a quorum, and the duplicate address is refused.
        locks.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("two servers").release().await;
        assert!(locks.drain(SHORT_DEADLINE).await);
        assert_eq!((lines.of("cannot be used"), lines.warnings()), (1, 1), "{lines:?}");
        assert_eq!(lines.of("nodes joined"), usize::from(!used_before), "{lines:?}");

        other.cut();
        let error = locks.try_acquire(NAME).await.expect_err("one server has one vote");
        let duplicate = failed_nodes(&error, |error| matches!(error, NodeError::SameServer(Some(_))));
        assert_eq!(duplicate.len(), 1, "{error}");
        other.pass();
    }
}

/// The error must clear although the connections stay open.
#[live]
async fn a_size_mismatch_clears_after_the_nodes_are_wiped() {
    let nodes = Cluster::start(5);
    warm_up(&locks(&nodes)).await;
    let short_list = builder(&nodes.urls()[..3]).build().expect("a lock");
    short_list.try_acquire(NAME).await.expect_err("nodes of a cluster of five");
    nodes.each(|node| node.ask::<()>(&["FLUSHALL"]));
    let mut last_token = 0;
    drop(Deadline::after(SHORT_DEADLINE * 2).poll_every(ms(50), || short_list.try_acquire("warm-up")).await);
    assert_token_rises(&short_list, &mut last_token).await;
}

#[live]
async fn a_node_that_denies_info_votes_and_says_that_restarts_are_not_seen() {
    let nodes = Cluster::with(3, &Options::new().user("app on >secret ~* &* +@all -info"));
    let urls = || nodes.iter().map(|node| node.url_as("app", "secret"));
    let (lines, _log_guard) = log::listen();
    let locks: DistributedLock = builder(urls()).build().expect("a lock");
    let mut last_token = 0;
    assert_token_rises(&locks, &mut last_token).await;
    assert!(locks.drain(SHORT_DEADLINE).await);
    assert_eq!(lines.of("restarts of this node cannot be seen"), 3, "{lines:?}");
    for report in locks.inspect(NAME).await.expect("a name") {
        let inspection = report.answer.expect("an answer");
        assert!(inspection.record.epoch.is_some() && !inspection.restarts_seen, "{inspection:?}");
    }
    // The restart goes unnoticed, so the node votes at once. This is safe here, because it lost no data.
    nodes[0].restart(Restart::KeepData);
    nodes[1].kill();
    assert_token_rises(&locks, &mut last_token).await;
    // A client that may call `INFO` can detect restarts.
    let inspection = short_ttl_builder(&nodes).build().expect("a lock").inspect(NAME).await.expect("a name");
    assert_eq!(
        inspection.count(|inspection| inspection.as_ref().is_ok_and(|inspection| inspection.restarts_seen)),
        2,
        "{inspection:?}"
    );
}

#[live]
async fn the_first_client_that_may_call_info_causes_one_rejoin() {
    let nodes = Cluster::with(3, &Options::new().user("app on >secret ~* &* +@all -info"));
    let denied = || {
        let urls = nodes.iter().map(|node| node.url_as("app", "secret"));
        builder(urls).ttl(ms(1_000)).build().expect("a lock")
    };
    let mut last_token = 0;
    assert_token_rises(&denied(), &mut last_token).await;
    // The records name no incarnation, so a restart since the bootstrap cannot be ruled out.
    assert_token_rises(&short_ttl_builder(&nodes).build().expect("a lock"), &mut last_token).await;
    let epochs = || [0, 1, 2].map(|node: usize| nodes[node].ask::<u64>(&["HGET", NODE_RECORD, "vote"]));
    let joined = epochs();
    // Now the records name an incarnation, and a client without `INFO` leaves it unchanged.
    assert_token_rises(&denied(), &mut last_token).await;
    assert_eq!(epochs(), joined);
}
