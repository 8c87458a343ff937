//! One extension or check by a process that knows only the owner value.
//!
//! It has no timer: the host answers every request, with [`Reply::Unknown`] if need be.

use core::hash::{Hash, Hasher};

use super::extension::{Extension, Purpose};
use super::keys::KeyTracker;
use super::{Output, Reply};
use crate::session::{Config, Event, ExtendFailure, Round};
use crate::symmetry::ByNode;
use crate::tally::NodeId;
use crate::time::Timestamp;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct RenewPhase<const MAX: usize> {
    extension: Extension<MAX>,
    /// The outcome has not been reported.
    outcome_pending: bool,
}

impl<const MAX: usize> RenewPhase<MAX> {
    pub(super) const fn new(extension: Extension<MAX>) -> Self {
        Self { extension, outcome_pending: true }
    }

    /// False for a check, which never writes.
    pub(super) fn extends(&self) -> bool {
        self.extension.purpose != Purpose::Check
    }

    /// Counts one reply. Returns true when every node has replied to the round.
    pub(super) fn count(
        &mut self,
        keys: &mut KeyTracker,
        config: &Config,
        now: Timestamp,
        (node, round, reply): (NodeId, Round, Reply),
        out: &mut Vec<Output>,
    ) -> bool {
        let extension = &mut self.extension;
        let won =
            if matches!(round, Round::Extend(_)) { extension.count(config, now, node, reply) } else { None };
        let (round, all_replied) = (extension.round, extension.outstanding(config).is_empty());
        let event = match won {
            _ if keys.tombstone.is_some() || extension.proves_loss(config) => {
                Some(Event::NotExtended { round, reason: ExtendFailure::Lost })
            }
            Some(valid_until) => Some(Event::Extended { round, valid_until }),
            // Await all replies even if the round cannot win, because they may show that the lease is lost.
            None => all_replied.then_some(Event::NotExtended { round, reason: ExtendFailure::NoQuorum }),
        };
        if let Some(event) = event.filter(|_| self.outcome_pending) {
            self.outcome_pending = false;
            out.push(Output::Event(event));
        }
        if keys.tombstone.is_none() {
            extension.restore(keys, config, out);
        }
        all_replied
    }
}

impl<const MAX: usize> ByNode for RenewPhase<MAX> {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        self.outcome_pending.hash(state);
        self.extension.hash_shared(state);
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        self.extension.hash_node(node, state);
    }
}
