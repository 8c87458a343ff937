//! The wait list on the wire: its Lua scripts, keys and channels.
//!
//! [`ACQUIRE`] and [`RELEASE`] wrap the unchanged texts of [`Script::Acquire`] and [`Script::Release`],
//! take the same arguments, and are what the driver sends. Each includes its text twice, so that a call
//! without waiters creates no closure.

use crate::scripts::Script;

/// [`Script::Acquire`], refused during another waiter's turn. A fifth argument is the caller's entry, or
/// [`UNORDERED`].
pub const ACQUIRE: &str = concat!(
    "local redis, KEYS, ARGV, tonumber = redis, KEYS, ARGV, tonumber\n",
    "if ARGV[5] or redis.pcall('GET', 'redfence:turn:' .. KEYS[1]) then\n",
    "local function grant()\n",
    include_str!("../scripts/acquire.lua"),
    "end\n",
    include_str!("../scripts/waitlist/keys.lua"),
    include_str!("../scripts/waitlist/gate.lua"),
    "end\n",
    include_str!("../scripts/acquire.lua"),
);

/// The same for classic Redlock. KEYS lock; ARGV owner, TTL, two unused arguments, entry.
pub const ACQUIRE_CLASSIC: &str = concat!(
    "local function grant() return redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) end\n",
    include_str!("../scripts/waitlist/keys.lua"),
    include_str!("../scripts/waitlist/gate.lua"),
);

/// [`Script::Release`], which then calls the first waiter. An error in the list does not fail it.
pub const RELEASE: &str = concat!(
    "local redis, KEYS, ARGV = redis, KEYS, ARGV\n",
    "if redis.pcall('PTTL', 'redfence:waiters:' .. KEYS[1]) ~= -2 then\n",
    "local function release()\n",
    include_str!("../scripts/release.lua"),
    "end\n",
    "if release() == 0 then return 0 end\n",
    include_str!("../scripts/waitlist/keys.lua"),
    include_str!("../scripts/waitlist/call.lua"),
    "pcall(call, false, ARGV[3] or '')\n",
    "return 1\n",
    "end\n",
    include_str!("../scripts/release.lua"),
);

/// Enters or leaves the list. Its header lists the arguments.
pub const WAIT: &str = concat!(
    include_str!("../scripts/waitlist/keys.lua"),
    include_str!("../scripts/waitlist/call.lua"),
    include_str!("../scripts/waitlist/wait.lua"),
);

/// Reads the list. Its header lists the arguments.
pub const SHOW: &str = concat!(
    include_str!("../scripts/waitlist/keys.lua"),
    include_str!("../scripts/waitlist/call.lua"),
    include_str!("../scripts/waitlist/show.lua"),
);

/// In place of an entry: the caller cannot use the list, and ignores it.
pub const UNORDERED: &str = "*";

/// Followed by a lock key, names the sorted set of its waiters.
pub const LIST_PREFIX: &str = "redfence:waiters:";

/// Followed by a lock key, names the key that says whose turn it is.
pub const TURN_PREFIX: &str = "redfence:turn:";

/// Followed by a client's ID, names its channel. No lock has such a channel, because lock keys cannot
/// begin with `redfence:`.
pub const CHANNEL_PREFIX: &str = "redfence:released:redfence:";

impl Script {
    /// The text that the driver sends: [`text`](Self::text), with the wait list where it has a part.
    pub const fn with_wait_list(self) -> &'static str {
        match self {
            Self::Acquire => ACQUIRE,
            Self::Release => RELEASE,
            Self::Confirm | Self::Extend | Self::Inspect | Self::Join => self.text(),
        }
    }
}
