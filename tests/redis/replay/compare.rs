//! Compares the state of real clients and servers with the model's.

use redfence_testing::trace::{Client, Moment, Node};

/// Describes each difference between the live state and the model's.
///
/// It compares the holders, their tokens, whether their reads are stale, and the nodes' keys and counters.
/// Classic mode has no counters. It ignores times, which are whole ticks in the model, and the upper bound of
/// the counters, which a real node raises in advance.
pub(crate) fn differences(model: &Moment, live: &Moment, property: &str, fenced: bool) -> Vec<String> {
    let mut differences = Vec::new();
    let mut compare = |lane: &str, label: &str, model: String, live: String| {
        if model != live {
            differences.push(format!("{lane}: {label} {live}, in the model {model}"));
        }
    };
    for (model, live) in model.clients.iter().zip(&live.clients) {
        compare(&model.lane, "", describe_client(model, fenced), describe_client(live, fenced));
    }
    for (model, live) in model.nodes.iter().zip(&live.nodes) {
        compare(&model.lane, "", describe_node(model, fenced), describe_node(live, fenced));
    }
    let violated = |moment: &Moment| moment.violated.iter().any(|name| name == property);
    compare(property, "violated:", violated(model).to_string(), violated(live).to_string());
    differences
}

fn describe_client(client: &Client, fenced: bool) -> String {
    let token = client.token.filter(|_| fenced && client.in_validity);
    format!(
        "attempt {}, in validity {}, token {token:?}, outdated {}",
        client.attempt, client.in_validity, client.outdated
    )
}

fn describe_node(node: &Node, fenced: bool) -> String {
    let key = node.key.as_ref().map(|key| format!("{}'s of attempt {}", key.client, key.attempt));
    match fenced {
        true => format!("key {key:?}, number {}, empty {}", node.number, node.epoch.is_none()),
        false => format!("key {key:?}"),
    }
}
