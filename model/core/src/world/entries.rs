//! What a node has besides its lock key and counters: tombstones, the quarantine and its seat.

use redfence_proto::rejoin::{self, Seat, Seating};

use super::link::to_u8;
use super::owner::Signer;
use super::settings::{MAX_NODES, Time};

/// Only attempts whose number is below this limit can have a tombstone, so that those of four clients fit in 16 bits.
const MAX_ATTEMPTS: u8 = 4;

/// What an admission adds to the generation of its seat.
const GENERATION_STRIDE: u64 = 1 << 20;

/// A compact form of a node's tombstones, quarantine and seating.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Entries {
    /// The owners that have a tombstone, one bit each. Tombstones never expire here, and no decision depends
    /// on whether the lease was released or broken.
    tombstones: u16,
    /// Ticks until the node grants new locks again.
    pub quarantine: u8,
    /// The node's own seat, counted from 1; 0 if it has none.
    seat: u8,
    /// Each seat as [`pack`] encodes it; 0 after the last.
    roster: [u16; MAX_NODES],
}

impl Entries {
    /// The owners that have a tombstone.
    pub fn ended(self) -> impl Iterator<Item = Signer> {
        // Most nodes have no tombstone, so stop at the highest bit.
        let used_bits = to_u8((u16::BITS - self.tombstones.leading_zeros()).into());
        let set_bits = (0..used_bits).filter(move |bit| self.tombstones >> bit & 1 == 1);
        set_bits.map(|bit| Signer::new(bit / MAX_ATTEMPTS, bit % MAX_ATTEMPTS))
    }

    /// Packs the tombstones and the quarantine into one word, with clients renumbered by `permutation`.
    pub(super) fn pack_word(self, permutation: impl Fn(Signer) -> Signer) -> u32 {
        u32::from(bits(self.ended().map(permutation))) << 8 | u32::from(self.quarantine)
    }

    /// Packs the node's own seat and its list of all seats into one word.
    pub(super) fn seating_word(self) -> u128 {
        self.roster.into_iter().fold(self.seat.into(), |word, seat| word << 16 | u128::from(seat))
    }

    /// Clears the seats, which are lost together with the node record.
    pub(super) fn without_record(self) -> Self {
        Self { seat: 0, roster: [0; MAX_NODES], ..self }
    }

    pub(super) fn seating(self) -> Option<Seating> {
        let seat = usize::from(self.seat.checked_sub(1)?);
        let roster = self.roster.into_iter().take_while(|seat| *seat != 0);
        Some(Seating { seat, roster: roster.map(unpack).collect() })
    }

    pub(super) fn from_node(node: &rejoin::node::Node, time: Time) -> Self {
        let mut entries = Self {
            tombstones: bits(node.tombstones.keys().map(|owner| Signer::from_owner(*owner))),
            // In an untimed model the quarantine may end at once, and until then it would only refuse grants.
            quarantine: if time == Time::Untimed { 0 } else { to_u8(node.quarantine) },
            ..Self::default()
        };
        if let Some(Seating { seat, roster }) = &node.seating {
            entries.seat = to_u8(*seat as u64 + 1);
            for (packed, seat) in entries.roster.iter_mut().zip(roster) {
                *packed = pack(*seat);
            }
        }
        entries
    }
}

/// Packs a seat, with four bits each for its admission count, replacement count and address. The result is
/// never 0, even for a vacated seat.
fn pack(seat: Seat) -> u16 {
    let admissions = seat.generation / GENERATION_STRIDE;
    let replacements = seat.generation % GENERATION_STRIDE;
    let mut word = 1;
    for part in [admissions, replacements, seat.place] {
        assert!(part < 16, "{seat:?} does not fit");
        word = word << 4 | u16::from(to_u8(part));
    }
    word
}

fn unpack(word: u16) -> Seat {
    let part = |shift: u32| u64::from(word >> shift & 15);
    Seat { generation: part(8) * GENERATION_STRIDE + part(4), place: part(0) }
}

/// The value of [`Entries::tombstones`] for these owners.
fn bits(owners: impl Iterator<Item = Signer>) -> u16 {
    owners.fold(0, |bits, owner| {
        let client = owner.client().expect("only a client's lease leaves a tombstone");
        assert!(owner.attempt() < MAX_ATTEMPTS, "the tombstone of {owner:?} does not fit");
        bits | 1 << (client * MAX_ATTEMPTS + owner.attempt())
    })
}
