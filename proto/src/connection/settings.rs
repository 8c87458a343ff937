//! The settings under which a Redis server forgets what it has acknowledged (`R33`).
//!
//! A client refuses only on settings that it has read, so an absent policy never counts against a server. An absent
//! limit does not excuse a policy, because managed services that evict omit it.

/// A server's memory limit and its eviction policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Memory<'a> {
    /// `maxmemory`, in bytes. Zero is no limit.
    pub limit: Option<u64>,
    /// `maxmemory-policy`.
    pub policy: &'a str,
}

impl<'a> Memory<'a> {
    /// `None` if this reply to `INFO` has no policy.
    pub fn in_info(info: &'a str) -> Option<Self> {
        let field = |name| info.split_ascii_whitespace().find_map(|word| word.strip_prefix(name));
        let limit = field("maxmemory:").and_then(|limit| limit.parse().ok());
        Some(Self { limit, policy: field("maxmemory_policy:")? })
    }

    /// Whether the server may remove a lock key, which has a TTL. Such a node grants nothing.
    pub fn evicts_locks(self) -> bool {
        self.limit != Some(0) && self.policy != "noeviction"
    }

    /// Whether it may remove a key of a store, which has none.
    pub fn evicts_values(self) -> bool {
        self.limit != Some(0) && self.policy.starts_with("allkeys")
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
        assert_eq!(Memory::in_info("maxmemory:1"), None);
    }

    #[test]
    fn a_hidden_limit_excuses_no_policy() {
        let memory = Memory::in_info("maxmemory_policy:volatile-lru").unwrap();
        assert_eq!((memory.evicts_locks(), memory.evicts_values()), (true, false));
    }
}
