//! The keys, channels and scripts of one [`Namespace`] (`R20`).

use std::sync::Arc;

use super::loadable::Loadable;
use super::waitlist::Precedence;
use crate::proto::namespace::Namespace;
use crate::proto::scripts::{self, CLOCK_BOUND, NODE_RECORD, RESERVED, STOPWATCH, Script, Slot};
use crate::proto::{Request, waitlist};

#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) namespace: Namespace,
    pub(super) record: String,
    pub(super) stopwatch: String,
    /// Some node is a Redis Cluster.
    pub(super) is_clustered: bool,
    acquire: Loadable,
    /// For a single node whose scripts cannot see its incarnation.
    acquire_above_clock: Option<Loadable>,
    acquire_classic: Loadable,
    release: Loadable,
    pub(super) wait: Loadable,
    pub(super) show: Loadable,
}

/// The keys of one lock.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    pub(super) lock: String,
    pub(super) slot: Slot,
    /// Where its releases are published.
    pub(super) channel: String,
    pub(super) layout: Arc<Layout>,
}

impl Layout {
    /// Counters that follow the clocks of several nodes could differ by more than a confirm round makes up,
    /// so only a single node gets that bound.
    pub(super) fn new(namespace: Namespace, is_clustered: bool, nodes: usize) -> Arc<Self> {
        let script = |text| Loadable::new(namespace.script(text));
        let acquire = script(Script::Acquire.with_wait_list());
        Arc::new(Self {
            record: namespace.own(NODE_RECORD),
            stopwatch: namespace.own(STOPWATCH),
            is_clustered,
            acquire_above_clock: (nodes == 1)
                .then(|| Loadable::new([CLOCK_BOUND, &acquire.text].concat().into())),
            acquire,
            acquire_classic: script(waitlist::scripts::ACQUIRE_CLASSIC),
            release: script(Script::Release.with_wait_list()),
            wait: script(waitlist::scripts::WAIT),
            show: script(waitlist::scripts::SHOW),
            namespace,
        })
    }

    pub(super) fn keys(self: &Arc<Self>, prefix: &str, resource: &str) -> Keys {
        let scripts::Keys { lock, slot, mut channel } = scripts::Keys::new(prefix, resource);
        channel.insert_str(0, self.namespace.as_str());
        Keys { lock: self.namespace.lock(lock), slot, channel, layout: Arc::clone(self) }
    }

    /// For requests about the node itself. The lock key never exists.
    pub(super) fn no_resource(self: &Arc<Self>) -> Keys {
        self.keys(RESERVED, "none")
    }

    /// One of redfence's own keys, by what follows `redfence:`.
    pub(super) fn own(&self, name: std::fmt::Arguments<'_>) -> String {
        format!("{}{RESERVED}{name}", self.namespace.as_str())
    }

    /// A `SCAN` pattern for the locks behind a prefix.
    pub(super) fn pattern(&self, prefix: &str) -> String {
        let escape = |char| "*?[]\\".contains(char).then_some('\\').into_iter().chain([char]);
        self.namespace.lock(prefix.chars().flat_map(escape).chain(['*']).collect())
    }

    /// Whether a key can be one of this namespace's locks.
    pub(super) fn is_lock(&self, key: &[u8]) -> bool {
        std::str::from_utf8(key).is_ok_and(|key| self.namespace.lock_name(key).is_some())
    }

    pub(super) fn release(&self) -> &Loadable {
        &self.release
    }

    pub(super) fn is_bounded_by_clock(&self) -> bool {
        self.acquire_above_clock.is_some()
    }

    /// The script that a request runs. Classic Redlock sets its key with a plain command, unless it has waited.
    /// `blind`: scripts cannot see the server's incarnation.
    pub(super) fn script(
        &self,
        request: &Request,
        precedence: &Precedence,
        blind: bool,
    ) -> Option<&Loadable> {
        static CONFIRM: Loadable = Loadable::fixed(Script::Confirm.text());
        static EXTEND: Loadable = Loadable::fixed(Script::Extend.text());
        static JOIN: Loadable = Loadable::fixed(Script::Join.text());
        match request {
            Request::AcquireClassic { .. } => {
                matches!(precedence, Precedence::Listed(_)).then_some(&self.acquire_classic)
            }
            Request::Acquire { .. } => {
                self.acquire_above_clock.as_ref().filter(|_| blind).or(Some(&self.acquire))
            }
            Request::Confirm { .. } => Some(&CONFIRM),
            Request::Extend { .. } => Some(&EXTEND),
            Request::Release { .. } => Some(&self.release),
            Request::Greet { .. }
            | Request::Claim { .. }
            | Request::Begin { .. }
            | Request::Raise { .. }
            | Request::Admit { .. }
            | Request::Forget { .. } => Some(&JOIN),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_no_pattern() {
        let layout = |namespace| Layout::new(Namespace::new(namespace, false).unwrap(), false, 3);
        assert_eq!(layout("").pattern("a*b[c]?\\"), "a\\*b\\[c\\]\\?\\\\*");
        assert_eq!(layout("app:").pattern("jobs:"), "app:redfence:lock:jobs:*");
    }
}
