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
    /// The index and the state of its seat, according to its own record.
    recorded: Option<(usize, Seat)>,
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
        let mut servers = Vec::new();
        let mut silent = NodeSet::EMPTY;
        for (index, probe) in probes.iter().enumerate() {
            let node = NodeId::new(index);
            let Some(probe) = probe else {
                silent.insert(node);
                continue;
            };
            servers.push(ProbedServer {
                node,
                probe,
                address_digest: address_digests[index],
                recorded: seating(probe, address_digests).map(|own| (own.seat, own.roster[own.seat])),
                is_same_process: same_process.contains(node),
            });
        }

        // Voters get their seats first, because a list can have both a voter and its copy.
        servers.sort_by_key(|server| !server.votes());
        let mut unseated = Vec::new();
        for server in servers {
            match roster.current_seat(&server) {
                Some(seat) => roster.occupants[seat] = Some(server.node),
                None => unseated.push(server),
            }
        }
        let held: Vec<_> = roster.occupants.iter().map(Option::is_some).collect();

        // A silent node keeps the seat at its address, so that no other server takes it.
        for node in silent.iter() {
            if let Some(seat) = roster.free_seat_at(address_digests[node.index()]) {
                roster.occupants[seat] = Some(node);
            }
        }

        // Servers with a right to a particular seat choose before those that may take any.
        unseated.sort_by_key(|server| {
            let has_seat_at_address = roster.free_seat_at(server.address_digest).is_some();
            let has_former_seat = roster.former_seat(server).is_some();
            (!has_seat_at_address, !has_former_seat, server.node)
        });
        for server in &unseated {
            roster.assign_seat(server, &held, mutants);
        }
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
        let changes_seat = seating(probe, address_digests).is_some_and(|own| own.seat != index);
        let is_replacement = is_new(probe) || changes_seat;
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
        self.occupants.iter().position(|occupant| *occupant == Some(node))
    }

    /// What a raise or an admission records at this node.
    pub(super) fn seating(&self, node: NodeId) -> Option<Seating> {
        Some(Seating { seat: self.seat_of(node)?, roster: self.seats.clone() })
    }

    /// The seating to store on a server that has lost its seat to another. It marks the seat as vacated, so
    /// that the server is not mistaken for an old dump after a restart.
    pub(super) fn vacated(&self, node: NodeId, probe: &Probe) -> Option<Seating> {
        if !self.replaced.union(self.superseded).contains(node) {
            return None;
        }
        let seat = probe.seating.as_ref()?.seat;
        let mut roster = self.seats.clone();
        *roster.get_mut(seat)? = Seat::VACATED;
        Some(Seating { seat, roster })
    }

    /// The seat that a server has recorded, if it is free and the server has its latest generation.
    fn current_seat(&self, server: &ProbedServer<'_>) -> Option<usize> {
        if server.has_vacated() {
            return None;
        }
        let (seat, recorded) = server.recorded?;
        (self.is_free(seat) && recorded.generation == self.seats[seat].generation).then_some(seat)
    }

    /// Finds a seat for a server without the latest generation, or marks it as replaced. `held` marks the
    /// seats whose latest servers have responded.
    fn assign_seat(&mut self, server: &ProbedServer<'_>, held: &[bool], mutants: Mutants) {
        let &ProbedServer { node, probe, address_digest, recorded, .. } = server;
        let has_no_generation =
            recorded.is_none_or(|(seat, recorded)| recorded.generation == 0 && held[seat]);
        // The server joined the cluster before seats were recorded.
        let predates_seats = !is_new(probe) && !server.has_vacated() && has_no_generation;
        let Some(seat) = self.choose_seat(server, held, predates_seats) else {
            self.replaced.insert(node);
            return;
        };
        self.occupants[seat] = Some(node);
        let latest = self.seats[seat];

        // Make a voter rejoin, unless it predates seats and is known to be its seat's original server. Once
        // any seat has a generation, a voter at an unknown address may be a server that was replaced.
        let is_known = latest.place == address_digest || self.seats.iter().all(|seat| seat.generation == 0);
        let is_original = predates_seats && latest.generation == 0 && is_known;
        if server.votes() && !is_original {
            self.displaced.insert(node);
        }

        // The rest concerns a server that returns to its own seat.
        let Some((recorded_seat, recorded)) = recorded else { return };
        if recorded_seat != seat {
            return;
        }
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
        } else if latest.place != address_digest && latest.place != recorded.place {
            self.moved.insert(node);
        }
    }

    /// The best free seat for a server without the latest generation, if it may take any.
    fn choose_seat(&self, server: &ProbedServer<'_>, held: &[bool], predates_seats: bool) -> Option<usize> {
        if let Some(seat) = self.free_seat_at(server.address_digest) {
            return Some(seat);
        }
        if let Some(seat) = self.former_seat(server) {
            return Some(seat);
        }
        let may_be_its_own =
            |seat: &Seat| if server.votes() { seat.generation == 0 } else { seat.replacements() == 0 };
        if predates_seats && let Some(seat) = self.find_free_seat(may_be_its_own) {
            return Some(seat);
        }
        // A server may take any free seat if it is new, or if another listed server has its recorded seat. In
        // that case the list names both, so neither replaces the other.
        let may_move = is_new(server.probe) || server.recorded.is_some_and(|(seat, _)| held[seat]);
        if !may_move {
            return None;
        }
        let position = server.node.index();
        if self.is_free(position) { Some(position) } else { self.find_free_seat(|_| true) }
    }

    /// The seat that a non-voter has recorded, if it may return to it: the seat's address is unchanged, or
    /// the record may be an old dump of the seat's latest server.
    fn former_seat(&self, server: &ProbedServer<'_>) -> Option<usize> {
        let (seat, recorded) = server.recorded?;
        if server.votes() || !self.is_free(seat) {
            return None;
        }
        let latest = self.seats[seat];
        let was_replaced = recorded.replacements() < latest.replacements();
        let may_be_dump = !server.has_vacated() && !server.is_same_process && !was_replaced;
        (recorded.place == latest.place || may_be_dump).then_some(seat)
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
        !self.votes() && self.recorded.is_some_and(|(_, recorded)| recorded == Seat::VACATED)
    }
}

/// The greatest generation of each seat that any node knows.
fn latest_seats(probes: &[Option<Probe>], address_digests: &[u64]) -> Vec<Seat> {
    let mut seatings = probes.iter().flatten().filter_map(|probe| seating(probe, address_digests));
    if let Some(first) = seatings.next() {
        let mut seats = first.roster.clone();
        for seating in seatings {
            for (latest, &seat) in seats.iter_mut().zip(&seating.roster) {
                *latest = seat.max(*latest);
            }
        }
        return seats;
    }

    // No node has recorded seats, so each address gets one.
    let mut seats: Vec<_> = address_digests.iter().map(|&place| Seat { generation: 0, place }).collect();
    // If the cluster predates seats, sort them by address digest, so that concurrent rejoins
    // agree on their order.
    if !probes.iter().flatten().all(is_new) {
        seats.sort_unstable();
    }
    seats
}

/// The seating that a node has recorded, unless it is for a cluster of another size.
fn seating<'a>(probe: &'a Probe, address_digests: &[u64]) -> Option<&'a Seating> {
    probe.seating.as_ref().filter(|known| known.roster.len() == address_digests.len())
}

fn is_new(probe: &Probe) -> bool {
    probe.record.epoch.is_none() && probe.record.high.unwrap_or(0) == 0
}
