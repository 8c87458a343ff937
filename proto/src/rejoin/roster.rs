//! Which servers are the cluster's nodes (`R22`).
//!
//! Quorums intersect only if each node is one server. But a node can be replaced, or copied by promoting a
//! replica, while its old server still answers some client. A copy looks exactly like a restart.
//!
//! A cluster of N nodes therefore has N seats, and every admission takes a greater generation of its seat,
//! which the raise records on a quorum. A voter with an older generation is never raised again. That rule is
//! proved, and allows any server to rejoin as a new one.
//!
//! The rest of this module keeps two servers from taking a seat from each other for ever. Each seat records a
//! digest of its server's address, and an old server at another address is *replaced*. If a client writes the
//! addresses differently, no digest matches, so it infers a server's seat from the node record, or else from
//! the position in its list. If it wrongly takes a silent node's seat, that node must rejoin to vote again.

use super::message::Probe;
use super::seat::{Seat, Seating};
use crate::mutant::{Mutants, mutated};
use crate::{NodeId, NodeSet};

/// The membership that follows from one probe of all nodes.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Roster {
    pub(super) seats: Vec<Seat>,
    pub(super) occupants: Vec<Option<NodeId>>,
    /// Servers whose seat belongs to another server, which is not in this client's list.
    pub(super) replaced: NodeSet,
    /// Voters that need a new generation, and so must rejoin as if they had lost their data.
    pub(super) displaced: NodeSet,
    /// Servers that return to their seat with an older generation.
    pub(super) outdated: NodeSet,
    /// The outdated servers that were still running after a successor was admitted at the same address.
    pub(super) superseded: NodeSet,
    /// The outdated servers, other than superseded ones, whose seat is now recorded at another address.
    pub(super) moved: NodeSet,
    /// Superseded servers whose successor was admitted so recently that it is presumed to be running.
    pub(super) deferred: NodeSet,
}

/// A server that has responded.
struct ProbedServer<'a> {
    node: NodeId,
    probe: &'a Probe,
    address_digest: u64,
    /// Its seat, according to its own record.
    own: Option<(usize, Seat)>,
    /// The server has not restarted since it last voted, so its record is not from an old dump.
    is_same_process: bool,
}

impl Roster {
    /// Assigns the seats. If `address_digests` is empty, membership is not tracked.
    pub(super) fn of(
        probes: &[Option<Probe>],
        address_digests: &[u64],
        same_process: NodeSet,
        mutants: Mutants,
    ) -> Self {
        let clusters = || probes.iter().flatten().filter_map(|probe| Some(probe.record.terms?.cluster));
        // Assign no seats if the nodes belong to different clusters, because the join refuses them anyway.
        if address_digests.len() != probes.len() || clusters().min() != clusters().max() {
            return Self::default();
        }
        let mut roster = Self {
            seats: latest_seats(probes, address_digests),
            occupants: vec![None; address_digests.len()],
            ..Self::default()
        };
        let server = |index: usize| {
            let node = NodeId::new(index);
            let probe = probes[index].as_ref()?;
            let own = seating(probe, address_digests).map(|own| (own.seat, own.roster[own.seat]));
            Some(ProbedServer {
                node,
                probe,
                address_digest: address_digests[index],
                own,
                is_same_process: same_process.contains(node),
            })
        };
        let mut servers: Vec<_> = (0..probes.len()).filter_map(server).collect();
        // Voters get their seats first, because a list can have both a voter and its copy.
        servers.sort_by_key(|server| !server.votes());
        servers.retain(|server| !roster.keep_seat(server));
        let held: Vec<_> = roster.occupants.iter().map(Option::is_some).collect();
        for silent in (0..probes.len()).filter(|node| probes[*node].is_none()) {
            if let Some(seat) = roster.free_seat_at(address_digests[silent]) {
                roster.occupants[seat] = Some(NodeId::new(silent));
            }
        }
        servers.sort_by_key(|server| {
            (
                roster.free_seat_at(server.address_digest).is_none(),
                roster.former_seat(server).is_none(),
                server.node,
            )
        });
        servers.iter().for_each(|server| roster.assign_seat(server, &held, mutants));
        roster
    }

    /// Takes the next generation of this node's seat, for its admission.
    pub(super) fn admit(
        &mut self,
        node: NodeId,
        probe: &Probe,
        address_digests: &[u64],
        is_bootstrap: bool,
        mutants: Mutants,
    ) {
        let Some(index) = self.seat_of(node) else { return };
        let is_replacement =
            is_new(probe) || seating(probe, address_digests).is_some_and(|own| own.seat != index);
        if mutated!(mutants, SameGeneration) && !is_replacement && !self.outdated.contains(node) {
            return;
        }
        let seat = &mut self.seats[index];
        seat.generation = seat.next_generation(probe.time, is_replacement);
        // Keep the recorded address in a bootstrap. Otherwise, after an interrupted one, a client that writes
        // the addresses differently would conclude that most nodes have moved.
        if is_replacement || !is_bootstrap {
            seat.place = address_digests[node.index()];
        }
    }

    pub(super) fn seat_of(&self, node: NodeId) -> Option<usize> {
        self.occupants.iter().position(|occupants| *occupants == Some(node))
    }

    /// What a raise or an admission records at this node.
    pub(super) fn seating(&self, node: NodeId) -> Option<Seating> {
        Some(Seating { seat: self.seat_of(node)?, roster: self.seats.clone() })
    }

    /// The seating to store on a server that has lost its seat to another. It marks the seat as vacated, so
    /// that the server is not mistaken for an old dump after a restart.
    pub(super) fn vacated(&self, node: NodeId, probe: &Probe) -> Option<Seating> {
        let seat = probe.seating.as_ref()?.seat;
        let mut roster = self.seats.clone();
        *roster.get_mut(seat)? = Seat::VACATED;
        self.replaced.union(self.superseded).contains(node).then_some(Seating { seat, roster })
    }

    /// Gives a server its recorded seat if it has the latest generation. Returns whether it did.
    fn keep_seat(&mut self, server: &ProbedServer<'_>) -> bool {
        let Some((seat, own)) = server.own.filter(|_| !server.has_vacated()) else { return false };
        let keeps = self.is_free(seat) && own.generation == self.seats[seat].generation;
        if keeps {
            self.occupants[seat] = Some(server.node);
        }
        keeps
    }

    /// Finds a seat for a server without the latest generation, or marks it as replaced. `held` marks the
    /// seats whose latest servers have responded.
    fn assign_seat(&mut self, server: &ProbedServer<'_>, held: &[bool], mutants: Mutants) {
        let &ProbedServer { node, probe, address_digest, own, .. } = server;
        // The server joined the cluster before seats were recorded.
        let predates_seats = !is_new(probe)
            && !server.has_vacated()
            && own.is_none_or(|(seat, own)| own.generation == 0 && held[seat]);
        let is_original =
            |seat: &Seat| if server.votes() { seat.generation == 0 } else { seat.replacements() == 0 };
        // A server may take any free seat if it is new, or if another listed server has its recorded seat. In
        // that case the list names both, so neither replaces the other.
        let may_move = is_new(probe) || own.is_some_and(|(seat, _)| held[seat]);
        let seat = self
            .free_seat_at(address_digest)
            .or_else(|| self.former_seat(server))
            .or_else(|| self.find_free_seat(|seat| predates_seats && is_original(seat)))
            .or_else(|| Some(node.index()).filter(|seat| may_move && self.is_free(*seat)))
            .or_else(|| self.find_free_seat(|_| may_move));
        let Some(seat) = seat else {
            self.replaced.insert(node);
            return;
        };
        self.occupants[seat] = Some(node);
        let latest = self.seats[seat];
        // Make a voter rejoin, unless it predates seats and is known to be its seat's original server. Once
        // any seat has a generation, a voter at an unknown address may be a server that was replaced.
        let is_known = latest.place == address_digest || self.seats.iter().all(|seat| seat.generation == 0);
        if server.votes() && !(predates_seats && latest.generation == 0 && is_known) {
            self.displaced.insert(node);
        }
        let Some((_, own)) = own.filter(|(former, _)| *former == seat) else { return };
        self.outdated.insert(node);
        if server.has_vacated() && latest.is_recent(probe.time) {
            self.deferred.insert(node);
        }
        // Attaching a replica costs an original its vote, so it rarely has one. A claimed server is exempt:
        // the newer generation may be its own, from a join that has not admitted it yet.
        let has_kept_running =
            server.is_same_process && probe.record.joining.is_none() && !mutated!(mutants, LostVoteIsRestart);
        if server.votes() || server.has_vacated() || has_kept_running {
            self.superseded.insert(node);
        } else if latest.place != address_digest && latest.place != own.place {
            self.moved.insert(node);
        }
    }

    /// The seat that a non-voter has recorded, if it may return to it: the seat's address is unchanged, or
    /// the record may be an old dump of the seat's latest server.
    fn former_seat(&self, server: &ProbedServer<'_>) -> Option<usize> {
        let (seat, own) = server.own.filter(|(seat, _)| !server.votes() && self.is_free(*seat))?;
        let latest = self.seats[seat];
        let may_be_dump =
            !server.has_vacated() && !server.is_same_process && own.replacements() >= latest.replacements();
        (own.place == latest.place || may_be_dump).then_some(seat)
    }

    fn free_seat_at(&self, address_digest: u64) -> Option<usize> {
        self.find_free_seat(|seat| seat.place == address_digest)
    }

    fn is_free(&self, seat: usize) -> bool {
        self.occupants[seat].is_none()
    }

    fn find_free_seat(&self, test: impl Fn(&Seat) -> bool) -> Option<usize> {
        (0..self.seats.len()).find(|seat| self.is_free(*seat) && test(&self.seats[*seat]))
    }
}

impl ProbedServer<'_> {
    const fn votes(&self) -> bool {
        self.probe.record.epoch.is_some()
    }

    fn has_vacated(&self) -> bool {
        !self.votes() && self.own.is_some_and(|(_, own)| own == Seat::VACATED)
    }
}

/// The greatest generation of each seat that any node knows.
fn latest_seats(probes: &[Option<Probe>], address_digests: &[u64]) -> Vec<Seat> {
    let known =
        probes.iter().flatten().filter_map(|probe| Some(seating(probe, address_digests)?.roster.clone()));
    let latest = known.reduce(|one, other| one.into_iter().zip(other).map(|(a, b)| a.max(b)).collect());
    latest.unwrap_or_else(|| {
        let mut seats: Vec<_> = address_digests
            .iter()
            .map(|&address_digest| Seat { generation: 0, place: address_digest })
            .collect();
        // If the cluster predates seats, sort them by address digest, so that concurrent rejoins
        // agree on their order.
        if !probes.iter().flatten().all(is_new) {
            seats.sort_unstable();
        }
        seats
    })
}

fn seating<'a>(probe: &'a Probe, address_digests: &[u64]) -> Option<&'a Seating> {
    probe.seating.as_ref().filter(|known| known.roster.len() == address_digests.len())
}

fn is_new(probe: &Probe) -> bool {
    probe.record.epoch.is_none() && probe.record.high.unwrap_or(0) == 0
}
