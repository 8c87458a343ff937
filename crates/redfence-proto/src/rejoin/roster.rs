//! Which servers are the cluster's nodes (`R22`).
//!
//! A cluster of N nodes has N seats. A server that joins without a seat takes one, and the raise of that
//! join records a higher generation of the seat on a quorum. The seat's previous server is then *replaced*:
//! no later run raises or admits it, so lists that differ in one address cannot both have a quorum.
//!
//! Each seat also records a digest of its server's address. It tells a node that is back with old data from
//! one that was replaced, and keeps the seats of silent nodes free. A client that spells the addresses
//! differently goes by the position in its list. A wrong guess costs the silent node its vote until it has
//! rejoined. Only the servers of a cluster that is older than its roster are trusted by their address.

use core::fmt;
use core::str::FromStr;

use super::message::Probe;
use crate::{NodeId, NodeSet};

/// One place in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Seat {
    /// How often it was given to a server. 0 for the servers of a cluster that is older than its roster.
    pub generation: u64,
    /// A digest of the address that the server had then.
    pub place: u64,
}

/// A node's own seat, and all seats as it knows them.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Seating {
    /// An index into `roster`.
    pub seat: usize,
    /// One entry for each node.
    pub roster: Vec<Seat>,
}

/// The membership that follows from one probe of all nodes.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Roster {
    pub(super) seats: Vec<Seat>,
    pub(super) taken: Vec<Option<NodeId>>,
    /// Servers whose seat belongs to another server, which is not in this client's list.
    pub(super) replaced: NodeSet,
    /// Voters that need a new seat, and so must rejoin as if they had lost their data.
    pub(super) displaced: NodeSet,
}

impl Roster {
    /// `places` has a digest of each node's address. If it is empty, membership is not tracked.
    pub(super) fn of(probes: &[Option<Probe>], places: &[u64]) -> Self {
        let clusters = || probes.iter().flatten().filter_map(|probe| Some(probe.record.terms?.cluster));
        // The join refuses nodes of different clusters.
        if places.len() != probes.len() || clusters().min() != clusters().max() {
            return Self::default();
        }
        let seating =
            |probe: &Probe| probe.seating.clone().filter(|known| known.roster.len() == places.len());
        let nodes =
            || probes.iter().enumerate().filter_map(|(at, probe)| Some((NodeId::new(at), probe.as_ref()?)));
        let known = nodes().filter_map(|(_, probe)| seating(probe)).map(|known| known.roster);
        let latest = known.reduce(|one, other| one.into_iter().zip(other).map(|(a, b)| a.max(b)).collect());
        let seats = latest.unwrap_or_else(|| {
            let mut seats: Vec<_> = places.iter().map(|&place| Seat { generation: 0, place }).collect();
            // The voters of an older cluster have no seats yet, so rival runs must agree on an order.
            if !probes.iter().flatten().all(is_new) {
                seats.sort_unstable();
            }
            seats
        });
        let mut roster = Self { taken: vec![None; seats.len()], seats, ..Self::default() };

        let mut seatless = Vec::new();
        for (node, probe) in nodes() {
            let own = seating(probe).map(|own| (own.seat, own.roster[own.seat].generation));
            match own {
                Some((seat, generation))
                    if roster.is_free(seat) && generation == roster.seats[seat].generation =>
                {
                    roster.taken[seat] = Some(node);
                }
                _ => seatless.push((node, probe, own)),
            }
        }
        let held: Vec<_> = roster.taken.iter().map(Option::is_some).collect();
        let at = |roster: &Self, node: usize| roster.find(|seat| seat.place == places[node]);
        for silent in (0..probes.len()).filter(|node| probes[*node].is_none()) {
            if let Some(seat) = at(&roster, silent) {
                roster.taken[seat] = Some(NodeId::new(silent));
            }
        }
        let has_changed = roster.seats.iter().any(|seat| seat.generation > 0);
        seatless.sort_by_key(|(node, ..)| at(&roster, node.index()).is_none());
        for (node, probe, own) in seatless {
            let is_new = is_new(probe);
            let is_founder = !is_new && own.is_none_or(|(seat, generation)| generation == 0 && held[seat]);
            // If its successor is in this list too, it was not replaced: that node took the wrong seat.
            let may_move = is_new || own.is_some_and(|(seat, _)| held[seat]);
            let seat = at(&roster, node.index())
                .or_else(|| roster.find(|seat| is_founder && seat.generation == 0))
                .or_else(|| Some(node.index()).filter(|seat| may_move && roster.is_free(*seat)))
                .or_else(|| roster.find(|_| may_move));
            let Some(seat) = seat else {
                roster.replaced.insert(node);
                continue;
            };
            roster.taken[seat] = Some(node);
            let Seat { generation, place } = roster.seats[seat];
            // Once a server has been replaced, one at an unknown address may be that server.
            if !is_founder || generation > 0 || (has_changed && place != places[node.index()]) {
                roster.seats[seat] =
                    Seat { generation: generation.saturating_add(1), place: places[node.index()] };
                if probe.record.epoch.is_some() {
                    roster.displaced.insert(node);
                }
            }
        }
        roster
    }

    /// What to record at this node.
    pub(super) fn seating(&self, node: NodeId) -> Option<Seating> {
        let seat = self.taken.iter().position(|taken| *taken == Some(node))?;
        Some(Seating { seat, roster: self.seats.clone() })
    }

    fn is_free(&self, seat: usize) -> bool {
        self.taken[seat].is_none()
    }

    fn find(&self, test: impl Fn(&Seat) -> bool) -> Option<usize> {
        (0..self.seats.len()).find(|seat| self.is_free(*seat) && test(&self.seats[*seat]))
    }
}

fn is_new(probe: &Probe) -> bool {
    probe.record.epoch.is_none() && probe.record.high.unwrap_or(0) == 0
}

impl fmt::Display for Seating {
    /// As the node record holds it: `1 3:77 1:12 1:40`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.seat)?;
        self.roster.iter().try_for_each(|seat| write!(f, " {}:{}", seat.generation, seat.place))
    }
}

impl FromStr for Seating {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let seat = |word: &str| {
            let (generation, place) = word.split_once(':')?;
            Some(Seat { generation: generation.parse().ok()?, place: place.parse().ok()? })
        };
        let mut words = text.split(' ');
        let own = words.next().and_then(|word| word.parse().ok());
        match (own, words.map(seat).collect::<Option<Vec<_>>>()) {
            (Some(seat), Some(roster)) if seat < roster.len() => Ok(Self { seat, roster }),
            _ => Err("a seating is an index followed by GENERATION:PLACE for each node"),
        }
    }
}
