//! The names of a lock's keys on a node. The scripts are in [`lua`](crate::lua).

#[allow(deprecated)]
pub use crate::deprecated::{AMEND, CLOCK_BOUND, PEEK, RECOVERY, RESTORE, STOPWATCH, Script};

/// The keys of one resource, and the channel that tells of its release. With the node record they
/// are all that is ever touched on a node (`R14`).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Keys {
    /// The lock key: the resource name itself behind the configured prefix, so that other Redlock
    /// clients on the same nodes and this one exclude each other.
    pub lock: String,
    /// Which number of the node record is the resource's.
    pub slot: Slot,
    /// Where releases are published.
    pub channel: String,
}

/// The node record: one hash per node, no TTL.
pub const NODE_RECORD: &str = "redfence:node";

/// Precedes a script that begins with the handshake where scripts may not call `INFO`, and answers that call
/// with what the client has read. `None` if it has read neither ID.
pub fn info_prelude(run_id: Option<&str>, replication_id: Option<&str>, is_replica: bool) -> Option<String> {
    // The scripts match letters and digits, and nothing else may reach their text.
    let [run, data] = [run_id, replication_id].map(|id| {
        id.map(|id| id.replace(|char: char| !char.is_ascii_alphanumeric(), "")).filter(|id| !id.is_empty())
    });
    run.as_ref().or(data.as_ref())?;
    let ([run, data], role) =
        ([&run, &data].map(|id| id.as_deref().unwrap_or("0")), if is_replica { "slave" } else { "master" });
    Some(format!(
        "local redis = {{call = redis.call, error_reply = redis.error_reply, pcall = function(name, ...)\n\
         if name == 'INFO' then return 'run_id:{run} master_replid:{data} role:{role}' end\n\
         return redis.pcall(name, ...) end}}\n"
    ))
}

/// The channels that tell of releases begin with this.
const RELEASED: &str = "redfence:released:";

/// Lock keys may not begin with this: they could collide with our own keys.
pub const RESERVED: &str = "redfence:";

impl Keys {
    /// The keys of `resource` behind `prefix`.
    pub fn new(prefix: &str, resource: &str) -> Self {
        let lock = [prefix, resource].concat();
        let (slot, channel) = (Slot::of(&lock), [RELEASED, &lock].concat());
        Self { lock, slot, channel }
    }

    /// For questions about the node itself: a key that never exists, inside our own namespace, so
    /// that a user who may touch nothing else may ask.
    pub fn of_no_resource() -> Self {
        Self::new(RESERVED, "none")
    }
}

/// Resources share numbers by slot, so that a node keeps a bounded amount for any number of them.
///
/// Two resources of one slot raise each other's number. That costs at most a confirm round when
/// both are acquired at one moment, and never a token.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Slot(u16);

impl Slot {
    /// How many there are.
    pub const COUNT: usize = 16_384;

    /// CRC16 of the lock key (XMODEM, as Redis Cluster takes it), modulo [`Slot::COUNT`].
    pub const fn of(lock: &str) -> Self {
        let (bytes, mut crc, mut at) = (lock.as_bytes(), 0_u16, 0);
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

    /// The slot of the resource whose releases are told on a channel.
    pub fn of_channel(channel: &str) -> Option<Self> {
        channel.strip_prefix(RELEASED).map(Self::of)
    }

    /// Its place among the others, from 0.
    pub const fn index(self) -> usize {
        self.0 as usize
    }
}

impl core::fmt::Display for Slot {
    /// The field of the node record that holds its number: `n12739`.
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
