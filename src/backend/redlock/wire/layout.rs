//! The keys, channels and scripts of one [`Namespace`] (`R20`).

use std::sync::Arc;

use super::cached_script::CachedScript;
use crate::proto::Owner;
use crate::proto::node::keys::{self, NODE_RECORD, RESERVED, Slot};
use crate::proto::node::lua::{CLOCK_BOUND, Script, TOMBSTONE_PREFIX};
use crate::proto::node::namespace::Namespace;
use crate::proto::wait::waitlist;

#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) namespace: Namespace,
    pub(crate) record: String,
    /// Some node is a Redis Cluster.
    pub(crate) is_clustered: bool,
    /// False in classic mode, which has no node record and no index.
    pub(crate) is_fenced: bool,
    scripts: [CachedScript; Script::ALL.len()],
    /// The grant script that keeps tokens above the server's clock. It is used on a single node whose scripts
    /// cannot read its incarnation.
    acquire_above_clock: Option<CachedScript>,
    pub(crate) wait: CachedScript,
    pub(crate) show: CachedScript,
}

/// The keys of one lock.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    pub(crate) lock: String,
    pub(crate) slot: Slot,
    /// Where its releases are published.
    pub(crate) channel: String,
    /// The channel is a semaphore's, and does not follow from the lock key.
    pub(crate) shares_channel: bool,
    pub(crate) layout: Arc<Layout>,
}

impl Layout {
    /// Only a single node gets the script that keeps tokens above its clock. If several nodes followed their
    /// own clocks, their counters could differ by more than a confirm round can reconcile.
    pub(crate) fn new(namespace: Namespace, is_clustered: bool, nodes: usize) -> Self {
        let script = |text| CachedScript::new(namespace.script(text));
        let above_clock = || [CLOCK_BOUND, &namespace.script(Script::Acquire.text())].concat();
        Self {
            record: namespace.own(NODE_RECORD),
            is_clustered,
            is_fenced: true,
            scripts: Script::ALL.map(|which| script(which.text())),
            acquire_above_clock: (nodes == 1).then(|| CachedScript::new(above_clock().into())),
            wait: script(waitlist::scripts::WAIT),
            show: script(waitlist::scripts::SHOW),
            namespace,
        }
    }

    pub(crate) fn keys(self: &Arc<Self>, prefix: &str, lock_name: &str) -> Keys {
        let keys::Keys { lock, slot, mut channel } = keys::Keys::new(prefix, lock_name);
        channel.insert_str(0, self.namespace.as_str());
        Keys {
            lock: self.namespace.lock(lock),
            slot,
            channel,
            shares_channel: false,
            layout: Arc::clone(self),
        }
    }

    /// For requests about the node itself. The lock key never exists.
    pub(crate) fn placeholder_keys(self: &Arc<Self>) -> Keys {
        self.keys(RESERVED, "none")
    }

    /// One of redfence's own keys, by what follows `redfence:`.
    pub(crate) fn own(&self, name: std::fmt::Arguments<'_>) -> String {
        format!("{}{RESERVED}{name}", self.namespace.as_str())
    }

    /// A `SCAN` pattern for the locks behind a prefix.
    pub(crate) fn pattern(&self, prefix: &str) -> String {
        let escape = |char| "*?[]\\".contains(char).then_some('\\').into_iter().chain([char]);
        self.namespace.lock(prefix.chars().flat_map(escape).chain(['*']).collect())
    }

    /// The key of a label. It includes the owner value, so that no holder overwrites another's label.
    pub(crate) fn label(&self, owner: impl std::fmt::Display) -> String {
        self.own(format_args!("label:{owner}"))
    }

    pub(crate) fn tombstone(&self, owner: Owner) -> String {
        format!("{}{TOMBSTONE_PREFIX}{owner}", self.namespace.as_str())
    }

    /// The inverse of [`tombstone`](Self::tombstone).
    pub(crate) fn ended_owner(&self, key: &str) -> Option<Owner> {
        key.strip_prefix(self.namespace.as_str())?.strip_prefix(TOMBSTONE_PREFIX)?.parse().ok()
    }

    pub(crate) fn get(&self, script: Script) -> &CachedScript {
        &self.scripts[script as usize]
    }

    pub(crate) fn is_bounded_by_clock(&self) -> bool {
        self.acquire_above_clock.is_some()
    }

    /// The script of a fenced grant. `info_denied`: scripts cannot see the server's incarnation.
    pub(super) fn acquire(&self, info_denied: bool) -> &CachedScript {
        match &self.acquire_above_clock {
            Some(script) if info_denied => script,
            _ => self.get(Script::Acquire),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_script_is_found_by_its_name() {
        let layout = Layout::new(Namespace::default(), false, 3);
        Script::ALL.into_iter().for_each(|script| assert_eq!(layout.get(script).text, script.text()));
    }

    #[test]
    fn a_prefix_is_no_pattern() {
        let layout = |namespace| Layout::new(Namespace::new(namespace, false).unwrap(), false, 3);
        assert_eq!(layout("").pattern("a*b[c]?\\"), "a\\*b\\[c\\]\\?\\\\*");
        assert_eq!(layout("app:").pattern("jobs:"), "app:redfence:lock:jobs:*");
    }
}
