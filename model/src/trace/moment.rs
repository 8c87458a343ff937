//! Converts a state of the model to the trace format.

use redfence_proto::Session;

use super::{Client, Key, Moment, Node, Operator, Resource};
use crate::scenario::Scenario;
use crate::world::{
    Client as Actor, Kind, Node as Keeper, Pace, State, Time, Workload, client_words, doing, joiner_name,
    name, node_words,
};

/// The lane of a client.
pub(super) fn client_lane(client: u8) -> String {
    name(client).to_string()
}

/// The lane of a node.
pub(super) fn node_lane(node: usize) -> String {
    format!("node {node}")
}

/// Converts `state`, which was reached at time `at`.
pub(super) fn moment<const N: usize, const C: usize>(
    scenario: &Scenario,
    state: &State<N, C>,
    at: u64,
) -> Moment {
    let settings = &scenario.settings;
    let timed = matches!(settings.time, Time::Timed { .. });
    let asked = scenario.expect.iter().map(|expect| expect.property);
    let violated = asked
        .filter(|asked| asked.kind() == Kind::Always && !asked.is_true(settings, state))
        .map(|p| p.name());
    let mut clients: Vec<_> =
        (0u8..).zip(&state.clients).map(|(id, actor)| client(id, actor, timed)).collect();
    if let (Some(holder), left @ 1..) = (clients.first_mut(), u64::from(state.lease.promised)) {
        (holder.in_validity, holder.validity_left) = (true, holder.validity_left.max(Some(left)));
        holder.words += &format!(", lease promised for {left}ms");
    }
    Moment {
        at,
        clients,
        nodes: state.nodes.iter().enumerate().map(|(at, keeper)| node(at, keeper, timed)).collect(),
        operators: (0u8..)
            .zip(&state.joiners)
            .map(|(id, joiner)| Operator {
                lane: joiner_name(id),
                does: match (joiner.has_begun(), joiner.has_ended()) {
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

fn client<const N: usize>(id: u8, actor: &Actor<N>, timed: bool) -> Client {
    let until = actor.session.as_ref().and_then(Session::held).map(|(_, until)| until);
    let in_validity = actor.in_validity();
    Client {
        lane: client_lane(id),
        words: client_words(actor),
        does: doing(actor.app).into(),
        attempt: u64::from(actor.attempt),
        token: (actor.token > 0).then_some(u64::from(actor.token)),
        clock: i64::from(actor.clock),
        pace: match actor.pace {
            Pace::Running => "running",
            Pace::Paused => "paused",
            Pace::Stopped => "stopped",
        }
        .into(),
        holds: actor.holds(),
        in_validity,
        validity_left: until
            .filter(|_| in_validity && timed)
            .map(|until| u64::try_from(until.since(actor.now()).as_millis()).unwrap_or(u64::MAX)),
        outdated: actor.outdated,
    }
}

fn node(at: usize, keeper: &Keeper, timed: bool) -> Node {
    let left = (timed && keeper.has_ttl()).then_some(u64::from(keeper.left));
    Node {
        lane: node_lane(at),
        words: node_words(keeper),
        key: keeper.signer.client().map(|client| Key {
            client: client_lane(client),
            attempt: u64::from(keeper.signer.attempt()),
            left,
        }),
        number: u64::from(keeper.number),
        largest: keeper.high.map_or(0, u64::from),
        epoch: (keeper.epoch > 0).then_some(u64::from(keeper.epoch)),
        joining: (keeper.joining > 0).then_some(u64::from(keeper.joining)),
        silent: u64::from(keeper.silent),
    }
}
