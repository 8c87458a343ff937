//! A seat and its generations, as the node record holds them.

use core::fmt;
use core::str::FromStr;

/// Every admission adds a multiple of this to the generation. The generation modulo this value counts the
/// replacements: servers that took the seat without its data. Release 0.4.0 counts only those admissions.
const GENERATION_STRIDE: u64 = 1 << 20;

/// Clocks from this many milliseconds on (the year 2248) are ignored, so that they cannot exhaust
/// the generations.
const MAX_CLOCK_MS: u64 = 1 << 43;

/// For this many milliseconds after a copied server's admission, the original cannot take the seat back.
/// Clients may resolve the shared address to the original for that long.
const RECLAIM_DELAY_MS: u64 = 60_000;

/// One node's position in the cluster, which outlasts its server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Seat {
    /// Grows with every admission. 0 for a server that joined before seats were recorded.
    pub generation: u64,
    /// A digest of the server's address at its admission.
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

impl Seat {
    /// The value that a server stores for its own seat once it is known to have a successor.
    pub(super) const VACATED: Self = Self { generation: 0, place: 0 };

    /// The clock in milliseconds when the generation was chosen, unless that clock was behind or unusable.
    const fn strides(self) -> u64 {
        self.generation / GENERATION_STRIDE
    }

    pub(super) const fn replacements(self) -> u64 {
        self.generation % GENERATION_STRIDE
    }

    /// Whether this generation was chosen before `time`, in microseconds on the clock of the seat's server.
    pub(super) const fn precedes(self, time: u64) -> bool {
        let millis = time / 1_000;
        millis < MAX_CLOCK_MS && self.strides() < millis
    }

    /// Whether this generation was chosen shortly before `time`, which is 0 if the clock cannot be read.
    pub(super) const fn is_recent(self, time: u64) -> bool {
        time > 0 && self.strides().abs_diff(time / 1_000) < RECLAIM_DELAY_MS
    }

    /// Returns the next generation. Any greater value would be safe. It is derived from the server's clock so
    /// that it also exceeds generations that abandoned runs left on silent nodes. Such a generation would
    /// otherwise revoke the server's vote when its node returns.
    pub(super) const fn next_generation(self, time: u64, is_replacement: bool) -> u64 {
        let strides = if self.precedes(time) { time / 1_000 } else { self.strides() + 1 };
        let replacements = self.replacements() + is_replacement as u64;
        strides.saturating_mul(GENERATION_STRIDE).saturating_add(replacements)
    }
}

impl Seating {
    pub(super) fn is_vacated(&self) -> bool {
        self.roster.get(self.seat) == Some(&Seat::VACATED)
    }
}

impl fmt::Display for Seating {
    /// The format of the node record, such as `1 3:77 1:12 1:40`: the own seat, then each generation and
    /// address digest.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.seat)?;
        self.roster.iter().try_for_each(|seat| write!(f, " {}:{}", seat.generation, seat.place))
    }
}

impl FromStr for Seating {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse_seat = |word: &str| {
            let (generation, place) = word.split_once(':')?;
            Some(Seat { generation: generation.parse().ok()?, place: place.parse().ok()? })
        };
        let mut words = text.split(' ');
        let own = words.next().and_then(|word| word.parse().ok());
        let roster: Option<Vec<_>> = words.map(parse_seat).collect();
        match (own, roster) {
            (Some(seat), Some(roster)) if seat < roster.len() => Ok(Self { seat, roster }),
            _ => Err("a seating is an index followed by GENERATION:PLACE for each node"),
        }
    }
}
