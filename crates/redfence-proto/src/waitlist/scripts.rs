//! The wait list on the wire: its Lua scripts, keys and channels.
//!
//! The scripts that acquire and release a lock are in [`lua`](crate::lua).

#[allow(deprecated)]
pub use crate::deprecated::{ACQUIRE, ACQUIRE_CLASSIC, RELEASE};

/// Enters or leaves the list. Its header lists the arguments.
pub const WAIT: &str = concat!(
    include_str!("../lua/waitlist/keys.lua"),
    include_str!("../lua/waitlist/call.lua"),
    include_str!("../lua/waitlist/wait.lua"),
);

/// Reads the list. Its header lists the arguments.
pub const SHOW: &str = concat!(
    include_str!("../lua/waitlist/keys.lua"),
    include_str!("../lua/waitlist/call.lua"),
    include_str!("../lua/waitlist/show.lua"),
);

/// Replaces the entry argument if the caller cannot use the list, and ignores it.
pub const UNORDERED: &str = "*";

/// Followed by a lock key, names the sorted set of its waiters.
pub const LIST_PREFIX: &str = "redfence:waiters:";

/// Followed by a lock key, names the key that says whose turn it is.
pub const TURN_PREFIX: &str = "redfence:turn:";

/// Followed by a client's ID, names its channel. No lock has such a channel, because lock keys cannot
/// begin with `redfence:`.
pub const CHANNEL_PREFIX: &str = "redfence:released:redfence:";
