//! Mutants: small wrong variants of the protocol, each of which a check must catch.
//!
//! A [`Mutants`] value in each machine's settings selects the mutant. Release builds have none: without the
//! feature `mutants`, that type has size zero, every `mutated!(..)` is the constant `false`, and every
//! `hook!(..)` does nothing.

/// The mutants in force.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Mutants {
    #[cfg(feature = "mutants")]
    only: Option<Mutant>,
}

impl Mutants {
    /// The protocol as shipped.
    pub const NONE: Self = Self {
        #[cfg(feature = "mutants")]
        only: None,
    };

    /// The mutant of this name, if this build has it.
    pub fn named(name: &str) -> Option<Self> {
        #[cfg(feature = "mutants")]
        return Mutant::ALL.iter().copied().find(|mutant| mutant.name() == name).map(Self::only);
        #[cfg(not(feature = "mutants"))]
        {
            let _ = name;
            None
        }
    }

    /// The name of the mutant in force.
    pub fn name(self) -> Option<&'static str> {
        #[cfg(feature = "mutants")]
        return self.in_force().map(Mutant::name);
        #[cfg(not(feature = "mutants"))]
        None
    }
}

/// Whether any mutant is in force, or the named one.
#[cfg(feature = "mutants")]
macro_rules! mutated {
    ($mutants:expr) => {
        $mutants.in_force().is_some()
    };
    ($mutants:expr, $name:ident) => {
        $mutants.in_force() == Some($crate::mutant::Mutant::$name)
    };
}

/// Always false, because this build has no mutants.
#[cfg(not(feature = "mutants"))]
macro_rules! mutated {
    ($mutants:expr $(, $name:ident)?) => {
        $mutants.never()
    };
}

#[cfg(not(feature = "mutants"))]
impl Mutants {
    /// The constant `false`.
    #[inline(always)]
    pub(crate) const fn never(self) -> bool {
        false
    }
}

/// Lets the mutant in force replace a rule's result. A reader of the rule can skip this line.
///
/// `hook!(mutants, f(x))` calls `f(mutant, x)` in the submodule `mutants`. If that returns `Some`, the rule
/// returns its content.
#[cfg(feature = "mutants")]
macro_rules! hook {
    ($mutants:expr, $variant:ident($($argument:expr),*)) => {
        if let Some(mutant) = $mutants.in_force()
            && let Some(wrong) = mutants::$variant(mutant, $($argument),*)
        {
            return wrong;
        }
    };
}

/// Does nothing, because this build has no mutants.
#[cfg(not(feature = "mutants"))]
macro_rules! hook {
    ($mutants:expr, $variant:ident($($argument:expr),*)) => {
        let _ = $mutants;
    };
}

pub(crate) use {hook, mutated};

#[cfg(feature = "mutants")]
pub use list::Mutant;

#[cfg(feature = "mutants")]
mod list {
    use super::Mutants;

    impl Mutants {
        /// This mutant and no other.
        pub const fn only(mutant: Mutant) -> Self {
            Self { only: Some(mutant) }
        }

        #[cfg(not(feature = "mutant-by-variable"))]
        pub(crate) const fn in_force(self) -> Option<Mutant> {
            self.only
        }

        /// With this feature, the variable `REDFENCE_MUTANT` enables a mutant everywhere, even in tests that
        /// configure none. That shows which mutants each suite detects.
        #[cfg(feature = "mutant-by-variable")]
        pub(crate) fn in_force(self) -> Option<Mutant> {
            static NAMED: std::sync::LazyLock<Option<Mutant>> = std::sync::LazyLock::new(|| {
                let name = std::env::var("REDFENCE_MUTANT").ok()?;
                let named = Mutant::ALL.iter().find(|mutant| mutant.name() == name);
                Some(*named.unwrap_or_else(|| panic!("REDFENCE_MUTANT: no mutant is named {name}")))
            });
            self.only.or(*NAMED)
        }
    }

    macro_rules! mutants {
        ($($(#[doc = $about:literal])+ $list:ident {
            $($(#[doc = $doc:literal])+ $name:ident $text:literal;)+
        })+) => {
            /// One small wrong variant.
            #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
            pub enum Mutant {
                $($($(#[doc = $doc])+ $name,)+)+
            }

            impl Mutant {
                /// All mutants.
                pub const ALL: &[Self] = &[$($(Self::$name,)+)+];
                $($(#[doc = $about])+ pub const $list: &[Self] = &[$(Self::$name,)+];)+

                /// The mutant's name in scenarios.
                pub const fn name(self) -> &'static str {
                    match self {
                        $($(Self::$name => $text,)+)+
                    }
                }
            }
        };
    }

    mutants! {
        /// Mutants of sessions, nodes and joins.
        REDLOCK {
            /// An attempt succeeds with one matching vote too few, before any confirm.
            FastPathMinority "fast-path-minority";
            /// An attempt succeeds with one matching vote too few, after a confirm.
            ConfirmMinority "confirm-minority";
            /// Counters that differ by one count as equal.
            NumbersMayDiffer "numbers-may-differ";
            /// The token is the largest counter in a quorum of grants; nothing is written back.
            NoWriteBack "no-write-back";
            /// Votes from different epochs count as equal.
            EpochIgnored "epoch-ignored";
            /// A counter above the requested one counts as a confirmation of it.
            LargerConfirms "larger-confirms";
            /// The remaining validity is not checked.
            NoElapsedCheck "no-elapsed-check";
            /// Validity is counted from the end of the acquisition.
            ValidityFromEnd "validity-from-end";
            /// No drift allowance is subtracted.
            NoDrift "no-drift";
            /// A missing reply counts as a grant.
            UnknownIsGrant "unknown-is-grant";
            /// A majority of the replies is enough.
            MajorityOfAnswers "majority-of-answers";
            /// A failed attempt releases only where it knows of a key.
            ReleaseOnlySigned "release-only-signed";
            /// An extension succeeds with one node too few.
            ExtendMinority "extend-minority";
            /// Validity after an extension is counted from the reply.
            ExtendFromAnswer "extend-from-answer";
            /// A release deletes whatever key is there.
            PlainDelete "plain-delete";
            /// A grant overwrites a key that is there.
            SetOverwrites "set-overwrites";
            /// An extension creates a key that is not there.
            ExtendCreates "extend-creates";
            /// An extension does not check the key's owner.
            ExtendAnyKey "extend-any-key";
            /// An extension with a shorter TTL makes the key expire earlier.
            ExtendShortens "extend-shortens";
            /// A reply to an older extension counts for the latest.
            RoundsMixed "rounds-mixed";
            /// Every extension postpones the end of the maximum hold.
            CapMoves "cap-moves";
            /// A release uses the TTL of the acquisition, even after a longer extension.
            LongerLifeForgotten "longer-life-forgotten";
            /// A `NotMine` reply completes a release even where the grant is in doubt.
            AbsentSettles "absent-settles";
            /// A grant does not raise the counter.
            GrantDoesNotRaise "grant-does-not-raise";
            /// A hint replaces the counter, even if it is smaller.
            HintAssigned "hint-assigned";
            /// A hint equal to the counter counts as an increment.
            HintNotAbove "hint-not-above";
            /// A confirm does not check the key's owner.
            ConfirmAnyKey "confirm-any-key";
            /// A confirm treats a missing key as its own.
            ConfirmAbsentKey "confirm-absent-key";
            /// A confirm lowers the counter.
            ConfirmLowers "confirm-lowers";
            /// A confirm replies as if it had raised the counter.
            ConfirmDoesNotRaise "confirm-does-not-raise";
            /// The counter expires with the key.
            NumberEndsWithKey "number-ends-with-key";
            /// A counter below the requested one counts as a confirmation of it.
            SmallerConfirms "smaller-confirms";
            /// Differing grants are never reconciled. Harmless: attempts only fail more often.
            NeverConfirms "never-confirms";
            /// A node that may have lost data votes.
            EmptyVotes "empty-votes";
            /// A grant or a confirm does not write the upper bound on all counters.
            HighNotKept "high-not-kept";
            /// A confirm does not write the upper bound on all counters.
            ConfirmForgetsHigh "confirm-forgets-high";
            /// A grant or a confirm overwrites the upper bound on all counters even if that lowers it.
            HighFalls "high-falls";
            /// A node votes after a restart, before any handshake.
            UngreetedVotes "ungreeted-votes";
            /// A handshake does not compare the server's incarnation with the recorded one.
            LifeIgnored "life-ignored";
            /// A claim survives a restart of its node.
            ClaimSurvivesRestart "claim-survives-restart";
            /// A raise does not name the epoch that the join saw.
            RaiseAnyEpoch "raise-any-epoch";
            /// A join reads the other nodes' counters, leaves them in their epoch, and admits the
            /// non-voting nodes into it.
            RaiseKeepsEpoch "raise-keeps-epoch";
            /// A join raises the other nodes before it claims the non-voting ones.
            RaiseBeforeClaims "raise-before-claims";
            /// A join proceeds with only one raised node.
            RaiseMinority "raise-minority";
            /// A node that has not answered a raise counts as raised.
            UnheardRaiseCounts "unheard-raise-counts";
            /// A join proceeds when one reply to its second probe is missing.
            PartOfAnswers "part-of-answers";
            /// A handshake does not record that a longer TTL is in use.
            LongestUnnoted "longest-unnoted";
            /// A join whose raise was refused probes the node again and retries.
            LookAfterRaise "look-after-raise";
            /// A node is admitted regardless of who claimed it.
            AdmitUnclaimed "admit-unclaimed";
            /// An admitted node starts above the counter that the last raised node reported.
            FloorNotLargest "floor-not-largest";
            /// An admitted node starts from the largest counter reported, and not above it.
            FloorNotAbove "floor-not-above";
            /// A bootstrap does not recheck its claims.
            StartWithoutSecondLook "start-without-second-look";
            /// A bootstrap proceeds after claiming only a quorum.
            StartOnQuorum "start-on-quorum";
            /// A node leaves its epoch even if the join saw another.
            ForgetAnyEpoch "forget-any-epoch";
            /// A key that a node lost is restored after the lease has expired.
            RestoreExpired "restore-expired";
            /// A key that a node lost counts before the node has acknowledged restoring it.
            RestoreUnanswered "restore-unanswered";
            /// A restored key is not released where the reply was lost.
            RestoreForgotten "restore-forgotten";
            /// A node without a vote executes an extension, and its reply counts in any epoch.
            ExtensionWithoutVote "extension-without-vote";
            /// Replies to a holder's extension count together whatever their epochs.
            ExtensionIgnoresEpoch "extension-ignores-epoch";
            /// Replies to an extension or a check by owner value count together whatever their epochs.
            RenewalIgnoresEpoch "renewal-ignores-epoch";
            /// A break succeeds with tombstones from different epochs.
            BreakIgnoresEpoch "break-ignores-epoch";
            /// Extensions and grants do not look for a tombstone.
            TombstoneIgnored "tombstone-ignored";
            /// A rejoin copies the leases before it raises the other nodes.
            CopyBeforeRaise "copy-before-raise";
            /// A rejoin copies no lease.
            NoCopy "no-copy";
            /// A rejoin drops a lease that one other node lacks.
            OneAbsenceRefutes "one-absence-refutes";
            /// A bootstrap drops a lease that enough nodes lack, although they may have lost it.
            BootstrapPrunesByCount "bootstrap-prunes-by-count";
            /// Where two owners may hold the lock, a rejoin copies one of them.
            ConflictPicksOne "conflict-picks-one";
            /// A rejoin reads only the first page of the index.
            FirstPageOnly "first-page-only";
            /// A node returns a page although it has restarted since it was raised or claimed.
            PageWithoutVote "page-without-vote";
            /// A node applies copies and deletions although the run's claim is gone.
            WriteWithoutClaim "write-without-claim";
            /// A rejoin copies no tombstone.
            TombstoneNotCopied "tombstone-not-copied";
            /// A bootstrap sets no quarantine.
            NoQuarantine "no-quarantine";
            /// A bootstrap of empty nodes ignores a connected holder.
            NoRollCall "no-roll-call";
            /// A rejoin does not copy the quarantine.
            QuarantineNotCopied "quarantine-not-copied";
            /// A confirm counts at a node that did not grant the key in the same epoch.
            ConfirmCountsCopy "confirm-counts-copy";
            /// A node that was replaced is raised like any other voter.
            ReplacedNodeRaised "replaced-node-raised";
            /// A server that returns with its node record keeps the generation of its seat.
            SameGeneration "same-generation";
            /// Voters in different epochs are always united in a new one.
            NoCatchUp "no-catch-up";
            /// A voter catches up with an epoch whose lineage lacks the voter's.
            CatchUpAnyEpoch "catch-up-any-epoch";
            /// A release does not compare the node's epoch with that of the grant.
            ReleaseIgnoresEpoch "release-ignores-epoch";
            /// A grant that was sent twice counts as answered by one reply.
            ResendIgnored "resend-ignored";
            /// A rejoin does not list the owners of a conflict value.
            ConflictWithoutOwners "conflict-without-owners";
            /// A failed attempt is not released where it was refused, although a rejoin may have copied its
            /// key.
            RefusalSettles "refusal-settles";
            /// An original that lost its vote without a restart counts as an old dump, and can be bootstrapped.
            LostVoteIsRestart "lost-vote-is-restart";
        }
        /// Mutants of what a client remembers and reports.
        CLIENT {
            /// The TTL in a node record replaces the one that the client remembers.
            TtlForgotten "ttl-forgotten";
            /// A report counts a node that has no vote against an owner.
            NonVoterRefutes "non-voter-refutes";
            /// A server counts for every node whose address reaches it.
            ServerCountsTwice "server-counts-twice";
            /// A server that one node has left counts for another in rounds that began earlier.
            DepartureIgnored "departure-ignored";
            /// A repeated release that finds no key counts against the lease, although the first reply was lost.
            RepetitionRefutes "repetition-refutes";
            /// An extension waits only for the node timeout.
            ExtensionTimesOut "extension-times-out";
            /// A waiter's removal is not repeated although an earlier request may still list it.
            LateEntryStays "late-entry-stays";
            /// A release that finds no key reports a loss although the lease may have expired on its way.
            ExpiryRefutes "expiry-refutes";
            /// An extension by owner value that meets a tombstone leaves the other keys to the releaser.
            MissedKeyStays "missed-key-stays";
        }
        /// Mutants of queued acquisitions.
        QUEUE {
            /// In a queue, validity is counted from the reply to a keep-alive.
            QueueValidityFromAnswer "queue-validity-from-answer";
            /// In a queue, no margin is subtracted from the granted TTL.
            QueueNoMargin "queue-no-margin";
            /// In a queue, a renewal that is answered after the lease has expired revives the lock.
            QueueLateRenewalRevives "queue-late-renewal-revives";
            /// In a queue, a holder is not told that its entry is gone.
            QueueLossUntold "queue-loss-untold";
            /// In a queue, validity is counted from reaching the head, without a keep-alive.
            QueueTurnUnconfirmed "queue-turn-unconfirmed";
            /// In a queue, a failed acquisition does not remove its entry.
            QueueLeaveForgotten "queue-leave-forgotten";
            /// In a queue, the removal of an entry is sent once, whether or not the service replies.
            QueueLeaveOnce "queue-leave-once";
        }
    }
}

#[cfg(all(test, not(feature = "mutants")))]
mod tests {
    use super::*;

    #[test]
    fn the_shipped_build_has_no_mutants() {
        assert_eq!(size_of::<Mutants>(), 0);
        assert_eq!(Mutants::named("no-drift"), None);
        assert!(!mutated!(Mutants::NONE) && !mutated!(Mutants::NONE, NoDrift));
    }
}
