//! Lists of nodes that do not fit together, and nodes that do not say all: typed errors that name
//! the next step. Rules R10 of `docs/safety.md`.

use redfence::DistributedLock;
use redfence::lock::JoinOutcome;
use redfence::lock::error::AcquireError;
use redfence::lock::report::{NodeAnswer, NodeError};
use redfence_proto::scripts::NODE_RECORD;

use crate::live::checker::places;
use crate::live::joins::quick;
use crate::live::setup::{LONG, NAME, SOON, builder, locks, ms, warm};
use crate::live::support::log;
use crate::live::support::{Cluster, Live, Options, Proxy, Restart, eventually, live_tests};
use crate::live::tokens::next_token;

pub(crate) fn tests() -> Vec<Live> {
    live_tests![
        current_thread:
            a_list_of_three_on_nodes_of_five_is_refused,
            a_shorter_list_is_refused_where_the_nodes_were_started_after_its_first_greeting,
            a_node_of_another_cluster_is_named,
            one_server_under_two_addresses_is_refused,
            a_mistake_that_was_corrected_is_forgotten,
            a_node_that_denies_info_votes_and_says_that_restarts_are_not_seen,
        the_first_client_that_may_ask_info_makes_the_nodes_join_again_once,
    ]
}

fn failed(error: &AcquireError, test: fn(&NodeError) -> bool) -> Vec<usize> {
    places(error, |said| matches!(said, NodeAnswer::Failed(error) if test(error)))
}

fn is_other_size(error: &NodeError) -> bool {
    matches!(error, NodeError::OtherSize { theirs: 5, ours: 3 })
}

/// Majorities of such lists need not meet.
async fn a_list_of_three_on_nodes_of_five_is_refused() {
    let nodes = Cluster::start(5);
    warm(&locks(&nodes)).await;
    let three = builder(&nodes.urls()[..3]).build().expect("a lock");
    let error = tokio::time::timeout(SOON, three.acquire_timeout(NAME, LONG)).await;
    let error = error.expect("waiting cannot cure it").expect_err("lists differ");
    assert!(matches!(error, AcquireError::Unusable { .. }), "{error}");
    assert!(failed(&error, is_other_size).len() >= 2, "{error}");
    assert!(error.to_string().contains("give every client the same list"), "{error}");
    assert!(!nodes.exists_anywhere(NAME), "it was not even asked for");
    let refused = three.join(|_| {}).await.expect("Redis nodes").outcome;
    assert!(matches!(refused, JoinOutcome::OtherSize { .. }) && refused.is_permanent(), "{refused}");
    warm(&locks(&nodes)).await;
}

/// Found by the simulation: new nodes belong to no cluster, and a connection was greeted once.
async fn a_shorter_list_is_refused_where_the_nodes_were_started_after_its_first_greeting() {
    let nodes = Cluster::start(5);
    let three = builder(&nodes.urls()[..3]).auto_join(false).build().expect("a lock");
    three.try_acquire(NAME).await.expect_err("new nodes do not vote");
    assert!(three.drain(SOON).await);
    warm(&locks(&nodes)).await;
    let error = three.try_acquire(NAME).await.expect_err("lists differ");
    assert!(failed(&error, is_other_size).len() >= 2, "{error}");
    eventually(SOON, || !nodes.exists_anywhere(NAME)).await;
}

async fn a_node_of_another_cluster_is_named() {
    let (ours, theirs) = (Cluster::start(3), Cluster::start(3));
    warm(&locks(&ours)).await;
    warm(&locks(&theirs)).await;
    let mixed = || [ours[0].url(), ours[1].url(), theirs[0].url()];
    // The two that belong together make a quorum.
    let locks = builder(mixed()).build().expect("a lock");
    locks.acquire_timeout(NAME, SOON).await.expect("two of one cluster").release().await;
    assert!(locks.drain(SOON).await);
    let refused = locks.join(|_| {}).await.expect("Redis nodes").outcome;
    let JoinOutcome::OtherCluster { at } = refused else { panic!("{refused}") };
    assert_eq!(at.iter().map(|node| node.index()).collect::<Vec<_>>(), [2]);
    assert!(theirs[0].votes(), "nothing was changed");

    ours[1].kill();
    let error = locks.try_acquire(NAME).await.expect_err("one of each");
    assert_eq!(failed(&error, |error| matches!(error, NodeError::OtherCluster)).len(), 1, "{error}");
    assert!(error.to_string().contains("remove it from the list"), "{error}");
    assert!(ours[0].votes() && theirs[0].votes(), "nothing was changed");
}

async fn one_server_under_two_addresses_is_refused() {
    let nodes = Cluster::start(3);
    let (again, other) = (Proxy::before(&nodes[0]), Proxy::before(&nodes[1]));
    let urls = [nodes[0].url(), again.url(), other.url()];
    for used_before in [false, true] {
        if used_before {
            warm(&locks(&nodes)).await;
        }
        let (lines, _guard) = log::listen();
        let locks = builder(urls.clone()).build().expect("two addresses");
        // With the other server it is two of three, and the third is refused.
        locks.acquire_timeout(NAME, SOON).await.expect("two servers").release().await;
        assert!(locks.drain(SOON).await);
        assert_eq!((lines.of("cannot be used"), lines.warnings()), (1, 1), "{lines:?}");
        assert_eq!(lines.of("nodes joined"), usize::from(!used_before), "{lines:?}");

        other.cut();
        let error = locks.try_acquire(NAME).await.expect_err("one server has one vote");
        let again = failed(&error, |error| matches!(error, NodeError::SameServer(Some(_))));
        assert_eq!(again.len(), 1, "{error}");
        other.pass();
    }
}

/// The connection stays, and what was wrong does not.
async fn a_mistake_that_was_corrected_is_forgotten() {
    let nodes = Cluster::start(5);
    warm(&locks(&nodes)).await;
    let three = builder(&nodes.urls()[..3]).build().expect("a lock");
    three.try_acquire(NAME).await.expect_err("nodes of a cluster of five");
    nodes.each(|node| node.ask::<()>(&["FLUSHALL"]));
    let mut last = 0;
    let watch = crate::live::support::Stopwatch::start();
    while three.try_acquire("warm-up").await.is_err() {
        assert!(watch.elapsed() < SOON * 2, "it still takes them for nodes of another cluster");
        tokio::time::sleep(ms(50)).await;
    }
    next_token(&three, &mut last).await;
}

async fn a_node_that_denies_info_votes_and_says_that_restarts_are_not_seen() {
    let nodes = Cluster::with(3, &Options::new().user("app on >secret ~* &* +@all -info"));
    let urls = || nodes.iter().map(|node| node.url_as("app", "secret"));
    let (lines, _guard) = log::listen();
    let locks: DistributedLock = builder(urls()).build().expect("a lock");
    let mut last = 0;
    next_token(&locks, &mut last).await;
    assert!(locks.drain(SOON).await);
    assert_eq!(lines.of("restarts of this node cannot be seen"), 3, "{lines:?}");
    for report in locks.inspect(NAME).await.expect("a name") {
        let seen = report.answer.expect("an answer");
        assert!(seen.record.epoch.is_some() && !seen.restarts_seen, "{seen:?}");
    }
    // What that means: it votes at once, whatever it has lost. These nodes have lost nothing.
    nodes[0].restart(Restart::KeepData);
    nodes[1].kill();
    next_token(&locks, &mut last).await;
    // Whoever may ask sees it.
    let seen = quick(&nodes).build().expect("a lock").inspect(NAME).await.expect("a name");
    assert_eq!(seen.count(|seen| seen.as_ref().is_ok_and(|seen| seen.restarts_seen)), 2, "{seen:?}");
}

async fn the_first_client_that_may_ask_info_makes_the_nodes_join_again_once() {
    let nodes = Cluster::with(3, &Options::new().user("app on >secret ~* &* +@all -info"));
    let denied = || {
        let urls = nodes.iter().map(|node| node.url_as("app", "secret"));
        builder(urls).ttl(ms(1_000)).build().expect("a lock")
    };
    let mut last = 0;
    next_token(&denied(), &mut last).await;
    // Nobody can tell whether the nodes have restarted since somebody let them vote.
    next_token(&quick(&nodes).build().expect("a lock"), &mut last).await;
    let epochs = || [0, 1, 2].map(|node: usize| nodes[node].ask::<u64>(&["HGET", NODE_RECORD, "vote"]));
    let joined = epochs();
    // Now they know which life they live, and whoever may not ask goes on with it.
    next_token(&denied(), &mut last).await;
    assert_eq!(epochs(), joined);
}
