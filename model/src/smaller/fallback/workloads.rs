//! The clients of each search. The first is the update whose progress is checked.

pub(super) const KEYS: usize = 2;

/// How a client writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// Without a lease. It takes priority after a conflict.
    Plain,
    /// Under its key's lock.
    Locked,
    /// Under its caller's lease, which never ends.
    Leased,
    /// The same with updates that never fall back.
    LeasedWithoutFallback,
    /// Without a condition, at any moment.
    Unconditional,
}

/// One client, which repeats its update without end unless it is `Leased`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Client {
    pub(super) kind: Kind,
    /// In the caller's order.
    pub(super) keys: &'static [usize],
    /// The ticks of one run of its function.
    pub(super) run: u8,
    /// The key whose lock its caller holds throughout.
    pub(super) holds: Option<usize>,
    /// Whether its function can wait for the lock that the first client's caller holds.
    pub(super) needs_callers_lock: bool,
}

impl Client {
    pub(super) fn may_fall_back(&self) -> bool {
        self.kind == Kind::Leased || (self.kind == Kind::Plain && self.keys.len() > 1)
    }
}

/// Who updates the keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Workload {
    Quick,
    Leader,
    Priorities,
    OtherLock,
    Pair,
    OwnLock,
    Cycle,
    Overtaken,
}

const fn client(kind: Kind, keys: &'static [usize], run: u8) -> Client {
    Client { kind, keys, run, holds: None, needs_callers_lock: false }
}

const QUICK: Client = client(Kind::Plain, &[0, 1], 0);
const LEADER: Client = client(Kind::Leased, &[0, 1], 1);
const LOCKED: [Client; KEYS] = [client(Kind::Locked, &[0], 1), client(Kind::Locked, &[1], 1)];

impl Workload {
    pub(super) fn clients(self) -> Vec<Client> {
        match self {
            Self::Quick => vec![QUICK, LOCKED[0], LOCKED[0], LOCKED[1], LOCKED[1]],
            Self::Leader => vec![LEADER, LOCKED[0], LOCKED[0], LOCKED[1], LOCKED[1]],
            Self::Priorities => vec![QUICK, client(Kind::Plain, &[0], 8), client(Kind::Plain, &[1], 3)],
            Self::OtherLock => vec![QUICK, QUICK, client(Kind::LeasedWithoutFallback, &[0], 3)],
            Self::Pair => vec![QUICK, Client { keys: &[1, 0], ..QUICK }, LOCKED[0], LOCKED[1]],
            Self::OwnLock => vec![Client { holds: Some(0), ..LEADER }, LOCKED[1], LOCKED[1]],
            Self::Cycle => vec![LEADER, LOCKED[0], Client { needs_callers_lock: true, ..LOCKED[1] }],
            Self::Overtaken => vec![LEADER, LOCKED[0], client(Kind::Unconditional, &[1], 0)],
        }
    }

    /// The ticks within which the first client's call ends. `None` if it can miss a lock, or be overtaken under its
    /// locks, without limit.
    pub(super) const fn bound(self) -> Option<u8> {
        match self {
            Self::Quick | Self::Leader | Self::OwnLock => Some(8),
            Self::Pair => Some(10),
            Self::OtherLock => Some(24),
            Self::Priorities => Some(48),
            Self::Cycle | Self::Overtaken => None,
        }
    }

    /// Whether the updates that are ahead always end within the wait for the locks.
    pub(super) const fn obtains_locks(self) -> bool {
        !matches!(self, Self::Priorities | Self::Cycle)
    }

    pub(super) const fn description(self) -> &'static str {
        match self {
            Self::Quick => "a quick update of 2 keys; for each, 2 clients with locked updates of 5 s",
            Self::Leader => {
                "a leased update of 2 keys, of 5 s; for each, 2 clients with locked updates of 5 s"
            }
            Self::Priorities => "a quick update of 2 keys; plain updates of 40 s and of 15 s",
            Self::OtherLock => "2 quick updates of 2 keys; leased updates of 15 s that never fall back",
            Self::Pair => "2 quick updates of the same 2 keys; for each, 1 client with locked updates of 5 s",
            Self::OwnLock => {
                "a leased update that holds the lock of 1 of its 2 keys; 2 clients lock the other"
            }
            Self::Cycle => {
                "a leased update of 2 keys; 2 locking clients, of which 1 can wait for the caller's lock"
            }
            Self::Overtaken => "a leased update of 2 keys; 1 locking client, and 1 with unconditional writes",
        }
    }
}
