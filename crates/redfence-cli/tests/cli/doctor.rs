//! `redfence doctor` without an installed server.

use crate::support::Port;
use crate::{command, finish, redfence};

#[tokio::test(flavor = "multi_thread")]
async fn a_new_store_on_an_embedded_node_is_no_problem() {
    let nodes = redfence::node::EmbeddedCluster::start(1).await.unwrap();
    let found = finish(command(&["doctor", "--json", "--store", &nodes.urls()[0]])).json();
    assert!(found["store"]["notes"][0].to_string().contains("does not exist yet"), "{found}");
}

#[test]
fn the_only_node_is_down() {
    let down = Port::reserve();
    let url = format!("redis://{}", down.addr());
    let report = redfence(&["doctor", "--nodes", &url, "--allow-weak-quorum", "--watch", "100ms"]);
    let report = report.expect(2).stdout;
    assert!(report.contains("no lock can be acquired") && !report.contains("fewer further"), "{report}");
}
