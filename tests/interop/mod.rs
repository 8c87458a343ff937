//! Mutual exclusion between redfence and other lock clients on the same servers.

use redfence_testing as support;

mod clients;
mod exclusion;
#[cfg(feature = "zookeeper")]
mod kazoo;

use std::time::Duration;

use clients::Client;
use redfence::node::{EmbeddedNode, NodeOptions};
use support::{Cluster, Live, SHORT_DEADLINE, wait_until};

pub(crate) fn tests() -> Vec<Live> {
    let mut tests = tests_of(Client::RedlockPy, "redlock_py", || Client::RedlockPy.require());
    tests.extend(tests_of(Client::NodeRedlock4, "node_redlock_4", || Client::NodeRedlock4.require()));
    tests.extend(tests_of(Client::NodeRedlock5, "node_redlock_5", || Client::NodeRedlock5.require()));
    tests.push(
        Live::multi_thread("all::never_two_holders", exclusion::never_two_holders)
            .needing(Client::require_all),
    );
    #[cfg(feature = "zookeeper")]
    tests.push(kazoo::test());
    tests
}

fn tests_of(client: Client, name: &str, requirement: fn() -> Result<(), String>) -> Vec<Live> {
    let test = |case: &str| format!("{name}::{case}");
    let tests = [
        Live::sync(&test("locks_and_releases"), move || locks_and_releases(client)),
        Live::sync(&test("leaves_its_keys_to_the_ttl"), move || leaves_its_keys_to_the_ttl(client)),
        Live::multi_thread(&test("locks_embedded_nodes"), move || locks_embedded_nodes(client)),
        Live::multi_thread(&test("excludes_redfence"), move || exclusion::excludes_redfence(client)),
        Live::multi_thread(&test("is_excluded_by_redfence"), move || {
            exclusion::is_excluded_by_redfence(client)
        }),
        Live::multi_thread(&test("cannot_release_a_redfence_lock"), move || {
            exclusion::cannot_release_a_redfence_lock(client)
        }),
        Live::multi_thread(&test("alternates_with_redfence"), move || {
            exclusion::alternates_with_redfence(client)
        }),
    ];
    tests.into_iter().map(|test| test.needing(requirement)).collect()
}

const TTL: Duration = Duration::from_secs(60);

fn locks_and_releases(client: Client) {
    let nodes = Cluster::start(3);
    let held = client.try_acquire(&nodes, "resource", TTL).expect("a free lock");
    assert_eq!(nodes.count_with("resource", &held.value), 3);
    assert!(client.try_acquire(&nodes, "resource", TTL).is_none(), "a second holder");
    assert_eq!(nodes.count_with("resource", &held.value), 3);
    held.release();
    assert!(!nodes.exists_anywhere("resource"));
}

/// A client that exits without a release leaves keys that expire with their TTL.
fn leaves_its_keys_to_the_ttl(client: Client) {
    let nodes = Cluster::start(3);
    let held = client.try_acquire(&nodes, "resource", Duration::from_secs(3)).expect("a free lock");
    drop(held);
    wait_until(SHORT_DEADLINE, || !nodes.exists_anywhere("resource"));
}

/// The embedded node supports every command that these clients need, including authentication.
async fn locks_embedded_nodes(client: Client) -> Result<(), std::io::Error> {
    let options = NodeOptions::new().password("secret");
    let mut nodes = Vec::new();
    for _ in 0..3 {
        nodes.push(EmbeddedNode::new(&options)?.listen("127.0.0.1:0").await?);
    }
    let urls: Vec<String> = nodes.iter().map(|node| format!("redis://:secret@{}", node.address())).collect();
    let held = client.try_acquire_at(&urls, "resource", TTL).expect("a free lock");
    assert!(client.try_acquire_at(&urls, "resource", TTL).is_none(), "a second holder");
    held.release();
    assert!(client.try_acquire_at(&urls, "resource", TTL).is_some(), "it is still held");
    Ok(())
}
