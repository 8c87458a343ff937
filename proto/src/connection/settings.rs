//! The settings under which a Redis server forgets what it has acknowledged (`R33`).
//!
//! A client refuses only on settings that it has read, so an absent value never counts against a server.

/// A server's memory limit and its eviction policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Memory<'a> {
    /// `maxmemory`, in bytes. Zero is no limit.
    pub limit: u64,
    /// `maxmemory-policy`.
    pub policy: &'a str,
}

impl<'a> Memory<'a> {
    /// Finds both in a reply to `INFO`.
    pub fn in_info(info: &'a str) -> Option<Self> {
        let field = |name| info.split_ascii_whitespace().find_map(|word| word.strip_prefix(name));
        let limit = field("maxmemory:")?.parse().ok()?;
        Some(Self { limit, policy: field("maxmemory_policy:")? })
    }

    /// Whether the server may remove a lock key, which has a TTL. Such a node grants nothing.
    pub fn evicts_locks(self) -> bool {
        self.limit > 0 && self.policy != "noeviction"
    }

    /// Whether it may remove a key of a store, which has none.
    pub fn evicts_values(self) -> bool {
        self.limit > 0 && self.policy.starts_with("allkeys")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limit_with_an_evicting_policy_counts() {
        for (limit, policy, expected) in [
            (0, "allkeys-lru", (false, false)),
            (1, "noeviction", (false, false)),
            (1, "volatile-lru", (true, false)),
            (1, "allkeys-random", (true, true)),
        ] {
            let info = format!("maxmemory:{limit}\r\nmaxmemory_human:1B\r\nmaxmemory_policy:{policy}\r\n");
            let memory = Memory::in_info(&info).unwrap();
            assert_eq!((memory.evicts_locks(), memory.evicts_values()), expected, "{info}");
        }
        assert_eq!(Memory::in_info("maxmemory_policy:allkeys-lru"), None);
    }
}
