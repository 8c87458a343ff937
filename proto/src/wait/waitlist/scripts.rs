//! The wait list on the wire: its Lua scripts, keys and channels.
//!
//! The scripts that acquire and release a lock are in [`lua`](crate::node::lua).

/// Enters or leaves the list. Its header lists the arguments.
pub const WAIT: &str = concat!(
    include_str!("../../node/lua/waitlist/keys.lua"),
    include_str!("../../node/lua/waitlist/call.lua"),
    include_str!("../../node/lua/waitlist/wait.lua"),
);

/// Reads the list. Its header lists the arguments.
pub const SHOW: &str = concat!(
    include_str!("../../node/lua/waitlist/keys.lua"),
    include_str!("../../node/lua/waitlist/call.lua"),
    include_str!("../../node/lua/waitlist/show.lua"),
);

/// Passed in place of the waiter's entry by a client that cannot use the list. Its grant then ignores turns.
pub const UNORDERED: &str = "*";

/// The prefix of the sorted set of a lock's waiters. The lock key follows it.
pub const LIST_PREFIX: &str = "redfence:waiters:";

/// The prefix of the key that records which waiter has the turn. The lock key follows it.
pub const TURN_PREFIX: &str = "redfence:turn:";

/// The prefix of a client's channel for notices. The client's ID follows it. It cannot collide with a lock's
/// release channel, because lock keys cannot begin with `redfence:`.
pub const CHANNEL_PREFIX: &str = "redfence:released:redfence:";
