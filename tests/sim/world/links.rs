//! Network faults: partitions, held links, stalled connections, latency and message loss.
//!
//! turmoil cannot combine a one-way partition with a held link, so a link may have only one fault at a time.
//! The caller tracks which links have one, and ends it with [`World::repair`].

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use turmoil::{Protocol, Segment};

use super::{Host, PORT, World, counter_store};

/// A link on which one old connection is stuck, while everything else passes.
pub(super) struct StalledConnection {
    link: (Host, Host),
    /// The direction that is stuck, of one connection; chosen when the first data are seen.
    stuck: Option<(SocketAddr, SocketAddr)>,
}

impl World {
    /// Silently drops all messages in both directions, including those in flight.
    pub(crate) fn partition(&mut self, a: Host, b: Host) {
        self.log_fault(a, format!("cut off from {b}"));
        self.sim.partition(a.to_string(), b.to_string());
    }

    /// Nothing passes from `from` to `to`; the other direction works.
    pub(crate) fn partition_one_way(&mut self, from: Host, to: Host) {
        self.log_fault(from, format!("not heard by {to} any more"));
        self.sim.partition_oneway(from.to_string(), to.to_string());
    }

    /// A firewall rejects a worker's connections and requests to a node, or stops doing so.
    pub(crate) fn refuse(&mut self, worker: Host, node: u8, refused: bool) {
        let node = Host::Node(node);
        self.log_fault(
            worker,
            format!("{} by {node}", if refused { "refused" } else { "no longer refused" }),
        );
        self.pause_switch(worker).refusal(&format!("{node}:{PORT}")).store(refused, Ordering::Relaxed);
    }

    /// Buffers all messages between the hosts, in order, until [`repair`](Self::repair).
    pub(crate) fn hold(&mut self, a: Host, b: Host) {
        self.log_fault(a, format!("link to {b} held"));
        self.sim.hold(a.to_string(), b.to_string());
    }

    /// Stalls the connection on which the worker next sends to the node. New connections work, so after the
    /// repair old requests arrive after newer ones.
    pub(crate) fn stall_connection(&mut self, worker: Host, node: Host) {
        self.log_fault(worker, format!("connection to {node} stuck, new ones pass"));
        self.sim.hold(worker.to_string(), node.to_string());
        self.stalled_connections.push(StalledConnection { link: (worker, node), stuck: None });
    }

    /// Ends a link's fault. Held messages arrive. Dropped ones stay lost, which breaks their connections.
    pub(crate) fn repair(&mut self, a: Host, b: Host) {
        self.log_fault(a, format!("link to {b} mended"));
        self.stalled_connections.retain(|stalled| stalled.link != (a, b) && stalled.link != (b, a));
        self.sim.release(a.to_string(), b.to_string());
    }

    /// Gives every message on the link this latency.
    pub(crate) fn set_latency(&mut self, a: Host, b: Host, latency: Duration) {
        self.log_fault(a, format!("every message to and from {b} takes {latency:?}"));
        self.sim.set_link_latency(a.to_string(), b.to_string(), latency);
    }

    /// Restores the link's configured latency.
    pub(crate) fn reset_latency(&mut self, a: Host, b: Host) {
        self.log_fault(a, format!("messages to and from {b} are quick again"));
        self.sim.set_link_latency(a.to_string(), b.to_string(), self.config.tick);
        self.sim.set_link_max_message_latency(a.to_string(), b.to_string(), self.config.latency);
    }

    /// Sets the probability that a message breaks its link. Later messages may repair that link.
    pub(crate) fn set_loss_rate(&mut self, rate: f64) {
        self.log_fault(Host::Store, format!("any link may lose a message: {rate:.4}"));
        self.sim.set_fail_rate(rate);
    }

    /// A worker that has sent a write which has not yet reached the store.
    #[allow(dead_code, reason = "for `three_thousand_needs_fencing.rs`")]
    pub(crate) fn sender_of_write_in_flight(&self) -> Option<Host> {
        let store = self.sim.lookup(Host::Store.to_string());
        let mut sender = None;
        self.sim.links(|links| {
            for sent in links.flatten() {
                let (from, to) = sent.pair();
                if let Protocol::Tcp(Segment::Data(_, bytes)) = sent.protocol()
                    && to.ip() == store
                    && counter_store::is_write(bytes)
                {
                    sender = Some(from.ip());
                }
            }
        });
        Host::from_name(&self.sim.reverse_lookup(sender?)?)
    }

    /// On each link with a stalled connection, delivers the messages of all other connections.
    pub(super) fn deliver_unstalled_messages(&mut self) {
        let (sim, stalled_connections) = (&self.sim, &mut self.stalled_connections);
        for StalledConnection { link: (worker, node), stuck } in stalled_connections.iter_mut() {
            let (worker, node) = (sim.lookup(worker.to_string()), sim.lookup(node.to_string()));
            sim.links(|links| {
                for link in links.filter(
                    |link| matches!(link.pair(), pair if pair == (worker, node) || pair == (node, worker)),
                ) {
                    for sent in link {
                        let data = matches!(sent.protocol(), Protocol::Tcp(Segment::Data(..)));
                        if stuck.is_none() && data && sent.pair().0.ip() == worker {
                            *stuck = Some(sent.pair());
                        }
                        if *stuck != Some(sent.pair()) {
                            sent.deliver();
                        }
                    }
                }
            });
        }
    }
}
