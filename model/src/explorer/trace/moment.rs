//! Converts a state of the model to the trace format.

use super::{Client, Key, Moment, Node, Operator, Resource};
use crate::world::scenario::Scenario;
use crate::world::{
    ClientSnapshot, Kind, Node as ModelNode, Pace, Position, Time, Workload, client_words, doing,
    joiner_name, name, node_words,
};

/// The lane of a client.
pub(super) fn client_lane(client: u8) -> String {
    name(client).to_string()
}

/// The lane of a node.
pub(super) fn node_lane(node: usize) -> String {
    format!("node {node}")
}

/// Converts the state that was reached at time `at`.
pub(super) fn moment(scenario: &Scenario, position: &dyn Position, at: u64) -> Moment {
    let state = position.snapshot();
    let settings = &scenario.settings;
    let timed = matches!(settings.time, Time::Timed { .. });
    let expected = scenario.expect.iter().map(|expect| expect.property);
    let violated = expected
        .filter(|expected| expected.kind() == Kind::Always && !position.satisfies(*expected))
        .map(|p| p.name());
    let mut clients: Vec<_> =
        (0u8..).zip(&state.clients).map(|(id, model_client)| client(id, model_client, timed)).collect();
    let left = u64::from(state.lease.promised);
    if left > 0
        && let Some(holder) = clients.first_mut()
    {
        holder.in_validity = true;
        holder.validity_left = holder.validity_left.max(Some(left));
        holder.words += &format!(", lease promised for {left}ms");
    }
    Moment {
        at,
        clients,
        nodes: state.nodes.iter().enumerate().map(|(at, model_node)| node(at, model_node, timed)).collect(),
        operators: (0u8..)
            .zip(&state.joiners)
            .map(|(id, joiner)| Operator {
                lane: joiner_name(id),
                does: match (joiner.has_begun, joiner.has_ended) {
                    (false, _) => "waiting",
                    (true, false) => "running",
                    (true, true) => "done",
                }
                .into(),
            })
            .collect(),
        resource: (settings.workload != Workload::Nothing)
            .then(|| Resource { mark: u64::from(state.resource.mark) }),
        violated: violated.collect(),
    }
}

fn client(id: u8, model_client: &ClientSnapshot, timed: bool) -> Client {
    let until = model_client.held.map(|(_, until)| until);
    let in_validity = model_client.in_validity;
    Client {
        lane: client_lane(id),
        words: client_words(model_client),
        does: doing(model_client.app).into(),
        attempt: u64::from(model_client.attempt),
        token: (model_client.token > 0).then_some(u64::from(model_client.token)),
        clock: i64::from(model_client.clock),
        pace: match model_client.pace {
            Pace::Running => "running",
            Pace::Paused => "paused",
            Pace::Stopped => "stopped",
        }
        .into(),
        holds: model_client.held.is_some(),
        in_validity,
        validity_left: match until {
            Some(until) if in_validity && timed => {
                Some(u64::try_from(until.since(model_client.now).as_millis()).unwrap_or(u64::MAX))
            }
            _ => None,
        },
        outdated: model_client.outdated,
    }
}

fn node(at: usize, model_node: &ModelNode, timed: bool) -> Node {
    let left = (timed && model_node.has_ttl()).then_some(u64::from(model_node.left));
    Node {
        lane: node_lane(at),
        words: node_words(model_node),
        key: model_node.signer.client().map(|client| Key {
            client: client_lane(client),
            attempt: u64::from(model_node.signer.attempt()),
            left,
        }),
        number: u64::from(model_node.counter),
        largest: model_node.high.map_or(0, u64::from),
        epoch: (model_node.epoch > 0).then_some(u64::from(model_node.epoch)),
        joining: (model_node.joining > 0).then_some(u64::from(model_node.joining)),
        silent: u64::from(model_node.silent),
    }
}
