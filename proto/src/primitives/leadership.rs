//! Leader election on one ordinary lock (`R25`).
//!
//! The holder of the lock is the leader, and the lock's token identifies its term. The lock excludes other
//! leaders. [`Candidacy`] decides when one candidate starts and ends its terms, and [`Observer`] decides
//! what may be reported about the leader.

use crate::{FencingToken, Timestamp};

/// What the host of a [`Candidacy`] must do now. A step may be interrupted and started again.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// Do nothing.
    Idle,
    /// Wait for the lock, and then pass [`Input::Granted`].
    Acquire,
    /// Let the term's work run. Pass [`Input::Lost`] if the lease ends.
    Lead,
    /// Cancel the term's work, wait for its end, and then pass [`Input::WorkEnded`].
    StopWork,
    /// Release the lock, and then pass [`Input::Released`], whatever the outcome.
    Release,
}

/// What happens to a [`Candidacy`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// The application wants to lead.
    Campaign,
    /// The application no longer wants to lead.
    Resign,
    /// The lock was acquired.
    Granted {
        /// Whether the lease is still valid. The process may have been paused since the grant.
        valid: bool,
    },
    /// The lease has ended.
    Lost,
    /// All work of the term has ended.
    WorkEnded,
    /// The release has ended.
    Released,
}

/// The terms of one candidate. They never overlap, and a term's work ends before its lock is released.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Candidacy {
    wants_to_lead: bool,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum Phase {
    #[default]
    Following,
    Leading,
    Stopping,
    Releasing,
}

impl Candidacy {
    /// What the host must do now.
    pub const fn step(self) -> Step {
        match self.phase {
            Phase::Following if self.wants_to_lead => Step::Acquire,
            Phase::Following => Step::Idle,
            Phase::Leading => Step::Lead,
            Phase::Stopping => Step::StopWork,
            Phase::Releasing => Step::Release,
        }
    }

    /// Applies an input. One that does not belong to the current step has no effect on it.
    pub const fn handle(&mut self, input: Input) {
        match input {
            Input::Campaign => self.wants_to_lead = true,
            Input::Resign => self.wants_to_lead = false,
            _ => {}
        }
        self.phase = match (self.phase, input) {
            (Phase::Following, Input::Granted { valid: true }) if self.wants_to_lead => Phase::Leading,
            // An expired or unwanted lease starts no term (R25).
            (Phase::Following, Input::Granted { .. }) => Phase::Releasing,
            (Phase::Leading, Input::Lost | Input::Resign) => Phase::Stopping,
            (Phase::Stopping, Input::WorkEnded) => Phase::Releasing,
            (Phase::Releasing, Input::Released) => Phase::Following,
            (phase, _) => phase,
        };
    }
}

/// The result of one read of the lock. It may be stale, for example if a lagging server answered.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Reading {
    /// The holder has announced its term.
    Leader {
        /// The token of the term.
        token: FencingToken,
        /// When the lock expires unless it is extended.
        until: Timestamp,
    },
    /// The lock is free, or its holder has announced no term.
    Vacant,
    /// Too few nodes answered.
    Failed,
}

/// What an [`Observer`] reports.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Change {
    /// The term of the latest reading is the current one.
    Leader(FencingToken),
    /// No leader is known.
    NoLeader,
}

/// Turns readings into changes, and never reports a term after a newer one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Observer {
    newest: Option<FencingToken>,
    reported: Option<Change>,
    /// When the reported leader's lock expires. Failed and outdated readings are ignored until then.
    until: Timestamp,
}

impl Observer {
    /// Ignores the terms before this one from now on.
    pub fn not_before(&mut self, token: FencingToken) {
        self.newest = self.newest.max(Some(token));
    }

    /// Applies a reading, and returns what to report, if anything.
    pub fn handle(&mut self, now: Timestamp, reading: Reading) -> Option<Change> {
        let change = match reading {
            Reading::Leader { token, until } if Some(token) >= self.newest => {
                self.newest = Some(token);
                self.until = until;
                Change::Leader(token)
            }
            Reading::Failed if self.reported.is_none() => return None,
            Reading::Leader { .. } | Reading::Failed if now < self.until => return None,
            _ => Change::NoLeader,
        };
        if self.reported == Some(change) {
            return None;
        }
        self.reported = Some(change);
        Some(change)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps<const N: usize>(inputs: [Input; N]) -> [Step; N] {
        let mut candidacy = Candidacy::default();
        inputs.map(|input| {
            candidacy.handle(input);
            candidacy.step()
        })
    }

    #[test]
    fn a_candidate_campaigns_again_after_a_loss_and_not_after_resigning() {
        use Input::*;
        use Step::*;
        let won = Granted { valid: true };
        let lost = steps([Campaign, won, Lost, Campaign, WorkEnded, Released]);
        assert_eq!(lost, [Acquire, Lead, StopWork, StopWork, Release, Acquire]);
        let resigned = steps([Campaign, won, Resign, WorkEnded, Released]);
        assert_eq!(resigned, [Acquire, Lead, StopWork, Release, Idle]);
    }

    #[test]
    fn an_expired_or_unwanted_grant_starts_no_term() {
        use Input::*;
        use Step::*;
        assert_eq!(steps([Campaign, Granted { valid: false }, Released]), [Acquire, Release, Acquire]);
        assert_eq!(steps([Campaign, Resign, Granted { valid: true }]), [Acquire, Idle, Release]);
    }

    #[test]
    fn an_observer_ignores_older_terms_and_drops_a_leader_that_it_cannot_confirm() {
        let (at, token) = (Timestamp::from_millis, FencingToken::from_wire);
        let leader = |number| Reading::Leader { token: token(number), until: at(10) };
        let mut observer = Observer::default();
        for (now, reading, expected) in [
            (0, Reading::Failed, None),
            (1, Reading::Vacant, Some(Change::NoLeader)),
            (2, leader(5), Some(Change::Leader(token(5)))),
            (3, leader(5), None),
            (4, leader(4), None),
            (9, Reading::Failed, None),
            (10, Reading::Failed, Some(Change::NoLeader)),
            (11, leader(4), None),
            (12, leader(5), Some(Change::Leader(token(5)))),
        ] {
            assert_eq!(observer.handle(at(now), reading), expected, "at {now}");
        }
    }
}
