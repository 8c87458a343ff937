//! Merges the deliveries of replies, for partial-order reduction.
//!
//! A reply that causes no output and unblocks no request is indistinguishable from one that is still in
//! flight. A client therefore receives several replies in one step, of which only the last has a visible
//! effect.

use redfence_proto::NodeId;
use redfence_proto::redlock::{Config, Input, Output, Session};

use super::link::{Link, Slot};
use super::settings::MAX_NODES;
use super::state::{Client, ids};

/// The replies in flight to one client.
pub(super) struct Deliveries<'a, const N: usize> {
    config: &'a Config,
    client: &'a Client<N>,
    links: &'a [Link; N],
}

/// A sequence of replies that makes the client act, and its result.
struct MergedDelivery<const N: usize> {
    /// The replying nodes, as a bit mask.
    nodes: u8,
    /// The same nodes, in the order of delivery.
    order: Vec<u8>,
    after: Session<N>,
    outputs: Vec<Output>,
}

impl<'a, const N: usize> Deliveries<'a, N> {
    pub(super) fn new(config: &'a Config, client: &'a Client<N>, links: &'a [Link; N]) -> Self {
        Self { config, client, links }
    }

    /// The possible merged deliveries, each as a bit mask of nodes and the index of a delivery order. Orders
    /// with the same result count once.
    pub(super) fn choices(&self) -> impl Iterator<Item = (u8, u8)> {
        // For each set of nodes, the number of orders so far.
        let mut counts = [0u8; 1 << MAX_NODES];
        self.outcomes(u8::MAX).into_iter().map(move |outcome| {
            let count = &mut counts[usize::from(outcome.nodes)];
            *count += 1;
            (outcome.nodes, *count - 1)
        })
    }

    /// Resolves a pair from `choices` to the nodes in their order of delivery.
    pub(super) fn order(&self, nodes: u8, number: u8) -> Vec<u8> {
        let outcomes = self.outcomes(nodes).into_iter().filter(|outcome| outcome.nodes == nodes);
        outcomes.map(|outcome| outcome.order).nth(usize::from(number)).unwrap_or_default()
    }

    /// The distinct results of delivering replies from any subset of `nodes`.
    fn outcomes(&self, nodes: u8) -> Vec<MergedDelivery<N>> {
        let mut without_effect = Vec::new();
        let mut with_effect = Vec::new();
        if let Some(session) = &self.client.session {
            self.explore(session, nodes, &mut Vec::new(), &mut without_effect, &mut with_effect);
        }
        with_effect
    }

    /// Continues the sequence `delivered` with each further reply, depth first, until one has an effect.
    fn explore(
        &self,
        session: &Session<N>,
        from: u8,
        delivered: &mut Vec<u8>,
        without_effect: &mut Vec<(u8, Session<N>)>,
        with_effect: &mut Vec<MergedDelivery<N>>,
    ) {
        for at in ids(N) {
            if from & 1 << at == 0 || delivered.contains(&at) {
                continue;
            }
            let Some((after, outputs)) = self.deliver(session, usize::from(at)) else { continue };
            delivered.push(at);
            let nodes = delivered.iter().fold(0, |nodes, at| nodes | 1 << at);
            let unblocks_request = self.links[usize::from(at)].waiting().next().is_some();
            if !outputs.is_empty() || unblocks_request {
                let is_duplicate = |other: &MergedDelivery<N>| {
                    other.nodes == nodes && other.after == after && other.outputs == outputs
                };
                if !with_effect.iter().any(is_duplicate) {
                    with_effect.push(MergedDelivery { nodes, order: delivered.clone(), after, outputs });
                }
            } else if !without_effect.iter().any(|(set, session)| *set == nodes && *session == after) {
                // Another order that reaches the same session has the same continuations, so only the first is explored.
                without_effect.push((nodes, after.clone()));
                self.explore(&after, from, delivered, without_effect, with_effect);
            }
            delivered.pop();
        }
    }

    fn deliver(&self, session: &Session<N>, at: usize) -> Option<(Session<N>, Vec<Output>)> {
        let Slot::Answered(packet, answer) = self.links[at].slot else { return None };
        let mut after = session.clone();
        let mut outputs = Vec::new();
        let reply = Input::Reply { node: NodeId::new(at), round: packet.round(), reply: answer.reply() };
        after.handle(self.config, self.client.now(), reply, &mut outputs);
        Some((after, outputs))
    }
}
