//! One extension or check by a process that knows only the owner value.
//!
//! It has no timer: the host answers every request, with [`Reply::Unknown`] if need be.

use core::hash::{Hash, Hasher};

use super::extension::{Extension, Purpose};
use super::keys::KeyTracker;
use super::{Output, Reply};
use crate::redlock::{Config, Event, ExtendFailure, Round};
use crate::values::symmetry::ByNode;
use crate::values::tally::NodeId;
use crate::values::time::Timestamp;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct RenewPhase<const MAX: usize> {
    extension: Extension<MAX>,
    /// The outcome has not been reported.
    outcome_pending: bool,
    /// The host awaits the outcome of its own release of the lease.
    pub(super) is_release_under_way: bool,
}

impl<const MAX: usize> RenewPhase<MAX> {
    pub(super) const fn new(extension: Extension<MAX>) -> Self {
        Self { extension, outcome_pending: true, is_release_under_way: false }
    }

    /// Whether a tombstone makes this round remove the lease's other keys. A check never writes. Nor does a round that
    /// has won: its caller may be releasing the lease by now, and would find no keys (`R31`).
    pub(super) fn releases_ended_lease(&self) -> bool {
        self.extension.purpose != Purpose::Check && !self.extension.has_won()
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
        let won_until = match round {
            Round::Extend(_) => extension.count(config, now, node, reply),
            _ => None,
        };
        let round = extension.round;
        let all_replied = extension.outstanding(config).is_empty();
        let has_ended = keys.tombstone.is_some();
        let outcome = if has_ended || extension.proves_loss(config) {
            Some(Event::NotExtended { round, reason: ExtendFailure::Lost })
        } else if let Some(valid_until) = won_until {
            Some(Event::Extended { round, valid_until })
        } else if all_replied {
            Some(Event::NotExtended { round, reason: ExtendFailure::NoQuorum })
        } else {
            // Await all replies even if the round cannot win, because they may show that the lease is lost.
            None
        };
        if self.outcome_pending
            && let Some(outcome) = outcome
        {
            self.outcome_pending = false;
            out.push(Output::Event(outcome));
        }
        if !has_ended {
            extension.restore(keys, config, out);
        }
        all_replied
    }
}

impl<const MAX: usize> ByNode for RenewPhase<MAX> {
    fn hash_shared<H: Hasher>(&self, state: &mut H) {
        (self.outcome_pending, self.is_release_under_way).hash(state);
        self.extension.hash_shared(state);
    }

    fn hash_node<H: Hasher>(&self, node: NodeId, state: &mut H) {
        self.extension.hash_node(node, state);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use core::time::Duration;

    use crate::mutant::Mutants;
    use crate::redlock::{Config, Event, Input, Mode, Output, Reply, Round, Session};
    use crate::wait::retry::Backoff;
    use crate::{Drift, NodeId, Owner, Quorum, Timestamp, Ttl};

    const CONFIG: Config = Config {
        quorum: Quorum::of(3),
        mode: Mode::Fenced,
        ttl: Ttl::from_millis(10_000).unwrap(),
        drift: Drift::NONE,
        node_timeout: Duration::from_secs(1),
        extend: None,
        extend_slack: Duration::ZERO,
        release_backoff: Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(1) },
        release_rounds: 3,
        mutants: Mutants::NONE,
    };

    const HELD: Reply = Reply::Held { remaining_ttl: 10_000, epoch: Some(1) };

    fn outputs_after(session: &mut Session<3>, replies: &[Reply]) -> Vec<Output> {
        let mut out = Vec::new();
        for (node, &reply) in replies.iter().enumerate() {
            let input = Input::Reply { node: NodeId::new(node), round: Round::Extend(1), reply };
            session.handle(&CONFIG, Timestamp::ORIGIN, input, &mut out);
        }
        out
    }

    #[test]
    fn an_extension_that_meets_a_tombstone_releases_the_lease() {
        let mut session = Session::renew(&CONFIG, Owner::from_bits(7), Timestamp::ORIGIN, &mut Vec::new());
        let out = outputs_after(&mut session, &[HELD, Reply::Tombstone]);
        let is_expected = matches!(
            out[..],
            [Output::Event(Event::NotExtended { .. }), Output::Send { round: Round::Release, .. }]
        );
        assert!(is_expected, "{out:?}");
    }

    #[test]
    fn an_extension_releases_the_lease_only_after_the_release_of_its_host() {
        let mut session = Session::renew(&CONFIG, Owner::from_bits(7), Timestamp::ORIGIN, &mut Vec::new());
        session.handle(&CONFIG, Timestamp::ORIGIN, Input::ReleaseUnderWay(true), &mut Vec::new());
        let out = outputs_after(&mut session, &[HELD, Reply::Tombstone]);
        assert_matches!(out[..], [Output::Event(Event::NotExtended { .. })], "{out:?}");

        let mut out = Vec::new();
        session.handle(&CONFIG, Timestamp::ORIGIN, Input::ReleaseUnderWay(false), &mut out);
        assert_matches!(out[..], [Output::Send { round: Round::Release, .. }], "{out:?}");
    }

    #[test]
    fn a_tombstone_after_the_outcome_changes_nothing() {
        for begin in [Session::renew, Session::check] {
            let mut session = begin(&CONFIG, Owner::from_bits(7), Timestamp::ORIGIN, &mut Vec::new());
            let out = outputs_after(&mut session, &[HELD, HELD, Reply::Tombstone]);
            assert_matches!(out[..], [Output::Event(Event::Extended { .. })], "{out:?}");
        }
    }
}
