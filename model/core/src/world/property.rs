//! The properties of the main model.

use redfence_proto::Owner;
use redfence_proto::redlock::invariants;

use super::faults::Fault;
use super::joiner::Joiner;
use super::link::{Answer, Ask, Slot};
use super::node::{NO_TTL, Node};
use super::owner::Signer;
use super::settings::{JoinTask, Settings, Topology};
use super::state::{App, Client, State};
use super::stateless::Stage;

/// Whether a property is an invariant or a reachability goal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Kind {
    /// True in every reachable state.
    Always,
    /// True in some reachable state.
    Sometimes,
}

/// An invariant or a reachability goal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Property {
    /// No two clients have leases that are valid at once, each by its own clock.
    MutualExclusion,
    /// No accepted update is lost.
    NoLostUpdate,
    /// Tokens are unique, and a later holder's is larger.
    TokenOrder,
    /// An attempt that was granted after another at all their common nodes has the larger token.
    TakeoverOrder,
    /// No request deletes or overwrites another owner's key.
    ReleaseSafety,
    /// No key outlives its TTL.
    Orphan,
    /// No older holder writes after a newer one has claimed the resource.
    LockOrder,
    /// No acquisition returns a lease that has already expired.
    NoExpiredGrant,
    /// No lock is held again after its validity has ended.
    NoRevival,
    /// No session's timer keeps firing without time passing.
    NoWakeUpLoop,
    /// A client with a valid lease has its key at a quorum of nodes.
    QuorumLocked,
    /// No lease stays valid beyond the maximum hold.
    HoldBounded,
    /// While a lease is valid, no quorum of one epoch would grant the lock to another owner. This stands
    /// for a rival that reaches all nodes at one moment.
    NoFreeQuorum,
    /// Once a break or a release by owner value has succeeded, every extension or check that begins later
    /// fails.
    Finality,
    /// Once a holder has completed its release, no quorum has its key.
    StaysReleased,
    /// A release reports that the lock was not held only if the lease had ended before it.
    TrueLoss,
    /// Once all ticks have passed and every round by owner value has ended, no key of an ended lease is left.
    MissedKeyEnds,
    /// One undisturbed rejoin would make all nodes vote in one epoch, without waiting.
    Recoverable,
    /// A client holds the lock.
    Win,
    /// Every client has won at least once.
    AllWin,
    /// The last client holds the lock.
    LastClientWins,
    /// At least two acquisitions have won.
    SecondWin,
    /// A client sends a confirm request.
    Confirm,
    /// The resource refuses a holder.
    FenceRefuses,
    /// An attempt fails.
    Failure,
    /// Every client's last attempt has failed, and no node has a key.
    NobodyWins,
    /// A key is left though its attempt is over and its session has nothing more to do.
    KeyLeftBehind,
    /// A client that is dead still locks a quorum.
    DeadHolder,
    /// A majority of the nodes is in its restart delay.
    MajoritySilent,
    /// Every client waits, every node is locked, and nobody has a quorum.
    SplitVote,
    /// A client's lease is still valid one TTL after its attempt began, and another client has failed.
    HeldPastTtl,
    /// A holder's lease is valid although the TTL of its acquisition has passed.
    Extended,
    /// A client holds the lock in the last tick of the maximum hold.
    HeldToTheEnd,
    /// A holder's key was restored at a node that had lost it.
    Restored,
    /// All nodes vote in one epoch that a joiner has given them, and no joiner is at work.
    Joined,
    /// An agent's round has won, and the lease is valid.
    Promised,
    /// A break, or a release by owner value, has succeeded.
    Ended,
    /// After all restarts and rejoins, every node has the key of a valid lease.
    Survives,
    /// A voter has the conflict value.
    Conflict,
    /// A voter is in quarantine.
    Quarantined,
    /// Every step of the scenario's prefix was possible.
    PastPrefix,
    /// The fault happened.
    Happens(Fault),
}

impl Property {
    /// The safety invariants.
    pub const SAFETY: [Self; 5] =
        [Self::MutualExclusion, Self::NoLostUpdate, Self::TokenOrder, Self::ReleaseSafety, Self::Orphan];

    /// The property's name in scenarios and JSON.
    pub fn name(self) -> String {
        self.as_str().into()
    }

    /// [`Self::name`] as a static string, which stateright requires.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::MutualExclusion => "mutual-exclusion",
            Self::NoLostUpdate => "no-lost-update",
            Self::TokenOrder => "token-order",
            Self::TakeoverOrder => "takeover-order",
            Self::ReleaseSafety => "release-safety",
            Self::Orphan => "orphan",
            Self::LockOrder => "lock-order",
            Self::NoExpiredGrant => "no-expired-grant",
            Self::NoRevival => "no-revival",
            Self::NoWakeUpLoop => "no-wake-up-loop",
            Self::QuorumLocked => "quorum-locked",
            Self::HoldBounded => "hold-bounded",
            Self::NoFreeQuorum => "no-free-quorum",
            Self::Finality => "finality",
            Self::StaysReleased => "stays-released",
            Self::TrueLoss => "true-loss",
            Self::MissedKeyEnds => "missed-key-ends",
            Self::Recoverable => "recoverable",
            Self::Promised => "promised",
            Self::Ended => "ended",
            Self::Survives => "survives",
            Self::Conflict => "conflict",
            Self::Quarantined => "quarantined",
            Self::PastPrefix => "past-prefix",
            Self::Extended => "extended",
            Self::HeldToTheEnd => "held-to-the-end",
            Self::Win => "win",
            Self::AllWin => "all-win",
            Self::LastClientWins => "last-client-wins",
            Self::SecondWin => "second-win",
            Self::Confirm => "confirm",
            Self::FenceRefuses => "fence-refuses",
            Self::Failure => "failure",
            Self::NobodyWins => "nobody-wins",
            Self::KeyLeftBehind => "key-left-behind",
            Self::DeadHolder => "dead-holder",
            Self::MajoritySilent => "majority-silent",
            Self::SplitVote => "split-vote",
            Self::HeldPastTtl => "held-past-ttl",
            Self::Restored => "restored",
            Self::Joined => "joined",
            Self::Happens(fault) => fault.property_name(),
        }
    }

    /// Whether a property is an invariant or a reachability goal.
    pub const fn kind(self) -> Kind {
        match self {
            Self::MutualExclusion
            | Self::NoLostUpdate
            | Self::TokenOrder
            | Self::TakeoverOrder
            | Self::ReleaseSafety
            | Self::Orphan
            | Self::LockOrder
            | Self::NoExpiredGrant
            | Self::NoRevival
            | Self::NoWakeUpLoop
            | Self::QuorumLocked
            | Self::NoFreeQuorum
            | Self::Finality
            | Self::StaysReleased
            | Self::TrueLoss
            | Self::MissedKeyEnds
            | Self::Recoverable
            | Self::HoldBounded => Kind::Always,
            _ => Kind::Sometimes,
        }
    }

    /// Evaluates the property in `state`.
    #[inline(never)]
    pub fn is_true<const N: usize, const C: usize>(self, settings: &Settings, state: &State<N, C>) -> bool {
        let clients = &state.clients[..C - settings.agents];
        match self {
            Self::MutualExclusion => {
                invariants::exclusion(state.valid_holders().map(|index| Owner::from_bits(index as u128)))
                    .is_ok()
            }
            Self::NoLostUpdate => !state.breaches.lost_update,
            Self::TokenOrder => !state.breaches.token,
            Self::TakeoverOrder => !state.breaches.takeover,
            Self::ReleaseSafety => !state.breaches.release,
            Self::Orphan => {
                let dead = |client: u8| clients[usize::from(client)].app == App::Dead;
                let never_expires =
                    |node: &Node| node.left == NO_TTL && node.signer.client().is_some_and(dead);
                !state.breaches.orphan && !state.nodes.iter().any(never_expires)
            }
            Self::LockOrder => !state.breaches.order,
            Self::NoExpiredGrant => !state.breaches.expired_grant,
            Self::NoRevival => !state.breaches.revival,
            Self::NoWakeUpLoop => !state.breaches.wake_up_loop,
            Self::QuorumLocked => state.valid_holders().all(|index| {
                let has_key = |node: &&Node| node.signer.client().map(usize::from) == Some(index);
                settings.config().quorum.is_reached_by(state.nodes.iter().filter(has_key).count())
            }),
            Self::HoldBounded => {
                let bound = settings.automatic.map_or(i8::MAX, |automatic| automatic.max_hold.cast_signed());
                state.valid_holders().all(|index| clients[index].clock < bound)
            }
            Self::Win => clients.iter().any(|client| client.app == App::Holding),
            Self::AllWin => clients.iter().all(|client| (App::Holding..=App::Over).contains(&client.app)),
            Self::LastClientWins => state.clients[C - 1].app == App::Holding,
            Self::SecondWin => state.issued.count_ones() > 1,
            Self::Confirm => {
                let is_confirm =
                    |slot: Slot| matches!(slot, Slot::Asked(packet) if packet.ask == Ask::Confirm);
                state.links.iter().flatten().any(|link| is_confirm(link.slot))
            }
            Self::FenceRefuses => clients.iter().any(|client| client.app == App::Fenced),
            Self::Failure => clients.iter().any(|client| client.app == App::Failed),
            Self::NobodyWins => {
                let failed =
                    |client: &Client<N>| client.app == App::Failed && client.attempt == settings.attempts;
                clients.iter().all(failed) && state.nodes.iter().all(|node| !node.signer.is_somebody())
            }
            Self::KeyLeftBehind => state.nodes.iter().any(|node| {
                node.signer.client().is_some_and(|client| {
                    let client = &clients[usize::from(client)];
                    client.session.as_ref().is_some_and(|session| session.is_done())
                })
            }),
            Self::DeadHolder => (0..clients.len()).any(|index| {
                let held =
                    state.nodes.iter().filter(|node| node.signer.client().map(usize::from) == Some(index));
                clients[index].app == App::Dead && held.count() > N / 2
            }),
            Self::MajoritySilent => state.nodes.iter().filter(|node| node.silent > 0).count() > N / 2,
            Self::SplitVote => {
                let keys = |index: usize| {
                    let has_key = |node: &&Node| node.signer.client().map(usize::from) == Some(index);
                    state.nodes.iter().filter(has_key).count()
                };
                let stuck = |index: usize| clients[index].app == App::Waiting && keys(index) <= N / 2;
                (0..clients.len()).all(stuck) && state.nodes.iter().all(|node| node.signer.is_somebody())
            }
            Self::HeldPastTtl => {
                let ttl = settings.config().ttl.as_millis();
                let outlives_ttl =
                    |client: &Client<N>| client.in_validity() && client.now().as_micros() >= ttl * 1_000;
                clients.iter().any(outlives_ttl) && clients.iter().any(|client| client.app == App::Failed)
            }
            Self::Extended => {
                let ttl = settings.config().ttl.as_millis();
                state.valid_holders().any(|index| clients[index].now().as_micros() >= ttl * 1_000)
            }
            Self::HeldToTheEnd => settings.automatic.is_some_and(|automatic| {
                let last = automatic.max_hold.cast_signed() - 1;
                state.valid_holders().any(|index| clients[index].clock == last)
            }),
            Self::Restored => (0..C).any(|index| {
                state.links[index].iter().zip(&state.nodes).any(|(link, node)| match link.slot {
                    Slot::Answered(packet, Answer::Vote(..)) => packet.ask == Ask::Restore,
                    // Count a restoration that would succeed, because an agent's session does not wait for
                    // the reply.
                    Slot::Asked(packet) if packet.ask == Ask::Restore && state.is_agent(index) => {
                        node.would_grant(settings.mutants).is_some()
                    }
                    _ => false,
                })
            }),
            Self::Joined => is_joined(state),
            Self::NoFreeQuorum => state.valid_holders().next().is_none() || !has_free_quorum(settings, state),
            Self::Finality => !state.breaches.finality,
            Self::StaysReleased => clients.iter().enumerate().all(|(index, client)| {
                let is_done = client.session.as_ref().is_some_and(|session| session.is_done());
                !is_done || keys(state, index) <= N / 2
            }),
            Self::TrueLoss => !state.breaches.false_loss,
            Self::MissedKeyEnds => {
                let is_acting = state.clients[clients.len()..].iter().any(|agent| agent.session.is_some());
                is_acting || state.ticks > 0 || state.lease.stage != Stage::Ended || keys(state, 0) == 0
            }
            Self::Recoverable => is_recoverable(settings, state.nodes),
            Self::Promised => {
                state.lease.promised > 0
                    && state.clients[clients.len()..].iter().any(|agent| agent.app == App::Over)
            }
            Self::Ended => state.lease.stage == Stage::Ended,
            Self::Survives => {
                [Fault::Wipe, Fault::Restart, Fault::Rollback]
                    .iter()
                    .all(|fault| state.budget[*fault as usize] == 0)
                    && is_joined(state)
                    && state.valid_holders().any(|index| keys(state, index) == N)
            }
            Self::Conflict => {
                state.nodes.iter().any(|node| node.epoch > 0 && node.signer == Signer::CONFLICT)
            }
            Self::Quarantined => state.nodes.iter().any(|node| node.epoch > 0 && node.entries.quarantine > 0),
            Self::PastPrefix => usize::from(state.cue) == settings.prefix.len(),
            Self::Happens(fault) => state.has_happened(settings, fault),
        }
    }
}

/// How many nodes have a key of this client.
fn keys<const N: usize, const C: usize>(state: &State<N, C>, client: usize) -> usize {
    state.nodes.iter().filter(|node| node.signer.client().map(usize::from) == Some(client)).count()
}

fn is_joined<const N: usize, const C: usize>(state: &State<N, C>) -> bool {
    let epoch = state.nodes[0].epoch;
    let is_replaced = |at: usize| (state.topology, at) == (Topology::Replaced, 2);
    epoch > 1
        && (0..N).all(|at| (state.nodes[at].epoch == epoch) != is_replaced(at))
        && state.joiners.iter().all(|joiner| !joiner.has_begun() || joiner.has_ended())
}

/// Whether a quorum of some client's list would grant in one epoch.
fn has_free_quorum<const N: usize, const C: usize>(settings: &Settings, state: &State<N, C>) -> bool {
    let quorum = settings.config().quorum;
    let grants = state.nodes.map(|node| node.would_grant(settings.mutants));
    (0..C).any(|client| {
        let epochs = || (0..quorum.nodes()).filter_map(|at| grants[state.meant(client, at)]);
        epochs().any(|epoch| quorum.is_reached_by(epochs().filter(|other| *other == epoch).count()))
    })
}

/// Whether all nodes vote in one epoch after one more joiner has run alone, while no time passes.
fn is_recoverable<const N: usize>(settings: &Settings, mut nodes: [Node; N]) -> bool {
    const UNUSED_EPOCH: u8 = 15;
    let all_vote_in_one_epoch =
        |nodes: &[Node; N]| nodes.iter().all(|node| node.epoch > 0 && node.epoch == nodes[0].epoch);
    if all_vote_in_one_epoch(&nodes) {
        return true;
    }
    let mut joiner = Joiner::<N>::new(JoinTask::new(UNUSED_EPOCH));
    joiner.begin(settings);
    while let Some((at, command)) = (0..N).find_map(|at| Some((at, joiner.call(at)?))) {
        let response = nodes[at].obey(settings, command);
        joiner.receive(settings, at, response);
    }
    all_vote_in_one_epoch(&nodes)
}
