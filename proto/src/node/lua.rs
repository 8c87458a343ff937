//! The Lua scripts that a node runs, for node record 3. The header of each file lists its arguments.
//!
//! [`apply`](crate::node::apply) and [`rejoin::node`](crate::rejoin::node) are their executable
//! specification, and `tests/redis/conformance` compares the two on Redis. The scripts name some keys themselves,
//! so send them through [`Namespace::script`](crate::node::namespace::Namespace::script).

/// A sorted set of the keys of all leases and tombstones. Hash tags keep these keys in the node record's
/// slot.
pub const INDEX: &str = "redfence:index:{redfence:node}";

/// The prefix of a tombstone's key. The owner value follows it.
pub const TOMBSTONE_PREFIX: &str = "redfence:ended:{redfence:node}:";

/// While this key exists, the node grants no new lock.
pub const QUARANTINE: &str = "redfence:quarantine:{redfence:node}";

/// A marker key that outlives every lease and tombstone that could not be indexed.
pub const UNLISTED: &str = "redfence:unlisted:{redfence:node}";

/// A hash that lists the [owners](crate::rejoin::Owners) of each lock's conflict value.
pub const CONFLICTS: &str = "redfence:conflicts:{redfence:node}";

/// Precedes [`Script::Acquire`], and keeps its tokens above the server's clock in microseconds.
pub const CLOCK_BOUND: &str = include_str!("lua/clock.lua");

// The acquire and release scripts each include their body twice: as a function for locks with waiters, and
// inline, so that a call without waiters creates no Lua closure.
const ACQUIRE: &str = concat!(
    "local redis, KEYS, ARGV, tonumber = redis, KEYS, ARGV, tonumber\n",
    "if ARGV[5] or redis.pcall('GET', 'redfence:turn:' .. KEYS[1]) then\n",
    "local function grant()\n",
    include_str!("lua/acquire.lua"),
    "end\n",
    include_str!("lua/waitlist/keys.lua"),
    include_str!("lua/waitlist/gate.lua"),
    "end\n",
    include_str!("lua/acquire.lua"),
);

macro_rules! release {
    () => {
        concat!(
            "if redis.pcall('PTTL', 'redfence:waiters:' .. KEYS[1]) ~= -2 then\n",
            "local function release()\n",
            include_str!("lua/release.lua"),
            "end\n",
            "local released, stays = release()\n",
            "if released == 0 or stays then return released end\n",
            include_str!("lua/waitlist/keys.lua"),
            include_str!("lua/waitlist/call.lua"),
            "pcall(call, false, ARGV[3] or '')\n",
            "return 1\n",
            "end\n",
            include_str!("lua/release.lua"),
        )
    };
}

/// A Lua script that a node runs.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Script {
    /// A grant or a restoration, refused during another waiter's turn. A fifth argument is the caller's
    /// entry in the wait list, or [`UNORDERED`](crate::wait::waitlist::scripts::UNORDERED).
    Acquire,
    /// A classic grant for a waiter. KEYS lock; ARGV owner, TTL, two unused arguments, entry.
    AcquireClassic,
    /// Raises a counter for the key's owner.
    Confirm,
    /// A classic extension.
    Extend,
    /// A fenced extension or check.
    Renew,
    /// A release, which then gives the turn to the first waiter.
    Release,
    /// A release that leaves a tombstone, unless the node is still in a given epoch.
    End,
    /// Reads a lock.
    Inspect,
    /// The handshake, and the steps of a join.
    Join,
    /// Reads or writes a page of a rejoin.
    Copy,
    /// Removes expired names from the index.
    Sweep,
    /// Converts the leases of release 0.3.0.
    Convert,
    /// Raises the token floor of a voting node, or declares its restarts safe.
    Amend,
    /// A [batch](crate::redlock::batch) of grants for clients that are not in the wait list.
    AcquireMany,
    /// A [batch](crate::redlock::batch) of fenced extensions.
    RenewMany,
    /// A [batch](crate::redlock::batch) of releases.
    ReleaseMany,
}

impl Script {
    /// All scripts.
    pub const ALL: [Self; 16] = [
        Self::Acquire,
        Self::AcquireClassic,
        Self::Confirm,
        Self::Extend,
        Self::Renew,
        Self::Release,
        Self::End,
        Self::Inspect,
        Self::Join,
        Self::Copy,
        Self::Sweep,
        Self::Convert,
        Self::Amend,
        Self::AcquireMany,
        Self::RenewMany,
        Self::ReleaseMany,
    ];

    /// For a batch, the script that runs one of its members singly.
    pub const fn member(self) -> Option<Self> {
        match self {
            Self::AcquireMany => Some(Self::Acquire),
            Self::RenewMany => Some(Self::Renew),
            Self::ReleaseMany => Some(Self::Release),
            _ => None,
        }
    }

    /// The Lua text.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Acquire => ACQUIRE,
            Self::AcquireClassic => concat!(
                "local function grant() return redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) end\n",
                include_str!("lua/waitlist/keys.lua"),
                include_str!("lua/waitlist/gate.lua"),
            ),
            Self::Confirm => include_str!("lua/confirm.lua"),
            Self::Extend => include_str!("lua/extend.lua"),
            Self::Renew => concat!(include_str!("lua/entries.lua"), include_str!("lua/renew.lua")),
            Self::Release => concat!("local redis, KEYS, ARGV = redis, KEYS, ARGV\n", release!()),
            Self::End => concat!(
                "local redis, KEYS, ARGV = redis, KEYS, ARGV\n",
                "local vote = ARGV[6] ~= 'classic' and redis.call('HMGET', KEYS[2], 'vote')[1]\n",
                // The usual release, which creates no closure.
                "if vote == ARGV[6] then\n",
                release!(),
                "end\n",
                "local function release()\n",
                release!(),
                "end\n",
                include_str!("lua/entries.lua"),
                include_str!("lua/end.lua"),
            ),
            Self::Inspect => include_str!("lua/inspect.lua"),
            Self::Join => concat!(include_str!("lua/handshake.lua"), include_str!("lua/join.lua")),
            Self::Copy => concat!(
                include_str!("lua/handshake.lua"),
                include_str!("lua/entries.lua"),
                include_str!("lua/copy.lua"),
            ),
            Self::Sweep => concat!(include_str!("lua/entries.lua"), include_str!("lua/sweep.lua")),
            Self::Convert => concat!(include_str!("lua/entries.lua"), include_str!("lua/convert.lua")),
            Self::Amend => include_str!("lua/amend.lua"),
            Self::AcquireMany => {
                concat!(
                    include_str!("lua/many.lua"),
                    include_str!("lua/entries.lua"),
                    include_str!("lua/acquire_many.lua")
                )
            }
            Self::RenewMany => concat!(
                include_str!("lua/many.lua"),
                include_str!("lua/entries.lua"),
                include_str!("lua/renew_many.lua")
            ),
            Self::ReleaseMany => concat!(
                include_str!("lua/many.lua"),
                "local function single(KEYS, ARGV)\n",
                release!(),
                "end\n",
                include_str!("lua/release_many.lua"),
            ),
        }
    }
}
