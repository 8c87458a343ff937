//! Whether a failed attempt is repeated before its caller learns of it.
//!
//! Some failures say nothing about the lock: the attempt met its client's own key, or nodes that are about to
//! rejoin.

use crate::Quorum;
use crate::redlock::AcquireFailure;
use crate::rejoin::Signs;

/// A failed attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Failure {
    /// Why the session failed.
    pub reason: AcquireFailure,
    /// Whether the replies show that a rejoin is needed.
    pub signs: Signs,
    /// A resent grant found a key that its first copy may have set.
    pub lost_a_reply: bool,
    /// How many nodes had no vote, or were in quarantine.
    pub non_voting: usize,
    /// How many nodes could not be reached.
    pub unreachable: usize,
    /// The attempt used a turn in the wait list.
    pub is_listed: bool,
    /// A name lookup, TLS or a credentials provider is delaying the connection to some node.
    pub is_connecting: bool,
}

/// What follows a failed attempt.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Next {
    /// Another attempt at once, with a new owner value.
    Repeat,
    /// Another attempt, once every node is connected or has failed. A bootstrap needs all of them.
    AwaitConnections,
    /// Another attempt, if a rejoin restores the quorum [in time](crate::rejoin::Schedule::patience).
    AwaitRejoin,
    /// Start a rejoin in the background, and report the failure.
    StartRejoin,
    /// Report the failure.
    Report,
}

/// The retries already made within what the caller sees as one attempt.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Retries {
    has_repeated: bool,
    has_connected: bool,
    follows_release: bool,
}

impl Retries {
    /// Starts with no retries made. `follows_release` means that this client has dropped a lease on the lock,
    /// and that no node has confirmed its release yet.
    pub const fn new(follows_release: bool) -> Self {
        Self { has_repeated: false, has_connected: false, follows_release }
    }

    /// Decides what follows this failure.
    pub fn after(&mut self, quorum: Quorum, failure: Failure) -> Next {
        let Failure { reason, signs, lost_a_reply, non_voting, unreachable, is_listed, .. } = failure;
        if failure.is_connecting && quorum.is_blocked_by(non_voting) && !self.has_connected {
            self.has_connected = true;
            return Next::AwaitConnections;
        }
        // The key in the way may be that of the dropped lease. This explains only one failure.
        let follows_release = core::mem::take(&mut self.follows_release);
        if follows_release && reason == AcquireFailure::Contended {
            return Next::Repeat;
        }
        if lost_a_reply && reason != AcquireFailure::GivenUp && !self.has_repeated {
            self.has_repeated = true;
            return Next::Repeat;
        }
        let lacks_voters = non_voting > 0 && quorum.is_blocked_by(non_voting + unreachable);
        let needs_rejoin = lacks_voters || signs.forbid_a_win(quorum);
        if !needs_rejoin {
            Next::Report
        } else if is_listed {
            // Do not wait for the rejoin, because the waiter's turn would expire meanwhile.
            Next::StartRejoin
        } else {
            Next::AwaitRejoin
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure() -> Failure {
        let (reason, signs) = (AcquireFailure::NoQuorum, Signs::default());
        Failure {
            reason,
            signs,
            lost_a_reply: false,
            non_voting: 0,
            unreachable: 0,
            is_listed: false,
            is_connecting: false,
        }
    }

    #[test]
    fn a_slow_connection_is_awaited_once_and_only_for_a_bootstrap() {
        let (mut retries, slow) = (Retries::default(), Failure { is_connecting: true, ..failure() });
        let next = [1, 2, 2].map(|non_voting| retries.after(Quorum::of(3), Failure { non_voting, ..slow }));
        assert_eq!(next, [Next::Report, Next::AwaitConnections, Next::AwaitRejoin]);
    }

    #[test]
    fn a_lost_reply_is_repeated_once_unless_the_caller_has_given_up() {
        let (mut retries, lost) = (Retries::default(), Failure { lost_a_reply: true, ..failure() });
        let failures = [Failure { reason: AcquireFailure::GivenUp, ..lost }, lost, lost];
        let next = failures.map(|failure| retries.after(Quorum::of(3), failure));
        assert_eq!(next, [Next::Report, Next::Repeat, Next::Report]);
    }

    #[test]
    fn a_rejoin_is_awaited_only_if_it_can_complete_the_quorum() {
        for (non_voting, unreachable, is_listed, next) in [
            (1, 1, false, Next::AwaitRejoin),
            (1, 1, true, Next::StartRejoin),
            (1, 0, false, Next::Report),
            (0, 2, false, Next::Report),
        ] {
            let failure = Failure { non_voting, unreachable, is_listed, ..failure() };
            assert_eq!(Retries::default().after(Quorum::of(3), failure), next, "{failure:?}");
        }
    }
}
