//! The names of a lock's keys on a node. The scripts are in [`lua`](crate::node::lua).

/// The key, counter slot and release channel of one lock (`R14`).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Keys {
    /// The lock key: the configured prefix and the lock name, so that this client and other Redlock clients
    /// on the same nodes exclude each other.
    pub lock: String,
    /// Selects the lock's counter in the node record.
    pub slot: Slot,
    /// Where releases are published.
    pub channel: String,
}

/// The node record: one hash per node, no TTL.
pub const NODE_RECORD: &str = "redfence:node";

/// Returns Lua code to prepend to a handshake script if the server forbids `INFO` in scripts. The code
/// answers that call with the values that the client has read itself. Returns `None` if both IDs are missing.
pub fn info_prelude(run_id: Option<&str>, replication_id: Option<&str>, is_replica: bool) -> Option<String> {
    // Keep only letters and digits: the IDs become part of the Lua source, and the scripts match
    // nothing else.
    let sanitize = |id: &str| {
        let id: String = id.chars().filter(char::is_ascii_alphanumeric).collect();
        (!id.is_empty()).then_some(id)
    };
    let run_id = run_id.and_then(sanitize);
    let replication_id = replication_id.and_then(sanitize);
    if run_id.is_none() && replication_id.is_none() {
        return None;
    }
    // The handshake recognizes an incarnation only by both IDs, so a missing one gets a constant.
    let run_id = run_id.as_deref().unwrap_or("0");
    let replication_id = replication_id.as_deref().unwrap_or("0");
    let role = if is_replica { "slave" } else { "master" };
    Some(format!(
        "local redis = {{call = redis.call, error_reply = redis.error_reply, pcall = function(name, ...)\n\
         if name == 'INFO' then return 'run_id:{run_id} master_replid:{replication_id} role:{role}' end\n\
         return redis.pcall(name, ...) end}}\n"
    ))
}

/// The prefix of the channels on which releases are published.
const RELEASE_CHANNEL_PREFIX: &str = "redfence:released:";

/// Lock keys may not begin with this: they could collide with our own keys.
pub const RESERVED: &str = "redfence:";

impl Keys {
    /// The keys of the lock `name`, with this key prefix.
    pub fn new(prefix: &str, name: &str) -> Self {
        let lock = [prefix, name].concat();
        let slot = Slot::of(&lock);
        let channel = [RELEASE_CHANNEL_PREFIX, &lock].concat();
        Self { lock, slot, channel }
    }
}

/// A hash slot. Its locks share one counter, which bounds the size of the node record.
///
/// If two locks of one slot are acquired at once, they may need a confirm round. Token order is unaffected.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Slot(u16);

impl Slot {
    /// The number of slots.
    pub const COUNT: usize = 16_384;

    /// CRC16 of the lock key (XMODEM, as Redis Cluster takes it), modulo [`Slot::COUNT`].
    pub const fn of(lock: &str) -> Self {
        let bytes = lock.as_bytes();
        let mut crc = 0_u16;
        let mut at = 0;
        while at < bytes.len() {
            crc ^= (bytes[at] as u16) << 8;
            let mut bit = 0;
            while bit < 8 {
                crc = if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 };
                bit += 1;
            }
            at += 1;
        }
        Self(crc % Self::COUNT as u16)
    }

    /// The slot of the lock whose releases are published on this channel.
    pub fn of_channel(channel: &str) -> Option<Self> {
        channel.strip_prefix(RELEASE_CHANNEL_PREFIX).map(Self::of)
    }

    /// The slot's index, from 0.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

impl core::fmt::Display for Slot {
    /// The field of the node record that holds the slot's counter: `n12739`.
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "n{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_redis_cluster() {
        // CLUSTER KEYSLOT of a Redis server; the first is the check value of the CRC.
        for (key, slot) in [("123456789", 12_739), ("foo", 12_182), ("bar", 5_061), ("", 0)] {
            assert_eq!(Slot::of(key).index(), slot, "{key:?}");
        }
        assert_eq!(Slot::of("foo").to_string(), "n12182");
        let Keys { slot, channel, .. } = Keys::new("a:", "b");
        assert_eq!(Slot::of_channel(&channel), Some(slot));
        assert_eq!(Slot::of_channel("news"), None);
    }
}
