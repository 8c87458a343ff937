//! Coverage marks: situations that a search or simulation must reach at least once.
//!
//! A run can pass because it never exercised the difficult cases. Each suite therefore records the marks that
//! it reaches, and fails if one is missing.

use core::fmt;

macro_rules! marks {
    ($($(#[doc = $doc:literal])+ $name:ident $text:literal;)+) => {
        /// A coverage mark: a situation that a test run must reach.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub enum Mark {
            $($(#[doc = $doc])+ $name,)+
        }

        impl Mark {
            /// All coverage marks: first the faults, then their consequences.
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            /// The mark's name in reports.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }
        }
    };
}

marks! {
    /// A network link was partitioned.
    LinkCut "link cut";
    /// A network link was partitioned in one direction.
    LinkCutOneWay "link cut one way";
    /// A link buffered all messages, and delivered them later in order.
    LinkHeld "link held";
    /// A request on an old connection arrived after later requests on a new one.
    OldRequestLate "old request late";
    /// A connection died without an error at either end; new connections worked.
    ConnectionDead "connection dead without a word";
    /// The notification of a release was lost.
    NotificationLost "notification lost";
    /// The notification of a release came late.
    NotificationLate "notification late";
    /// Single messages were lost, and their connections with them.
    MessagesLost "messages lost";
    /// A node answered slowly.
    NodeSlow "node slow";
    /// A node was paused, and executed its pending requests when it resumed.
    NodeStopped "node stopped";
    /// A node came back with its data.
    NodeRestartedIntact "node restarted intact";
    /// A node came back with older data.
    NodeRestartedOlder "node restarted with older data";
    /// A node came back without its data.
    NodeRestartedEmpty "node restarted empty";
    /// A replica that lacked the last writes replaced a node.
    ReplicaPromoted "replica promoted";
    /// A node evicted a lock key, and kept its vote.
    KeyEvicted "lock evicted";
    /// A node evicted its node record.
    RecordEvicted "record evicted";
    /// A node evicted its node record and a lock key.
    BothEvicted "record and lock evicted";
    /// A node's clock ran at another rate.
    NodeClockDrifted "node clock drifted";
    /// A node's clock stepped forward.
    NodeClockForward "node clock forward";
    /// A node's clock stepped back.
    NodeClockBack "node clock back";
    /// A client's clock ran at another rate.
    ClientClockDrifted "client clock drifted";
    /// A client was paused, and its clock stopped too.
    ClientClockStopped "client clock stopped";
    /// A client was paused at an arbitrary point.
    ClientPaused "client paused";
    /// A client was paused right after reading its clock.
    ClientPausedAtClock "client paused at its clock";
    /// A client was paused between its last check of the lease and its write.
    ClientPausedBeforeWrite "client paused before its write";
    /// A client's machine was suspended: its clock went on, and its timers did not.
    ClientSuspended "client suspended";
    /// A client crashed.
    ClientCrashed "client crashed";
    /// A client crashed during a join.
    JoinerCrashed "joiner crashed";
    /// Clients listed the nodes in different orders.
    ListsTurned "lists of nodes in other orders";
    /// A client did not know all nodes, and was refused.
    ListOutdated "outdated list of nodes refused";
    /// A hundred tasks or more waited for one lock at one moment.
    Crowd "a hundred waiters";
    /// The fenced store restarted.
    MemoryRestarted "memory restarted";
    /// Replies from the fenced store were lost.
    MemoryAnswersLost "memory answers lost";
    /// A lock was acquired in one round, because the votes agreed.
    WonAtOnce "won at once";
    /// A lock was won in a confirm round.
    WonAfterConfirm "won after a confirm";
    /// An attempt failed because others held too many nodes.
    Contended "contended";
    /// An attempt failed through contention, and no competing attempt succeeded either.
    SplitVote "split vote";
    /// An attempt failed because too few nodes could answer.
    NoQuorum "no quorum";
    /// An attempt failed because the answers came too late.
    ValidityExhausted "validity exhausted";
    /// The outcome of a request to a node was unknown.
    AnswerUnknown "answer unknown";
    /// A grant arrived after its attempt was decided, and was released.
    LateGrantReleased "late grant released";
    /// A release was sent again.
    ReleaseRepeated "release repeated";
    /// A bootstrap ran, because fewer than a quorum of nodes had a vote.
    FirstStart "first start";
    /// A non-voting node refused a grant.
    EmptyNodeRefused "empty node refused";
    /// A non-voting node regained its vote in a join.
    NodeJoined "node joined";
    /// A step of a join was refused, because another join had overtaken it.
    JoinOvertaken "join overtaken";
    /// A holder's key was restored at a node that had lost it.
    KeyRestored "key restored";
    /// A node did not know a script, and was given its text.
    ScriptUnknown "script unknown";
    /// A holder's validity ended.
    LeaseExpired "lease expired";
    /// A quorum reported to a holder that its keys are gone.
    QuorumGone "quorum gone";
    /// A lock was extended.
    Extended "extended";
    /// An extension failed, and the lease kept its earlier validity.
    NotExtended "not extended";
    /// A lock was acquired after the previous holder's keys had expired.
    TakenOver "taken over after expiry";
    /// Two clients considered themselves the holder at the same time.
    TwoHolders "two holders";
    /// The store refused a read with a stale token.
    ReadFenced "read fenced";
    /// The store refused a write with a stale token.
    WriteFenced "write fenced";
    /// The store recognized a resent write as a duplicate.
    WriteRecognised "write recognised";
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
