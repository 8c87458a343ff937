//! Released items that no driver of this workspace uses. The scripts in this file serve hosts that were
//! written for 0.3.0, on nodes that have record version 2.

#![allow(deprecated, clippy::exhaustive_enums, clippy::exhaustive_structs)]

#[cfg_attr(not(test), deprecated(since = "0.6.0", note = "use `redlock::batch`"))]
pub mod batch;
mod display;
pub(crate) mod join;
pub(crate) mod message;
pub(crate) mod node;
#[cfg_attr(
    not(test),
    deprecated(since = "0.4.0", note = "admits two holders in rare schedules; use `rejoin`")
)]
pub mod recovery;
pub(crate) mod removal;
#[cfg_attr(
    not(test),
    deprecated(
        since = "0.4.0",
        note = "admits two holders in rare schedules; use `redlock::Session::renew`"
    )
)]
pub mod renewal;
pub(crate) mod session;
#[cfg_attr(not(test), deprecated(since = "0.4.0", note = "use `wait::acquisition`"))]
pub mod waiting;

/// Times the wait of a node that has no vote. The hash tag keeps it in the node record's slot.
#[deprecated(since = "0.4.0", note = "for node record 2; use `lua::Script`")]
pub const STOPWATCH: &str = "redfence:recovery:{redfence:node}";

/// The script behind [`recovery::Command`](crate::recovery::Command). Its header lists the arguments.
#[deprecated(since = "0.4.0", note = "for node record 2; use `lua::Script`")]
pub const RECOVERY: &str = include_str!("lua/recovery.lua");

/// Raises the token floor of a voting node, or declares its restarts safe.
#[deprecated(since = "0.4.0", note = "for node record 2; use `lua::Script`")]
pub const AMEND: &str = include_str!("lua/amend.lua");

/// [`Script::Acquire`] for a portable lease that one node has lost; see [`renewal`](crate::renewal).
#[deprecated(since = "0.4.0", note = "for node record 2; use `lua::Script`")]
pub const RESTORE: &str = concat!(include_str!("lua/restore.lua"), include_str!("lua/acquire.lua"));

/// The handshake of [`Script::Join`] with its writes left out, for read-only commands.
#[deprecated(since = "0.4.0", note = "for node record 2; use `lua::Script`")]
pub const PEEK: &str = concat!(
    "local call = redis.call\n",
    "local redis = {pcall = redis.pcall, error_reply = redis.error_reply,\n",
    "  call = function(name, ...) if name == 'HMGET' then return call(name, ...) end end}\n",
    include_str!("lua/join.lua"),
);

/// Precedes [`Script::Acquire`], and keeps its tokens above the server's clock in microseconds.
#[deprecated(since = "0.4.0", note = "for node record 2; use `lua::Script`")]
pub const CLOCK_BOUND: &str = include_str!("lua/clock.lua");

/// A Lua script that a node runs.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[deprecated(since = "0.4.0", note = "for node record 2; use `lua::Script`")]
pub enum Script {
    /// KEYS lock, record; ARGV owner, TTL, slot, hint.
    Acquire,
    /// KEYS lock, record; ARGV owner, counter, slot.
    Confirm,
    /// KEYS lock; ARGV owner, TTL.
    Extend,
    /// KEYS lock; ARGV owner, channel, the largest counter that the owner has seen.
    Release,
    /// KEYS lock, record; ARGV slot.
    Inspect,
    /// KEYS record; ARGV longest TTL, then a step of a join and its arguments, or nothing.
    Join,
}

impl Script {
    /// All scripts.
    pub const ALL: [Self; 6] =
        [Self::Acquire, Self::Confirm, Self::Extend, Self::Release, Self::Inspect, Self::Join];

    /// The Lua text.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Acquire => include_str!("lua/acquire.lua"),
            Self::Confirm => include_str!("lua/confirm.lua"),
            Self::Extend => include_str!("../node/lua/extend.lua"),
            Self::Release => include_str!("lua/release.lua"),
            Self::Inspect => include_str!("../node/lua/inspect.lua"),
            Self::Join => include_str!("lua/join.lua"),
        }
    }
}

/// [`Script::Acquire`], refused during another waiter's turn. A fifth argument is the caller's entry, or
/// [`UNORDERED`](crate::wait::waitlist::scripts::UNORDERED).
#[deprecated(since = "0.4.0", note = "for node record 2; use `lua::Script`")]
pub const ACQUIRE: &str = concat!(
    "local redis, KEYS, ARGV, tonumber = redis, KEYS, ARGV, tonumber\n",
    "if ARGV[5] or redis.pcall('GET', 'redfence:turn:' .. KEYS[1]) then\n",
    "local function grant()\n",
    include_str!("lua/acquire.lua"),
    "end\n",
    include_str!("../node/lua/waitlist/keys.lua"),
    include_str!("lua/gate.lua"),
    "end\n",
    include_str!("lua/acquire.lua"),
);

/// The grant of classic Redlock, refused during another waiter's turn. KEYS lock; ARGV owner, TTL, two unused
/// arguments, entry.
#[deprecated(since = "0.4.0", note = "for node record 2; use `lua::Script`")]
pub const ACQUIRE_CLASSIC: &str = concat!(
    "local function grant() return redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) end\n",
    include_str!("../node/lua/waitlist/keys.lua"),
    include_str!("lua/gate.lua"),
);

/// [`Script::Release`], which then gives the turn to the first waiter. An error in the list does not fail it.
#[deprecated(since = "0.4.0", note = "for node record 2; use `lua::Script`")]
pub const RELEASE: &str = concat!(
    "local redis, KEYS, ARGV = redis, KEYS, ARGV\n",
    "if redis.pcall('PTTL', 'redfence:waiters:' .. KEYS[1]) ~= -2 then\n",
    "local function release()\n",
    include_str!("lua/release.lua"),
    "end\n",
    "if release() == 0 then return 0 end\n",
    include_str!("../node/lua/waitlist/keys.lua"),
    include_str!("../node/lua/waitlist/call.lua"),
    "pcall(call, false, ARGV[3] or '')\n",
    "return 1\n",
    "end\n",
    include_str!("lua/release.lua"),
);

impl Script {
    /// The script that a driver sends: [`text`](Self::text), plus the wait list's code for a grant
    /// or release.
    pub const fn with_wait_list(self) -> &'static str {
        match self {
            Self::Acquire => ACQUIRE,
            Self::Release => RELEASE,
            Self::Confirm | Self::Extend | Self::Inspect | Self::Join => self.text(),
        }
    }
}
