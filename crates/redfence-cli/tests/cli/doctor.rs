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

#[test]
fn help_names_the_default_ttl_of_the_library() {
    let default = format!("[default: {:?}", redfence::lock::DEFAULT_TTL);
    let mcp = cfg!(feature = "mcp").then_some("mcp");
    for name in ["doctor", "acquire", "extend", "simulate"].into_iter().chain(mcp) {
        let help = redfence(&[name, "--help"]).expect(0).stdout;
        let option = help.split_once("--ttl <").expect("the option").1.split("  --").next().unwrap();
        let option = option.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(option.contains(&default), "{name}: {option}");
    }
}
