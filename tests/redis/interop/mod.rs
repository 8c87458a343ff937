//! Mutual exclusion between redfence and other lock clients on the same servers.

use redfence_testing as support;

mod clients;
mod exclusion;
#[cfg(feature = "zookeeper")]
mod kazoo;

use std::time::Duration;

use clients::Client;
use redfence::node::{EmbeddedNode, NodeOptions};
use support::{Cluster, SHORT_DEADLINE, live, wait_until};

const TTL: Duration = Duration::from_secs(60);

#[live(on = Client::ALL)]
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
#[live(on = Client::ALL)]
fn leaves_its_keys_to_the_ttl(client: Client) {
    let nodes = Cluster::start(3);
    let held = client.try_acquire(&nodes, "resource", Duration::from_secs(3)).expect("a free lock");
    drop(held);
    wait_until(SHORT_DEADLINE, || !nodes.exists_anywhere("resource"));
}

/// The embedded node supports every command that these clients need, including authentication.
#[live(multi_thread, on = Client::ALL)]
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
